//! Stored messages (http-api 2.7), and the outcome of a send. Webhooks use the same form of a message.

pub mod events;
pub mod search;
pub mod updates;

use crate::ChannelParam;
use crate::input::{Base64, Required, StartSeq, Uids};
use crate::is_zero;
use crate::reactions::ReactionCount;
use events::{EventMeta, SyncHint};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use updates::RevisionFields;
use wukong_proto::{Flags, ReasonCode, Text};

/// The flags of a message, each 0 or 1.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = MessageHeader)]
pub struct Header {
    #[serde(default)]
    #[schema(required)]
    pub no_persist: u8,
    #[serde(default)]
    #[schema(required)]
    pub red_dot: u8,
    #[serde(default)]
    #[schema(required)]
    pub sync_once: u8,
}

/// A stored message in upstream's JSON format (http-api 2.7).
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Message<'a> {
    pub header: Header,
    #[serde(default)]
    #[schema(required)]
    pub setting: u8,
    pub message_id: i64,
    /// The message ID as a string, which JavaScript does not round.
    #[serde(default)]
    #[schema(required)]
    pub message_idstr: String,
    pub client_msg_no: Cow<'a, str>,
    // Only a streamed message has the fields from `end` to `event_sync_hint`. They are not a flattened struct, because
    // serde cannot read raw JSON through one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub end: u8,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub end_reason: u8,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub error: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(format = Byte)]
    pub stream_data: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incomplete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub event_meta: Option<EventMeta<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub event_sync_hint: Option<SyncHint<'a>>,
    pub message_seq: u64,
    /// The sender's uid. Empty for the system user.
    pub from_uid: Cow<'a, str>,
    /// The channel id as clients see it. In a person channel, this is the uid of one participant.
    pub channel_id: Cow<'a, str>,
    pub channel_type: u8,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub topic: Cow<'a, str>,
    #[serde(default)]
    #[schema(required)]
    pub expire: u32,
    /// The time of the message, in Unix seconds.
    pub timestamp: i32,
    /// The payload, encoded as Base64.
    #[schema(format = Byte)]
    pub payload: String,
    #[serde(flatten)]
    pub revision: Option<RevisionFields>,
    /// 1 for a placeholder, which has no content. The mobile SDKs store such a message, and do not display it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub is_deleted: Option<u8>,
    /// The totals of the reactions. Only pages of messages have this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reactions: Vec<ReactionCount>,
    /// The reader's own reaction.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub own_reaction: String,
}

/// A page of a channel's messages.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = MessagePage)]
pub struct Page<'a> {
    #[serde(default)]
    #[schema(required)]
    pub start_message_seq: u64,
    #[serde(default)]
    #[schema(required)]
    pub end_message_seq: u64,
    /// 1 if more messages follow in the read direction.
    pub more: u8,
    /// All messages up to this seq are deleted. Present only if the page reaches the deleted messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub deleted_to_seq: Option<u64>,
    pub messages: Vec<Message<'a>>,
}

/// The outcome of a send. It is repeated in `data`, so that callers written for any upstream version can find it.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendResponse {
    /// Always 200.
    pub status: u16,
    #[serde(flatten)]
    pub flat: SendOutcome,
    pub data: SendOutcome,
}

/// The outcome of a send.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendOutcome {
    /// The ID of the message.
    pub message_id: i64,
    /// The message ID as a string, which JavaScript does not round.
    #[serde(default)]
    #[schema(required)]
    pub message_idstr: String,
    /// The seq of the message. 0 if the message is not stored, or if the request did not wait.
    #[serde(default)]
    #[schema(required)]
    pub message_seq: u64,
    /// The value from the request, or a generated one.
    #[serde(default)]
    #[schema(required, value_type = String)]
    pub client_msg_no: Text,
    /// 1 if the message was accepted. Otherwise, the reason code of the rejection.
    #[serde(default = "accepted")]
    #[schema(required)]
    pub reason: u8,
}

