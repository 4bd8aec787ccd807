//! Bulk sync: brings the channels of a slot's replicas up to date, and tracks which replicas are *in sync*
//! (cluster-and-raft 4.19).
//!
//! A quiesced channel sends no Raft messages, so Raft alone does not repair a replica that missed its entries. The
//! slot's leader therefore runs a *pass* with each other replica, which compares all their channels and copies the
//! missing entries. A replica is in sync if a pass has completed since it last missed anything. These events count
//! as a miss, and start a pass as soon as the replica is available:
//!
//! - This shard starts to lead the slot, unless the previous leader has reported the replica as in sync.
//! - The link to the replica opens or closes, or the replica stops responding.
//! - The replica is added to the slot, or needs a snapshot of it.
//! - The repair of another voter's store starts.
//!
//! After the following misses, the pass compares only the affected channel:
//!
//! - The replica drops log entries, for example because its disk is nearly full.
//! - The replica falls behind in an active channel.
//! - A channel quiesces or stops without the replica.
//!
//! A pass also runs periodically as anti-entropy, and before the slot leaves a joint configuration.
//!
//! | File | Task |
//! |---|---|
//! | `replica.rs` | The leader's record of one replica |
//! | `schedule.rs` | The order and rate of the passes |
//! | `pass.rs`, `retry.rs`, `delegation.rs` | One pass |
//! | `barrier.rs` | The passes that a joint configuration needs |
//! | `verify.rs`, `verify_page.rs` | The reading of all rows before a replica is given up |
//! | `row_repair.rs` | The replacement of corrupt rows that block a move or a repair |
//! | `validate.rs` | The checks of a peer's messages |
//! | `jobs.rs`, `heads.rs` | The requests of a pass, on the leader or on the other replica |
//!
//! `channel/copy/` reads and writes the logs.

mod barrier;
mod counters;
mod delegation;
mod heads;
mod jobs;
mod limits;
mod pass;
mod replica;
mod retry;
mod row_repair;
mod safety;
mod schedule;
mod validate;
mod verify;
mod verify_page;

pub(crate) use barrier::missing_for_majority;
pub(crate) use counters::BulkSyncCounters;
pub(crate) use verify::VerifyScope;

use crate::channel::Channels;
use crate::ctx::{Ctx, TimerState};
use crate::ids::{ChannelKey, Epoch, NodeId, SlotId, slot_of};
use crate::link::Item;
use crate::link::bulk_sync::{SyncMsg, SyncResponse};
use crate::map::{BTreeMap, BTreeSet};
use crate::raft::config::{Config, Replica};
use crate::router::Router;
use crate::slot::Slots;
use crate::status::SyncProgress;
use crate::store::QueryResult;
use crate::time::Instant;
use alloc::vec::Vec;
use barrier::SlotBarrier;
use jobs::{Jobs, Requester};
use replica::{ReplicaSync, SyncState};
use row_repair::{RepairAttempts, RowRepair};
use verify::Verification;

/// The timer of bulk sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BulkSyncTimer;

/// A load of the job with this ID.
#[derive(Clone, Debug)]
pub struct BulkSyncLoad(u64);

/// A write of the job with this ID.
#[derive(Clone, Debug)]
pub struct BulkSyncPersist(u64);

/// Identifies a member of a slot. While a store is being replaced, two members have the same node.
type ReplicaId = (SlotId, Replica);

/// The in-sync members of a slot, as reported by a leader that is transferring the slot to this node.
#[derive(Clone, Debug)]
struct InheritedState {
    /// The epoch of the reporting leader.
    epoch: Epoch,
    members: Vec<Replica>,
    expires_at: Instant,
}

