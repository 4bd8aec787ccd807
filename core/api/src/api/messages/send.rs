//! API requests that send or import messages.

use crate::api::spec::{CheckResult, Validate, check_sender, check_uid, invalid, is_blank};
use crate::limits;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, channel, kind};
use wukong_proto::{Flags, ReasonCode, Setting, Text};
use wukong_store::Record;

fn check_payload(payload: &[u8]) -> CheckResult {
    if payload.is_empty() || payload.len() > limits::PAYLOAD_MAX {
        return invalid("payload must be 1 byte to 700 KiB");
    }
    Ok(())
}

/// A message that a backend sends through the API (`POST /message/send`, http-api 4.1).
///
/// Unless `check` is set, the message is sent with the server's own privileges. The channel's flags (such as a ban)
/// still apply, but its member list, deny list and allow list do not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRequest {
    /// The sender. Empty means the system uid.
    pub from_uid: Text,
    /// The channel id, in client form. Empty for a command that is sent to `subscribers`.
    pub channel_id: Text,
    /// The channel type. 0 if `channel_id` is empty.
    pub channel_type: u8,
    /// If `channel_id` is empty, these users are the recipients of a command. Otherwise they are the message's
    /// audience: the message is stored in the channel's log but hidden from all other members. An empty list then means
    /// the whole channel.
    pub subscribers: Vec<Text>,
    /// The header flags, such as `no_persist` and `sync_once`.
    pub flags: Flags,
    /// The setting bits, as in a SEND frame.
    pub setting: Setting,
    /// The sender's deduplication key. If empty, the server derives one from the message id.
    pub client_msg_no: Text,
    /// The lifetime of the message in seconds. 0 means that it never expires.
    pub expire: u32,
    /// The topic of the message, at most 255 bytes. May be empty.
    pub topic: Text,
    /// The message body, 1 to `limits::PAYLOAD_MAX` bytes.
    pub payload: Bytes,
    /// If `true`, the response waits for the outcome. If `false`, the server responds once the channel has admitted
    /// the message, with seq 0 and reason 1 (success).
    pub wait: bool,
    /// If `true`, the message is checked like a SEND from `from_uid`. The user's permissions apply, and so do the
    /// interceptors (hooks that can reject a message).
    pub check: bool,
    /// Whether a plugin sent the message. Such messages are not delivered to bots, which prevents reply loops.
    pub from_plugin: bool,
}

impl Default for SendRequest {
    /// Returns an empty request whose message counts as unread.
    fn default() -> Self {
        Self {
            from_uid: Text::EMPTY,
            channel_id: Text::EMPTY,
            channel_type: 0,
            subscribers: Vec::new(),
            flags: Flags::RED_DOT,
            setting: Setting::default(),
            client_msg_no: Text::EMPTY,
            expire: 0,
            topic: Text::EMPTY,
            payload: Bytes::new(),
            wait: false,
            check: false,
            from_plugin: false,
        }
    }
}

impl Validate for SendRequest {
    fn check(&self) -> CheckResult {
        check_payload(&self.payload)?;
        match (self.channel_id.is_empty(), self.subscribers.is_empty()) {
            (true, true) => return invalid("channel_id or subscribers is required"),
            (true, false) if !self.flags.sync_once() => {
                return invalid("header.sync_once must be 1 when sending to subscribers without a channel_id");
            }
            (true, false) if self.check => {
                return invalid("check requires a channel_id, because clients cannot send to subscribers");
            }
            // The uid `a,b` would share the temporary channel of the two users `a` and `b`.
            (true, false) if !self.flags.no_persist() && self.subscribers.iter().any(|uid| uid.contains(',')) => {
                return invalid("a uid in subscribers must not contain a comma; send to this user with channel_id");
            }
            (false, false) => self.check_audience()?,
            _ => {}
        }
        if self.subscribers.len() > limits::LIST_CHANGE_MAX {
            return invalid("subscribers must contain at most 100000 uids");
        }
        if self.client_msg_no.len() > limits::CLIENT_MSG_NO_MAX || self.topic.len() > limits::CHANNEL_ID_MAX {
            return invalid("client_msg_no and topic must be at most 255 bytes");
        }
        check_sender(&self.from_uid)
    }

    /// Optional fields that contain only whitespace become empty, and blank `subscribers` are removed.
    fn normalize_and_check(&mut self) -> CheckResult {
        for text in [&mut self.from_uid, &mut self.channel_id, &mut self.client_msg_no] {
            if is_blank(text) {
                *text = Text::EMPTY;
            }
        }
        let had_subscribers = !self.subscribers.is_empty();
        self.subscribers.retain(|uid| !is_blank(uid));
        self.check()?;
        if had_subscribers && self.subscribers.is_empty() {
            return invalid(
                "subscribers must contain at least one non-blank uid; omit it to send to the whole channel",
            );
        }
        if self.channel_id.is_empty() {
            self.channel_type = 0;
        } else if let Some((user, agent)) = channel::agent_channel_users(&self.channel_id, self.channel_type) {
            if ![user, agent].contains(&self.from_uid.as_str()) {
                return invalid("channel_id must not contain @ unless from_uid is its user or its agent");
            }
        } else if channel::has_reserved_char(&self.channel_id) {
            return invalid("channel_id must not contain @, # or &");
        } else if self.channel_type == 0 {
            return invalid("channel_type is required");
        }
        Ok(())
    }
}

