//! Tracks the acks that a channel expects for its pushes, and fails the pushes whose acks cannot arrive.
//!
//! A push to a group reaches most slots, so the expected acks are stored as sets of slots. Only a slot that has failed
//! a push or changed its route needs state of its own (see [`PausedSlot`]).

use super::{PendingPush, PendingPushes};
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ShardAddr, SlotId, SlotSet, slot_of};
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{PushAck, PushOutcome};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::hint::black_box;

/// The outstanding acks for one *attempt*, which is one sending of one page of recipients.
#[derive(Clone, Debug)]
pub(super) struct AwaitedAcks {
    pub attempt: u64,
    /// The slots that have not acked the attempt. Never empty.
    pub slots: SlotSet,
}

/// A slot to which no pushes are sent, because an ack reported a failure or the slot's route changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct PausedSlot {
    /// The route that all unacked pushes to the slot used.
    route: Route,
    /// The time at which the outstanding acks are abandoned and the pause ends.
    ack_deadline: Instant,
}

impl PendingPush {
    /// Stops expecting acks from `slots` for the attempts that match `predicate`. Returns the slots from which such an
    /// ack was expected.
    fn take_awaited(&mut self, slots: &SlotSet, predicate: impl Fn(u64) -> bool) -> SlotSet {
        let mut taken = SlotSet::default();
        for awaited in self.awaited_acks.iter_mut().filter(|awaited| predicate(awaited.attempt)) {
            taken.insert_all(&awaited.slots.intersection(slots));
            awaited.slots.remove_all(slots);
        }
        self.awaited_acks.retain(|awaited| !awaited.slots.is_empty());
        taken
    }
}

/// Returns the unacked slots of each attempt of `pushes`, oldest push first.
fn awaited_slots(pushes: &VecDeque<PendingPush>) -> impl Iterator<Item = &SlotSet> {
    pushes.iter().flat_map(|push| &push.awaited_acks).map(|awaited| &awaited.slots)
}

impl PendingPushes {
    fn unacked_slots(&self) -> SlotSet {
        let mut unacked = SlotSet::default();
        awaited_slots(&self.pushes).for_each(|slots| unacked.insert_all(slots));
        unacked
    }

    /// Returns the route that all unacked pushes to `slot` used.
    fn used_route(&self, slot: SlotId) -> Route {
        let from_snapshot = || self.routes.as_ref()?.get(usize::from(slot.0)).copied();
        self.paused.get(&slot).map(|paused| paused.route).or_else(from_snapshot).unwrap_or_default()
    }

    pub(super) fn pause(&mut self, ctx: &Ctx, slot: SlotId) {
        let paused = PausedSlot { route: self.used_route(slot), ack_deadline: ctx.now.mono + limits::PUSH_ACK_GRACE };
        self.paused.entry(slot).or_insert(paused);
    }

    /// Pauses the slots whose route has changed since their unacked pushes were sent. Resumes the paused slots that
    /// have a new route and no unacked pushes. `can_send` relies on this, so call it before sending a push.
    ///
    /// During the pause, the former slot leader can report which pushes it did not deliver. If such a push has a single
    /// page, no user has received it, so it can be resent without the redelivery mark, even if it is transient.
    pub fn update_routes(&mut self, ctx: &Router) {
        let routes = ctx.routes();
        if !self.routes.as_ref().is_some_and(|used| Arc::ptr_eq(used, routes.snapshot())) {
            for slot in self.unacked_slots().iter() {
                if self.used_route(slot) != routes.get(slot) {
                    self.pause(ctx, slot);
                }
            }
            self.routes = Some(Arc::clone(routes.snapshot()));
        }
        if !self.paused.is_empty() {
            // The search is short, because an unacked push soon becomes one of the oldest in the queue.
            let is_unacked = |slot| awaited_slots(&self.pushes).any(|slots| slots.contains(slot));
            self.paused.retain(|slot, paused| paused.route == routes.get(*slot) || is_unacked(*slot));
        }
    }

