//! The paged list of conversations, and the total of unread messages (http-api 7.10 to 7.12, 7.15).

use super::ConversationParam;
use super::settings::ConversationSettings;
use crate::input::List;
use crate::messages::updates::RevisionFields;
use crate::operation::{PAGED, operations};
use crate::subject::{UserParam, ViewerParam};
use crate::{ChannelParam, ChannelRef, Status};
use serde::{Deserialize, Serialize};

/// The maximum number of channels in a request to `/conversation/retry`.
pub const CHANNELS_MAX: usize = 200;

operations! {
    /// Returns one page of a user's conversations, most recently activated first. Messages do not affect the order.
    ListConversations: Post "/conversation/list" (ListConversationsRequest) -> ConversationListResponse {
        access: Users(Scan),
        subject: ViewerParam,
        maxima: PAGED,
        example: r#"{"uid":"ann","limit":50}"#,
    }

    /// Returns the given conversations of a user in the format of `/conversation/list`.
    RetryConversations: Post "/conversation/retry" (RetryConversationsRequest) -> ConversationListResponse {
        access: Users(Scan),
        subject: ViewerParam,
        example: r#"{"uid":"ann","channels":[{"channel_id":"group1","channel_type":2}]}"#,
    }

    /// Returns a user's total of unread messages, for a badge.
    CountUnread: Post "/conversation/unread" (CountUnreadRequest) -> UnreadTotalResponse {
        access: Users(Scan),
        subject: UserParam,
        example: r#"{"uid":"ann"}"#,
    }

    /// Moves a conversation to the start of `/conversation/list`, where it then appears even without a message.
    ActivateConversation: Post "/conversations/activate" (ConversationParam) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"uid":"ann","channel_id":"group1","channel_type":2}"#,
    }

    /// Includes the later commands of a channel in a user's `/message/sync`, provided that the user may read the
    /// channel.
    BindCommands: Post "/message/cmd/bind" (ConversationParam) -> Status {
        access: BackendOnly,
        subject: UserParam,
        example: r#"{"uid":"ann","channel_id":"group1","channel_type":2}"#,
    }

    /// Excludes the commands of a channel from a user's `/message/sync`. Online devices still receive them.
    UnbindCommands: Post "/message/cmd/unbind" (ConversationParam) -> Status {
        access: BackendOnly,
        subject: UserParam,
        example: r#"{"uid":"ann","channel_id":"group1","channel_type":2}"#,
    }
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListConversationsRequest {
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The number of channels to examine. Default: 50.
    #[schema(maximum = 200)]
    pub limit: u32,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetryConversationsRequest {
    /// The `unresolved` channels of an earlier response.
    #[schema(value_type = Vec<ChannelParam>, min_items = 1, max_items = 200)]
    pub channels: ChannelList,
}

pub type ChannelList = List<ChannelParam, CHANNELS_MAX>;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CountUnreadRequest {
    /// Also count the conversations that the user has muted.
    pub include_muted: bool,
}
