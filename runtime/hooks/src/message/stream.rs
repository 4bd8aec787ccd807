//! The JSON form of message events: the stream fields of a message object (http-api 2.7, 5.4) and the rows of
//! `/message/eventsync` (http-api 5.3).
//!
//! A *message event* updates a message that was already sent, for example with the next part of an AI reply. Each event
//! belongs to a *lane*, which is one stream of such updates. A lane's *snapshot* is its accumulated content.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use wukong_api::store::events::{Lane, LaneStatus, MessageEvents};
use wukong_api::tables::messages::events::FINISH_LANE;
use wukong_proto::events::parse_text;
use wukong_types::messages::Message;
use wukong_types::messages::events::{EventMeta, EventRow, LaneSummary, SyncHint};

/// Returns the lane's snapshot as raw JSON, or `None` if it is empty or is not valid JSON.
fn snapshot(lane: &Lane) -> Option<&RawValue> {
    serde_json::from_slice(&lane.snapshot).ok()
}

/// Adds a summary of `events` to `message`. If `with_snapshots` is `true`, it includes the snapshot of each lane.
pub(super) fn add_stream_fields<'a>(message: &mut Message<'a>, events: &'a MessageEvents, with_snapshots: bool) {
    // `FINISH_LANE` only records that the whole message is finished. It is reported as `completed`, not as a lane.
    let lanes: Vec<&Lane> = events.lanes.iter().filter(|lane| *lane.key != *FINISH_LANE).collect();
    let summarize = |lane: &&'a Lane| LaneSummary {
        event_key: lane.key.as_str().into(),
        status: lane.status.name().into(),
        last_msg_event_seq: lane.seq,
        snapshot: snapshot(lane).filter(|_| with_snapshots).map(Cow::Borrowed),
        end_reason: lane.end_reason,
        error: lane.error.as_str().into(),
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
    message.event_meta = Some(meta);
    message.event_sync_hint = Some(SyncHint { client_msg_no: message.client_msg_no.clone(), from_msg_event_seq: 0 });
    // Older clients do not know about lanes. They read the text and the end state of the `main` lane from top-level
    // fields.
    let Some(main) = events.lane("main") else { return };
    let data = parse_text(&main.snapshot).map_or_else(|| main.snapshot.clone(), |text| text.into_bytes());
    message.end = u8::from(main.status.is_terminal());
    message.end_reason = main.end_reason;
    message.error = main.error.as_str().into();
    message.stream_data = STANDARD.encode(data);
    message.incomplete = main.incomplete;
}

/// Returns the row of `lane` in the response of `/message/eventsync`.
#[must_use]
pub fn event_row(lane: &Lane) -> EventRow<'_> {
    #[derive(Serialize)]
    struct LaneState<'a> {
        status: &'a str,
        end_reason: u8,
        error: &'a str,
    }
    let state = LaneState { status: lane.status.name(), end_reason: lane.end_reason, error: &lane.error };
    let encode_state = || Cow::Owned(to_raw_value(&state).expect("strings and a number have a JSON form"));
    EventRow {
        msg_event_seq: lane.seq,
        event_id: lane.event_id.as_str().into(),
        event_key: lane.key.as_str().into(),
        event_type: lane.event_type.as_str().into(),
        visibility: lane.visibility.as_str().into(),
        occurred_at: lane.occurred_at,
        incomplete: lane.incomplete,
        payload: snapshot(lane).map_or_else(encode_state, Cow::Borrowed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json, to_value};
    use wukong_proto::events::text_snapshot;

    /// Returns the fields that `events` add to a message. Also checks that a client reads the message without loss.
    fn stream_fields(events: &MessageEvents, with_snapshots: bool) -> Value {
        let mut message = Message { client_msg_no: "m".into(), ..Message::default() };
        let plain = to_value(&message).unwrap();
        add_stream_fields(&mut message, events, with_snapshots);
        let parsed: Message = serde_json::from_slice(&serde_json::to_vec(&message).unwrap()).unwrap();
        let mut fields = to_value(message).unwrap();
        assert_eq!(to_value(parsed).unwrap(), fields);
        fields.as_object_mut().unwrap().retain(|name, _| plain.get(name).is_none());
        fields
    }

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
        assert_eq!(stream_fields(&events, true), expected);
        expected["event_meta"]["events"][0].as_object_mut().unwrap().remove("snapshot");
        assert_eq!(stream_fields(&events, false), expected);
        let without_events = stream_fields(&MessageEvents::default(), true);
        assert_eq!(without_events["event_meta"], json!({"has_events": false, "completed": false}));
        let json_lane = Lane { key: "main".into(), snapshot: "[1]".into(), ..Lane::default() };
        let json_events = MessageEvents { lanes: vec![json_lane], ..MessageEvents::default() };
        assert_eq!(stream_fields(&json_events, true)["stream_data"], json!("WzFd"));
    }

    #[test]
    fn event_row_payload_is_snapshot_or_lane_state() {
        let events = events();
        let payload = |lane: usize| to_value(event_row(&events.lanes[lane])).unwrap()["payload"].clone();
        assert_eq!(payload(0), json!({"kind": "text", "text": "hi"}));
        assert_eq!(payload(1), json!({"status": "open", "end_reason": 0, "error": ""}));
    }
}
