//! Preserves message order for *orphans*: buffered SENDs whose connection has closed (semantics 4.4.7).
//!
//! The sender's shard buffers SENDs to retry them (see `forwards.rs`). A SEND has *failed* if its result for the client
//! is `SystemError`, for example after a timeout, or if it gets `RateLimit` after its connection has closed.

use super::limits;
use crate::ids::ConnId;
use crate::map::BTreeMap;
use crate::shard_msg::SendEvent;
use crate::time::Instant;
use wukong_proto::Text;

/// Recently closed connections and recently failed SENDs.
///
/// A client whose connection has closed does not learn that a SEND failed. It reconnects and resends all unacked
/// messages in order. If the server still forwarded the buffered SENDs that follow the failed one, they would be stored
/// before the failed message is resent. The server therefore abandons those SENDs.
///
/// An entry expires `SEND_TIMEOUT` after the close or the failure that it records. By then, all SENDs that were decoded
/// before that moment have timed out.
///
/// The maps need no size limit of their own. Each holds at most one entry per SEND that was buffered during the last
/// two `SEND_TIMEOUT` periods, and the buffered SENDs are limited.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    /// Connections that closed with unacked SENDs, and the expiry time of each entry.
    closed_conns: BTreeMap<ConnId, Instant>,
    /// Failed SENDs by (connection, channel ID, channel type). Each value holds the lowest message ID that has failed,
    /// and the expiry time of the entry. Each further failure extends the expiry time.
    ///
    /// Message IDs show the order of SENDs, because a shard assigns increasing IDs as it decodes them.
    failed_sends: BTreeMap<(ConnId, Text, u8), (i64, Instant)>,
    /// The time at which the last entry in `failed_sends` expires.
    failed_sends_expire_at: Instant,
    /// Earliest time at which `sweep` removes expired entries again.
    sweep_at: Instant,
}

/// Returns the key for `failed_sends`. The key uses the channel ID as the client sent it, because a SEND can fail
/// before `conn/chain.rs` has computed its `ChannelKey`.
fn key(event: &SendEvent) -> (ConnId, Text, u8) {
    (event.conn.id, event.channel_id.detached(), event.channel_type)
}

impl Orphans {
    /// Records that a connection closed with unacked SENDs.
    pub fn on_conn_closed(&mut self, now: Instant, conn: ConnId) {
        self.sweep(now);
        self.closed_conns.insert(conn, now + limits::SEND_TIMEOUT);
    }

    /// Records a failed SEND. SENDs from API calls are ignored.
    ///
    /// This function does not check why the SEND failed. The callers pass only SENDs that may succeed when the client
    /// resends them.
    pub fn on_send_failed(&mut self, now: Instant, event: &SendEvent) {
        if event.conn.id.call().is_some() {
            return;
        }
        self.sweep(now);
        self.failed_sends_expire_at = now + limits::SEND_TIMEOUT;
        let new = (event.message_id, self.failed_sends_expire_at);
        let existing = self.failed_sends.entry(key(event)).or_insert(new);
        *existing = if existing.1 > now { (existing.0.min(new.0), new.1) } else { new };
    }

    /// Records a SEND that got `RateLimit` as failed if its connection has closed, because the client then cannot learn
    /// of the rejection.
    pub fn on_send_rate_limited(&mut self, now: Instant, event: &SendEvent) {
        if self.closed_conns.contains_key(&event.conn.id) {
            self.on_send_failed(now, event);
        }
    }

    /// A cheap precheck: if this returns `false`, [`Self::would_overtake`] is `false` for every SEND.
    pub fn may_overtake(&self, now: Instant) -> bool {
        now < self.failed_sends_expire_at && !self.closed_conns.is_empty()
    }

    /// Returns whether the SEND `event` must be abandoned. This is the case if all of these conditions hold:
    ///
    /// - Its connection has closed.
    /// - An earlier SEND of that connection to the same channel has failed.
    /// - `event` had already been decoded at the time of the most recent such failure.
    pub fn would_overtake(&self, event: &SendEvent) -> bool {
        // A SEND's deadline is `SEND_TIMEOUT` after it was decoded, and an entry expires `SEND_TIMEOUT` after the
        // failure or the close. So if the deadline is not later than the expiry time, the SEND had already been decoded
        // at the time of that failure or close.
        let was_behind_failed_send = |(first_failed_id, failure_expiry): &(i64, Instant)| {
            *first_failed_id < event.message_id && event.deadline <= *failure_expiry
        };
        self.closed_conns.get(&event.conn.id).is_some_and(|close_expiry| event.deadline <= *close_expiry)
            && self.failed_sends.get(&key(event)).is_some_and(was_behind_failed_send)
    }

    /// Removes expired entries, at most once per `SEND_TIMEOUT`.
    pub fn sweep(&mut self, now: Instant) {
        if now >= self.sweep_at {
            self.sweep_at = now + limits::SEND_TIMEOUT;
            self.closed_conns.retain(|_, expires_at| *expires_at > now);
            self.failed_sends.retain(|_, (_, expires_at)| *expires_at > now);
        }
    }
}
