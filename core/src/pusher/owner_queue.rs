//! The queue of deliveries for one *owner*. An owner is a shard that holds recipients' connections. Each owner has
//! its own queue, so a stalled owner does not block the others.
//!
//! A *push* is a batch of a channel's messages together with their recipients. A *delivery* is one message for one
//! connection. Sending a delivery costs *credit*, which the owner returns later. A *delivery barrier* is a message
//! that asks the owner to confirm that it has received all earlier deliveries.
//!
//! A small push may overtake the backlog of other channels, so that their fan-out does not delay every chat.

use super::PusherRun;
use super::limits;
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::instrument::Site;
use crate::map::{BTreeMap, BTreeSet};
use crate::pools::{Handler, Queue};
use crate::router::Router;
use crate::shard_msg::{Deliveries, Delivery, Notification, Work, WorkClass};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::time::Duration;
use smallvec::SmallVec;

/// Recipient connections, each with its user's slot and the epoch in which this shard leads that slot.
pub(super) type RecipientConns = SmallVec<[(ConnId, SlotId, Epoch); 1]>;

/// Returns the number of events of a shard's turn that writing `delivery` to one connection counts as.
pub fn delivery_events(delivery: &Delivery) -> usize {
    1 + payload_events(delivery.size() as usize)
}

/// Returns the number of further events that encrypting or decrypting `bytes` counts as. It is 0 for a small message.
pub const fn payload_events(bytes: usize) -> usize {
    bytes.saturating_sub(limits::DELIVERY_BASE_BYTES) / limits::DELIVERY_EVENT_BYTES
}

/// Returns whether there is enough credit to send `delivery`, which counts as `events` events.
///
/// Another local shard drains its inbox before it serves its clients, so larger deliveries may use a smaller share of
/// the credit window.
fn has_credit_for(ctx: &Router, owner: ShardAddr, delivery: &Delivery, events: usize) -> bool {
    let credit = ctx.credit(owner, WorkClass::Deliver);
    if events == 1 || owner == ctx.me() {
        return credit > 0;
    }
    let full = ctx.config.shard_msg_credit;
    let usable = (full * ctx.delivery_cost(delivery) as usize).div_ceil(events * limits::CREDITS_PER_EVENT_IN_FLIGHT);
    credit > full.saturating_sub(usable)
}

/// The part of one push that goes to the connections of one owner.
#[derive(Clone, Debug)]
pub(super) struct OwnerBatch {
    /// The sequence number that this shard assigned to the push.
    pub push_seq: u64,
    pub conns: RecipientConns,
    pub deliveries: Deliveries,
}

impl OwnerBatch {
    fn bytes(&self) -> usize {
        size_of_val(&*self.conns) + self.message_bytes()
    }

    fn message_bytes(&self) -> usize {
        self.deliveries.iter().map(|d| d.size() as usize).sum()
    }

    fn events(&self) -> usize {
        self.conns.len() * self.deliveries.iter().map(|d| delivery_events(d)).sum::<usize>()
    }

    fn channel(&self) -> Option<&ChannelKey> {
        self.deliveries.first().map(|delivery| &delivery.channel)
    }
}

/// The channels that have a batch in a queue. Batches are indexed on demand, so a short queue costs nothing.
#[derive(Clone, Debug, Default)]
struct QueuedChannels {
    /// The sequence number of each channel's last batch.
    last_seqs: BTreeMap<ChannelKey, u64>,
    /// The sequence number of the last batch that was added to `last_seqs`.
    indexed_seq: u64,
}

impl QueuedChannels {
    /// Indexes the new `batches`, and returns whether `channel` has one in the queue.
    fn index_and_find(&mut self, batches: &VecDeque<OwnerBatch>, channel: &ChannelKey) -> bool {
        for batch in batches.range(batches.partition_point(|batch| batch.push_seq <= self.indexed_seq)..) {
            self.last_seqs.extend(batch.channel().map(|channel| (channel.clone(), batch.push_seq)));
            self.indexed_seq = batch.push_seq;
        }
        self.last_seqs.contains_key(channel)
    }

    fn remove(&mut self, batch: &OwnerBatch) {
        if let Some(channel) = batch.channel().filter(|channel| self.last_seqs.get(*channel) == Some(&batch.push_seq)) {
            self.last_seqs.remove(channel);
        }
    }
}

/// Extra capacity for batches that arrive while the queue is full. Each channel may use only a small share of this
/// reserve, so a flood in one channel does not disconnect the recipients of other channels.
#[derive(Clone, Debug, Default)]
struct OverflowReserve {
    /// Sequence numbers of the batches that use the reserve, oldest first.
    push_seqs: VecDeque<u64>,
    /// Bytes of the reserve used by each channel.
    bytes: BTreeMap<ChannelKey, usize>,
}

impl OverflowReserve {
    /// Charges `batch` to the reserve. Returns `false` if its channel has already used its share.
    fn try_acquire(&mut self, batch: &OwnerBatch) -> bool {
        let Some(first) = batch.deliveries.first() else { return false };
        let bytes = self.bytes.entry(first.channel.clone()).or_default();
        let has_capacity = *bytes < limits::OWNER_RESERVE_CHANNEL_BYTES;
        if has_capacity {
            *bytes += batch.bytes();
            self.push_seqs.push_back(batch.push_seq);
        }
        has_capacity
    }

