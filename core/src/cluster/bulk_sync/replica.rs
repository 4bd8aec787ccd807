//! The slot leader's record of one other replica of the slot: whether it is in sync, and when its next pass runs.

use super::pass::{Pass, PassWork};
use super::retry::Backoff;
use super::validate::SlotScope;
use super::{SyncEnv, limits};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, Epoch, SlotId};
use crate::instrument::Report;
use crate::map::BTreeSet;
use crate::raft::config::Replica;
use crate::router::Router;
use crate::slot::Slots;
use crate::status::SyncProgress;
use crate::time::Instant;
use alloc::boxed::Box;
use core::time::Duration;

/// Whether a replica has everything that the leader has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncState {
    /// The replica may lack data.
    OutOfSync,
    /// The replica was in sync when the previous leader transferred the slot. No pass has confirmed this yet.
    Inherited,
    /// A pass has completed since the replica last missed anything.
    Confirmed,
}

/// The state of the pass that the current stage of the slot's barrier needs from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BarrierPass {
    /// The barrier needs no pass, or the slot has no barrier.
    Unneeded,
    /// The pass is due or in progress.
    Pending,
    /// A pass that started in the current stage has completed.
    Completed,
}

/// A pass in progress.
#[derive(Clone, Debug)]
pub(super) struct ActivePass {
    /// The progress of the comparison.
    pub pass: Pass,
    /// The ID of the last request. Responses to other requests are ignored.
    pub request_id: u64,
    /// The time at which the last request times out.
    pub deadline: Instant,
    /// Whether the pass has scanned the slot, and not only compared single channels.
    has_scanned: bool,
    /// Whether the pass has been stuck during a move because the leader had no disk space for entries that it lacks.
    pub has_lacked_leader_space: bool,
    /// `Some` while the pass counts for the barrier. Holds the channels in which the member has missed entries since
    /// the pass started. The barrier does not need these entries, and could wait for them forever under constant
    /// writes.
    later_misses: Option<BTreeSet<ChannelKey>>,
}

impl ActivePass {
    /// Turns a pass of the barrier into an ordinary pass, which must also repair the later misses.
    fn detach_from_barrier(&mut self, now: Instant) {
        let misses = self.later_misses.take().unwrap_or_default();
        // A full set may be incomplete.
        self.pass.has_failed |= misses.len() >= limits::SYNC_DEFERRED_MAX;
        misses.into_iter().for_each(|channel| self.pass.on_channel_missed(now, channel));
    }
}

/// The sync state of one slot replica on another node.
#[derive(Clone, Debug)]
pub(super) struct ReplicaSync {
    slot: SlotId,
    /// The replica that this record describes.
    pub member: Replica,
    /// The epoch in which this shard leads the slot.
    pub epoch: Epoch,
    /// Whether the member is in sync.
    pub state: SyncState,
    /// The time at which the link to the member opened or the member was added. 0 if both happened before this shard
    /// led the slot.
    pub linked_at: Instant,
    /// The time at which the member was added or this shard started to lead.
    pub created_at: Instant,
    /// The slot's applied index when the member last missed something.
    applied_min: u64,
    /// The earliest start of the next scan.
    next_scan_at: Instant,
    /// The delay after the next failed pass.
    backoff: Backoff,
    barrier_pass: BarrierPass,
    /// The pass in progress, or `None` between two passes.
    pub active: Option<Box<ActivePass>>,
    /// The work since the replica was last in sync.
    pub progress: SyncProgress,
}

impl ReplicaSync {
    /// Creates the record when the member is added or this shard starts to lead. Its first pass is due at once.
    pub fn new(ctx: &Ctx, slot: SlotId, member: Replica, epoch: Epoch, state: SyncState, applied_min: u64) -> Self {
        Self {
            slot,
            member,
            epoch,
            state,
            linked_at: Instant(0),
            created_at: ctx.now.mono,
            applied_min,
            next_scan_at: ctx.now.mono,
            backoff: Backoff::default(),
            barrier_pass: BarrierPass::Unneeded,
            active: None,
            progress: SyncProgress::new(member.node),
        }
    }

    /// Returns whether the member is confirmed to be in sync, or was in sync under the previous leader.
    pub fn is_in_sync(&self) -> bool {
        self.state != SyncState::OutOfSync
    }

    /// Returns whether the next pass only verifies a member that is in sync, so that nothing waits for it.
    pub fn is_pass_routine(&self) -> bool {
        self.is_in_sync() && self.barrier_pass != BarrierPass::Pending
    }

    /// Returns the only channels in which the member may not be in sync, or `None` if these are unknown or too many.
    pub fn unresolved_channels(&self) -> Option<BTreeSet<ChannelKey>> {
        self.active.as_ref()?.pass.unresolved_channels()
    }

    /// Returns the only channels that the pass of the barrier's current stage has not resolved, or `None` if these are
    /// unknown or too many.
    pub fn unresolved_barrier_channels(&self) -> Option<BTreeSet<ChannelKey>> {
        if self.has_completed_barrier_pass() {
            return Some(BTreeSet::new());
        }
        self.active.as_ref().filter(|active| active.later_misses.is_some())?.pass.unresolved_channels()
    }

