//! The authority's answers to SENDs, and the gaps that they leave (semantics 4.4.7).
//!
//! If m1 is refused and m2 stored, and both answers are lost, their owner repeats both, and m1 might be stored behind m2. So behind a SEND
//! that was not taken nothing of its round is: the owner begins another round when it has heard of the gap.

use super::Ctx;
use crate::ids::{ConnRef, ShardAddr};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{Forward, SendEvent, SendOutcome, ShardResponse};
use crate::time::Instant;
use wukong_proto::ReasonCode;

/// The gaps of one span of time.
#[derive(Clone, Debug, Default)]
struct GapBucket {
    /// The first place that was not taken, by owner, series and round.
    first_gap: BTreeMap<(ShardAddr, u64, u32), u64>,
    /// Some were not noted: every round counts as having one behind its first SEND.
    overflowed: bool,
}

/// Each is remembered for [`limits::SEND_GAP_TTL`] at least.
#[derive(Clone, Debug, Default)]
pub(super) struct SendGaps {
    buckets: [GapBucket; 2],
    rotate_at: Instant,
}

impl SendGaps {
    fn rotate(&mut self, now: Instant) {
        if now >= self.rotate_at {
            self.buckets[1] = core::mem::take(&mut self.buckets[0]);
            self.rotate_at = now + limits::SEND_GAP_TTL;
        }
    }

    fn record(&mut self, owner: ShardAddr, forward: Forward) {
        let bucket = &mut self.buckets[0];
        bucket.overflowed |= bucket.first_gap.len() >= limits::SEND_GAPS_MAX;
        if !bucket.overflowed {
            let first = bucket.first_gap.entry((owner, forward.window, forward.attempt)).or_insert(forward.position);
            *first = forward.position.min(*first);
        }
    }
}

impl Ctx {
    /// Whether an earlier SEND of its round was not taken.
    pub fn is_after_gap(&mut self, event: &SendEvent) -> bool {
        let Some(Forward { window, attempt, position, .. }) = event.forward else { return false };
        if self.mutant(Mutant::SendAcceptedAfterGap) {
            return false;
        }
        self.gaps.rotate(self.now.mono);
        let key = (event.conn.shard, window, attempt);
        let has_earlier_gap =
            |bucket: &GapBucket| bucket.overflowed || bucket.first_gap.get(&key).is_some_and(|first| *first < position);
        position > 0 && self.gaps.buckets.iter().any(has_earlier_gap)
    }

    /// Says what became of a SEND.
    pub fn finish_send(&mut self, event: &SendEvent, outcome: SendOutcome) {
        self.respond_to_send(event.conn, event.message_id, event.forward, outcome);
    }

    /// The same by its parts. Without a forward nobody keeps the SEND, and this is its terminal answer.
    pub fn respond_to_send(&mut self, conn: ConnRef, ack_id: i64, forward: Option<Forward>, outcome: SendOutcome) {
        if let Some(forward) = forward {
            if !matches!(outcome, SendOutcome::Accepted { .. }) {
                self.gaps.rotate(self.now.mono);
                self.gaps.record(conn.shard, forward);
            }
            let Forward { window, attempt, position, .. } = forward;
            return self.respond(conn.shard, ShardResponse::Forwarded { window, attempt, position, outcome });
        }
        let (message_id, seq, reason) = match outcome {
            SendOutcome::Accepted { message_id, seq } => (message_id, seq, ReasonCode::SUCCESS),
            SendOutcome::Refused(reason) => (ack_id, 0, reason),
            SendOutcome::Moved | SendOutcome::OutOfOrder | SendOutcome::Unknown => {
                (ack_id, 0, ReasonCode::SYSTEM_ERROR)
            }
        };
        self.respond(conn.shard, ShardResponse::SendAck { conn, ack_id, message_id, seq, reason });
    }
}
