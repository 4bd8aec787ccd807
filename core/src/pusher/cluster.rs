//! Handles pushes in a cluster, on the shard that leads the recipients' slots (semantics 5.9). A *push* is a batch of a
//! channel's messages together with their recipients. A *delivery* is one message for one connection.
//!
//! Deliveries are sent immediately to the *owners*: the shards that hold the recipients' connections. The push is
//! acknowledged to the channel later, when two conditions hold:
//!
//! - Each owner has confirmed that it received the deliveries. It does so by responding to a *delivery barrier*, a
//!   message that is sent after them.
//! - A quorum has confirmed that this shard still led the slot after the push arrived. This is necessary because a
//!   deposed leader does not know about newer logins, and would miss their connections.
//!
//! Both conditions are checked in periodic rounds, so their cost does not grow with the number of messages.
//!
//! A slot is *synced* when its registry of connections is complete. A new leader first rebuilds the registry in a
//! presence resync. While a slot is not synced, its pushes are *parked*: they wait in a queue.
//!
//! A shard spends one *credit* to send a push to this shard. Returning the credit late applies backpressure to the
//! sender.

use super::owner_queue::{OwnerBatch, OwnerQueue, RecipientConns};
use super::relay::Relay;
use super::report_fan_out;
use crate::ctx::{Ctx, RunKey, Timer};
use crate::hook::offline;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{Epoch, Feed, ShardAddr, SlotId, SlotSet};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{
    Delivery, Notification, PushAck, PushId, PushOutcome, ShardResponse, SlotPush, SlotRecipients, WorkClass,
};
use crate::slot::{SlotWaiter, Slots};
use crate::store::hooks::OfflineRecipient;
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// A push that has been queued for delivery but not yet acknowledged to its channel.
#[derive(Clone, Debug)]
struct UnackedPush {
    /// The sequence number that this shard assigned to the push.
    push_seq: u64,
    from: ShardAddr,
    id: PushId,
    /// The recipients' slots for which no ack has been sent yet, each with the epoch for which the push was sent.
    slots: SmallVec<[(SlotId, Epoch); 2]>,
    /// The owners that must confirm the deliveries.
    owners: SmallVec<[ShardAddr; 2]>,
    /// Offline recipients to report in the ack, for hooks.
    offline: Vec<(Feed, OfflineRecipient)>,
}