impl SendRequest {
    /// Validates a request that has both a `channel_id` and `subscribers`. The subscribers are then the message's
    /// audience: the users in the channel who may see it.
    fn check_audience(&self) -> CheckResult {
        if self.flags.sync_once() {
            return invalid("a command (sync_once) takes either channel_id or subscribers, not both");
        }
        if !kind::supports_audience(self.channel_type) {
            return invalid("subscribers is not supported in two-party channels (channel_type 1 or 11); omit it");
        }
        if self.check {
            return invalid("check cannot be combined with subscribers; omit one of them");
        }
        if self.subscribers.len() > limits::AUDIENCE_MAX {
            return invalid("with channel_id, subscribers must contain at most 1000 uids; send several messages");
        }
        self.subscribers.iter().try_for_each(check_uid)
    }
}

/// The outcome of a message that was sent through the API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendResult {
    /// The id that the server assigned to the message.
    pub message_id: i64,
    /// The seq of the message. 0 if the message is not stored, or if the request did not wait for the outcome.
    pub seq: u64,
    /// The request's `client_msg_no`, or the one that the server generated.
    pub client_msg_no: Text,
    /// The result code. `SYSTEM_ERROR` means that the message may have been stored. Any other failure means that the
    /// message was not stored.
    pub reason: ReasonCode,
}

/// Sends a message to many users, each in their own person channel (`POST /message/sendbatch`, http-api 4.2). The
/// response lists the recipients for whom the send failed, each with the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendBatch {
    /// The sender. Must not be blank.
    pub from_uid: Text,
    /// The recipients, at most `limits::SEND_BATCH_MAX`.
    pub subscribers: Vec<Text>,
    /// The header flags of each message.
    pub flags: Flags,
    /// The payload of each message, 1 to `limits::PAYLOAD_MAX` bytes.
    pub payload: Bytes,
}

impl Validate for SendBatch {
    fn check(&self) -> CheckResult {
        let Self { from_uid, subscribers, payload, .. } = self;
        if is_blank(from_uid) {
            return invalid("from_uid is required");
        }
        if subscribers.is_empty() {
            return invalid("subscribers is required");
        }
        if subscribers.len() > limits::SEND_BATCH_MAX {
            return invalid("subscribers must contain at most 1000 uids");
        }
        check_payload(payload)?;
        check_sender(from_uid)
    }
}

/// Appends messages that were exported from another server (`POST /message/import`, http-api 21.6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The channel to append to.
    pub channel: ChannelKey,
    /// The next messages of the channel, in seq order. A message with id 0 gets a new id.
    pub messages: Vec<Record>,
}

impl Validate for Import {
    fn check(&self) -> CheckResult {
        // The checks depend on the stored form of the channel and on the clock, so the call makes them.
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use wukong_base::error::Refusal;

    fn normalize(mut send: SendRequest) -> Result<SendRequest, Text> {
        match send.normalize_and_check() {
            Ok(()) => Ok(send),
            Err(Refusal::Invalid(reason)) => Err(reason),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn send_validation_reports_first_error() {
        let payload = Bytes::from_static(b"x");
        let mut send = SendRequest { channel_id: " ".into(), subscribers: vec![" ".into()], ..SendRequest::default() };
        let assert_refused = |send: &SendRequest, expected: &str| {
            let message = normalize(send.clone()).expect_err(expected);
            assert!(message.contains(expected), "{message}");
        };
        assert_refused(&send, "payload");
        send.payload = payload;
        assert_refused(&send, "channel_id or subscribers");
        send.subscribers = vec!["u".into()];
        assert_refused(&send, "sync_once");
        (send.channel_id, send.flags) = ("a@b".into(), Flags::SYNC_ONCE);
        assert_refused(&send, "not both");
        send.subscribers = Vec::new();
        assert_refused(&send, "@, #");
        send.channel_id = "g".into();
        assert_refused(&send, "channel_type");
        send.channel_type = 2;
        assert_eq!(normalize(send.clone()), Ok(send.clone()));
        assert_refused(&SendRequest { from_uid: "a#".into(), ..send.clone() }, "uid");
        assert_refused(
            &SendRequest { client_msg_no: "n".repeat(256).as_str().into(), ..send.clone() },
            "client_msg_no",
        );
        assert_refused(&SendRequest { payload: vec![0; limits::PAYLOAD_MAX + 1].into(), ..send }, "payload");
    }

    #[test]
    fn blank_fields_are_treated_as_absent() {
        let payload = Bytes::from_static(b"x");
        let to = vec!["".into(), "a".into(), " ".into()];
        let send = SendRequest { subscribers: to, flags: Flags::SYNC_ONCE, payload, ..SendRequest::default() };
        let input = SendRequest { channel_id: " ".into(), channel_type: 2, client_msg_no: " ".into(), ..send.clone() };
        assert_eq!(normalize(input), Ok(SendRequest { subscribers: vec!["a".into()], ..send }));
    }

    #[test]
    fn batch_requires_sender_recipients_and_payload() {
        let check_batch = |from_uid: &str, to: &[Text], payload: &'static str| {
            SendBatch { from_uid: from_uid.into(), subscribers: to.to_vec(), flags: Flags(0), payload: payload.into() }
                .check()
        };
        let subscribers = vec![Text::from("u")];
        assert_eq!(check_batch("a", &subscribers, "x"), Ok(()));
        assert_eq!(check_batch(channel::SYSTEM_UID, &subscribers, "x"), Ok(()));
        for (from, to, payload) in [
            (" ", subscribers.clone(), "x"),
            ("a@", subscribers.clone(), "x"),
            ("a", Vec::new(), "x"),
            ("a", vec!["u".into(); 1_001], "x"),
            ("a", subscribers, ""),
        ] {
            assert!(check_batch(from, &to, payload).is_err(), "{from} {}", to.len());
        }
    }
}
