//! API requests that manage the cluster.

use super::spec::{CheckResult, Validate};
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, SlotId};
use wukong_store::topology::Topology;

pub use wukong_store::topology::{ChangeError, ClusterChange, SlotMove};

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

impl Validate for TransferSlot {
    fn check(&self) -> CheckResult {
        // The call compares both fields with the configuration of the cluster.
        Ok(())
    }
}

/// Changes the nodes of the cluster or the placement of its slots. Repeating a request is safe.
///
/// Only the leader of the cluster slot executes the request. The shard does not forward it, but responds with
/// [`ChangeError::NotController`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCluster {
    /// The change to make.
    pub change: ClusterChange,
    /// Whether to only check the change and compute its moves.
    pub dry_run: bool,
}

/// The response to a [`ChangeCluster`] request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeResponse {
    /// The change is committed, or would be without `dry_run`. Its moves follow in the background.
    Accepted {
        /// The topology after the change. After a dry run, it is not committed and must not be passed to a shard.
        topology: Box<Topology>,
        /// For a dry run, all moves that the planner would make, in order. Otherwise empty.
        moves: Vec<SlotMove>,
    },
    /// Nothing has changed.
    Rejected(ChangeError),
    /// The response to [`ClusterChange::Upgrade`]. Except after a dry run, all linked nodes use the new level.
    Upgraded {
        /// The feature level before the request.
        from: u16,
        /// The feature level after the request. It equals `from` if no node supports a higher level.
        to: u16,
    },
}

impl Validate for ChangeCluster {
    fn check(&self) -> CheckResult {
        // `Topology::apply_change` validates all fields.
        Ok(())
    }
}
