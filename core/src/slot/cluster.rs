//! The cluster slot, an extra slot that replicates the [`ClusterState`]: the cluster's identity, shared settings and
//! feature level (cluster-and-raft 4.22).
//!
//! Each new leader of this slot proposes the cluster state that its node was started with. Every node validates its own
//! configuration against the state in its replica of the slot, at startup and after each change.

use super::boot::unless_transient_error;
use super::limits;
use super::{SlotLoad, SlotTimer, SlotWaiter, Slots};
use crate::bootstrap::ClusterJoinError;
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::observation::Observation;
use crate::router::Router;
use crate::store::cluster::ClusterState;
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use alloc::boxed::Box;
use alloc::vec::Vec;

pub use wukong_api::status::ClusterReport;

/// Validates this node's configuration against the replicated cluster state. It exists only on the shard that hosts the
/// cluster slot.
#[derive(Clone, Debug)]
pub struct ClusterSlot {
    id: SlotId,
    /// The cluster state from this node's configuration.
    local: ClusterState,
    /// The cluster state stored in this node's replica of the slot, or `None` if none has been loaded.
    stored: Option<ClusterState>,
    /// The result of [`ClusterState::check`], or `None` before the first load completes. `Ok(true)` means that the node
    /// may serve. `Ok(false)` means that it must wait, because no state is stored yet or the stored settings are older
    /// than its own.
    check_result: Option<Result<bool, ClusterJoinError>>,
    /// Whether a load of the stored state is in flight.
    reading: bool,
    /// Whether the stored state may have changed after the current load started.
    needs_reread: bool,
    timer: TimerState,
}

impl ClusterSlot {
    /// Starts to load the stored cluster state. Returns `None` if this shard does not host a cluster slot.
    pub fn boot(ctx: &mut Ctx) -> Option<Self> {
        let (id, local) = (ctx.config.cluster_slot().filter(|id| ctx.config.hosts(*id))?, ctx.config.state.clone()?);
        let mut slot = Self {
            id,
            local,
            stored: None,
            check_result: None,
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

    /// Proposes this node's cluster state.
    ///
    /// The state is proposed even if it is unchanged. Each election adds an epoch marker to the log, and only
    /// compaction removes those markers. Compaction is triggered by the number of entries, so without new entries the
    /// markers would accumulate without limit.
    pub fn on_leadership_won(&self, ctx: &mut Router, slots: &mut Slots) {
        let local = Box::new(self.local.clone());
        // The proposal fails only if leadership is lost again. The next leader then makes its own proposal.
        slots.propose(ctx, self.id, Command::Cluster(local), SlotWaiter::NoWaiter);
    }

    /// Reloads the stored cluster state after a possible change. If a load is in flight, the reload follows it.
    pub fn read(&mut self, ctx: &mut Ctx) {
        self.needs_reread = core::mem::replace(&mut self.reading, true);
        if !self.needs_reread {
            let key = keys::singleton(self.id, keys::table::CLUSTER);
            ctx.load(SlotLoad::Cluster, [Query::Get { family: Family::Meta, key }]);
        }
    }

    /// Validates this node against the loaded state. `results` is `None` if the load failed, in which case the load is
    /// retried.
    pub fn on_row(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.reading = false;
        if self.needs_reread {
            return self.read(ctx);
        }
        match unless_transient_error(results).map(|mut results| QueryResult::decode_row(results.pop())) {
            None => ctx.arm(SlotTimer::Cluster, &mut self.timer, ctx.now.mono + limits::READ_RETRY_INTERVAL),
            Some(Ok(stored)) => {
                self.check_result = Some(stored.as_ref().map_or(Ok(false), |stored| self.local.check(stored)));
                self.stored = stored;
            }
            Some(Err(CorruptRow)) => {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
                // Admit the node despite the corrupt row. `is_admitted` explains why this is safe.
                self.check_result = Some(Ok(true));
            }
        }
    }

    /// Retries a failed load.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer.mark_fired();
        self.read(ctx);
    }

    /// Returns `true` if this node may serve requests.
    ///
    /// The node may also serve if its replica of the cluster slot is corrupt, although its configuration then cannot be
    /// validated against the stored state. This is safe because a node connects only to nodes that have the same
    /// settings.
    #[must_use]
    pub fn is_admitted(&self, slots: &Slots) -> bool {
        matches!(self.check_result, Some(Ok(is_match)) if is_match || slots.has_stopped(self.id))
    }

    /// Returns the mismatch with the stored cluster state that requires this process to exit, if there is one.
    #[must_use]
    pub fn join_error(&self) -> Option<&ClusterJoinError> {
        self.check_result.as_ref()?.as_ref().err()
    }

    /// Returns 1 if a load is in flight or waiting for a retry, and 0 otherwise.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        usize::from(self.reading || self.timer.is_armed())
    }

    /// Returns this node's view of the cluster slot, for status output.
    #[must_use]
    pub fn report(&self, ctx: &Ctx, slots: &Slots) -> ClusterReport {
        ClusterReport {
            leader: slots.leader(self.id).filter(|_| !slots.has_stopped(self.id)).map(|r| r.node),
            voters: ctx.config.voters(self.id, ctx.store).iter().map(|r| r.node).collect(),
            stored: self.stored.clone(),
            join_error: self.join_error().cloned(),
        }
    }
}
