//! A channel's timer: its replica and controller, the head row that follows what was handed on, membership rows asked for again,
//! and leaving memory once the replica has settled (cluster-and-raft 4.19).

use super::{Channel, Channels, Phase};
use crate::ctx::{Ctx, PersistWaiter, Timer};
use crate::error::StoreFault;
use crate::limits;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::raft::group::Input;
use crate::slot::Slots;
use crate::time::Instant;

impl Channels {
    pub fn on_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        channel.timer_at = Instant::NEVER;
        if channel.phase != Phase::Stopped && channel.directory.on_time(now) {
            channel.ensure_directory(ctx, index);
        }
        let channel = &mut self.slab[index as usize];
        if channel.head.take_hint(now) && channel.lags() {
            // At most a second behind what was accepted (semantics 4.10.5), riding on someone's sync.
            channel.write_head(ctx);
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
        self.on_control_timer(ctx, slots, index);
        if self.slab[index as usize].group.as_ref().is_some_and(|g| g.deadline() <= now) {
            self.step(ctx, slots, index, Input::Time);
        }
        self.wake_readers(ctx, slots, index);
        self.retry_members(ctx, index);
        let channel = &mut self.slab[index as usize];
        if channel.ask_at <= now {
            channel.ask_at = Instant::NEVER;
            if channel.waits_for_slot_leader() {
                channel.call_slot_leader(ctx, slots);
            }
            channel.retry_arrears(ctx, index);
            channel.schedule(ctx, index);
            self.on_opening_timer(ctx, slots, index);
            self.decide_again(ctx, slots, index);
        }
        let channel = &mut self.slab[index as usize];
        if channel.may_leave(now) {
            ctx.counters.channels_evicted += u64::from(channel.phase != Phase::Stopped);
            return self.forget(ctx, slots, index);
        }
        channel.arm(ctx, index);
    }

    /// The process stops: channels from number `from` on that were active settle at once; if they cannot, their head row follows. What
    /// was handed on is not handed on again then. Returns where to go on, and whether something is still on its way.
    pub fn seal(&mut self, ctx: &mut Ctx, slots: &mut Slots, from: u32) -> (Option<u32>, bool) {
        if ctx.mutant(Mutant::HeadsLeftBehind) {
            return (None, false);
        }
        self.recording.hurry = true;
        let (mut written, mut open) = (0, !self.backlog.is_empty() || !self.dirty.is_empty());
        for index in from..self.slab.capacity() as u32 {
            let Some(channel) =
                self.slab.get_mut(index as usize).filter(|c| c.head.is_dirty() && c.phase != Phase::Stopped)
            else {
                continue;
            };
            if ctx.mutant(Mutant::SealSkipsOne) && written >= ctx.config.pages.seal {
                return (Some(index + 1), open);
            }
            if written >= ctx.config.pages.seal {
                return (Some(index), open);
            }
            written += 1;
            if channel.leading && (channel.appending() || channel.distributed() < channel.hw())
                || !channel.leading && ctx.config.alone()
            {
                open = true;
            } else if let Some(group) = channel.group.as_mut().filter(|_| channel.leading) {
                group.settle_soon();
                self.step(ctx, slots, index, Input::Time);
            }
            if let Some(channel) = self.slab.get_mut(index as usize).filter(|c| c.lags()) {
                channel.write_head(ctx);
            }
        }
        (None, open)
    }

    /// Room for another channel, if need be that of one that has settled. False: there is none, as far as was looked.
    pub(super) fn make_room(&mut self, ctx: &mut Ctx) -> bool {
        if self.slab.len() < ctx.config.channels_max {
            return true;
        }
        for _ in 0..limits::EVICT_LOOKS {
            self.hand = if self.hand < self.slab.capacity() { self.hand + 1 } else { 0 };
            let now = ctx.now.mono;
            if self.slab.get(self.hand).is_some_and(|c| c.has_settled(now)) {
                ctx.counters.channels_evicted += 1;
                self.leave(ctx, self.hand as u32);
                return true;
            }
        }
        false
    }

