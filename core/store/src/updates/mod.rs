//! Rows for edited and recalled messages (semantics 6.10).
//!
//! An update adds no log entry. The channel's slot stores the current content of each changed message in an
//! [`UpdateRow`], which reads apply to the [`Record`] from the log. An *update* is an edit or a recall.

mod feed;

pub use feed::{DELETED_VERSION, DeletedRun, FEED_DELETIONS_MAX, RecentDeletions};

use crate::Record;
use crate::record::payload_hash;
use crate::rows::codec::{message, row};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_proto::Setting;

/// The payload of every recalled message.
pub const RECALLED_PAYLOAD: &[u8] = br#"{"type":1006,"content":"This message was recalled."}"#;
/// Number of edits per message whose retries are recognized. A retry of an older edit has a version conflict.
pub const RECENT_EDITS_MAX: usize = 16;

/// Returns the seq in the key of an [`UpdateRow`], or `None` if the key is malformed.
#[must_use]
pub fn parse_update_seq(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(11..)?.try_into().ok()?))
}

/// Describes one version of a message. The default describes the message as it was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The number of updates up to and including this one.
    pub version: u64,
    /// The time of the update in Unix milliseconds.
    pub updated_at_ms: u64,
    /// Whether the update is a recall. No further version follows a recall.
    pub is_recalled: bool,
}

/// The identity and the precondition of an edit. A retry has the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditId {
    /// The [`payload_hash`] of the caller's `request_id`.
    pub request_hash: u64,
    /// The [`payload_hash`] of the new payload, before any interceptor changed it.
    pub payload_hash: u64,
    /// The version that the edit replaces.
    pub expected_version: u64,
}

impl EditId {
    /// Creates the identity of a request.
    #[must_use]
    pub fn new(request_id: &str, expected_version: u64, payload: &[u8]) -> Self {
        let request_hash = payload_hash(request_id.as_bytes());
        Self { request_hash, payload_hash: payload_hash(payload), expected_version }
    }
}

/// The current content of an edited or recalled message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateRow {
    /// The id of the message. The row does not apply to another message that gets the same seq after a loss of data.
    /// With 0, the row replaces no content, and holds only the `position` of a stream that has ended.
    pub message_id: i64,
    /// The current version.
    pub revision: Revision,
    /// The last edits, oldest first, each with its time in Unix milliseconds.
    pub recent_edits: Vec<(EditId, u64)>,
    /// The current payload. Empty if the message is recalled.
    pub payload: Bytes,
    /// Whether the backend has edited the message. Its sender may then not edit it.
    pub is_moderated: bool,
    /// The position in the update feed, or 0 if the row is not listed.
    pub position: u64,
}

impl UpdateRow {
    /// Checks the preconditions of `edit`, or of a recall if `edit` is `None`. Returns the earlier result if the update
    /// is a retry, and `None` if the update is new and may be applied.
    ///
    /// # Errors
    ///
    /// Fails if the edit reuses a `request_id`, the message is recalled, or it has another version than expected.
    pub fn check(&self, edit: Option<&EditId>) -> Result<Option<Revision>, ErrorCode> {
        let Some(edit) = edit else { return Ok(self.revision.is_recalled.then_some(self.revision)) };
        match self.recent_edits.iter().find(|(earlier, _)| earlier.request_hash == edit.request_hash) {
            Some(&(earlier, updated_at_ms)) if earlier == *edit => {
                let version = edit.expected_version.saturating_add(1);
                Ok(Some(Revision { version, updated_at_ms, is_recalled: false }))
            }
            Some(_) => Err(ErrorCode::IdempotencyConflict),
            None if self.revision.is_recalled => Err(ErrorCode::MessageNotUpdatable),
            None if self.revision.version != edit.expected_version => Err(ErrorCode::VersionConflict),
            None => Ok(None),
        }
    }

    /// Replaces the content of `record`, which was read from the log, with the current content.
    pub fn apply_to(&self, record: &mut Record) {
        if record.message_id != self.message_id {
            return;
        }
        let extras = Arc::make_mut(record.extras.get_or_insert_default());
        // The hash belongs to the replaced payload. A read must not depend on whether the log row is redacted yet.
        extras.revision = Some(self.revision);
        extras.sent_hash = None;
        record.payload = self.payload.clone();
        if self.revision.is_recalled {
            record.payload = Bytes::from_static(RECALLED_PAYLOAD);
            // Without this bit, neither reads nor clients look for streamed text.
            record.setting.0 &= !Setting::STREAM.0;
        }
    }
}

message!(Revision { 1 version, 2 updated_at_ms, 3 is_recalled });
message!(EditId { 1 request_hash, 2 payload_hash, 3 expected_version });
row!(UpdateRow { 1 message_id, 2 revision, 3 recent_edits, 4 payload, 5 is_moderated, 6 position });

impl Record {
    /// Returns the version that the payload belongs to, or `None` if the message is as it was sent.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        self.extras.as_ref()?.revision
    }

    /// Returns the number of updates of the message.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.revision().map_or(0, |revision| revision.version)
    }

    /// Returns `true` if the message is recalled. Its payload is then [`RECALLED_PAYLOAD`].
    #[must_use]
    pub fn is_recalled(&self) -> bool {
        self.revision().is_some_and(|revision| revision.is_recalled)
    }
}
