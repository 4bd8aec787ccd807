//! Validates API requests, mainly those that send messages and events, without reading stored data (http-api 4.1, 4.2,
//! 5.2, 5.3).
//!
//! The HTTP layer calls [`ApiRequest::normalize_and_check`] before a shard spends time on a request. The shard repeats
//! most of those checks, because it does not trust its callers. Only the shard calls [`ApiRequest::check_lookup_keys`].
//! Each check reports only the first error.

use super::hooks::HookRequest;
use super::{ApiRequest, EventRequest, EventSync, SendRequest};
use wukong_base::error::Refusal;
use wukong_base::ids::ChannelKey;
use wukong_base::ids::channel::{self, has_reserved_char};
use wukong_base::ids::kind;
use wukong_base::limits;
use wukong_proto::Text;
use wukong_proto::events::{is_json, parse_end_payload};
use wukong_store::tables::events::FINISH_LANE;

type CheckResult = Result<(), Refusal>;

const fn invalid(reason: &'static str) -> CheckResult {
    Err(Refusal::invalid(reason))
}

fn is_blank(text: &Text) -> bool {
    text.trim().is_empty()
}

fn is_valid_name(text: &Text, len_max: usize) -> bool {
    !is_blank(text) && text.len() <= len_max
}

fn check_payload(payload: &[u8]) -> CheckResult {
    if payload.is_empty() || payload.len() > limits::PAYLOAD_MAX {
        return invalid("payload must be 1 byte to 700 KiB");
    }
    Ok(())
}

/// Checks a sender's uid. An empty uid is valid and means the system uid.
fn check_sender(uid: &Text) -> CheckResult {
    if uid.is_empty() || *uid == *channel::SYSTEM_UID {
        return Ok(());
    }
    channel::check_uid(uid).map_err(Refusal::invalid)
}

impl ApiRequest {
    /// Normalizes an external request into the form that shards expect, and validates it. Optional fields that contain
    /// only whitespace become empty, and blank `subscribers` of a single message are removed.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] if a field is invalid.
    pub fn normalize_and_check(&mut self) -> CheckResult {
        match self {
            Self::Send(send) => send.normalize_and_check(),
            Self::SendBatch { from_uid, subscribers, payload, .. } => check_batch(from_uid, subscribers, payload),
            Self::AppendEvent(event) => {
                event.from_uid = Text::from(event.from_uid.trim());
                event.event_key = Text::from(event.event_key.trim());
                event.check()
            }
            Self::EventSync(query) => {
                query.event_key = Text::from(query.event_key.trim());
                query.check()
            }
            _ => Ok(()),
        }
    }

    /// Checks the length of the uids, channel ids and `client_msg_no` values that a read looks up. The length must be
    /// limited, because storage keys are built from these values. Their content is not checked.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] if a value is too long.
    pub fn check_lookup_keys(&self) -> CheckResult {
        let is_too_long = |name: &Text| name.len() > limits::LINK_CHANNEL_ID_MAX;
        match self {
            Self::FindMessages { locator, .. } | Self::LastMessage { locator }
                if locator.login_uid.len() > limits::UID_MAX =>
            {
                invalid("login_uid must be at most 120 bytes")
            }
            Self::EventSync(query) if query.from_uid.len().max(query.login_uid.len()) > limits::UID_MAX => {
                invalid("from_uid and login_uid must be at most 120 bytes")
            }
            Self::FindMessages { from_uid, .. } if from_uid.len() > limits::UID_MAX => {
                invalid("from_uid must be at most 120 bytes")
            }
            Self::FindMessages { client_msg_nos, .. }
                if client_msg_nos.iter().any(|client_msg_no| client_msg_no.len() > limits::CLIENT_MSG_NO_MAX) =>
            {
                invalid("a client_msg_no must be at most 255 bytes")
            }
            Self::ReadList { after, .. }
            | Self::UserChannels { after: Some(ChannelKey { id: after, .. }), .. }
            | Self::Hooks(HookRequest::Channels { after: Some(ChannelKey { id: after, .. }), .. })
                if is_too_long(after) =>
            {
                invalid("after must be the `next` value of the previous page")
            }
            Self::Hooks(HookRequest::Replay { channel, .. }) if is_too_long(&channel.id) => {
                invalid("channel_id must be at most 255 bytes")
            }
            _ => Ok(()),
        }
    }
}

