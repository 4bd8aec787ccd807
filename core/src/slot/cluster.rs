//! The cluster slot, an extra slot that replicates the [`ClusterState`]: the cluster's identity, shared settings and
//! feature level (cluster-and-raft 4.22).
//!
//! The first leader of this slot stores the cluster state that its node was started with. The stored settings change
//! only when all nodes run a higher settings revision. Every node validates its own configuration against the state in
//! its replica of the slot, at startup and after each change.

use super::boot::unless_transient_error;
use super::limits;
use super::{SlotLoad, SlotTimer, SlotWaiter, Slots};
use crate::bootstrap::{ClusterJoinError, differing_keys};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::observation::Observation;
use crate::router::Router;
use crate::store::cluster::ClusterState;
use crate::store::levels::NodeLevels;
use crate::store::rows::CorruptRow;
use crate::store::topology::{ClusterConditions, Topology};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

pub use wukong_api::status::ClusterReport;

/// Validates this node's configuration against the replicated cluster state. It exists only on the shard that hosts the
/// cluster slot.
#[derive(Clone, Debug)]
pub struct ClusterSlot {
    id: SlotId,
    /// The cluster state from this node's configuration.
    local: ClusterState,
    /// A copy of `ShardConfig::dropped_hook_revision`.
    dropped_hook_revision: Option<u64>,
    /// The cluster state stored in this node's replica of the slot, or `None` if none has been loaded.
    stored: Option<ClusterState>,
    /// The supported levels that this node's replica of the slot has recorded.
    node_levels: NodeLevels,
    /// The error for an active level that this process does not support. The replica may never learn that level.
    level_error: Option<ClusterJoinError>,
    /// The result of [`ClusterState::check`], or `None` before the first load completes. `Ok(true)` means that the node
    /// may serve. `Ok(false)` means that it must wait, because no state is stored yet, or because it lacks a hook of a
    /// state that may be outdated.
    check_result: Option<Result<bool, ClusterJoinError>>,
    /// Whether `stored` is known to include every revision that was stored before this process started.
    is_current: bool,
    /// The topology that the latest load has found, until the shard takes it.
    topology: Option<Box<Topology>>,
    /// Whether a load of the stored state is in flight.
    reading: bool,
    /// Whether the stored state may have changed after the current load started.
    needs_reread: bool,
    timer: TimerState,
}

impl ClusterSlot {
    /// Starts to load the stored cluster state. Returns `None` if this shard does not host a cluster slot.
    pub fn boot(ctx: &mut Ctx) -> Option<Self> {
        let id = ctx.config.cluster_slot().filter(|id| ctx.config.owns(*id))?;
        let local = ctx.config.state.clone()?;
        let mut slot = Self {
            id,
            local: ClusterState { level: ctx.config.levels.supported, ..local },
            dropped_hook_revision: ctx.config.dropped_hook_revision,
            stored: None,
            node_levels: NodeLevels::default(),
            level_error: None,
            check_result: None,
            is_current: false,
            topology: None,
            reading: false,
            needs_reread: false,
            timer: TimerState::default(),
        };
        slot.read(ctx);
        Some(slot)
    }

    /// Returns the id of the cluster slot. No user or channel hashes to this slot.
    #[must_use]
    pub const fn id(&self) -> SlotId {
        self.id
    }

    /// Proposes this node's cluster state with revision 0, so that it is stored only if the slot has no state yet.
    ///
    /// The state is proposed even if one is stored. Each election adds an epoch marker to the log, and only
    /// compaction removes those markers. Compaction is triggered by the number of entries, so without new entries the
    /// markers would accumulate without limit.
    pub fn on_leadership_won(&self, ctx: &mut Router, slots: &mut Slots) {
        // Only `store_revision` may add settings to a stored state.
        let settings = self.stored.as_ref().unwrap_or(&self.local).settings.clone();
        let local = Box::new(ClusterState { revision: 0, level: ctx.feature_level(), settings, ..self.local.clone() });
        // The proposal fails only if leadership is lost again. The next leader then makes its own proposal.
        slots.propose(ctx, self.id, Command::Cluster(local), SlotWaiter::NoWaiter);
    }

