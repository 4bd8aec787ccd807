//! The client connections of a node (http-api 9, 11.3).

use crate::Status;
use crate::input::LargeInteger;
use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Lists the client connections of a node.
    ListConnections: Get "/connz" (ConnzQuery) -> ConnectionPage {
        access: BackendOnly,
        example: "limit=5",
    }

    /// Notifies a client that it was kicked, and closes its connection.
    KickConnection: Post "/conn/kick" (CloseConnectionRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uid":"ann","conn_id":1}"#,
    }

    /// Closes a connection immediately.
    RemoveConnection: Post "/conn/remove" (CloseConnectionRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uid":"ann","conn_id":1}"#,
    }
}

/// A client connection. The counters named `in_*` and `out_*` count the traffic from and to the client.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Connection {
    pub id: u64,
    /// `id` as a decimal string, which JavaScript does not round.
    pub id_str: String,
    pub uid: String,
    pub ip: String,
    pub port: u16,
    /// The time of the client's last packet, in RFC 3339 format.
    pub last_activity: String,
    pub uptime: String,
    pub idle: String,
    /// The size of the output buffer.
    pub pending_bytes: usize,
    pub in_msgs: u64,
    pub out_msgs: u64,
    pub in_msg_bytes: u64,
    pub out_msg_bytes: u64,
    pub in_packets: u64,
    pub out_packets: u64,
    pub in_packet_bytes: u64,
    pub out_packet_bytes: u64,
    /// The name of the device type, such as `APP`, `WEB` or `PC`.
    pub device: String,
    pub device_id: String,
    /// The protocol version.
    pub version: u8,
    /// Always empty.
    pub proxy_type_format: String,
    /// The node that leads the user's slot, or 0 if it is unknown.
    pub leader_id: u64,
    /// The node that has the connection.
    pub node_id: u64,
}

/// Selects a page of connections.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConnzQuery {
    /// The ID of the node whose connections are listed. By default, the node that receives the request.
    pub node_id: u64,
    /// The maximum number of connections. Default: 20.
    pub limit: usize,
    /// The number of connections to skip.
    pub offset: usize,
    /// Return only connections whose uid contains this text.
    pub uid: String,
    /// 1: `uid` must match the whole uid.
    pub exact: u8,
    /// The sort key, such as `id`, `uptime` or `inMsg`. Append `Desc` for descending order.
    pub sort: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConnectionPage {
    pub connections: Vec<Connection>,
    /// The current time in RFC 3339 format.
    pub now: String,
    /// The number of all connections of the node.
    pub total: u64,
    pub offset: usize,
    pub limit: usize,
}

/// A connection. If it does not exist or belongs to another user, the request does nothing and still succeeds.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CloseConnectionRequest {
    /// The user's uid.
    pub uid: String,
    /// The connection ID: `id` or `id_str` from `/connz`.
    #[schema(required)]
    pub conn_id: Option<LargeInteger>,
    /// The ID of the node that has the connection. By default, it is derived from `conn_id`.
    pub node_id: u64,
    /// The ID of any node. It is only validated, because the request runs on the node that has the connection.
    pub op_node_id: u64,
}
