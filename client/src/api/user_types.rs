//! The request and response types of [`UserApi`](crate::UserApi).

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::types::Conversation;
use crate::message::{Channel, Message, text_payload};
use crate::sys;

/// A change of a message's content. After a failure, send the same value again: the server applies it only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The channel of the message.
    pub channel: Channel,
    /// The ID of the message.
    pub message_id: i64,
    /// The [`Message::version`] that the edit replaces.
    pub expected_version: u64,
    /// The [`Message::content_epoch`] of that version.
    pub expected_content_epoch: u64,
    /// The idempotency key, at most 128 bytes.
    pub request_id: String,
    /// The new content, at most 700 KiB.
    pub payload: Bytes,
}

impl Edit {
    /// Creates an edit with a random `request_id`. `message` should come from [`UserApi`](crate::UserApi), because a
    /// message from the inbox has no version.
    #[must_use]
    pub fn new(message: &Message, payload: impl Into<Bytes>) -> Edit {
        Edit {
            channel: message.channel.clone(),
            message_id: message.message_id,
            expected_version: message.version,
            expected_content_epoch: message.content_epoch,
            request_id: sys::new_msg_no(),
            payload: payload.into(),
        }
    }

    /// Creates an edit whose new content is a text in the format of the WuKongIM SDKs.
    #[must_use]
    pub fn text(message: &Message, text: &str) -> Edit {
        Edit::new(message, text_payload(text))
    }
}

/// One page of the changes of a channel's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The current versions of the edited and recalled messages.
    pub updated: Vec<Message>,
    /// The seqs of the deleted messages.
    pub deleted: Vec<RangeInclusive<u64>>,
    /// The cursor for the next call.
    pub next_cursor: String,
    /// Whether further changes follow.
    pub more: bool,
    /// Whether the cursor was empty or too old. Keep `next_cursor`, and read all cached messages again.
    pub reset_required: bool,
}

/// One page of a user's conversations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationPage {
    /// The conversations, most recently activated first. Each has at most one recent message.
    pub conversations: Vec<Conversation>,
    /// The channels in which the user no longer takes part.
    pub left: Vec<Channel>,
    /// The channels that were busy. Pass them to [`conversations_of`](crate::UserApi::conversations_of).
    pub unresolved: Vec<Channel>,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
}

/// A change of a user's settings of a conversation. A setting that is `None` keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The messages that cause a notification: `all`, `mentions` or `none`.
    pub notify: Option<String>,
    /// The time until which no message causes a notification, in Unix seconds. 0 ends the mute.
    pub mute_until: Option<u64>,
    /// Whether apps show the conversation first.
    pub pinned: Option<bool>,
}
