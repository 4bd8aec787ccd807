//! The state of a cluster (docs/operations/cluster.md).

use super::ClientAddresses;
use crate::clock::ClockReport;
use crate::operation::operations;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

operations! {
    /// Returns this node's view of the cluster: the nodes, the slot leaders, the replicas and the unfinished changes.
    ///
    /// The route works without a quorum, because operators need it most when quorum is lost.
    GetClusterStatus: Get "/cluster/status" (()) -> ClusterStatus {
        access: BackendOnly,
    }
}

#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClusterStatus {
    /// Empty on a standalone node.
    pub cluster_id: String,
    /// The node that responds.
    pub node_id: u64,
    /// True if all nodes are ready, all slots have a leader, all replicas are in sync, and `changes` and `moves` are
    /// empty.
    pub healthy: bool,
    /// The active feature level. `/cluster/upgrade` raises it.
    pub feature_level: u16,
    /// Increases with each change of the nodes or of the placement of the slots.
    pub topology_version: u64,
    /// The number of replicas that each slot should have.
    pub replication_factor: u8,
    /// The number of further nodes that may fail now without an outage. Null if a slot has no majority of running
    /// replicas.
    #[schema(required)]
    pub failures_survived: Option<usize>,
    /// The number of slots that have no reachable leader, or a voter that is not known to have all data.
    pub slots_under_replicated: usize,
    /// True if a node that responds has a transitional setting, or another settings revision than the stored one. An
    /// unfinished change does not affect `healthy`.
    pub settings_change_unfinished: bool,
    /// Weaknesses such as too few zones or differing settings, each with its remedy. They do not affect `healthy`.
    pub warnings: Vec<String>,
    #[serde(flatten)]
    pub progress: ChangeProgress,
    pub nodes: Vec<NodeStatus>,
    pub slots: Vec<SlotLeader>,
    /// Absent on a standalone node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub cluster_slot: Option<ClusterSlot>,
}

#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeStatus {
    pub id: u64,
    /// `ready`, `impaired` (serving, because too few other nodes are healthy), `not ready` or `unreachable`.
    pub state: String,
    /// `active`, `joining`, `leaving`, `repairing` or `awaiting_store` (being replaced, and not started again yet).
    pub membership: String,
    /// The node's failure domain. Empty if it has none.
    pub zone: String,
    /// The ID of the node's data directory. Empty on a standalone node and while the node awaits a store.
    pub store_id: String,
    /// The address for other nodes. Empty on a standalone node.
    pub peer_addr: String,
    pub slots_led: usize,
    /// The reason why the node is impaired, not ready or unreachable.
    pub error: String,
    #[serde(flatten)]
    pub replication: NodeReplication,
    #[serde(flatten)]
    pub details: Option<NodeDetails>,
}

/// The fields of a node that has responded.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeDetails {
    #[serde(flatten)]
    pub addresses: ClientAddresses,
    pub intranet_tcp_addr: String,
    pub api_addr: String,
    pub version: String,
    pub uptime: String,
    pub connections: u64,
    pub clock: ClockReport,
    /// The value of `cluster.settingsRevision` that the node runs.
    pub settings_revision: u64,
    /// The keys of the settings that only a rolling change needs, such as `cluster.acceptedSecret`, if they are set.
    pub transitional_settings: Vec<String>,
    /// The highest feature level that the node supports.
    pub supported_feature_level: u16,
}

/// The replication state of one node.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeReplication {
    /// The number of slots in which the node is a voter. Slots without a reachable leader are not counted.
    pub replicas: usize,
    /// The number of these replicas that have all data.
    pub replicas_in_sync: usize,
    /// The idle channels that have been copied for the replicas that are new or still catching up.
    pub channels_copied: u64,
    /// The bytes that have been copied for the replicas that are new or still catching up.
    pub bytes_copied: u64,
    /// True if every slot keeps a majority of ready, in-sync replicas without this node.
    pub can_stop: bool,
    /// The reason why the node must not be stopped now. Empty if `can_stop` is true.
    pub stop_blocker: String,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SlotLeader {
    pub id: usize,
    /// 0 if the slot has no leader.
    pub leader_id: u64,
}

/// The status of the Raft group that stores the cluster state.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClusterSlot {
    /// 0 if the leader is unknown.
    pub leader_id: u16,
    pub voters: Vec<u16>,
    /// Null if this node has not applied a state yet.
    #[schema(required)]
    pub stored: Option<StoredClusterState>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct StoredClusterState {
    /// The nodes that bootstrapped the cluster. The current nodes are in `nodes`.
    pub members: Vec<ClusterMember>,
    pub feature_level: u16,
    pub settings_revision: u64,
    /// The settings that must be equal on all nodes.
    pub settings: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClusterMember {
    pub id: u16,
    pub peer_addr: String,
}

/// The unfinished work of a cluster.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChangeProgress {
    /// True if the planner starts no moves.
    pub paused: bool,
    /// The unfinished changes, other than `moves`.
    pub changes: Vec<UnfinishedChange>,
    /// The moves in progress.
    pub moves: Vec<SlotMoveStatus>,
    /// The number of moves, started or not, that can be completed with the nodes that are running now.
    pub moves_left: usize,
    /// True if corrupt data blocks a change or a move until an operator acts. Its `waits_for` names the procedure.
    pub needs_operator: bool,
}

impl ChangeProgress {
    /// Returns whether no change and no move is left.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.changes.is_empty() && self.moves.is_empty()
    }
}

/// An unfinished change, other than a move that has started.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UnfinishedChange {
    /// `join`, `remove`, `repair`, `replace`, `delete` (of replicas that have moved away), `queued_moves` or `balance`.
    pub kind: String,
    /// The node that the change is about. 0 for `queued_moves` and `balance`.
    pub node_id: u16,
    /// For `queued_moves`, the slots that must move. Otherwise empty.
    pub slots: Vec<u16>,
    /// The change, in English.
    pub description: String,
    /// The reason why the change cannot take its next step. Empty if there is none.
    pub waits_for: String,
}

/// A slot whose replicas are moving.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SlotMoveStatus {
    /// The slot number. 64 is the cluster slot.
    pub slot: u16,
    /// The voters before the move.
    pub from: Vec<u16>,
    /// The voters after the move. They equal `from` if a node gets a new store, or if only the learners change.
    pub to: Vec<u16>,
    /// `configuring`, `copying`, `transferring` (the leadership) or `verifying` (that the new voters have all data).
    pub stage: String,
    /// The idle channels that have been copied for the replicas that are not in sync yet.
    pub channels_copied: u64,
    /// The bytes that have been copied for the replicas that are not in sync yet.
    pub bytes_copied: u64,
    /// True if the move waits for a node that makes no progress, or for a leader.
    pub blocked: bool,
    /// The nodes or the condition that the move waits for. Empty if there are none.
    pub waits_for: String,
}
