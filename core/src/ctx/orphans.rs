//! SENDs whose connection has ended (semantics 4.4.7).

use crate::ids::ConnId;
use crate::limits;
use crate::mail::SendEvent;
use crate::map::BTreeMap;
use crate::time::Instant;
use wukong_proto::Text;

/// A client whose connection has ended hears of no failure, and sends all that is unanswered again, in order. So what that connection
/// left behind a SEND that failed is given up: it would be stored ahead of it.
///
/// Each entry has the time at which all SENDs that had been read by then are overdue. There is at most one for each SEND that was kept
/// within two such spans, so the limits of those bound these.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    ended: BTreeMap<ConnId, Instant>,
    /// With the id of the first SEND to a channel that failed. A shard's ids ascend as it reads.
    failed: BTreeMap<(ConnId, Text, u8), (i64, Instant)>,
    /// Of the last failure.
    until: Instant,
    sweep_at: Instant,
}

/// The channel as the sender named it: a SEND may fail before its chain has found the stored name.
fn key(event: &SendEvent) -> (ConnId, Text, u8) {
    (event.conn.who, event.channel_id.detached(), event.channel_type)
}

impl Orphans {
    /// The connection has ended with SENDs unanswered.
    pub fn on_ended(&mut self, now: Instant, conn: ConnId) {
        self.sweep(now);
        self.ended.insert(conn, now + limits::OWED_ACK);
    }

    /// The SEND failed, and may succeed when it comes again.
    pub fn on_failed(&mut self, now: Instant, event: &SendEvent) {
        if event.conn.who.call().is_some() {
            return;
        }
        self.sweep(now);
        self.until = now + limits::OWED_ACK;
        let new = (event.message_id, self.until);
        let known = self.failed.entry(key(event)).or_insert(new);
        *known = if known.1 > now { (known.0.min(new.0), new.1) } else { new };
    }

    /// False: [`Self::would_overtake`] holds of no SEND.
    pub fn may_overtake(&self, now: Instant) -> bool {
        now < self.until && !self.ended.is_empty()
    }

    /// Whether it was read behind a SEND that failed and before that did, on a connection that has ended.
    pub fn would_overtake(&self, event: &SendEvent) -> bool {
        let behind = |(first, until): &(i64, Instant)| *first < event.message_id && event.deadline <= *until;
        self.ended.get(&event.conn.who).is_some_and(|until| event.deadline <= *until)
            && self.failed.get(&key(event)).is_some_and(behind)
    }

    /// Forgets what is overdue, now and then.
    pub fn sweep(&mut self, now: Instant) {
        if now >= self.sweep_at {
            self.sweep_at = now + limits::OWED_ACK;
            self.ended.retain(|_, until| *until > now);
            self.failed.retain(|_, (_, until)| *until > now);
        }
    }
}