    /// Loads the memory that an ack of the oldest push needs into the CPU cache. Each loop follows one pointer of all
    /// `queues`, so that their cache misses overlap.
    pub fn prefetch(queues: &[&Self]) {
        for queue in queues {
            black_box((queue.needs_timer(), queue.is_sending()));
        }
        let oldest = || queues.iter().filter_map(|queue| queue.pushes.front());
        for push in oldest() {
            black_box((push.number, push.awaited_acks.len(), push.missing_slots.is_empty()));
            black_box((push.offline.len(), push.targets.len(), push.deliveries.len()));
        }
        for delivery in oldest().filter_map(|push| push.deliveries.first()) {
            black_box(delivery.size());
        }
    }

    /// Handles an ack. Records the offline recipients if the push was accepted, and marks the push as failed for the
    /// ack's slots otherwise. An ack that was already abandoned is ignored.
    pub fn on_ack(&mut self, ctx: &mut Ctx, ack: PushAck) {
        let PushAck { id, slots, outcome, offline } = ack;
        let mut slots: SlotSet = slots.into_iter().collect();
        // The loop handles more than one push only if the acked push was split after it was sent.
        for position in self.position_of(id.number)..self.len() {
            let push = &mut self.pushes[position];
            slots = push.take_awaited(&slots, |attempt| attempt == id.attempt);
            if slots.is_empty() {
                return;
            }
            if outcome != PushOutcome::Accepted {
                for slot in slots.iter() {
                    self.pause(ctx, slot);
                    self.fail_push(ctx, position, slot, outcome);
                }
                continue;
            }
            push.record_accepted(&slots, id.attempt);
            // Ignore the offline recipients in slots for which another page failed. The retry sends all pages to those
            // slots again, so these recipients would be reported twice.
            let should_count = |slot| {
                slots.contains(slot) && (!push.missing_slots.contains(slot) || push.sent_up_to.contains_key(&slot))
            };
            let before = push.offline.len();
            push.offline
                .extend(offline.iter().filter(|(_, a)| should_count(slot_of(&a.uid, ctx.config.slots))).cloned());
            self.offline_count += push.offline.len() - before;
        }
    }

    /// Records that `slot` did not accept the push at `position`. The push is normally sent again later. A transient
    /// push is abandoned instead if it has expired or may already have been delivered.
    fn fail_push(&mut self, ctx: &mut Ctx, position: usize, slot: SlotId, outcome: PushOutcome) {
        let push = &mut self.pushes[position];
        // If the push had several pages, the slot may have accepted another page.
        let number = push.number;
        let maybe_delivered = outcome == PushOutcome::Unknown || push.paged;
        if let Some((_, slots)) = self.current.as_mut().filter(|(current, _)| *current == number) {
            slots.remove(slot);
        }
        push.sent_up_to.remove(&slot);
        // Transient messages are delivered at most once (INV-12).
        if push.seqs.is_empty() && (maybe_delivered || push.deliveries.is_empty()) {
            ctx.counters.pusher.pushes_abandoned += 1;
            return push.missing_slots.remove(slot);
        }
        ctx.counters.channel.pushes_retried += 1;
        self.offline_count -= push.offline.extract_if(.., |(_, a)| slot_of(&a.uid, ctx.config.slots) == slot).count();
        push.missing_slots.insert(slot);
        if maybe_delivered {
            push.maybe_delivered.insert(slot);
        }
        self.mark_missed(slot, number);
    }

    /// Stops waiting for acks from `slots` and resumes them. Their unacked pushes fail with an unknown outcome.
    fn abandon_acks(&mut self, ctx: &mut Ctx, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.paused.retain(|slot, _| !slots.contains(*slot));
        for position in 0..self.len() {
            for slot in self.pushes[position].take_awaited(slots, |_| true).iter() {
                self.fail_push(ctx, position, slot, PushOutcome::Unknown);
            }
        }
    }

    /// Abandons the acks that are awaited from the node process `process`, because the link to it is down.
    pub fn on_link_down(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        let unacked = self.unacked_slots();
        let candidates = unacked.iter().chain(self.paused.keys().copied());
        let slots = candidates.filter(|slot| self.used_route(*slot).leader.is_same_process(process)).collect();
        self.abandon_acks(ctx, &slots);
    }

    /// Abandons the acks that are overdue, and reduces the memory of old pushes.
    pub fn on_timer(&mut self, ctx: &mut Router) {
        let overdue = self.paused.iter().filter(|(_, paused)| paused.ack_deadline <= ctx.now.mono);
        let slots = overdue.map(|(slot, _)| *slot).collect();
        self.abandon_acks(ctx, &slots);
        self.compact(ctx);
    }
}
