//! Tests ended streams in the update feed, where WuKongIMFlutterSDK 1.7.9 and WuKongIMAndroidSDK 1.5.5 get their text.

use super::feed::read;
use super::*;
use crate::receipts::change_members;
use wukong_core::ShardConfig;
use wukong_core::api::{EventRequest, ListChange};
use wukong_proto::events::text_snapshot;
use wukong_proto::{Frame, Setting};

fn open(n: &mut Node, name: &str) -> i64 {
    n.request(SendRequest { setting: Setting::STREAM, ..message(name) }).message_id
}

fn append(n: &mut Node, name: &str, event: EventRequest) {
    n.request(EventRequest { from_uid: "alice".into(), channel_id: "bob".into(), client_msg_no: name.into(), ..event });
}

#[test]
fn ended_stream_is_listed_once_with_its_public_text() {
    let mut n = Node::new(config(2));
    let (start, id) = (Some(read(&mut n, None).next), open(&mut n, "m"));
    append(&mut n, "m", delta("1", "answer"));
    for event in [delta("2", "secret"), event("stream.close", "3", "")] {
        append(&mut n, "m", EventRequest { event_key: "tool".into(), visibility: "private".into(), ..event });
    }
    assert!(read(&mut n, start).updates.is_empty());
    append(&mut n, "m", event("stream.close", "4", ""));
    // The redaction that follows this edit must keep the payload of the stream.
    let edited = send(&mut n, 1)[0];
    n.request(edit(edited, 0, "a"));
    append(&mut n, "m", event("stream.finish", "5", ""));
    let mut n = n.crash_and_restart();
    n.idle_for_secs(600);
    let page = read(&mut n, start);
    assert_eq!((texts(&page.updates), page.updates[1].version()), (vec!["a", "m"], 0));
    let snapshot = |lane| page.events[&id].lane(lane).map(|lane| lane.snapshot.clone());
    assert_eq!(["main", "tool"].map(snapshot), [Some(text_snapshot("answer")), None]);
    assert!(read(&mut n, Some(page.next)).updates.is_empty());

    n.request(recall(id));
    let page = read(&mut n, start);
    assert_eq!((texts(&page.updates), page.events.len()), (vec!["a", "recalled"], 0));
}

#[test]
fn page_ends_before_a_stream_that_does_not_fit() {
    let mut n = Node::new(config(1));
    let (start, payload) = (read(&mut n, None).next, text_snapshot(&"x".repeat(250_000)));
    for name in (0..70).map(|index| format!("m{index}")) {
        open(&mut n, &name);
        append(&mut n, &name, EventRequest { payload: payload.clone(), ..event("stream.snapshot", "1", "") });
        append(&mut n, &name, event("stream.close", "2", ""));
    }
    let first = read(&mut n, Some(start));
    assert!(first.more);
    let second = read(&mut n, Some(first.next));
    let sizes = first.events.values().chain(second.events.values()).map(|events| events.bytes());
    assert_eq!(Vec::from_iter(sizes), [payload.len(); 70]);
}

#[test]
fn command_about_the_end_reaches_only_the_audience() {
    let mut n = Node::new(ShardConfig { hint_commands: true, ..config(2) });
    change_members(&mut n, ("g", 2), ListChange::Add, &["alice", "bob", "eve"]);
    let in_group = SendRequest { channel_id: "g".into(), channel_type: 2, ..message("m") };
    n.request(SendRequest { setting: Setting::STREAM, subscribers: vec!["bob".into()], ..in_group });
    n.log_in(0, 1, "bob");
    n.log_in(0, 2, "eve");
    for event in [delta("1", "answer"), event("stream.finish", "2", "")] {
        n.request(EventRequest { from_uid: "alice".into(), channel_id: "g".into(), channel_type: 2, ..event });
    }
    let commands = |conn| n.take_frames(conn).iter().filter(|frame| matches!(frame, Frame::Recv(_))).count();
    assert_eq!([1, 2].map(commands), [1, 0]);
}
