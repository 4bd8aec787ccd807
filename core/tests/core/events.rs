//! Events of messages, as back ends and readers see them.

use crate::support::{Node, config};
use bytes::Bytes;
use wukong_core::api::{
    ApiAnswer, ApiRequest, ConversationSync, EventAnswer, EventRequest, EventSync, ListChange, MessageSync, SendRequest,
};
use wukong_core::error::Refusal;
use wukong_core::ids::ChannelKey;
use wukong_core::limits;
use wukong_core::store::events::{Lane, MessageEvents, Status};
use wukong_core::store::lists::List;
use wukong_proto::events::text_of;
use wukong_proto::{Frame, Setting, Text};

/// A message of `bot` to alice, in which something happens.
fn event(kind: &str, id: &str, payload: &str) -> EventRequest {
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

fn delta(id: &str, text: &str) -> EventRequest {
    event("stream.delta", id, &format!(r#"{{"kind":"text","delta":"{text}"}}"#))
}

trait Producer {
    fn begin(&mut self);
    fn add(&mut self, e: EventRequest) -> Result<(u64, Status), Refusal>;
    fn synced(&mut self) -> MessageEvents;
    fn lanes(&mut self, query: EventSync) -> (Vec<Lane>, bool);
}

impl Producer for Node {
    fn begin(&mut self) {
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
        assert!(matches!(&sent, ApiAnswer::Sent(s) if s.seq == 1), "{sent:?}");
    }

    fn add(&mut self, e: EventRequest) -> Result<(u64, Status), Refusal> {
        match self.call(ApiRequest::AppendEvent(e.into())) {
            ApiAnswer::Event(EventAnswer { seq, status, from_uid, .. }) => {
                assert_eq!(from_uid, "bot", "as its session says");
                Ok((seq, status))
            }
            ApiAnswer::Refused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    /// What alice syncs of the message.
    fn synced(&mut self) -> MessageEvents {
        let query = MessageSync {
            login_uid: "alice".into(),
            channel_id: "bot".into(),
            channel_type: 1,
            ..MessageSync::default()
        };
        let ApiAnswer::Messages(page) = self.call(ApiRequest::MessageSync(query)) else { panic!("no messages") };
        let list = ConversationSync { uid: "alice".into(), msg_count: 1, ..ConversationSync::default() };
        let ApiAnswer::Conversations(rows) = self.call(ApiRequest::ConversationSync(list)) else { panic!("no list") };
        assert_eq!(rows[0].events, page.events);
        *page.events[&page.messages[0].message_id].clone()
    }

    fn lanes(&mut self, query: EventSync) -> (Vec<Lane>, bool) {
        let query = EventSync {
            from_uid: "bot".into(),
            channel_id: "alice".into(),
            channel_type: 1,
            client_msg_no: "m".into(),
            ..query
        };
        match self.call(ApiRequest::EventSync(query.into())) {
            ApiAnswer::Events(lanes, more) => (lanes, more),
            other => panic!("{other:?}"),
        }
    }
}

fn text(lane: &Lane) -> Option<Text> {
    text_of(&lane.snapshot)
}

/// Type, id and data of the EVENTs that a client was written.
fn told(n: &mut Node, conn: u64) -> Vec<(String, String, serde_json::Value)> {
    let event = |f| match f {
        Frame::Event(e) => Some((e.kind.to_string(), e.id.to_string(), serde_json::from_slice(&e.data).expect("JSON"))),
        _ => None,
    };
    n.take(conn).into_iter().filter_map(event).collect()
}

#[test]
fn a_message_is_written_while_it_is_read() {
    for shards in [1, 4] {
        let mut n = Node::new(config(shards));
        n.connected(0, 1, "alice");
        n.begin();
        n.take(1);
        assert_eq!(n.add(delta("1", "a")), Ok((0, Status::Open)));
        let persists = n.persists;
        assert_eq!(n.add(delta("2", "b")), Ok((0, Status::Open)));
        assert_eq!(n.add(delta("2", "b")), Ok((0, Status::Open)), "repeated");
        assert_eq!(n.persists, persists, "a delta is not stored");
        let events = n.synced();
        assert_eq!((events.lanes[0].status, text(&events.lanes[0])), (Status::Open, Some("ab".into())));
        assert_eq!(n.add(event("Stream.Close ", "3", r#"{"end_reason":2}"#)), Ok((1, Status::Closed)));
        let events = n.synced();
        assert_eq!((events.lanes[0].end_reason, text(&events.lanes[0])), (2, Some("ab".into())));
        assert_eq!(n.add(delta("4", "c")), Err(Refusal::StreamClosed));
        assert_eq!(n.add(event("stream.close", "5", "")), Ok((1, Status::Closed)), "nothing changes");
        assert_eq!(n.add(event("stream.finish", "6", "")), Ok((2, Status::Closed)));
        let told = told(&mut n, 1);
        let seen: Vec<_> = told.iter().map(|(kind, id, _)| (kind.as_str(), id.as_str())).collect();
        let all = [("stream.delta", "1"), ("stream.delta", "2"), ("Stream.Close ", "3"), ("stream.finish", "6")];
        assert_eq!(seen, all);
        let close = &told[2].2;
        assert_eq!((&close["payload"]["snapshot"]["text"], &close["payload"]["end_reason"]), (&"ab".into(), &2.into()));
        assert_eq!((&close["from_uid"], &close["stream_status"]), (&"bot".into(), &"closed".into()));
        assert_ne!(close["message_id"], 0);
    }
}

#[test]
fn text_that_went_with_a_crash_is_asked_for() {
    let mut n = Node::new(config(2));
    n.begin();
    n.add(delta("1", "a")).unwrap();
    n.add(delta("2", "b")).unwrap();
    let mut n = n.crash();
    assert_eq!(n.synced().lanes[0].status, Status::Open);
    assert_eq!(n.add(delta("3", "c")), Err(Refusal::StreamLost));
    for end in ["stream.close", "stream.finish"] {
        assert_eq!(n.add(event(end, "4", "")), Err(Refusal::StreamLost));
    }
    assert_eq!(n.add(event("stream.snapshot", "5", r#"{"kind":"text","text":"ab"}"#)), Ok((1, Status::Open)));
    assert_eq!(n.add(delta("3", "c")), Ok((1, Status::Open)));
    assert_eq!(text(&n.synced().lanes[0]), Some("abc".into()));
    assert_eq!(n.add(event("stream.finish", "6", "")), Ok((3, Status::Closed)), "it ends what is open");
    let mut n = n.crash();
    let events = n.synced();
    assert_eq!((events.lanes[0].status, text(&events.lanes[0])), (Status::Closed, Some("abc".into())));
}

#[test]
fn text_that_goes_on_from_a_snapshot_counts_once_and_can_end() {
    let kib = |n: usize| "x".repeat(n * 1024);
    let snapshot = |id, n| event("stream.snapshot", id, &format!(r#"{{"kind":"text","text":"{}"}}"#, kib(n)));
    let of_lane = |lane: &str, e| EventRequest { event_key: lane.into(), ..e };
    let mut n = Node::new(config(1));
    n.begin();
    n.add(of_lane("thinking", snapshot("1", 200))).unwrap();
    n.add(snapshot("2", 160)).unwrap();
    assert_eq!(n.add(delta("3", &kib(20))), Ok((2, Status::Open)));
    assert_eq!(n.add(snapshot("4", 190)), Ok((3, Status::Open)), "it takes the place of the text");
    assert_eq!(n.add(delta("5", &kib(100))), Ok((3, Status::Open)));
    // 490 of 512 KiB are taken, of which the slot knows 390.
    assert_eq!(n.add(delta("6", &kib(23))), Err(Refusal::StreamFull));
    assert_eq!(n.add(of_lane("notes", snapshot("7", 23))), Err(Refusal::StreamFull));
    assert_eq!(n.add(event("stream.finish", "8", "")).map(|(_, status)| status), Ok(Status::Closed));
    let main = n.synced().lanes.into_iter().find(|lane| lane.key == "main").unwrap();
    assert_eq!(text(&main).map(|text| text.len()), Some(290 * 1024));
}

#[test]
fn the_first_delta_is_answered_when_its_lane_is_known_for_good() {
    let mut n = Node::new(config(1));
    n.begin();
    n.hold = true;
    let first = ApiRequest::AppendEvent(delta("1", "a").into());
    assert_eq!(n.call_at(0, first), None);
    // What comes meanwhile waits its turn.
    assert_eq!(n.call_at(0, ApiRequest::AppendEvent(delta("2", "b").into())), None);
    n.release();
    assert_eq!(n.answers.len(), 2);
    assert_eq!(text(&n.synced().lanes[0]), Some("ab".into()));
}

#[test]
fn private_events_are_left_out_before_the_page_is_cut() {
    let mut n = Node::new(config(1));
    n.begin();
    for (i, visibility) in ["", "private", "restricted", "public"].into_iter().enumerate() {
        let e = event("told", "1", "{}");
        let e = EventRequest { event_key: format!("k{i}").as_str().into(), visibility: visibility.into(), ..e };
        n.add(e).unwrap();
    }
    let keys = |(lanes, more): (Vec<Lane>, bool)| (lanes.iter().map(|l| l.key.to_string()).collect::<Vec<_>>(), more);
    let two = EventSync { limit: 2, ..EventSync::default() };
    assert_eq!(keys(n.lanes(two.clone())), (vec!["k0".into(), "k3".into()], false));
    assert_eq!(
        keys(n.lanes(EventSync { include_private: true, ..two.clone() })),
        (vec!["k0".into(), "k1".into()], true)
    );
    assert_eq!(keys(n.lanes(EventSync { from: 1, ..two })), (vec!["k3".into()], false));
    let one = EventSync { event_key: "k3".into(), ..EventSync::default() };
    assert_eq!(keys(n.lanes(one)), (vec!["k3".into()], false));
}

#[test]
fn a_message_takes_so_much_text() {
    let mut n = Node::new(config(1));
    n.begin();
    let long = "x".repeat(200 * 1024);
    let taken = (0..5).filter(|i| n.add(delta(&i.to_string(), &long)).is_ok()).count();
    assert_eq!(taken, 2);
    assert_eq!(n.add(delta("9", "y")), Ok((0, Status::Open)), "there is room for that");
    assert_eq!(n.add(event("stream.finish", "f", "")), Ok((2, Status::Closed)));
    let length = text(&n.synced().lanes[0]).map(|t| t.len());
    assert_eq!(length, Some(2 * long.len() + 1));
    let big = format!("\"{}\"", "x".repeat(limits::EVENT_PAYLOAD_MAX));
    assert!(matches!(n.add(event("other", "1", &big)), Err(Refusal::Invalid(_))));
}

#[test]
fn text_that_nobody_adds_to_goes() {
    let mut n = Node::new(config(1));
    n.begin();
    n.add(delta("1", "a")).unwrap();
    n.idle(590);
    assert_eq!(n.add(delta("2", "b")), Ok((0, Status::Open)));
    n.idle(700);
    assert_eq!(n.add(event("stream.close", "3", "")), Err(Refusal::StreamLost));
    assert_eq!(
        n.add(event("stream.close", "3", r#"{"snapshot":{"kind":"text","text":"ab"}}"#)),
        Ok((1, Status::Closed))
    );
}

#[test]
fn members_of_a_group_are_told_whoever_is_named() {
    let mut n = Node::new(config(3));
    n.connected(1, 1, "alice");
    n.connected(2, 2, "bob");
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(vec!["alice".into()]);
    n.call(ApiRequest::ChangeList { channel, list: List::Members, change });
    let e = EventRequest { channel_id: "g".into(), channel_type: 2, from_uid: "bot".into(), ..delta("1", "a") };
    assert_eq!(n.add(e), Ok((0, Status::Open)), "the message need not be there");
    assert_eq!((told(&mut n, 1).len(), told(&mut n, 2).len()), (1, 0));
}

#[test]
fn an_event_that_overtakes_the_session_of_its_message_does_not_go_to_everybody() {
    let mut n = Node::new(config(1));
    n.connected(0, 1, "alice");
    n.connected(0, 2, "bob");
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(vec!["alice".into(), "bob".into()]);
    n.call(ApiRequest::ChangeList { channel, list: List::Members, change });
    let send = SendRequest {
        from_uid: "bot".into(),
        channel_id: "g".into(),
        channel_type: 2,
        subscribers: vec!["alice".into()],
        setting: Setting::STREAM,
        client_msg_no: "m".into(),
        payload: Bytes::from_static(b"{}"),
        ..SendRequest::default()
    };
    let e = EventRequest { channel_id: "g".into(), channel_type: 2, from_uid: "bot".into(), ..delta("1", "a") };
    n.hold = true;
    assert_eq!(n.call_at(0, ApiRequest::Send(send.into())), None);
    let early = n.call_at(0, ApiRequest::AppendEvent(e.clone().into()));
    assert_eq!(early, Some(ApiAnswer::Refused(Refusal::Busy)));
    n.release();
    assert_eq!(n.add(e), Ok((0, Status::Open)));
    assert_eq!((told(&mut n, 1).len(), told(&mut n, 2).len()), (1, 0));
}
