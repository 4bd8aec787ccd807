//! Tests for message events, which stream the content of a message after it was sent (http-api 5).
//!
//! Each event belongs to one *lane* of its message, named by `event_key`. A *delta* event appends a text fragment to
//! the lane. The accumulated content of a lane is its *snapshot*. Deltas are kept in memory until the lane is
//! closed or the server stops, so they are lost if the leader crashes. The last test covers that case.
//!
//! With `WUKONGIM_TEST_NODES=3+kill`, one cluster node (`w.server.victim`) is killed repeatedly. A test that depends on
//! deltas pauses the kills with `suspend_kills`. `kill` kills the node and ends the pause. In the other test modes,
//! both calls do nothing.

use super::world::{TestClient, World, base64, field_names, merge_fields};
use serde_json::{Value, json};
use wukong_client::{Event, Login};
use wukong_proto::Frame;
use wukong_proto::jsonrpc::ReplyBody;
use wukong_tests::support::{JsonClient, TIMEOUT};

/// Sends a stream message from `bot` to `bob` and returns the `data` field of the response.
fn start_stream(w: &World, msg_no: &str) -> Value {
    let sent = w.api_send("bot", "bob", 1, json!({"client_msg_no": msg_no, "is_stream": 1}));
    assert_eq!(sent["reason"], json!(1), "{sent}");
    sent
}

fn event_body(msg_no: &str, id: &str, event_type: &str, extra: Value) -> Value {
    let mut body = json!({
        "channel_id": "bob", "channel_type": 1, "client_msg_no": msg_no, "event_id": id, "event_type": event_type,
    });
    merge_fields(&mut body, extra);
    body
}

fn delta_body(msg_no: &str, id: &str, text: &str) -> Value {
    event_body(msg_no, id, "stream.delta", json!({"payload": {"kind": "text", "delta": text}}))
}

/// Posts `body`, checks that the response has the form `{"status": 200, "data": ...}`, and returns `data`.
fn post_for_data(w: &World, path: &str, body: Value) -> Value {
    let mut response = w.post(path, body);
    assert_eq!((field_names(&response).len(), &response["status"]), (2, &json!(200)), "{response}");
    response["data"].take()
}

fn add_event(w: &World, body: Value) -> Value {
    post_for_data(w, "/message/event", body)
}

/// Returns the first message from `bot`, as `/channel/messagesync` returns it to `bob`.
fn sync_first_message(w: &World, extra: Value) -> Value {
    let mut body = json!({"login_uid": "bob", "channel_id": "bot", "channel_type": 1});
    merge_fields(&mut body, extra);
    w.post("/channel/messagesync", body)["messages"][0].clone()
}

/// Receives the next EVENT frame and returns its type, id and data. Acknowledges and skips any RECV before it.
fn recv_event(client: &mut TestClient) -> (String, String, Value) {
    loop {
        match client.conn.recv(TIMEOUT) {
            Ok(Some(Event::Other(Frame::Event(e)))) => {
                return (
                    e.kind.to_string(),
                    e.id.to_string(),
                    serde_json::from_slice(&e.data).expect("the event data is JSON"),
                );
            }
            Ok(Some(Event::Recv(recv))) => client.conn.recv_ack(&recv).expect("failed to send RECVACK"),
            other => panic!("expected EVENT, got {other:?}"),
        }
    }
}

#[test]
fn stream_session_is_found_from_any_shard() {
    let w = World::start();
    let sent = start_stream(&w, "m1");
    // The event specifies neither the sender nor the message id. The server takes both from the stream session, a row
    // that it stored when the message was sent. The server has several shards, and the lookup must work regardless of
    // which shard handles the request.
    let mut bob = w.connect("bob");
    w.server.victim.suspend_kills();
    let result = add_event(&w, delta_body("m1", "e1", "hel"));
    assert_eq!((&result["from_uid"], &result["channel_id"]), (&json!("bot"), &json!("bob")));
    let (_, _, data) = recv_event(&mut bob);
    assert_eq!((&data["from_uid"], &data["message_id"]), (&json!("bot"), &sent["message_id"]));
    // 0x02 is the stream bit of `setting`.
    assert_eq!(sync_first_message(&w, json!({}))["setting"].as_u64().map(|s| s & 2), Some(2));
    // Without a stream session, the sender is the system account.
    w.post_err("/message/event", delta_body("other", "e1", "x"));
    w.api_send("", "bob", 1, json!({"client_msg_no": "other"}));
    assert_eq!(add_event(&w, delta_body("other", "e1", "x"))["from_uid"], json!("____system"));
    // A `client_msg_no` is scoped to its channel, so another channel can reuse it.
    w.api_send("bot", "cid", 1, json!({"client_msg_no": "m1", "is_stream": 1}));
    let mut cid_delta = delta_body("m1", "e1", "another");
    merge_fields(&mut cid_delta, json!({"channel_id": "cid"}));
    add_event(&w, cid_delta);
    assert_eq!(sync_first_message(&w, json!({}))["stream_data"], json!(base64(b"hel")));
}

