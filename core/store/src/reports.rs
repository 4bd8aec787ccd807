//! The rows of the reports that users make about messages and other users (docs/guide/reports.md).
//!
//! A report is stored in the slot of its reporter, so that one command checks the quota and stores the report.

use crate::rows::codec::{message, row};
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// Maximum number of one user's reports that are open or younger than [`REPORT_QUOTA_MS`]. All replicas must agree on
/// it, so a change needs a new command type.
pub const REPORTS_PER_USER: usize = 20;
/// The age in milliseconds up to which a resolved report still counts toward the quota.
pub const REPORT_QUOTA_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of bytes of a payload that a report keeps.
pub const EVIDENCE_BYTES_MAX: usize = 16 * 1024;

/// The id of a report. Ids are ordered by age. The text form is `<created_ms>-<slot>-<index>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReportId {
    /// The time of the report, in milliseconds of the steady clock.
    pub created_ms: u64,
    /// The slot of the reporter.
    pub slot: SlotId,
    /// The index of the slot log entry that has stored the report. It is never 0.
    pub index: u64,
}

message!(ReportId { 1 created_ms, 2 slot, 3 index });

impl ReportId {
    /// Parses the text form. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (created_ms, rest) = text.split_once('-')?;
        let (slot, index) = rest.split_once('-')?;
        Some(Self {
            created_ms: created_ms.parse().ok()?,
            slot: SlotId(slot.parse().ok()?),
            index: index.parse().ok()?,
        })
    }
}

impl fmt::Display for ReportId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.created_ms, self.slot.0, self.index)
    }
}

/// Identifies a reported message, which may no longer exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedMessage {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The id of the message.
    pub message_id: i64,
    /// The seq of the message.
    pub seq: u64,
}

message!(ReportedMessage { 1 channel, 2 message_id, 3 seq });

/// The users and the message that a report names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportHeader {
    /// The user who has made the report.
    pub reporter: Text,
    /// The reported user, or the sender of the reported message.
    pub reported: Text,
    /// The reported message, or `None` in a report about a user.
    pub message: Option<ReportedMessage>,
}

message!(ReportHeader { 1 reporter, 2 reported, 3 message });

/// An open report. Resolving it removes the row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The users and the message.
    pub header: ReportHeader,
    /// The reporter's text. It may be empty.
    pub reason: Text,
    /// The first [`EVIDENCE_BYTES_MAX`] bytes of the payload that the message had at the time of the report.
    pub evidence: Bytes,
    /// The size of that whole payload in bytes.
    pub payload_bytes: u64,
}

row!(Report { 1 header, 2 reason, 3 evidence, 4 payload_bytes });

/// A new report, as delivered to `Reports` feeds. It has no text, because an erasure does not change hook tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportEvent {
    /// The id of the report.
    pub id: ReportId,
    /// The users and the message.
    pub header: ReportHeader,
}

message!(ReportEvent { 1 id, 2 header });

impl ReportEvent {
    /// Returns the size of the uids and of the channel id in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let ReportHeader { reporter, reported, message } = &self.header;
        reporter.len() + reported.len() + message.as_ref().map_or(0, |message| message.channel.id.len())
    }
}

/// The reports that count toward one user's quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportQuota {
    /// The id of each report, and the hash of the message or the user that it is about. The user's next report removes
    /// the entries that no longer count.
    pub reports: Vec<(ReportId, [u8; 16])>,
}

row!(ReportQuota { 1 reports });

impl ReportQuota {
    /// Returns whether a report about the message or the user with this hash is listed.
    #[must_use]
    pub fn contains(&self, target: [u8; 16]) -> bool {
        self.reports.iter().any(|(_, other)| *other == target)
    }

    /// Returns whether the user can make no further report.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.reports.len() >= REPORTS_PER_USER
    }
}
