//! Tests that an event belongs to one stored message, reaches only the users who may see it, and ends with its message.

use crate::events::{Producer, delta, event, lane_text, take_events};
use crate::support::{Node, SECOND, config};
use bytes::Bytes;
use wukong_core::api::retention::{Deletion, EraseRows, RowSubject, Selection};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, EventRequest, EventSync, LanePage, ListChange, MessageSync, SendRequest,
};
use wukong_core::error::Refusal;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::RetentionRule;
use wukong_proto::{Actor, Flags, Setting, Text};

const ALICE: u64 = 1;
const BOB: u64 = 2;

fn group() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

/// Returns a node with the group "g", whose members Alice and Bob are connected.
fn node_with_group() -> Node {
    let mut n = Node::new(config(1));
    n.log_in(0, ALICE, "alice");
    n.log_in(0, BOB, "bob");
    let change = ListChange::Add(vec!["alice".into(), "bob".into()]);
    n.call(ChangeList { channel: group(), list: ListKind::Members, change });
    n
}

/// Builds the stream message "m" in the group.
fn message(from_uid: &str, audience: &[&str]) -> SendRequest {
    SendRequest {
        from_uid: from_uid.into(),
        channel_id: "g".into(),
        channel_type: 2,
        subscribers: audience.iter().copied().map(Text::from).collect(),
        setting: Setting::STREAM,
        client_msg_no: "m".into(),
        payload: Bytes::from_static(b"{}"),
        ..SendRequest::default()
    }
}

fn send(n: &mut Node, request: SendRequest) -> i64 {
    match n.call(ApiRequest::Send(request.into())) {
        ApiResponse::Sent(sent) => sent.message_id,
        other => panic!("{other:?}"),
    }
}

fn in_group(from_uid: &str, e: EventRequest) -> EventRequest {
    EventRequest { channel_id: "g".into(), channel_type: 2, from_uid: from_uid.into(), ..e }
}

