//! The protobuf messages of the plugin protocol (backend-integration 3.4). Fields that the server neither reads nor
//! writes are omitted.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wukong_api::store::Record;

/// The description that a plugin sends with `/plugin/start`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, prost::Message)]
pub struct PluginInfo {
    /// The plugin number, which identifies the plugin.
    #[prost(string, tag = "1")]
    pub no: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The names of the hooks that the plugin implements.
    #[prost(string, repeated, tag = "3")]
    pub methods: Vec<String>,
    #[prost(string, tag = "4")]
    pub version: String,
    /// The `Send` hooks of different plugins run in order of descending priority.
    #[prost(int32, tag = "5")]
    pub priority: i32,
    /// If `true`, the server waits for a response to each `PersistAfter` call and retries on failure.
    #[prost(bool, tag = "6")]
    pub persist_after_sync: bool,
    #[prost(message, optional, tag = "8")]
    pub config_template: Option<ConfigTemplate>,
}

/// The configuration fields that a plugin declares.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, prost::Message)]
pub struct ConfigTemplate {
    #[prost(message, repeated, tag = "1")]
    pub fields: Vec<Field>,
}

/// One configuration field. Its type is `string`, `number`, `bool` or `secret`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, prost::Message)]
pub struct Field {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub r#type: String,
    #[prost(string, tag = "3")]
    pub label: String,
}

/// The response to `/plugin/start`.
#[derive(prost::Message)]
pub struct StartupResp {
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    #[prost(bool, tag = "2")]
    pub success: bool,
    #[prost(string, tag = "4")]
    pub sandbox_dir: String,
    #[prost(bytes = "bytes", tag = "5")]
    pub config: Bytes,
}

/// The request and the response of the `Send` hook.
#[derive(prost::Message)]
pub struct SendPacket {
    #[prost(string, tag = "1")]
    pub from_uid: String,
    #[prost(string, tag = "2")]
    pub channel_id: String,
    #[prost(uint32, tag = "3")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub payload: Bytes,
    #[prost(uint32, tag = "5")]
    pub reason: u32,
    #[prost(message, optional, tag = "6")]
    pub conn: Option<Conn>,
}

/// The sender's connection in a [`SendPacket`].
#[derive(prost::Message)]
pub struct Conn {
    #[prost(string, tag = "1")]
    pub uid: String,
    #[prost(int64, tag = "2")]
    pub conn_id: i64,
    #[prost(string, tag = "3")]
    pub device_id: String,
    #[prost(uint32, tag = "4")]
    pub device_flag: u32,
    #[prost(uint32, tag = "5")]
    pub device_level: u32,
}

/// The request of the `Receive` hook: a message to a bot, which is a user that is bound to the plugin.
#[derive(prost::Message)]
pub struct RecvPacket {
    #[prost(string, tag = "1")]
    pub from_uid: String,
    #[prost(string, tag = "2")]
    pub to_uid: String,
    #[prost(string, tag = "3")]
    pub channel_id: String,
    #[prost(uint32, tag = "4")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub payload: Bytes,
}

/// A stored message.
#[derive(prost::Message)]
pub struct Message {
    #[prost(int64, tag = "1")]
    pub message_id: i64,
    #[prost(uint64, tag = "2")]
    pub message_seq: u64,
    #[prost(string, tag = "3")]
    pub client_msg_no: String,
    #[prost(string, tag = "4")]
    pub stream_no: String,
    #[prost(uint32, tag = "6")]
    pub timestamp: u32,
    #[prost(string, tag = "7")]
    pub from: String,
    #[prost(string, tag = "8")]
    pub channel_id: String,
    #[prost(uint32, tag = "9")]
    pub channel_type: u32,
    #[prost(string, tag = "10")]
    pub topic: String,
    #[prost(bytes = "bytes", tag = "11")]
    pub payload: Bytes,
}

/// The request of the `PersistAfter` hook.
#[derive(prost::Message)]
pub struct MessageBatch {
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<Message>,
}

