//! Conversations and their read positions (http-api 7).

pub mod list;
pub mod settings;

use crate::ChannelParam;
use crate::input::{Base64, InvalidRequest, LargeInteger, Required};
use crate::messages::Message;
use serde::{Deserialize, Serialize};
use settings::ConversationSettings;
use std::borrow::Cow;
use wukong_proto::Text;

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
    /// The user's uid.
    pub uid: Required,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

impl ConversationParam {
    /// Returns the uid, the channel ID and the channel type. Fails if the type is missing.
    pub fn into_parts(self) -> Result<(Text, Text, u8), InvalidRequest> {
        let ChannelParam { channel_id, channel_type } = self.channel.require_type()?;
        Ok((self.uid.0, channel_id.0, channel_type))
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncConversationsRequest {
    /// The user's uid.
    pub uid: Required,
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
    /// If true, the `channel_id` of a message in a person channel is the reader's peer instead of the recipient.
    pub peer_channel_id: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetUnreadRequest {
    #[serde(rename = "..conversation")]
    pub conversation: ConversationParam,
    /// The number of unread messages.
    #[schema(minimum = 0)]
    pub unread: i64,
    /// The seq of the last read message. If present, `unread` is ignored.
    pub readed_to_msg_seq: Option<u64>,
}
