//! The request queues of the outbox. Each target slot has its own queue, concurrency limit and backoff, so that one
//! slot cannot delay the requests to another.

use crate::ids::{ShardAddr, SlotId};
use crate::map::{BTreeMap, BTreeSet};
use crate::router::Router;
use crate::shard_msg::OutboxPartId;
use crate::slot::limits;
use crate::time::Instant;
use core::time::Duration;

/// A part that waits to be sent, with the `applied_at` of its entry. In this order, entries that were loaded from disk
/// come first, and the others follow by age.
pub(super) type QueuedPart = (Option<Instant>, OutboxPartId);

/// The requests to one target slot.
#[derive(Clone, Debug, Default)]
struct TargetQueue {
    waiting: BTreeSet<QueuedPart>,
    /// The number of requests without a response.
    in_flight: u32,
    /// When the last response arrived, or when `in_flight` last rose from 0.
    progress_at: Instant,
    /// The delay after the last failure, or zero if the last request succeeded.
    backoff: Duration,
    /// The end of that delay.
    retry_at: Instant,
}

/// The queues of all target slots.
#[derive(Clone, Debug, Default)]
pub(super) struct TargetQueues {
    queues: BTreeMap<SlotId, TargetQueue>,
    /// The target slot of each request without a response. A request stays here if its entry leaves memory.
    in_flight: BTreeMap<OutboxPartId, SlotId>,
}

/// Returns whether this shard knows a leader of `slot`.
pub(super) fn has_leader(ctx: &Router, slot: SlotId) -> bool {
    ctx.slot_leader(slot).shard != ShardAddr::NONE
}

impl TargetQueues {
    /// Returns the number of requests without a response.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Queues a part, unless a request for it is already in flight.
    pub fn push(&mut self, target: SlotId, part: QueuedPart) {
        if !self.in_flight.contains_key(&part.1) {
            self.queues.entry(target).or_default().waiting.insert(part);
        }
    }

    /// Removes a part from its queue, if it is there.
    pub fn remove(&mut self, target: SlotId, part: QueuedPart) {
        if let Some(queue) = self.queues.get_mut(&target) {
            queue.waiting.remove(&part);
        }
    }

    /// Returns the next part that may be sent to `target` now, and counts it as in flight. After a failure, only one
    /// request at a time is sent until one succeeds. A part stays queued until `is_in_order` accepts it.
    pub fn start_next(
        &mut self,
        ctx: &Router,
        target: SlotId,
        is_in_order: impl Fn(OutboxPartId) -> bool,
    ) -> Option<OutboxPartId> {
        let now = ctx.now.mono;
        let queue = self.queues.get_mut(&target)?;
        let in_flight_max = if queue.backoff.is_zero() { ctx.config.page_sizes.outbox_in_flight } else { 1 };
        if queue.in_flight >= in_flight_max || now < queue.retry_at || !has_leader(ctx, target) {
            return None;
        }
        let (_, id) = queue.waiting.extract_if(.., |(_, id)| is_in_order(*id)).next()?;
        if queue.in_flight == 0 {
            queue.progress_at = now;
        }
        queue.in_flight += 1;
        self.in_flight.insert(id, target);
        Some(id)
    }

    /// Records the response to a request. Returns its target slot, or `None` if no such request is in flight.
    pub fn on_response(&mut self, now: Instant, id: OutboxPartId, is_recorded: bool) -> Option<SlotId> {
        let target = self.in_flight.remove(&id)?;
        let queue = self.queues.get_mut(&target)?;
        queue.in_flight -= 1;
        queue.progress_at = now;
        if is_recorded {
            queue.backoff = Duration::ZERO;
            queue.retry_at = now;
        } else if now >= queue.retry_at {
            // Requests that fail together count as one failure.
            queue.backoff = (queue.backoff * 2).clamp(limits::OUTBOX_TICK, limits::OUTBOX_BACKOFF_MAX);
            queue.retry_at = now + queue.backoff;
        }
        Some(target)
    }

    /// Returns whether `target` has no leader, is in its backoff after a failure, or has not responded for
    /// `OUTBOX_WAIT_TIMEOUT`.
    pub fn is_stalled(&self, ctx: &Router, target: SlotId) -> bool {
        let now = ctx.now.mono;
        let is_unresponsive =
            |queue: &TargetQueue| queue.in_flight > 0 && now >= queue.progress_at + limits::OUTBOX_WAIT_TIMEOUT;
        !has_leader(ctx, target)
            || self.queues.get(&target).is_some_and(|queue| now < queue.retry_at || is_unresponsive(queue))
    }

    /// Returns whether `target` works, but so slowly that a new list change has waited `OUTBOX_LAG_MAX` in its queue.
    /// A part that `waits_for_load` does not count, because its delay is not caused by `target`.
    pub fn is_lagging(&self, ctx: &Router, target: SlotId, waits_for_load: impl Fn(OutboxPartId) -> bool) -> bool {
        let first_new = (Some(Instant(0)), OutboxPartId::default());
        let Some(queue) = self.queues.get(&target) else { return false };
        let oldest = queue.waiting.range(first_new..).find(|(_, id)| !waits_for_load(*id)).and_then(|(at, _)| *at);
        oldest.is_some_and(|at| ctx.now.mono >= at + limits::OUTBOX_LAG_MAX) && !self.is_stalled(ctx, target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_per_round_of_failures_and_ends_with_success() {
        let (mut targets, target, id) = (TargetQueues::default(), SlotId(1), OutboxPartId::default());
        let mut backoff_ms_after = |now_ms: u64, is_recorded| {
            targets.in_flight.insert(id, target);
            targets.queues.entry(target).or_default().in_flight += 1;
            targets.on_response(Instant(now_ms * 1_000_000), id, is_recorded);
            targets.queues[&target].backoff.as_millis()
        };
        let failures = [0, 1, 250, 750, 1_750, 3_750].map(|now_ms| backoff_ms_after(now_ms, false));
        assert_eq!(failures, [250, 250, 500, 1_000, 2_000, 2_000]);
        assert_eq!(backoff_ms_after(3_751, true), 0);
    }
}
