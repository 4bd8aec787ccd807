//! The authority's answers to SENDs, and the gaps that they leave (semantics 4.4.7).
//!
//! If m1 is refused and m2 stored, and both answers are lost, their owner repeats both, and m1 might be stored behind m2. So behind a SEND
//! that was not taken nothing of its round is: the owner begins another round when it has heard of the gap.

use super::Ctx;
use crate::ids::{ConnRef, ShardAddr};
use crate::limits;
use crate::mail::{Answer, Forward, SendEvent, SendOutcome};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::time::Instant;
use wukong_proto::ReasonCode;

/// The gaps of one span of time.
#[derive(Clone, Debug, Default)]
struct Span {
    /// The first place that was not taken, by owner, series and round.
    first: BTreeMap<(ShardAddr, u64, u32), u64>,
    /// Some were not noted: every round counts as having one behind its first SEND.
    overflowed: bool,
}

/// Each is remembered for [`limits::GAP_KEPT`] at least.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps {
    spans: [Span; 2],
    turn_at: Instant,
}

impl Gaps {
    fn age(&mut self, now: Instant) {
        if now >= self.turn_at {
            self.spans[1] = core::mem::take(&mut self.spans[0]);
            self.turn_at = now + limits::GAP_KEPT;
        }
    }

    fn note(&mut self, owner: ShardAddr, forward: Forward) {
        let span = &mut self.spans[0];
        span.overflowed |= span.first.len() >= limits::GAPS_MAX;
        if !span.overflowed {
            let first = span.first.entry((owner, forward.series, forward.round)).or_insert(forward.place);
            *first = forward.place.min(*first);
        }
    }
}

impl Ctx {
    /// Whether an earlier SEND of its round was not taken.
    pub fn is_behind_gap(&mut self, event: &SendEvent) -> bool {
        let Some(Forward { series, round, place, .. }) = event.forward else { return false };
        if self.mutant(Mutant::TakenBehindGap) {
            return false;
        }
        self.gaps.age(self.now.mono);
        let key = (event.conn.shard, series, round);
        let before = |span: &Span| span.overflowed || span.first.get(&key).is_some_and(|first| *first < place);
        place > 0 && self.gaps.spans.iter().any(before)
    }

    /// Says what became of a SEND.
    pub fn end_send(&mut self, event: &SendEvent, outcome: SendOutcome) {
        self.answer_send(event.conn, event.message_id, event.forward, outcome);
    }

    /// The same by its parts. Without a forward nobody keeps the SEND, and this is its terminal answer.
    pub fn answer_send(&mut self, conn: ConnRef, owed_id: i64, forward: Option<Forward>, outcome: SendOutcome) {
        if let Some(forward) = forward {
            if !matches!(outcome, SendOutcome::Taken { .. }) {
                self.gaps.age(self.now.mono);
                self.gaps.note(conn.shard, forward);
            }
            let Forward { series, round, place, .. } = forward;
            return self.answer(conn.shard, Answer::Forwarded { series, round, place, outcome });
        }
        let (message_id, seq, reason) = match outcome {
            SendOutcome::Taken { message_id, seq } => (message_id, seq, ReasonCode::SUCCESS),
            SendOutcome::Refused(reason) => (owed_id, 0, reason),
            SendOutcome::Moved | SendOutcome::Behind | SendOutcome::Unknown => (owed_id, 0, ReasonCode::SYSTEM_ERROR),
        };
        self.answer(conn.shard, Answer::SendAck { conn, owed_id, message_id, seq, reason });
    }
}
