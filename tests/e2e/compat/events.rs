//! Events of messages that are written while they are read (http-api 5).
//!
//! The text of an open stream dies with its leader, which the last test is about. The others spare the victim while they need such text.

use super::world::{Person, World, base64, members, merge};
use serde_json::{Value, json};
use wukong_client::{Event, Login};
use wukong_proto::Frame;
use wukong_proto::jsonrpc::Said;
use wukong_tests::support::{JsonClient, TIMEOUT};

/// A message that events will follow: from a bot to bob.
fn begin(w: &World, no: &str) -> Value {
    let sent = w.say("bot", "bob", 1, json!({"client_msg_no": no, "is_stream": 1}));
    assert_eq!(sent["reason"], json!(1), "{sent}");
    sent
}

fn event(no: &str, id: &str, kind: &str, more: Value) -> Value {
    let mut body = json!({
        "channel_id": "bob", "channel_type": 1, "client_msg_no": no, "event_id": id, "event_type": kind,
    });
    merge(&mut body, more);
    body
}

fn delta(no: &str, id: &str, text: &str) -> Value {
    event(no, id, "stream.delta", json!({"payload": {"kind": "text", "delta": text}}))
}

/// The `data` of an answer.
fn told(w: &World, path: &str, body: Value) -> Value {
    let mut answer = w.read(path, body);
    assert_eq!((members(&answer).len(), &answer["status"]), (2, &json!(200)), "{answer}");
    answer["data"].take()
}

fn add(w: &World, body: Value) -> Value {
    told(w, "/message/event", body)
}

/// The message as bob syncs it.
fn message(w: &World, more: Value) -> Value {
    let mut body = json!({"login_uid": "bob", "channel_id": "bot", "channel_type": 1});
    merge(&mut body, more);
    w.read("/channel/messagesync", body)["messages"][0].clone()
}

/// The next EVENT: type, id, data.
fn hears(person: &mut Person) -> (String, String, Value) {
    loop {
        match person.client.recv(TIMEOUT) {
            Ok(Some(Event::Other(Frame::Event(e)))) => {
                return (e.kind.to_string(), e.id.to_string(), serde_json::from_slice(&e.data).expect("JSON"));
            }
            Ok(Some(Event::Recv(recv))) => person.client.recv_ack(&recv).expect("acknowledged"),
            other => panic!("no EVENT: {other:?}"),
        }
    }
}

#[test]
fn a_stream_has_a_session_wherever_its_events_go() {
    let w = World::start();
    let sent = begin(&w, "m1");
    // Nobody says who the sender is, or which message it is: the session does, on whatever shard.
    let mut bob = w.client("bob");
    w.server.victim.spare();
    let got = add(&w, delta("m1", "e1", "hel"));
    assert_eq!((&got["from_uid"], &got["channel_id"]), (&json!("bot"), &json!("bob")));
    let (_, _, data) = hears(&mut bob);
    assert_eq!((&data["from_uid"], &data["message_id"]), (&json!("bot"), &sent["message_id"]));
    assert_eq!(message(&w, json!({}))["setting"].as_u64().map(|s| s & 2), Some(2));
    // Without one it is the system's.
    assert_eq!(add(&w, delta("other", "e1", "x"))["from_uid"], json!("____system"));
    // A number is that of a message within its channel.
    w.say("bot", "cid", 1, json!({"client_msg_no": "m1", "is_stream": 1}));
    let mut of_cid = delta("m1", "e1", "another");
    merge(&mut of_cid, json!({"channel_id": "cid"}));
    add(&w, of_cid);
    assert_eq!(message(&w, json!({}))["stream_data"], json!(base64(b"hel")));
}

