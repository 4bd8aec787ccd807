//! The request and response types of [`UserApi`](crate::UserApi), and the JSON forms that responses are parsed from.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::Deserialize;

use super::types::{Conversation, MessageJson};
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

/// One page of the users who have read a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Readers {
    /// The number of readers on all pages, without the message's sender.
    pub count: u64,
    /// Whether `count` is only a lower bound, because the channel is very large.
    pub count_is_partial: bool,
    /// The readers, ordered by uid.
    pub readers: Vec<Reader>,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
}

/// A user's read position in a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Reader {
    /// The user's uid.
    pub uid: String,
    /// The highest seq that the user has marked as read.
    pub read_seq: u64,
    /// The time at which the user did so, in Unix milliseconds.
    pub read_at_ms: u64,
}

#[derive(Deserialize)]
pub(super) struct ChannelJson {
    channel_id: String,
    channel_type: u8,
}

impl From<ChannelJson> for Channel {
    fn from(channel: ChannelJson) -> Channel {
        Channel { id: channel.channel_id, kind: channel.channel_type }
    }
}

#[derive(Deserialize)]
pub(super) struct SearchHitJson {
    #[serde(flatten)]
    pub channel: ChannelJson,
    #[serde(flatten)]
    pub message: MessageJson,
}

#[derive(Deserialize)]
pub(super) struct ChangesJson {
    updates: Vec<MessageJson>,
    deleted: Vec<SeqRangeJson>,
    next_update_cursor: String,
    more: bool,
    reset_required: bool,
}

#[derive(Deserialize)]
struct SeqRangeJson {
    from_seq: u64,
    to_seq: u64,
}

impl ChangesJson {
    pub fn into_changes(self, channel: &Channel, epoch: u64) -> Changes {
        let Self { updates, deleted, next_update_cursor: next_cursor, more, reset_required } = self;
        let deleted: Vec<_> = deleted.into_iter().map(|range| range.from_seq..=range.to_seq).collect();
        let mut updated: Vec<_> = updates.into_iter().map(|message| message.into_message(channel, epoch)).collect();
        // The server repeats deletions as updates, for clients that know only edits.
        updated.retain(|message| !deleted.iter().any(|range| range.contains(&message.message_seq)));
        Changes { updated, deleted, next_cursor, more, reset_required }
    }
}

#[derive(Deserialize)]
pub(super) struct ConversationPageJson {
    conversations: Vec<SummaryJson>,
    deletes: Vec<ChannelJson>,
    unresolved: Vec<ChannelJson>,
    next_cursor: String,
}

#[derive(Deserialize)]
struct SummaryJson {
    #[serde(flatten)]
    channel: ChannelJson,
    unread: u64,
    last_message: Option<MessageJson>,
}

impl ConversationPageJson {
    pub fn into_page(self, epoch: u64) -> ConversationPage {
        let convert = |SummaryJson { channel, unread, last_message }| {
            let channel = Channel::from(channel);
            let recents = Vec::from_iter(last_message.map(|message| message.into_message(&channel, epoch)));
            Conversation { channel, unread, last_seq: recents.first().map_or(0, |last| last.message_seq), recents }
        };
        ConversationPage {
            conversations: self.conversations.into_iter().map(convert).collect(),
            left: self.deletes.into_iter().map(Channel::from).collect(),
            unresolved: self.unresolved.into_iter().map(Channel::from).collect(),
            next_cursor: self.next_cursor,
        }
    }
}