#[test]
fn events_are_pushed_live_and_stored_when_stream_closes() {
    let w = World::start();
    w.server.victim.suspend_kills();
    start_stream(&w, "m1");
    let device = |id: &str| Login { device_id: id.to_owned(), ..Login::new("bob") };
    let (mut bob, mut v4_client) = (w.login(&device("new")), w.login(&Login { version: 4, ..device("old") }));
    let (mut json_client, _) = JsonClient::connect(&w.server.ws(), &device("easy")).expect("failed to connect");
    let result = add_event(&w, delta_body("m1", "e1", "hel"));
    let expected_fields = [
        "channel_id",
        "channel_type",
        "client_msg_no",
        "event_id",
        "event_key",
        "from_uid",
        "msg_event_seq",
        "stream_status",
    ];
    assert_eq!(field_names(&result), expected_fields);
    assert_eq!(
        (&result["event_key"], &result["msg_event_seq"], &result["stream_status"]),
        (&json!("main"), &json!(0), &json!("open"))
    );
    add_event(&w, delta_body("m1", "e2", "lo"));
    // Retry the same event, as a backend does after a lost response.
    add_event(&w, delta_body("m1", "e2", "lo"));
    let close = event_body("m1", "e3", "Stream.Close", json!({"payload": {"end_reason": "3"}, "occurred_at": 77}));
    let result = add_event(&w, close.clone());
    assert_eq!((&result["msg_event_seq"], &result["stream_status"]), (&json!(1), &json!("closed")));
    assert_eq!(add_event(&w, close), result, "a duplicate event has no effect");
    w.post_err("/message/event", delta_body("m1", "e4", "late"));
    for (event_type, id) in [("stream.delta", "e1"), ("stream.delta", "e2"), ("Stream.Close", "e3")] {
        let (actual_type, actual_id, data) = recv_event(&mut bob);
        assert_eq!((actual_type.as_str(), actual_id.as_str()), (event_type, id));
        match json_client.recv(TIMEOUT).expect("the connection is open").expect("an event arrives").body {
            ReplyBody::Event(e) => {
                let json_data: Value = serde_json::from_slice(&e.data).expect("the event data is JSON");
                assert_eq!((&*e.kind, &*e.id, &json_data), (event_type, id, &data));
            }
            other => panic!("{other:?}"),
        }
        if id == "e3" {
            assert_eq!(data["payload"], json!({"end_reason": "3"}), "the text must not be pushed again");
            assert_eq!((&data["msg_event_seq"], &data["stream_status"]), (&json!(1), &json!("closed")));
        }
    }
    // Clients before protocol version 5 cannot decode EVENT frames, so they receive none.
    v4_client.expect_no_event();
    w.server.victim.kill();
    let message = sync_first_message(&w, json!({}));
    assert_eq!(
        (&message["end"], &message["end_reason"], &message["stream_data"]),
        (&json!(1), &json!(3), &json!(base64(b"hello")))
    );
    assert_eq!(message["event_sync_hint"], json!({"client_msg_no": "m1", "from_msg_event_seq": 0}));
    let lane = json!({
        "event_key": "main", "status": "closed", "last_msg_event_seq": 1, "end_reason": 3,
        "snapshot": {"kind": "text", "text": "hello"},
    });
    let meta = json!({
        "has_events": true, "completed": false, "event_version": 1, "last_msg_event_seq": 1, "event_count": 1,
        "events": [lane],
    });
    assert_eq!(message["event_meta"], meta);
    let basic = sync_first_message(&w, json!({"event_summary_mode": "basic"}));
    assert_eq!(basic["event_meta"]["events"][0].get("snapshot"), None);
    let recent = w.wait_for_conversation("bob", "bot", |_| true)["recents"][0].clone();
    assert_eq!(recent["event_meta"], meta);
    let conversations = w.post(
        "/conversation/syncByChannels",
        json!({"uid": "bob", "channels": [{"channel_id": "bot", "channel_type": 1}]}),
    );
    assert_eq!(conversations[0]["recents"][0]["event_meta"], meta);
}

#[test]
fn invalid_event_requests_are_rejected() {
    let w = World::start();
    start_stream(&w, "m1");
    let valid = event_body("m1", "e1", "stream.delta", json!({"payload": 1}));
    for field in ["channel_id", "client_msg_no", "event_id", "event_type"] {
        let mut body = valid.clone();
        body[field] = json!(" ");
        w.post_err("/message/event", body);
    }
    for extra in [
        json!({"channel_type": 0}),
        json!({"channel_id": "a@b"}),
        json!({"event_key": "__finish__"}),
        json!({"event_id": 7}),
    ] {
        let mut body = valid.clone();
        merge_fields(&mut body, extra);
        w.post_err("/message/event", body);
    }
    for extra in [json!({"limit": -1}), json!({"client_msg_no": ""}), json!({"from_uid": ""})] {
        let mut body = json!({"channel_id": "bob", "channel_type": 1, "client_msg_no": "m1", "from_uid": "bot"});
        merge_fields(&mut body, extra);
        w.post_err("/message/eventsync", body);
    }
    // Unknown fields and unknown visibility values are accepted.
    let mut with_unknown_fields = valid;
    merge_fields(&mut with_unknown_fields, json!({"headers": {"a": "b"}, "visibility": "anything"}));
    add_event(&w, with_unknown_fields);
}

