//! The credentials and lifetimes of sessions, and their renewal (semantics 3.9.7).

use super::presence::PresenceEntry;
use super::{Users, jwt, limits};
use crate::api::auth::{JwtClaims, RenewSession};
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch};
use crate::router::Router;
use crate::shard_msg::{CredentialUpdate, Notification, SessionCredential};
use alloc::boxed::Box;
use core::time::Duration;

/// A credential that the user authority has accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct AcceptedCredential {
    pub credential: SessionCredential,
    /// The time until the connection is closed. `None` means no limit.
    lifetime: Option<Duration>,
}

impl AcceptedCredential {
    pub const ANONYMOUS: Self = Self { credential: SessionCredential::Anonymous, lifetime: None };

    pub fn for_jwt(ctx: &Ctx, token: &str, claims: &JwtClaims) -> Self {
        let JwtClaims { issued_ms, expires_ms, device_flag, .. } = *claims;
        let lifetime = Duration::from_millis(expires_ms.saturating_sub(ctx.now.wall.0)) + limits::JWT_EXPIRY_GRACE;
        Self {
            credential: SessionCredential::Jwt { hash: jwt::hash(token), issued_ms, device_flag },
            lifetime: ctx.config.jwt_close_on_expiry.then_some(lifetime),
        }
    }

    /// Sends the credential to the owner of `conn`. The owner acknowledges it if `call` is given.
    pub fn send(self, ctx: &mut Router, conn: ConnRef, epoch: Epoch, call: Option<u64>) {
        let Self { credential, lifetime } = self;
        let update = CredentialUpdate { conn: conn.id, epoch, credential, lifetime, call };
        ctx.notify(conn.shard, Notification::Credential(Box::new(update)));
    }
}

impl Users {
    /// Gives a new JWT to the only connection that matches `request`. `call` then gets the owner's acknowledgment.
    /// Returns `false` if no connection matches, or if several do: one of them could have a stolen copy of the token.
    ///
    /// The new JWT must have the same `device_flag` as the old one and must not be older. A logout that revokes it
    /// therefore kicks the connection, whether that logout comes before or after the renewal.
    pub fn renew(&mut self, ctx: &mut Router, epoch: Epoch, call: u64, request: &RenewSession) -> bool {
        let RenewSession { uid, device_id, previous_token, token, claims } = request;
        // The new token matches too, which makes the request idempotent.
        let hashes = [jwt::hash(previous_token), jwt::hash(token)];
        let is_match = |entry: &&mut PresenceEntry| {
            let Some(SessionCredential::Jwt { hash, issued_ms, device_flag }) = entry.credential.as_deref() else {
                return false;
            };
            let is_named = hashes.contains(hash) && entry.device_id == *device_id;
            is_named && !entry.kicked && *issued_ms <= claims.issued_ms && *device_flag == claims.device_flag
        };
        let Some(index) = self.by_uid.get(uid) else { return false };
        let mut matches = self.slab[*index as usize].conns.iter_mut().filter(is_match);
        let (Some(entry), None) = (matches.next(), matches.next()) else { return false };
        let accepted = AcceptedCredential::for_jwt(ctx, token, claims);
        entry.credential = Some(Box::new(accepted.credential));
        accepted.send(ctx, entry.conn, epoch, Some(call));
        true
    }
}
