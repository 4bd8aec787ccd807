//! The application-level types for channels, outgoing messages and received messages.

use bytes::Bytes;
use serde_json::{Value, json};
use wukong_proto::{Flags, Recv};

use crate::sys;

/// Identifies a channel from the point of view of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Channel {
    /// The ID of the group, or the other user's uid in a person channel.
    pub id: String,
    /// The channel type: 1 person, 2 group. See section 6.4 of `docs/spec/wire-protocol.md` for the other types.
    pub kind: u8,
}

impl Channel {
    /// Returns the person channel for a one-to-one chat with the user `uid`.
    #[must_use]
    pub fn person(uid: &str) -> Channel {
        Channel { id: uid.to_owned(), kind: 1 }
    }

    /// Returns the channel of the group `id`.
    #[must_use]
    pub fn group(id: &str) -> Channel {
        Channel { id: id.to_owned(), kind: 2 }
    }
}

/// A message to send.
///
/// The server deduplicates stored messages by `client_msg_no` until they are deleted, so it is safe to resend a draft
/// after any failure. An application that must not lose a message should keep the draft until it has the [`Receipt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// The destination channel.
    pub to: Channel,
    /// The content, at most 700 KiB. The server does not interpret it.
    pub payload: Bytes,
    /// The idempotency key, at most 255 bytes. [`new`](Draft::new) generates a random one, which the caller may
    /// replace.
    pub client_msg_no: String,
    /// The header flags. [`new`](Draft::new) sets [`Flags::RED_DOT`], which makes the message count as unread. With
    /// [`Flags::NO_PERSIST`], the message is delivered to online users but not stored.
    pub flags: Flags,
}

impl Draft {
    /// Creates a draft with an arbitrary payload and a random `client_msg_no`.
    #[must_use]
    pub fn new(to: &Channel, payload: impl Into<Bytes>) -> Draft {
        Draft { to: to.clone(), payload: payload.into(), client_msg_no: sys::new_msg_no(), flags: Flags::RED_DOT }
    }

    /// Creates a draft of a text message in the format of the WuKongIM SDKs. See [`text_payload`].
    #[must_use]
    pub fn text(to: &Channel, text: &str) -> Draft {
        Draft::new(to, text_payload(text))
    }
}

/// The server's confirmation that it accepted a message. Unless the draft has [`Flags::NO_PERSIST`], the message is
/// durable and stored exactly once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The message ID that the server assigned.
    pub message_id: i64,
    /// The message's sequence number in its channel, or 0 if the message is not stored. The server assigns consecutive
    /// numbers, starting at 1.
    pub message_seq: u64,
    /// The `client_msg_no` of the [`Draft`].
    pub client_msg_no: String,
}

/// A message that was received, or read from the history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The channel from the point of view of the recipient or reader.
    pub channel: Channel,
    /// The sender's uid. Empty for the system account.
    pub from: String,
    /// The message ID that the server assigned.
    pub message_id: i64,
    /// The message's sequence number in its channel, or 0 if the message is not stored. The server assigns consecutive
    /// numbers, starting at 1. A user still sees gaps where messages were deleted, have expired or are hidden from that
    /// user.
    pub message_seq: u64,
    /// Whether this is a command message, which is meant for the application and is not part of the history. Stored
    /// commands have their own sequence numbers.
    pub is_command: bool,
    /// The sender's idempotency key for the message.
    pub client_msg_no: String,
    /// The time when the message was stored, in Unix seconds.
    pub timestamp: i64,
    /// The unencrypted content of the message.
    pub payload: Bytes,
    /// The number of edits and recalls. Always 0 for a message from the inbox, because RECV has no such field.
    pub version: u64,
    /// Whether the message is recalled. Its payload is then a notice. Always `false` for a message from the inbox.
    pub is_recalled: bool,
    /// The server's content epoch, which a restore from a backup increases. Versions of different epochs are not
    /// comparable. Always 0 for a message from the inbox.
    pub content_epoch: u64,
}

impl Message {
    /// Returns the text, or `None` if the payload is not a text message in the format of the WuKongIM SDKs.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        let payload: Value = serde_json::from_slice(&self.payload).ok()?;
        payload["content"].as_str().filter(|_| payload["type"] == 1).map(str::to_owned)
    }
}

impl From<&Recv> for Message {
    fn from(recv: &Recv) -> Message {
        Message {
            channel: Channel { id: recv.channel_id.as_str().to_owned(), kind: recv.channel_type },
            from: recv.from_uid.as_str().to_owned(),
            message_id: recv.message_id,
            message_seq: recv.message_seq,
            is_command: recv.flags.sync_once(),
            client_msg_no: recv.client_msg_no.as_str().to_owned(),
            timestamp: i64::from(recv.timestamp),
            payload: recv.payload.clone(),
            ..Message::default()
        }
    }
}

/// Returns the payload of a text message in the format of the WuKongIM SDKs: `{"type":1,"content":"hello"}`.
#[must_use]
pub fn text_payload(text: &str) -> Bytes {
    json!({ "type": 1, "content": text }).to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_parsed_only_from_text_payloads() {
        let message = |payload: &[u8]| Message { payload: Bytes::copy_from_slice(payload), ..Message::default() };
        assert_eq!(message(&text_payload("hi \"你好\"")).text().as_deref(), Some("hi \"你好\""));
        for other in [&br#"{"type":2,"content":"x"}"#[..], br#"{"type":1}"#, b"17", b"\xff"] {
            assert_eq!(message(other).text(), None);
        }
    }
}
