//! The per-channel timer, the shutdown flush, and the eviction of quiesced channels from memory (cluster-and-raft
//! 4.19).
//!
//! A channel's *head row* is the stored summary of its log. It includes `distributed`, the seq up to which messages
//! have been pushed to their recipients. A channel is *dirty* while its log may contain entries that the head row does
//! not reflect. An idle channel *quiesces*: its Raft group stops its timers and messages, and the channel is no longer
//! dirty.
//!
//! The timer drives the Raft replica, writes the `distributed` seq to the head row, and retries failed or deferred
//! work.

use super::Phase;
use crate::channel::limits;
use crate::channel::{Channel, ChannelTimer, Channels};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::raft::group::Input;
use crate::router::Router;
use crate::slot::Slots;
use crate::time::Instant;

impl Channels {
    /// Runs all work that is due for the channel at `index`. Then evicts the channel if it is idle, or rearms its
    /// timer.
    pub fn on_timer(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        self.measure(now, index);
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        channel.lifecycle.timer.mark_fired();
        channel.on_directory_timer(ctx, index);
        channel.on_head_timer(ctx);
        if self.slab[index as usize].replica.group().is_some_and(|g| g.deadline() <= now) {
            self.step(ctx, slots, index, Input::Tick);
        }
        self.retry_reads(ctx, slots, index);
        self.retry_members(ctx, index);
        self.check_follower_lag(now, index);
        let channel = &mut self.slab[index as usize];
        if channel.retry_at <= now {
            channel.retry_at = Instant::NEVER;
            channel.schedule(ctx, index);
            self.retry_reconcile(ctx, slots, index);
        }
        if self.inject_state_loss(ctx, slots, index) {
            ctx.counters.channel.channels_evicted += 1;
            ctx.counters.channel.channels_evicted_early += 1;
            return self.evict_and_refill(ctx, slots, index);
        }
        let channel = &mut self.slab[index as usize];
        if channel.should_evict(now) {
            cover!(ctx, "dirty follower evicted", channel.lifecycle.is_running() && channel.replica.head().is_dirty());
            ctx.counters.channel.channels_evicted += u64::from(channel.lifecycle.phase != Phase::Stopped);
            return self.evict_and_refill(ctx, slots, index);
        }
        channel.arm(ctx, index);
    }

    /// Flushes a limited number of dirty channels during shutdown, starting at slab index `from`.
    ///
    /// Each channel quiesces immediately if it can. If its head row is still behind after that, the row is written, so
    /// that messages that were already distributed are not redelivered after the restart.
    ///
    /// Returns two values:
    ///
    /// - The index at which to continue, or `None` if no channels remain.
    /// - `true` if work remains: a visited channel still has work in flight or will quiesce without another node, or a
    ///   dirty channel is not loaded yet.
    pub fn flush_for_shutdown(&mut self, ctx: &mut Router, slots: &mut Slots, from: u32) -> (Option<u32>, bool) {
        self.fanout.start_shutdown();
        let mut flushed_count = 0;
        let mut has_pending = !self.activations.backlog.is_empty() || !self.activations.dirty_queue.is_empty();
        for index in from..self.slab.capacity() as u32 {
            let Some(channel) = self.slab.get(index as usize).filter(|c| c.needs_shutdown_flush()) else { continue };
            if flushed_count >= ctx.config.page_sizes.shutdown_flush {
                return (Some(index), has_pending);
            }
            flushed_count += 1;
            if channel.replica.is_leader() && (channel.is_appending() || channel.distributed() < channel.hw())
                || !channel.replica.is_leader() && channel.lifecycle.control.is_managed()
            {
                has_pending = true;
            } else if channel.replica.is_leader() {
                self.quiesce(ctx, slots, index);
                // A new leader cannot quiesce before its epoch marker is committed, and it may delay that marker by
                // `FIRST_PROPOSAL_WAIT`. Wait only for a leader without peers, because a peer may never respond.
                let channel = &self.slab[index as usize];
                has_pending |= channel.replica.head().is_dirty()
                    && slots.membership(channel.slot).is_some_and(|config| config.members().len() == 1);
            }
            if let Some(channel) = self.slab.get_mut(index as usize) {
                channel.write_head_if_behind(ctx);
            }
        }
        (None, has_pending)
    }

    /// Returns a number that increases whenever a channel gets messages to distribute: it has appended them, or it has
    /// become the leader and may redeliver them.
    pub const fn distribution_version(&self, ctx: &Ctx) -> u64 {
        ctx.counters.channel.appended_entries + self.leaderships
    }

    /// Removes the channel from memory.
    pub(super) fn evict(&mut self, ctx: &mut Ctx, index: u32) {
        let mut channel = self.slab.remove(index as usize);
        debug_assert!(channel.write.is_idle(), "a channel with unacknowledged SENDs must not be evicted");
        debug_assert!(!channel.replica.is_writing(), "the next activation would treat a write in flight as durable");
        debug_assert!(
            !channel.replica.is_leader() || channel.distributed() == channel.last_seq(),
            "a leader with undistributed messages must not be evicted"
        );
        ctx.arm(ChannelTimer::Deadline { index }, &mut channel.lifecycle.timer, Instant::NEVER);
        self.activations.by_slot.remove(&(channel.slot, index));
        self.by_key.remove(&channel.key);
        self.filters.on_evicted(&channel);
        self.activations.memory.remove(index);
    }

