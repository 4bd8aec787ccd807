//! Conversations and their read positions (http-api 7).

pub mod list;
pub mod settings;

use crate::input::{Base64, LargeInteger, List, Required};
use crate::messages::Message;
use crate::operation::{PAGE_SIZE_MAX, operations};
use crate::subject::{Subject, UserParam};
use crate::{Array, ChannelParam, ChannelRef, Status};
use serde::{Deserialize, Serialize};
use settings::ConversationSettings;
use std::borrow::Cow;
use wukong_proto::Uid;

/// The maximum number of messages per conversation that a user gets from a sync.
const RECENT_MESSAGES_MAX: u64 = 20;

/// The maximum number of channels in a request for their conversations.
pub const CONVERSATIONS_MAX: usize = 10_000;

operations! {
    /// Returns a user's conversations with their newest messages and unread counts, most recent first.
    ///
    /// The header `X-WK-Partial: true` means that unavailable channels are missing. A later sync returns them.
    SyncConversations: Post "/conversation/sync" (SyncConversationsRequest) -> Array<ConversationItem<'static>> {
        access: Users(Scan),
        subject: SyncViewerParam,
        maxima: &[("msg_count", RECENT_MESSAGES_MAX), ("page_size", PAGE_SIZE_MAX)],
        example: r#"{"uid":"ann","msg_count":1}"#,
    }

    /// Marks all messages of a conversation as read.
    ClearUnread: Post "/conversations/clearUnread" (ConversationParam) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uid":"ann"}"#,
    }

    /// Sets the unread count or the read position of a conversation.
    SetUnread: Post "/conversations/setUnread" (SetUnreadRequest) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uid":"ann","unread":1}"#,
    }

    /// Hides a conversation until its next message.
    DeleteConversation: Post "/conversations/delete" (DeleteConversationRequest) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uid":"bob"}"#,
    }

    /// Returns a user's conversations for the given channels.
    SyncConversationsByChannels: Post "/conversation/syncByChannels" (SyncByChannelsRequest)
        -> Array<ConversationItem<'static>>
    {
        access: BackendOnly,
        example: r#"{"uid":"ann","channels":[{"channel_id":"group1","channel_type":2}]}"#,
    }

    /// Lists the channels of a user's conversations, with IDs in stored form.
    ListConversationChannels: Post "/conversation/channels" (UserParam) -> Array<ChannelRef> {
        access: BackendOnly,
        example: r#"{"uid":"ann"}"#,
    }
}

/// One conversation in the response of `/conversation/sync`.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = Conversation)]
pub struct ConversationItem<'a> {
    pub channel_id: Cow<'a, str>,
    pub channel_type: u8,
    pub unread: u64,
    pub timestamp: i64,
    pub last_msg_seq: u64,
    pub last_client_msg_no: Cow<'a, str>,
    pub offset_msg_seq: i64,
    pub readed_to_msg_seq: u64,
    /// A time in Unix nanoseconds that each change increases. Pass the highest one to the next sync.
    pub version: i64,
    /// `version` as a decimal string, because the number exceeds the precision of JavaScript.
    #[serde(default)]
    #[schema(required)]
    pub version_str: String,
    /// 1 if the client should remove the conversation. Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub is_deleted: Option<u8>,
    /// The client hides its stored messages up to this seq. Omitted if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hidden_to_msg_seq: Option<u64>,
    /// The newest messages. Empty if the client has the message at `last_msg_seq`, or if it did not fit.
    pub recents: Vec<Message<'a>>,
    /// The user's settings. Omitted if they were never changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub settings: Option<ConversationSettings>,
}

/// One conversation of a user.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationParam {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncConversationsRequest {
    /// The highest `version` that the client has. Only the conversations that have changed since then are returned.
    pub version: LargeInteger,
    /// The last message that the client has in each channel, as `id:type:seq` entries joined by `|`.
    pub last_msg_seqs: String,
    /// The maximum number of messages per conversation. If omitted, the response is empty.
    pub msg_count: i64,
    /// 1: return only conversations with unread messages.
    pub only_unread: u8,
    /// The channel types to omit.
    #[schema(value_type = Vec<u8>)]
    pub exclude_channel_types: Base64,
    /// The page number, starting at 1.
    pub page: i64,
    /// The number of conversations per page.
    pub page_size: i64,
    /// A new random number for each page 1. Later pages with this number keep its order, or fail with 400.
    pub page_id: u32,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetUnreadRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The number of unread messages.
    #[schema(minimum = 0)]
    pub unread: i64,
    /// The seq of the last read message. If present, `unread` is ignored.
    pub readed_to_msg_seq: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeleteConversationRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// Hide only the messages up to this seq. The default is the last seq.
    pub deleted_to_msg_seq: Option<u64>,
}

/// A user who syncs conversations.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncViewerParam {
    /// The user's uid.
    pub uid: Required,
    /// If true, the `channel_id` of a message in a person channel is the reader's peer instead of the recipient.
    pub peer_channel_id: bool,
}

impl Subject for SyncViewerParam {
    fn of_user(uid: Uid) -> Self {
        // The SDKs expect each message of a person channel to name the other user.
        Self { uid: uid.into(), peer_channel_id: true }
    }
}

type ChannelList = List<ChannelParam, CONVERSATIONS_MAX>;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncByChannelsRequest {
    /// The user's uid.
    pub uid: Required,
    /// The channels whose conversations are returned.
    #[schema(value_type = Vec<ChannelParam>, min_items = 1, max_items = 1000)]
    pub channels: ChannelList,
    /// The maximum number of messages per conversation. Default: 15.
    pub msg_count: i64,
}
