//! The cluster's slot (cluster-and-raft 4.22). Whoever begins to lead it proposes what its node was started with, and every node judges
//! itself by its own replica: at its start, and after each change.

use super::boot::unless_transient_error;
use super::{SlotWaiter, Slots};
use crate::bootstrap::ClusterJoinError;
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::limits;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::store::cluster::ClusterState;
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

pub use wukong_api::status::ClusterReport;

/// See the module. Only at the shard of that slot.
#[derive(Clone, Debug)]
pub struct ClusterSlot {
    id: SlotId,
    local: ClusterState,
    stored: Option<ClusterState>,
    /// Of [`ClusterState::check`]; none before the first read.
    check_result: Option<Result<bool, ClusterJoinError>>,
    reading: bool,
    /// The row changed since the read under way began.
    needs_reread: bool,
    timer_at: Instant,
}

impl ClusterSlot {
    /// None: it is not at this shard.
    pub fn boot(ctx: &mut Ctx) -> Option<Self> {
        let (id, local) = (ctx.config.cluster_slot().filter(|id| ctx.config.hosts(*id))?, ctx.config.state.clone()?);
        let mut slot = Self {
            id,
            local,
            stored: None,
            check_result: None,
            reading: false,
            needs_reread: false,
            timer_at: Instant::NEVER,
        };
        slot.read(ctx);
        Some(slot)
    }

    #[must_use]
    pub const fn id(&self) -> SlotId {
        self.id
    }

    /// Also when nothing will change: without entries the log would never be compacted, and the marks of its epochs would pile up.
    pub fn on_leadership_won(&self, ctx: &mut Ctx, slots: &mut Slots) {
        let mut local = Box::new(self.local.clone());
        if ctx.mutant(Mutant::NewLeaderOverwritesSettings) && self.stored.is_some() {
            local.revision += 1;
        }
        // It is refused only if the slot is lost again, and then the next leader proposes.
        slots.propose(ctx, self.id, Command::Cluster(local), SlotWaiter::NoWaiter);
    }

    /// The row may have changed.
    pub fn read(&mut self, ctx: &mut Ctx) {
        self.needs_reread = core::mem::replace(&mut self.reading, true);
        if !self.needs_reread {
            let key = keys::singleton(self.id, keys::table::CLUSTER);
            ctx.load(LoadWaiter::Cluster, [Query::Get { family: Family::Meta, key }]);
        }
    }

    /// `None` = the store could not read.
    pub fn on_row(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.reading = false;
        if self.needs_reread {
            return self.read(ctx);
        }
        match unless_transient_error(results).map(|mut results| QueryResult::decode_row(results.pop())) {
            None => ctx.arm(Timer::Cluster, &mut self.timer_at, ctx.now.mono + limits::READ_RETRY_INTERVAL),
            Some(Ok(stored)) => {
                self.check_result = Some(stored.as_ref().map_or(Ok(false), |stored| self.local.check(stored)));
                self.stored = stored;
            }
            Some(Err(CorruptRow)) => {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
                self.check_result = Some(Ok(true));
            }
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.read(ctx);
    }

    /// Whether the node may serve. A damaged replica does not keep it from that: it is linked only with nodes that have its settings.
    #[must_use]
    pub fn is_admitted(&self, slots: &Slots) -> bool {
        matches!(self.check_result, Some(Ok(is_match)) if is_match || slots.has_stopped(self.id))
    }

    /// Why the process has to end.
    #[must_use]
    pub fn join_error(&self) -> Option<&ClusterJoinError> {
        self.check_result.as_ref()?.as_ref().err()
    }

    #[must_use]
    pub fn in_flight(&self) -> usize {
        usize::from(self.reading || self.timer_at != Instant::NEVER)
    }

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
