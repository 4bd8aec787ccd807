//! Read receipts (http-api 7.8, 7.9).

use crate::ChannelParam;
use crate::conversations::ConversationParam;
use serde::{Deserialize, Serialize};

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