#[test]
fn eventsync_returns_lanes_with_filters_and_pagination() {
    let w = World::start();
    start_stream(&w, "m1");
    let add_note = |key: &str, extra: Value| {
        let mut body = event_body("m1", &format!("of {key}"), "note", json!({"event_key": key}));
        merge_fields(&mut body, extra);
        add_event(&w, body);
    };
    add_note("a", json!({"occurred_at": 7}));
    add_note("hidden", json!({"visibility": "private"}));
    add_note("secret", json!({"visibility": "restricted"}));
    add_event(&w, event_body("m1", "s", "stream.snapshot", json!({"event_key": "b", "payload": {"rows": [1, 2]}})));
    let sync_events = |extra: Value| {
        let mut body = json!({"channel_id": "bob", "channel_type": 1, "from_uid": "bot", "client_msg_no": "m1"});
        merge_fields(&mut body, extra);
        post_for_data(&w, "/message/eventsync", body)
    };
    let expected = json!({
        "client_msg_no": "m1", "from_msg_event_seq": 0, "next_msg_event_seq": 4, "more": 0, "filtered_by_event_key": "",
        "events": [
            {"msg_event_seq": 1, "event_id": "of a", "event_key": "a", "event_type": "note", "visibility": "",
             "occurred_at": 7, "payload": {"status": "", "end_reason": 0, "error": ""}},
            {"msg_event_seq": 4, "event_id": "s", "event_key": "b", "event_type": "stream.snapshot", "visibility": "",
             "occurred_at": 0, "payload": {"rows": [1, 2]}},
        ],
    });
    let mut actual = sync_events(json!({}));
    assert!(
        actual["events"][1]["occurred_at"].as_i64().is_some_and(|ms| ms > 1_600_000_000_000),
        "occurred_at defaults to the current time: {actual}"
    );
    actual["events"][1]["occurred_at"] = json!(0);
    assert_eq!(actual, expected);
    // The server removes private and restricted events before it applies the limit, so the page is full and `more` is
    // correct.
    let page = sync_events(json!({"limit": 2}));
    assert_eq!((page["events"].as_array().map(Vec::len), &page["more"]), (Some(2), &json!(0)));
    let page = sync_events(json!({"limit": 1}));
    assert_eq!((&page["next_msg_event_seq"], &page["more"]), (&json!(1), &json!(1)));
    let rest = sync_events(json!({"from_msg_event_seq": 1}));
    assert_eq!(rest["events"][0]["event_key"], json!("b"));
    assert_eq!(sync_events(json!({"include_private": 1}))["events"].as_array().map(Vec::len), Some(4));
    let filtered = sync_events(json!({"event_key": "b"}));
    assert_eq!(
        (filtered["events"].as_array().map(Vec::len), &filtered["filtered_by_event_key"]),
        (Some(1), &json!("b"))
    );
    // An unknown message has no events.
    assert_eq!(sync_events(json!({"client_msg_no": "m2"}))["events"], json!([]));
}

#[test]
fn snapshots_survive_crash_and_lost_deltas_are_reported() {
    let mut w = World::start_for_crash_test();
    start_stream(&w, "m1");
    add_event(
        &w,
        event_body(
            "m1",
            "e1",
            "stream.snapshot",
            json!({"event_key": "tool", "payload": {"kind": "text", "text": "4"}}),
        ),
    );
    add_event(&w, delta_body("m1", "e2", "half"));
    w.server.kill9();
    w.server.launch();
    w.api = w.server.api();
    // The crash lost the delta. Readers and the backend must learn that the text has a hole.
    assert_eq!(add_event(&w, delta_body("m1", "e3", " lost"))["incomplete"], true);
    let message = sync_first_message(&w, json!({}));
    assert_eq!(
        (&message["incomplete"], &message["event_meta"]["events"][1]["incomplete"]),
        (&json!(true), &json!(true))
    );
    // The backend recovers by sending the text so far as a snapshot.
    add_event(&w, event_body("m1", "e4", "stream.snapshot", json!({"payload": {"kind": "text", "text": "half"}})));
    add_event(&w, delta_body("m1", "e5", " and whole"));
    let finish = add_event(&w, event_body("m1", "e6", "stream.finish", json!({})));
    assert_eq!((&finish["event_key"], &finish["stream_status"]), (&json!("__finish__"), &json!("closed")));
    let message = sync_first_message(&w, json!({}));
    assert_eq!((&message["end"], &message["stream_data"]), (&json!(1), &json!(base64(b"half and whole"))));
    assert_eq!((message.get("incomplete"), finish.get("incomplete")), (None, None));
    let meta = &message["event_meta"];
    assert_eq!(
        (&meta["completed"], &meta["event_count"], meta.get("open_event_count")),
        (&json!(true), &json!(2), None)
    );
    assert_eq!(meta["last_msg_event_seq"], finish["msg_event_seq"]);
    assert_eq!(meta["events"][0]["snapshot"]["text"], json!("4"));
}
