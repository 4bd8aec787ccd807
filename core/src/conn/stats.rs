//! What an operator sees of a connection (http-api 11.3).

use super::{Conn, ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::timeline::{Device, Snippet, StepKind, TimelineStep};
use wukong_proto::Send;

pub use wukong_api::status::{ConnStats, Traffic};

impl Conn {
    /// A step of this connection, for the trail.
    pub(super) fn timeline_step<'a>(&'a self, id: ConnId, kind: StepKind<'a>) -> TimelineStep<'a> {
        let device = Device { conn: id, id: Snippet::from(&self.device_id), flag: self.device_flag };
        TimelineStep { device: Some(device), ..TimelineStep::for_user(&self.uid, kind) }
    }

    /// The first step of a message.
    pub(super) fn sent_timeline_step<'a>(&'a self, id: ConnId, message_id: i64, send: &'a Send) -> TimelineStep<'a> {
        let kind = StepKind::Sent { channel_id: Snippet::from(&send.channel_id), channel_type: send.channel_type };
        TimelineStep { message_id, client_msg_no: Snippet::from(&send.client_msg_no), ..self.timeline_step(id, kind) }
    }
}

impl Conns {
    /// The session of a connection is about to end, if it has one.
    pub(super) fn record_disconnect(&self, ctx: &mut Ctx, id: ConnId, reason: Option<CloseReason>) {
        let Some(conn) = self.map.get(&id) else { return };
        match conn.state {
            ConnState::Active => ctx.record_step(|| conn.timeline_step(id, StepKind::Disconnected(reason))),
            // A client that is kicked mostly goes before it is closed.
            ConnState::Draining(reason) => {
                ctx.record_step(|| conn.timeline_step(id, StepKind::Disconnected(Some(reason))))
            }
            _ => {}
        }
    }

    /// What connections are owed, or wait for.
    #[expect(clippy::disallowed_methods, reason = "sums have no order")]
    pub fn in_flight(&self) -> [(&'static str, usize); 10] {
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
            ("lagging connections", self.lagging_count),
            ("logins waiting for a leader", self.presence.pending_login_count()),
            ("unauthenticated connections", self.unauthenticated.len() + self.refused.len()),
            ("unauthenticated connections in the per-IP limiter", self.address_limiter.unauthenticated()),
        ]
    }

    /// `None`: no such connection, or it is not authenticated.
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
