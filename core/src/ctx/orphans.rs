//! Preserves message order for *orphans*: buffered SENDs whose connection has closed (semantics 4.4.7).

use crate::ids::ConnId;
use crate::limits;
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
/// An entry expires after `SEND_TIMEOUT`. By then, all SENDs that were decoded before the entry was created have timed
/// out. The maps hold at most one entry for each SEND that was buffered during the last two `SEND_TIMEOUT` periods, so
/// the limits on buffered SENDs also bound their size.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    /// Connections that closed with unacked SENDs, and the expiry time of each entry.
    closed_conns: BTreeMap<ConnId, Instant>,
    /// The message ID of the first failed SEND and the entry's expiry time, by (connection, channel ID, channel type).
    /// Message IDs show the order of SENDs, because a shard assigns increasing IDs as it decodes them.
    failed_sends: BTreeMap<(ConnId, Text, u8), (i64, Instant)>,
    /// Expiry time of the newest entry in `failed_sends`.
    expires_at: Instant,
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

    /// Records a failed SEND that may succeed when the client resends it. SENDs from API calls are ignored.
    pub fn on_send_failed(&mut self, now: Instant, event: &SendEvent) {
        if event.conn.id.call().is_some() {
            return;
        }
        self.sweep(now);
        self.expires_at = now + limits::SEND_TIMEOUT;
        let new = (event.message_id, self.expires_at);
        let existing = self.failed_sends.entry(key(event)).or_insert(new);
        *existing = if existing.1 > now { (existing.0.min(new.0), new.1) } else { new };
    }

    /// A cheap precheck: if this returns `false`, [`Self::would_overtake`] is `false` for every SEND.
    pub fn may_overtake(&self, now: Instant) -> bool {
        now < self.expires_at && !self.closed_conns.is_empty()
    }

    /// Returns whether `event` must be abandoned: its connection has closed, an earlier SEND of that connection to the
    /// same channel has failed, and `event` was decoded before that failure.
    pub fn would_overtake(&self, event: &SendEvent) -> bool {
        let is_after_failure = |(first_failed_id, expires_at): &(i64, Instant)| {
            *first_failed_id < event.message_id && event.deadline <= *expires_at
        };
        self.closed_conns.get(&event.conn.id).is_some_and(|expires_at| event.deadline <= *expires_at)
            && self.failed_sends.get(&key(event)).is_some_and(is_after_failure)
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
