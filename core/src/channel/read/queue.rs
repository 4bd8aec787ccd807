//! Serves reads of a channel that is in memory.
//!
//! The Raft group confirms the commit index for each read (ReadIndex), so a read never sees an older state than an
//! earlier read did. Reads wait in a queue until the group can confirm them.

use super::refuse;
use crate::channel::Channels;
use crate::error::Refusal;
use crate::raft::group::Input;
use crate::router::Router;
use crate::shard_msg::ReadJob;
use crate::slot::Slots;
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// The reads of one channel that have not been served yet.
#[derive(Clone, Debug, Default)]
pub(in crate::channel) struct ReadQueue {
    /// Reads that cannot be confirmed yet and will be retried.
    waiting: VecDeque<Box<ReadJob>>,
    /// Reads that the Raft group is confirming, each with its read id.
    confirming: VecDeque<(u64, Box<ReadJob>)>,
    next_id: u64,
}

impl ReadQueue {
    /// Queues a read to be retried when the replica makes progress or the channel's timer fires.
    pub(super) fn defer(&mut self, job: Box<ReadJob>) {
        self.waiting.push_back(job);
    }

    /// Returns whether a read waits to be retried.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// Registers a read for confirmation and returns the id to pass to the Raft group.
    fn add_confirming(&mut self, job: Box<ReadJob>) -> u64 {
        let read_id = self.next_id;
        self.next_id += 1;
        self.confirming.push_back((read_id, job));
        read_id
    }

    fn take_confirming(&mut self, read_id: u64) -> Option<Box<ReadJob>> {
        let position = self.confirming.iter().position(|(n, _)| *n == read_id)?;
        self.confirming.remove(position).map(|(_, job)| job)
    }

    fn take_waiting(&mut self) -> VecDeque<Box<ReadJob>> {
        core::mem::take(&mut self.waiting)
    }

    fn take_all(&mut self) -> impl Iterator<Item = Box<ReadJob>> + use<> {
        let confirming = core::mem::take(&mut self.confirming).into_iter().map(|(_, job)| job);
        self.take_waiting().into_iter().chain(confirming)
    }
}

impl Channels {
    /// Activates the channel (loads it into memory and arranges for a leader on this node) and serves the read through
    /// its Raft group. Responds with `Refusal::Busy` if this shard does not lead the slot or has no capacity for
    /// another channel.
    pub(super) fn read_via_raft(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>) {
        let can_serve = slots.leads(ctx.leader_for_key(&job.channel.id).slot);
        match self.ensure_leader(ctx, slots, &job.channel).filter(|_| can_serve) {
            Some(index) => self.read_active(ctx, slots, index, job),
            None => refuse(ctx, &job, Refusal::Busy),
        }
    }

    /// Asks the Raft group of an active channel to confirm a read. Defers the read if this replica is not the leader
    /// yet. Fails the read if the channel is stopped.
    fn read_active(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, job: Box<ReadJob>) {
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.is_stopped() {
            return refuse(ctx, &job, channel.lifecycle.refusal());
        }
        if !channel.replica.is_leader() {
            return channel.read_queue.defer(job);
        }
        let read_id = channel.read_queue.add_confirming(job);
        self.step(ctx, slots, index, Input::Read { ctx: read_id });
    }

    /// Handles the Raft group's result for a read: serves the read if it is confirmed, and defers it otherwise.
    pub(in crate::channel) fn on_read_index(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        read_id: u64,
        confirmed: bool,
    ) {
        let channel = &mut self.slab[index as usize];
        let Some(job) = channel.read_queue.take_confirming(read_id) else { return };
        if !confirmed {
            // The leader has not yet committed its epoch marker (the no-op entry of a new leader), or no quorum
            // responded.
            return channel.read_queue.defer(job);
        }
        let (head, last_seq, has_deletions) =
            (channel.replica.head().row().clone(), channel.hw(), channel.replica.head().has_deletions());
        self.read_log(ctx, slots, job, &head, last_seq, has_deletions);
    }

    /// Retries the deferred reads if this replica leads the channel.
    pub(in crate::channel) fn retry_reads(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        if !self.slab[index as usize].replica.is_leader() {
            return;
        }
        for job in self.slab[index as usize].read_queue.take_waiting() {
            self.read_active(ctx, slots, index, job);
        }
    }

    /// Fails all reads that wait for the Raft group.
    pub(in crate::channel) fn fail_reads(&mut self, ctx: &mut Router, index: u32) {
        let channel = &mut self.slab[index as usize];
        let refusal = channel.lifecycle.refusal();
        for job in channel.read_queue.take_all() {
            refuse(ctx, &job, refusal.clone());
        }
    }
}