    /// The channel leaves memory.
    fn leave(&mut self, ctx: &mut Ctx, index: u32) {
        let mut channel = self.slab.remove(index as usize);
        debug_assert!(!channel.admission.has_ready(), "a channel with messages to write stays");
        ctx.arm(Timer::Channel(index), &mut channel.timer_at, Instant::NEVER);
        self.by_key.remove(&channel.key);
        self.openings.forget((index, channel.activation));
    }

    fn forget(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &self.slab[index as usize];
        let unread = (channel.may_owe && channel.fault == Some(StoreFault::Io)).then(|| channel.key.clone());
        self.leave(ctx, index);
        self.activate_dirty(ctx, slots, unread);
        while let Some(key) = self.backlog.pop_front() {
            let Some(index) = self.tend(ctx, slots, &key) else {
                self.backlog.push_front(key);
                break;
            };
            self.slab[index as usize].may_owe = true;
        }
    }
}

impl Channel {
    /// Nothing is queued, owed or on its way here.
    fn is_quiet(&self) -> bool {
        self.admission.is_empty()
            && self.outgoing.is_done()
            && !self.members.is_walking()
            && self.directory.owed() == 0
            && self.appended.is_empty()
            && self.readers.is_empty()
            && !self.control.has_deletions()
    }

    fn is_asleep(&self) -> bool {
        self.group.as_ref().is_none_or(|g| g.is_idle() && !g.gives_way() && (g.is_settled() || !g.is_leader()))
    }

    /// Nothing would be lost with it, were it needed elsewhere; it has done its work a while ago.
    fn has_settled(&self, now: Instant) -> bool {
        let idle = self.phase == Phase::Running && now >= self.last_active + limits::SETTLE_IDLE;
        idle && self.is_asleep() && !self.head.is_dirty() && self.writes == 0 && self.reading == 0 && self.is_quiet()
    }

    fn may_leave(&self, now: Instant) -> bool {
        // A follower whose leader died before it settled would wait for ever. Its dirty row stays, as it does over a restart.
        let abandoned = !self.leading && !self.control.is_wanted();
        let asleep = self.is_asleep() && (abandoned || !self.head.is_dirty());
        let done = match self.phase {
            Phase::Loading => false,
            Phase::Stopped => now >= self.last_active + limits::READ_RETRY && self.writes == 0,
            Phase::Running => now >= self.last_active + limits::EVICT_IDLE && asleep,
        };
        done && self.reading == 0 && self.is_quiet()
    }

    /// The head row on disk is behind what the recipients' push queues accepted.
    fn lags(&self) -> bool {
        self.is_running() && self.head.lags(self.distributed())
    }

    /// One timer for everything: it may fire early, never late.
    pub(super) fn arm(&mut self, ctx: &mut Ctx, index: u32) {
        let group = self.group.as_ref().map_or(Instant::NEVER, |g| g.deadline());
        let directory = if self.phase == Phase::Stopped { Instant::NEVER } else { self.directory.deadline() };
        let leave = match self.phase {
            Phase::Loading => Instant::NEVER,
            Phase::Stopped => self.last_active + limits::READ_RETRY,
            Phase::Running => self.last_active + limits::EVICT_IDLE,
        };
        // Reads that a leader could not confirm are tried again.
        let readers =
            if self.leading && self.readers.are_waiting() { ctx.now.mono + limits::READ_RETRY } else { Instant::NEVER };
        // What is overdue and did not happen is looked at again in a while.
        let leave = if leave <= ctx.now.mono { ctx.now.mono + limits::SETTLE_IDLE } else { leave };
        let at = group
            .min(self.control.deadline())
            .min(directory)
            .min(self.head.hint_at())
            .min(readers)
            .min(self.members.retry_at())
            .min(self.ask_at)
            .min(leave);
        if at < self.timer_at || self.timer_at <= ctx.now.mono {
            ctx.arm(Timer::Channel(index), &mut self.timer_at, at);
        }
    }
}