#[test]
fn events_reach_who_is_there_and_are_stored_when_they_end() {
    let w = World::start();
    w.server.victim.spare();
    begin(&w, "m1");
    let device = |id: &str| Login { device_id: id.to_owned(), ..Login::new("bob") };
    let (mut bob, mut old) = (w.login(&device("new")), w.login(&Login { version: 4, ..device("old") }));
    let (mut easy, _) = JsonClient::connect(&w.server.ws(), &device("easy")).expect("connected");
    let got = add(&w, delta("m1", "e1", "hel"));
    let names = [
        "channel_id",
        "channel_type",
        "client_msg_no",
        "event_id",
        "event_key",
        "from_uid",
        "msg_event_seq",
        "stream_status",
    ];
    assert_eq!(members(&got), names);
    assert_eq!(
        (&got["event_key"], &got["msg_event_seq"], &got["stream_status"]),
        (&json!("main"), &json!(0), &json!("open"))
    );
    add(&w, delta("m1", "e2", "lo"));
    // An answer that was lost: the same event again.
    add(&w, delta("m1", "e2", "lo"));
    let close = event("m1", "e3", "Stream.Close", json!({"payload": {"end_reason": "3"}, "occurred_at": 77}));
    let got = add(&w, close.clone());
    assert_eq!((&got["msg_event_seq"], &got["stream_status"]), (&json!(1), &json!("closed")));
    assert_eq!(add(&w, close), got, "repeated, it changes nothing");
    w.err("/message/event", delta("m1", "e4", "late"));
    for (kind, id) in [("stream.delta", "e1"), ("stream.delta", "e2"), ("Stream.Close", "e3")] {
        let (k, i, data) = hears(&mut bob);
        assert_eq!((k.as_str(), i.as_str()), (kind, id));
        match easy.recv(TIMEOUT).expect("open").expect("an event").said {
            Said::Event(e) => {
                let same: Value = serde_json::from_slice(&e.data).expect("JSON");
                assert_eq!((&*e.kind, &*e.id, &same), (kind, id, &data));
            }
            other => panic!("{other:?}"),
        }
        if id == "e3" {
            assert_eq!(data["payload"], json!({"end_reason": "3", "snapshot": {"kind": "text", "text": "hello"}}));
            assert_eq!((&data["msg_event_seq"], &data["stream_status"]), (&json!(1), &json!("closed")));
        }
    }
    // Codecs before version 5 fail on it.
    old.hears_nothing();
    w.server.victim.kill();
    let shown = message(&w, json!({}));
    assert_eq!(
        (&shown["end"], &shown["end_reason"], &shown["stream_data"]),
        (&json!(1), &json!(3), &json!(base64(b"hello")))
    );
    assert_eq!(shown["event_sync_hint"], json!({"client_msg_no": "m1", "from_msg_event_seq": 0}));
    let key = json!({
        "event_key": "main", "status": "closed", "last_msg_event_seq": 1, "end_reason": 3,
        "snapshot": {"kind": "text", "text": "hello"},
    });
    let meta = json!({
        "has_events": true, "completed": false, "event_version": 1, "last_msg_event_seq": 1, "event_count": 1, "events": [key],
    });
    assert_eq!(shown["event_meta"], meta);
    let basic = message(&w, json!({"event_summary_mode": "basic"}));
    assert_eq!(basic["event_meta"]["events"][0].get("snapshot"), None);
    let recent = w.conversation("bob", "bot", |_| true)["recents"][0].clone();
    assert_eq!(recent["event_meta"], meta);
    let named = w.read(
        "/conversation/syncByChannels",
        json!({"uid": "bob", "channels": [{"channel_id": "bot", "channel_type": 1}]}),
    );
    assert_eq!(named[0]["recents"][0]["event_meta"], meta);
}

#[test]
fn an_event_that_breaks_a_rule_is_refused() {
    let w = World::start();
    let full = event("m1", "e1", "stream.delta", json!({"payload": 1}));
    for name in ["channel_id", "client_msg_no", "event_id", "event_type"] {
        let mut body = full.clone();
        body[name] = json!(" ");
        w.err("/message/event", body);
    }
    for more in [
        json!({"channel_type": 0}),
        json!({"channel_id": "a@b"}),
        json!({"event_key": "__finish__"}),
        json!({"event_id": 7}),
    ] {
        let mut body = full.clone();
        merge(&mut body, more);
        w.err("/message/event", body);
    }
    for more in [json!({"limit": -1}), json!({"client_msg_no": ""}), json!({"from_uid": ""})] {
        let mut body = json!({"channel_id": "bob", "channel_type": 1, "client_msg_no": "m1", "from_uid": "bot"});
        merge(&mut body, more);
        w.err("/message/eventsync", body);
    }
    // What it does not know, it ignores.
    let mut more = full;
    merge(&mut more, json!({"headers": {"a": "b"}, "visibility": "anything"}));
    add(&w, more);
}

