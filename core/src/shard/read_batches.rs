//! Serves batches of reads, and passes their results to the calls (cluster-and-raft 4.24). The requester's side is in
//! `call/read_batches.rs`.
//!
//! The leadership of each slot in a batch is confirmed once. The response is sent when all reads have finished, or
//! after `limits::READ_BATCH_TIMEOUT`, so that one slow channel does not hold back the other results.

use super::{Shard, ShardTimer, limits};
use crate::ctx::TimerState;
use crate::ids::{Address, SlotId, slot_of};
use crate::map::BTreeMap;
use crate::router::limits::LEADER_REQUESTS_MAX;
use crate::shard_msg::{
    BatchedRead, BatchedResult, ChangeProbe, ReadBatch, ReadResponse, Reader, ShardRequest, ShardResponse,
};
use crate::slot::SlotWaiter;
use crate::tables::Outcome;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct InboundBatch {
    reply_to: Address<u64>,
    /// The reads that wait for the confirmation of their slot, each with its position in the batch.
    unconfirmed: BTreeMap<SlotId, Vec<(u32, BatchedRead)>>,
    results: Vec<BatchedResult>,
    /// The number of reads that have not finished.
    pending: usize,
    /// The size of the messages and events in `results`, in bytes.
    bytes: usize,
    deadline: Instant,
}

/// The batches that a shard serves.
#[derive(Clone, Debug, Default)]
pub(super) struct InboundBatches {
    /// The batches by local number. A higher number never has an earlier deadline.
    batches: BTreeMap<u64, InboundBatch>,
    /// The number of reads in `batches`, and of those that are still running after the timeout of their batch.
    read_count: usize,
    last_batch: u64,
    timer: TimerState,
}

impl InboundBatches {
    /// Returns the number of reads that are running, or whose batch has no response yet.
    pub const fn in_flight(&self) -> usize {
        self.read_count
    }
}

impl Shard {
    pub(super) fn on_read_batch(&mut self, ReadBatch { reply_to, reads }: ReadBatch) {
        let inbound = &mut self.inbound_batches;
        if reads.is_empty() || inbound.read_count + reads.len() > LEADER_REQUESTS_MAX {
            return self.ctx.respond(reply_to.shard, ShardResponse::Reads { batch: reply_to.id, results: Vec::new() });
        }
        inbound.last_batch += 1;
        inbound.read_count += reads.len();
        let pending = reads.len();
        let mut unconfirmed: BTreeMap<SlotId, Vec<_>> = BTreeMap::new();
        for (index, read) in (0..).zip(reads) {
            let slot = match &read {
                BatchedRead::Read(job) => slot_of(&job.channel.id, self.ctx.config.slots),
                BatchedRead::Unchanged { slot, .. } => *slot,
            };
            unconfirmed.entry(slot).or_default().push((index, read));
        }
        let batch = inbound.last_batch;
        let slots = Vec::from_iter(unconfirmed.keys().copied());
        let deadline = self.ctx.now.mono + limits::READ_BATCH_TIMEOUT;
        let results = alloc::vec![BatchedResult::Unserved; pending];
        inbound.batches.insert(batch, InboundBatch { reply_to, unconfirmed, results, pending, bytes: 0, deadline });
        self.ctx.arm_by(ShardTimer::ReadBatches, &mut inbound.timer, deadline);
        for slot in slots {
            if self.slots.is_sole_voter() && self.slots.leads(slot) {
                self.on_read_batch_confirmed(batch, slot, &Outcome::Done);
            } else {
                self.slots.confirm(slot, SlotWaiter::ReadBatch { batch, slot });
            }
        }
    }

    /// Starts the reads of `slot` in a batch, if `outcome` confirms the leadership.
    pub(super) fn on_read_batch_confirmed(&mut self, batch: u64, slot: SlotId, outcome: &Outcome) {
        let reads = self.inbound_batches.batches.get_mut(&batch).and_then(|batch| batch.unconfirmed.remove(&slot));
        for (index, read) in reads.unwrap_or_default() {
            match read {
                _ if *outcome != Outcome::Done => self.record_batched_result(batch, index, BatchedResult::Unserved),
                BatchedRead::Read(mut job) => {
                    job.reply_to = self.ctx.local_address(Reader::Batch { batch, index });
                    job.skips_confirmation = true;
                    self.on_request(ShardRequest::Read(job));
                }
                BatchedRead::Unchanged { probes, .. } => {
                    let ids = self.unchanged_channels(slot, &probes);
                    self.record_batched_result(batch, index, BatchedResult::Unchanged(ids));
                }
            }
        }
    }

    /// Returns the ids of the `probes` whose channels have not changed. The leadership of `slot` must be confirmed.
    pub(super) fn unchanged_channels(&self, slot: SlotId, probes: &[ChangeProbe]) -> Vec<u32> {
        let Some(epoch) = self.slots.leader_epoch(slot) else { return Vec::new() };
        let clock = self.ctx.age_clock();
        let unchanged = probes.iter().filter(|probe| self.channels.changes.is_current(clock, epoch, probe));
        unchanged.map(|probe| probe.id).collect()
    }

    pub(super) fn on_batched_read_done(&mut self, batch: u64, index: u32, response: Box<ReadResponse>) {
        let Some(inbound) = self.inbound_batches.batches.get_mut(&batch) else {
            self.inbound_batches.read_count -= 1;
            return;
        };
        let fits = inbound.bytes + response.bytes() <= limits::READ_BATCH_BYTES_MAX;
        inbound.bytes += if fits { response.bytes() } else { 0 };
        let result = if fits { BatchedResult::Read(response) } else { BatchedResult::Unserved };
        self.record_batched_result(batch, index, result);
    }

    fn record_batched_result(&mut self, batch: u64, index: u32, result: BatchedResult) {
        let Some(inbound) = self.inbound_batches.batches.get_mut(&batch) else { return };
        inbound.results[index as usize] = result;
        inbound.pending -= 1;
        if inbound.pending == 0 {
            self.respond_to_batch(batch);
        }
    }

    fn respond_to_batch(&mut self, batch: u64) {
        let Some(inbound) = self.inbound_batches.batches.remove(&batch) else { return };
        let InboundBatch { reply_to, unconfirmed, results, pending, .. } = inbound;
        let running = pending - unconfirmed.values().map(Vec::len).sum::<usize>();
        self.inbound_batches.read_count -= results.len() - running;
        self.ctx.respond(reply_to.shard, ShardResponse::Reads { batch: reply_to.id, results });
    }

    /// Responds to the overdue batches with the results that they have.
    pub(super) fn on_read_batches_timer(&mut self) {
        self.inbound_batches.timer.mark_fired();
        while let Some((&batch, &InboundBatch { deadline, .. })) = self.inbound_batches.batches.first_key_value() {
            if deadline > self.ctx.now.mono {
                return self.ctx.arm(ShardTimer::ReadBatches, &mut self.inbound_batches.timer, deadline);
            }
            self.respond_to_batch(batch);
        }
    }

    /// Passes the results of a batch that this shard has sent to their calls, and repeats the unserved reads.
    pub(super) fn on_read_batch_response(&mut self, batch: u64, results: Vec<BatchedResult>) {
        let mut results = results.into_iter();
        for read in self.outbound_batches.finish(batch) {
            match results.next().and_then(|result| read.accept(result)) {
                Some(input) => self.resume_call(read.call, input),
                None if self.calls.is_pending(read.call) => read.send_unbatched(&mut self.ctx),
                None => {}
            }
        }
    }
}