/// The part of a push for one slot, waiting for that slot's presence resync to complete.
#[derive(Clone, Debug)]
struct ParkedPush {
    from: ShardAddr,
    push: SlotPush,
    /// `true` if this part holds the credit of the original push. The credit is returned once the part has been sent to
    /// the owners on this node, or rejected.
    holds_credit: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct SlotPushState {
    /// The highest epoch of the slot that an owner or a channel has reported. Other shards may learn of a new leader
    /// before this shard does.
    highest_epoch: Epoch,
    /// The sequence number of the latest push to this slot.
    last_push_seq: u64,
    /// Leadership is confirmed for all pushes up to this sequence number.
    confirmed_push_seq: u64,
    /// `true` while a leadership confirmation is in flight.
    confirming: bool,
}

/// Delivers pushes to the connections of users whose slots this shard leads, and acknowledges the pushes. Used only in
/// a cluster.
#[derive(Clone, Debug)]
pub struct ClusterPusher {
    /// Splits pushes from other nodes among the shards of this node.
    pub relay: Relay,
    by_slot: Vec<SlotPushState>,
    parked: BTreeMap<SlotId, VecDeque<ParkedPush>>,
    parked_bytes: usize,
    owners: BTreeMap<ShardAddr, OwnerQueue>,
    unacked: Vec<UnackedPush>,
    /// The pushes whose credit has not been returned yet, by sequence number. The value is the shard that sent the
    /// push, and the number of local owners to which the push has not been fully sent yet.
    held_credits: BTreeMap<u64, (ShardAddr, usize)>,
    last_push_seq: u64,
    timer_at: Instant,
    /// `true` if an entry of `unacked` may have become ready to acknowledge.
    needs_ack_check: bool,
}

fn send_push_ack(
    ctx: &mut Ctx,
    to: ShardAddr,
    id: PushId,
    slots: Vec<SlotId>,
    outcome: PushOutcome,
    offline: Vec<(Feed, OfflineRecipient)>,
) {
    if !slots.is_empty() {
        ctx.counters.pushes_refused += u64::from(outcome != PushOutcome::Accepted);
        ctx.respond(to, ShardResponse::PushAck(Box::new(PushAck { id, slots, outcome, offline })));
    }
}

fn push_size(push: &SlotPush) -> usize {
    let uids = push.recipients.iter().map(|entry| size_of_val(&*entry.uids));
    push.deliveries.iter().map(|d| d.size() as usize).chain(uids).sum()
}

/// Returns `true` if the owner must drop a delivery because it comes from a previous leader of `slot`. The new leader
/// may already have delivered later messages.
///
/// Transient messages (seq 0) are never outdated. They have no order to preserve, and the new leader would not
/// redeliver them.
pub fn is_outdated(ctx: &Ctx, delivery: &Delivery, slot: SlotId, epoch: Epoch) -> bool {
    if ctx.has_mutant(Mutant::OldAuthorityDelivers) {
        return false;
    }
    epoch < ctx.routes.get(slot).epoch && delivery.record.seq > 0
}

/// Runs on the owner. Responds to a delivery barrier. The response confirms that all deliveries up to `push_seq` have
/// arrived.
///
/// The response also lists, for each slot, the latest epoch that the owner knows. The owner drops a delivery as
/// outdated only if it knows a higher epoch than the delivery's, and epochs only increase. So if the listed epoch is
/// not higher, the owner has not dropped the delivery as outdated.
pub fn on_delivery_barrier(ctx: &mut Ctx, from: ShardAddr, push_seq: u64) {
    let epochs = ctx.routes.iter().map(|(_, route)| route.epoch).collect();
    ctx.notify(from, Notification::DeliveryBarrierAck { push_seq, epochs });
}

impl ClusterPusher {
    /// Creates an idle pusher for a cluster with `slots` slots.
    #[must_use]
    pub fn new(slots: u16) -> Self {
        Self {
            relay: Relay::default(),
            by_slot: alloc::vec![SlotPushState::default(); usize::from(slots)],
            parked: BTreeMap::new(),
            parked_bytes: 0,
            owners: BTreeMap::new(),
            unacked: Vec::new(),
            held_credits: BTreeMap::new(),
            last_push_seq: 0,
            timer_at: Instant::NEVER,
            needs_ack_check: false,
        }
    }

