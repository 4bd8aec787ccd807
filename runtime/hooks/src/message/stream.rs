//! What events made of a message, as members of its object (http-api 2.7, 5.4), and as rows of their own (5.3).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;
use wukong_api::store::events::{Lane, MessageEvents, Status};
use wukong_api::tables::events::FINISH;
use wukong_proto::events::text_of;

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The members that only messages with the stream bit have.
#[derive(Debug, Default, Serialize)]
pub struct Stream<'a> {
    #[serde(skip_serializing_if = "is_zero")]
    end: u8,
    #[serde(skip_serializing_if = "is_zero")]
    end_reason: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    #[serde(skip_serializing_if = "String::is_empty")]
    stream_data: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_meta: Option<Meta<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_sync_hint: Option<Hint<'a>>,
}

#[derive(Debug, Serialize)]
struct Hint<'a> {
    client_msg_no: &'a str,
    from_msg_event_seq: u64,
}

#[derive(Debug, Serialize)]
struct Meta<'a> {
    has_events: bool,
    completed: bool,
    #[serde(skip_serializing_if = "is_zero")]
    event_version: u64,
    #[serde(skip_serializing_if = "is_zero")]
    last_msg_event_seq: u64,
    #[serde(skip_serializing_if = "is_zero")]
    event_count: usize,
    #[serde(skip_serializing_if = "is_zero")]
    open_event_count: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    events: Vec<Key<'a>>,
}

#[derive(Debug, Serialize)]
struct Key<'a> {
    event_key: &'a str,
    status: &'static str,
    #[serde(skip_serializing_if = "is_zero")]
    last_msg_event_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "is_zero")]
    end_reason: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
}

fn snapshot(lane: &Lane) -> Option<&RawValue> {
    serde_json::from_slice(&lane.snapshot).ok()
}

impl<'a> Stream<'a> {
    /// `full`: with the snapshots of all keys.
    #[must_use]
    pub fn new(client_msg_no: &'a str, events: &'a MessageEvents, full: bool) -> Self {
        let lanes: Vec<&Lane> = events.lanes.iter().filter(|l| *l.key != *FINISH).collect();
        let key = |l: &&'a Lane| Key {
            event_key: &l.key,
            status: l.status.name(),
            last_msg_event_seq: l.seq,
            snapshot: snapshot(l).filter(|_| full),
            end_reason: l.end_reason,
            error: &l.error,
        };
        let meta = Meta {
            has_events: !events.lanes.is_empty(),
            completed: events.lane(FINISH).is_some(),
            event_version: events.last,
            last_msg_event_seq: events.last,
            event_count: lanes.len(),
            open_event_count: lanes.iter().filter(|l| l.status == Status::Open).count(),
            events: lanes.iter().map(key).collect(),
        };
        let hint = Hint { client_msg_no, from_msg_event_seq: 0 };
        let stream = Self { event_meta: Some(meta), event_sync_hint: Some(hint), ..Self::default() };
        // Older clients know one text, and whether it is over.
        let Some(main) = events.lane("main") else { return stream };
        let data = text_of(&main.snapshot).map_or_else(|| main.snapshot.clone(), |text| text.into_bytes());
        Self {
            end: u8::from(main.status.is_terminal()),
            end_reason: main.end_reason,
            error: &main.error,
            stream_data: STANDARD.encode(data),
            ..stream
        }
    }
}

/// A row of `/message/eventsync`.
#[derive(Debug, Serialize)]
pub struct Row<'a> {
    msg_event_seq: u64,
    event_id: &'a str,
    event_key: &'a str,
    event_type: &'a str,
    visibility: &'a str,
    occurred_at: i64,
    payload: Shown<'a>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Shown<'a> {
    Snapshot(&'a RawValue),
    State { status: &'static str, end_reason: u8, error: &'a str },
}

impl<'a> From<&'a Lane> for Row<'a> {
    fn from(l: &'a Lane) -> Self {
        let state = || Shown::State { status: l.status.name(), end_reason: l.end_reason, error: &l.error };
        Self {
            msg_event_seq: l.seq,
            event_id: &l.event_id,
            event_key: &l.key,
            event_type: &l.event_type,
            visibility: &l.visibility,
            occurred_at: l.occurred_at,
            payload: snapshot(l).map_or_else(state, Shown::Snapshot),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{json, to_value};
    use wukong_proto::events::text_snapshot;

    fn events() -> MessageEvents {
        let main = Lane {
            key: "main".into(),
            status: Status::Error,
            seq: 2,
            end_reason: 3,
            error: "why".into(),
            snapshot: text_snapshot("hi"),
            ..Lane::default()
        };
        let tool = Lane { key: "tool".into(), status: Status::Open, ahead: true, ..Lane::default() };
        let finish = Lane { key: FINISH.into(), status: Status::Closed, seq: 4, ..Lane::default() };
        MessageEvents { last: 4, lanes: vec![main, tool, finish], ..MessageEvents::default() }
    }

    #[test]
    fn a_message_shows_its_keys_and_what_older_clients_know() {
        let mut expected = json!({
            "end": 1, "end_reason": 3, "error": "why", "stream_data": "aGk=",
            "event_meta": {
                "has_events": true, "completed": true, "event_version": 4, "last_msg_event_seq": 4, "event_count": 2,
                "open_event_count": 1,
                "events": [
                    {"event_key": "main", "status": "error", "last_msg_event_seq": 2, "end_reason": 3, "error": "why",
                     "snapshot": {"kind": "text", "text": "hi"}},
                    {"event_key": "tool", "status": "open"},
                ],
            },
            "event_sync_hint": {"client_msg_no": "m", "from_msg_event_seq": 0},
        });
        let events = events();
        assert_eq!(to_value(Stream::new("m", &events, true)).unwrap(), expected);
        expected["event_meta"]["events"][0].as_object_mut().unwrap().remove("snapshot");
        assert_eq!(to_value(Stream::new("m", &events, false)).unwrap(), expected);
        let none = to_value(Stream::new("m", &MessageEvents::default(), true)).unwrap();
        assert_eq!(none["event_meta"], json!({"has_events": false, "completed": false}));
        let other = Lane { key: "main".into(), snapshot: "[1]".into(), ..Lane::default() };
        let other = MessageEvents { lanes: vec![other], ..MessageEvents::default() };
        assert_eq!(to_value(Stream::new("m", &other, true)).unwrap()["stream_data"], json!("WzFd"));
    }

    #[test]
    fn a_row_shows_its_snapshot_or_its_state() {
        let events = events();
        let payload = |lane: usize| to_value(Row::from(&events.lanes[lane])).unwrap()["payload"].clone();
        assert_eq!(payload(0), json!({"kind": "text", "text": "hi"}));
        assert_eq!(payload(1), json!({"status": "open", "end_reason": 0, "error": ""}));
    }
}