    /// Returns the only channels that the pass of the barrier's current stage has not collected, or `None` if these are
    /// unknown or too many.
    pub fn uncollected_barrier_channels(&self) -> Option<BTreeSet<ChannelKey>> {
        let active = self.active.as_ref().filter(|active| active.later_misses.is_some());
        self.unresolved_barrier_channels().or_else(|| active?.pass.uncollected_channels())
    }

    /// Returns whether a pass has completed that started after the last [`Self::request_barrier_pass`].
    pub fn has_completed_barrier_pass(&self) -> bool {
        self.barrier_pass == BarrierPass::Completed
    }

    /// Schedules a new pass for the barrier, which is due at `at`. A pass in progress is abandoned, because it has
    /// compared some channels too early. Its copies are not lost.
    pub fn request_barrier_pass(&mut self, at: Instant) {
        self.barrier_pass = BarrierPass::Pending;
        self.active = None;
        self.next_scan_at = at;
    }

    /// Records that the barrier needs no pass. The requested pass is dropped unless the member needs it to be in sync.
    pub fn cancel_barrier_pass(&mut self, ctx: &mut Ctx) {
        let was_pending = core::mem::replace(&mut self.barrier_pass, BarrierPass::Unneeded) == BarrierPass::Pending;
        let has_unresolved = self.unresolved_channels().is_some_and(|channels| !channels.is_empty());
        if was_pending && self.state == SyncState::Confirmed && !has_unresolved {
            self.active = None;
            self.schedule_periodic_scan(ctx);
        } else if let Some(active) = &mut self.active {
            active.detach_from_barrier(ctx.now.mono);
        }
    }

