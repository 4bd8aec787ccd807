//! Channels and messages in the JSON format that the APIs of the source and target servers share.
//!
//! A streamed message receives more content through events after it has been sent. Its events are grouped into lanes:
//! each lane is one stream of updates, identified by its `event_key`.

use super::server_api::{Result, ServerApi, url_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::limits;

/// A channel or a user. A channel is identified by its type and its internal ID, which is `uid1@uid2` for a person
/// channel.
///
/// A user is represented by the channel that holds the user's flags and lists. That channel has the person type, and
/// its ID is the uid (http-api 6).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Channel {
    #[serde(rename = "channel_id")]
    pub id: String,
    #[serde(rename = "channel_type")]
    pub kind: u8,
}

impl Channel {
    pub fn user(uid: &str) -> Self {
        Self { id: uid.to_owned(), kind: channel_type::PERSON }
    }

    pub fn is_user(&self) -> bool {
        self.kind == channel_type::PERSON && !self.id.contains('@')
    }

    /// Returns `false` for command channels, temporary channels (the recipient lists of commands), the system user and
    /// empty IDs.
    pub fn should_import(&self) -> bool {
        let is_system = self.is_user() && self.id == channel::SYSTEM_UID;
        !(is_system || self.id.is_empty() || self.id.ends_with(channel::CMD_SUFFIX) || self.kind == channel_type::TEMP)
    }

    /// Returns `true` if the target server allows this ID.
    pub fn is_valid(&self) -> bool {
        if self.is_user() {
            return channel::check_uid(&self.id).is_ok();
        }
        channel::stored_key_for_read("", &self.id, self.kind).is_ok()
    }

    pub fn key(&self) -> ChannelKey {
        ChannelKey { id: self.id.as_str().into(), kind: self.kind }
    }

    /// Returns the URL query parameters that identify the channel.
    pub fn query(&self) -> String {
        format!("channel_id={}&channel_type={}", url_encode(&self.id), self.kind)
    }

    /// Adds the channel's ID and type to `fields` to form a request body.
    pub fn request_body(&self, mut fields: Value) -> Value {
        (fields["channel_id"], fields["channel_type"]) = (json!(self.id), json!(self.kind));
        fields
    }

    /// Returns the uid of a user who can read all messages of the channel, and the channel ID that this user must put
    /// in requests.
    pub fn reader(&self) -> (&str, &str) {
        // Read a person channel as the second user in its internal ID. The source server rebuilds the internal ID from
        // the two uids in the request. It orders them by their CRC-32 values, but puts the reader second if the values
        // are equal. With the second user as the reader, the rebuilt ID is correct in both cases.
        let pair = channel::split(&self.id).filter(|_| self.kind == channel_type::PERSON);
        pair.map_or((channel::SYSTEM_UID, &self.id), |(first, second)| (second, first))
    }

    /// Reads up to `limit` messages of the channel from `server`, starting at seq `from`.
    pub fn read_messages(&self, server: &ServerApi, from: u64, limit: usize) -> Result<Vec<Message>> {
        #[derive(Deserialize)]
        struct Page {
            messages: Option<Vec<Message>>,
        }
        let (login_uid, id) = self.reader();
        let body = json!({
            "login_uid": login_uid, "channel_id": id, "channel_type": self.kind,
            "start_message_seq": from, "limit": limit, "pull_mode": 1, "event_summary_mode": "full",
        });
        Ok(server.post::<Page>("/channel/messagesync", &body)?.messages.unwrap_or_default())
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_user() {
            write!(f, "user {:?}", self.id)
        } else {
            write!(f, "channel {:?} (type {})", self.id, self.kind)
        }
    }
}

/// A message (http-api 2.7). Only the fields that `/message/import` stores are serialized.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Message {
    pub message_seq: u64,
    pub message_id: i64,
    pub timestamp: u64,
    pub from_uid: String,
    pub expire: u32,
    client_msg_no: String,
    header: Header,
    setting: u8,
    #[serde(default)]
    topic: String,
    /// The payload, encoded as Base64.
    #[serde(deserialize_with = "text_or_null")]
    payload: String,
    /// The streamed content of the `main` lane, encoded as Base64.
    #[serde(default, skip_serializing)]
    stream_data: String,
    /// The state of the lanes of a streamed message, or `null` if the message is not streamed.
    #[serde(default, skip_serializing)]
    event_meta: Value,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    red_dot: u8,
    sync_once: u8,
}

fn text_or_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<String, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// The JSON fields that hold the final state of a lane.
const LANE_FIELDS: [&str; 3] = ["snapshot", "end_reason", "error"];

