//! A user's settings of conversations, and the user's change feeds (http-api 7.13, 7.14, 7.16).

use crate::operation::{PAGED, operations};
use crate::subject::{UserParam, ViewerParam};
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Changes one or more of a user's settings of a conversation. An omitted setting keeps its value.
    SetConversationSettings: Post "/conversations/settings" (SetConversationSettingsRequest) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"uid":"ann","channel_id":"bob","channel_type":1,"notify":"mentions","pinned":true}"#,
    }

    /// Returns a user's conversation settings that have changed since a cursor.
    SyncConversationSettings: Post "/conversations/settings/sync" (SyncConversationSettingsRequest)
        -> ConversationSettingsResponse
    {
        access: Users(Fixed),
        subject: ViewerParam,
        maxima: PAGED,
        example: r#"{"uid":"ann"}"#,
    }

    /// Returns the conversations that a user has read, marked as unread, deleted or activated since a cursor.
    SyncReadState: Post "/conversations/read/sync" (SyncConversationSettingsRequest) -> ReadStateResponse {
        access: BackendOnly,
        subject: ViewerParam,
        example: r#"{"uid":"ann"}"#,
    }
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetConversationSettingsRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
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
    /// The `next_cursor` of the previous response. Omit it to get a first cursor.
    pub cursor: String,
    /// The maximum number of conversations. Default: 100. Maximum: 200.
    pub limit: u32,
}
