//! Edited, recalled and deleted messages (http-api 4.11 to 4.13).

use super::Header;
use super::events::EventMeta;
use crate::ChannelParam;
use crate::input::{Base64, MessageIdParam, Required};
use crate::operation::{PAGED, operations};
use crate::subject::{ActorParam, LoginParam};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

operations! {
    /// Replaces the payload of a stored message.
    ///
    /// The ID, the seq and the unread counts do not change. Fails with 409 `version_conflict` if the message has
    /// changed since the caller read it. After status 503, repeat the same request.
    UpdateMessage: Post "/message/update" (UpdateMessageRequest) -> UpdateMessageResponse {
        access: Users(Fixed),
        /// A user who must have access to the message, but need not be its sender. Required for a person channel.
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"message_id":"1783445566778899456",
            "expected_version":"0","expected_content_epoch":"0","request_id":"edit-1","payload":"aGVsbG8="}"#,
    }

    /// Permanently replaces the content of a stored message with a notice. A repeated request gets the same response.
    RecallMessage: Post "/message/recall" (MessageTarget) -> UpdateMessageResponse {
        access: Users(Fixed),
        /// A user who must have access to the message, but need not be its sender. Required for a person channel.
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"message_id":"1783445566778899456"}"#,
    }

    /// Returns the messages of a channel that were edited, recalled or deleted since a cursor.
    ///
    /// Get the first cursor before you read the messages, so that you miss no change.
    SyncMessageUpdates: Post "/channel/messageupdates" (MessageUpdatesRequest) -> MessageUpdatesResponse {
        access: Users(Fixed),
        /// The user for whom the changes are read. `____system` reads all changes.
        subject: LoginParam,
        maxima: PAGED,
        example: r#"{"channel_id":"group1","channel_type":2,"login_uid":"ann"}"#,
    }
}

/// The fields that only an edited or recalled message has.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RevisionFields {
    /// The number of edits and recalls of the message, as a decimal string. A missing version is 0.
    pub version: String,
    /// The time of the last edit or of the recall, in Unix milliseconds.
    pub updated_at_ms: u64,
    /// Present if the message is recalled. Its payload is then a notice with the content type 1006.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recalled: bool,
}

/// A message in the update feed. Unlike in other routes, its ID and its seq are strings, as in upstream WuKongIM v3.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageUpdate<'a> {
    pub header: Header,
    pub setting: u8,
    pub message_id: String,
    pub message_idstr: String,
    pub client_msg_no: Cow<'a, str>,
    pub message_seq: String,
    /// The sender's uid. Empty for the system user.
    pub from_uid: Cow<'a, str>,
    /// The channel ID. For a person channel, the uid of the reader's peer.
    pub channel_id: Cow<'a, str>,
    pub channel_type: u8,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub topic: Cow<'a, str>,
    pub expire: u32,
    /// The time at which the message was sent, in Unix seconds.
    pub timestamp: i32,
    /// The current payload, encoded as Base64.
    #[schema(format = Byte)]
    pub payload: String,
    #[serde(flatten)]
    pub revision: RevisionFields,
    /// 1 for a deleted message. It keeps only its ID and seq, and has the highest version and the payload of a recall.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub is_deleted: Option<u8>,
    /// The content of a streamed message's `main` lane, encoded as Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(format = Byte)]
    pub stream_data: String,
    /// 1 if the `main` lane has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub end: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub event_meta: Option<EventMeta<'a>>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageUpdatesResponse {
    /// The cursor for the next request.
    pub next_update_cursor: String,
    /// Whether further changes follow. It can be true even if this page is empty.
    pub more: bool,
    /// Whether the cursor was missing or has become invalid. Keep the new cursor, and read the cached messages again.
    pub reset_required: bool,
    /// The deleted messages.
    pub deleted: Vec<DeletedSeqs>,
    /// The current versions of the changed messages.
    pub updates: Vec<MessageUpdate<'static>>,
}

/// A range of deleted messages. Both bounds are inclusive.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeletedSeqs {
    pub from_seq: u64,
    pub to_seq: u64,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpdateMessageResponse {
    /// Always 200.
    pub status: u16,
    pub data: MessageVersion,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageVersion {
    /// The ID of the message, as a decimal string.
    pub message_id: String,
    /// A copy of `message_id`, under the name that other routes use.
    pub message_idstr: String,
    /// The seq of the message, as a decimal string.
    pub message_seq: String,
    #[serde(flatten)]
    pub revision: RevisionFields,
}

/// The message to change.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageTarget {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpdateMessageRequest {
    #[serde(rename = "..target")]
    pub target: MessageTarget,
    /// The `version` of the message that the caller has read, as a decimal string. `0` if the message had none.
    pub expected_version: Required,
    /// The `X-WK-Content-Epoch` header of the response from which the caller has read the message.
    pub expected_content_epoch: Required,
    /// A unique ID of this edit, of at most 128 bytes. A retry must repeat it, and all other fields.
    pub request_id: Required,
    /// The new payload, of at most 700 KiB.
    #[schema(value_type = String, format = Byte, min_length = 1)]
    pub payload: Base64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageUpdatesRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `next_update_cursor` of the previous response. Omit it to get a first cursor.
    pub update_cursor: String,
    /// The maximum number of changes. Default: 100. Values above 200 mean 200.
    pub limit: u32,
    /// Also return the messages whose stream has ended, with the streamed content. Their `version` is 0.
    pub include_streams: bool,
}