/// Returns the type of the event that ended a lane, or `None` if the lane is still open.
fn end_event_type(lane: &Value) -> Option<&'static str> {
    match lane["status"].as_str()? {
        "closed" => Some("stream.close"),
        "error" => Some("stream.error"),
        "cancelled" => Some("stream.cancel"),
        _ => None,
    }
}

impl Message {
    /// Returns a placeholder for a seq that has no importable message, so that later messages keep their seqs.
    ///
    /// `next` is the source message at this seq, or the first one after it. The placeholder is 2 s older than `next`
    /// and expires after 1 s. It has therefore already expired, and clients never see it.
    pub fn placeholder(message_seq: u64, next: &Self) -> Self {
        Self { message_seq, timestamp: next.timestamp.saturating_sub(2), expire: 1, ..Self::default() }
    }

    pub fn is_streamed(&self) -> bool {
        !self.event_meta.is_null()
    }

    /// Returns the size of the decoded payload.
    pub fn payload_bytes(&self) -> usize {
        self.payload.trim_end_matches('=').len() * 3 / 4
    }

    /// Returns `true` if all fields are within the size limits of the target server.
    pub fn is_within_limits(&self) -> bool {
        self.payload_bytes() <= limits::PAYLOAD_MAX
            && self.from_uid.len() <= limits::UID_MAX
            && self.client_msg_no.len() <= limits::CLIENT_MSG_NO_MAX
            && self.topic.len() <= limits::CHANNEL_ID_MAX
    }

    /// Returns the fields that must be equal in the original message and its copy.
    pub fn comparable_content(&self) -> impl PartialEq {
        let texts = [&self.from_uid, &self.client_msg_no, &self.topic, &self.payload, &self.stream_data];
        let completed = self.event_meta["completed"] == true;
        let lanes = self.lanes().map(|lane| {
            // When a stream finishes, the target server closes the lanes that are still open, but the source server
            // does not. Treat such lanes as closed on both servers.
            let end_event = end_event_type(lane).or(completed.then_some("stream.close"));
            (lane["event_key"].as_str(), (end_event, LANE_FIELDS.map(|name| &lane[name])))
        });
        let stream = (completed, lanes.collect::<BTreeMap<_, _>>());
        (self.message_seq, self.message_id, self.timestamp, self.expire, self.setting, &self.header, texts, stream)
    }

    /// Returns the lanes of a streamed message. `__finish__` is not a real lane: it only marks the message as completed
    /// (http-api 5.1).
    fn lanes(&self) -> impl Iterator<Item = &Value> {
        self.event_meta["events"].as_array().into_iter().flatten().filter(|lane| lane["event_key"] != "__finish__")
    }

    /// Returns the `/message/event` request bodies that recreate the current state of each lane of a streamed message
    /// (http-api 5.1, 5.4).
    pub fn event_requests(&self, channel: &Channel) -> Vec<Value> {
        // In a person channel, the request names the sender in `from_uid` and the other user in `channel_id`.
        let (from_uid, id) = match channel.reader() {
            (reader, peer) if channel.kind == channel_type::PERSON && peer != self.from_uid => (reader, peer),
            (reader, peer) if channel.kind == channel_type::PERSON => (peer, reader),
            (_, id) => (self.from_uid.as_str(), id),
        };
        let event = |key: &Value, kind: &str, payload: Value| {
            // The event ID includes a hash of the payload. Otherwise the target would discard updated text as a
            // duplicate event.
            let event_id = format!("import {kind} {:x}", crc32fast::hash(payload.to_string().as_bytes()));
            json!({
                "channel_id": id, "channel_type": channel.kind, "from_uid": from_uid, "message_id": self.message_id,
                "client_msg_no": self.client_msg_no, "occurred_at": self.timestamp.saturating_mul(1000),
                "event_id": event_id, "event_key": key, "event_type": kind, "payload": payload,
            })
        };
        let lane_event = |lane: &Value| {
            let Some(kind) = end_event_type(lane) else {
                return event(&lane["event_key"], "stream.snapshot", lane["snapshot"].clone());
            };
            let fields = LANE_FIELDS.into_iter().filter_map(|name| Some((name, lane.get(name)?.clone())));
            event(&lane["event_key"], kind, fields.collect())
        };
        let finish = (self.event_meta["completed"] == true).then(|| event(&Value::Null, "stream.finish", Value::Null));
        self.lanes().map(lane_event).chain(finish).collect()
    }
}
