//! Tests what WuKongIMFlutterSDK 1.7.9 and WuKongIMAndroidSDK 1.5.5 need from a server without a backend.

use super::{backend, bearer, call, call_as, first_edit, in_team, options, outcome, payload, send};
use serde_json::{Value, json};
use wukong_client::Event;
use wukong_tests::support::{Server, TIMEOUT, jwt, wait_until};

fn start_team() -> Server {
    let server = Server::start(options());
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    server
}

fn call_as_bob(server: &Server, path: &str, body: Value) -> Value {
    let response = call_as(server, "bob", path, &in_team(body));
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response.json()
}

#[test]
fn changes_arrive_as_commands() {
    let server = start_team();
    let ids = ["bob", "ann", "ann"].map(|uid| send(&server, uid, "hello"));
    let mut phone = jwt::log_in(&server, "bob", &jwt::token("bob")).unwrap();
    let mut expect = |name: &str| loop {
        let Event::Recv(recv) = phone.recv(TIMEOUT).unwrap().expect(name) else { continue };
        let mut command: Value = serde_json::from_slice(&recv.payload).unwrap();
        if command["type"] == 99 {
            assert!(recv.flags.no_persist());
            assert_eq!(command["cmd"], name);
            assert_eq!(command["param"]["channel_id"], "team");
            break command["param"].take();
        }
    };
    let post = |path: &str, body: Value| backend(&server, path, &in_team(body));
    post("/conversations/read", json!({"uid": "bob", "message_seq": 2}));
    assert_eq!(expect("unreadClear")["unread"], 1);
    post("/conversations/read", json!({"uid": "ann", "message_seq": 1}));
    assert_eq!(expect("syncMessageExtra")["read_seq"], 1);
    post("/message/update", first_edit(&ids[1]));
    assert_eq!(expect("syncMessageExtra")["message_id"], ids[1]);
    post("/message/recall", json!({"message_id": ids[1]}));
    assert_eq!(expect("messageRevoke")["message_id"], ids[1]);
    post("/message/delete", json!({"message_seqs": [3]}));
    assert_eq!(expect("syncMessageExtra")["message_id"], ids[2]);

    let feed = |body: Value| call_as_bob(&server, "/channel/messageupdates", body);
    let cursor = feed(json!({}))["next_update_cursor"].take();
    post("/message/send", json!({"from_uid": "ann", "client_msg_no": "m", "is_stream": 1, "payload": payload("")}));
    for (kind, payload) in [("stream.delta", json!({"kind": "text", "delta": "hi"})), ("stream.finish", json!({}))] {
        post("/message/event", json!({"client_msg_no": "m", "event_id": kind, "event_type": kind, "payload": payload}));
    }
    assert_eq!(expect("syncMessageExtra")["message_seq"], 4);
    assert_eq!(feed(json!({"update_cursor": cursor}))["updates"], json!([]));
    assert_eq!(feed(json!({"update_cursor": cursor, "include_streams": true}))["updates"][0]["stream_data"], "aGk=");

    post("/conversations/delete", json!({"uid": "bob"}));
    assert_eq!(expect("unreadClear")["unread"], 0);
    expect("conversationDelete");
}

#[test]
fn two_devices_get_an_offline_command() {
    let server = start_team();
    let count = |id: &str| call_as_bob(&server, "/message/sync", json!({"device_id": id})).as_array().unwrap().len();
    assert_eq!(count("tablet"), 0);
    backend(&server, "/message/send", &in_team(json!({"payload": payload("command"), "header": {"sync_once": 1}})));
    wait_until("the command is stored", || count("phone") == 1);
    call_as_bob(&server, "/message/syncack", json!({"device_id": "phone", "last_message_seq": 1}));
    assert_eq!(["phone", "tablet"].map(count), [0, 1]);
}

#[test]
fn route_needs_a_token_and_returns_only_public_addresses() {
    let server = start_team();
    assert_eq!(call_as_bob(&server, "/route?intranet=1", json!({"intranet": 1})), server.api().get("/route").json());
    for (authorization, expected) in [
        (String::new(), "401 token_missing"),
        (bearer(&jwt::forged_token("ann")), "401 token_invalid"),
        (bearer(&jwt::token("bob")), "403 uid_mismatch"),
    ] {
        assert_eq!(outcome(&call(&server, &authorization, "/route", &json!({"uid": "ann"}))), expected);
    }
}

#[test]
fn history_can_start_at_minus_one_and_omit_placeholders() {
    let server = start_team();
    let count = |body: Value| call_as_bob(&server, "/channel/messagesync", body)["messages"].as_array().unwrap().len();
    assert_eq!(count(json!({"start_message_seq": -1})), 0);
    for text in ["a", "b", "c"] {
        send(&server, "ann", text);
    }
    backend(&server, "/message/delete", &in_team(json!({"message_seqs": [2]})));
    let range = |omits: bool| json!({"start_message_seq": 3, "end_message_seq": 1, "no_placeholders": omits});
    assert_eq!([false, true].map(range).map(count), [2, 1]);
}