/// The bulk sync state machine of a shard.
#[derive(Clone, Debug, Default)]
pub struct BulkSync {
    /// The other replicas of the slots that this shard leads.
    replicas: BTreeMap<ReplicaId, ReplicaSync>,
    inherited: BTreeMap<SlotId, InheritedState>,
    /// The barriers of the slots that this shard leads in a committed joint configuration.
    barriers: BTreeMap<SlotId, SlotBarrier>,
    /// The verifications of the slots that this shard leads.
    verifications: BTreeMap<SlotId, Verification>,
    /// The row repairs of the slots that this shard leads.
    row_repairs: BTreeMap<SlotId, RowRepair>,
    repair_attempts: RepairAttempts,
    /// For each slot that this shard follows, the earliest time of the next report of dropped entries.
    next_report_at: BTreeMap<SlotId, Instant>,
    jobs: Jobs,
    /// The earliest time at which the sync rate allows another page or chunk.
    next_request_at: Instant,
    /// The time of the next check of the delegated channels.
    next_delegation_check_at: Instant,
    last_request_id: u64,
    /// Whether the shard is shutting down, and so starts no more work.
    is_stopping: bool,
    timer: TimerState,
}

/// The parts of the shard that bulk sync uses.
pub struct SyncEnv<'a> {
    /// The shard's clock, configuration, links and storage access.
    pub ctx: &'a mut Router,
    /// The shard's slot replicas.
    pub slots: &'a mut Slots,
    /// The shard's channels.
    pub channels: &'a mut Channels,
}

impl SyncEnv<'_> {
    fn send(&mut self, to: NodeId, slot: SlotId, epoch: Epoch, msg: SyncMsg) {
        let from = self.ctx.replica();
        self.ctx.send_item(to, slot, Item::BulkSync { slot, from, epoch, msg });
    }
}

/// Returns the other members of `slot`, with which its leader runs passes.
fn tracked_members(ctx: &Ctx, slots: &Slots, slot: SlotId) -> Vec<Replica> {
    let config = slots.membership(slot);
    config.into_iter().flat_map(Config::members).filter(|member| *member != ctx.replica()).collect()
}

impl BulkSync {
    fn replicas_of(&self, slot: SlotId) -> impl Iterator<Item = &ReplicaSync> {
        let following = self.replicas.range((slot, Replica::default())..);
        following.take_while(move |((other, _), _)| *other == slot).map(|(_, replica)| replica)
    }