impl SendRequest {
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
        } else if has_reserved_char(&self.channel_id) {
            return invalid("channel_id must not contain @, # or &");
        } else if self.channel_type == 0 {
            return invalid("channel_type is required");
        }
        Ok(())
    }

    /// Validates the payload, the recipients, the sender and the field lengths.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] for the first invalid field.
    pub fn check(&self) -> CheckResult {
        check_payload(&self.payload)?;
        match (self.channel_id.is_empty(), self.subscribers.is_empty()) {
            (true, true) => return invalid("channel_id or subscribers is required"),
            (true, false) if !self.flags.sync_once() => {
                return invalid("header.sync_once must be 1 when sending to subscribers without a channel_id");
            }
            (true, false) if self.check => {
                return invalid("check requires a channel_id, because clients cannot send to subscribers");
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
        self.subscribers.iter().try_for_each(|uid| channel::check_uid(uid).map_err(Refusal::invalid))
    }
}

/// Validates the fields of an [`ApiRequest::SendBatch`].
///
/// # Errors
/// Returns [`Refusal::Invalid`] for the first invalid field.
pub fn check_batch(from_uid: &Text, subscribers: &[Text], payload: &[u8]) -> CheckResult {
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

impl EventRequest {
    /// Validates the field lengths, the JSON payload and the sender.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] for the first invalid field.
    pub fn check(&self) -> CheckResult {
        if !is_valid_name(&self.channel_id, limits::CHANNEL_ID_MAX)
            || !is_valid_name(&self.client_msg_no, limits::CLIENT_MSG_NO_MAX)
        {
            return invalid("channel_id and client_msg_no must be 1 to 255 bytes");
        }
        if !is_valid_name(&self.event_id, limits::EVENT_NAME_MAX)
            || !is_valid_name(&self.event_type, limits::EVENT_NAME_MAX)
        {
            return invalid("event_id and event_type must be 1 to 255 bytes");
        }
        if self.event_key.len() > limits::EVENT_NAME_MAX || self.visibility.len() > limits::EVENT_NAME_MAX {
            return invalid("event_key and visibility must be at most 255 bytes");
        }
        if *self.event_key == *FINISH_LANE && !self.event_type.trim().eq_ignore_ascii_case("stream.finish") {
            return invalid("event_key __finish__ is reserved for the event_type stream.finish");
        }
        if self.payload.len() > limits::EVENT_PAYLOAD_MAX || !(self.payload.is_empty() || is_json(&self.payload)) {
            return invalid("payload must be JSON of at most 256 KiB");
        }
        if parse_end_payload(&self.payload).error.len() > limits::EVENT_ERROR_MAX {
            return invalid("the error field of the payload must be at most 1 KiB");
        }
        check_sender(&self.from_uid)
    }
}

impl EventSync {
    /// Validates the fields that identify the message.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] if `channel_id` or `client_msg_no` is blank, or if `client_msg_no` is too long.
    pub fn check(&self) -> CheckResult {
        if is_blank(&self.channel_id) || !is_valid_name(&self.client_msg_no, limits::CLIENT_MSG_NO_MAX) {
            return invalid("channel_id and client_msg_no must be 1 to 255 bytes");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::boxed::Box;
    use alloc::vec;
    use alloc::vec::Vec;
    use bytes::Bytes;
    use wukong_proto::Flags;

    fn normalize(send: SendRequest) -> Result<SendRequest, Text> {
        let mut request = ApiRequest::Send(Box::new(send));
        match (request.normalize_and_check(), request) {
            (Ok(()), ApiRequest::Send(send)) => Ok(*send),
            (Err(Refusal::Invalid(reason)), _) => Err(reason),
            other => panic!("{other:?}"),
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
        let subscribers = vec![Text::from("u")];
        assert_eq!(check_batch(&"a".into(), &subscribers, b"x"), Ok(()));
        assert_eq!(check_batch(&channel::SYSTEM_UID.into(), &subscribers, b"x"), Ok(()));
        for (from, to, payload) in [
            (" ", subscribers.clone(), "x"),
            ("a@", subscribers.clone(), "x"),
            ("a", Vec::new(), "x"),
            ("a", vec!["u".into(); 1_001], "x"),
            ("a", subscribers, ""),
        ] {
            assert!(check_batch(&from.into(), &to, payload.as_bytes()).is_err(), "{from} {}", to.len());
        }
    }
}
