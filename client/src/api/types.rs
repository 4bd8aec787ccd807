//! What calls ask for, and what they answer.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer};

use crate::message::{Channel, Message};

/// What a device logs in with, where the server asks for tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// Whose it is.
    pub uid: String,
    /// The secret itself.
    pub token: String,
    /// The kind of device: 0 app, 1 web, 2 PC. A user has one token for each kind.
    pub device_flag: u8,
    /// Whether a login with it ends those of the same kind.
    pub master: bool,
}

/// What holds for everybody in a channel. Writing them replaces all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelFlags {
    /// Nobody may send.
    pub ban: bool,
    /// The channel is gone; its messages can still be read.
    pub disband: bool,
    /// Only the back end may send.
    pub send_ban: bool,
    /// Of a person: only who is on their allow list may write to them.
    pub allow_list_only: bool,
}

/// How a back end's message is treated. Only this server knows these; the reference ignores `check` and refuses an audience.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendOptions<'a> {
    /// It is refused if the sender's own client would be.
    pub check: bool,
    /// In a group only these and the sender see it. Empty: everybody does.
    pub audience: &'a [&'a str],
}

/// Which messages of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryRange {
    /// The newest.
    Newest,
    /// Those from this seq on, the oldest first: what a client missed since it saw the one before.
    From(u64),
    /// Those up to this seq, the newest of them: one page back.
    UpTo(u64),
}

/// A part of a conversation, the oldest message first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The messages.
    pub messages: Vec<Message>,
    /// Whether there are more in the direction that was asked for.
    pub more: bool,
}

/// A conversation as one user sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conversation {
    /// The other person, or the group.
    pub channel: Channel,
    /// How many messages the user has not read.
    pub unread: u64,
    /// The seq of the newest message.
    pub last_seq: u64,
    /// The newest messages, the newest first.
    pub recents: Vec<Message>,
}

/// A device that is connected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct OnlineDevice {
    /// Whose it is.
    pub uid: String,
    /// The kind of device, as in [`Token`].
    pub device_flag: u8,
}

/// A message as the API writes it.
#[derive(Deserialize)]
pub(super) struct MessageJson {
    message_id: i64,
    message_seq: u64,
    client_msg_no: String,
    from_uid: String,
    timestamp: i64,
    #[serde(deserialize_with = "base64")]
    payload: Vec<u8>,
}

impl MessageJson {
    /// The API names the receiver of a message between two people; a reader wants to see the conversation.
    pub fn into_message(self, channel: &Channel) -> Message {
        Message {
            channel: channel.clone(),
            from: self.from_uid,
            message_id: self.message_id,
            message_seq: self.message_seq,
            is_command: false,
            client_msg_no: self.client_msg_no,
            timestamp: self.timestamp,
            payload: self.payload.into(),
        }
    }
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

impl From<ConversationJson> for Conversation {
    fn from(row: ConversationJson) -> Conversation {
        let channel = Channel { id: row.channel_id, kind: row.channel_type };
        let recents = row.recents.into_iter().map(|message| message.into_message(&channel)).collect();
        Conversation { unread: row.unread, last_seq: row.last_msg_seq, recents, channel }
    }
}

#[derive(Deserialize)]
pub(super) struct SendResultJson {
    pub message_id: i64,
    #[serde(default)]
    pub message_seq: u64,
    /// Other servers than ours answer before they know.
    #[serde(default = "default_reason")]
    pub reason: u8,
}

fn default_reason() -> u8 {
    1
}