/// Upstream WuKongIM may respond before it knows the result, and then omits `reason`.
fn accepted() -> u8 {
    ReasonCode::SUCCESS.0
}

/// A range of a channel's messages.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageRange {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The seq at which reading starts (inclusive). -1 means 0.
    #[schema(value_type = i64, minimum = -1)]
    pub start_message_seq: StartSeq,
    /// The seq at which reading stops (exclusive). If both bounds are set, each seq in the page that has no message for
    /// the user gets a placeholder with `is_deleted` 1. Placeholders do not count toward `limit`.
    pub end_message_seq: u64,
    /// The maximum number of messages. Default: 100.
    pub limit: i64,
    /// The read direction: 1 toward newer messages, 0 toward older messages.
    pub pull_mode: i64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncMessagesRequest {
    /// The user for whom messages are read. A non-member gets only the messages that are addressed to that user.
    /// `____system` reads all messages.
    pub login_uid: Required,
    #[serde(rename = "..range")]
    pub range: MessageRange,
    /// `basic` omits the accumulated content of message events.
    pub event_summary_mode: String,
    /// If true, the `channel_id` of a message in a person channel is the reader's peer instead of the recipient.
    pub peer_channel_id: bool,
    /// If true, the page has no placeholders.
    pub no_placeholders: bool,
}

/// The flags of a message.
#[derive(Clone, Copy, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageFlags {
    /// Do not store the message.
    pub no_persist: bool,
    /// Count the message as unread. Default: true, unless `no_persist` or `sync_once` is set.
    pub red_dot: Option<bool>,
    /// Send the message as a command, which is fetched once with `/message/sync`.
    pub sync_once: bool,
}

/// The flags in `header`. Callers written for upstream v3 send them as top-level fields instead.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FlagsParam {
    pub header: MessageFlags,
    #[serde(rename = "..flags")]
    pub top: MessageFlags,
}

impl From<FlagsParam> for Flags {
    fn from(FlagsParam { header, top }: FlagsParam) -> Self {
        let (no_persist, sync_once) = (header.no_persist || top.no_persist, header.sync_once || top.sync_once);
        let red_dot = header.red_dot.max(top.red_dot).unwrap_or(!no_persist && !sync_once);
        let flags = [(no_persist, Self::NO_PERSIST), (red_dot, Self::RED_DOT), (sync_once, Self::SYNC_ONCE)];
        flags.into_iter().filter(|(is_set, _)| *is_set).fold(Self::default(), |all, (_, flag)| all.with(flag))
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendMessageRequest {
    /// The sender's uid. Default: the system account.
    pub from_uid: String,
    /// The name of `from_uid` in upstream v3.
    pub sender_uid: String,
    /// The channel ID. For a person channel, the other user's uid. Needed without `subscribers`.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types. Needed with `channel_id`.
    pub channel_type: u8,
    /// The payload that clients receive, encoded as Base64.
    #[schema(value_type = String, format = Byte, min_length = 1)]
    pub payload: Base64,
    /// The sender's identifier for the message. A message that is sent again with the same value is stored only once.
    pub client_msg_no: String,
    /// Without a channel, the message is sent to these users as a command. With a group, only these users (at most
    /// 1000) and the sender can see the message.
    pub subscribers: Uids,
    #[serde(rename = "..flags")]
    pub flags: FlagsParam,
    /// The setting bits that clients receive with the message.
    pub setting: u8,
    /// 1: the message is a stream. Append content to it with `/message/event`.
    pub is_stream: i64,
    /// The number of seconds after which the message expires and is no longer shown. 0 means never.
    pub expire: u32,
    /// The topic of the message.
    pub topic: String,
    /// Check the sender's permissions as for a client, and report a rejection in `reason`. Not with `subscribers`.
    pub check: bool,
    /// Whether to wait until the message is stored. If false, the server responds once it has admitted the message.
    /// Default: true.
    pub wait: Option<bool>,
}