    /// Proposes this node's settings if their revision is higher than the stored one, or if some are not stored yet.
    ///
    /// Call this only while all admitted nodes run that revision, because no node can start with a lower revision
    /// afterwards. Nodes with the same revision open a link only if their settings are equal.
    pub fn store_revision(&self, ctx: &mut Router, slots: &mut Slots) {
        if self.stored.as_ref().is_some_and(|stored| self.local.apply_to(Some(stored)).is_some())
            && self.join_error().is_none()
        {
            // If the proposal is lost, the caller repeats it.
            slots.propose(ctx, self.id, Command::Cluster(Box::new(self.local.clone())), SlotWaiter::NoWaiter);
        }
    }

    /// Rejects this node if it lacks a stored hook and the stored state is current. That is known if the replica has
    /// caught up, or if the stored revision is one of `running_revisions`, because no node may run an outdated one.
    pub fn check_current_hooks(&mut self, slots: &Slots, mut running_revisions: impl Iterator<Item = u64>) {
        if self.in_flight() == 0
            && let Some(stored) = &self.stored
            && (self.has_caught_up(slots) || running_revisions.any(|r| r == stored.revision))
        {
            self.is_current = true;
            if matches!(self.check_result, Some(Ok(false))) {
                self.check_result = Some(self.local.check_hooks(stored).map(|()| true));
            }
        }
    }

    /// Returns whether this node serves the slot, or has applied the whole log of its leader.
    fn has_caught_up(&self, slots: &Slots) -> bool {
        let leader_last_index = slots.group(self.id).map_or(0, |group| group.leader_last_index());
        // An event that the shard has not handled yet may start a reload.
        let has_events = !slots.outcomes.is_empty() || !slots.restored.is_empty();
        slots.serving_epoch(self.id).is_some()
            || (!has_events && (1..=slots.applied_index(self.id)).contains(&leader_last_index))
    }

    /// Returns whether this node is admitted, and its replica cannot have missed a revision that adds a hook.
    #[must_use]
    pub fn has_all_hooks(&self, slots: &Slots) -> bool {
        let is_new_revision = self.stored.as_ref().is_some_and(|stored| stored.revision < self.local.revision);
        self.is_admitted(slots)
            && (!is_new_revision || self.is_current || slots.has_stopped(self.id))
            && !self.may_need_dropped_hook(slots)
    }

    /// Returns whether the cluster may have stored a hook that this node has run and now lacks. A revision is stored
    /// only after all nodes have run it, so this covers the hooks that a lagging or corrupt replica does not show.
    fn may_need_dropped_hook(&self, slots: &Slots) -> bool {
        let Some(revision) = self.dropped_hook_revision else { return false };
        let Some(stored) = &self.stored else { return true };
        // The revisions of the linked nodes prove nothing here, because those nodes may be rolled back too.
        let is_recent = stored.revision >= revision || (self.in_flight() == 0 && self.has_caught_up(slots));
        !is_recent || self.local.check_hooks(stored).is_err()
    }

    /// Reloads the cluster state and the topology after a possible change. The reload follows any load in flight.
    pub fn read(&mut self, ctx: &mut Ctx) {
        self.needs_reread = core::mem::replace(&mut self.reading, true);
        if !self.needs_reread {
            let get = |table| Query::Get { family: Family::Meta, key: keys::singleton(self.id, table) };
            ctx.load(
                SlotLoad::Cluster,
                [keys::table::CLUSTER, keys::table::TOPOLOGY, keys::table::NODE_LEVELS].map(get),
            );
        }
    }

