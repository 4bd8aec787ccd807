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
use wukong_proto::Setting;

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

    /// Returns `false` for the system user and for an empty uid, which have no data of their own.
    pub fn is_chat_user(&self) -> bool {
        !self.id.is_empty() && self.id != channel::SYSTEM_UID
    }

    /// Returns the kind of channel, for the final report, if the import omits this channel by design.
    pub fn omission_category(&self) -> Option<&'static str> {
        if self.id.ends_with(channel::CMD_SUFFIX) || self.kind == channel_type::TEMP {
            return Some("command channels and temporary channels");
        }
        (self.id.is_empty() || self.is_user() && !self.is_chat_user()).then_some("records of the system user")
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
        fields["channel_id"] = json!(self.id);
        fields["channel_type"] = json!(self.kind);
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
        let messages = server.post::<Page>("/channel/messagesync", &body)?.messages.unwrap_or_default();
        Ok(messages.into_iter().filter(|message| message.is_deleted == 0).collect())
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
    /// 1 if the target server returned this entry in place of a message that it hides.
    #[serde(default, skip_serializing)]
    is_deleted: u8,
    /// The visibility of each lane that is not public, by `event_key`. It comes from a separate request.
    #[serde(skip)]
    pub private_lanes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    red_dot: u8,
    sync_once: u8,
}

fn text_or_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<String, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// The name under which a difference in the streamed content is reported.
const STREAM_FIELD: &str = "event_meta";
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

    /// Returns `true` if the message can receive more events on the source.
    pub fn is_unfinished_stream(&self) -> bool {
        Setting(self.setting).stream() && !self.is_completed()
    }

    fn is_completed(&self) -> bool {
        self.event_meta["completed"] == true
    }

    /// Returns the fields that change when the message receives an event.
    pub fn stream_state(&self) -> impl Serialize {
        (self.is_completed(), self.lane_states(&BTreeMap::new()))
    }

    /// Returns `true` if `copy` may lack some of this message's streamed content. The target does not show private
    /// lanes, so they count as missing until the copy is completed.
    pub fn needs_events(&self, copy: Option<&Self>) -> bool {
        copy.is_some_and(|copy| {
            self.differing_field(copy) == Some(STREAM_FIELD) || !(self.private_lanes.is_empty() || copy.is_completed())
        })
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

    /// Returns the name of the first field in which `copy` differs from this message, or `None` if they are equal.
    pub fn differing_field(&self, copy: &Self) -> Option<&'static str> {
        let stream = |message: &Self| (message.is_completed(), message.lane_states(&self.private_lanes));
        let fields = [
            ("message_id", self.message_id == copy.message_id),
            ("timestamp", self.timestamp == copy.timestamp),
            ("from_uid", self.from_uid == copy.from_uid),
            ("client_msg_no", self.client_msg_no == copy.client_msg_no),
            ("header", self.header == copy.header),
            ("setting", self.setting == copy.setting),
            ("expire", self.expire == copy.expire),
            ("topic", self.topic == copy.topic),
            ("payload", self.payload == copy.payload),
            (STREAM_FIELD, stream(self) == stream(copy)),
            ("stream_data", self.stream_data == copy.stream_data || self.private_lanes.contains_key("main")),
        ];
        fields.into_iter().find(|(_, is_equal)| !is_equal).map(|(name, _)| name)
    }

    /// Returns the state of each lane by `event_key`, except for the lanes that are keys of `excluded`.
    fn lane_states(&self, excluded: &BTreeMap<String, String>) -> BTreeMap<String, Value> {
        let state = |lane: &Value| {
            // When a stream finishes, the target server closes the lanes that are still open, but the source server
            // does not. Treat such lanes as closed on both servers.
            let end_event = end_event_type(lane).or(self.is_completed().then_some("stream.close"));
            let key = lane["event_key"].as_str().unwrap_or_default().to_owned();
            (key, json!([end_event, LANE_FIELDS.map(|name| &lane[name])]))
        };
        self.lanes().map(state).filter(|(key, _)| !excluded.contains_key(key)).collect()
    }

    /// Returns the lanes of a streamed message. `__finish__` is not a real lane: it only marks the message as completed
    /// (http-api 5.1).
    fn lanes(&self) -> impl Iterator<Item = &Value> {
        self.event_meta["events"].as_array().into_iter().flatten().filter(|lane| lane["event_key"] != "__finish__")
    }

    /// Returns the request fields that identify this message in the routes for events (http-api 5.1, 5.3).
    pub fn event_target(&self, channel: &Channel) -> Value {
        // In a person channel, the request names the sender in `from_uid` and the other user in `channel_id`.
        let (from_uid, id) = match channel.reader() {
            (reader, peer) if channel.kind == channel_type::PERSON && peer != self.from_uid => (reader, peer),
            (reader, peer) if channel.kind == channel_type::PERSON => (peer, reader),
            (_, id) => (self.from_uid.as_str(), id),
        };
        json!({
            "channel_id": id, "channel_type": channel.kind, "from_uid": from_uid, "message_id": self.message_id,
            "client_msg_no": self.client_msg_no,
        })
    }

    /// Returns the `/message/event` request bodies that recreate the current state of each lane of a streamed message
    /// (http-api 5.1, 5.4).
    pub fn event_requests(&self, channel: &Channel) -> Vec<Value> {
        let event = |key: &Value, kind: &str, payload: Value| {
            let mut body = self.event_target(channel);
            // The event ID includes a hash of the lane and its payload. Otherwise the target would discard updated text
            // as a duplicate event.
            let hash = crc32fast::hash(format!("{key}{payload}").as_bytes());
            body["event_id"] = json!(format!("import {kind} {hash:x}"));
            body["event_type"] = json!(kind);
            body["visibility"] = json!(key.as_str().and_then(|key| self.private_lanes.get(key)));
            body["occurred_at"] = json!(self.timestamp.saturating_mul(1000));
            body["event_key"] = key.clone();
            body["payload"] = payload;
            body
        };
        let lane_event = |lane: &Value| {
            let Some(kind) = end_event_type(lane) else {
                return event(&lane["event_key"], "stream.snapshot", lane["snapshot"].clone());
            };
            let fields = LANE_FIELDS.into_iter().filter_map(|name| Some((name, lane.get(name)?.clone())));
            event(&lane["event_key"], kind, fields.collect())
        };
        let finish = self.is_completed().then(|| event(&Value::Null, "stream.finish", Value::Null));
        self.lanes().map(lane_event).chain(finish).collect()
    }
}
