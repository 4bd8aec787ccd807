//! Messages from another server (http-api 21.6).

use crate::ChannelParam;
use crate::input::{Base64, List, MessageIdParam, Texts};
use crate::messages::send::FlagsParam;
use serde::Deserialize;

/// The maximum number of messages in one request.
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// The maximum number of users in the audience of a message.
pub const AUDIENCE_MAX: usize = 1_000;

pub type ImportedMessages = List<ImportedMessage, IMPORT_MESSAGES_MAX>;
pub type Audience = Texts<AUDIENCE_MAX>;

#[derive(Deserialize, utoipa::ToSchema)]
pub struct ImportRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The messages, in the format that `/channel/messagesync` returns.
    #[schema(value_type = Vec<ImportedMessage>, min_items = 1, max_items = 500)]
    pub messages: ImportedMessages,
}

/// A message from another server. Its ID must be unique. If it has none, a new ID is generated.
#[derive(Deserialize, utoipa::ToSchema)]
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
