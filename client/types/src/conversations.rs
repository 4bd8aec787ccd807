//! Conversations, their settings and read receipts (http-api 7).

use crate::ChannelRef;
use crate::channels::ChannelParam;
use crate::input::{Base64, InvalidRequest, LargeInteger, List, Required};
use crate::messages::Message;
use crate::updates::RevisionFields;
use serde::{Deserialize, Serialize};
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

/// One page of a user's conversations.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationListResponse {
    /// The channels in which the user no longer takes part.
    pub deletes: Vec<ChannelRef>,
    /// The channels that were busy or did not fit into the response. Pass them to `/conversation/retry`.
    pub unresolved: Vec<ChannelRef>,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
    /// Whether this is the last page. An earlier page can have no conversations.
    pub done: bool,
    /// The time of the response in Unix nanoseconds.
    pub coverage: u64,
    /// `coverage` as a string, which JavaScript does not round.
    pub coverage_str: String,
    /// Always 0, because the entries of `deletes` do not expire.
    pub tombstones_retained_since: u64,
    /// Always false, because the entries of `deletes` do not expire.
    pub reset_required: bool,
    /// The conversations that have a message or are activated.
    pub conversations: Vec<ConversationListItem>,
}

/// A conversation with its newest message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationListItem {
    /// The channel ID. For a person channel, the other user's uid.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    pub channel_type: u8,
    /// The time of the conversation's activation in Unix nanoseconds, or 0 if it is not activated.
    pub active_at: u64,
    /// `active_at` as a string, which JavaScript does not round.
    pub active_at_str: String,
    /// The seq up to which the user has marked the conversation as read.
    pub read_seq: u64,
    /// The seq up to which the user has deleted the conversation.
    pub deleted_to_seq: u64,
    /// The number of unread messages.
    pub unread: u64,
    /// The newest message, or `null` if the user can see none.
    #[schema(required)]
    pub last_message: Option<MessagePreview>,
    /// The user's settings. Omitted if they were never changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub settings: Option<ConversationSettings>,
}

/// The newest message of a conversation.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessagePreview {
    /// The message ID.
    pub message_id: i64,
    /// The message ID as a string, which JavaScript does not round.
    pub message_idstr: String,
    /// The message's position in its channel.
    pub message_seq: u64,
    /// The sender's uid. Empty for a system message.
    pub from_uid: String,
    /// The sender's own ID of the message.
    pub client_msg_no: String,
    /// The time at which the server stored the message, in Unix milliseconds.
    pub server_timestamp_ms: u64,
    /// The current content, encoded as Base64.
    pub payload: String,
    #[serde(flatten)]
    pub revision: Option<RevisionFields>,
}

/// A user's settings of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationSettings {
    /// The messages that cause a notification: `all`, `mentions` or `none`.
    pub notify: String,
    /// The time until which no message causes a notification, in Unix seconds, or 0.
    pub mute_until: u64,
    /// Whether apps show the conversation first.
    pub pinned: bool,
    /// A number that each change increases.
    pub version: u64,
}

/// One page of the changes of a user's conversation settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationSettingsResponse {
    /// The cursor for the next request.
    pub next_cursor: String,
    /// Whether further changes follow `next_cursor`.
    pub more: bool,
    /// Whether the cursor was missing or is no longer valid. Discard all cached settings; the next pages list them.
    pub reset_required: bool,
    /// The changed conversations, oldest change first.
    pub conversations: Vec<ConversationSettingsItem>,
}

/// A conversation with its current settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConversationSettingsItem {
    /// The channel ID. For a person channel, the other user's uid.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    pub channel_type: u8,
    /// The user's settings.
    pub settings: ConversationSettings,
}