/// Appends an event, and lets up to a second pass until the response arrives.
fn append(n: &mut Node, e: EventRequest) -> Result<(), Refusal> {
    let mut response = n.call_on_shard(0, ApiRequest::AppendEvent(e.into()));
    for _ in 0..20 {
        if response.is_none() {
            n.advance(SECOND / 20);
            response = n.responses.pop();
        }
    }
    match response {
        Some(ApiResponse::Event(_)) => Ok(()),
        Some(ApiResponse::Refused(refusal)) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

/// Returns the texts of all lanes in the history of `uid`.
fn synced_texts(n: &mut Node, uid: &str) -> Vec<String> {
    let query = MessageSync { channel_id: "g".into(), channel_type: 2, ..MessageSync::new(Actor::from_login_uid(uid)) };
    let ApiResponse::Messages(page) = n.call(query) else { panic!("expected messages") };
    page.events.values().flat_map(|events| &events.lanes).filter_map(lane_text).map(|text| text.to_string()).collect()
}

fn sync_texts(n: &mut Node, query: EventSync) -> Result<Vec<String>, Refusal> {
    let query = EventSync { channel_id: "g".into(), channel_type: 2, client_msg_no: "m".into(), ..query };
    match n.call(ApiRequest::EventSync(query.into())) {
        ApiResponse::Events(LanePage { lanes, .. }) => {
            Ok(lanes.iter().filter_map(lane_text).map(|text| text.to_string()).collect())
        }
        ApiResponse::Refused(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn pushed_counts(n: &mut Node) -> [usize; 2] {
    [ALICE, BOB].map(|conn| take_events(n, conn).len())
}

fn delete(n: &mut Node, selection: Selection) {
    let mut deletion = Deletion::new(group(), selection);
    while !deletion.is_done() {
        deletion = n.request(deletion);
    }
}

/// Returns the number of event rows in the slot of the group, and the bytes of text in memory.
fn remaining(n: &mut Node) -> (u64, usize) {
    let (slot, subject) = (slot_of("g", n.config.slots), RowSubject::Channel(ChannelKey { id: "g".into(), kind: 2 }));
    let scan = EraseRows { slot, table: wukong_core::store::keys::table::EVENTS, subject, after: None, dry_run: true };
    let count = n.request(scan).counts.iter().sum::<u32>().into();
    (count, n.shards.iter().flatten().map(|shard| shard.view().stream_bytes()).sum())
}

#[test]
fn event_without_stored_message_is_rejected_and_not_pushed() {
    let mut n = node_with_group();
    assert_eq!(append(&mut n, in_group("bot", delta("1", "a"))), Err(Refusal::MessageNotFound));
    send(&mut n, SendRequest { flags: Flags::NO_PERSIST, ..message("bot", &["alice"]) });
    send(&mut n, message("other", &[]));
    assert_eq!(append(&mut n, in_group("bot", delta("1", "a"))), Err(Refusal::MessageNotFound));
    assert_eq!((pushed_counts(&mut n), remaining(&mut n)), ([0, 0], (0, 0)));
}

#[test]
fn event_that_overtakes_its_message_waits_for_the_audience() {
    let mut n = node_with_group();
    assert_eq!(n.call_on_shard(0, ApiRequest::AppendEvent(in_group("bot", delta("1", "a")).into())), None);
    send(&mut n, message("bot", &["alice"]));
    n.advance(SECOND / 10);
    assert!(matches!(n.responses.pop(), Some(ApiResponse::Event(_))));
    assert_eq!(pushed_counts(&mut n), [1, 0]);
}

#[test]
fn messages_with_same_client_msg_no_have_separate_events() {
    let mut n = node_with_group();
    send(&mut n, message("bot", &[]));
    append(&mut n, in_group("", delta("1", "public"))).unwrap();
    let restricted = send(&mut n, message("other", &["alice"]));
    assert!(matches!(append(&mut n, in_group("", delta("2", "?"))), Err(Refusal::Invalid(_))));
    append(&mut n, in_group("other", delta("1", "sec"))).unwrap();
    append(&mut n, EventRequest { message_id: restricted, ..in_group("", delta("2", "ret")) }).unwrap();
    let unknown_id = EventRequest { message_id: 1, ..in_group("", delta("3", "?")) };
    assert_eq!(append(&mut n, unknown_id), Err(Refusal::MessageNotFound));
    assert_eq!(pushed_counts(&mut n), [3, 1]);
    assert_eq!(synced_texts(&mut n, "alice"), ["public", "secret"]);
    assert_eq!(synced_texts(&mut n, "bob"), ["public"]);

    append(&mut n, in_group("other", event("stream.close", "4", ""))).unwrap();
    assert!(matches!(sync_texts(&mut n, EventSync::new(Actor::Backend)), Err(Refusal::Invalid(_))));
    let of_other =
        |login_uid: &str| EventSync { from_uid: "other".into(), ..EventSync::new(Actor::from_login_uid(login_uid)) };
    assert_eq!(sync_texts(&mut n, of_other("alice")), Ok(vec!["secret".to_owned()]));
    assert_eq!(sync_texts(&mut n, of_other("bob")), Ok(Vec::new()));

    // An event for a deleted message must not go to the remaining one.
    delete(&mut n, Selection::Sender("other".into()));
    assert!(matches!(append(&mut n, in_group("", delta("5", "?"))), Err(Refusal::Invalid(_))));
    assert_eq!(synced_texts(&mut n, "alice"), ["public"]);
}

#[test]
fn event_without_sender_is_rejected_if_two_users_wrote_to_the_same_person() {
    let mut n = Node::new(config(1));
    n.start_stream();
    send(&mut n, SendRequest { channel_id: "alice".into(), channel_type: 1, ..message("other", &[]) });
    assert!(matches!(append(&mut n, delta("1", "a")), Err(Refusal::Invalid(_))));
    assert_eq!(append(&mut n, EventRequest { from_uid: "other".into(), ..delta("1", "a") }), Ok(()));
    assert_eq!(
        n.append_event(EventRequest { from_uid: "bot".into(), ..event("stream.close", "2", "") }).map(drop),
        Ok(())
    );
    assert_eq!(
        lane_text(&n.sync_lanes(EventSync::new(Actor::Backend)).0[0]),
        None,
        "the delta belongs to the other message"
    );
}

#[test]
fn command_message_receives_events() {
    let mut n = node_with_group();
    send(&mut n, SendRequest { flags: Flags::SYNC_ONCE, ..message("bot", &[]) });
    append(&mut n, in_group("bot", delta("1", "a"))).unwrap();
    append(&mut n, in_group("bot", event("stream.close", "2", ""))).unwrap();
    assert_eq!(
        (pushed_counts(&mut n), sync_texts(&mut n, EventSync::new(Actor::Backend))),
        ([2, 2], Ok(vec!["a".to_owned()]))
    );
}

#[test]
fn lane_stays_private_from_its_first_private_event() {
    let mut n = node_with_group();
    send(&mut n, message("bot", &[]));
    let visible = |visibility: &str, e| EventRequest { visibility: visibility.into(), ..in_group("bot", e) };
    append(&mut n, visible("", delta("1", "a"))).unwrap();
    append(&mut n, visible(" Private", delta("2", "b"))).unwrap();
    append(&mut n, visible("", delta("3", "c"))).unwrap();
    assert_eq!((pushed_counts(&mut n), synced_texts(&mut n, "bob").len()), ([1, 1], 0));

    let mut n = n.crash_and_restart();
    n.log_in(0, BOB, "bob");
    append(&mut n, visible("public", delta("4", "d"))).unwrap();
    append(&mut n, visible("public", event("stream.finish", "5", ""))).unwrap();
    let pushed: Vec<String> = take_events(&mut n, BOB).into_iter().map(|(kind, ..)| kind).collect();
    assert_eq!((pushed, synced_texts(&mut n, "bob").len()), (vec!["stream.finish".to_owned()], 0));
    let private =
        |login_uid: &str| EventSync { include_private: true, ..EventSync::new(Actor::from_login_uid(login_uid)) };
    assert_eq!(sync_texts(&mut n, EventSync::new(Actor::Backend)), Ok(Vec::new()));
    assert_eq!(sync_texts(&mut n, private("bob")), Ok(Vec::new()));
    assert_eq!(sync_texts(&mut n, private("")), Ok(vec!["ad".to_owned()]));
}

/// Returns a node on which the message "m" has a stored text and a buffered text.
fn node_with_text(request: SendRequest) -> Node {
    let mut n = node_with_group();
    send(&mut n, request);
    append(&mut n, in_group("bot", event("stream.snapshot", "1", r#"{"kind":"text","text":"a"}"#))).unwrap();
    append(&mut n, in_group("bot", delta("2", "b"))).unwrap();
    assert_eq!((pushed_counts(&mut n), remaining(&mut n).0), ([2, 2], 1));
    n
}

/// Asserts that the events of "m" are not readable, and that further events are rejected and not pushed.
fn assert_gone(n: &mut Node, refusal: &Refusal) {
    for e in [delta("3", "c"), event("stream.close", "4", "")] {
        assert_eq!(append(n, in_group("bot", e)).as_ref(), Err(refusal));
    }
    assert_eq!(sync_texts(n, EventSync { include_private: true, ..EventSync::new(Actor::Backend) }), Ok(Vec::new()));
    assert_eq!((pushed_counts(n), synced_texts(n, "bob").len()), ([0, 0], 0));
}

#[test]
fn deleted_message_has_no_events() {
    for setting in [Setting::STREAM, Setting(0)] {
        let mut n = node_with_text(SendRequest { setting, wait: true, ..message("bot", &[]) });
        delete(&mut n, Selection::Range { from: 1, to: 1 });
        assert_eq!(remaining(&mut n), (0, 0));
        assert_gone(&mut n, &Refusal::MessageGone);
        assert_eq!(remaining(&mut n), (0, 0));
    }
}

#[test]
fn expired_message_has_no_events() {
    let mut n = node_with_text(SendRequest { expire: 2, ..message("bot", &[]) });
    n.idle_for_secs(3);
    assert_gone(&mut n, &Refusal::MessageGone);
    n.idle_for_secs(10);
    delete(&mut n, Selection::Rule(RetentionRule::default()));
    assert_eq!(remaining(&mut n), (0, 0));
}

#[test]
fn expired_or_missing_message_does_not_make_event_sync_ambiguous() {
    let mut n = node_with_group();
    send(&mut n, message("bot", &[]));
    append(&mut n, in_group("bot", delta("1", "kept"))).unwrap();
    append(&mut n, in_group("bot", event("stream.close", "2", ""))).unwrap();
    for user in 0..20 {
        send(&mut n, SendRequest { expire: 2, ..message(&format!("u{user}"), &[]) });
    }
    assert!(matches!(sync_texts(&mut n, EventSync::new(Actor::Backend)), Err(Refusal::Invalid(_))));
    assert_eq!(
        sync_texts(&mut n, EventSync { from_uid: "pruned".into(), ..EventSync::new(Actor::Backend) }),
        Ok(Vec::new())
    );
    n.idle_for_secs(4);
    assert_eq!(sync_texts(&mut n, EventSync::new(Actor::Backend)), Ok(vec!["kept".to_owned()]));
    assert!(matches!(append(&mut n, in_group("", delta("3", "?"))), Err(Refusal::Invalid(_))));
}
