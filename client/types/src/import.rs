//! Messages from another server (http-api 21.6).

use crate::input::{Base64, List, MessageIdParam, Texts};
use crate::messages::send::FlagsParam;
use crate::operation::operations;
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

/// The maximum number of messages in one request.
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// The maximum number of users in the audience of a message.
pub const AUDIENCE_MAX: usize = 1_000;

operations! {
    /// Imports messages from another server, preserving their seqs, IDs and timestamps.
    ///
    /// Does not check permissions or send notifications. The ID of a person channel must have both uids, as in `a@b`.
    /// After an error, call `/channel/max_message_seq` and continue after that seq.
    ImportMessages: Post "/message/import" (ImportRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"old1","channel_type":2,"messages":
            [{"message_seq":1,"message_id":4711,"timestamp":1700000000,"from_uid":"ann","payload":"aGVsbG8="}]}"#,
    }
}

type ImportedMessages = List<ImportedMessage, IMPORT_MESSAGES_MAX>;
type Audience = Texts<AUDIENCE_MAX>;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ImportRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The messages, in the format that `/channel/messagesync` returns.
    #[schema(value_type = Vec<ImportedMessage>, min_items = 1, max_items = 500)]
    pub messages: ImportedMessages,
}

/// A message from another server. Its ID must be unique. If it has none, a new ID is generated.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ImportedMessage {
    /// The seq of the message. It must be the channel's next seq.
    #[schema(minimum = 1)]
    pub message_seq: u64,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// The time of the message, in Unix seconds.
    #[schema(required)]
    pub timestamp: Option<u32>,
    #[serde(rename = "..flags")]
    pub flags: FlagsParam,
    /// The setting bits of the message.
    pub setting: u8,
    /// The number of seconds after `timestamp` at which the message expires. 0 means never.
    pub expire: u32,
    /// The sender's uid. Empty means the system account.
    pub from_uid: String,
    /// The sender's identifier for the message.
    pub client_msg_no: String,
    /// The topic of the message.
    pub topic: String,
    pub payload: Base64,
    /// The audience: only these users and the sender see the message.
    pub subscribers: Audience,
}
