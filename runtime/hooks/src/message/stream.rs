//! The JSON form of message events: the stream fields of a message object (http-api 2.7, 5.4) and the rows of
//! `/message/eventsync` (http-api 5.3).
//!
//! A *message event* updates a message that was already sent, for example with the next part of an AI reply. Each event
//! belongs to a *lane*, which is one stream of such updates. A lane's *snapshot* is its accumulated content.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;
use wukong_api::store::events::{Lane, LaneStatus, MessageEvents};
use wukong_api::tables::events::FINISH_LANE;
use wukong_proto::events::parse_text;

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The JSON fields that a message has only if the stream bit of its `setting` is set. The default value serializes to
/// no fields.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct StreamFields<'a> {
    #[serde(skip_serializing_if = "is_zero")]
    end: u8,
    #[serde(skip_serializing_if = "is_zero")]
    end_reason: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schema(format = Byte)]
    stream_data: String,
    #[serde(skip_serializing_if = "is_zero")]
    incomplete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    event_meta: Option<EventMeta<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    event_sync_hint: Option<SyncHint<'a>>,
}

#[derive(Debug, Serialize, ToSchema)]
struct SyncHint<'a> {
    client_msg_no: &'a str,
    from_msg_event_seq: u64,
}

#[derive(Debug, Serialize, ToSchema)]
struct EventMeta<'a> {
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
    events: Vec<LaneSummary<'a>>,
}

#[derive(Debug, Serialize, ToSchema)]
struct LaneSummary<'a> {
    event_key: &'a str,
    status: &'static str,
    #[serde(skip_serializing_if = "is_zero")]
    last_msg_event_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = serde_json::Value)]
    snapshot: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "is_zero")]
    end_reason: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    incomplete: bool,
}

/// Returns the lane's snapshot as raw JSON, or `None` if it is empty or is not valid JSON.
fn snapshot(lane: &Lane) -> Option<&RawValue> {
    serde_json::from_slice(&lane.snapshot).ok()
}

impl<'a> StreamFields<'a> {
    /// Summarizes the events of one message. If `with_snapshots` is `true`, the summary includes the snapshot of each
    /// lane.
    #[must_use]
    pub fn new(client_msg_no: &'a str, events: &'a MessageEvents, with_snapshots: bool) -> Self {
        // `FINISH_LANE` only records that the whole message is finished. It is reported as `completed`, not as a lane.
        let lanes: Vec<&Lane> = events.lanes.iter().filter(|lane| *lane.key != *FINISH_LANE).collect();
        let summarize = |lane: &&'a Lane| LaneSummary {
            event_key: &lane.key,
            status: lane.status.name(),
            last_msg_event_seq: lane.seq,
            snapshot: snapshot(lane).filter(|_| with_snapshots),
            end_reason: lane.end_reason,
            error: &lane.error,
            incomplete: lane.incomplete,
        };
        let meta = EventMeta {
            has_events: !events.lanes.is_empty(),
            completed: events.lane(FINISH_LANE).is_some(),
            event_version: events.last_seq,
            last_msg_event_seq: events.last_seq,
            event_count: lanes.len(),
            open_event_count: lanes.iter().filter(|lane| lane.status == LaneStatus::Open).count(),
            events: lanes.iter().map(summarize).collect(),
        };
        let hint = SyncHint { client_msg_no, from_msg_event_seq: 0 };
        let stream = Self { event_meta: Some(meta), event_sync_hint: Some(hint), ..Self::default() };
        // Older clients do not know about lanes. They read the text and the end state of the `main` lane from top-level
        // fields.
        let Some(main) = events.lane("main") else { return stream };
        let data = parse_text(&main.snapshot).map_or_else(|| main.snapshot.clone(), |text| text.into_bytes());
        Self {
            end: u8::from(main.status.is_terminal()),
            end_reason: main.end_reason,
            error: &main.error,
            stream_data: STANDARD.encode(data),
            incomplete: main.incomplete,
            ..stream
        }
    }
}

/// One row in the response of `/message/eventsync`: the last stored event of a lane.
#[derive(Debug, Serialize, ToSchema)]
pub struct EventRow<'a> {
    msg_event_seq: u64,
    event_id: &'a str,
    event_key: &'a str,
    event_type: &'a str,
    visibility: &'a str,
    occurred_at: i64,
    #[serde(skip_serializing_if = "is_zero")]
    incomplete: bool,
    /// The accumulated content of the lane. If it has none, an object with `status`, `end_reason` and `error`.
    #[schema(value_type = serde_json::Value)]
    payload: EventRowPayload<'a>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum EventRowPayload<'a> {
    Snapshot(&'a RawValue),
    State { status: &'static str, end_reason: u8, error: &'a str },
}

impl<'a> From<&'a Lane> for EventRow<'a> {
    fn from(lane: &'a Lane) -> Self {
        let state =
            || EventRowPayload::State { status: lane.status.name(), end_reason: lane.end_reason, error: &lane.error };
        Self {
            msg_event_seq: lane.seq,
            event_id: &lane.event_id,
            event_key: &lane.key,
            event_type: &lane.event_type,
            visibility: &lane.visibility,
            occurred_at: lane.occurred_at,
            incomplete: lane.incomplete,
            payload: snapshot(lane).map_or_else(state, EventRowPayload::Snapshot),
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
            status: LaneStatus::Error,
            seq: 2,
            end_reason: 3,
            error: "why".into(),
            snapshot: text_snapshot("hi"),
            ..Lane::default()
        };
        let tool = Lane { key: "tool".into(), status: LaneStatus::Open, has_unsaved_deltas: true, ..Lane::default() };
        let finish = Lane { key: FINISH_LANE.into(), status: LaneStatus::Closed, seq: 4, ..Lane::default() };
        MessageEvents { last_seq: 4, lanes: vec![main, tool, finish], ..MessageEvents::default() }
    }

    #[test]
    fn stream_fields_include_lanes_and_legacy_fields() {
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
        assert_eq!(to_value(StreamFields::new("m", &events, true)).unwrap(), expected);
        expected["event_meta"]["events"][0].as_object_mut().unwrap().remove("snapshot");
        assert_eq!(to_value(StreamFields::new("m", &events, false)).unwrap(), expected);
        let without_events = to_value(StreamFields::new("m", &MessageEvents::default(), true)).unwrap();
        assert_eq!(without_events["event_meta"], json!({"has_events": false, "completed": false}));
        let json_lane = Lane { key: "main".into(), snapshot: "[1]".into(), ..Lane::default() };
        let json_events = MessageEvents { lanes: vec![json_lane], ..MessageEvents::default() };
        assert_eq!(to_value(StreamFields::new("m", &json_events, true)).unwrap()["stream_data"], json!("WzFd"));
    }

    #[test]
    fn event_row_payload_is_snapshot_or_lane_state() {
        let events = events();
        let payload = |lane: usize| to_value(EventRow::from(&events.lanes[lane])).unwrap()["payload"].clone();
        assert_eq!(payload(0), json!({"kind": "text", "text": "hi"}));
        assert_eq!(payload(1), json!({"status": "open", "end_reason": 0, "error": ""}));
    }
}
