//! Reports about messages and users (http-api 4.18).

use crate::input::{MessageIdParam, Required};
use crate::operation::operations;
use crate::subject::LoginParam;
use crate::{ChannelParam, Paged, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Reports a message that the user can read. A repeated request changes nothing.
    ReportMessage: Post "/message/report" (ReportMessageRequest) -> Status {
        access: UsersWith(Reports, Fixed),
        /// The user who makes the report.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","channel_id":"group1","channel_type":2,"message_id":"17834455","reason":"Ad"}"#,
    }

    /// Reports a user. A repeated request changes nothing.
    ReportUser: Post "/user/report" (ReportUserRequest) -> Status {
        access: UsersWith(Reports, Fixed),
        /// The user who makes the report.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","reported_uid":"ann","reason":"Pretends to be the support team"}"#,
    }

    /// Lists the open reports, oldest first.
    ListReports: Get "/reports" (ReportsQuery) -> Paged<Report> {
        access: BackendOnly,
        example: "limit=20",
    }

    /// Returns one open report.
    GetReport: Get "/report" (ReportIdParam) -> Report {
        access: BackendOnly,
        example: "id=1790000000000-0-3456",
    }

    /// Removes a report with its copy of the message. A repeated request changes nothing.
    ResolveReport: Post "/report/resolve" (ReportIdParam) -> Status {
        access: BackendOnly,
        example: r#"{"id":"1790000000000-0-3456"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportMessageRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// The text for the moderators, at most 1,024 bytes.
    pub reason: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportUserRequest {
    /// The uid of the reported user.
    pub reported_uid: Required,
    /// The text for the moderators, at most 1,024 bytes.
    pub reason: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportsQuery {
    /// The page size. Default: 20, maximum: 50.
    pub limit: usize,
    /// The `next` value of the previous page.
    pub after: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportIdParam {
    /// The ID of the report.
    pub id: Required,
}

/// The fields of a report that the webhook event `report.created` also has.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportSummary {
    /// The ID of the report.
    pub id: String,
    /// The time of the report, in Unix milliseconds.
    pub created_at_ms: u64,
    /// The user who has made the report.
    pub reporter_uid: String,
    /// The reported user, or the sender of the reported message.
    pub reported_uid: String,
    /// The reported message, which may no longer exist. Omitted in a report about a user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<ReportedMessage>,
}

/// Identifies a reported message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportedMessage {
    /// The channel ID in stored form, such as `bob@ann` for a person channel.
    pub channel_id: String,
    pub channel_type: u8,
    pub message_idstr: String,
    pub message_seq: u64,
}

/// An open report.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Report {
    #[serde(flatten)]
    pub summary: ReportSummary,
    /// The reporter's text. It may be empty.
    pub reason: String,
    /// The first 16 KiB of the payload that the message had at the time of the report, in Base64. Empty in a report
    /// about a user.
    pub payload: String,
    /// The size of that whole payload in bytes.
    pub payload_bytes: u64,
}
