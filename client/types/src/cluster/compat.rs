//! Nodes and slots in the format of upstream WuKongIM (http-api 16.1, 16.3).

use crate::Status;
use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Lists the nodes in the format of upstream WuKongIM. `/cluster/status` has more details.
    ListNodes: Get "/cluster/nodes" (()) -> UpstreamNodeList {
        access: BackendOnly,
    }

    /// Returns the same list as `/cluster/nodes`.
    ListSimpleNodes: Get "/cluster/simpleNodes" (()) -> UpstreamNodeList {
        access: BackendOnly,
    }

    /// Returns this node's entry of `/cluster/nodes`.
    GetLocalNode: Get "/cluster/node" (()) -> UpstreamNode {
        access: BackendOnly,
    }

    /// Lists the slots in the format of upstream WuKongIM. `/cluster/slots` has more details.
    ListAllSlots: Get "/cluster/allslot" (()) -> UpstreamSlotList {
        access: BackendOnly,
    }

    /// Transfers the leadership of a slot if `migrate_to` has a replica, and otherwise moves a replica to that node.
    MigrateSlot: Post "/cluster/slots/{id}/migrate" (MigrateSlotRequest) -> Status {
        access: BackendOnly,
        path_parameter: u16,
        example: r#"{"migrate_from":1001,"migrate_to":1004}"#,
    }
}

/// A node, in the format of upstream WuKongIM.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpstreamNode {
    pub id: u16,
    /// Always 0, which means that the node can have replicas.
    pub role: u8,
    /// The address for other nodes.
    pub cluster_addr: String,
    /// Always 1.
    pub allow_vote: u8,
    /// 1 if the node leads the cluster slot or is standalone, otherwise 0.
    pub is_leader: u8,
    /// 1 if the node has responded, otherwise 0.
    pub online: u8,
    /// The address of the HTTP API. Empty unless the node is online.
    pub api_server_addr: String,
    /// Empty unless the node is online.
    pub uptime: String,
    /// Empty unless the node is online.
    pub app_version: String,
    /// The number of slots in which the node is a voter, or will be after the moves in progress.
    pub slot_count: usize,
    pub slot_leader_count: usize,
    /// The number of replicas that are moving away from the node.
    pub export_count: usize,
    /// The number of replicas that are moving to the node.
    pub import_count: usize,
    /// The `topology_version` of the node that responds.
    pub config_version: u64,
    /// 1 while the node awaits a new store, 2 while it is joining, otherwise 3.
    pub status: u8,
    /// The `membership` of `/cluster/status`.
    pub status_format: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpstreamNodeList {
    pub total: usize,
    pub data: Vec<UpstreamNode>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MigrateSlotRequest {
    /// The ID of a node that has a replica of the slot.
    #[schema(minimum = 1, maximum = 1023)]
    pub migrate_from: u64,
    /// The ID of the node that takes over.
    #[schema(minimum = 1, maximum = 1023)]
    pub migrate_to: u64,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpstreamSlotList {
    pub total: usize,
    pub data: Vec<UpstreamSlot>,
}

/// A slot, in the format of upstream WuKongIM.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpstreamSlot {
    pub id: u16,
    /// 0 if the slot has no reachable leader.
    pub leader_id: u16,
    /// The leader's epoch, or 0 without a leader.
    pub term: u64,
    /// The voters. Without a leader, the voters that the slot should have.
    pub replicas: Vec<u16>,
    /// Always 0, as in upstream.
    pub channel_count: u8,
    /// The index of the last committed entry in the slot's own log, or 0 without a leader.
    pub log_index: u64,
    /// 0 normal, 1 no leader, 2 the leadership is being transferred.
    pub status: u8,
    /// The status as text.
    pub status_format: String,
}