    /// Releases the reserve that `batch` holds, if any. Batches must be released in queue order.
    fn release(&mut self, batch: &OwnerBatch) {
        if self.push_seqs.pop_front_if(|push_seq| *push_seq == batch.push_seq).is_some()
            && let Some(first) = batch.deliveries.first()
            && let Some(bytes) = self.bytes.get_mut(&first.channel)
        {
            *bytes -= batch.bytes();
            if *bytes == 0 {
                self.bytes.remove(&first.channel);
            }
        }
    }
}

/// The batches waiting to be sent to one owner, and the state of that owner's delivery barrier.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerQueue {
    batches: VecDeque<OwnerBatch>,
    bytes: usize,
    /// The total [`delivery_events`] of `batches`.
    events: usize,
    channels: QueuedChannels,
    /// The events that have overtaken the backlog since its last delivery. A limit keeps the backlog from starving.
    overtaken_events: usize,
    /// Number of (message, connection) pairs of the first batch that have been processed.
    delivered: usize,
    /// `true` if this queue is in the shard's run queue, or is waiting for credit.
    scheduled: bool,
    /// Sequence number of the last batch that was sent completely.
    sent_seq: u64,
    /// Sequence number in the last delivery barrier sent to the owner.
    barrier_seq: u64,
    /// Sequence number up to which the owner has confirmed the deliveries.
    acked_seq: u64,
    /// Connections that were kicked (closed by the server) because the queue was full, each with the epoch of its
    /// user's slot. They may still be in the slot's registry of connections, so later batches can contain them.
    kicked: BTreeSet<(ConnId, Epoch)>,
    reserve: OverflowReserve,
}

impl OwnerQueue {
    /// Returns the number of batches plus the number of entries for channels. 0 means that the queue is idle.
    pub fn len(&self) -> usize {
        self.batches.len() + self.reserve.bytes.len() + self.channels.last_seqs.len()
    }

    pub const fn is_congested(&self) -> bool {
        self.events > limits::CONGESTION_EVENTS
    }

    /// Returns whether all batches up to `push_seq` have left the queue.
    pub fn is_sent(&self, push_seq: u64) -> bool {
        self.batches.front().is_none_or(|batch| batch.push_seq > push_seq)
    }

    pub const fn is_acked(&self, push_seq: u64) -> bool {
        self.acked_seq >= push_seq
    }

    /// Appends a batch and schedules the queue. Returns `false` if no deliveries of the batch are left to send.
    ///
    /// If the queue for a remote owner is full and the batch cannot use the reserve, the batch's messages are dropped.
    /// If any of them is a stored message, the recipient connections are kicked, so that their clients reconnect and
    /// sync. An empty batch with the same sequence number replaces the dropped batch. The owner's response to the
    /// delivery barrier for that number then confirms that the kicks have arrived.
    pub fn push(&mut self, ctx: &mut Router, owner: ShardAddr, mut batch: OwnerBatch) -> bool {
        if !ctx.is_local(owner) {
            ctx.record_queue(Queue::OwnerBytes, self.bytes, None);
        }
        if !ctx.is_local(owner) && !self.try_admit(ctx, &batch) {
            ctx.count_error(Handler::PushDispatch);
            let has_stored = batch.deliveries.iter().any(|d| d.seq() > 0);
            ctx.counters.pusher.pushes_abandoned += u64::from(!has_stored);
            for (conn_id, ..) in core::mem::take(&mut batch.conns)
                .into_iter()
                .filter(|(conn_id, _, epoch)| has_stored && self.kicked.insert((*conn_id, *epoch)))
            {
                ctx.counters.pusher.lagging_owner_queue_full += 1;
                let conn = ConnRef { shard: owner, id: conn_id };
                let reason = CloseReason::Lagging;
                ctx.notify(owner, Notification::Kick { conn, disconnect: None, after: Duration::ZERO, reason });
            }
            batch.deliveries = Deliveries::new();
        }
        if self.may_overtake(ctx, owner, &batch) {
            cover!(ctx, "push overtook the backlog of other channels");
            self.overtaken_events += batch.events();
            // The empty batch keeps its place, so that the sequence numbers complete in order.
            let deliveries = core::mem::take(&mut batch.deliveries);
            for recipient in core::mem::take(&mut batch.conns) {
                deliveries.iter().for_each(|delivery| _ = self.send(ctx, owner, recipient, delivery.clone()));
            }
        }
        let is_queued = !batch.conns.is_empty();
        // One empty batch at the end is enough, because a barrier also covers all earlier sequence numbers.
        self.batches.pop_back_if(|last| !is_queued && last.conns.is_empty());
        self.bytes += batch.bytes();
        self.events += batch.events();
        self.batches.push_back(batch);
        if !core::mem::replace(&mut self.scheduled, true) {
            ctx.run_queue.push_back(PusherRun::OwnerQueue(owner));
        }
        is_queued
    }

