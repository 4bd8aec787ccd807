//! [`ChangeError`], the reasons for rejecting a change of the cluster.

use super::{Blocker, RetiredStore};
use crate::limits;
use alloc::string::ToString;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, SlotId};
use wukong_base::replica::Replica;

/// The reason why a [`ClusterChange`](super::ClusterChange) was rejected. Nothing has changed. The `Display` output
/// gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead the cluster slot. The value is the leader, or `None` if it is unknown.
    #[error("this node does not lead the cluster slot. Retry, and check that most nodes are running.")]
    NotController(Option<NodeId>),
    /// The node is not part of a cluster.
    #[error("this node is standalone. To grow it into a cluster, see `wukongim init --help`.")]
    Standalone,
    /// The cluster has no node with this id.
    #[error("node {0} is not a node of the cluster. Run `wukongim cluster status` to list the nodes.")]
    UnknownNode(NodeId),
    /// The cluster does not know this store.
    #[error(
        "node {node} has never had the store {store:032x}. Run `wukongim cluster nodes` to see its store.",
        node = .0.node, store = .0.store.0
    )]
    UnknownStore(Replica),
    /// The node with this id asked to join with an id, an address or a zone that is out of range.
    #[error(
        "node {0} cannot join: the node id must be from 1 to {id}, the peer address 1 to {addr} bytes long, and the \
         zone at most {zone} bytes long.",
        id = limits::NODE_ID_MAX, addr = limits::ADDR_MAX, zone = limits::ZONE_MAX
    )]
    InvalidNode(NodeId),
    /// The cluster has the maximum number of nodes.
    #[error(
        "the cluster already has the maximum of {max} nodes. Remove a node before you add another one.",
        max = limits::BOOTSTRAP_NODES_MAX
    )]
    NodeLimit,
    /// The id of the joining node belongs to this other store.
    #[error(
        "node {node} is a member of the cluster with another data directory (store {store:032x}). Start the node with \
         that directory. If the directory is lost, run `wukongim cluster replace {node} --store {store:032x}`.",
        node = .0.node, store = .0.store.0
    )]
    StoreMismatch(Replica),
    /// The joining store is retired.
    #[error(
        "this data directory (store {store:032x} of node {node}) has left the cluster and cannot return. Start the \
         node with an empty data directory.",
        node = .0.replica.node, store = .0.replica.store.0
    )]
    StoreRetired(RetiredStore),
    /// The joining store has already served as this node, so the directory that asks to join is an older copy of it.
    #[error(
        "this data directory is an older copy of the directory of node {0}. Start the node with its current \
         directory, or with an empty one."
    )]
    AlreadyMember(NodeId),
    /// The store that should be replaced is still linked.
    #[error(
        "node {0} is still running with its current data directory. Stop it before you replace it, or run \
         `wukongim cluster repair {0}` if its data is corrupt."
    )]
    StoreLinked(NodeId),
    /// The node that should be repaired is not linked.
    #[error("node {0} is unreachable. Start it, or run `wukongim cluster replace {0}` if it cannot start.")]
    RepairUnreachable(NodeId),
    /// This other node is under repair.
    #[error("node {0} is being repaired. Wait for that repair, or run `wukongim cluster repair {0} --cancel`.")]
    RepairInProgress(NodeId),
    /// The node that should be replaced or repaired is leaving.
    #[error("node {0} is being removed. To keep it, run `wukongim cluster remove {0} --cancel` first.")]
    NodeLeaving(NodeId),
    /// The removal of this node has finished.
    #[error("node {0} has already been removed. To add it again, start it with an empty data directory and --join.")]
    AlreadyRemoved(NodeId),
    /// This slot has no live quorum, or would have none after the change.
    #[error(
        "slot {0} would have no majority of running replicas. If nodes are stopped, start them and retry. A slot \
         needs at least three replicas to give up one."
    )]
    LostQuorum(SlotId),
    /// The change needs more nodes than the cluster would have.
    #[error(
        "each slot needs {needed} nodes, but the cluster would have {remaining}. Add nodes first{}.",
        if *.remaining > 0 { ", or choose a lower number with `wukongim cluster replicas`" } else { "" }
    )]
    TooFewNodes {
        /// The number of voters per slot.
        needed: usize,
        /// The number of nodes that would not be leaving.
        remaining: usize,
    },
    /// The planner could not give this slot its new voters.
    #[error(
        "slot {0} cannot move, because too few of the remaining nodes are running and have disk space. Start or add \
         a node, or free disk space."
    )]
    NoDestination(SlotId),
    /// The requested replication factor is not supported.
    #[error("a slot cannot have {0} replicas. Choose 1, 3 or 5.")]
    InvalidReplicationFactor(u8),
    /// The request lowers the replication factor and has no confirmation.
    #[error(
        "with {to} instead of {from} replicas, the cluster survives fewer failures. Confirm the change to proceed."
    )]
    NotConfirmed {
        /// The current replication factor.
        from: u8,
        /// The requested replication factor.
        to: u8,
    },
    /// The slot does not exist.
    #[error("there is no slot {slot}. Choose one from 0 to {last}, which is the cluster slot.")]
    UnknownSlot {
        /// The requested slot.
        slot: SlotId,
        /// The highest slot id.
        last: SlotId,
    },
    /// The source of a move is not a voter of the slot, or its destination is one.
    #[error(
        "slot {slot} cannot move from node {from} to node {to}. The first node must have a replica and the second one \
         must not: see `wukongim cluster status`."
    )]
    InvalidMove {
        /// The requested slot.
        slot: SlotId,
        /// The requested source.
        from: NodeId,
        /// The requested destination.
        to: NodeId,
    },
    /// This slot cannot move at present, for this reason.
    #[error("slot {0} cannot move now: {1}. Retry afterwards.")]
    MoveBlocked(SlotId, Blocker),
    /// The node that should be repaired has not finished joining.
    #[error("node {0} is still joining. Wait until it is active, or stop it and run `wukongim cluster replace {0}`.")]
    NodeJoining(NodeId),
    /// Some nodes are not known to support the next feature level.
    #[error(
        "the feature level cannot be raised to {level}. {}",
        .blockers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    )]
    UpgradeBlocked {
        /// The highest level that any node supports.
        level: u16,
        /// The nodes that prevent the upgrade.
        blockers: Vec<UpgradeBlocker>,
    },
    /// Another voter of a slot of the node that should be replaced has reported corrupt data.
    #[error(
        "node {0} may have the last intact copy of some data, because another replica is corrupt. Start it, and \
         repair the corrupt nodes. If its data is lost, add --store with its ID from `wukongim cluster nodes`."
    )]
    OthersCorrupt(NodeId),
}

/// A node that prevents an upgrade. The `Display` output gives the cause and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UpgradeBlocker {
    /// The node supports only this level.
    #[error("Node {0} supports only level {1}: restart it with the new version and without --max-feature-level.")]
    OldVersion(NodeId, u16),
    /// The node has no link to the controller, or awaits a new store.
    #[error("Node {0} is unreachable: start it with the new version, or run `wukongim cluster remove {0}`.")]
    Unreachable(NodeId),
}