    /// Validates this node against the loaded state. `results` is `None` if the load failed, in which case the load is
    /// retried.
    pub fn on_row(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.reading = false;
        if self.needs_reread {
            return self.read(ctx);
        }
        let mut results = unless_transient_error(results);
        if let Some(results) = &mut results {
            // The controller replaces a corrupt row with the nodes' reports.
            self.node_levels = QueryResult::decode_row(results.pop()).ok().flatten().unwrap_or_default();
        }
        match results.as_mut().map(|results| QueryResult::decode_row(results.pop())) {
            Some(Ok(topology)) => self.topology = topology.map(Box::new),
            // The shard still learns the topology from the other nodes.
            Some(Err(CorruptRow)) => ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt }),
            None => {}
        }
        match results.map(|mut results| QueryResult::decode_row(results.pop())) {
            None => ctx.arm(SlotTimer::Cluster, &mut self.timer, ctx.now.mono + limits::READ_RETRY_INTERVAL),
            Some(Ok(stored)) => {
                self.check_result = Some(stored.as_ref().map_or(Ok(false), |stored| {
                    self.local.check(stored).map(|()| self.local.check_hooks(stored).is_ok())
                }));
                self.stored = stored;
            }
            Some(Err(CorruptRow)) => {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
                // Admit the node despite the corrupt row. `is_admitted` explains why this is safe.
                self.check_result = Some(Ok(true));
            }
        }
    }

    /// Returns the topology that the latest load has found, once.
    pub const fn take_topology(&mut self) -> Option<Box<Topology>> {
        self.topology.take()
    }

    /// Returns whether this node's replica of the slot has applied the cluster state.
    #[must_use]
    pub const fn has_state(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns the keys of the settings in which this node differs from the stored state.
    #[must_use]
    pub fn changed_settings(&self) -> Vec<String> {
        self.stored.as_ref().map_or_else(Vec::new, |stored| differing_keys(&self.local.settings, &stored.settings))
    }

    /// Returns the active level and the supported levels in this node's replica, or `None` if it has no state yet.
    #[must_use]
    pub fn levels(&self) -> Option<(u16, &NodeLevels)> {
        Some((self.stored.as_ref()?.level, &self.node_levels))
    }

    /// Records that the cluster uses the level `stored`, which this process does not support.
    pub fn on_unsupported_level(&mut self, stored: u16) {
        self.level_error = Some(ClusterJoinError::UnsupportedLevel { supported: self.local.level, stored });
    }

    /// Retries a failed load.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer.mark_fired();
        self.read(ctx);
    }

    /// Returns `true` if this node may serve requests.
    ///
    /// The node may also serve if its replica of the cluster slot is corrupt, although its configuration then cannot be
    /// validated against the stored state. This is safe because each running node compares a starting node's settings
    /// with its own and with the stored revision.
    #[must_use]
    pub fn is_admitted(&self, slots: &Slots) -> bool {
        matches!(self.check_result, Some(Ok(is_match)) if is_match || slots.has_stopped(self.id))
    }

    /// Returns the mismatch with the stored cluster state that requires this process to exit, if there is one.
    #[must_use]
    pub fn join_error(&self) -> Option<&ClusterJoinError> {
        self.level_error.as_ref().or_else(|| self.check_result.as_ref()?.as_ref().err())
    }

    /// Returns 1 if a load is in flight or waiting for a retry, and 0 otherwise.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        usize::from(self.reading || self.timer.is_armed())
    }

    /// Returns this node's view of the cluster slot, for status output.
    #[must_use]
    pub fn report(&self, slots: &Slots, topology: Topology, conditions: ClusterConditions) -> ClusterReport {
        // Until the replica is loaded, only the target is known.
        let target = topology.placement(self.id).map(|placement| &placement.target.voters);
        let voters = slots.membership(self.id).map(|config| &config.voters).filter(|v| !v.is_empty()).or(target);
        ClusterReport {
            leader: slots.leader(self.id).filter(|_| !slots.has_stopped(self.id)).map(|r| r.node),
            voters: voters.into_iter().flatten().map(|r| r.node).collect(),
            stored: self.stored.clone(),
            join_error: self.join_error().cloned(),
            topology,
            conditions,
        }
    }
}
