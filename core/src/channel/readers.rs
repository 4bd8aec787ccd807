//! Who reads a channel that is in memory. Its group confirms what is committed, so that nobody is told less than another was told
//! before; whoever asks earlier than it can say waits.

use super::read::{answer, empty};
use super::{Channels, Phase};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::mail::ReadJob;
use crate::raft::group::Input;
use crate::slot::Slots;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Reads of one channel that are not served yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Readers {
    waiting: Vec<ReadJob>,
    /// Reads that the group confirms, by its number of each.
    confirming: VecDeque<(u64, ReadJob)>,
    next: u64,
}

impl Readers {
    /// Tried again when something moves.
    pub fn wait(&mut self, job: ReadJob) {
        self.waiting.push(job);
    }

    pub const fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// The number by which the group is asked.
    fn confirm(&mut self, job: ReadJob) -> u64 {
        let number = self.next;
        self.next += 1;
        self.confirming.push_back((number, job));
        number
    }

    fn take_confirming(&mut self, number: u64) -> Option<ReadJob> {
        let at = self.confirming.iter().position(|(n, _)| *n == number)?;
        self.confirming.remove(at).map(|(_, job)| job)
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
    pub(super) fn read_by_group(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: ReadJob) {
        let serves = ctx.config.alone() || slots.leads(ctx.home(&job.channel.id).slot);
        match self.want(ctx, slots, &job.channel).filter(|_| serves) {
            Some(index) => self.read_warm(ctx, slots, index, job),
            None => answer(ctx, &job, empty(Err(Refusal::Busy))),
        }
    }

    /// The channel is in memory: its group confirms what is committed.
    fn read_warm(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, job: ReadJob) {
        let channel = &mut self.slab[index as usize];
        if channel.phase == Phase::Stopped {
            return answer(ctx, &job, empty(Err(channel.refusal())));
        }
        if !channel.leading {
            return channel.readers.wait(job);
        }
        let number = channel.readers.confirm(job);
        self.step(ctx, slots, index, Input::Read { ctx: number });
    }

    /// The group answered a read: it may be served, or not yet.
    pub(super) fn on_confirmed(&mut self, ctx: &mut Ctx, index: u32, number: u64, confirmed: bool) {
        let channel = &mut self.slab[index as usize];
        let Some(job) = channel.readers.take_confirming(number) else { return };
        if !confirmed {
            // The epoch is not committed yet, or nobody else was heard.
            return channel.readers.wait(job);
        }
        let (head, last, has_deletions) = (channel.head.row().clone(), channel.hw(), channel.head.has_deletions());
        self.read_log(ctx, &head, last, has_deletions, Box::new(job));
    }

    pub(super) fn wake_readers(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        if !self.slab[index as usize].leading {
            return;
        }
        for job in self.slab[index as usize].readers.take_waiting() {
            self.read_warm(ctx, slots, index, job);
        }
    }

    pub(super) fn fail_readers(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        let refusal = channel.refusal();
        for job in channel.readers.take_all() {
            answer(ctx, &job, empty(Err(refusal.clone())));
        }
    }
}
