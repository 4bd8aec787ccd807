//! Handling of refused logins.
//!
//! The CONNACK with the failure reason is sent immediately, or after a delay if the client's address has too many
//! failed logins. The connection stays open for a few seconds after the CONNACK. Some clients reconnect within half a
//! second after the connection closes, so closing it immediately would cause a fast, endless loop of reconnects.

use super::limits;
use super::{Conn, ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::{CloseReason, LoginError};
use crate::ids::ConnId;
use crate::map::BTreeSet;
use crate::observation::Observation;
use crate::router::Router;
use crate::time::Instant;
use crate::timeline::StepKind;
use core::time::Duration;
use wukong_proto::{ConnAck, ReasonCode, Text};

/// Connections that have been sent a refusal, ordered by the time at which they are closed.
pub(super) type RefusedConns = BTreeSet<(Instant, ConnId)>;

/// Records a refused login in the log, the metrics and the timeline.
fn record_refusal(ctx: &mut Ctx, id: ConnId, conn: &Conn, error: LoginError) {
    ctx.observe(Observation::ConnectRefused { conn: id, uid: conn.uid.clone(), fault: error });
    ctx.counters.conn.connects_refused += 1;
    *ctx.histograms.logins_refused.entry(error.name()).or_default() += 1;
    ctx.record_step(|| conn.timeline_step(id, StepKind::LoginRefused(error)));
}

impl Conns {
    /// Handles a login that the user authority (the leader of the user's slot) refused. Discards all further input from
    /// the connection. If authentication failed and the client's address has too many such failures, delays the
    /// CONNACK.
    pub(super) fn on_login_refused(&mut self, ctx: &mut Router, id: ConnId, error: LoginError) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id).filter(|c| c.state == ConnState::Authenticating) else {
            return;
        };
        let reason = error.reason();
        conn.state = ConnState::RefusalDelayed(reason);
        conn.decoder.clear();
        let network = conn.handshake.as_ref().and_then(|h| h.network).filter(|_| reason == ReasonCode::AUTH_FAIL);
        let delay = network.map_or(Duration::ZERO, |network| self.address_limiter.on_failed_login(now, network));
        if delay.is_zero() {
            return self.refuse(ctx, id, error);
        }
        // Record the failure now, because the client may disconnect before the delayed CONNACK is sent.
        record_refusal(ctx, id, conn, error);
        ctx.counters.conn.logins_delayed += 1;
        conn.deadline = now + delay;
        self.rearm(ctx, id);
    }

    /// Refuses a login without delay.
    pub(super) fn refuse(&mut self, ctx: &mut Router, id: ConnId, error: LoginError) {
        if let Some(conn) = self.map.get(&id) {
            record_refusal(ctx, id, conn, error);
            self.send_refusal(ctx, id, error.reason());
        }
    }

    /// Sends a CONNACK with the failure `reason` and schedules the close (wire-protocol 8.1).
    pub(super) fn send_refusal(&mut self, ctx: &mut Router, id: ConnId, reason: ReasonCode) {
        self.put_refusal(ctx, id, reason);
        self.close_after_refusal(ctx, id);
    }

    /// Queues a CONNACK with the failure `reason`.
    pub(super) fn put_refusal(&mut self, ctx: &mut Router, id: ConnId, reason: ReasonCode) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if let Some(handshake) = &mut conn.handshake {
            handshake.needs_conn_ack = false;
        }
        let ack = ConnAck {
            // The CONNACK reports the server's version only to clients of version 4 or later.
            server_version: conn.handshake.as_ref().filter(|h| h.client_version > 3).map(|_| conn.version),
            time_diff: 0,
            reason,
            server_key: Text::default(),
            salt: Text::default(),
            node_id: u64::from(ctx.config.node.0),
        };
        self.put_conn_ack(ctx, id, &ack);
    }

    /// Keeps a refused connection open for a short time so that the client can close it first.
    ///
    /// The connection no longer counts as unauthenticated, so it does not use capacity that other clients need to log
    /// in.
    fn close_after_refusal(&mut self, ctx: &mut Router, id: ConnId) {
        self.end_session(ctx, id);
        let deadline = ctx.now.mono + ctx.config.timeouts.refused_close;
        let Some(conn) = self.map.get_mut(&id).filter(|c| c.state != ConnState::Closing) else { return };
        conn.state = ConnState::Refused;
        conn.decoder.clear();
        conn.deadline = deadline;
        self.refused.insert((deadline, id));
        self.rearm(ctx, id);
        if self.refused.len() > limits::REFUSED_CONNS_MAX
            && let Some((_, oldest)) = self.refused.first().copied()
        {
            self.close(ctx, oldest, CloseReason::ConnectRefused);
        }
    }
}
