//! The rules for JWTs (semantics 3.9). The runtime verifies the signature. This module checks the times and the forced
//! logouts, so that both use the cluster's clock.

use super::{Users, limits, visitors};
use crate::api::auth::{JWT_VERIFIER, JwtClaims, looks_like_jwt};
use crate::api::hooks::{HookCall, HookPayload, HookResult, TokenCheck};
use crate::ctx::Ctx;
use crate::error::{JwtError, LoginError};
use crate::ids::{ConnRef, HookId, SlotId, kind};
use crate::router::Router;
use crate::shard_msg::{ConnectEvent, ConnectVerdict};
use crate::slot::{SlotWaiter, Slots};
use crate::store::keys;
use crate::store::rows::{CorruptRow, RowFormat};
use crate::tables::users::logouts::Logouts;
use crate::time::Instant;
use alloc::boxed::Box;
use bytes::Bytes;
use core::time::Duration;

pub(super) use crate::tables::users::logouts::hash;

/// Maximum time for the verification of a JWT. The owner has closed the connection by then.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// Milliseconds by which the clock of a JWT's issuer may be ahead.
const CLOCK_SKEW_MS: u64 = 10_000;

/// The state of the JWT in a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JwtState {
    /// The token is not checked as a JWT.
    Absent,
    /// The runtime is verifying the JWT.
    Verifying,
    /// The JWT is valid and names a visitor, whose anonymous sessions must end first (`visitors.rs`).
    Reserving(JwtClaims),
    /// The JWT is valid, unless a logout has revoked it.
    Valid(JwtClaims),
    /// The JWT does not allow the login, for this reason. The token may still be stored, or be known to the backend.
    Failed(ConnectVerdict),
}

impl JwtState {
    const fn rejected(error: JwtError) -> Self {
        Self::Failed(ConnectVerdict::Refused(LoginError::Jwt(error)))
    }

    /// Returns the verdict for a login that has failed. The failure of a JWT is more specific than "wrong token".
    pub const fn refine(self, verdict: ConnectVerdict) -> ConnectVerdict {
        match (self, verdict) {
            (Self::Failed(failure), ConnectVerdict::Refused(error)) if error.is_wrong_token() => failure,
            _ => verdict,
        }
    }
}

/// A verification in flight. It remains after its connection has closed, so that the limit covers the runtime's work.
#[derive(Clone, Copy, Debug)]
pub(super) struct JwtCall {
    conn: ConnRef,
    login_id: u64,
    deadline: Instant,
}

impl Users {
    /// Asks the runtime to verify the token of a CONNECT, if it is a JWT.
    pub(super) fn start_jwt_check(&mut self, ctx: &mut Router, login_id: u64, event: &ConnectEvent) -> JwtState {
        if !ctx.config.jwt_login || !looks_like_jwt(&event.token) || event.uid == ctx.config.manager_uid {
            return JwtState::Absent;
        }
        while self.jwt_calls.first_key_value().is_some_and(|(_, call)| call.deadline <= ctx.now.mono) {
            self.jwt_calls.pop_first();
        }
        if self.jwt_calls.len() >= limits::logins_max(event.token.len()) {
            return JwtState::Failed(ConnectVerdict::Unavailable);
        }
        let ConnectEvent { conn, uid, token, device_id, device_flag, .. } = event.clone();
        let payload = HookPayload::CheckToken(Box::new(TokenCheck { uid, token, device_id, device_flag }));
        let id = ctx.call_hook(HookCall { to: JWT_VERIFIER, timeout: VERIFY_TIMEOUT, payload });
        self.jwt_calls.insert(id, JwtCall { conn, login_id, deadline: ctx.now.mono + VERIFY_TIMEOUT });
        JwtState::Verifying
    }

    /// Continues a login with the result of its verification. Returns `false` if `id` is another hook call.
    pub fn on_jwt_checked(&mut self, ctx: &mut Router, slots: &mut Slots, id: HookId, result: &HookResult) -> bool {
        let Some(JwtCall { conn, login_id, .. }) = self.jwt_calls.remove(&id) else { return false };
        if let Some((_, _, jwt, event)) = self.awaiting_quorum.get_mut(&conn).filter(|(id, ..)| *id == login_id) {
            *jwt = match result {
                HookResult::Jwt(claims) if claims.device_flag.is_some_and(|flag| flag != event.device_flag) => {
                    JwtState::rejected(JwtError::DeviceFlag)
                }
                HookResult::Jwt(claims) => {
                    time_error(ctx, claims).map_or(JwtState::Valid(**claims), JwtState::rejected)
                }
                HookResult::InvalidJwt(error) => JwtState::rejected(*error),
                _ => JwtState::Failed(ConnectVerdict::Unavailable),
            };
            let waiter = SlotWaiter::Login { conn, login_id };
            match *jwt {
                JwtState::Valid(claims) if kind::is_visitor(&event.uid) => {
                    *jwt = JwtState::Reserving(claims);
                    visitors::reserve(ctx, slots, &event.uid, waiter);
                }
                _ => slots.confirm(ctx.leader_for_key(&event.uid).slot, waiter),
            }
        }
        true
    }
}

/// Returns the error for a JWT that is not valid at the current time.
pub fn time_error(ctx: &Ctx, claims: &JwtClaims) -> Option<JwtError> {
    if claims.expires_ms <= ctx.now.wall.0 {
        return Some(JwtError::Expired);
    }
    (claims.not_before_ms.saturating_sub(CLOCK_SKEW_MS) > ctx.now.wall.0).then_some(JwtError::NotYetValid)
}

/// Returns the key of the user's [`Logouts`] row.
pub fn logouts_key(slot: SlotId, uid: &str) -> Bytes {
    keys::logouts(slot, hash(uid))
}

/// Returns whether the user's [`Logouts`] row revokes a JWT. `row` is `None` if the user has no such row.
pub fn is_revoked(row: Option<&Bytes>, claims: &JwtClaims) -> Result<bool, CorruptRow> {
    let logouts = row.map(Logouts::decode).transpose()?.unwrap_or_default();
    Ok(logouts.revokes(claims.issued_ms, claims.device_flag))
}
