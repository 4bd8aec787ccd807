//! Sends the reads that a call starts in one turn as one leader request per shard. The leader's side is in
//! `shard/read_batches.rs`.
//!
//! A batch is best effort. Each read that it does not serve is repeated as a leader request of its own, which
//! follows a change of the leader and waits for a missing one. The items of a page (`subcalls.rs`) share their batches.
//! Other calls never do, so that the slow reads of one user cannot delay another.

use super::CallInput;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ShardAddr, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::router::limits::LEADER_REQUESTS_MAX;
use crate::shard_msg::{BatchedRead, BatchedResult, ReadBatch, Reader, ShardRequest};
use crate::time::Instant;
use alloc::vec::Vec;

/// A read that has no result yet.
#[derive(Clone, Debug)]
pub struct PendingRead {
    /// The number of the call that waits for the result.
    pub call: u64,
    pub slot: SlotId,
    pub read: BatchedRead,
    /// The time from which the read fails if its slot has no leader.
    pub give_up_at: Instant,
}

impl PendingRead {
    /// Sends the read as a leader request of its own.
    pub fn send_unbatched(self, ctx: &mut Router) {
        let request = match self.read {
            BatchedRead::Read(job) => ShardRequest::Read(job),
            BatchedRead::Unchanged { slot, probes } => {
                ShardRequest::Unchanged { reply_to: ctx.local_address(self.call), slot, probes }
            }
        };
        ctx.send_to_leader_by(ctx.slot_leader(self.slot), request, self.give_up_at);
    }

    /// Converts `result` into the input for the call. Returns `None` if the read must be repeated.
    pub fn accept(&self, result: BatchedResult) -> Option<CallInput> {
        match (&self.read, result) {
            (BatchedRead::Read(job), BatchedResult::Read(response)) => {
                let Reader::Call { part, .. } = job.reply_to.id else { return None };
                // The slot's next leader may be able to serve the read.
                let must_repeat = matches!(response.result, Err(Refusal::Busy | Refusal::Store(StoreFault::Corrupt)));
                (!must_repeat).then_some(CallInput::Read(part, response))
            }
            (BatchedRead::Unchanged { .. }, BatchedResult::Unchanged(ids)) => Some(CallInput::Unchanged(ids)),
            _ => None,
        }
    }
}

/// The reads of a shard's calls that are queued, or in a batch in flight.
#[derive(Clone, Debug, Default)]
pub struct OutboundBatches {
    /// The reads of this turn, by the call that groups them and by the leader of their slot.
    queued: BTreeMap<(u64, ShardAddr), Vec<PendingRead>>,
    /// The batches in flight, by number.
    sent: BTreeMap<u64, Vec<PendingRead>>,
    /// The number of reads in `sent`.
    sent_count: usize,
    last_batch: u64,
}

impl OutboundBatches {
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Returns the number of reads that are queued or in flight.
    pub fn in_flight(&self) -> usize {
        self.sent_count + self.queued.values().map(Vec::len).sum::<usize>()
    }

    /// Queues a read until [`Self::flush`]. Reads with the same `group` may share a batch.
    pub(super) fn push(&mut self, ctx: &mut Router, group: u64, read: PendingRead) {
        let leader = ctx.slot_leader(read.slot).shard;
        if leader == ShardAddr::NONE || !ctx.can_batch_reads() {
            return read.send_unbatched(ctx);
        }
        self.queued.entry((group, leader)).or_default().push(read);
    }

    /// Sends the queued reads.
    pub fn flush(&mut self, ctx: &mut Router) {
        while let Some((_, mut reads)) = self.queued.pop_first() {
            while reads.len() > ReadBatch::READS_MAX {
                let excess = reads.split_off(reads.len() - ReadBatch::READS_MAX);
                self.send(ctx, excess);
            }
            self.send(ctx, reads);
        }
    }

    fn send(&mut self, ctx: &mut Router, reads: Vec<PendingRead>) {
        if reads.len() < 2 || self.sent_count + reads.len() > LEADER_REQUESTS_MAX {
            return reads.into_iter().for_each(|read| read.send_unbatched(ctx));
        }
        self.last_batch += 1;
        self.sent_count += reads.len();
        ctx.counters.router.reads_batched += reads.len() as u64;
        let reply_to = ctx.local_address(self.last_batch);
        let batch = ReadBatch { reply_to, reads: reads.iter().map(|pending| pending.read.clone()).collect() };
        // The batch follows the first read's slot. If that slot loses its leader, the other reads must not wait for it.
        ctx.send_to_leader_by(ctx.slot_leader(reads[0].slot), ShardRequest::Reads(batch), ctx.now.mono);
        self.sent.insert(self.last_batch, reads);
    }

    /// Removes and returns the reads of a batch whose response has arrived.
    pub fn finish(&mut self, batch: u64) -> Vec<PendingRead> {
        let reads = self.sent.remove(&batch).unwrap_or_default();
        self.sent_count -= reads.len();
        reads
    }
}
