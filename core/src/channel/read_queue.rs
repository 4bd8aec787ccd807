//! Serves reads of a channel that is in memory.
//!
//! The Raft group confirms the commit index for each read (ReadIndex), so a read never sees an older state than an
//! earlier read did. Reads wait in a queue until the group can confirm them.

use super::read::{empty_response, respond};
use super::{Channels, Phase};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::raft::group::Input;
use crate::shard_msg::ReadJob;
use crate::slot::Slots;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The reads of one channel that have not been served yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadQueue {
    /// Reads that cannot be confirmed yet and will be retried.
    waiting: Vec<ReadJob>,
    /// Reads that the Raft group is confirming, each with its read id.
    confirming: VecDeque<(u64, ReadJob)>,
    next_id: u64,
}

impl ReadQueue {
    /// Queues a read to be retried when the replica makes progress or the channel's timer fires.
    pub fn defer(&mut self, job: ReadJob) {
        self.waiting.push(job);
    }

    pub const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// Registers a read for confirmation and returns the id to pass to the Raft group.
    fn add_confirming(&mut self, job: ReadJob) -> u64 {
        let read_id = self.next_id;
        self.next_id += 1;
        self.confirming.push_back((read_id, job));
        read_id
    }

    fn take_confirming(&mut self, read_id: u64) -> Option<ReadJob> {
        let position = self.confirming.iter().position(|(n, _)| *n == read_id)?;
        self.confirming.remove(position).map(|(_, job)| job)
    }

    fn take_waiting(&mut self) -> Vec<ReadJob> {
        core::mem::take(&mut self.waiting)
    }

    fn take_all(&mut self) -> impl Iterator<Item = ReadJob> + use<> {
        let confirming = core::mem::take(&mut self.confirming).into_iter().map(|(_, job)| job);
        self.take_waiting().into_iter().chain(confirming)
    }
}

impl Channels {
    /// Activates the channel (loads it into memory and arranges for a leader on this node) and serves the read through
    /// its Raft group. Responds with `Refusal::Busy` if this shard does not lead the slot or has no capacity for
    /// another channel.
    pub(super) fn read_via_raft(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: ReadJob) {
        let can_serve = ctx.config.is_standalone() || slots.leads(ctx.leader_for_key(&job.channel.id).slot);
        match self.ensure_leader(ctx, slots, &job.channel).filter(|_| can_serve) {
            Some(index) => self.read_active(ctx, slots, index, job),
            None => respond(ctx, &job, empty_response(Err(Refusal::Busy))),
        }
    }

    /// Asks the Raft group of an active channel to confirm a read. Defers the read if this replica is not the leader
    /// yet. Fails the read if the channel is stopped.
    fn read_active(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, job: ReadJob) {
        let channel = &mut self.slab[index as usize];
        if channel.phase == Phase::Stopped {
            return respond(ctx, &job, empty_response(Err(channel.refusal())));
        }
        if !channel.leading {
            return channel.read_queue.defer(job);
        }
        let read_id = channel.read_queue.add_confirming(job);
        self.step(ctx, slots, index, Input::Read { ctx: read_id });
    }

    /// Handles the Raft group's result for a read: serves the read if it is confirmed, and defers it otherwise.
    pub(super) fn on_read_index(&mut self, ctx: &mut Ctx, index: u32, read_id: u64, confirmed: bool) {
        let channel = &mut self.slab[index as usize];
        let Some(job) = channel.read_queue.take_confirming(read_id) else { return };
        if !confirmed {
            // The leader has not yet committed its epoch marker (the no-op entry of a new leader), or no quorum
            // responded.
            return channel.read_queue.defer(job);
        }
        let (head, last_seq, has_deletions) = (channel.head.row().clone(), channel.hw(), channel.head.has_deletions());
        self.read_log(ctx, &head, last_seq, has_deletions, Box::new(job));
    }

    pub(super) fn retry_reads(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        if !self.slab[index as usize].leading {
            return;
        }
        for job in self.slab[index as usize].read_queue.take_waiting() {
            self.read_active(ctx, slots, index, job);
        }
    }

    pub(super) fn fail_reads(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        let refusal = channel.refusal();
        for job in channel.read_queue.take_all() {
            respond(ctx, &job, empty_response(Err(refusal.clone())));
        }
    }
}
