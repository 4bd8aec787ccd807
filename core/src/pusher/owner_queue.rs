//! The push queue for one owner in a cluster. Each has its own, so one that takes nothing holds up no other.

use crate::ctx::{Ctx, RunKey};
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::shard_msg::{Deliveries, Notification, Work, WorkClass};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use smallvec::SmallVec;

/// Connections, each with the slot of its user and the epoch in which that is led here.
pub(super) type RecipientConns = SmallVec<[(ConnId, SlotId, Epoch); 1]>;

/// One push for the connections of one owner.
#[derive(Clone, Debug)]
pub(super) struct OwnerBatch {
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
}

/// The batches that were taken although the queue was full.
#[derive(Clone, Debug, Default)]
struct OverflowReserve {
    push_seqs: VecDeque<u64>,
    bytes: BTreeMap<ChannelKey, usize>,
}

impl OverflowReserve {
    /// False: its channel has had its part.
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

    /// The oldest batch of the queue has left.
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

#[derive(Clone, Debug, Default)]
pub(super) struct OwnerQueue {
    batches: VecDeque<OwnerBatch>,
    bytes: usize,
    /// Deliveries made of the first batch.
    delivered: usize,
    /// It is in the run queue, or will be when near credit comes.
    scheduled: bool,
    /// Tickets: of the last batch that has left; that the owner was asked about; that it has taken.
    sent_seq: u64,
    barrier_seq: u64,
    acked_seq: u64,
    /// Connections that were given up, and may still be in the registry of that epoch.
    closed: BTreeSet<(ConnId, Epoch)>,
    reserve: OverflowReserve,
}

impl OwnerQueue {
    /// Batches, and channels that hold some of the reserve.
    pub fn len(&self) -> usize {
        self.batches.len() + self.reserve.bytes.len()
    }

    pub const fn is_acked(&self, push_seq: u64) -> bool {
        self.acked_seq >= push_seq
    }

    /// Readers at a far owner that is too far behind are closed instead, and read by themselves what they missed. The ticket then stands
    /// for that word, which must not be lost either.
    pub fn push(&mut self, ctx: &mut Ctx, owner: ShardAddr, mut batch: OwnerBatch) {
        if !ctx.is_local(owner) && !self.try_admit(&batch) {
            let has_stored = batch.deliveries.iter().any(|d| d.record.seq > 0);
            ctx.counters.pushes_abandoned += u64::from(!has_stored);
            for (conn_id, ..) in core::mem::take(&mut batch.conns)
                .into_iter()
                .filter(|(conn_id, _, epoch)| has_stored && self.closed.insert((*conn_id, *epoch)))
            {
                ctx.counters.lagging_owner_queue_full += 1;
                let (conn, reason) = (ConnRef { shard: owner, id: conn_id }, CloseReason::Lagging);
                ctx.notify(owner, Notification::Kick { conn, disconnect: None, after: Duration::ZERO, reason });
            }
            batch.deliveries = Deliveries::new();
            self.batches.pop_back_if(|last| last.conns.is_empty());
        }
        self.bytes += batch.bytes();
        self.batches.push_back(batch);
        self.schedule(ctx, owner);
    }

    fn try_admit(&mut self, batch: &OwnerBatch) -> bool {
        self.bytes < limits::OWNER_QUEUE_BYTES
            || self.bytes < limits::OWNER_QUEUE_BYTES + limits::OWNER_RESERVE_BYTES && self.reserve.try_acquire(batch)
    }

    pub fn schedule(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
        if !self.batches.is_empty() && !core::mem::replace(&mut self.scheduled, true) {
            ctx.run_queue.push_back(RunKey::OwnerQueue(owner));
        }
    }

    /// Delivers up to a page, and returns how much. The tickets of the batches that have left are added to `left`.
    pub fn run(&mut self, ctx: &mut Ctx, owner: ShardAddr, sent_seqs: &mut Vec<u64>) -> usize {
        let mut handled = 0;
        while let Some(batch) = self.batches.front() {
            let (message_count, conn_count) = (batch.deliveries.len(), batch.conns.len());
            // Only within a bundle is a message written once: long ones that take turns would cross the link anew for each reader.
            let by_message = !ctx.is_local(owner) && batch.message_bytes() > limits::PUSH_BY_RECIPIENT_BYTES_MAX;
            while self.delivered < message_count * conn_count {
                if handled >= ctx.config.page_sizes.drain as usize {
                    ctx.run_queue.push_back(RunKey::OwnerQueue(owner));
                    return handled;
                }
                if !ctx.has_credit(owner, WorkClass::Deliver) {
                    self.scheduled = ctx.is_local(owner);
                    if self.scheduled {
                        ctx.wait_for_credit(owner, WorkClass::Deliver, RunKey::OwnerQueue(owner));
                    }
                    return handled;
                }
                let at = self.delivered;
                let (conn_index, message_index) = if by_message {
                    (at % conn_count, at / conn_count)
                } else {
                    (at / message_count, at % message_count)
                };
                let (conn_id, slot, epoch) = batch.conns[conn_index];
                let (conn, delivery) = (ConnRef { shard: owner, id: conn_id }, batch.deliveries[message_index].clone());
                // A kick has gone ahead of the queue, so its owner would throw this away.
                if delivery.origin != Some(conn) && !self.closed.contains(&(conn_id, epoch)) {
                    ctx.send_work(owner, Work::Deliver { conn, delivery, slot, epoch });
                }
                self.delivered += 1;
                handled += 1;
            }
            (self.sent_seq, self.delivered) = (batch.push_seq, 0);
            self.bytes -= batch.bytes();
            self.reserve.release(batch);
            sent_seqs.push(batch.push_seq);
            self.batches.pop_front();
        }
        self.closed.clear();
        self.scheduled = false;
        handled
    }

    /// Asks whether the owner has what has left, unless it still owes an answer. Mail keeps its order, so the answer covers all before it.
    pub fn send_barrier(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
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
