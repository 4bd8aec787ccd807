//! The channel authority's side of forwarding: reports the outcome of each SEND, and tracks gaps to preserve message
//! order (semantics 4.4.7).
//!
//! The *owner* (the sender's shard) forwards the SENDs from one sender to one channel in numbered *attempts* (see
//! `forwards.rs`). A *gap* is a SEND of an attempt that was not accepted.
//!
//! Suppose that message m1 is rejected, the next message m2 is stored, and both responses are lost. The owner retries
//! both, so m1 could be stored after m2. To prevent this, the authority accepts no SEND that follows a gap in the same
//! attempt. The owner starts a new attempt when it learns of the gap.

use super::Router;
use super::limits;
use crate::ids::{ConnRef, ShardAddr};
use crate::instrument::Site;
use crate::map::{BTreeMap, hasher};
use crate::shard_msg::{Forward, SendEvent, SendOutcome, ShardResponse};
use crate::time::Instant;
use alloc::vec::Vec;
use core::hash::BuildHasher;
use wukong_proto::ReasonCode;

/// Identifies an attempt: (owner, send window ID, attempt number).
type AttemptKey = (ShardAddr, u64, u32);

/// The gaps recorded between two rotations of [`SendGaps`].
#[derive(Clone, Debug, Default)]
struct GapBucket {
    /// Position of the first SEND that was not accepted, by attempt.
    first_gap: BTreeMap<AttemptKey, u64>,
    /// A Bloom filter with one hash function, for the attempts that did not fit into `first_gap`. Empty until then.
    /// Only the first SEND of a matching attempt is accepted. A false positive costs one more attempt.
    overflow: Vec<u64>,
}

impl GapBucket {
    /// Returns the word index and the bit mask of `key` in `overflow`.
    fn overflow_bit(key: AttemptKey) -> (usize, u64) {
        let bit = (hasher(0).hash_one(key) % limits::SEND_GAP_FILTER_BITS as u64) as usize;
        (bit / 64, 1 << (bit % 64))
    }

    /// Records a gap. It goes into the filter if the table has `gaps_max` entries.
    fn record(&mut self, key: AttemptKey, position: u64, gaps_max: usize) {
        if self.first_gap.len() < gaps_max {
            let first = self.first_gap.entry(key).or_insert(position);
            *first = position.min(*first);
        } else {
            let (word, mask) = Self::overflow_bit(key);
            self.overflow.resize(limits::SEND_GAP_FILTER_BITS / 64, 0);
            self.overflow[word] |= mask;
        }
    }

    /// Returns whether the attempt may have a gap before `position`, which must be above 0.
    fn may_have_gap_before(&self, key: AttemptKey, position: u64) -> bool {
        let is_in_filter = || {
            let (word, mask) = Self::overflow_bit(key);
            self.overflow[word] & mask != 0
        };
        self.first_gap.get(&key).is_some_and(|first| *first < position) || !self.overflow.is_empty() && is_in_filter()
    }
}

/// Recent gaps, in two buckets. New gaps go into the first bucket. A *rotation* discards the second bucket and moves
/// the first bucket into its place. Rotations are at least [`limits::SEND_GAP_TTL`] apart, so each gap is retained for
/// at least that long.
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
}

impl Router {
    /// Returns whether an earlier SEND of the same attempt as `event` was not accepted. Above
    /// [`limits::SEND_GAPS_MAX`] gaps, it can also return `true` for a SEND without a gap, except an attempt's first.
    pub fn is_after_gap(&mut self, event: &SendEvent) -> bool {
        let Some(Forward { window, attempt, position, .. }) = event.forward else { return false };
        self.gaps.rotate(self.ctx.now.mono);
        let key = (event.conn.shard, window, attempt);
        position > 0 && self.gaps.buckets.iter().any(|bucket| bucket.may_have_gap_before(key, position))
    }

    /// Counts a forwarded SEND of `size` bytes as held by this shard, until its outcome is reported.
    pub fn hold_send(&mut self, forward: &mut Option<Forward>, size: usize) {
        if let Some(forward) = forward {
            forward.held_bytes = size as u32;
            self.held_send_bytes += forward.held_bytes as usize;
        }
    }

    /// Returns the total size in bytes of the forwarded SENDs whose outcome this shard has not reported yet.
    pub const fn held_send_bytes(&self) -> usize {
        self.held_send_bytes
    }

    /// Tells the owner of a SEND that no limit can reject the SEND any longer, if the owner has asked for that.
    pub fn report_admission(&mut self, event: &SendEvent) {
        if let Some(Forward { window, attempt, position, reports_admission: true, .. }) = event.forward {
            self.respond(event.conn.shard, ShardResponse::Admitted { window, attempt, position });
        }
    }

    /// Reports the outcome of a SEND to its owner.
    pub fn finish_send(&mut self, event: &SendEvent, outcome: SendOutcome) {
        self.respond_to_send(event.conn, event.message_id, event.forward, outcome);
    }

    /// Reports the outcome of a SEND to its owner. Unlike [`Self::finish_send`], it does not need the `SendEvent`.
    /// `ack_id` is the message ID that the owner assigned to the SEND.
    ///
    /// If `forward` is `None`, the owner does not buffer the SEND for a retry, so the response is the final ack.
    pub fn respond_to_send(&mut self, conn: ConnRef, ack_id: i64, forward: Option<Forward>, outcome: SendOutcome) {
        if let Some(forward) = forward {
            self.held_send_bytes -= forward.held_bytes as usize;
            if !matches!(outcome, SendOutcome::Accepted { .. }) {
                self.gaps.rotate(self.ctx.now.mono);
                let gaps_max =
                    if self.ctx.instruments.inject(Site::SendGapsFull, None) { 0 } else { limits::SEND_GAPS_MAX };
                self.gaps.buckets[0].record((conn.shard, forward.window, forward.attempt), forward.position, gaps_max);
            }
            let Forward { window, attempt, position, .. } = forward;
            return self.respond(conn.shard, ShardResponse::Forwarded { window, attempt, position, outcome });
        }
        let (message_id, seq, reason) = match outcome {
            SendOutcome::Accepted { message_id, seq } => (message_id, seq, ReasonCode::SUCCESS),
            SendOutcome::Refused(reason) => (ack_id, 0, reason),
            SendOutcome::QueueFull => (ack_id, 0, ReasonCode::RATE_LIMIT),
            SendOutcome::Moved | SendOutcome::OutOfOrder | SendOutcome::Unknown => {
                (ack_id, 0, ReasonCode::SYSTEM_ERROR)
            }
        };
        self.respond(conn.shard, ShardResponse::SendAck { conn, ack_id, message_id, seq, reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_bucket_keeps_every_gap_and_blocks_few_other_attempts() {
        let key = |window: u64| (ShardAddr::NONE, window, 0);
        let (mut bucket, gaps) = (GapBucket::default(), 2 * limits::SEND_GAPS_MAX as u64);
        (0..gaps).for_each(|window| bucket.record(key(window), 0, limits::SEND_GAPS_MAX));
        assert_eq!(bucket.first_gap.len(), limits::SEND_GAPS_MAX);
        assert!((0..gaps).all(|window| bucket.may_have_gap_before(key(window), 1)));
        let blocked = (gaps..gaps + 10_000).filter(|window| bucket.may_have_gap_before(key(*window), 1)).count();
        assert!(blocked < 500, "{blocked} of 10,000 attempts without a gap are blocked");
    }
}
