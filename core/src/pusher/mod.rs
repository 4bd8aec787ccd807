//! Delivers pushes on the *user authority*, the shard that leads the recipients' slots (semantics 5.9). A *push* is a
//! batch of a channel's messages together with their recipients. A *delivery* is one message for one connection.
//!
//! Deliveries are queued immediately for the *owners*: the shards that hold the recipients' connections. The queue of
//! each owner is FIFO per channel, so each connection receives a channel's messages in push order. `confirm.rs` decides
//! when the push is acknowledged to its channel.
//!
//! A slot is *synced* when its registry of connections is complete. A new leader first rebuilds the registry in a
//! presence resync. While a slot is not synced, its pushes are *parked*: they wait in a queue. A user's command
//! may also wait there for the deny lists of its recipients (`blocks.rs`).
//!
//! A shard spends *credit* to send a push to this shard. Returning the credit late applies backpressure to the
//! sender.

mod blocks;
mod confirm;
mod counters;
pub mod limits;
mod online;
mod owner_queue;
mod relay;
mod waiters;

pub(crate) use blocks::{BlockVerdict, command_sender};
pub(crate) use counters::PusherCounters;
pub(crate) use owner_queue::{delivery_events, payload_events};
pub(crate) use waiters::{PusherLoad, PusherRun, PusherTimer};

pub use confirm::{is_outdated, on_delivery_barrier};

use crate::ctx::TimerState;
use crate::hook::offline;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{ChannelKey, Epoch, Feed, ShardAddr, SlotId, SlotSet};
use crate::map::BTreeMap;
use crate::pools::Handler;
use crate::router::Router;
use crate::shard_msg::{
    Deliveries, Delivery, Notification, Push, PushAck, PushId, PushOutcome, PushSlots, ShardResponse, SlotRecipients,
    WorkClass,
};
use crate::slot::Slots;
use crate::store::hooks::OfflineRecipient;
use crate::store::record::payload_hash;
use crate::user::Users;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use blocks::{Blocks, has_user_command};
use confirm::UnackedPush;
use online::OnlineIndex;
use owner_queue::{OwnerBatch, OwnerQueue, RecipientConns};
use relay::Relay;
use smallvec::SmallVec;
use wukong_proto::Text;

