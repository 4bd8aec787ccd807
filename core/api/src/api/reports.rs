//! API requests that make, list and resolve reports (http-api 4.18).

use super::spec::{CheckResult, Validate, check_uid, invalid};
use serde::{Deserialize, Serialize};
use wukong_base::ids::{SlotId, channel};
use wukong_proto::Text;
use wukong_store::reports::ReportId;

/// Maximum size of a report's reason in bytes.
const REASON_BYTES_MAX: usize = 1024;
/// Maximum number of reports on one page.
pub const REPORT_PAGE_MAX: u32 = 50;

/// The message or the user that a report is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportTarget {
    /// A message that the reporter can read.
    Message {
        /// The channel id, in client form.
        channel_id: Text,
        /// The channel type.
        channel_type: u8,
        /// The id of the message.
        message_id: i64,
        /// The seq up to which the caller wants all messages to be hidden, in addition to the user's own floor.
        floor: u64,
    },
    /// A user.
    Account {
        /// The uid of the reported user.
        reported_uid: Text,
    },
}

/// Makes a report (`POST /message/report`, `POST /user/report`). While it counts toward the reporter's quota, a further
/// request with the same target succeeds and changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateReport {
    /// The reporter.
    pub uid: Text,
    /// The reported message or user.
    pub target: ReportTarget,
    /// The reporter's text. It may be empty.
    pub reason: Text,
}

impl Validate for CreateReport {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        if self.reason.len() > REASON_BYTES_MAX {
            return invalid("reason must be at most 1024 bytes");
        }
        match &self.target {
            ReportTarget::Message { message_id: 0, .. } => invalid("message_id is required"),
            // The call validates the channel id when it converts the id to its stored form.
            ReportTarget::Message { .. } => Ok(()),
            ReportTarget::Account { reported_uid } => channel::check_uid(reported_uid)
                .or(invalid("reported_uid must be the uid of a user: 1 to 120 bytes without @, # or &")),
        }
    }
}

/// Fails with `UserNotFound` if the directory does not know a user. This is a step of [`CreateReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequireKnownUser {
    /// The user.
    pub uid: Text,
}

impl Validate for RequireKnownUser {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Lists the open reports of one slot, oldest first (`GET /reports`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListReports {
    /// The slot.
    pub slot: SlotId,
    /// The id after which the page starts, which may belong to any slot. `None` starts with the oldest report.
    pub after: Option<ReportId>,
    /// The page size, from 1 to [`REPORT_PAGE_MAX`]. Only the last page is shorter.
    pub limit: u32,
}

impl Validate for ListReports {
    fn check(&self) -> CheckResult {
        if (1..=REPORT_PAGE_MAX).contains(&self.limit) { Ok(()) } else { invalid("limit must be from 1 to 50") }
    }
}

/// Removes a report (`POST /report/resolve`). The request also succeeds if the report is already gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveReport {
    /// The report.
    pub id: ReportId,
}

impl Validate for ResolveReport {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}
