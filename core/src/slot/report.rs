//! How a slot does, as its leader tells operators.

use super::Slots;
use crate::ctx::Ctx;
use crate::ids::{Epoch, NodeId, SlotId};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    pub slot: SlotId,
    pub leader: NodeId,
    pub epoch: Epoch,
    /// Index of the last committed entry of the slot's own log.
    pub committed: u64,
    pub voters: Vec<NodeId>,
    /// Voters that could not take the slot over: they are silent, or lack much of that log.
    pub behind: Vec<NodeId>,
    /// To whom it is being handed.
    pub moving_to: Option<NodeId>,
}

impl Slots {
    /// `None`: the slot is not led here.
    #[must_use]
    pub fn report(&self, ctx: &Ctx, slot: SlotId, moving_to: Option<NodeId>) -> Option<SlotReport> {
        let (epoch, committed) = (self.epoch_led(slot)?, self.slots.get(&slot.0)?.group.as_ref()?.hw());
        let (me, voters) = (ctx.replica(), ctx.config.voters(slot, ctx.store));
        let behind = voters.iter().filter(|r| **r != me && !self.keeps_up(ctx, slot, **r)).map(|r| r.node).collect();
        let voters = voters.iter().map(|r| r.node).collect();
        Some(SlotReport { slot, leader: me.node, epoch, committed, voters, behind, moving_to })
    }
}