    /// Returns whether a pass with the member may send requests now.
    pub fn is_running(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.pass.is_running)
    }

    /// Returns whether `request_id` is the last request of the pass.
    pub fn awaits(&self, request_id: u64) -> bool {
        self.active.as_ref().is_some_and(|active| active.request_id == request_id)
    }

    /// Returns when [`Self::run_pass`] is due.
    pub fn due_at(&self) -> Instant {
        self.active.as_ref().map_or(self.next_scan_at, |active| active.pass.due_at())
    }

    /// Returns whether the member can take part in a pass.
    pub fn is_available(&self, ctx: &Router, slots: &Slots) -> bool {
        ctx.is_linked_to(self.member) && slots.is_replicating(ctx, self.slot, self.member)
    }

    /// Records that the member may have missed entries of any channel. A scan in progress continues, so that frequent
    /// misses do not starve the last channels of the slot, but the pass no longer counts.
    pub fn mark_missed(&mut self, ctx: &Ctx, slots: &Slots) {
        if self.is_in_sync() {
            self.state = SyncState::OutOfSync;
            self.next_scan_at = ctx.now.mono;
        }
        self.applied_min = slots.applied_index(self.slot);
        if let Some(active) = &mut self.active {
            active.pass.has_failed = true;
        }
    }

    /// Records that the member misses entries of `channel`. Returns `false` if that changes nothing, because the member
    /// is already waiting for a scan.
    pub fn mark_channel_missed(&mut self, ctx: &Ctx, slots: &Slots, channel: ChannelKey) -> bool {
        if self.active.is_none() && self.state == SyncState::Confirmed && self.barrier_pass != BarrierPass::Pending {
            self.applied_min = slots.applied_index(self.slot);
            self.active = Some(self.new_pass(ctx));
        }
        self.state = SyncState::OutOfSync;
        let Some(active) = &mut self.active else { return false };
        match &mut active.later_misses {
            Some(misses) if misses.len() >= limits::SYNC_DEFERRED_MAX => {}
            Some(misses) => _ = misses.insert(channel),
            None => active.pass.on_channel_missed(ctx.now.mono, channel),
        }
        true
    }

    /// Records that the member has become reachable or unreachable. The next pass starts as soon as it is available.
    pub fn restart(&mut self, ctx: &Ctx, slots: &Slots) {
        self.active = None;
        self.mark_missed(ctx, slots);
        self.next_scan_at = ctx.now.mono;
        self.backoff = Backoff::default();
    }

    /// Records that the link to the member has opened or closed.
    pub fn on_link_changed(&mut self, ctx: &Ctx, slots: &Slots) {
        self.linked_at = ctx.now.mono;
        self.restart(ctx, slots);
    }

    fn new_pass(&self, ctx: &Ctx) -> Box<ActivePass> {
        let scope = SlotScope { slot: self.slot, slot_count: ctx.config.slots, epoch: self.epoch };
        let pass = Pass::new(ctx.now.mono, scope, self.member, self.linked_at, self.applied_min);
        Box::new(ActivePass {
            pass,
            request_id: 0,
            deadline: Instant::NEVER,
            has_scanned: false,
            has_lacked_leader_space: false,
            later_misses: None,
        })
    }

    /// Resumes the pass, or starts a pass with a scan if there is none.
    pub fn run_pass(&mut self, ctx: &mut Ctx) {
        let mut active = self.active.take().unwrap_or_else(|| {
            let mut active = self.new_pass(ctx);
            ctx.instruments.report(|| Report::PassStarted(self.slot, self.member));
            active.pass.is_scanning = true;
            active.later_misses = (self.barrier_pass == BarrierPass::Pending).then(BTreeSet::new);
            active
        });
        active.pass.resume(ctx.now.mono);
        self.active = Some(active);
    }

    /// Adds `work` to the progress and to the metrics.
    pub fn record_work(&mut self, ctx: &mut Ctx, work: PassWork) {
        if work.has_difference {
            self.state = SyncState::OutOfSync;
        }
        self.progress.channels_copied += work.channels_copied;
        self.progress.bytes_copied += work.bytes_copied;
        let counters = &mut ctx.counters.bulk_sync;
        counters.sync_channels_compared += work.channels_compared;
        counters.sync_channels_copied += work.channels_copied;
        counters.sync_bytes_copied += work.bytes_copied;
        counters.sync_channels_woken += work.channels_woken;
    }

    /// Checks the delegated channels and the deadline of the pass. If the pass has ended, schedules the next one.
    pub fn check_pass(&mut self, env: &mut SyncEnv, check_delegated: bool) {
        let now = env.ctx.now.mono;
        self.check_stuck_pass(env);
        let Some(active) = &mut self.active else { return };
        let pass = &mut active.pass;
        if check_delegated {
            pass.check_delegated(env);
        }
        if active.deadline <= now {
            active.request_id = 0;
            active.deadline = Instant::NEVER;
            pass.retry_request(now);
        }
        pass.pause_if_idle(now);
        if env.ctx.instruments.is_enabled() && active.has_scanned && (pass.is_one_way || !pass.is_done()) {
            if let Some(unresolved) = pass.unresolved_channels() {
                env.ctx.instruments.report(|| Report::PassResolved(self.slot, self.member, unresolved));
            } else if let Some(uncollected) = pass.uncollected_channels() {
                env.ctx.instruments.report(|| Report::PassCollected(self.slot, self.member, uncollected));
            }
        }
        if active.later_misses.is_some() && pass.is_done() && !pass.has_failed && !pass.is_one_way {
            pass.check_complete();
            env.ctx.instruments.report(|| Report::PassResolved(self.slot, self.member, BTreeSet::new()));
            self.barrier_pass = BarrierPass::Completed;
            active.detach_from_barrier(now);
        }
        let pass = &mut active.pass;
        if pass.is_scanning {
            active.has_scanned = true;
            self.next_scan_at = now + env.ctx.config.anti_entropy_interval;
        } else if pass.has_failed && !pass.is_running {
            env.ctx.counters.bulk_sync.sync_passes_failed += 1;
            self.state = SyncState::OutOfSync;
            self.next_scan_at = now + self.backoff.on_failure();
            self.active = None;
        } else if pass.is_one_way {
            if pass.uncollected_channels().is_some() {
                self.next_scan_at = self.next_scan_at.min(now + limits::SYNC_ONE_WAY_VALIDITY);
            }
            pass.has_failed |= self.next_scan_at <= now;
        } else if pass.is_done() {
            pass.check_complete();
            self.complete_pass(env.ctx);
        } else if !pass.is_running && self.next_scan_at <= now {
            // A channel that cannot be repaired does not prevent the periodic scan of the others.
            pass.is_scanning = true;
        }
    }

    /// Marks the member as out of sync if its pass is stuck, and keeps a full disk from blocking a move.
    fn check_stuck_pass(&mut self, env: &SyncEnv) {
        let Some(active) = self.active.as_mut().filter(|active| active.pass.is_stuck(env.ctx.now.mono)) else { return };
        self.state = SyncState::OutOfSync;
        let placement = env.ctx.config.topology.as_ref().and_then(|topology| topology.placement(self.slot));
        let is_moving = placement.is_some_and(|placement| placement.is_moving());
        if is_moving && env.ctx.disk.nodes_without_space.contains(&self.member.node) {
            active.pass.skip_member_writes(env);
        } else {
            active.pass.has_failed |= active.pass.is_one_way;
        }
        active.has_lacked_leader_space |=
            is_moving && !env.ctx.disk.has_space_for_entries() && active.pass.waits_for_leader(env);
    }

    fn complete_pass(&mut self, ctx: &mut Ctx) {
        ctx.counters.bulk_sync.sync_passes_completed += 1;
        if self.active.take().is_some_and(|active| active.has_scanned) {
            ctx.instruments.report(|| Report::PassResolved(self.slot, self.member, BTreeSet::new()));
            self.schedule_periodic_scan(ctx);
        }
        self.state = SyncState::Confirmed;
        self.backoff = Backoff::default();
        self.progress = SyncProgress::new(self.member.node);
    }

    fn schedule_periodic_scan(&mut self, ctx: &mut Ctx) {
        // The jitter keeps the periodic passes of all slots from being due at the same time.
        let interval = ctx.config.anti_entropy_interval;
        let jitter = Duration::from_nanos(ctx.jitter() % ((interval / 4).as_nanos() as u64).max(1));
        self.next_scan_at = ctx.now.mono + interval + jitter;
    }
}