    /// Returns labeled counts of the pushes in flight. All of them are zero when the shard is idle.
    #[must_use]
    pub fn in_flight(&self) -> [(&'static str, usize); 4] {
        [
            ("remote pushes waiting for a shard", self.relay.len()),
            ("bytes of pushes waiting for a presence resync", self.parked_bytes),
            ("pushes waiting for an owner", self.owners.values().map(OwnerQueue::len).sum()),
            ("delivered pushes without an ack", self.unacked.len()),
        ]
    }

    fn observe_epoch(&mut self, slot: SlotId, epoch: Epoch) {
        if let Some(state) = self.by_slot.get_mut(usize::from(slot.0)) {
            state.highest_epoch = state.highest_epoch.max(epoch);
        }
    }

    fn is_current_epoch(&self, ctx: &Ctx, slot: SlotId, epoch: Epoch) -> bool {
        self.by_slot
            .get(usize::from(slot.0))
            .is_some_and(|state| epoch >= state.highest_epoch.max(ctx.routes.get(slot).epoch))
    }

    fn is_leader(&self, ctx: &Ctx, slots: &Slots, slot: SlotId, epoch: Epoch) -> bool {
        self.is_current_epoch(ctx, slot, epoch) && slots.leader_epoch(slot) == Some(epoch)
    }

    /// Handles a push from a local channel or from a relay on this node.
    ///
    /// Recipients in slots that this shard does not lead are rejected. Recipients in resyncing slots are parked. The
    /// others are queued for delivery.
    pub fn on_push(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users, from: ShardAddr, mut push: SlotPush) {
        let (source, epoch) = push.source;
        self.observe_epoch(source, epoch);
        if !self.is_current_epoch(ctx, source, epoch) {
            // The push does not come from the current leader of the channel's slot. The current leader may already have
            // delivered these messages.
            push.recipients.iter_mut().for_each(|entry| entry.redelivered = true);
        }
        self.refuse_moved(ctx, slots, from, &mut push);
        let must_park = |entry: &mut SlotRecipients| {
            let synced = users.is_synced(entry.slot);
            let synced = ctx.mutate(Mutant::PushSkipsResyncWait, synced, true);
            !synced || self.parked.contains_key(&entry.slot)
        };
        let mut holds_credit = true;
        for entry in push.recipients.extract_if(.., must_park).collect::<Vec<_>>() {
            let queue = self.parked.entry(entry.slot).or_default();
            let push = SlotPush { recipients: alloc::vec![entry], deliveries: push.deliveries.clone(), ..push };
            self.parked_bytes += push_size(&push);
            // Up to the byte limit, a parked part does not hold the push's credit. The sender uses the same credit for
            // all slots of this shard, so a resyncing slot would otherwise block the synced slots.
            let holds_credit = self.parked_bytes > limits::RESYNC_PUSH_BYTES_MAX && core::mem::take(&mut holds_credit);
            queue.push_back(ParkedPush { from, push, holds_credit });
        }
        self.deliver(ctx, users, from, push, holds_credit);
    }

    /// Removes the recipients whose slot this shard does not lead in the requested epoch, and responds with `Moved` for
    /// those slots.
    fn refuse_moved(&self, ctx: &mut Ctx, slots: &Slots, from: ShardAddr, push: &mut SlotPush) {
        let moved = push.recipients.extract_if(.., |entry| !self.is_leader(ctx, slots, entry.slot, entry.epoch));
        let moved = moved.map(|entry| entry.slot).collect();
        send_push_ack(ctx, from, push.id, moved, PushOutcome::Moved, Vec::new());
    }

    /// Queues a push for delivery. If `holds_credit` is `true`, the push's credit is returned to `from` once the push
    /// has been sent to all owners on this node.
    ///
    /// Recipients that may already have the messages get a separate push, whose stored messages are marked as
    /// redelivered. If this results in two pushes, only the second one holds the credit.
    fn deliver(&mut self, ctx: &mut Ctx, users: &Users, from: ShardAddr, mut push: SlotPush, holds_credit: bool) {
        let recipients: Vec<SlotRecipients> = push.recipients.extract_if(.., |entry| entry.redelivered).collect();
        let mut local_owners = 0;
        if !recipients.is_empty() {
            let mark_redelivered =
                |d: &Arc<Delivery>| Arc::new(Delivery { redelivered: d.record.seq > 0, ..Delivery::clone(d) });
            let deliveries = push.deliveries.iter().map(mark_redelivered).collect();
            local_owners = self.enqueue(ctx, users, from, &SlotPush { recipients, deliveries, ..push });
        }
        if !push.recipients.is_empty() {
            local_owners = self.enqueue(ctx, users, from, &push);
        }
        if holds_credit && local_owners > 0 {
            self.held_credits.insert(self.last_push_seq, (from, local_owners));
        } else if holds_credit {
            ctx.finish_work(from, WorkClass::Push);
        }
    }

    /// Assigns the next sequence number to a push and queues it for the currently registered connections. Returns the
    /// number of owners on this node for which it was queued.
    fn enqueue(&mut self, ctx: &mut Ctx, users: &Users, from: ShardAddr, push: &SlotPush) -> usize {
        self.last_push_seq += 1;
        let (push_seq, mut online, mut offline_recipients) = (self.last_push_seq, 0, Vec::new());
        let mut by_owner: SmallVec<[(ShardAddr, RecipientConns); 2]> = SmallVec::new();
        for entry in &push.recipients {
            self.by_slot[usize::from(entry.slot.0)].last_push_seq = push_seq;
            offline_recipients.append(&mut offline::find_recipients(ctx, users, &entry.uids, &push.deliveries));
            for conns in
                entry.uids.iter().filter(|uid| **uid != SYSTEM_UID).map(|uid| users.registered_conns(uid).iter())
            {
                online += u32::from(conns.clone().next().is_some());
                for p in conns.filter(|p| push.deliveries.iter().any(|d| d.origin != Some(p.conn))) {
                    let conn = (p.conn.id, entry.slot, entry.epoch);
                    match by_owner.iter_mut().find(|(owner, _)| *owner == p.conn.shard) {
                        Some((_, conns)) => conns.push(conn),
                        None => by_owner.push((p.conn.shard, smallvec::smallvec![conn])),
                    }
                }
            }
        }
        let recipients = push.recipients.iter().map(|entry| entry.uids.len()).sum();
        let offline = push.recipients.iter().flat_map(|entry| &*entry.uids).filter(|uid| !users.is_online(uid));
        ctx.record_offline_steps(&push.deliveries, (recipients, online), offline);
        if online >= limits::RECIPIENTS_PER_RATE_UNIT {
            report_fan_out(ctx, &push.deliveries, online);
        }
        let mut owners = SmallVec::new();
        for (owner, conns) in by_owner {
            let batch = OwnerBatch { push_seq, conns, deliveries: push.deliveries.clone() };
            // Skip an owner whose link is down. Its connections miss this push; see `try_ack`.
            if ctx.is_reachable(owner) {
                self.owners.entry(owner).or_default().push(ctx, owner, batch);
                owners.push(owner);
            }
        }
        let local_owners = owners.iter().filter(|owner| ctx.is_local(**owner)).count();
        if ctx.has_mutant(Mutant::AcceptedBeforeOwner) {
            let slots = push.recipients.iter().map(|entry| entry.slot).collect();
            send_push_ack(ctx, from, push.id, slots, PushOutcome::Accepted, offline_recipients);
            return local_owners;
        }
        let slots = push.recipients.iter().map(|entry| (entry.slot, entry.epoch)).collect();
        self.unacked.push(UnackedPush { push_seq, from, id: push.id, slots, owners, offline: offline_recipients });
        self.arm_timer(ctx);
        local_owners
    }

    /// Sends deliveries from the queue for `owner`, at most `page_sizes.drain` of them. Returns the number of
    /// deliveries processed.
    pub fn run_owner_queue(&mut self, ctx: &mut Ctx, owner: ShardAddr) -> usize {
        let mut sent_seqs = Vec::new();
        let handled = self.owners.get_mut(&owner).map_or(0, |queue| queue.run(ctx, owner, &mut sent_seqs));
        for push_seq in sent_seqs {
            let Some((from, local_owners)) = self.held_credits.get_mut(&push_seq).filter(|_| ctx.is_local(owner))
            else {
                continue;
            };
            *local_owners -= 1;
            if *local_owners == 0 {
                ctx.finish_work(*from, WorkClass::Push);
                self.held_credits.remove(&push_seq);
            }
        }
        handled
    }

    /// Reschedules the queue for `owner` after that owner has returned credit, which allows more deliveries to it.
    pub fn on_credit(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
        if let Some(queue) = self.owners.get_mut(&owner) {
            queue.schedule(ctx, owner);
        }
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        let at = self.timer_at.min(ctx.now.mono + limits::PUSH_ACCEPT_INTERVAL);
        ctx.arm(Timer::PushAccept, &mut self.timer_at, at);
    }

    /// Starts a confirmation round: sends delivery barriers to the owners and asks for leadership confirmations,
    /// covering all pushes since the previous round.
    pub fn on_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.timer_at = Instant::NEVER;
        if self.unacked.is_empty() && self.owners.values().all(|queue| queue.len() == 0) {
            return;
        }
        // The pusher is not notified when a slot becomes synced, so check the acks in every round.
        self.needs_ack_check = true;
        for (owner, queue) in &mut self.owners {
            queue.send_barrier(ctx, *owner);
            queue.schedule(ctx, *owner);
        }
        for (slot, state) in (0..).map(SlotId).zip(&mut self.by_slot) {
            if state.last_push_seq > state.confirmed_push_seq
                && slots.leads(slot)
                && !core::mem::replace(&mut state.confirming, true)
            {
                slots.confirm(ctx, slot, SlotWaiter::Pushes { slot, push_seq: state.last_push_seq });
            }
        }
        self.arm_timer(ctx);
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
    /// Unacknowledged pushes accumulate when one owner stalls. Scanning them after every response from the other owners
    /// would be expensive, so in that case the check runs only once per round.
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

    /// Drops the queues for the owners in a disconnected process, and stops waiting for those owners. The connections
    /// of those owners have already been removed from the registry.
    pub fn on_link_down(&mut self, process: ShardAddr) {
        self.relay.on_link_down(process);
        self.owners.retain(|owner, _| !owner.is_same_process(process));
        self.unacked.iter_mut().for_each(|push| push.owners.retain(|owner| !owner.is_same_process(process)));
        self.needs_ack_check = true;
    }

    /// Requests an ack check, because this shard may have lost the leadership of a slot.
    pub const fn on_routes_changed(&mut self) {
        self.needs_ack_check = true;
    }

    /// Returns the slots whose first parked push can now be delivered or rejected.
    fn ready_parked_slots(&self, ctx: &Ctx, slots: &Slots, users: &Users) -> SlotSet {
        let heads = self.parked.values().filter_map(|queue| queue.front()?.push.recipients.first());
        heads
            .filter(|s| users.is_synced(s.slot) || !self.is_leader(ctx, slots, s.slot, s.epoch))
            .map(|s| s.slot)
            .collect()
    }

    /// Sends the push acks that are ready, and schedules the parked pushes that no longer need to wait. Called from
    /// `Shard::poll_output`, after a batch of inputs has been handled.
    pub fn flush(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users) {
        if core::mem::take(&mut self.needs_ack_check) {
            let mut unacked = core::mem::take(&mut self.unacked);
            unacked.retain_mut(|push| !self.try_ack(ctx, slots, users, push));
            self.unacked = unacked;
        }
        if !self.parked.is_empty() && !self.ready_parked_slots(ctx, slots, users).is_empty() {
            ctx.run_queue.push_back(RunKey::ParkedPushes);
        }
    }

    /// Sends the acks for `push` that are ready. Returns `true` if all its slots have been acknowledged.
    fn try_ack(&self, ctx: &mut Ctx, slots: &Slots, users: &Users, push: &mut UnackedPush) -> bool {
        let lost = push.slots.iter().filter(|(slot, epoch)| !self.is_leader(ctx, slots, *slot, *epoch));
        let lost: Vec<SlotId> = lost.map(|(slot, _)| *slot).collect();
        push.slots.retain(|(slot, _)| !lost.contains(slot));
        send_push_ack(ctx, push.from, push.id, lost, PushOutcome::Unknown, Vec::new());
        let owners_acked =
            push.owners.iter().all(|owner| self.owners.get(owner).is_some_and(|q| q.is_acked(push.push_seq)));
        let confirmed =
            push.slots.iter().all(|(slot, _)| self.by_slot[usize::from(slot.0)].confirmed_push_seq >= push.push_seq);
        // If the link to an owner has failed, the owner's connections may have missed this push. The slot then stops
        // being synced until it has committed new presence watermarks, which record the connections that may have
        // missed a push. The ack must wait for that commit.
        if owners_acked && confirmed && push.slots.iter().all(|(slot, _)| users.is_synced(*slot)) {
            let accepted = push.slots.drain(..).map(|(slot, _)| slot).collect();
            send_push_ack(ctx, push.from, push.id, accepted, PushOutcome::Accepted, core::mem::take(&mut push.offline));
        }
        push.slots.is_empty()
    }

    /// Delivers or rejects the parked pushes that no longer need to wait. Returns their number.
    pub fn run_parked(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users) -> usize {
        let mut handled = 0;
        for slot in self.ready_parked_slots(ctx, slots, users).iter() {
            let mut queue = self.parked.remove(&slot).unwrap_or_default();
            let synced = users.is_synced(slot);
            while let Some(ParkedPush { from, mut push, holds_credit }) = queue.pop_front_if(|parked| {
                synced || !parked.push.recipients.iter().any(|s| self.is_leader(ctx, slots, slot, s.epoch))
            }) {
                self.parked_bytes -= push_size(&push);
                self.refuse_moved(ctx, slots, from, &mut push);
                self.deliver(ctx, users, from, push, holds_credit);
                handled += 1;
            }
            if !queue.is_empty() {
                self.parked.insert(slot, queue);
            }
        }
        handled
    }
}
