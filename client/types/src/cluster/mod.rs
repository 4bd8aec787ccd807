//! The addresses of the nodes (http-api 10), and leadership transfers (docs/operations/cluster.md).

pub mod changes;
pub mod compat;
pub mod status;
pub mod upgrade;

use crate::input::Uids;
use crate::operation::operations;
use crate::{Array, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the addresses that a client should connect to.
    GetRoute: Get "/route" (UserRouteQuery) -> ClientAddresses {
        access: BackendOnly,
    }

    /// Groups a list of uids by the addresses that they should connect to.
    GetRoutes: Post "/route/batch" (Uids) -> Array<RouteGroup> {
        access: BackendOnly,
        query: RouteQuery,
        example: r#"["ann"]"#,
    }

    /// Transfers the leadership of a slot to another node.
    TransferSlot: Post "/cluster/transfer" (TransferSlotRequest) -> Status {
        access: BackendOnly,
        example: r#"{"slot":17,"node_id":1001}"#,
    }
}

/// The addresses at which clients connect to a node.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClientAddresses {
    /// The address for TCP clients, as `host:port`.
    pub tcp_addr: String,
    /// The URL for WebSocket clients.
    pub ws_addr: String,
    /// The URL for WebSocket clients that use TLS. Empty if the node has none.
    pub wss_addr: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TransferSlotRequest {
    /// The slot number, from 0 to 63.
    #[schema(required, maximum = 63)]
    pub slot: Option<u64>,
    /// The ID of the new leader. The node must have a replica of the slot.
    #[schema(minimum = 1, maximum = 65535)]
    pub node_id: u64,
}

/// Users who should connect to the same addresses.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RouteGroup {
    #[serde(flatten)]
    pub addresses: ClientAddresses,
    pub uids: Vec<String>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RouteQuery {
    /// 1: return the TCP address for the internal network.
    pub intranet: u8,
    /// Return the addresses of this node. The names `nodeId` and `nodeID` are also accepted.
    #[schema(minimum = 1)]
    pub node_id: Option<u64>,
    #[serde(rename = "nodeId")]
    #[schema(ignore)]
    pub node_id_camel: Option<u64>,
    #[serde(rename = "nodeID")]
    #[schema(ignore)]
    pub node_id_upper: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserRouteQuery {
    /// In a cluster, return the addresses of the best node for this user.
    pub uid: String,
    #[serde(rename = "..route")]
    pub route: RouteQuery,
}