/// The part of a push for one slot, waiting for that slot's presence resync or for deny lists.
#[derive(Clone, Debug)]
struct ParkedPush {
    from: ShardAddr,
    push: Push,
    /// The credit of the original push if this part holds it, or 0. It is returned once the part has been sent to
    /// the owners on this node, or rejected.
    credit: u32,
    /// The share of this part in `Pusher::parked_bytes`.
    bytes: usize,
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

/// Delivers pushes to the connections of users whose slots this shard leads, and acknowledges the pushes.
#[derive(Clone, Debug, Default)]
pub struct Pusher {
    /// Splits pushes from other nodes among the shards of this node.
    relay: Relay,
    by_slot: Vec<SlotPushState>,
    parked: BTreeMap<SlotId, VecDeque<ParkedPush>>,
    parked_bytes: usize,
    /// Parked pushes wait until the pushes up to this sequence number have been sent to the local owners.
    release_push_seq: u64,
    owners: BTreeMap<ShardAddr, OwnerQueue>,
    unacked: Vec<UnackedPush>,
    /// The pushes whose credit has not been returned yet, by sequence number. The value is the shard that sent the
    /// push, its credit, and the number of local owners to which the push has not been fully sent yet.
    held_credits: BTreeMap<u64, (ShardAddr, u32, usize)>,
    online: OnlineIndex,
    blocks: Blocks,
    last_push_seq: u64,
    /// The value of `last_push_seq` at the previous confirmation round.
    round_push_seq: u64,
    /// The sequence number of the latest push of a stored message, by [`bucket_of`] its channel.
    message_push_seqs: Vec<u64>,
    timer: TimerState,
    /// `true` if an entry of `unacked` may have become ready to acknowledge.
    needs_ack_check: bool,
}

fn send_push_ack(
    ctx: &mut Router,
    to: ShardAddr,
    id: PushId,
    slots: PushSlots,
    outcome: PushOutcome,
    offline: Vec<(Feed, OfflineRecipient)>,
) {
    if !slots.is_empty() {
        ctx.counters.pusher.pushes_refused += u64::from(outcome != PushOutcome::Accepted);
        // The shard that has relayed a push has a link to its channel.
        let to = if to == ctx.me() { id.reply_to.shard } else { to };
        let ack = ctx.spare_boxes.box_ack(PushAck { id, slots, outcome, offline });
        ctx.respond(to, ShardResponse::PushAck(ack));
    }
}

fn bucket_of(channel: &ChannelKey) -> usize {
    (payload_hash(channel.id.as_bytes()) >> 32) as usize % limits::PUSHED_CHANNEL_BUCKETS
}

fn slots_of(push: &Push) -> PushSlots {
    push.recipients.iter().map(|entry| entry.slot).collect()
}

/// Returns the bytes that `push` adds to `queue`. The pushes to a large group share one list, which counts only once.
fn push_size(push: &Push, queue: &VecDeque<ParkedPush>) -> usize {
    let uids = push.recipients.iter().map(|entry| {
        let mut latest = queue.iter().rev().take(limits::RESYNC_LIST_SEARCH_MAX).flat_map(|p| &p.push.recipients);
        let is_counted = entry.uids.id().is_some() && latest.any(|other| other.uids.as_ptr() == entry.uids.as_ptr());
        if is_counted { size_of::<ParkedPush>() } else { size_of_val(&*entry.uids) }
    });
    push.deliveries.iter().map(|d| d.size() as usize).chain(uids).sum()
}

impl Pusher {
    /// Creates an idle pusher for `slots` slots.
    #[must_use]
    pub fn new(slots: u16) -> Self {
        Self { by_slot: alloc::vec![SlotPushState::default(); usize::from(slots)], ..Self::default() }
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

    /// Returns a number that changes when this shard pushes a stored message of `channel`, and sometimes for another
    /// channel. It is always 0 unless hints are sent as commands.
    #[must_use]
    pub fn last_message_push(&self, channel: &ChannelKey) -> u64 {
        self.message_push_seqs.get(bucket_of(channel)).copied().unwrap_or(0)
    }

    fn observe_epoch(&mut self, slot: SlotId, epoch: Epoch) {
        if let Some(state) = self.by_slot.get_mut(usize::from(slot.0)) {
            state.highest_epoch = state.highest_epoch.max(epoch);
        }
    }

    fn is_current_epoch(&self, ctx: &Router, slot: SlotId, epoch: Epoch) -> bool {
        self.by_slot
            .get(usize::from(slot.0))
            .is_some_and(|state| epoch >= state.highest_epoch.max(ctx.routes().get(slot).epoch))
    }

    fn is_leader(&self, ctx: &Router, slots: &Slots, slot: SlotId, epoch: Epoch) -> bool {
        self.is_current_epoch(ctx, slot, epoch) && slots.authority_epoch(slot) == Some(epoch)
    }

    /// Handles a push from a local channel or from a relay on this node.
    ///
    /// Recipients in slots that this shard does not lead are rejected. Recipients in resyncing slots are parked. The
    /// others are queued for delivery.
    pub fn on_push(&mut self, ctx: &mut Router, slots: &Slots, users: &Users, from: ShardAddr, mut push: Push) {
        let mut credit = ctx.push_credit_cost(&push);
        let (source, epoch) = push.source;
        self.observe_epoch(source, epoch);
        if !self.is_current_epoch(ctx, source, epoch) {
            // The push does not come from the current leader of the channel's slot. The current leader may already have
            // delivered these messages.
            push.recipients.iter_mut().for_each(|entry| entry.redelivered = true);
        }
        self.refuse_moved(ctx, slots, from, &mut push);
        let lacks_blocks = has_user_command(ctx, &push)
            && (push.recipients.iter().any(|entry| self.parked.contains_key(&entry.slot))
                || !self.blocks.apply(ctx, users, &mut self.online, &mut push).is_empty());
        let must_park = |entry: &SlotRecipients| {
            let synced = users.is_synced(entry.slot);
            !synced || lacks_blocks || self.parked.contains_key(&entry.slot)
        };
        for entry in push.split_off(must_park).into_iter().flat_map(|parked| parked.recipients) {
            let queue = self.parked.entry(entry.slot).or_default();
            let push = Push { recipients: smallvec::smallvec![entry], deliveries: push.deliveries.clone(), ..push };
            let bytes = push_size(&push, queue);
            self.parked_bytes += bytes;
            // Up to the byte limit, a parked part does not hold the push's credit. The sender uses the same credit for
            // all slots of this shard, so a resyncing slot would otherwise block the synced slots.
            let credit =
                if self.parked_bytes > limits::RESYNC_PUSH_BYTES_MAX { core::mem::take(&mut credit) } else { 0 };
            queue.push_back(ParkedPush { from, push, credit, bytes });
        }
        self.deliver(ctx, slots, users, from, push, credit);
    }

    /// Removes the recipients whose slot this shard does not lead in the requested epoch, and responds with `Moved` for
    /// those slots.
    fn refuse_moved(&self, ctx: &mut Router, slots: &Slots, from: ShardAddr, push: &mut Push) {
        if let Some(moved) = push.split_off(|entry| !self.is_leader(ctx, slots, entry.slot, entry.epoch)) {
            ctx.count_error(Handler::PushLookup);
            send_push_ack(ctx, from, push.id, slots_of(&moved), PushOutcome::Moved, Vec::new());
        }
    }

    /// Queues a push for delivery. `credit`, which may be 0, is returned to `from` once the push
    /// has been sent to all owners on this node.
    ///
    /// Recipients that may already have the messages get a separate push, whose stored messages are marked as
    /// redelivered. If this results in two pushes, only the second one holds the credit.
    fn deliver(
        &mut self,
        ctx: &mut Router,
        slots: &Slots,
        users: &Users,
        from: ShardAddr,
        mut push: Push,
        credit: u32,
    ) {
        let mut local_owners = 0;
        if let Some(mut again) = push.split_off(|entry| entry.redelivered) {
            for d in &mut again.deliveries {
                *d = Arc::new(Delivery { redelivered: d.seq() > 0, ..Delivery::clone(d) });
            }
            local_owners = self.enqueue(ctx, slots, users, from, &again);
        }
        if !push.recipients.is_empty() {
            local_owners = self.enqueue(ctx, slots, users, from, &push);
        }
        if credit > 0 && local_owners > 0 {
            self.held_credits.insert(self.last_push_seq, (from, credit, local_owners));
        } else if credit > 0 {
            ctx.finish_work_with_cost(from, WorkClass::Push, credit);
        }
    }

    /// Assigns the next sequence number to a push and queues it for the currently registered connections. Returns the
    /// number of owners on this node for which it waits in a queue.
    ///
    /// Offline recipients are skipped. Their clients fetch the messages by syncing after they connect.
    fn enqueue(&mut self, ctx: &mut Router, slots: &Slots, users: &Users, from: ShardAddr, push: &Push) -> usize {
        let call = ctx.start_handler(Handler::PushLookup);
        self.last_push_seq += 1;
        if ctx.config.hint_commands
            && let Some(message) = push.deliveries.iter().find(|delivery| delivery.seq() > 0)
        {
            self.message_push_seqs.resize(limits::PUSHED_CHANNEL_BUCKETS, 0);
            self.message_push_seqs[bucket_of(&message.channel)] = self.last_push_seq;
        }
        let mut owners: SmallVec<[ShardAddr; 2]> = SmallVec::new();
        let mut local_owners = 0;
        for (owner, conns) in find_conns(ctx, users, &mut self.online, &self.owners, push) {
            // Skip an owner whose link is down. Its connections miss this push; see `try_ack`.
            if ctx.is_reachable(owner) {
                let batch = OwnerBatch { push_seq: self.last_push_seq, conns, deliveries: push.deliveries.clone() };
                let is_queued = self.owners.entry(owner).or_default().push(ctx, owner, batch);
                local_owners += usize::from(is_queued && ctx.is_local(owner));
                owners.push(owner);
            }
        }
        let offline = offline::find_recipients(ctx, users, push);
        // A sole voter has nothing to confirm. It cannot be deposed, and a crash that loses its queues also closes the
        // connections, whose clients then sync.
        let is_confirmed = slots.is_sole_voter();
        if is_confirmed {
            send_push_ack(ctx, from, push.id, slots_of(push), PushOutcome::Accepted, offline);
        } else {
            self.await_confirmation(ctx, from, push, owners, offline);
        }
        ctx.finish_handler(call);
        local_owners
    }

    /// Sends deliveries from the queue for `owner`, at most `page_sizes.drain` of them. Returns the number of
    /// events that they count as.
    pub fn run_owner_queue(&mut self, ctx: &mut Router, owner: ShardAddr) -> usize {
        let Some(queue) = self.owners.get_mut(&owner) else { return 0 };
        let call = ctx.start_handler(Handler::PushDispatch);
        let handled = queue.run(ctx, owner, |ctx, push_seq| {
            if ctx.is_local(owner)
                && let Some((from, credit, local_owners)) = self.held_credits.get_mut(&push_seq)
            {
                *local_owners -= 1;
                if *local_owners == 0 {
                    ctx.finish_work_with_cost(*from, WorkClass::Push, *credit);
                    self.held_credits.remove(&push_seq);
                }
            }
        });
        ctx.finish_handler(call);
        handled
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
    fn ready_parked_slots(&self, ctx: &Router, slots: &Slots, users: &Users) -> SlotSet {
        if self.owners.iter().any(|(owner, queue)| ctx.is_local(*owner) && !queue.is_sent(self.release_push_seq)) {
            return SlotSet::default();
        }
        let heads = self.parked.values().filter_map(|queue| queue.front()?.push.recipients.first());
        heads
            .filter(|s| {
                (users.is_synced(s.slot) && !self.blocks.is_loading(s.slot))
                    || !self.is_leader(ctx, slots, s.slot, s.epoch)
            })
            .map(|s| s.slot)
            .collect()
    }

    /// Sends the push acks that are ready, and schedules the parked pushes that no longer need to wait. Called from
    /// `Shard::poll_output`, after a batch of inputs has been handled.
    pub fn flush(&mut self, ctx: &mut Router, slots: &Slots, users: &Users) {
        if core::mem::take(&mut self.needs_ack_check) {
            self.send_acks(ctx, slots, users);
        }
        if !self.parked.is_empty() && !self.ready_parked_slots(ctx, slots, users).is_empty() {
            ctx.run_queue.push_back(PusherRun::ParkedPushes);
        }
    }

    /// Returns whether `push`, the first parked push of `slot`, can be delivered or rejected now. Loads the deny lists
    /// that it waits for.
    fn try_release(&mut self, ctx: &mut Router, slots: &Slots, users: &Users, slot: SlotId, push: &mut Push) -> bool {
        if !push.recipients.iter().any(|entry| self.is_leader(ctx, slots, slot, entry.epoch)) {
            return true;
        }
        if !users.is_synced(slot) {
            return false;
        }
        if has_user_command(ctx, push) {
            let lookups = self.blocks.apply(ctx, users, &mut self.online, push);
            self.blocks.load(ctx, slot, lookups);
        }
        !self.blocks.is_loading(slot)
    }

    /// Handles a change of the record or the lists of the user `uid`.
    pub fn on_user_changed(&mut self, uid: &Text) {
        self.blocks.on_user_changed(uid);
    }

    /// Delivers or rejects the parked pushes that no longer need to wait. Returns their number.
    pub fn run_parked(&mut self, ctx: &mut Router, slots: &Slots, users: &Users) -> usize {
        let mut handled = 0;
        let mut uids_left = limits::RESYNC_RELEASE_PAGES * ctx.config.page_sizes.members as usize;
        for slot in self.ready_parked_slots(ctx, slots, users).iter() {
            let mut queue = self.parked.remove(&slot).unwrap_or_default();
            while uids_left > 0
                && let Some(ParkedPush { from, mut push, credit, bytes }) =
                    queue.pop_front_if(|parked| self.try_release(ctx, slots, users, slot, &mut parked.push))
            {
                self.blocks.finish(slot);
                self.parked_bytes -= bytes;
                uids_left = uids_left.saturating_sub(push.recipients.iter().map(|entry| entry.uids.len()).sum());
                self.refuse_moved(ctx, slots, from, &mut push);
                self.deliver(ctx, slots, users, from, push, credit);
                handled += 1;
            }
            if !queue.is_empty() {
                self.parked.insert(slot, queue);
            }
        }
        if uids_left == 0 {
            self.release_push_seq = self.last_push_seq;
        }
        handled
    }
}

/// Returns the connections that `push` goes to, grouped by owner. Also records the offline recipients in the timeline,
/// and charges a large fan-out to its senders.
fn find_conns(
    ctx: &mut Router,
    users: &Users,
    index: &mut OnlineIndex,
    queues: &BTreeMap<ShardAddr, OwnerQueue>,
    push: &Push,
) -> SmallVec<[(ShardAddr, RecipientConns); 2]> {
    let mut by_owner = SmallVec::<[(ShardAddr, RecipientConns); 2]>::new();
    let mut online = 0;
    for entry in &push.recipients {
        let shared = entry.uids.id().map(|id| (push.id.reply_to.shard, id));
        let (unindexed, positions): (&[Text], &[u32]) = match shared {
            Some(key) => (&[][..], index.positions(ctx, users, key, entry)),
            None => (&*entry.uids, &[][..]),
        };
        let candidates = unindexed.iter().chain(positions.iter().map(|position| &entry.uids[*position as usize]));
        for conns in candidates.filter(|uid| **uid != SYSTEM_UID).map(|uid| users.registered_conns(uid)) {
            online += u32::from(!conns.is_empty());
            for p in conns {
                let is_origin = push.deliveries.iter().all(|d| d.origin == Some(p.conn));
                if is_origin {
                    continue;
                }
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
    let online =
        if ctx.config.user_limits.strict { by_owner.iter().map(|(_, conns)| conns.len() as u32).sum() } else { online };
    if online >= limits::RECIPIENTS_PER_RATE_UNIT {
        let is_congested = |(owner, _): &(ShardAddr, _)| queues.get(owner).is_some_and(OwnerQueue::is_congested);
        let costs_more = ctx.config.user_limits.strict && by_owner.iter().any(is_congested);
        report_fan_out(ctx, &push.deliveries, online * if costs_more { limits::CONGESTION_COST_FACTOR } else { 1 });
    }
    by_owner
}

/// Charges the fan-out of `deliveries` to the rate limits of their senders, by notifying each sender's user authority.
/// `online` is the number of online recipients, or of their connections if users are untrusted. Messages sent through
/// the HTTP API are exempt.
fn report_fan_out(ctx: &mut Router, deliveries: &Deliveries, online: u32) {
    let sender_of = |d: &Delivery| {
        d.origin.filter(|conn| conn.id.call().is_none()).and_then(|conn| Some((conn, d.record()?.from_uid.clone())))
    };
    for same_origin in deliveries.chunk_by(|a, b| a.origin == b.origin) {
        let Some((conn, uid)) = same_origin.first().and_then(|d| sender_of(d)) else { continue };
        let to = ctx.leader_for_key(&uid).shard;
        let cost = same_origin.iter().map(|d| ctx.config.user_limits.delivery_cost(d.payload_len())).sum();
        ctx.notify(to, Notification::FanOut { conn, uid, count: online.saturating_mul(cost) });
    }
}
