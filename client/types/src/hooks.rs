//! The requests and responses of the `/hooks` routes.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HookStatus {
    pub feeds: Vec<FeedStatus>,
    pub interceptors: Vec<InterceptorStatus>,
    /// Warnings about nodes that are not included in the counts or that lack a receiver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The delivery of one type of events to one receiver.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FeedStatus {
    /// The name of the receiver, such as a webhook or a plugin.
    pub receiver: String,
    /// The event type, such as `msg.notify`.
    pub event: String,
    /// The number of events that are pending delivery.
    pub waiting: u64,
    /// True if more events may be pending on disk.
    pub more: bool,
    pub calls: u64,
    pub failed_calls: u64,
    /// The number of events that the receiver accepted.
    pub accepted: u64,
    /// The number of events that became dead letters.
    pub dead: u64,
    /// The number of events that were abandoned without a dead letter.
    pub lost: u64,
    /// The error of the last call. Empty if the call succeeded.
    pub error: String,
}

/// A hook that allows or denies requests, with the number of requests for each outcome.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InterceptorStatus {
    /// The name of the receiver, such as a webhook or a plugin.
    pub receiver: String,
    /// True if the circuit breaker is open. The interceptor is then called only occasionally.
    pub breaker_open: bool,
    pub allowed: u64,
    pub denied: u64,
    pub unanswered: u64,
    /// The error of the last call. Empty if the call succeeded.
    pub error: String,
}

/// Hook events that could not be delivered.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLetterSummary {
    /// The ID of the dead letter, such as `12-3456-0`.
    pub id: String,
    /// The name of the receiver, such as a webhook or a plugin.
    pub receiver: String,
    /// The event type, such as `msg.notify`.
    pub event: String,
    pub subject: DeadLetterSubject,
    /// The number of events.
    pub count: u64,
    /// The reason why delivery was abandoned: `rejected`, `max_retry_age` or `unreadable`.
    pub cause: String,
    /// The time at which the dead letter was created, in RFC 3339 format.
    pub at: String,
    /// The error of the last attempt.
    pub error: String,
}

/// The subject of undelivered events. Channel IDs are in stored form.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(untagged)]
pub enum DeadLetterSubject {
    /// A range of a channel's messages.
    Log { channel_id: String, channel_type: u8, first_seq: u64, last_seq: u64 },
    /// The online status of a user.
    Status { uid: String },
    /// A streamed message.
    Stream { channel_id: String, channel_type: u8, client_msg_no: String },
    /// A change of a group's members.
    Members { channel_id: String, channel_type: u8, version: u64 },
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLetterCount {
    /// Always 200.
    pub status: u16,
    /// The number of dead letters that were retried or dropped.
    pub count: usize,
    /// The cursor to pass as `after` in the next request. Empty if there are no more dead letters.
    pub next: String,
}

/// Selects dead letters. Unknown fields are rejected, because `all` would otherwise ignore a misspelled filter.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLetterSelection {
    /// The ID of one dead letter. Needed without `all`.
    pub id: String,
    /// Select all dead letters, up to 10,000 per request. Needed without `id`.
    pub all: bool,
    /// The `next` value of the previous response. Used with `all`.
    pub after: String,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLetterDetails {
    #[serde(flatten)]
    pub summary: DeadLetterSummary,
    /// For each event that can still be read, the body of a webhook call that contains only this event.
    pub bodies: Vec<serde_json::Value>,
}
