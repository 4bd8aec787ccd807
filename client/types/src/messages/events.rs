//! The events of streamed messages (http-api 5.3, 5.4).

use crate::is_zero;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;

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
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = serde_json::Value)]
    pub snapshot: Option<Cow<'a, RawValue>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub end_reason: u8,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub error: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incomplete: bool,
}

/// One row in the response of `/message/eventsync`: the last stored event of a lane.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct EventRow<'a> {
    pub msg_event_seq: u64,
    pub event_id: &'a str,
    pub event_key: &'a str,
    pub event_type: &'a str,
    pub visibility: &'a str,
    pub occurred_at: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub incomplete: bool,
    /// The accumulated content of the lane. If it has none, an object with `status`, `end_reason` and `error`.
    #[schema(value_type = serde_json::Value)]
    pub payload: EventRowPayload<'a>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum EventRowPayload<'a> {
    Snapshot(&'a RawValue),
    State { status: &'static str, end_reason: u8, error: &'a str },
}
