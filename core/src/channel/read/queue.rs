//! Serves reads of a channel that is in memory.
//!
//! The slot has confirmed its leadership for each of these reads, so no other leader has committed a newer entry. A
//! read waits in a queue until this replica leads the channel and knows which entries are committed.

use super::refuse;
use crate::channel::Channels;
use crate::error::Refusal;
use crate::raft::group::RaftGroup;
use crate::router::Router;
use crate::shard_msg::ReadJob;
use crate::slot::Slots;
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// The reads of one channel that have not been served yet.
#[derive(Clone, Debug, Default)]
pub(in crate::channel) struct ReadQueue {
    waiting: VecDeque<Box<ReadJob>>,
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

    fn take_waiting(&mut self) -> VecDeque<Box<ReadJob>> {
        core::mem::take(&mut self.waiting)
    }
}

impl Channels {
    /// Activates the channel (loads it into memory and recovers its log) and serves the read up to the commit index of
    /// its Raft group. Responds with `Refusal::Busy` if this shard does not lead the slot or has no capacity for
    /// another channel.
    pub(super) fn read_via_raft(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>) {
        let can_serve = slots.leads(ctx.leader_for_key(&job.channel.id).slot);
        match self.ensure_leader(ctx, slots, &job.channel).filter(|_| can_serve) {
            Some(index) => self.read_active(ctx, slots, index, job),
            None => refuse(ctx, &job, Refusal::Busy),
        }
    }

    /// Serves a read of an active channel. Defers the read if this replica does not know the commit index yet. Fails
    /// the read if the channel is stopped.
    fn read_active(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, job: Box<ReadJob>) {
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.is_stopped() {
            return refuse(ctx, &job, channel.lifecycle.refusal());
        }
        if !channel.replica.group().is_some_and(RaftGroup::is_readable) {
            return channel.read_queue.defer(job);
        }
        debug_assert!(
            channel.replica.group().and_then(RaftGroup::marker_index).is_some_and(|index| index <= channel.hw()),
            "a read may miss entries that an earlier leader has committed"
        );
        let head = channel.replica.head().row().clone();
        let last_seq = channel.hw();
        let has_deletions = channel.replica.head().has_deletions();
        self.read_log(ctx, slots, job, &head, last_seq, has_deletions);
    }

    /// Retries the deferred reads if this replica leads the channel.
    pub(in crate::channel) fn retry_reads(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &self.slab[index as usize];
        if !channel.read_queue.has_waiting() || !channel.replica.is_leader() {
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
        for job in channel.read_queue.take_waiting() {
            refuse(ctx, &job, refusal.clone());
        }
    }
}