    /// Returns whether `batch` may be sent before the backlog. Only ordinary messages may, because a command or an
    /// event can refer to a queued message. The batch may overdraw the credit, which the backlog has often used up.
    fn may_overtake(&mut self, ctx: &Router, owner: ShardAddr, batch: &OwnerBatch) -> bool {
        let drain = ctx.config.page_sizes.drain as usize;
        self.events > limits::OVERTAKE_BACKLOG_RUNS * drain
            && ctx.is_local(owner)
            && self.overtaken_events + batch.events() <= drain
            && batch.deliveries.iter().all(|d| d.record().is_some_and(|record| !record.flags.sync_once()))
            && batch.channel().is_some_and(|channel| !self.channels.index_and_find(&self.batches, channel))
    }

    /// Sends one delivery, and returns `false` if its connection is skipped.
    fn send(
        &self,
        ctx: &mut Router,
        owner: ShardAddr,
        recipient: (ConnId, SlotId, Epoch),
        delivery: Arc<Delivery>,
    ) -> bool {
        let (conn_id, slot, epoch) = recipient;
        let conn = ConnRef { shard: owner, id: conn_id };
        let is_origin = delivery.origin == Some(conn);
        // Skip the connection that sent the message, and the kicked connections. A kick bypasses this queue and
        // arrives first, so the owner would discard the delivery.
        let is_needed = !is_origin && !self.kicked.contains(&(conn_id, epoch));
        if is_needed {
            ctx.send_work(owner, Work::Deliver { conn, delivery, slot, epoch });
        }
        is_needed
    }

    fn try_admit(&mut self, ctx: &mut Ctx, batch: &OwnerBatch) -> bool {
        let capacity = ctx.queue_capacity(Queue::OwnerBytes);
        let mut is_below = |limit| self.bytes < limit && !ctx.instruments.inject(Site::OwnerQueueFull, None);
        is_below(capacity) || is_below(capacity + limits::OWNER_RESERVE_BYTES) && self.reserve.try_acquire(batch)
    }

    /// Sends deliveries until they amount to `page_sizes.drain` events, and returns the number of events. A large
    /// delivery to this node counts as several events. Calls `on_sent` with the sequence number of each completed
    /// batch that is not empty.
    pub fn run(&mut self, ctx: &mut Router, owner: ShardAddr, mut on_sent: impl FnMut(&mut Router, u64)) -> usize {
        let mut handled = 0;
        while let Some(batch) = self.batches.front() {
            let message_count = batch.deliveries.len();
            let conn_count = batch.conns.len();
            // The link to a remote shard groups shard messages into link batches, and encodes a repeated chat message
            // only once per link batch. A large push spans several link batches. So send its first message to all
            // connections, then its second message, and so on. Otherwise each message would cross the link once per
            // connection.
            let by_message = !ctx.is_local(owner) && batch.message_bytes() > limits::PUSH_BY_RECIPIENT_BYTES_MAX;
            while self.delivered < message_count * conn_count {
                if handled >= ctx.config.page_sizes.drain as usize {
                    ctx.run_queue.push_back(PusherRun::OwnerQueue(owner));
                    return handled;
                }
                let at = self.delivered;
                let (conn_index, message_index) = if by_message {
                    (at % conn_count, at / conn_count)
                } else {
                    (at / message_count, at % message_count)
                };
                let delivery = &batch.deliveries[message_index];
                // The deliveries of one turn to another node share one copy of the message, so their size adds no work.
                let events = if ctx.is_local(owner) { delivery_events(delivery) } else { 1 };
                if !has_credit_for(ctx, owner, delivery, events) {
                    ctx.wait_for_credit(owner, WorkClass::Deliver, PusherRun::OwnerQueue(owner));
                    return handled;
                }
                if self.send(ctx, owner, batch.conns[conn_index], delivery.clone()) {
                    self.overtaken_events = 0;
                }
                handled += events;
                self.delivered += 1;
            }
            self.sent_seq = batch.push_seq;
            self.delivered = 0;
            self.bytes -= batch.bytes();
            self.events -= batch.events();
            self.channels.remove(batch);
            self.reserve.release(batch);
            if conn_count > 0 {
                on_sent(ctx, batch.push_seq);
            }
            self.batches.pop_front();
        }
        self.kicked.clear();
        self.scheduled = false;
        handled
    }

    /// Asks the owner to confirm the batches sent so far, unless a barrier is already in flight. Shard messages are
    /// ordered, so the response covers all earlier deliveries.
    pub fn send_barrier(&mut self, ctx: &mut Router, owner: ShardAddr) {
        if self.barrier_seq == self.acked_seq && self.sent_seq > self.barrier_seq {
            self.barrier_seq = self.sent_seq;
            ctx.notify(owner, Notification::DeliveryBarrier { push_seq: self.sent_seq });
        }
    }

    pub const fn on_barrier_ack(&mut self, push_seq: u64) {
        if push_seq == self.barrier_seq {
            self.acked_seq = push_seq;
        }
    }
}