    /// Evicts the channel and uses the free capacity to activate (load) channels from `Activations::backlog`.
    ///
    /// If the evicted channel had been activated because it was dirty, and an I/O error stopped it, it is activated
    /// again before the backlog.
    pub(super) fn evict_and_refill(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &self.slab[index as usize];
        let retry_key = (channel.lifecycle.from_dirty_list && channel.lifecycle.fault == Some(StoreFault::Io))
            .then(|| channel.key.clone());
        self.evict(ctx, index);
        self.activate_dirty(ctx, slots, retry_key);
        self.activate_backlog(ctx, slots);
    }

    /// Activates the channels in `Activations::backlog` while there is capacity for them.
    pub(super) fn activate_backlog(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        while let Some(key) = self.activations.backlog.pop_front() {
            let Some(index) = self.ensure_leader_if_exists(ctx, slots, &key) else {
                self.activations.backlog.push_front(key);
                break;
            };
            self.slab[index as usize].lifecycle.from_dirty_list = true;
        }
    }
}

impl Channel {
    /// Returns whether the channel has no queued SENDs, pending acks, pushes, reads or delete requests.
    pub(super) fn has_no_pending_work(&self) -> bool {
        self.write.is_idle() && self.fanout.is_drained() && !self.read_queue.has_waiting()
    }

    /// Returns whether the Raft group has no write in flight, is not recovering and, if it is the leader, has quiesced.
    pub(super) fn is_group_idle(&self) -> bool {
        self.replica.group().is_none_or(|g| g.is_idle() && !g.is_active())
    }

    /// Returns whether the channel is dirty and has not stopped. The head state of a loading channel may not show yet
    /// that the channel is dirty.
    fn needs_shutdown_flush(&self) -> bool {
        match self.lifecycle.phase {
            Phase::Loading => self.lifecycle.from_dirty_list || self.replica.head().is_dirty(),
            Phase::Running => self.replica.head().is_dirty(),
            Phase::Stopped => false,
        }
    }

    fn should_evict(&self, now: Instant) -> bool {
        // A follower whose leader died before quiescing would stay dirty forever. A follower may therefore be evicted
        // while dirty, unless this shard manages the channel as its slot leader. The row that marks the channel as
        // dirty stays on disk, as it does across a restart.
        let orphaned = !self.replica.is_leader() && !self.lifecycle.control.is_managed();
        let group_idle = self.is_group_idle() && (orphaned || !self.replica.head().is_dirty());
        let expired = match self.lifecycle.phase {
            Phase::Loading => false,
            Phase::Stopped => now >= self.last_active + limits::READ_RETRY_INTERVAL && !self.replica.is_writing(),
            Phase::Running => now >= self.last_active + limits::EVICT_IDLE_TIMEOUT && group_idle,
        };
        expired && self.lifecycle.loads_in_flight == 0 && self.has_no_pending_work()
    }

    /// Arms the channel's single timer for the earliest of all its deadlines. The timer may fire early, but never late.
    pub(in crate::channel) fn arm(&mut self, ctx: &mut Ctx, index: u32) {
        let group_at = self.group_deadline();
        let directory_at = if self.lifecycle.phase == Phase::Stopped { Instant::NEVER } else { self.write.deadline() };
        let evict_at = match self.lifecycle.phase {
            Phase::Loading => Instant::NEVER,
            Phase::Stopped => self.last_active + limits::READ_RETRY_INTERVAL,
            Phase::Running => self.last_active + limits::EVICT_IDLE_TIMEOUT,
        };
        // Schedule a retry for the reads that wait for a commit.
        let retry_reads_at = if self.replica.is_leader() && self.read_queue.has_waiting() {
            ctx.now.mono + limits::READ_RETRY_INTERVAL
        } else {
            Instant::NEVER
        };
        // If the eviction is overdue because the channel is still busy, check again later. A stopped channel rejects
        // requests until then.
        let delay =
            if self.lifecycle.is_stopped() { limits::READ_RETRY_INTERVAL } else { limits::QUIESCE_IDLE_TIMEOUT };
        let evict_at = if evict_at <= ctx.now.mono { ctx.now.mono + delay } else { evict_at };
        let at = group_at
            .min(directory_at)
            .min(self.replica.head().flush_at())
            .min(retry_reads_at)
            .min(self.fanout.retry_at())
            .min(self.retry_at)
            .min(evict_at);
        // If the deadline only moved later, keep the armed timer. It fires early and is then armed again.
        if at < self.lifecycle.timer.deadline() || self.lifecycle.timer.deadline() <= ctx.now.mono {
            ctx.arm(ChannelTimer::Deadline { index }, &mut self.lifecycle.timer, at);
        }
    }
}
