//! Who reads a channel that is in memory. Its group confirms what is committed, so that nobody is told less than another was told
//! before; whoever asks earlier than it can say waits.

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

/// Reads of one channel that are not served yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadQueue {
    waiting: Vec<ReadJob>,
    /// Reads that the group confirms, by its number of each.
    confirming: VecDeque<(u64, ReadJob)>,
    next_id: u64,
}

impl ReadQueue {
    /// Tried again when something moves.
    pub fn defer(&mut self, job: ReadJob) {
        self.waiting.push(job);
    }

    pub const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// The number by which the group is asked.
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
    /// Activates the channel for a read, if its slot is led here.
    pub(super) fn read_via_raft(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: ReadJob) {
        let can_serve = ctx.config.is_standalone() || slots.leads(ctx.leader_for_key(&job.channel.id).slot);
        match self.ensure_leader(ctx, slots, &job.channel).filter(|_| can_serve) {
            Some(index) => self.read_active(ctx, slots, index, job),
            None => respond(ctx, &job, empty_response(Err(Refusal::Busy))),
        }
    }

    /// The channel is in memory: its group confirms what is committed.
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

    /// The group answered a read: it may be served, or not yet.
    pub(super) fn on_read_index(&mut self, ctx: &mut Ctx, index: u32, read_id: u64, confirmed: bool) {
        let channel = &mut self.slab[index as usize];
        let Some(job) = channel.read_queue.take_confirming(read_id) else { return };
        if !confirmed {
            // The epoch is not committed yet, or nobody else was heard.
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
