//! Handles *undecided* logins, which a transient fault keeps from being accepted or refused (decisions D6).
//!
//! The owner repeats such a login while its client waits. At most one attempt is in flight to the slot's current
//! leader, because a second one would register the connection twice.

use super::limits;
use super::{ConnState, Conns};
use crate::ids::ConnId;
use crate::router::Router;
use wukong_proto::{Connect, ReasonCode};

/// Returns whether `connect` comes from the Flutter SDK, which appends `F` to a device ID of 32 digits.
///
/// That SDK does not notice a close before the CONNACK. Other SDKs must get no CONNACK for an undecided login, because
/// they would stop reconnecting.
pub(super) fn is_flutter(connect: &Connect) -> bool {
    connect.device_id.len() == 33 && connect.device_id.ends_with('F')
}

impl Conns {
    /// Schedules another attempt of a login. Returns `false` if too little time is left for one.
    pub(super) fn retry_login_if_time_remains(&mut self, ctx: &mut Router, id: ConnId) -> bool {
        let decided_at = ctx.now.mono + 2 * limits::LOGIN_RETRY_INTERVAL;
        self.map.get(&id).is_some_and(|conn| decided_at < conn.deadline) && self.schedule_login_retry(ctx, id)
    }

    /// Schedules another attempt of a login, even after its deadline. Returns `false` if the login has ended.
    pub(super) fn schedule_login_retry(&mut self, ctx: &mut Router, id: ConnId) -> bool {
        let retry_at = ctx.now.mono + limits::LOGIN_RETRY_INTERVAL;
        let conn = self.map.get_mut(&id).filter(|conn| conn.state == ConnState::Authenticating);
        let Some(handshake) = conn.and_then(|conn| conn.handshake.as_mut()) else { return false };
        handshake.retry_at = Some(retry_at);
        self.arm_if_earlier(ctx, id, retry_at);
        true
    }

    /// Returns whether the client still waits for a CONNACK, and would not reconnect after a close.
    pub(super) fn needs_conn_ack(&self, id: ConnId) -> bool {
        self.map.get(&id).and_then(|conn| conn.handshake.as_ref()).is_some_and(|handshake| handshake.needs_conn_ack)
    }

    /// Reports the end of an undecided login to a client that would otherwise wait forever.
    pub(super) fn report_undecided_login(&mut self, ctx: &mut Router, id: ConnId) {
        if self.needs_conn_ack(id) {
            self.put_refusal(ctx, id, ReasonCode::SYSTEM_ERROR);
        }
    }
}
