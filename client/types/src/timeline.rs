//! The recent processing steps of a message or a user (docs/operations/monitoring.md).

use crate::input::{MessageIdParam, Positive, Required};
use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the recent processing steps of a message or user from all nodes.
    ///
    /// Specify `message_id`, `client_msg_no` or `uid`.
    GetTimeline: Get "/timeline" (StepsQuery) -> TimelineResponse {
        access: BackendOnly,
        example: "client_msg_no=n1&uid=ann&limit=50",
    }

    /// Exports the timeline of a recent message as trace spans.
    ///
    /// The spans go to `trace.endpoint` if it is set, otherwise to this node's log.
    ExportTrace: Post "/trace" (TraceRequest) -> TraceResponse {
        access: BackendOnly,
        example: r#"{"client_msg_no":"n1"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct StepsQuery {
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// Return the steps of the messages with this `client_msg_no`.
    pub client_msg_no: String,
    /// Return the steps of this user. Combined with a message, omits the steps of other recipients.
    pub uid: String,
    /// The maximum number of steps. The newest steps are returned. Default: 200, maximum: 2000.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub limit: Positive,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceRequest {
    /// The `client_msg_no` of the message.
    pub client_msg_no: Required,
}

/// The completeness of the result of a timeline query.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TimelineCoverage {
    /// `true` if older matching steps were omitted because of the limit.
    pub more: bool,
    /// The time since which the timelines of all nodes are complete, in Unix milliseconds. Earlier steps may have been
    /// overwritten. `null` if a node did not respond.
    pub complete_since_ms: Option<u64>,
    /// The result of each node.
    pub nodes: Vec<NodeCoverage>,
}

/// The completeness of the timelines of one node.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeCoverage {
    /// The ID of the node.
    pub node_id: u64,
    /// The time since which the node's timelines are complete, in Unix milliseconds. `null` if the query failed.
    pub since_ms: Option<u64>,
    /// The reason why the query failed on this node. Empty if it succeeded.
    pub error: String,
}

/// The processing steps of a message or a user on all nodes.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TimelineResponse {
    /// The matching steps, oldest first.
    pub steps: Vec<TimelineRow>,
    #[serde(flatten)]
    pub coverage: TimelineCoverage,
}

/// The result of exporting the processing steps of a message as trace spans.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceResponse {
    /// The trace ID, as 32 hexadecimal digits.
    pub trace_id: String,
    /// The number of exported spans.
    pub spans: usize,
    #[serde(flatten)]
    pub coverage: TimelineCoverage,
}

/// One timeline step, in the form that `/timeline` returns.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TimelineRow {
    /// The kind of step, for example `sent`, `stored` or `pushed`.
    pub step: String,
    /// The time of the step in Unix milliseconds.
    pub at_ms: u64,
    /// The time of the step in Unix microseconds.
    pub at_us: u64,
    /// The microseconds since the SEND, or `None` if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_send_us: Option<u32>,
    /// The node that recorded the step.
    pub node_id: u64,
    /// The index of the shard that recorded the step.
    pub shard: usize,
    /// The message ID in decimal. Empty if the step has no message ID.
    pub message_idstr: String,
    /// The message's `client_msg_no`. Empty if unknown or if the step is not about a message.
    pub client_msg_no: String,
    /// The sender, recipient or connected user, depending on the kind of step. Empty if the step has no user.
    pub uid: String,
    /// Additional fields that depend on the kind of step.
    #[serde(flatten)]
    pub details: StepDetails,
}

/// The fields that only some kinds of timeline steps have.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct StepDetails {
    /// The channel, for `sent` and `stored`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel_id: Option<String>,
    /// The channel type, for `sent` and `stored`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel_type: Option<u8>,
    /// The seq of the message, for `stored`, `accepted` and `pushed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_seq: Option<u64>,
    /// The ID under which an earlier attempt stored the message, for `accepted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<String>,
    /// `true` if the RECV was sent again, for `pushed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_retry: Option<bool>,
    /// The reason code, for `refused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<u8>,
    /// The cause, for `refused`, `withheld`, `disconnected` and `login_refused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The number of offline recipients, for `offline`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The name of the hook receiver, for `hook`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
    /// The hook event, for `hook`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// `accepted`, `failed` or `abandoned`, for `hook`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The error of the call, or an empty string, for `hook`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The device level, for `connected`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_level: Option<u8>,
    /// The connection, if the step concerns one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conn_id: Option<u64>,
    /// The device ID of the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_id: Option<String>,
    /// The device flag of the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_flag: Option<u8>,
}
