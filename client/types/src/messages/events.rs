//! The events of streamed messages (http-api 5.3, 5.4).

use crate::input::{AnyJson, MessageIdParam};
use crate::operation::operations;
use crate::{ChannelParam, is_zero};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, Value, to_raw_value};
use std::borrow::Cow;

operations! {
    /// Appends an event to a message, such as streamed text, the end of a stream or an edit.
    ///
    /// The message must be stored, and must not be deleted or expired. `from_uid` or `message_id` selects it if several
    /// senders used the `client_msg_no`.
    AppendEvent: Post "/message/event" (AppendEventRequest) -> AppendEventResponse {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"client_msg_no":"n1","from_uid":"ann","event_id":"e1",
            "event_type":"stream.delta","payload":{"kind":"text","delta":"he"}}"#,
    }

    /// Returns the current state of a message's event lanes.
    SyncEvents: Post "/message/eventsync" (SyncEventsRequest) -> SyncEventsResponse<'static> {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"client_msg_no":"n1","from_uid":"ann"}"#,
    }
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncHint<'a> {
    pub client_msg_no: Cow<'a, str>,
    pub from_msg_event_seq: u64,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EventMeta<'a> {
    pub has_events: bool,
    pub completed: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub event_version: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_msg_event_seq: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub event_count: usize,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub open_event_count: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<LaneSummary<'a>>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LaneSummary<'a> {
    pub event_key: Cow<'a, str>,
    pub status: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_msg_event_seq: u64,
    #[serde(default, deserialize_with = "read_snapshot", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = serde_json::Value)]
    pub snapshot: Option<Cow<'a, RawValue>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub end_reason: u8,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub error: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incomplete: bool,
}

/// Reads a snapshot as a value, because serde cannot read raw JSON inside a flattened struct or an untagged enum.
fn read_snapshot<'a, 'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Cow<'a, RawValue>>, D::Error> {
    let snapshot = to_raw_value(&Value::deserialize(deserializer)?).map_err(D::Error::custom)?;
    Ok(Some(Cow::Owned(snapshot)))
}

/// One row in the response of `/message/eventsync`: the last stored event of a lane.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EventRow<'a> {
    pub msg_event_seq: u64,
    pub event_id: Cow<'a, str>,
    pub event_key: Cow<'a, str>,
    pub event_type: Cow<'a, str>,
    pub visibility: Cow<'a, str>,
    pub occurred_at: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incomplete: bool,
    /// The accumulated content of the lane. If it has none, an object with `status`, `end_reason` and `error`.
    #[schema(value_type = serde_json::Value)]
    pub payload: Cow<'a, RawValue>,
}

/// The message that events belong to.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EventTarget {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `client_msg_no` of the message.
    #[schema(min_length = 1)]
    pub client_msg_no: String,
    /// The uid of the message's sender.
    pub from_uid: String,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AppendEventRequest {
    #[serde(rename = "..target")]
    pub target: EventTarget,
    /// The caller's ID for the event. A request with the same ID is treated as the same event.
    #[schema(min_length = 1)]
    pub event_id: String,
    /// The event type, such as `stream.delta`, `stream.close` or `stream.snapshot`.
    #[schema(min_length = 1)]
    pub event_type: String,
    /// The lane that the event belongs to. A lane is one sequence of events within a message. Default: `main`.
    pub event_key: String,
    /// `public` or `private`. From its first private event, a lane is hidden from the channel's members.
    pub visibility: String,
    /// The time of the event, in Unix milliseconds.
    pub occurred_at: i64,
    /// The event data.
    pub payload: AnyJson,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct AppendEventResponse {
    /// Always 200.
    pub status: u16,
    pub data: AppendedEvent,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct AppendedEvent {
    pub client_msg_no: String,
    pub event_key: String,
    pub event_id: String,
    /// The seq of the event within its message.
    pub msg_event_seq: u64,
    /// The status of the lane after the event.
    pub stream_status: String,
    pub channel_id: String,
    pub channel_type: u8,
    pub from_uid: String,
    /// True if a crash has lost text of the lane. A `stream.snapshot` event with the whole text repairs the lane.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incomplete: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncEventsRequest {
    #[serde(rename = "..target")]
    pub target: EventTarget,
    /// The user for whom the lanes are read. Without it, the backend itself reads them.
    pub login_uid: String,
    /// The lane to return. Default: all lanes.
    pub event_key: String,
    /// Return only lanes that changed after this event seq.
    pub from_msg_event_seq: u64,
    /// The maximum number of lanes. Default: 200.
    #[schema(minimum = 0)]
    pub limit: i64,
    /// 1: also return private events.
    pub include_private: u8,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncEventsResponse<'a> {
    /// Always 200.
    pub status: u16,
    pub data: EventPage<'a>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct EventPage<'a> {
    pub client_msg_no: String,
    pub from_msg_event_seq: u64,
    /// The value of `from_msg_event_seq` for the next request.
    pub next_msg_event_seq: u64,
    /// 1 if more lanes follow.
    pub more: u8,
    /// The last event of each lane.
    pub events: Vec<EventRow<'a>>,
    /// The `event_key` of the request.
    pub filtered_by_event_key: String,
}
