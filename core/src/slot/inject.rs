//! Injects rare outcomes into the slots of an instrumented shard.

use super::{SlotWaiter, Slots};
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::instrument::Site;
use crate::router::Router;
use crate::tables::Outcome;

impl Slots {
    /// May make the leader of a slot with uncommitted entries resign. The next leader usually commits them.
    pub(crate) fn inject_resignation(&mut self, ctx: &mut Router) {
        if !ctx.instruments.is_selected(Site::ResignedBeforeCommit) || self.is_sole_voter() {
            return;
        }
        let is_committing =
            |id: &SlotId| self.leads(*id) && self.group(*id).is_some_and(|group| group.hw() < group.log().end().index);
        let slot = self.slots.keys().copied().map(SlotId).find(is_committing);
        if let Some(id) = slot.filter(|id| ctx.instruments.inject(Site::ResignedBeforeCommit, *id)) {
            self.resign(ctx, id);
        }
    }
}

/// Returns the `outcome` of an applied command for `waiter`, or rarely [`Outcome::Unknown`].
#[inline]
pub(super) fn outcome_for(ctx: &mut Ctx, slot: SlotId, waiter: &SlotWaiter, outcome: Outcome) -> Outcome {
    // These waiters rely on an unknown outcome to end the leadership, which drops their state.
    let needs_outcome = matches!(waiter, SlotWaiter::Event { .. } | SlotWaiter::PresenceWatermarks { .. });
    if !needs_outcome && ctx.instruments.inject(Site::OutcomeUnknown, slot) { Outcome::Unknown } else { outcome }
}
