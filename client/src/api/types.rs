//! The request and response types of the HTTP API client, and the JSON forms that responses are parsed from.
//!
//! A *seq* is the sequence number of a message in its channel. A *person channel* is a one-to-one chat.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::message::{Channel, Message};

/// The login token for one device type of a user. See [`Api::set_token`](crate::Api::set_token).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The user who logs in with the token.
    pub uid: String,
    /// The secret that the device sends when it logs in.
    pub token: String,
    /// The device type: 0 app, 1 web, 2 PC. A user has one token per device type.
    pub device_flag: u8,
    /// Whether the device gets the device level *master*. If so, a login with this token closes the user's other
    /// connections of the same device type.
    pub master: bool,
}

/// The restrictions of a channel. [`Api::set_flags`](crate::Api::set_flags) always replaces all of them.
///
/// The flags of `Channel::person(uid)` apply to the user `uid`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelFlags {
    /// Whether the channel is banned, so that it rejects all messages. A banned user cannot log in.
    pub ban: bool,
    /// Whether the channel is disbanded. It rejects new messages, but its history can still be read.
    pub disband: bool,
    /// For a group: whether only the backend may send to it. For a user: whether that user is banned from sending.
    pub send_ban: bool,
    /// Whether the user accepts messages only from users on the allow list. This flag has no effect on a group.
    pub allow_list_only: bool,
}

/// Options for [`Api::send_with`](crate::Api::send_with).
///
/// These are extensions of this server. Upstream WuKongIM ignores `check` and rejects a message with an audience.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendOptions<'a> {
    /// Whether to apply the same permission checks as for a message from the sender's own client.
    pub check: bool,
    /// The group members who can see the message, in addition to the sender. Empty means all members.
    pub audience: &'a [&'a str],
}

/// Selects the messages that [`Api::history`](crate::Api::history) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryRange {
    /// The newest messages.
    Newest,
    /// The oldest messages whose seq is at least this value. Use this to catch up on missed messages.
    From(u64),
    /// The newest messages whose seq is at most this value. Use this to page backward.
    UpTo(u64),
}

/// One page of a channel's history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The messages, oldest first.
    pub messages: Vec<Message>,
    /// Whether there are more messages in the requested direction.
    pub more: bool,
}

/// A channel in a user's conversation list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conversation {
    /// The group, or the other user of a person channel.
    pub channel: Channel,
    /// The number of messages that the user has not read.
    pub unread: u64,
    /// The seq of the newest message.
    pub last_seq: u64,
    /// The most recent messages, newest first.
    pub recents: Vec<Message>,
}

/// A connected device of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct OnlineDevice {
    /// The user who is logged in on the device.
    pub uid: String,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
}

/// A message in an API response.
#[derive(Deserialize)]
pub(super) struct MessageJson {
    #[serde(deserialize_with = "decimal")]
    message_id: i64,
    #[serde(deserialize_with = "decimal")]
    message_seq: u64,
    client_msg_no: String,
    from_uid: String,
    timestamp: Option<i64>,
    /// Replaces `timestamp` in the conversation list.
    #[serde(default)]
    server_timestamp_ms: i64,
    #[serde(default, deserialize_with = "decimal")]
    version: u64,
    #[serde(default)]
    recalled: bool,
    #[serde(deserialize_with = "base64")]
    payload: Vec<u8>,
}

impl MessageJson {
    /// Converts to a `Message` in `channel`, and ignores the channel ID in the response.
    ///
    /// In a person channel, `Message::channel` must name the reader's chat partner. The ID in the response names the
    /// message's recipient instead, who may be the reader.
    pub fn into_message(self, channel: &Channel, content_epoch: u64) -> Message {
        Message {
            channel: channel.clone(),
            from: self.from_uid,
            message_id: self.message_id,
            message_seq: self.message_seq,
            is_command: false,
            client_msg_no: self.client_msg_no,
            timestamp: self.timestamp.unwrap_or(self.server_timestamp_ms / 1000),
            payload: self.payload.into(),
            version: self.version,
            is_recalled: self.recalled,
            content_epoch,
        }
    }
}

/// Reads an integer that is a JSON number or a decimal string.
pub(super) fn decimal<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(digits) => serde_json::from_str(&digits),
        number => serde_json::from_value(number),
    }
    .map_err(serde::de::Error::custom)
}

fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

#[derive(Deserialize)]
pub(super) struct PageJson {
    pub messages: Vec<MessageJson>,
    pub more: u8,
}

#[derive(Deserialize)]
pub(super) struct ConversationJson {
    channel_id: String,
    channel_type: u8,
    unread: u64,
    last_msg_seq: u64,
    recents: Vec<MessageJson>,
}

impl ConversationJson {
    pub fn into_conversation(self, epoch: u64) -> Conversation {
        let channel = Channel { id: self.channel_id, kind: self.channel_type };
        let recents = self.recents.into_iter().map(|message| message.into_message(&channel, epoch)).collect();
        Conversation { unread: self.unread, last_seq: self.last_msg_seq, recents, channel }
    }
}

#[derive(Deserialize)]
pub(super) struct SendResultJson {
    pub message_id: i64,
    #[serde(default)]
    pub message_seq: u64,
    /// The reason code. Defaults to success, because upstream WuKongIM may respond before it knows the result and then
    /// omits this field.
    #[serde(default = "default_reason")]
    pub reason: u8,
}

/// Returns the value of `ReasonCode::SUCCESS`.
fn default_reason() -> u8 {
    1
}