#[test]
fn the_lanes_of_a_message_are_synced() {
    let w = World::start();
    begin(&w, "m1");
    let note = |key: &str, more: Value| {
        let mut body = event("m1", &format!("of {key}"), "note", json!({"event_key": key}));
        merge(&mut body, more);
        add(&w, body);
    };
    note("a", json!({"occurred_at": 7}));
    note("hidden", json!({"visibility": "private"}));
    note("secret", json!({"visibility": "restricted"}));
    add(&w, event("m1", "s", "stream.snapshot", json!({"event_key": "b", "payload": {"rows": [1, 2]}})));
    let ask = |more: Value| {
        let mut body = json!({"channel_id": "bob", "channel_type": 1, "from_uid": "bot", "client_msg_no": "m1"});
        merge(&mut body, more);
        told(&w, "/message/eventsync", body)
    };
    let all = json!({
        "client_msg_no": "m1", "from_msg_event_seq": 0, "next_msg_event_seq": 4, "more": 0, "filtered_by_event_key": "",
        "events": [
            {"msg_event_seq": 1, "event_id": "of a", "event_key": "a", "event_type": "note", "visibility": "", "occurred_at": 7,
             "payload": {"status": "", "end_reason": 0, "error": ""}},
            {"msg_event_seq": 4, "event_id": "s", "event_key": "b", "event_type": "stream.snapshot", "visibility": "",
             "occurred_at": 0, "payload": {"rows": [1, 2]}},
        ],
    });
    let mut got = ask(json!({}));
    assert!(got["events"][1]["occurred_at"].as_i64().is_some_and(|ms| ms > 1_600_000_000_000), "now: {got}");
    got["events"][1]["occurred_at"] = json!(0);
    assert_eq!(got, all);
    // Private ones are left out before the page is cut: it is full, and says whether there is more.
    let page = ask(json!({"limit": 2}));
    assert_eq!((page["events"].as_array().map(Vec::len), &page["more"]), (Some(2), &json!(0)));
    let page = ask(json!({"limit": 1}));
    assert_eq!((&page["next_msg_event_seq"], &page["more"]), (&json!(1), &json!(1)));
    let rest = ask(json!({"from_msg_event_seq": 1}));
    assert_eq!(rest["events"][0]["event_key"], json!("b"));
    assert_eq!(ask(json!({"include_private": 1}))["events"].as_array().map(Vec::len), Some(4));
    let one = ask(json!({"event_key": "b"}));
    assert_eq!((one["events"].as_array().map(Vec::len), &one["filtered_by_event_key"]), (Some(1), &json!("b")));
    // Nothing is known of what nobody wrote.
    assert_eq!(ask(json!({"client_msg_no": "m2"}))["events"], json!([]));
}

#[test]
fn what_was_answered_survives_a_crash_and_what_was_lost_is_said_to_be() {
    let mut w = World::to_crash();
    begin(&w, "m1");
    add(
        &w,
        event("m1", "e1", "stream.snapshot", json!({"event_key": "tool", "payload": {"kind": "text", "text": "4"}})),
    );
    add(&w, delta("m1", "e2", "half"));
    w.server.kill9();
    w.server.launch();
    w.api = w.server.api();
    // An empty text in its place would look like the whole one.
    for kind in ["stream.close", "stream.finish"] {
        let answer = w.api.post("/message/event", &event("m1", "e3", kind, json!({})));
        assert_eq!(answer.status, 400);
        assert!(answer.json()["msg"].as_str().is_some_and(|m| m.contains("stream.snapshot")), "{answer:?}");
    }
    add(&w, event("m1", "e4", "stream.snapshot", json!({"payload": {"kind": "text", "text": "half"}})));
    add(&w, delta("m1", "e5", " and whole"));
    let finish = add(&w, event("m1", "e6", "stream.finish", json!({})));
    assert_eq!((&finish["event_key"], &finish["stream_status"]), (&json!("__finish__"), &json!("closed")));
    let shown = message(&w, json!({}));
    assert_eq!((&shown["end"], &shown["stream_data"]), (&json!(1), &json!(base64(b"half and whole"))));
    let meta = &shown["event_meta"];
    assert_eq!(
        (&meta["completed"], &meta["event_count"], meta.get("open_event_count")),
        (&json!(true), &json!(2), None)
    );
    assert_eq!(meta["last_msg_event_seq"], finish["msg_event_seq"]);
    assert_eq!(meta["events"][0]["snapshot"]["text"], json!("4"));
}
