//! The cluster's slot (cluster-and-raft 4.22). Whoever begins to lead it proposes what its node was started with, and every node judges
//! itself by its own replica: at its start, and after each change.

use super::boot::readable;
use super::{Slots, Waiter};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::founding::Unfit;
use crate::ids::SlotId;
use crate::limits;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::store::cluster::ClusterState;
use crate::store::rows::Damaged;
use crate::store::{Family, Found, Query, keys};
use crate::tables::Command;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

pub use wukong_api::status::ClusterReport;

/// See the module. Only at the shard of that slot.
#[derive(Clone, Debug)]
pub struct ClusterSlot {
    id: SlotId,
    own: ClusterState,
    stored: Option<ClusterState>,
    /// Of [`ClusterState::check`]; none before the first read.
    verdict: Option<Result<bool, Unfit>>,
    reading: bool,
    /// The row changed since the read under way began.
    again: bool,
    timer_at: Instant,
}

impl ClusterSlot {
    /// None: it is not at this shard.
    pub fn boot(ctx: &mut Ctx) -> Option<Self> {
        let (id, own) = (ctx.config.cluster_slot().filter(|id| ctx.config.hosts(*id))?, ctx.config.state.clone()?);
        let mut slot =
            Self { id, own, stored: None, verdict: None, reading: false, again: false, timer_at: Instant::NEVER };
        slot.read(ctx);
        Some(slot)
    }

    #[must_use]
    pub const fn id(&self) -> SlotId {
        self.id
    }

    /// Also when nothing will change: without entries the log would never be compacted, and the marks of its epochs would pile up.
    pub fn on_won(&self, ctx: &mut Ctx, slots: &mut Slots) {
        let mut own = Box::new(self.own.clone());
        if ctx.mutant(Mutant::RevisedByNextLeader) && self.stored.is_some() {
            own.revision += 1;
        }
        // It is refused only if the slot is lost again, and then the next leader proposes.
        slots.propose(ctx, self.id, Command::Cluster(own), Waiter::Nobody);
    }

    /// The row may have changed.
    pub fn read(&mut self, ctx: &mut Ctx) {
        self.again = core::mem::replace(&mut self.reading, true);
        if !self.again {
            let key = keys::single(self.id, keys::table::CLUSTER);
            ctx.load(LoadWaiter::Cluster, [Query::Get { family: Family::Meta, key }]);
        }
    }

    /// `None` = the store could not read.
    pub fn on_row(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) {
        self.reading = false;
        if self.again {
            return self.read(ctx);
        }
        match readable(found).map(|mut found| Found::decoded(found.pop())) {
            None => ctx.arm(Timer::Cluster, &mut self.timer_at, ctx.now.mono + limits::READ_RETRY),
            Some(Ok(stored)) => {
                self.verdict = Some(stored.as_ref().map_or(Ok(false), |stored| self.own.check(stored)));
                self.stored = stored;
            }
            Some(Err(Damaged)) => {
                ctx.note(Note::StoreFailed { fault: StoreFault::Corrupt });
                self.verdict = Some(Ok(true));
            }
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.read(ctx);
    }

    /// Whether the node may serve. A damaged replica does not keep it from that: it is linked only with nodes that have its settings.
    #[must_use]
    pub fn admits(&self, slots: &Slots) -> bool {
        matches!(self.verdict, Some(Ok(fits)) if fits || slots.has_stopped(self.id))
    }

    /// Why the process has to end.
    #[must_use]
    pub fn unfit(&self) -> Option<&Unfit> {
        self.verdict.as_ref()?.as_ref().err()
    }

    #[must_use]
    pub fn under_way(&self) -> usize {
        usize::from(self.reading || self.timer_at != Instant::NEVER)
    }

    #[must_use]
    pub fn report(&self, ctx: &Ctx, slots: &Slots) -> ClusterReport {
        ClusterReport {
            leader: slots.leader(self.id).filter(|_| !slots.has_stopped(self.id)).map(|r| r.node),
            voters: ctx.config.voters(self.id, ctx.store).iter().map(|r| r.node).collect(),
            stored: self.stored.clone(),
            unfit: self.unfit().cloned(),
        }
    }
}
