//! Hook events that the server has stopped retrying (docs/guide/hooks.md).

use crate::Paged;
use crate::input::Required;
use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Lists dead letters in pages. A dead letter holds hook events that could not be delivered.
    ListDeadLetters: Get "/hooks/dead_letters" (DeadLettersQuery) -> Paged<DeadLetterSummary> {
        access: BackendOnly,
        example: "limit=20",
    }

    /// Returns one dead letter with its undelivered request bodies.
    GetDeadLetter: Get "/hooks/dead_letter" (DeadLetterQuery) -> DeadLetterDetails {
        access: BackendOnly,
        example: "id=12-3456-0",
    }

    /// Retries dead letters. Their maximum retry age starts again.
    RetryDeadLetters: Post "/hooks/retry" (DeadLetterSelection) -> DeadLetterCount {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"all":true}"#,
    }

    /// Deletes dead letters. The messages themselves are not deleted.
    DropDeadLetters: Post "/hooks/drop" (DeadLetterSelection) -> DeadLetterCount {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"all":true}"#,
    }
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
    /// A new report.
    Report { report_id: String },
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLettersQuery {
    /// The page size. Default: 100, maximum: 1,000.
    pub limit: usize,
    /// The `next` value of the previous page.
    pub after: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeadLetterQuery {
    /// The ID of the dead letter, from `/hooks/dead_letters`.
    pub id: Required,
}
