//! What an operator sees of a connection (http-api 11.3).

use super::{Conn, Conns, State};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::trail::{Device, Snippet, Step, What};
use wukong_proto::Send;

pub use wukong_api::status::{ConnFigures, Traffic};

impl Conn {
    /// A step of this connection, for the trail.
    pub(super) fn step<'a>(&'a self, id: ConnId, what: What<'a>) -> Step<'a> {
        let device = Device { conn: id, id: Snippet::from(&self.device_id), flag: self.device_flag };
        Step { device: Some(device), ..Step::of(&self.uid, what) }
    }

    /// The first step of a message.
    pub(super) fn sent<'a>(&'a self, id: ConnId, message_id: i64, send: &'a Send) -> Step<'a> {
        let what = What::Sent { channel_id: Snippet::from(&send.channel_id), channel_type: send.channel_type };
        Step { message_id, client_msg_no: Snippet::from(&send.client_msg_no), ..self.step(id, what) }
    }
}

impl Conns {
    /// The session of a connection is about to end, if it has one.
    pub(super) fn trail_end(&self, ctx: &mut Ctx, id: ConnId, reason: Option<CloseReason>) {
        let Some(conn) = self.map.get(&id) else { return };
        match conn.state {
            State::Active => ctx.trail_step(|| conn.step(id, What::Disconnected(reason))),
            // A client that is kicked mostly goes before it is closed.
            State::Draining(reason) => ctx.trail_step(|| conn.step(id, What::Disconnected(Some(reason)))),
            _ => {}
        }
    }

    /// What connections are owed, or wait for.
    #[expect(clippy::disallowed_methods, reason = "sums have no order")]
    pub fn under_way(&self) -> [(&'static str, usize); 10] {
        let of_all = |f: fn(&Conn) -> usize| self.map.values().map(|c| f(c)).sum::<usize>();
        [
            ("SENDs without SENDACK", of_all(|c| c.owed_count)),
            ("bytes of unanswered SENDs", of_all(|c| c.owed_bytes)),
            ("bytes of SENDs that wait for their chain", self.waiting.bytes),
            ("SENDs without a message id", of_all(|c| usize::from(c.pending.is_some())) + self.starved.len()),
            ("RECVs without RECVACK", of_all(|c| c.unacked.count())),
            ("bytes of unacknowledged RECVs", self.retries.bytes),
            ("connections that lag", self.lagging),
            ("logins that wait for a leader", self.rosters.logins()),
            ("connections that have not logged in", self.strangers.len() + self.turned_away.len()),
            ("the same by their addresses", self.addresses.unauthenticated()),
        ]
    }

    /// `None`: no such connection, or it is not authenticated.
    #[must_use]
    pub fn figures(&self, id: ConnId) -> Option<ConnFigures> {
        let conn = self.map.get(&id).filter(|c| matches!(c.state, State::Active | State::Draining(_)))?;
        Some(ConnFigures {
            uid: conn.uid.clone(),
            device_id: conn.device_id.clone(),
            device_flag: conn.device_flag,
            version: conn.version,
            opened: conn.opened,
            last_active: conn.last_active,
            pending_bytes: conn.unwritten,
            traffic: conn.traffic,
        })
    }
}
