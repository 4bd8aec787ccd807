//! Where messages go, and what they are to a program.

use bytes::Bytes;
use serde_json::{Value, json};
use wukong_proto::{Flags, Recv};

use crate::sys;

/// A conversation, as the user sees it who takes part in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Channel {
    /// The other person's uid, or the id of the group.
    pub id: String,
    /// 1 person, 2 group; the others are in the specification of the HTTP API, section 2.6.
    pub kind: u8,
}

impl Channel {
    /// The conversation with a person.
    #[must_use]
    pub fn person(uid: &str) -> Channel {
        Channel { id: uid.to_owned(), kind: 1 }
    }

    /// A group.
    #[must_use]
    pub fn group(id: &str) -> Channel {
        Channel { id: id.to_owned(), kind: 2 }
    }
}

/// A message that is to be sent.
///
/// Its `client_msg_no` names it for ever: sent again with the same one, after a failure of any kind, it is stored once.
/// A program that must not lose a message keeps the draft until it has the [`Receipt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// Where it goes.
    pub to: Channel,
    /// Up to 700 KiB; what it means is between the clients.
    pub payload: Bytes,
    /// Drawn by [`new`](Draft::new); another one may be set, of at most 255 bytes.
    pub client_msg_no: String,
    /// With the red dot, the message counts as unread. [`Flags::NO_PERSIST`] hands it to those who are there, and stores nothing.
    pub flags: Flags,
}

impl Draft {
    /// A message with any payload.
    #[must_use]
    pub fn new(to: &Channel, payload: impl Into<Bytes>) -> Draft {
        Draft { to: to.clone(), payload: payload.into(), client_msg_no: sys::new_msg_no(), flags: Flags::RED_DOT }
    }

    /// A text, written as the published SDKs write it.
    #[must_use]
    pub fn text(to: &Channel, text: &str) -> Draft {
        Draft::new(to, text_payload(text))
    }
}

/// The server has a message: it is on disk, has its place in the conversation, and is there once, whatever happens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The server's name for the message.
    pub message_id: i64,
    /// Its place in the conversation, from 1 on without gaps; 0 when it was not to be stored.
    pub message_seq: u64,
    /// That of the [`Draft`].
    pub client_msg_no: String,
}

/// A message that was received, or read from the history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The conversation, as the receiver or reader sees it.
    pub channel: Channel,
    /// The sender's uid; empty for the system.
    pub from: String,
    /// The server's name for the message.
    pub message_id: i64,
    /// Its place in the conversation, from 1 on without gaps; 0 if it was not stored.
    pub message_seq: u64,
    /// It is meant for the app, and is not in the history. Stored commands count seqs of their own.
    pub is_command: bool,
    /// The sender's name for the message.
    pub client_msg_no: String,
    /// When it was stored, in seconds since 1970.
    pub timestamp: i64,
    /// What was sent.
    pub payload: Bytes,
}

impl Message {
    /// The text, if it is a text message of the published SDKs.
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
        }
    }
}

/// The whole text of a lane of a stream that has ended. Only who is connected at that moment is told of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamedText {
    /// The sender's uid.
    pub from: String,
    /// Of the message that the stream belongs to.
    pub client_msg_no: String,
    /// The lane; usually `main`.
    pub event_key: String,
    /// What was written.
    pub text: String,
}

impl StreamedText {
    /// From the data of an EVENT, if that ends a lane with a text.
    pub(crate) fn from_event(data: &[u8]) -> Option<StreamedText> {
        let data: Value = serde_json::from_slice(data).ok()?;
        data["stream_status"].as_str().filter(|status| matches!(*status, "closed" | "error" | "cancelled"))?;
        let text = data["payload"]["snapshot"]["text"].as_str()?.to_owned();
        let [from, client_msg_no, event_key] =
            ["from_uid", "client_msg_no", "event_key"].map(|name| data[name].as_str().unwrap_or_default().to_owned());
        Some(StreamedText { from, client_msg_no, event_key, text })
    }
}

/// The payload of a text message, as the published SDKs write it: `{"type":1,"content":"hello"}`.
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
