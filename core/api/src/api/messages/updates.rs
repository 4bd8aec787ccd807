//! API requests that edit or recall a message, and that read a channel's update feed (semantics 6.10).

use crate::api::spec::{CheckResult, Validate, check_uid, invalid, is_blank};
use crate::api::{ChannelLocator, Events, total_bytes};
use crate::limits;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_proto::Text;
use wukong_store::Record;
use wukong_store::retention::SeqSet;
pub use wukong_store::tables::changes::ChangeCursor;
use wukong_store::updates::Revision;

/// Maximum length of a `request_id` in bytes.
const REQUEST_ID_MAX: usize = 128;
/// Number of changes in a page of the feed if the caller gives no limit.
const FEED_PAGE_DEFAULT: u32 = 100;
/// Maximum number of changes in a page of the feed. The JavaScript SDK rejects a longer page.
const FEED_PAGE_MAX: u32 = 200;

/// Edits or recalls a stored message (`POST /message/update` and `/message/recall`). A retry gets the first result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateMessage {
    /// The channel, and the user who must have access to the channel and the message.
    pub locator: ChannelLocator,
    /// The id of the message.
    pub message_id: i64,
    /// The change to make.
    pub change: MessageChange,
    /// The restrictions for a request that the user makes. `None` if a backend has authorized the request.
    pub author_rule: Option<AuthorRule>,
}

/// A change of a message's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageChange {
    /// Replaces the payload.
    Edit {
        /// The version that the caller has read. It is 0 for a message that was never edited.
        expected_version: u64,
        /// The content epoch in which the caller has read the message. It increases with each restore.
        expected_content_epoch: u64,
        /// The caller's id of this edit, which a retry repeats.
        request_id: Text,
        /// The new payload.
        payload: Bytes,
    },
    /// Permanently replaces the payload with a fixed one.
    Recall,
}

/// Restricts a change to the sender of the message. The sender may recall it even without access to the channel. A
/// member with a higher role may also recall it, at any time. An edit
/// must also pass the bans, the channel's policy and the interceptors, like a SEND. If these reject it, the
/// request fails with `Refusal::Reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorRule {
    /// The age of the message, in milliseconds, from which it cannot be changed. 0 allows no change.
    pub window_ms: u64,
}

impl Validate for UpdateMessage {
    fn check(&self) -> CheckResult {
        if self.author_rule.is_some() {
            check_uid(self.locator.actor.login_uid())?;
        }
        match &self.change {
            _ if self.message_id == 0 => invalid("message_id is required"),
            MessageChange::Edit { request_id, .. } if is_blank(request_id) || request_id.len() > REQUEST_ID_MAX => {
                invalid("request_id must be 1 to 128 bytes")
            }
            MessageChange::Edit { payload, .. } if payload.is_empty() || payload.len() > limits::PAYLOAD_MAX => {
                invalid("payload must be 1 byte to 700 KiB")
            }
            _ => Ok(()),
        }
    }
}

/// Charges an edit to its author's daily budget of stored bytes. Fails with `StorageQuotaExceeded`, and charges
/// nothing, if the budget is exceeded already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChargeStoredBytes {
    /// The author.
    pub uid: Text,
    /// The bytes that the edit stores.
    pub bytes: u32,
}

impl Validate for ChargeStoredBytes {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// The result of an [`UpdateMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatedMessage {
    /// The seq of the message.
    pub seq: u64,
    /// The version that the request has created.
    pub revision: Revision,
}

/// Reads the edits, recalls and deletions in a channel since a cursor (`POST /channel/messageupdates`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadUpdates {
    /// The channel, and the user for whom it is read.
    pub locator: ChannelLocator,
    /// The [`UpdatePage::next`] of the previous page, or `None` to get a first cursor.
    pub cursor: Option<ChangeCursor>,
    /// The maximum number of changes. 0 means 100, and values above 200 mean 200.
    pub limit: u32,
    /// The seq up to which the caller wants all messages to be hidden, in addition to the user's own floor.
    pub floor: u64,
}

impl ReadUpdates {
    /// Returns the maximum number of changes in the page.
    #[must_use]
    pub fn page_size(&self) -> usize {
        (if self.limit == 0 { FEED_PAGE_DEFAULT } else { self.limit.min(FEED_PAGE_MAX) }) as usize
    }

    pub(crate) fn bytes_max(&self) -> usize {
        let count = if self.cursor.is_some() { self.page_size() } else { 0 };
        let page_bytes = (count * limits::PAYLOAD_MAX).min(limits::SYNC_BYTES_MAX as usize);
        // The read holds the original payloads, and the current payloads or the streamed content.
        2 * page_bytes
    }
}

impl Validate for ReadUpdates {
    fn check(&self) -> CheckResult {
        // The call validates the locator when it converts the channel id to its stored form.
        Ok(())
    }
}

/// A page of a channel's update feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePage {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The current versions of the edited and recalled messages that the user may see. A message of version 0 is
    /// listed because its stream has ended.
    pub updates: Vec<Record>,
    /// The public lanes of the streamed messages in `updates`.
    pub events: Events,
    /// The seqs of the deleted messages. They may include seqs that an earlier page has reported.
    pub deleted: SeqSet,
    /// The seq and the id of those deleted messages that had no audience and were not deleted by a retention rule.
    pub deleted_ids: Vec<(u64, i64)>,
    /// The cursor for the next request.
    pub next: ChangeCursor,
    /// Whether further changes follow `next`.
    pub more: bool,
    /// Whether the request had no usable cursor. The page is then empty, and the reader must read its messages again.
    pub reset_required: bool,
}

impl UpdatePage {
    pub(crate) fn size(&self) -> usize {
        total_bytes(&self.updates, &self.events)
    }
}
