//! Applies the decisions of the user authority to a connection: the verdict on its login, and a later kick.

use super::crypto::{self, SessionKeys};
use super::{ConnState, Conns};
use crate::error::{CloseReason, LoginError};
use crate::ids::{ConnId, ConnRef, ShardAddr};
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::ConnectVerdict;
use crate::timeline::StepKind;
use core::time::Duration;
use wukong_proto::{ConnAck, Disconnect, Flags, ReasonCode, Text};

impl Conns {
    /// Handles the verdict of the user authority `from` on a CONNECT.
    pub fn on_connect_verdict(&mut self, ctx: &mut Router, from: ShardAddr, id: ConnId, verdict: ConnectVerdict) {
        // If `from` no longer leads, the resync with the next leader repeats the login.
        if matches!(verdict, ConnectVerdict::Unavailable)
            && (self.synced_leader(ctx, id) != Some(from) || self.retry_login_if_time_remains(ctx, id))
        {
            return;
        }
        if !self.apply_verdict(ctx, id, verdict) {
            return;
        }
        if ctx.config.hooks.token_check.is_some()
            && !matches!(verdict, ConnectVerdict::Refused(_))
            && let Some(network) = self.map.get(&id).and_then(|conn| conn.handshake.as_ref()?.network)
        {
            self.address_limiter.refund_token_check(network);
        }
        match verdict {
            ConnectVerdict::Accepted { .. } if !self.admit_if_anonymous(ctx, id) => {}
            ConnectVerdict::Accepted { level, send_ban, .. } => self.accept(ctx, id, level, send_ban),
            ConnectVerdict::Refused(error) => self.on_login_refused(ctx, id, error),
            ConnectVerdict::Unavailable => self.close(ctx, id, CloseReason::ConnectUnavailable),
        }
    }

    /// Completes a successful login: derives the session keys, sends the CONNACK, and resumes decoding.
    fn accept(&mut self, ctx: &mut Router, id: ConnId, level: u8, send_ban: Option<bool>) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let Some(handshake) = conn.handshake.as_ref().filter(|_| conn.state == ConnState::Authenticating) else {
            return;
        };
        // JSON-RPC connections have no client key and are not encrypted.
        let mut server_key = Text::EMPTY;
        if let Some(client_key) = handshake.client_key {
            // 32 bytes for the server's secret key, and 16 bytes for the salt.
            let mut random = [0; 48];
            self.secret_rng.fill(&mut random);
            let secret: [u8; 32] = core::array::from_fn(|i| random[i]);
            let salt = crypto::make_salt(core::array::from_fn(|i| random[32 + i]));
            match crypto::exchange_keys(client_key, secret, salt) {
                Ok((keys, public_key)) => {
                    conn.keys = Some(keys);
                    server_key = public_key;
                }
                Err(_) => return self.refuse(ctx, id, LoginError::InvalidClientKey),
            }
        }
        let ack = ConnAck {
            // The binary CONNACK reports the server's version only to clients of version 4 or later.
            server_version: (handshake.client_version > 3 || conn.decoder.is_json()).then_some(conn.version),
            time_diff: (ctx.now.wall.0 as i64).wrapping_sub(handshake.client_timestamp),
            reason: ReasonCode::SUCCESS,
            server_key,
            salt: conn.keys.as_ref().map_or(Text::EMPTY, SessionKeys::salt),
            node_id: u64::from(ctx.config.node.0),
        };
        conn.state = ConnState::Active;
        conn.level = level;
        conn.send_ban.banned = send_ban;
        conn.before_connack = conn.decoder.buffered() > 0;
        conn.deadline = self.presence.expires_at(ctx, &conn.uid, id);
        self.finish_handshake(id);
        let Some(conn) = self.map.get_mut(&id) else { return };
        ctx.counters.conn.connects_accepted += 1;
        ctx.record_step(|| conn.timeline_step(id, StepKind::Connected { level }));
        ctx.observe(Observation::Connected { conn: id, uid: conn.uid.clone() });
        let version = conn.version;
        conn.decoder.set_version(version);
        self.rearm(ctx, id);
        self.put_conn_ack(ctx, id, &ack);
        self.run(ctx, id);
    }

    /// Kicks an active connection: stops delivering messages to it, and closes it after `close_delay` (semantics 3.4).
    ///
    /// If `disconnect` is `Some`, a DISCONNECT frame with that text is sent first.
    pub fn on_kick(
        &mut self,
        ctx: &mut Router,
        conn_ref: ConnRef,
        disconnect: Option<Text>,
        close_delay: Duration,
        reason: CloseReason,
    ) {
        let id = conn_ref.id;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state != ConnState::Active {
            return;
        }
        conn.state = ConnState::Draining(reason);
        self.retries.release(&mut conn.unacked);
        conn.lag = None;
        let format = conn.wire_format();
        // A kicked connection leaves the registry, so a later JWT of the visitor could not stop it from sending.
        let is_replaced = reason == CloseReason::Kicked && disconnect.is_none();
        let closes_now = is_replaced && ctx.config.jwt_login && self.presence.is_anonymous(ctx, &conn.uid, id);
        let close_delay = if closes_now { Duration::ZERO } else { close_delay };
        conn.deadline = ctx.now.mono + close_delay;
        if let Some(text) = disconnect {
            let frame = Disconnect { flags: Flags::default(), reason: ReasonCode::CONNECT_KICK, text };
            self.put_disconnect(ctx, id, &frame, format);
        }
        // Unregister now. Otherwise the connection would be reported as logged in to the slot's next leader.
        self.unregister(ctx, id);
        self.rearm(ctx, id);
    }
}