/// One page of the changes of a user's read state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReadStateResponse {
    /// The cursor for the next request.
    pub next_cursor: String,
    /// Whether further changes follow `next_cursor`.
    pub more: bool,
    /// Whether the cursor was missing or is no longer valid. The next pages start at the oldest change.
    pub reset_required: bool,
    /// The changed conversations, oldest change first.
    pub conversations: Vec<ReadStateItem>,
}

/// A conversation with its stored read state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReadStateItem {
    /// The channel ID. For a person channel, the other user's uid.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    pub channel_type: u8,
    /// The stored read position. Sending a message does not move it.
    pub readed_to_msg_seq: u64,
    /// The seq up to which the user has deleted the conversation.
    pub deleted_to_msg_seq: u64,
}

/// One page of the readers of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReceiptsResponse {
    /// The number of readers at the time of the first page, without the message's sender.
    pub count: u32,
    /// Whether `count` is only a lower bound, because the channel has more than 50,000 receipts.
    pub count_is_partial: bool,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
    /// The readers, ordered by uid.
    pub readers: Vec<MessageReader>,
}

/// A user who has read a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageReader {
    /// The user's uid.
    pub uid: String,
    /// The highest seq that the user has marked as read.
    pub read_seq: u64,
    /// The time at which the user marked `read_seq` as read, in Unix milliseconds.
    pub read_at_ms: u64,
}

/// The response of `/conversation/unread`.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UnreadTotalResponse {
    /// The number of unread messages.
    pub unread: u64,
    /// The number of conversations with unread messages.
    pub conversations: u64,
    /// Whether the numbers may be too low, because a channel was unavailable or the user has too many conversations.
    pub is_partial: bool,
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

/// The maximum number of channels in a request to `/conversation/retry`.
pub const CHANNELS_MAX: usize = 200;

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

/// The user whose conversations are listed.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ViewerParam {
    /// The user's uid.
    pub uid: Required,
    /// If true, the `channel_id` of the user's agent channel is the agent's uid.
    pub peer_channel_id: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListConversationsRequest {
    #[serde(rename = "..viewer")]
    pub viewer: ViewerParam,
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The number of channels to examine. Default: 50.
    #[schema(maximum = 200)]
    pub limit: u32,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetryConversationsRequest {
    #[serde(rename = "..viewer")]
    pub viewer: ViewerParam,
    /// The `unresolved` channels of an earlier response.
    #[schema(value_type = Vec<ChannelParam>, min_items = 1, max_items = 200)]
    pub channels: ChannelList,
}

pub type ChannelList = List<ChannelParam, CHANNELS_MAX>;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetConversationSettingsRequest {
    #[serde(rename = "..conversation")]
    pub conversation: ConversationParam,
    /// The messages that cause a notification: `all`, `mentions` or `none`.
    #[schema(pattern = "^(all|mentions|none)$")]
    pub notify: Option<String>,
    /// The time until which no message causes a notification, in Unix seconds. 0 ends the mute.
    #[schema(maximum = 253402300799u64)]
    pub mute_until: Option<u64>,
    /// Whether apps show the conversation first.
    pub pinned: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncConversationSettingsRequest {
    /// The user's uid.
    pub uid: Required,
    /// The `next_cursor` of the previous response. Omit it to get a first cursor.
    pub cursor: String,
    /// The maximum number of conversations. Default: 100. Maximum: 200.
    pub limit: u32,
    /// If true, the `channel_id` of the user's agent channel is the agent's uid.
    pub peer_channel_id: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MarkReadRequest {
    #[serde(rename = "..conversation")]
    pub conversation: ConversationParam,
    /// The seq of the last message that the user has read.
    #[schema(minimum = 1)]
    pub message_seq: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReceiptsRequest {
    /// The user who asks, and who must take part in the channel. Empty for the backend itself.
    pub login_uid: String,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The seq of the message. 0 lists the read positions of all other users, such as the other side of a direct chat.
    pub message_seq: u64,
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The maximum number of readers to list. Default: 100. Maximum: 1,000.
    pub limit: u32,
}
