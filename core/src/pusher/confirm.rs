//! Acknowledges a push to its channel once two conditions hold (semantics 5.9):
//!
//! - Each *owner* (a shard that holds recipients' connections) has confirmed that it received the deliveries. It does
//!   so by responding to a *delivery barrier*, a message that is sent after them.
//! - A quorum has confirmed that this shard still led the slot after the push arrived. This is necessary because a
//!   deposed leader does not know about newer logins, and would miss their connections.
//!
//! Both conditions are checked in periodic rounds, so their cost does not grow with the number of messages. A sole
//! voter needs no rounds, and acknowledges a push as soon as it is queued.

use super::limits;
use super::{Pusher, PusherTimer, send_push_ack};
use crate::ctx::Ctx;
use crate::ids::{Epoch, Feed, ShardAddr, SlotId};
use crate::pools::Handler;
use crate::raft::group::RaftGroup;
use crate::router::Router;
use crate::shard_msg::{Delivery, Notification, Push, PushId, PushOutcome, PushSlots};
use crate::slot::{SlotWaiter, Slots};
use crate::store::hooks::OfflineRecipient;
use crate::time::Instant;
use crate::user::Users;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// A push that has been queued for delivery but not yet acknowledged to its channel.
#[derive(Clone, Debug)]
pub(super) struct UnackedPush {
    /// The sequence number that this shard assigned to the push.
    push_seq: u64,
    queued_at: Instant,
    from: ShardAddr,
    id: PushId,
    /// The recipients' slots for which no ack has been sent yet, each with the epoch for which the push was sent.
    slots: SmallVec<[(SlotId, Epoch); 2]>,
    /// The owners that must confirm the deliveries.
    pub owners: SmallVec<[ShardAddr; 2]>,
    /// Offline recipients to report in the ack, for hooks.
    offline: Vec<(Feed, OfflineRecipient)>,
}

/// The state of one slot during an ack check. It applies to all pushes to the slot, so it is computed only once.
#[derive(Clone, Copy, Debug)]
struct SlotConfirmation {
    /// The epoch in which this shard leads the slot, or `None` if it does not, or knows of a later epoch.
    epoch: Option<Epoch>,
    is_synced: bool,
    /// The last push that a quorum round has confirmed.
    push_seq: u64,
    /// The time at which the newest heartbeat that a quorum has acknowledged was sent.
    heartbeat_at: Option<Instant>,
}

impl SlotConfirmation {
    /// Returns whether a quorum has acknowledged a heartbeat that was sent after `push` arrived.
    fn covers(&self, push: &UnackedPush) -> bool {
        self.push_seq >= push.push_seq || self.heartbeat_at > Some(push.queued_at)
    }
}

/// Returns `true` if the owner must drop a delivery because it comes from a previous leader of `slot`. The new leader
/// may already have delivered later messages.
///
/// Transient messages (seq 0) are never outdated. They have no order to preserve, and the new leader would not
/// redeliver them.
pub fn is_outdated(ctx: &Router, delivery: &Delivery, slot: SlotId, epoch: Epoch) -> bool {
    epoch < ctx.routes().get(slot).epoch && delivery.seq() > 0
}

/// Runs on the owner. Responds to a delivery barrier. The response confirms that all deliveries up to `push_seq` have
/// arrived.
///
/// The response also lists, for each slot, the latest epoch that the owner knows. The owner drops a delivery as
/// outdated only if it knows a higher epoch than the delivery's, and epochs only increase. So if the listed epoch is
/// not higher, the owner has not dropped the delivery as outdated.
pub fn on_delivery_barrier(ctx: &mut Router, from: ShardAddr, push_seq: u64) {
    let epochs = ctx.routes().iter().map(|(_, route)| route.epoch).collect();
    ctx.notify(from, Notification::DeliveryBarrierAck { push_seq, epochs });
}

