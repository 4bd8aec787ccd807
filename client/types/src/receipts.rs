//! Read receipts (http-api 7.8, 7.9).

use crate::operation::{PAGED, operations};
use crate::subject::{ActorParam, UserParam};
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Marks the messages of a conversation as read, up to a seq. The read position never moves back.
    MarkRead: Post "/conversations/read" (MarkReadRequest) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"uid":"ann","channel_id":"group1","channel_type":2,"message_seq":1}"#,
    }

    /// Counts and lists the users who have read a message. Needs the setting `readReceipts`.
    ListReceipts: Post "/channel/receipts" (ReceiptsRequest) -> ReceiptsResponse {
        access: Users(Fixed),
        /// The user who asks, and who must take part in the channel. Empty for the backend itself.
        subject: ActorParam,
        maxima: PAGED,
        example: r#"{"channel_id":"group1","channel_type":2}"#,
    }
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MarkReadRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The seq of the last message that the user has read.
    #[schema(minimum = 1)]
    pub message_seq: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReceiptsRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The seq of the message. 0 lists the read positions of all other users, such as the other side of a direct chat.
    pub message_seq: u64,
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The maximum number of readers to list. Default: 100. Maximum: 1,000.
    pub limit: u32,
}
