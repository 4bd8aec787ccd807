//! A node's statistics and settings in the format of upstream WuKongIM (http-api 11).

use crate::cluster::ClientAddresses;
use crate::operation::operations;
use crate::users::connections::Connection;
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the statistics of a node.
    GetVarz: Get "/varz" (VarzQuery) -> Varz {
        access: BackendOnly,
        example: "show=conn",
    }

    /// Returns the node's settings.
    GetSettings: Get "/varz/setting" (()) -> NodeSettings {
        access: BackendOnly,
    }
}

/// The node that a request is about.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeParam {
    /// The ID of the node. By default, the node that receives the request.
    pub node_id: u64,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct VarzQuery {
    /// The ID of the node. By default, the node that receives the request.
    pub node_id: u64,
    /// `conn`: also list connections.
    pub show: String,
    /// The maximum number of connections. Default: 20.
    pub conn_limit: usize,
    /// The sort key of the connections, as in `/connz`.
    pub sort: String,
}

/// The statistics of a node. Fields of upstream WuKongIM that have no equivalent in this server are 0 or empty.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Varz {
    /// The ID of the node.
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    /// The Git commit from which the server was built.
    pub commit: String,
    pub connections: u64,
    /// The number of users who are online.
    pub user_handler_count: u64,
    pub user_handler_conn_count: u64,
    pub uptime: String,
    /// The number of threads.
    pub goroutine: u64,
    /// The resident memory in bytes.
    pub mem: u64,
    /// The CPU usage since the previous request, in percent of one CPU.
    pub cpu: f64,
    pub in_msgs: u64,
    pub out_msgs: u64,
    pub in_bytes: u64,
    pub out_bytes: u64,
    pub slow_clients: u64,
    #[serde(flatten)]
    pub addresses: ClientAddresses,
    /// The listen address of the console.
    pub manager_addr: String,
    pub manager_on: u8,
    pub manager_uid: String,
    pub manager_token_on: u8,
    pub retry_queue: u64,
    pub api_url: String,
    pub conversation_cache_count: u64,
    pub commit_date: String,
    pub tree_state: String,
    /// Present only with `show=conn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub conns: Option<Vec<Connection>>,
}

/// The fields named `*_on` are always 0. Upstream's console uses them to decide which pages to show.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeSettings {
    pub logger: LoggerSettings,
    pub prometheus_on: u8,
    pub stress_on: u8,
    /// Identifies the data directories. It is equal on all nodes, and changes if they are recreated or restored.
    pub data_id: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LoggerSettings {
    pub trace_on: u8,
    pub loki_on: u8,
}