impl Pusher {
    /// Makes the most recently queued push wait for the confirmations of `owners` and of its slots' quorums. `offline`
    /// is reported in the ack.
    pub(super) fn await_confirmation(
        &mut self,
        ctx: &mut Ctx,
        from: ShardAddr,
        push: &Push,
        owners: SmallVec<[ShardAddr; 2]>,
        offline: Vec<(Feed, OfflineRecipient)>,
    ) {
        let push_seq = self.last_push_seq;
        for entry in &push.recipients {
            self.by_slot[usize::from(entry.slot.0)].last_push_seq = push_seq;
        }
        let slots = push.recipients.iter().map(|entry| (entry.slot, entry.epoch)).collect();
        self.unacked.push(UnackedPush { push_seq, queued_at: ctx.now.mono, from, id: push.id, slots, owners, offline });
        self.arm_timer(ctx);
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        ctx.arm_by(PusherTimer::PushAccept, &mut self.timer, ctx.now.mono + limits::PUSH_ACCEPT_INTERVAL);
    }

    /// Starts a confirmation round: sends delivery barriers to the owners and asks for leadership confirmations,
    /// covering all pushes since the previous round.
    pub fn on_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.timer.mark_fired();
        if self.unacked.is_empty() && self.owners.values().all(|queue| queue.len() == 0) {
            return;
        }
        // The pusher is not notified when a slot becomes synced, so check the acks in every round.
        self.needs_ack_check = true;
        for (owner, queue) in &mut self.owners {
            queue.send_barrier(ctx, *owner);
        }
        self.confirm_leadership(ctx, slots);
        self.arm_timer(ctx);
    }

    /// Requests a quorum round for each slot that has received pushes since the previous round, unless the shard is
    /// busy. A busy shard relies on the periodic heartbeats, because its own rounds would be four times as frequent.
    ///
    /// A slot whose only voter is this replica is always confirmed here. It may have no peer to send heartbeats to, and
    /// its round needs no messages.
    fn confirm_leadership(&mut self, ctx: &Ctx, slots: &mut Slots) {
        let push_count = self.last_push_seq - core::mem::replace(&mut self.round_push_seq, self.last_push_seq);
        let is_busy = push_count * u64::from(ctx.config.shards) > limits::PUSH_CONFIRM_EAGER_MAX;
        let is_only_voter = |group: &RaftGroup| group.membership().has_quorum(|voter| voter == ctx.replica());
        for (slot, state) in (0..).map(SlotId).zip(&mut self.by_slot) {
            if state.last_push_seq > state.confirmed_push_seq
                && slots.leads(slot)
                && (!is_busy || slots.group(slot).is_some_and(is_only_voter))
                && !core::mem::replace(&mut state.confirming, true)
            {
                slots.confirm(slot, SlotWaiter::Pushes { slot, push_seq: state.last_push_seq });
            }
        }
    }

    fn confirmation(&self, ctx: &Router, slots: &Slots, users: &Users, slot: SlotId) -> SlotConfirmation {
        SlotConfirmation {
            epoch: slots.authority_epoch(slot).filter(|epoch| self.is_current_epoch(ctx, slot, *epoch)),
            is_synced: users.is_synced(slot),
            push_seq: self.by_slot[usize::from(slot.0)].confirmed_push_seq,
            heartbeat_at: slots.group(slot).and_then(RaftGroup::confirmed_at),
        }
    }

    /// Handles the result of a leadership confirmation. `still_leader` is `true` if a quorum confirmed that this shard
    /// led `slot` after push `push_seq` arrived. If it is `false` and this shard still leads the slot, the next round
    /// tries again.
    pub fn on_confirmed(&mut self, slot: SlotId, push_seq: u64, still_leader: bool) {
        let state = &mut self.by_slot[usize::from(slot.0)];
        state.confirming = false;
        if still_leader {
            state.confirmed_push_seq = push_seq;
        }
        self.request_ack_check();
    }

    /// Requests an ack check in the next `flush`, unless there are many unacknowledged pushes.
    ///
    /// Unacknowledged pushes accumulate when an owner stalls, or while a busy shard waits for a heartbeat. Scanning
    /// them after every response from an owner would be expensive, so the check then runs only once per round.
    const fn request_ack_check(&mut self) {
        self.needs_ack_check |= self.unacked.len() <= limits::PUSH_ACCEPT_EAGER_MAX;
    }

    /// Handles an owner's response to a delivery barrier, as sent by [`on_delivery_barrier`].
    pub fn on_barrier_ack(&mut self, owner: ShardAddr, push_seq: u64, epochs: &[Epoch]) {
        self.by_slot
            .iter_mut()
            .zip(epochs)
            .for_each(|(state, epoch)| state.highest_epoch = state.highest_epoch.max(*epoch));
        if let Some(queue) = self.owners.get_mut(&owner) {
            queue.on_barrier_ack(push_seq);
        }
        self.request_ack_check();
    }

    /// Checks the conditions under which `push` may be acknowledged.
    fn check_ack(&self, slots: &Slots, users: &Users, push: &UnackedPush) {
        for (slot, epoch) in push.slots.iter().copied() {
            slots.check_led_at(slot, push.queued_at);
            assert!(
                slots.authority_epoch(slot) == Some(epoch) && users.is_synced(slot),
                "a push is accepted by a leader that may not know all connections"
            );
            let is_confirmed = |owner| self.owners.get(owner).is_some_and(|queue| queue.is_acked(push.push_seq));
            assert!(push.owners.iter().all(is_confirmed), "a push is accepted before its deliveries have arrived");
        }
    }

    /// Sends all acks that are ready.
    pub(super) fn send_acks(&mut self, ctx: &mut Router, slots: &Slots, users: &Users) {
        let mut unacked = core::mem::take(&mut self.unacked);
        let mut cache = alloc::vec![None; self.by_slot.len()];
        unacked.retain_mut(|push| !self.try_ack(ctx, slots, users, &mut cache, push));
        self.unacked = unacked;
    }

    /// Sends the acks for `push` that are ready. Returns `true` if all its slots have been acknowledged. `cache` is
    /// indexed by slot.
    fn try_ack(
        &self,
        ctx: &mut Router,
        slots: &Slots,
        users: &Users,
        cache: &mut [Option<SlotConfirmation>],
        push: &mut UnackedPush,
    ) -> bool {
        let mut lost = PushSlots::new();
        let mut is_confirmed = true;
        for &(slot, epoch) in &push.slots {
            let state = cache[usize::from(slot.0)].get_or_insert_with(|| self.confirmation(ctx, slots, users, slot));
            if state.epoch == Some(epoch) {
                // If the link to an owner has failed, the owner's connections may have missed this push. The slot then
                // stops being synced until it has committed new presence watermarks, which record the connections that
                // may have missed a push. The ack must wait for that commit.
                is_confirmed &= state.is_synced && state.covers(push);
            } else {
                lost.push(slot);
            }
        }
        if !lost.is_empty() {
            push.slots.retain(|(slot, _)| !lost.contains(slot));
            ctx.count_error(Handler::PushConfirmWait);
            send_push_ack(ctx, push.from, push.id, lost, PushOutcome::Unknown, Vec::new());
        }
        let has_arrived = |owner: &ShardAddr| self.owners.get(owner).is_some_and(|queue| queue.is_acked(push.push_seq));
        if is_confirmed && push.owners.iter().all(has_arrived) {
            if ctx.instruments.is_enabled() {
                self.check_ack(slots, users, push);
            }
            let accepted = push.slots.drain(..).map(|(slot, _)| slot).collect();
            send_push_ack(ctx, push.from, push.id, accepted, PushOutcome::Accepted, core::mem::take(&mut push.offline));
        }
        if push.slots.is_empty() {
            ctx.record_wait(Handler::PushConfirmWait, push.queued_at, false);
        }
        push.slots.is_empty()
    }
}
