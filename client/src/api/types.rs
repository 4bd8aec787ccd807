//! The request and response types of the HTTP API client.
//!
//! A *seq* is the sequence number of a message in its channel. A *person channel* is a one-to-one chat.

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
