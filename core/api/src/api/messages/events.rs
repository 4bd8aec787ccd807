//! API requests that append and read the events of a message.

use crate::api::spec::{CheckResult, Validate, check_sender, invalid, is_blank};
use crate::limits;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::kind;
use wukong_base::map::BTreeMap;
use wukong_proto::events::{is_json, parse_end_payload};
use wukong_proto::{Actor, Text};
use wukong_store::Record;
use wukong_store::events::{Lane, LaneStatus, MessageEvents};
use wukong_store::tables::messages::events::FINISH_LANE;

fn is_valid_name(text: &Text, len_max: usize) -> bool {
    !is_blank(text) && text.len() <= len_max
}

/// An event to append to a message, such as a text delta or the end of a stream (`POST /message/event`, http-api 5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRequest {
    /// The channel id, in client form as `from_uid` would write it.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The sender of the message. Together with `client_msg_no`, it identifies the message. If it is empty and
    /// `message_id` is 0, the channel must have only one message with that `client_msg_no`.
    pub from_uid: Text,
    /// The id of the message, or 0. It identifies the message if `from_uid` is empty.
    pub message_id: i64,
    /// The `client_msg_no` of the message.
    pub client_msg_no: Text,
    /// The caller's id for this event, 1 to 255 bytes.
    pub event_id: Text,
    /// The kind of event, such as `stream.delta`. Comparisons ignore case and surrounding whitespace.
    pub event_type: Text,
    /// The key of the lane that the event belongs to. Empty means `main`.
    pub event_key: Text,
    /// The visibility of the event. `private` and `restricted` permanently hide the lane, except from a reader that
    /// sets [`EventSync::include_private`].
    pub visibility: Text,
    /// The time of the event, in Unix milliseconds. 0 means now.
    pub occurred_at: i64,
    /// The event data as JSON text, or empty.
    pub payload: Bytes,
}

impl Validate for EventRequest {
    fn check(&self) -> CheckResult {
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

    fn normalize_and_check(&mut self) -> CheckResult {
        self.from_uid = Text::from(self.from_uid.trim());
        self.event_key = Text::from(self.event_key.trim());
        self.check()
    }
}

impl EventRequest {
    /// Returns `true` if the stored id of the channel depends on the sender, which the request omits.
    #[must_use]
    pub fn needs_session(&self) -> bool {
        let is_pair = kind::is_two_party(self.channel_type);
        is_pair && self.from_uid.is_empty() && !self.channel_id.contains('@')
    }
}

/// The outcome of appending an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventResponse {
    /// The sender of the message, even if the request omitted it.
    pub from_uid: Text,
    /// The key of the lane that received the event.
    pub event_key: Text,
    /// The seq of the event. Text deltas are not stored individually and have no seq of their own. For a delta, this is
    /// the seq of the lane's last stored event.
    pub seq: u64,
    /// The status of the lane after the event.
    pub status: LaneStatus,
    /// Whether a part of the lane's content was lost in a crash. A snapshot with the whole content repairs the lane.
    pub incomplete: bool,
}

/// A query for the event lanes of a message (`POST /message/eventsync`, http-api 5.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSync {
    /// The party for which the lanes are read. For a user, `channel_id` is written from that user's point of view, and
    /// private lanes are never returned.
    #[serde(rename = "login_uid")]
    pub actor: Actor,
    /// The user from whose point of view `channel_id` is written. May be empty if `channel_id` is in stored form. If
    /// several messages have the `client_msg_no`, this user's message is selected.
    pub from_uid: Text,
    /// The channel id, in client form, or in stored form if the backend reads without `from_uid`.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The `client_msg_no` of the message.
    pub client_msg_no: Text,
    /// The key of the lane to read. Empty means all lanes.
    pub event_key: Text,
    /// If not 0, the query returns only lanes whose last event has a seq above this value.
    pub after_seq: u64,
    /// The maximum number of lanes, not counting those with only deltas. 0 means 200, and values above 2000 mean 2000.
    pub limit: u32,
    /// Whether to include private and restricted lanes.
    pub include_private: bool,
    /// The id of the message, or 0 to identify the message by `client_msg_no`.
    pub for_message_id: i64,
}

impl Validate for EventSync {
    fn check(&self) -> CheckResult {
        if is_blank(&self.channel_id) || !is_valid_name(&self.client_msg_no, limits::CLIENT_MSG_NO_MAX) {
            return invalid("channel_id and client_msg_no must be 1 to 255 bytes");
        }
        if self.from_uid.len().max(self.actor.login_uid().len()) > limits::UID_MAX {
            return invalid("from_uid and login_uid must be at most 120 bytes");
        }
        Ok(())
    }

    fn normalize_and_check(&mut self) -> CheckResult {
        self.event_key = Text::from(self.event_key.trim());
        self.check()
    }
}

impl EventSync {
    /// Creates a query of `actor` for the public lanes. The caller sets the channel and the message.
    #[must_use]
    pub const fn new(actor: Actor) -> Self {
        Self {
            actor,
            from_uid: Text::EMPTY,
            channel_id: Text::EMPTY,
            channel_type: 0,
            client_msg_no: Text::EMPTY,
            event_key: Text::EMPTY,
            after_seq: 0,
            limit: 0,
            include_private: false,
            for_message_id: 0,
        }
    }

    /// Returns the user from whose point of view `channel_id` is written.
    #[must_use]
    pub fn reader(&self) -> &Text {
        self.actor.uid().unwrap_or(&self.from_uid)
    }
}

/// One page of the event lanes of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LanePage {
    /// The lanes, sorted by the seq of their last event.
    pub lanes: Vec<Lane>,
    /// Whether more lanes follow.
    pub more: bool,
}

/// The events of the messages in a response, by message id (http-api 5.4). A message that cannot have events has no
/// entry.
///
/// If a lane has newer text that exists only in memory, the entry contains that text instead of the stored text.
pub type Events = BTreeMap<i64, Box<MessageEvents>>;

/// Returns the total size of messages and their events, in bytes.
#[must_use]
pub fn total_bytes(records: &[Record], events: &Events) -> usize {
    records.iter().map(Record::size).sum::<usize>() + events.values().map(|e| e.bytes()).sum::<usize>()
}
