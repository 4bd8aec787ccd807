//! Tests message events (streams) as backends and clients observe them.
//!
//! An event updates a message that was already sent. Each event belongs to a *lane*, which is one stream of updates to
//! the message. A *delta* appends to the lane's text, and a *snapshot* replaces the text.

use crate::support::{Node, SECOND, config};
use bytes::Bytes;
use wukong_core::api::{
    ApiRequest, ApiResponse, ConversationSync, EventRequest, EventResponse, EventSync, LanePage, MessageSync,
    SendRequest,
};
use wukong_core::error::Refusal;
use wukong_core::limits;
use wukong_core::store::events::{Lane, LaneStatus, MessageEvents};
use wukong_proto::events::parse_text;
use wukong_proto::{Actor, Frame, Setting, Text};

/// Builds an event for the message "m" from `bot` to Alice.
pub(super) fn event(kind: &str, id: &str, payload: &str) -> EventRequest {
    EventRequest {
        channel_id: "alice".into(),
        channel_type: 1,
        client_msg_no: "m".into(),
        event_id: id.into(),
        event_type: kind.into(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..EventRequest::default()
    }
}

pub(super) fn delta(id: &str, text: &str) -> EventRequest {
    event("stream.delta", id, &format!(r#"{{"kind":"text","delta":"{text}"}}"#))
}

/// Test helpers that write and read the streamed message "m" from `bot` to Alice.
pub(super) trait Producer {
    fn start_stream(&mut self);
    fn append_event(&mut self, e: EventRequest) -> Result<(u64, LaneStatus), Refusal>;
    fn sync_message_events(&mut self) -> MessageEvents;
    fn sync_lanes(&mut self, query: EventSync) -> (Vec<Lane>, bool);
}

impl Producer for Node {
    fn start_stream(&mut self) {
        let send = SendRequest {
            from_uid: "bot".into(),
            channel_id: "alice".into(),
            channel_type: 1,
            setting: Setting::STREAM,
            client_msg_no: "m".into(),
            payload: Bytes::from_static(b"{}"),
            ..SendRequest::default()
        };
        let sent = self.call(ApiRequest::Send(send.into()));
        assert!(matches!(&sent, ApiResponse::Sent(s) if s.seq == 1), "{sent:?}");
    }

    fn append_event(&mut self, e: EventRequest) -> Result<(u64, LaneStatus), Refusal> {
        match self.call(ApiRequest::AppendEvent(e.into())) {
            ApiResponse::Event(EventResponse { seq, status, from_uid, .. }) => {
                assert_eq!(from_uid, "bot", "the server must fill in the sender of the stream");
                Ok((seq, status))
            }
            ApiResponse::Refused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the message's events as Alice syncs them. Asserts that message sync and conversation sync agree.
    fn sync_message_events(&mut self) -> MessageEvents {
        let query = MessageSync {
            channel_id: "bot".into(),
            channel_type: 1,
            ..MessageSync::new(Actor::from_login_uid("alice"))
        };
        let ApiResponse::Messages(page) = self.call(query) else { panic!("expected a Messages response") };
        let conversation_query = ConversationSync { uid: "alice".into(), msg_count: 1, ..ConversationSync::default() };
        let ApiResponse::Conversations(rows) = self.call(conversation_query) else {
            panic!("expected a Conversations response")
        };
        assert_eq!(rows[0].events, page.events);
        *page.events[&page.messages[0].message_id].clone()
    }

    fn sync_lanes(&mut self, query: EventSync) -> (Vec<Lane>, bool) {
        let query = EventSync {
            from_uid: "bot".into(),
            channel_id: "alice".into(),
            channel_type: 1,
            client_msg_no: "m".into(),
            ..query
        };
        match self.call(ApiRequest::EventSync(query.into())) {
            ApiResponse::Events(LanePage { lanes, more }) => (lanes, more),
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn lane_text(lane: &Lane) -> Option<Text> {
    parse_text(&lane.snapshot)
}

/// Takes the EVENT frames written to `conn`, as (type, id, data).
pub(super) fn take_events(n: &mut Node, conn: u64) -> Vec<(String, String, serde_json::Value)> {
    let event = |f| match f {
        Frame::Event(e) => Some((
            e.kind.to_string(),
            e.id.to_string(),
            serde_json::from_slice(&e.data).expect("event data must be JSON"),
        )),
        _ => None,
    };
    n.take_frames(conn).into_iter().filter_map(event).collect()
}

#[test]
fn stream_is_delivered_and_readable_while_being_written() {
    for shards in [1, 4] {
        let mut n = Node::new(config(shards));
        n.log_in(0, 1, "alice");
        n.start_stream();
        n.take_frames(1);
        assert_eq!(n.append_event(delta("1", "a")), Ok((0, LaneStatus::Open)));
        let persists = n.persists;
        assert_eq!(n.append_event(delta("2", "b")), Ok((0, LaneStatus::Open)));
        assert_eq!(n.append_event(delta("2", "b")), Ok((0, LaneStatus::Open)), "a duplicate event must succeed");
        assert_eq!(n.persists, persists, "a delta must not be persisted");
        let events = n.sync_message_events();
        assert_eq!((events.lanes[0].status, lane_text(&events.lanes[0])), (LaneStatus::Open, Some("ab".into())));
        assert_eq!(n.append_event(event("Stream.Close ", "3", r#"{"end_reason":2}"#)), Ok((1, LaneStatus::Closed)));
        let events = n.sync_message_events();
        assert_eq!((events.lanes[0].end_reason, lane_text(&events.lanes[0])), (2, Some("ab".into())));
        assert_eq!(n.append_event(delta("4", "c")), Err(Refusal::StreamClosed));
        assert_eq!(
            n.append_event(event("stream.close", "5", "")),
            Ok((1, LaneStatus::Closed)),
            "closing a closed lane must change nothing"
        );
        assert_eq!(n.append_event(event("stream.finish", "6", "")), Ok((2, LaneStatus::Closed)));
        let delivered = take_events(&mut n, 1);
        let kinds_and_ids: Vec<_> = delivered.iter().map(|(kind, id, _)| (kind.as_str(), id.as_str())).collect();
        let expected = [("stream.delta", "1"), ("stream.delta", "2"), ("Stream.Close ", "3"), ("stream.finish", "6")];
        assert_eq!(kinds_and_ids, expected);
        let close = &delivered[2].2;
        assert_eq!(close["payload"], serde_json::json!({"end_reason": 2}), "the text must not be pushed again");
        assert_eq!((&close["from_uid"], &close["stream_status"]), (&"bot".into(), &"closed".into()));
        assert_ne!(close["message_id"], 0);
    }
}

#[test]
fn snapshot_text_counts_once_toward_limit_and_stream_can_finish() {
    let kib = |n: usize| "x".repeat(n * 1024);
    let snapshot = |id, n| event("stream.snapshot", id, &format!(r#"{{"kind":"text","text":"{}"}}"#, kib(n)));
    let in_lane = |lane: &str, e| EventRequest { event_key: lane.into(), ..e };
    let mut n = Node::new(config(1));
    n.start_stream();
    n.append_event(in_lane("thinking", snapshot("1", 200))).unwrap();
    n.append_event(snapshot("2", 160)).unwrap();
    assert_eq!(n.append_event(delta("3", &kib(20))), Ok((2, LaneStatus::Open)));
    assert_eq!(n.append_event(snapshot("4", 190)), Ok((3, LaneStatus::Open)), "a snapshot must replace the text");
    assert_eq!(n.append_event(delta("5", &kib(100))), Ok((3, LaneStatus::Open)));
    // The lanes now use 490 KiB of the message's 512 KiB limit. Only 390 KiB of that is stored, because the last delta
    // is only in memory.
    assert_eq!(n.append_event(delta("6", &kib(23))), Err(Refusal::StreamFull));
    assert_eq!(n.append_event(in_lane("notes", snapshot("7", 23))), Err(Refusal::StreamFull));
    assert_eq!(n.append_event(event("stream.finish", "8", "")).map(|(_, status)| status), Ok(LaneStatus::Closed));
    let main = n.sync_message_events().lanes.into_iter().find(|lane| lane.key == "main").unwrap();
    assert_eq!(lane_text(&main).map(|text| text.len()), Some(290 * 1024));
}

#[test]
fn first_delta_is_acked_only_after_lane_is_durable() {
    let mut n = Node::new(config(1));
    n.start_stream();
    n.hold_writes = true;
    let first = ApiRequest::AppendEvent(delta("1", "a").into());
    assert_eq!(n.call_on_shard(0, first), None);
    // A second delta queues behind the first.
    assert_eq!(n.call_on_shard(0, ApiRequest::AppendEvent(delta("2", "b").into())), None);
    n.release_writes();
    assert_eq!(n.responses.len(), 2);
    assert_eq!(lane_text(&n.sync_message_events().lanes[0]), Some("ab".into()));
}

#[test]
fn first_page_of_event_sync_has_lanes_with_only_deltas() {
    let mut n = Node::new(config(1));
    n.start_stream();
    n.append_event(delta("1", "a")).unwrap();
    for key in ["k1", "k2"] {
        n.append_event(EventRequest { event_key: key.into(), ..event("custom", "1", "{}") }).unwrap();
    }
    let (first, more) = n.sync_lanes(EventSync { limit: 1, ..EventSync::new(Actor::Backend) });
    assert_eq!((first.len(), lane_text(&first[0]), more), (2, Some("a".into()), true));
    let (rest, more) = n.sync_lanes(EventSync { after_seq: first[1].seq, limit: 1, ..EventSync::new(Actor::Backend) });
    assert_eq!((rest.len(), rest[0].seq, more), (1, 2, false));
}

#[test]
fn private_events_are_filtered_before_page_limit() {
    let mut n = Node::new(config(1));
    n.start_stream();
    for (i, visibility) in ["", "private", "restricted", "public"].into_iter().enumerate() {
        let e = event("custom", "1", "{}");
        let e = EventRequest { event_key: format!("k{i}").as_str().into(), visibility: visibility.into(), ..e };
        n.append_event(e).unwrap();
    }
    let keys = |(lanes, more): (Vec<Lane>, bool)| (lanes.iter().map(|l| l.key.to_string()).collect::<Vec<_>>(), more);
    let two_per_page = EventSync { limit: 2, ..EventSync::new(Actor::Backend) };
    assert_eq!(keys(n.sync_lanes(two_per_page.clone())), (vec!["k0".into(), "k3".into()], false));
    assert_eq!(
        keys(n.sync_lanes(EventSync { include_private: true, ..two_per_page.clone() })),
        (vec!["k0".into(), "k1".into()], true)
    );
    assert_eq!(keys(n.sync_lanes(EventSync { after_seq: 1, ..two_per_page })), (vec!["k3".into()], false));
    let single_lane = EventSync { event_key: "k3".into(), ..EventSync::new(Actor::Backend) };
    assert_eq!(keys(n.sync_lanes(single_lane)), (vec!["k3".into()], false));
}

#[test]
fn stream_text_and_event_payload_sizes_are_limited() {
    let mut n = Node::new(config(1));
    n.start_stream();
    let long = "x".repeat(200 * 1024);
    let accepted = (0..5).filter(|i| n.append_event(delta(&i.to_string(), &long)).is_ok()).count();
    assert_eq!(accepted, 2);
    assert_eq!(n.append_event(delta("9", "y")), Ok((0, LaneStatus::Open)), "a small delta must still fit");
    assert_eq!(n.append_event(event("stream.finish", "f", "")), Ok((2, LaneStatus::Closed)));
    let length = lane_text(&n.sync_message_events().lanes[0]).map(|t| t.len());
    assert_eq!(length, Some(2 * long.len() + 1));
    let big = format!("\"{}\"", "x".repeat(limits::EVENT_PAYLOAD_MAX));
    assert!(matches!(n.append_event(event("other", "1", &big)), Err(Refusal::Invalid(_))));
}

#[test]
fn lane_with_only_snapshots_counts_once_toward_limit() {
    let snapshot = |id| {
        let payload = format!(r#"{{"kind":"text","text":"{}"}}"#, "x".repeat(250 * 1024));
        EventRequest { event_key: "document".into(), ..event("stream.snapshot", id, &payload) }
    };
    let mut n = Node::new(config(1));
    n.start_stream();
    n.append_event(snapshot("1")).unwrap();
    n.append_event(delta("2", &"x".repeat(100 * 1024))).unwrap();
    assert_eq!(n.append_event(snapshot("3")), Ok((2, LaneStatus::Unopened)));
}

#[test]
fn text_length_reveals_missed_events() {
    let mut n = Node::new(config(1));
    n.start_stream();
    n.append_event(delta("1", "missed ")).unwrap();
    n.log_in(0, 1, "alice");
    n.append_event(delta("2", r"\u00e9\n")).unwrap();
    n.append_event(event("stream.close", "3", "")).unwrap();
    let text_bytes = |frame| match frame {
        Frame::Event(event) => serde_json::from_slice::<serde_json::Value>(&event.data).unwrap()["text_bytes"].as_u64(),
        other => panic!("{other:?}"),
    };
    assert_eq!(n.take_frames(1).into_iter().map(text_bytes).collect::<Vec<_>>(), [Some(10); 2]);
}

#[test]
fn queue_is_rejected_from_the_first_overdue_event_that_needs_a_write() {
    let mut n = Node::new(config(1));
    n.start_stream();
    n.append_event(delta("d1", "a")).unwrap();
    n.hold_writes = true;
    let mut queue_and_wait = |event: EventRequest, seconds: u64| {
        assert!(n.call_on_shard(0, ApiRequest::AppendEvent(event.into())).is_none());
        n.advance(seconds * SECOND);
    };
    queue_and_wait(event("note", "in flight", "{}"), 0);
    queue_and_wait(delta("d2", "b"), 0);
    queue_and_wait(EventRequest { visibility: "private".into(), ..delta("d3", "private") }, 2);
    queue_and_wait(delta("d4", "also private"), 6);
    n.release_writes();
    let responses = std::mem::take(&mut n.responses);
    let [ApiResponse::Event(_), ApiResponse::Event(_), rejected @ ..] = &responses[..] else { panic!("{responses:?}") };
    assert!(matches!(rejected, [ApiResponse::Refused(Refusal::Busy), ApiResponse::Refused(Refusal::Busy)]));
    let lane = n.sync_message_events().lanes.remove(0);
    assert_eq!((lane.status, lane_text(&lane)), (LaneStatus::Open, Some("ab".into())));
}
