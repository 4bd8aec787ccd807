//! Monitoring of connections: per-connection statistics (http-api 11.3), in-flight counts, and steps for the
//! *timeline*, which records what happened to recent messages and connections.

use super::{Conn, ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::timeline::{Device, Snippet, StepKind, TimelineStep};
use wukong_proto::Send;

pub use wukong_api::status::{ConnStats, Traffic};

impl Conn {
    /// Builds a timeline step with this connection's user and device.
    pub(super) fn timeline_step<'a>(&'a self, id: ConnId, kind: StepKind<'a>) -> TimelineStep<'a> {
        let device = Device { conn: id, id: Snippet::from(&self.device_id), flag: self.device_flag };
        TimelineStep { device: Some(device), ..TimelineStep::for_user(&self.uid, kind) }
    }

    /// Builds the timeline step for a SEND that the client sent on this connection. It is the first step of the
    /// message.
    pub(super) fn timeline_step_for_send<'a>(
        &'a self,
        id: ConnId,
        message_id: i64,
        send: &'a Send,
    ) -> TimelineStep<'a> {
        let kind = StepKind::Sent { channel_id: Snippet::from(&send.channel_id), channel_type: send.channel_type };
        TimelineStep { message_id, client_msg_no: Snippet::from(&send.client_msg_no), ..self.timeline_step(id, kind) }
    }
}

impl Conns {
    /// Records a `Disconnected` timeline step if the connection is logged in. `reason` is `None` if the server did not
    /// initiate the close.
    pub(super) fn record_disconnect(&self, ctx: &mut Ctx, id: ConnId, reason: Option<CloseReason>) {
        let Some(conn) = self.map.get(&id) else { return };
        match conn.state {
            ConnState::Active => ctx.record_step(|| conn.timeline_step(id, StepKind::Disconnected(reason))),
            // A kicked client usually disconnects before the server closes the connection. Report the kick as the
            // reason anyway.
            ConnState::Draining(reason) => {
                ctx.record_step(|| conn.timeline_step(id, StepKind::Disconnected(Some(reason))))
            }
            // The connection never logged in, or its disconnect has already been recorded.
            _ => {}
        }
    }

    /// Returns labeled counts of the work in flight for connections. All of them are zero when the shard is idle.
    #[expect(clippy::disallowed_methods, reason = "the sums do not depend on the iteration order")]
    pub fn in_flight(&self) -> [(&'static str, usize); 11] {
        let sum_by = |f: fn(&Conn) -> usize| self.map.values().map(|c| f(c)).sum::<usize>();
        [
            ("SENDs without SENDACK", sum_by(|c| c.pending_ack_count)),
            ("bytes of SENDs without SENDACK", sum_by(|c| c.pending_ack_bytes)),
            ("bytes of queued SENDs", self.send_queues.bytes),
            (
                "SENDs waiting for a message id",
                sum_by(|c| usize::from(c.blocked_send.is_some())) + self.id_waiters.len(),
            ),
            ("RECVs without RECVACK", sum_by(|c| c.unacked.count())),
            ("bytes of unacknowledged RECVs", self.retries.bytes),
            ("requests to mark as read", self.mark_reads.len()),
            ("lagging connections", self.lagging_count),
            ("logins waiting for a leader", self.presence.pending_login_count()),
            ("unauthenticated connections", self.unauthenticated.len() + self.refused.len()),
            ("unauthenticated connections in the per-IP limiter", self.address_limiter.unauthenticated()),
        ]
    }

    /// Returns the statistics of a connection, or `None` if it does not exist or is not logged in.
    #[must_use]
    pub fn stats(&self, id: ConnId) -> Option<ConnStats> {
        let conn = self.map.get(&id).filter(|c| matches!(c.state, ConnState::Active | ConnState::Draining(_)))?;
        Some(ConnStats {
            uid: conn.uid.clone(),
            device_id: conn.device_id.clone(),
            device_flag: conn.device_flag,
            version: conn.version,
            opened: conn.opened_at,
            last_active: conn.last_active,
            pending_bytes: conn.output_bytes,
            traffic: conn.traffic,
        })
    }
}
