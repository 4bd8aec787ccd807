//! API requests that manage the cluster.

use super::spec::{CheckResult, NO_MESSAGES, Properties, RequestSpec, Target};
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, SlotId};

/// Transfers the leadership of a slot.
///
/// After a successful response, the target node leads the slot. Automatic rebalancing does not move the slot for as
/// long as that node remains its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferSlot {
    /// The slot to transfer.
    pub slot: SlotId,
    /// The node that becomes the leader.
    pub to: NodeId,
}

impl RequestSpec for TransferSlot {
    type Response = ();

    fn properties(&self) -> Properties<'_> {
        Properties::read_slot(Target::Slot(self.slot), NO_MESSAGES)
    }

    fn check(&self) -> CheckResult {
        // The call compares both fields with the configuration of the cluster.
        Ok(())
    }
}
