//! Builds the status report that a slot's leader provides to operators.

use super::Slots;
use crate::ctx::Ctx;
use crate::ids::{NodeId, SlotId};

pub use wukong_api::status::SlotReport;

impl Slots {
    /// Returns the replication status of `slot`, or `None` if this shard does not lead it.
    ///
    /// `moving_to` is the target of the leadership transfer in progress, if any.
    #[must_use]
    pub fn report(&self, ctx: &Ctx, slot: SlotId, moving_to: Option<NodeId>) -> Option<SlotReport> {
        let (epoch, committed) = (self.leader_epoch(slot)?, self.slots.get(&slot.0)?.group.as_ref()?.hw());
        let (me, voters) = (ctx.replica(), ctx.config.voters(slot, ctx.store));
        let behind =
            voters.iter().filter(|r| **r != me && !self.is_caught_up(ctx, slot, **r)).map(|r| r.node).collect();
        let voters = voters.iter().map(|r| r.node).collect();
        Some(SlotReport { slot, leader: me.node, epoch, committed, voters, behind, moving_to })
    }
}
