//! Drains the hook calls of a slot before this shard gives up its leadership. The next leader would repeat every call
//! whose result is not in the slot's log.
//!
//! The feeds start no new calls for the slot, and the calls in flight end with a result or a timeout. While one feed
//! has a slow call, the others continue, so that a hung receiver delays no other receiver. A feed that has had a slow
//! call stays paused. Otherwise two slow feeds could take turns forever.

use super::{Feeds, limits};
use crate::ctx::Ctx;
use crate::ids::{Feed, SlotId};
use crate::map::BTreeSet;
use crate::time::Instant;
use core::time::Duration;

/// The state of the drain of one slot.
#[derive(Clone, Debug)]
pub(super) struct SlotDrain {
    started_at: Instant,
    /// The feeds that have had a slow call for the slot during the drain.
    slow_feeds: BTreeSet<Feed>,
}

impl Feeds {
    /// Starts or continues the drain of `slot`. Returns `true` if the results of all its calls are proposed, or if the
    /// drain has lasted for `max_wait`. No feed then starts a call for the slot until [`Self::resume_slot`].
    pub fn drain_slot(&mut self, ctx: &mut Ctx, slot: SlotId, max_wait: Duration) -> bool {
        let now = ctx.now.mono;
        let drain = self.drains.entry(slot).or_insert(SlotDrain { started_at: now, slow_feeds: BTreeSet::new() });
        let mut is_busy = self.updates.has_buffered_results(slot);
        let mut has_slow_call = false;
        for (feed, dispatcher) in &self.dispatchers {
            for age in dispatcher.call_ages(now, slot) {
                is_busy = true;
                if age >= limits::HOOK_SLOW_CALL {
                    has_slow_call = true;
                    drain.slow_feeds.insert(*feed);
                }
            }
        }
        let is_done = !is_busy || now.since(drain.started_at) >= max_wait;
        for (feed, dispatcher) in &mut self.dispatchers {
            if has_slow_call && !is_done && !drain.slow_feeds.contains(feed) {
                dispatcher.tasks.resume_slot(slot);
            } else {
                dispatcher.tasks.pause_slot(slot);
            }
        }
        if has_slow_call {
            self.schedule(ctx);
        }
        is_done
    }

    /// Returns whether `slot` has a call that is younger than `HOOK_TRANSFER_WAIT`, or a result that is not proposed.
    pub fn is_slot_busy(&self, ctx: &Ctx, slot: SlotId) -> bool {
        let mut ages = self.dispatchers.values().flat_map(|dispatcher| dispatcher.call_ages(ctx.now.mono, slot));
        self.updates.has_buffered_results(slot) || ages.any(|age| age < limits::HOOK_TRANSFER_WAIT)
    }

    /// Ends the drain of `slot`, if it has one.
    pub fn resume_slot(&mut self, ctx: &mut Ctx, slot: SlotId) {
        if self.drains.remove(&slot).is_some() {
            self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.tasks.resume_slot(slot));
            self.schedule(ctx);
        }
    }
}