/// An HTTP request for a plugin's `Route` hook.
#[derive(prost::Message)]
pub struct HttpRequest {
    /// The HTTP method, such as `GET`.
    #[prost(string, tag = "1")]
    pub method: String,
    /// The part of the URL path after the plugin number, starting with `/`.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The request headers. A repeated header has only its first value.
    #[prost(btree_map = "string, string", tag = "3")]
    pub headers: BTreeMap<String, String>,
    /// The query parameters. A repeated parameter has only its first value.
    #[prost(btree_map = "string, string", tag = "4")]
    pub query: BTreeMap<String, String>,
    /// The raw request body.
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// The HTTP response from a plugin's `Route` hook.
#[derive(prost::Message)]
pub struct HttpResponse {
    /// The HTTP status code. The plugin can set any value.
    #[prost(int32, tag = "1")]
    pub status: i32,
    /// The response headers, with one value per name.
    #[prost(btree_map = "string, string", tag = "2")]
    pub headers: BTreeMap<String, String>,
    /// The raw response body.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// The flags of a message that a plugin sends.
#[derive(prost::Message)]
pub struct Header {
    #[prost(bool, tag = "1")]
    pub no_persist: bool,
    #[prost(bool, tag = "2")]
    pub red_dot: bool,
    #[prost(bool, tag = "3")]
    pub sync_once: bool,
}

/// The request of `/message/send`. This type is also used for the protocol's `Stream` message (the request of
/// `/stream/open`), which has the same fields.
#[derive(prost::Message)]
pub struct SendReq {
    #[prost(message, optional, tag = "1")]
    pub header: Option<Header>,
    #[prost(string, tag = "2")]
    pub client_msg_no: String,
    #[prost(string, tag = "3")]
    pub from_uid: String,
    #[prost(string, tag = "4")]
    pub channel_id: String,
    #[prost(uint32, tag = "5")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "6")]
    pub payload: Bytes,
}

/// The response to `/message/send`. This type is also used for the protocol's `StreamWriteResp` message. Only
/// `StreamWriteResp` has the field `client_msg_no`.
#[derive(prost::Message)]
pub struct SendResp {
    #[prost(int64, tag = "1")]
    pub message_id: i64,
    #[prost(string, tag = "2")]
    pub client_msg_no: String,
}

#[derive(prost::Message)]
pub struct ChannelMessageReq {
    #[prost(string, tag = "1")]
    pub channel_id: String,
    #[prost(uint32, tag = "2")]
    pub channel_type: u32,
    #[prost(uint64, tag = "3")]
    pub start_message_seq: u64,
    #[prost(uint32, tag = "4")]
    pub limit: u32,
}

#[derive(prost::Message)]
pub struct ChannelMessageBatchReq {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<ChannelMessageReq>,
}

#[derive(prost::Message)]
pub struct ChannelMessageResp {
    #[prost(string, tag = "1")]
    pub channel_id: String,
    #[prost(uint32, tag = "2")]
    pub channel_type: u32,
    #[prost(uint64, tag = "3")]
    pub start_message_seq: u64,
    #[prost(uint32, tag = "4")]
    pub limit: u32,
    #[prost(message, repeated, tag = "5")]
    pub messages: Vec<Message>,
}

#[derive(prost::Message)]
pub struct ChannelMessageBatchResp {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<ChannelMessageResp>,
}

#[derive(prost::Message)]
pub struct ClusterConfig {
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<Node>,
    #[prost(message, repeated, tag = "2")]
    pub slots: Vec<Slot>,
}

#[derive(prost::Message)]
pub struct Node {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "3")]
    pub api_server_addr: String,
    #[prost(bool, tag = "4")]
    pub online: bool,
}

#[derive(prost::Message)]
pub struct Slot {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    #[prost(uint64, repeated, tag = "4")]
    pub replicas: Vec<u64>,
}

#[derive(prost::Message)]
pub struct Channel {
    #[prost(string, tag = "1")]
    pub channel_id: String,
    #[prost(uint32, tag = "2")]
    pub channel_type: u32,
}

/// A list of channels. This type is used for the protocol messages `ClusterChannelBelongNodeReq` and
/// `ConversationChannelResp`.
#[derive(prost::Message)]
pub struct Channels {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<Channel>,
}

/// A node and the requested channels whose slots it leads. Part of the response to `/cluster/channels/belongNode`.
#[derive(prost::Message)]
pub struct BelongNodeResp {
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub channels: Vec<Channel>,
}

#[derive(prost::Message)]
pub struct BelongNodeBatchResp {
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<BelongNodeResp>,
}

#[derive(prost::Message)]
pub struct ConversationChannelReq {
    #[prost(string, tag = "1")]
    pub uid: String,
}

#[derive(prost::Message)]
pub struct ForwardHttpReq {
    /// The plugin number of the plugin whose `Route` hook is called.
    #[prost(string, tag = "1")]
    pub plugin_no: String,
    /// The node on which the plugin is called. 0 or less means the local node.
    #[prost(int64, tag = "2")]
    pub to_node_id: i64,
    #[prost(message, optional, tag = "3")]
    pub request: Option<HttpRequest>,
}

/// The id of a stream. This type is used for the protocol messages `StreamOpenResp` and `StreamCloseReq`.
#[derive(prost::Message)]
pub struct StreamNo {
    #[prost(string, tag = "1")]
    pub stream_no: String,
}

#[derive(prost::Message)]
pub struct StreamWriteReq {
    #[prost(string, tag = "2")]
    pub stream_no: String,
    #[prost(bytes = "bytes", tag = "7")]
    pub payload: Bytes,
}

impl PluginInfo {
    /// Returns `true` if the plugin implements the hook `method`.
    #[must_use]
    pub fn has_method(&self, method: &str) -> bool {
        self.methods.iter().any(|name| name == method)
    }

    /// Returns the configuration fields that the plugin declares.
    #[must_use]
    pub fn fields(&self) -> &[Field] {
        self.config_template.as_ref().map_or(&[], |template| &template.fields)
    }
}

/// Returns `false` for a message that only some members of a group (its audience) may see. The protocol has no field
/// for the audience, so a plugin could unknowingly quote the message to the whole group or make it searchable by all
/// members.
pub fn is_visible_to_plugins(record: &Record) -> bool {
    record.audience().is_empty()
}

impl Message {
    /// Converts a stored message. Returns `None` if the message is hidden from plugins.
    pub fn from_record(channel_id: &str, channel_type: u8, record: &Record) -> Option<Self> {
        is_visible_to_plugins(record).then(|| Self {
            message_id: record.message_id,
            message_seq: record.seq,
            client_msg_no: record.client_msg_no.to_string(),
            stream_no: record.stream_no.to_string(),
            timestamp: u32::try_from(record.timestamp_ms / 1_000).unwrap_or(u32::MAX),
            from: record.from_uid.to_string(),
            channel_id: channel_id.to_owned(),
            channel_type: channel_type.into(),
            topic: record.topic.to_string(),
            payload: record.payload.clone(),
        })
    }
}