    /// Returns whether `member` has all channel data of `slot` that this shard has. This shard must lead the slot.
    pub fn matches_leader(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> bool {
        let is_tracked = slot.0 < ctx.config.slots && member != ctx.replica();
        !is_tracked || self.replicas.get(&(slot, member)).is_some_and(ReplicaSync::is_in_sync)
    }

    /// Returns whether `member` has all channel data of `slot`. This shard must lead the slot.
    ///
    /// Every committed entry is on at least one replica of any quorum. The data is therefore known to be complete only
    /// when the voters that match the leader form a quorum.
    pub fn is_in_sync(&self, ctx: &Ctx, slots: &Slots, slot: SlotId, member: Replica) -> bool {
        let matches_leader = |member| self.matches_leader(ctx, slot, member);
        matches_leader(member) && slots.membership(slot).is_some_and(|config| config.has_quorum(matches_leader))
    }

    /// Returns the only channels of `slot` in which `member` may not match this shard, which must lead the slot.
    /// Returns `None` if these channels are unknown or too many.
    pub fn unresolved_channels(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> Option<BTreeSet<ChannelKey>> {
        if self.matches_leader(ctx, slot, member) {
            return Some(BTreeSet::new());
        }
        self.replicas.get(&(slot, member))?.unresolved_channels()
    }

    /// Returns the only channels of `slot` in which `member` may have committed entries that this leader lacks.
    /// Returns `None` if these channels are unknown or too many.
    pub fn uncollected_channels(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> Option<BTreeSet<ChannelKey>> {
        let of_pass = || self.replicas.get(&(slot, member))?.active.as_ref()?.pass.uncollected_channels();
        self.unresolved_channels(ctx, slot, member).or_else(of_pass)
    }

    /// Returns whether the move of `slot` waits for entries of `member` that this leader has no disk space for.
    pub fn lacks_space_to_collect(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> bool {
        self.replicas.get(&(slot, member)).is_some_and(|replica| {
            ctx.now.mono >= replica.created_at + limits::SYNC_SOURCE_TIME_MIN
                && replica.active.as_ref().is_some_and(|active| active.has_lacked_leader_space)
        })
    }

    /// Returns whether any pass of `slot` keeps failing.
    pub fn has_stalled_pass(&self, ctx: &Ctx, slot: SlotId) -> bool {
        self.replicas_of(slot).any(|replica| self.is_stalled(ctx, slot, replica.member))
    }

    /// Returns whether this leader has copied all that it can to a new member of `slot`, which still lacks data.
    pub fn cannot_fill_new_member(&self, ctx: &Ctx, slots: &Slots, slot: SlotId) -> bool {
        let Some(config) = slots.membership(slot) else { return false };
        if slots.corrupt_snapshot_at(slot).is_some_and(|at| ctx.now.mono >= at + limits::SYNC_SOURCE_TIME_MIN) {
            return true;
        }
        if self.row_repairs.get(&slot).is_some_and(RowRepair::is_running) {
            return false;
        }
        let old_voters = if config.is_joint() { &config.voters_out } else { &config.voters };
        self.replicas_of(slot).any(|replica| {
            let is_stalled = !replica.is_running() && self.is_stalled(ctx, slot, replica.member);
            !old_voters.contains(&replica.member)
                && ctx.now.mono >= replica.created_at + limits::SYNC_SOURCE_TIME_MIN
                && is_stalled
        })
    }

    /// Returns whether the pass with `member` in `slot` keeps failing.
    pub fn is_stalled(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> bool {
        let active = self.replicas.get(&(slot, member)).and_then(|replica| replica.active.as_ref());
        active.is_some_and(|active| active.pass.is_stuck(ctx.now.mono))
    }

    /// Returns the members of `slot` that are not in sync, with their progress. This shard must lead the slot.
    pub fn out_of_sync(&self, ctx: &Ctx, slots: &Slots, slot: SlotId) -> impl Iterator<Item = SyncProgress> {
        let others = self.replicas_of(slot).map(|replica| (replica.member, replica.progress));
        let members = others.chain([(ctx.replica(), SyncProgress::new(ctx.config.node))]);
        members.filter(move |(member, _)| !self.is_in_sync(ctx, slots, slot, *member)).map(|(_, progress)| progress)
    }

    /// Returns the other nodes for which a pass of this leader has confirmed that they are in sync in `slot`.
    pub fn confirmed_nodes(&self, slot: SlotId) -> impl Iterator<Item = NodeId> {
        self.replicas_of(slot).filter(|r| r.state == SyncState::Confirmed).map(|replica| replica.member.node)
    }

    /// Returns the number of requests that this shard is serving.
    pub fn in_flight(&self) -> usize {
        self.jobs.len()
    }

    /// Schedules a pass with each other member of `slot`, which this shard has started to lead.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId) {
        let inherited = self.inherited.remove(&slot);
        let Some(epoch) = slots.leader_epoch(slot) else { return };
        // The previous leader's list is valid only if there was no other leader since, and if it includes this replica.
        let inherited = inherited.filter(|state| {
            state.epoch.0 == epoch.0 - 1 && ctx.now.mono < state.expires_at && state.members.contains(&ctx.replica())
        });
        if inherited.is_none() {
            self.next_request_at = self.next_request_at.max(ctx.now.mono + limits::SYNC_FAILOVER_DELAY);
        }
        self.on_leadership_lost(slot);
        for member in tracked_members(ctx, slots, slot) {
            let (state, applied_min) = if inherited.as_ref().is_some_and(|state| state.members.contains(&member)) {
                (SyncState::Inherited, 0)
            } else {
                (SyncState::OutOfSync, slots.applied_index(slot))
            };
            self.replicas.insert((slot, member), ReplicaSync::new(ctx, slot, member, epoch, state, applied_min));
        }
        self.update_barrier(ctx, slots, slot);
        self.run_soon(ctx);
    }

    /// Ends the passes and the barrier of `slot`, which this shard no longer leads.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.replicas.retain(|(other, _), _| *other != slot);
        self.barriers.remove(&slot);
    }

    /// Follows a change or a commit of the configuration of `slot`. Does nothing unless this shard leads the slot.
    pub fn on_config_changed(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId) {
        let Some(epoch) = slots.leader_epoch(slot) else { return };
        let members = tracked_members(ctx, slots, slot);
        self.replicas.retain(|(other, member), _| *other != slot || members.contains(member));
        for member in members {
            self.replicas.entry((slot, member)).or_insert_with(|| {
                let applied_min = slots.applied_index(slot);
                let mut replica = ReplicaSync::new(ctx, slot, member, epoch, SyncState::OutOfSync, applied_min);
                // A channel in memory may still have the progress of a replica that this store has deleted since.
                replica.linked_at = ctx.now.mono;
                replica
            });
        }
        self.update_barrier(ctx, slots, slot);
        self.run_soon(ctx);
    }

    /// Tells `to`, which is about to take over `slot`, which replicas are in sync.
    pub fn on_transfer(&mut self, env: &mut SyncEnv, slot: SlotId, to: NodeId) {
        // A channel may have quiesced without a follower earlier in this turn.
        self.take_lagging(env.ctx, env.slots, env.channels);
        let Some(epoch) = env.slots.leader_epoch(slot) else { return };
        let members = self.replicas_of(slot).map(|replica| replica.member).chain([env.ctx.replica()]);
        let members = members.filter(|member| self.is_in_sync(env.ctx, env.slots, slot, *member)).collect();
        env.send(to, slot, epoch, SyncMsg::InSync(members));
    }

    /// Marks all replicas on `node` as out of sync, because the link to it has opened or closed.
    pub fn on_link_changed(&mut self, ctx: &mut Ctx, slots: &Slots, node: NodeId) {
        self.verifications.values_mut().for_each(|verification| verification.on_link_changed(node));
        let is_member =
            |slot| slots.membership(slot).is_none_or(|config| config.members().iter().any(|m| m.node == node));
        self.row_repairs.retain(|slot, _| !is_member(*slot));
        self.repair_attempts = RepairAttempts::default();
        self.inherited.values_mut().for_each(|state| state.members.retain(|member| member.node != node));
        for replica in self.replicas.values_mut().filter(|replica| replica.member.node == node) {
            replica.on_link_changed(ctx, slots);
        }
        self.run_soon(ctx);
    }

    /// Marks `member` as out of sync in `slot`, because it may have missed entries.
    pub fn on_missed(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, member: Replica) {
        if let Some(replica) = self.replicas.get_mut(&(slot, member)) {
            replica.mark_missed(ctx, slots);
            self.run_soon(ctx);
        }
    }

    /// Scans the other replicas of the slots in which `store` votes, because the repair of `store` has started. Its
    /// retirement would leave a channel without a quorum if one of them has become unreadable since the last pass.
    pub fn on_repair_started(&mut self, ctx: &mut Ctx, slots: &Slots, store: Replica) {
        for ((slot, member), replica) in &mut self.replicas {
            if *member != store && slots.membership(*slot).is_some_and(|config| config.is_voter(store)) {
                replica.mark_missed(ctx, slots);
            }
        }
        self.run_soon(ctx);
    }

    /// Marks the replicas as out of sync that `channels` have reported as lagging since the last call.
    #[inline]
    pub fn take_lagging(&mut self, ctx: &mut Ctx, slots: &Slots, channels: &mut Channels) {
        while let Some((slot, member, channel)) = channels.pop_lagging() {
            self.on_channel_missed(ctx, slots, (slot, member), channel);
        }
    }

    /// Marks the replica `id` as out of sync until it has the committed entries of `channel`.
    fn on_channel_missed(&mut self, ctx: &mut Ctx, slots: &Slots, id: ReplicaId, channel: ChannelKey) {
        if self.replicas.get_mut(&id).is_some_and(|replica| replica.mark_channel_missed(ctx, slots, channel)) {
            self.run_soon(ctx);
        }
    }

    /// Tells the leader of `slot` that this replica has dropped log entries of `channel`. The reports are rate limited,
    /// and the leader finds the other channels by their lag.
    pub fn report_missed(&mut self, env: &mut SyncEnv, slot: SlotId, channel: &ChannelKey) {
        let (Some(leader), Some(epoch)) = (env.slots.leader(slot), env.slots.running_epoch(slot)) else { return };
        let now = env.ctx.now.mono;
        let next_report_at = self.next_report_at.entry(slot).or_default();
        if *next_report_at <= now {
            *next_report_at = now + limits::SYNC_MISSED_INTERVAL;
            env.send(leader.node, slot, epoch, SyncMsg::Missed(channel.clone()));
        }
    }

    /// Sets the rate in bytes per second. A delay that the previous rate has caused ends at once.
    pub fn set_rate(&mut self, ctx: &mut Ctx, rate: u64) {
        if core::mem::replace(&mut ctx.config.sync_rate, rate) != rate {
            self.next_request_at = ctx.now.mono;
            self.run_soon(ctx);
        }
    }

    /// Stops starting passes and serving other nodes, so that their loads and writes do not delay the shutdown.
    pub fn start_shutdown(&mut self) {
        self.is_stopping = true;
        self.replicas.values_mut().for_each(|replica| replica.active = None);
    }

    /// Handles a message about `slot` from the replica `from`, which is in `epoch`.
    pub fn on_message(&mut self, env: &mut SyncEnv, slot: SlotId, from: Replica, epoch: Epoch, msg: SyncMsg) {
        match msg {
            SyncMsg::Request(request_id, request) => {
                // This request may complete a pass, so any later drop must be reported again.
                self.next_report_at.remove(&slot);
                let from = Requester { node: from.node, slot, epoch, request_id };
                let refusal = Some((from, SyncResponse::Unavailable));
                let result = if self.is_stopping { refusal } else { self.jobs.start(env, from, request) };
                self.deliver(env, result);
            }
            SyncMsg::Response(request_id, response) => {
                if self.replicas.get(&(slot, from)).is_some_and(|replica| replica.awaits(request_id))
                    || self.verifications.get(&slot).is_some_and(|v| v.awaits(from, request_id))
                    || self.row_repairs.get(&slot).is_some_and(|repair| repair.request == Some((from, request_id)))
                {
                    self.on_response(env, request_id, response);
                    self.run(env);
                }
            }
            SyncMsg::Missed(channel) if slot_of(&channel.id, env.ctx.config.slots) == slot => {
                self.on_channel_missed(env.ctx, env.slots, (slot, from), channel);
            }
            SyncMsg::InSync(members) if env.slots.hosts(slot) => {
                let expires_at = env.ctx.now.mono + limits::SYNC_INHERIT_TIMEOUT;
                self.inherited.insert(slot, InheritedState { epoch, members, expires_at });
            }
            SyncMsg::Missed(_) | SyncMsg::InSync(_) => {}
        }
    }

    /// Handles a completed load. `results` is `None` if the load failed.
    pub fn on_loaded(&mut self, env: &mut SyncEnv, load: &BulkSyncLoad, results: Option<Vec<QueryResult>>) {
        self.resume_job(env, load.0, results);
    }

    /// Handles a completed write.
    pub fn on_persisted(&mut self, env: &mut SyncEnv, write: &BulkSyncPersist) {
        self.resume_job(env, write.0, Some(Vec::new()));
    }

    fn resume_job(&mut self, env: &mut SyncEnv, id: u64, results: Option<Vec<QueryResult>>) {
        if let Some(result) = self.jobs.resume(env, id, results) {
            self.deliver(env, Some(result));
            self.run(env);
        }
    }

    /// Checks the passes, and sends the requests that are due.
    pub fn on_timer(&mut self, env: &mut SyncEnv) {
        self.timer.mark_fired();
        self.run(env);
    }

    /// Schedules a check of the passes, for example because a replica may have become available.
    pub fn run_soon(&mut self, ctx: &mut Ctx) {
        if !self.replicas.is_empty() || !self.verifications.is_empty() {
            ctx.arm_by(BulkSyncTimer, &mut self.timer, ctx.now.mono);
        }
    }
}
