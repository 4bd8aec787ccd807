//! Reactions to messages (http-api 4.15).

use crate::input::MessageIdParam;
use crate::operation::{PAGED, operations};
use crate::subject::LoginParam;
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Sets or clears the one reaction of a user to a message. A repeated request changes nothing.
    React: Post "/message/react" (ReactRequest) -> Status {
        access: Users(Fixed),
        /// The user who reacts, and who must be able to read the message and to send to the channel.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","channel_id":"group1","channel_type":2,
            "message_id":"1783445566778899456","emoji":"+1"}"#,
    }

    /// Returns the reactions in a channel that have changed since a cursor.
    SyncReactions: Post "/channel/reactions" (ReactionsRequest) -> ReactionsResponse {
        access: Users(Fixed),
        /// The user for whom the reactions are read. `____system` reads all reactions.
        subject: LoginParam,
        maxima: PAGED,
        example: r#"{"channel_id":"group1","channel_type":2,"login_uid":"ann"}"#,
    }
}

/// The number of users who have the same reaction to a message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReactionCount {
    pub emoji: String,
    pub count: u64,
}

/// The reaction of one user to one message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserReaction {
    pub message_idstr: String,
    pub message_seq: u64,
    pub uid: String,
    /// Empty if the reaction is cleared.
    pub emoji: String,
    /// The version of the reaction, which increases with each change in the channel.
    pub seq: u64,
    /// 1 if the reaction is cleared.
    pub is_deleted: u8,
    /// The time of the last change, in Unix milliseconds.
    pub updated_at_ms: u64,
}

/// The current totals of the reactions to a message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageReactions {
    pub message_idstr: String,
    pub message_seq: u64,
    pub reactions: Vec<ReactionCount>,
    /// The reader's own reaction.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub own_reaction: String,
}

/// A page of the changed reactions in a channel.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReactionsResponse {
    pub reactions: Vec<UserReaction>,
    /// The totals of each message that `reactions` names.
    pub messages: Vec<MessageReactions>,
    /// The cursor for the next request.
    pub next_cursor: String,
    /// The cursor that skips all changes so far.
    pub latest_cursor: String,
    /// Whether further changes may follow. It can be true for an empty page.
    pub more: bool,
    /// The cursor was missing or is no longer valid. Discard the cached reactions; `next_cursor` returns all of them.
    pub reset_required: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReactRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// The reaction, of at most 32 bytes. An empty one clears the user's reaction.
    pub emoji: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReactionsRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `next_cursor` or `latest_cursor` of a previous response. Omit it to get these cursors.
    pub cursor: String,
    /// The maximum number of reactions. Default: 100. Values above 200 mean 200.
    #[schema(value_type = u32)]
    pub limit: i64,
}
