//! The push queue for one owner in a cluster. Each has its own, so one that takes nothing holds up no other.

use crate::ctx::{Ctx, RunKey};
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Deliveries, Notice, Work, WorkClass};
use crate::map::{BTreeMap, BTreeSet};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use smallvec::SmallVec;

/// Connections, each with the slot of its user and the epoch in which that is led here.
pub(super) type Readers = SmallVec<[(ConnId, SlotId, Epoch); 1]>;

/// One push for the connections of one owner.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub ticket: u64,
    pub readers: Readers,
    pub deliveries: Deliveries,
}

impl Batch {
    fn bytes(&self) -> usize {
        size_of_val(&*self.readers) + self.message_bytes()
    }

    fn message_bytes(&self) -> usize {
        self.deliveries.iter().map(|d| d.size() as usize).sum()
    }
}

/// The batches that were taken although the queue was full.
#[derive(Clone, Debug, Default)]
struct Reserve {
    tickets: VecDeque<u64>,
    bytes: BTreeMap<ChannelKey, usize>,
}

impl Reserve {
    /// False: its channel has had its part.
    fn take(&mut self, batch: &Batch) -> bool {
        let Some(first) = batch.deliveries.first() else { return false };
        let bytes = self.bytes.entry(first.channel.clone()).or_default();
        let room = *bytes < limits::OWNER_RESERVE_CHANNEL_BYTES;
        if room {
            *bytes += batch.bytes();
            self.tickets.push_back(batch.ticket);
        }
        room
    }

    /// The oldest batch of the queue has left.
    fn release(&mut self, batch: &Batch) {
        if self.tickets.pop_front_if(|ticket| *ticket == batch.ticket).is_some()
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
    batches: VecDeque<Batch>,
    bytes: usize,
    /// Deliveries made of the first batch.
    served: usize,
    /// It is in the run queue, or will be when near credit comes.
    scheduled: bool,
    /// Tickets: of the last batch that has left; that the owner was asked about; that it has taken.
    sent: u64,
    asked: u64,
    taken: u64,
    /// Connections that were given up, and may still be in the registry of that epoch.
    closed: BTreeSet<(ConnId, Epoch)>,
    reserve: Reserve,
}

impl OwnerQueue {
    /// Batches, and channels that hold some of the reserve.
    pub fn len(&self) -> usize {
        self.batches.len() + self.reserve.bytes.len()
    }

    pub const fn has_taken(&self, ticket: u64) -> bool {
        self.taken >= ticket
    }

    /// Readers at a far owner that is too far behind are closed instead, and read by themselves what they missed. The ticket then stands
    /// for that word, which must not be lost either.
    pub fn push(&mut self, ctx: &mut Ctx, owner: ShardAddr, mut batch: Batch) {
        if !ctx.is_near(owner) && !self.find_room(&batch) {
            let stored = batch.deliveries.iter().any(|d| d.record.seq > 0);
            ctx.counters.pushes_given_up += u64::from(!stored);
            for (who, ..) in core::mem::take(&mut batch.readers)
                .into_iter()
                .filter(|(who, _, epoch)| stored && self.closed.insert((*who, *epoch)))
            {
                ctx.counters.lagging_owner_behind += 1;
                let (conn, reason) = (ConnRef { shard: owner, who }, CloseReason::Lagging);
                ctx.tell(owner, Notice::Kick { conn, disconnect: None, after: Duration::ZERO, reason });
            }
            batch.deliveries = Deliveries::new();
            self.batches.pop_back_if(|last| last.readers.is_empty());
        }
        self.bytes += batch.bytes();
        self.batches.push_back(batch);
        self.schedule(ctx, owner);
    }

    fn find_room(&mut self, batch: &Batch) -> bool {
        self.bytes < limits::OWNER_BACKLOG_BYTES
            || self.bytes < limits::OWNER_BACKLOG_BYTES + limits::OWNER_RESERVE_BYTES && self.reserve.take(batch)
    }

    pub fn schedule(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
        if !self.batches.is_empty() && !core::mem::replace(&mut self.scheduled, true) {
            ctx.run.push_back(RunKey::OwnerQueue(owner));
        }
    }

    /// Delivers up to a page, and returns how much. The tickets of the batches that have left are added to `left`.
    pub fn run(&mut self, ctx: &mut Ctx, owner: ShardAddr, left: &mut Vec<u64>) -> usize {
        let mut handled = 0;
        while let Some(batch) = self.batches.front() {
            let (each, readers) = (batch.deliveries.len(), batch.readers.len());
            // Only within a bundle is a message written once: long ones that take turns would cross the link anew for each reader.
            let by_message = !ctx.is_near(owner) && batch.message_bytes() > limits::PUSH_BY_READER_BYTES;
            while self.served < each * readers {
                if handled >= ctx.config.pages.drain as usize {
                    ctx.run.push_back(RunKey::OwnerQueue(owner));
                    return handled;
                }
                if !ctx.has_credit(owner, WorkClass::Deliver) {
                    self.scheduled = ctx.is_near(owner);
                    if self.scheduled {
                        ctx.wait_credit(owner, WorkClass::Deliver, RunKey::OwnerQueue(owner));
                    }
                    return handled;
                }
                let at = self.served;
                let (reader, message) = if by_message { (at % readers, at / readers) } else { (at / each, at % each) };
                let (who, slot, epoch) = batch.readers[reader];
                let (conn, delivery) = (ConnRef { shard: owner, who }, batch.deliveries[message].clone());
                // A kick has gone ahead of the queue, so its owner would throw this away.
                if delivery.origin != Some(conn) && !self.closed.contains(&(who, epoch)) {
                    ctx.work(owner, Work::Deliver { conn, delivery, slot, epoch });
                }
                self.served += 1;
                handled += 1;
            }
            (self.sent, self.served) = (batch.ticket, 0);
            self.bytes -= batch.bytes();
            self.reserve.release(batch);
            left.push(batch.ticket);
            self.batches.pop_front();
        }
        self.closed.clear();
        self.scheduled = false;
        handled
    }

    /// Asks whether the owner has what has left, unless it still owes an answer. Mail keeps its order, so the answer covers all before it.
    pub fn ask(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
        if self.asked == self.taken && self.sent > self.asked {
            self.asked = self.sent;
            ctx.tell(owner, Notice::Delivered { ticket: self.sent });
        }
    }

    pub const fn on_taken(&mut self, ticket: u64) {
        if ticket == self.asked {
            self.taken = ticket;
        }
    }
}
