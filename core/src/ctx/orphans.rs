//! SENDs whose connection has ended (semantics 4.4.7).

use crate::ids::ConnId;
use crate::limits;
use crate::map::BTreeMap;
use crate::shard_msg::SendEvent;
use crate::time::Instant;
use wukong_proto::Text;

/// A client whose connection has ended hears of no failure, and sends all that is unanswered again, in order. So what that connection
/// left behind a SEND that failed is given up: it would be stored ahead of it.
///
/// Each entry has the time at which all SENDs that had been read by then are overdue. There is at most one for each SEND that was kept
/// within two such spans, so the limits of those bound these.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    closed_conns: BTreeMap<ConnId, Instant>,
    /// With the id of the first SEND to a channel that failed. A shard's ids ascend as it reads.
    failed_sends: BTreeMap<(ConnId, Text, u8), (i64, Instant)>,
    /// Of the last failure.
    expires_at: Instant,
    sweep_at: Instant,
}

/// The channel as the sender named it: a SEND may fail before its chain has found the stored name.
fn key(event: &SendEvent) -> (ConnId, Text, u8) {
    (event.conn.id, event.channel_id.detached(), event.channel_type)
}

impl Orphans {
    /// The connection has ended with SENDs unanswered.
    pub fn on_conn_closed(&mut self, now: Instant, conn: ConnId) {
        self.sweep(now);
        self.closed_conns.insert(conn, now + limits::SEND_TIMEOUT);
    }

    /// The SEND failed, and may succeed when it comes again.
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

    /// False: [`Self::would_overtake`] holds of no SEND.
    pub fn may_overtake(&self, now: Instant) -> bool {
        now < self.expires_at && !self.closed_conns.is_empty()
    }

    /// Whether it was read behind a SEND that failed and before that did, on a connection that has ended.
    pub fn would_overtake(&self, event: &SendEvent) -> bool {
        let is_after_failure = |(first_failed_id, expires_at): &(i64, Instant)| {
            *first_failed_id < event.message_id && event.deadline <= *expires_at
        };
        self.closed_conns.get(&event.conn.id).is_some_and(|expires_at| event.deadline <= *expires_at)
            && self.failed_sends.get(&key(event)).is_some_and(is_after_failure)
    }

    /// Forgets what is overdue, now and then.
    pub fn sweep(&mut self, now: Instant) {
        if now >= self.sweep_at {
            self.sweep_at = now + limits::SEND_TIMEOUT;
            self.closed_conns.retain(|_, expires_at| *expires_at > now);
            self.failed_sends.retain(|_, (_, expires_at)| *expires_at > now);
        }
    }
}
