//! Stored messages (http-api 2.7). Webhooks use the same form of a message.

pub mod events;
pub mod search;
pub mod send;
pub mod updates;

use crate::input::{FIND_MESSAGES_MAX, Lazy, List, MessageIdParam, MessageIdsParam, Required, StartSeq, Texts};
use crate::is_zero;
use crate::operation::{PAGED, operations};
use crate::reactions::ReactionCount;
use crate::response::Either;
use crate::subject::Subject;
use crate::{ChannelParam, Status};
use events::{EventMeta, SyncHint};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use updates::RevisionFields;
use wukong_proto::Uid;

/// The maximum number of channels in one `/channel/messagesyncbatch` request.
const BATCH_CHANNELS_MAX: usize = 200;

operations! {
    /// Returns a page of a channel's messages.
    SyncMessages: Post "/channel/messagesync" (SyncMessagesRequest) -> Page<'static> {
        access: Users(Fixed),
        subject: HistoryViewerParam,
        maxima: PAGED,
        example: r#"{"channel_id":"group1","channel_type":2,"login_uid":"ann"}"#,
    }

    /// Looks up at most 1000 messages of a channel by seq, ID or `client_msg_no`.
    FindMessages: Post "/messages" (FindMessagesRequest) -> Page<'static> {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"message_seqs":[1]}"#,
    }

    /// Looks up one message by its ID or `client_msg_no`. Returns `{"status":404}` if there is none.
    FindMessage: Post "/message" (FindMessageRequest) -> Either<Message<'static>, Status> {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"client_msg_no":"n1"}"#,
    }

    /// Looks up one message by its `client_msg_no`. Returns `{"status":404}` if there is none.
    FindMessageByClientMsgNo: Get "/message/byclientmsgno" (ClientMsgNoQuery) -> Either<Message<'static>, Status> {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2&client_msg_no=n1",
    }

    /// Returns a page of messages from each of several channels. Each item succeeds or fails independently.
    SyncMessagesBatch: Post "/channel/messagesyncbatch" (SyncMessagesBatchRequest) -> SyncMessagesBatchResponse {
        access: BackendOnly,
        example: r#"{"login_uid":"ann","items":[{"channel_id":"group1","channel_type":2}]}"#,
    }

    /// Returns the seq of a channel's newest message.
    GetMaxMessageSeq: Get "/channel/max_message_seq" (ReaderParam) -> MaxMessageSeq {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2",
    }

    /// Returns a channel's newest message, or `{"status":404}` if there is none.
    GetLastMessage: Get "/channel/last_message" (ReaderParam) -> Either<Message<'static>, Status> {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2",
    }
}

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
    // Only a streamed message has the fields from `end` to `event_sync_hint`.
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
    #[serde(rename = "..range")]
    pub range: MessageRange,
    /// `basic` omits the accumulated content of message events.
    pub event_summary_mode: String,
    /// If true, the page has no placeholders.
    pub no_placeholders: bool,
}

/// A user who reads a channel's messages.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct HistoryViewerParam {
    /// The user for whom messages are read. A non-member gets only the messages that are addressed to that user.
    /// `____system` reads all messages.
    pub login_uid: Required,
    /// If true, the `channel_id` of a message in a person channel is the reader's peer instead of the recipient.
    pub peer_channel_id: bool,
}

impl Subject for HistoryViewerParam {
    fn of_user(uid: Uid) -> Self {
        // The SDKs expect each message of a person channel to name the other user.
        Self { login_uid: uid.into(), peer_channel_id: true }
    }
}

type Seqs = List<i64, FIND_MESSAGES_MAX, u64>;

type ClientMsgNos = Texts<FIND_MESSAGES_MAX>;

type MessageRanges = List<Lazy<MessageRange>, BATCH_CHANNELS_MAX>;

/// A channel, and the user who reads it.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReaderParam {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The uid of the user for whom the channel is read. Required for a person channel.
    pub login_uid: String,
}

/// The channel in which messages are looked up, and an optional sender.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LookupParam {
    #[serde(rename = "..reader")]
    pub reader: ReaderParam,
    /// Return only messages from this sender. If several senders have used the same `client_msg_no`, the default is
    /// `login_uid`, who must be one of them.
    pub from_uid: String,
}

/// Lists that select at most 1000 messages in total.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageLists {
    /// The seqs of the messages.
    pub message_seqs: Seqs,
    #[serde(rename = "..ids")]
    pub ids: MessageIdsParam,
    /// The `client_msg_no` values of the messages.
    pub client_msg_nos: ClientMsgNos,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FindMessagesRequest {
    #[serde(rename = "..lookup")]
    pub lookup: LookupParam,
    #[serde(rename = "..lists")]
    pub lists: MessageLists,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FindMessageRequest {
    #[serde(rename = "..lookup")]
    pub lookup: LookupParam,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// The sender's identifier for the message. Needed without `message_id`.
    pub client_msg_no: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClientMsgNoQuery {
    #[serde(rename = "..lookup")]
    pub lookup: LookupParam,
    /// The sender's identifier for the message.
    pub client_msg_no: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncMessagesBatchRequest {
    /// The user for whom messages are read, as in `/channel/messagesync`.
    pub login_uid: Required,
    /// The channels to read.
    pub items: MessageRanges,
}

/// The messages of one channel of a batch.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct BatchPage<'a> {
    #[serde(flatten)]
    pub page: Page<'a>,
    pub channel_id: String,
    pub channel_type: u8,
    /// The reason why the channel could not be read. If it is present, the page is empty.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub error: Cow<'a, str>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncMessagesBatchResponse {
    /// One page for each item of the request.
    pub items: Vec<BatchPage<'static>>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct MaxMessageSeq {
    /// The seq of the newest message, or 0 if the channel has none.
    pub message_seq: u64,
}
