//! Changes of the nodes of a cluster and of the placement of its slots (docs/operations/runbook.md).

use crate::input::List;
use crate::operation::operations;
use serde::{Deserialize, Serialize};

/// The maximum number of nodes that one request removes.
pub const REMOVED_NODES_MAX: usize = 7;

operations! {
    /// Moves all replicas off some nodes, and then removes the nodes from the cluster.
    RemoveNodes: Post "/cluster/remove" (RemoveNodesRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"node_ids":[1004,1005],"dry_run":true}"#,
    }

    /// Retires the data directory of a stopped node permanently, so that the node can return with an empty one.
    ReplaceNode: Post "/cluster/replace" (ReplaceNodeRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"node_id":1002,"dry_run":true}"#,
    }

    /// Gives a running node a new copy of its data, as soon as the other replicas of its slots are in sync.
    RepairNode: Post "/cluster/repair" (RepairNodeRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"node_id":1002,"dry_run":true}"#,
    }

    /// Sets the number of replicas of each slot.
    SetReplicas: Post "/cluster/replicas" (SetReplicasRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"replicas":5,"dry_run":true}"#,
    }

    /// Moves one replica of a slot to another node. The planner then no longer moves that slot for balance.
    MoveReplica: Post "/cluster/move" (MoveReplicaRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"slot":17,"from_node_id":1002,"to_node_id":1005}"#,
    }

    /// Stops the planner from starting moves. The moves in progress finish.
    PausePlanner: Post "/cluster/pause" (PlannerRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: "{}",
    }

    /// Lets the planner start moves again.
    ResumePlanner: Post "/cluster/resume" (PlannerRequest) -> AcceptedChange {
        access: BackendOnly,
        format: StrictJson,
        example: "{}",
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RemoveNodesRequest {
    /// The IDs of the nodes, which may be running or dead.
    #[schema(value_type = Vec<u16>, min_items = 1, max_items = 7)]
    pub node_ids: List<u64, REMOVED_NODES_MAX>,
    /// Keep the nodes, if their removal has not finished yet.
    pub cancel: bool,
    /// Only check the request and list the moves.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReplaceNodeRequest {
    /// The ID of the node whose data directory is lost.
    #[schema(minimum = 1, maximum = 1023)]
    pub node_id: u64,
    /// Retire only this data directory, as `/cluster/status` names it. Default: the node's current one.
    pub store_id: String,
    /// Only check the request.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RepairNodeRequest {
    /// The ID of the node whose data is corrupt.
    #[schema(minimum = 1, maximum = 1023)]
    pub node_id: u64,
    /// Retire only this data directory, as `/cluster/status` names it. Default: the node's current one.
    pub store_id: String,
    /// Keep the data directory, if it is not retired yet.
    pub cancel: bool,
    /// Only check the request.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetReplicasRequest {
    /// The number of replicas of each slot: 1, 3 or 5.
    #[schema(minimum = 1, maximum = 5)]
    pub replicas: u8,
    /// Accept a lower number than the current one, with which the cluster survives fewer failures.
    pub confirm: bool,
    /// Only check the request and list the moves.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MoveReplicaRequest {
    /// The slot number, from 0 to 63, or 64 for the cluster slot.
    #[schema(required, maximum = 64)]
    pub slot: Option<u64>,
    /// The ID of the node that gives up its replica.
    #[schema(minimum = 1, maximum = 1023)]
    pub from_node_id: u64,
    /// The ID of the node that gets a replica.
    #[schema(minimum = 1, maximum = 1023)]
    pub to_node_id: u64,
    /// Only check the request and list the moves.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PlannerRequest {
    /// Only list the moves that the planner has left to make.
    pub dry_run: bool,
}

/// A change that is recorded, or that would be without `dry_run`.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AcceptedChange {
    /// `/cluster/status` shows the change once its `topology_version` has reached this value. 0 for a dry run.
    pub topology_version: u64,
    /// For a dry run, all moves that would follow, in order. Otherwise empty.
    pub moves: Vec<PlannedMove>,
}

/// A move that the planner would make.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PlannedMove {
    /// The slot number. 64 is the cluster slot.
    pub slot: u16,
    /// The voters before the move.
    pub from: Vec<u16>,
    /// The voters after the move.
    pub to: Vec<u16>,
}
