//! Tests that message ids, which exceed 2^53, can pass through JavaScript as strings (http-api 2.6).
//!
//! `openapi::server_matches_openapi_spec` checks the example response of every route in the same way.

use serde_json::{Value, json};
use wukong_client::{Flags, Login};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::large_integers::assert_large_integers_have_strings;
use wukong_tests::support::{JsonClient, TIMEOUT, wait_for};

const BEFORE_SEND: &str = "msg.before_send";
const STREAM: &str = "msg.stream";

fn team(fields: Value) -> Value {
    with_fields(&json!({"channel_id": "team", "channel_type": 2}), fields)
}

/// Sends a stream message to `team` and closes its stream. Returns the message's id.
fn send_stream(w: &World) -> String {
    let id = text(&w.send(team(json!({"is_stream": 1, "client_msg_no": "s"})))["message_idstr"]).to_owned();
    let event = json!({"client_msg_no": "s", "message_id": id, "event_id": "end", "event_type": "stream.close"});
    w.post("/message/event", team(event));
    id
}

#[test]
fn hook_bodies_and_dead_letters_have_ids_as_strings() {
    for transport in ["http-addr=http://ADDR", "grpc-addr=ADDR"] {
        let w = World::new(&format!(
            "--webhook-{transport} --before-send-{transport} --before-send-timeout=5s --webhook-max-retry-age=1s \
             --webhook-focus-events={NOTIFY},{OFFLINE},{STREAM}"
        ));
        w.respond_with(|call| match call.event.as_str() {
            BEFORE_SEND => Reply::Success(json!({"allow": true}).to_string()),
            _ if call.text.contains("poison") => Reply::Error,
            _ => OK,
        });
        w.create_group("team", &["ann", "bob"]);
        send_text(&mut w.connect("ann", 1), "team", 2, Flags::RED_DOT, "hello");
        send_stream(&w);
        for event in [BEFORE_SEND, NOTIFY, OFFLINE, STREAM] {
            let items = json!(w.wait_for_items(event, 1));
            assert!(assert_large_integers_have_strings(event, &items) > 0, "{items}");
        }
        w.send(json!({"client_msg_no": "poison"}));
        let list = wait_for("a dead letter", HOOK_TIMEOUT, || {
            Some(w.server.api().get("/hooks/dead_letters").json()).filter(|list| list["items"] != json!([]))
        });
        assert_large_integers_have_strings("dead letters", &list);
        let details = w.server.api().get(&format!("/hooks/dead_letter?id={}", text(&list["items"][0]["id"]))).json();
        assert!(assert_large_integers_have_strings("dead letter", &details) > 0, "{details}");
    }
}

#[test]
fn json_rpc_notifications_have_ids_as_strings() {
    let w = World::new("");
    w.create_group("team", &["ann", "bob"]);
    let (mut bob, _) = JsonClient::connect(&w.server.ws(), &Login::new("bob")).expect("login failed");
    let id = send_stream(&w);
    for method in ["recv", "event"] {
        let document = bob.recv_text(TIMEOUT).expect("failed to read").expect("expected a notification");
        let mut notification: Value = serde_json::from_slice(&document).expect("invalid JSON");
        // The data of an event is JSON text.
        if let Some(data) = notification["params"]["data"].as_str() {
            notification["params"]["data"] = serde_json::from_str(data).expect("invalid JSON");
        }
        assert_large_integers_have_strings(method, &notification);
        assert!(notification["method"] == method && notification.to_string().contains(&format!("\"{id}\"")));
    }
}

#[test]
fn no_id_equals_a_number_that_javascript_prints() {
    let w = World::new("");
    let mut ann = w.connect("ann", 1);
    // Counter values restart in every millisecond, so about one in 25 of these ids would be a multiple of 100.
    for n in 0..300 {
        assert_ne!(send_text(&mut ann, "bob", 1, Flags::NO_PERSIST, &n.to_string()).message_id % 100, 0);
    }
}

#[test]
fn plugin_bindings_have_times_as_strings() {
    let w = World::new("");
    w.post("/plugin/bind", json!({"uid": "bot", "plugin_no": "echo"}));
    assert_eq!(assert_large_integers_have_strings("bindings", &w.server.api().get("/plugin/bind").json()), 2);
}

#[test]
fn every_input_accepts_id_as_string_and_rejects_inexact_number() {
    let w = World::new("");
    let api = w.server.api();
    let message = |id: Value| json!({"message_seq": 1, "timestamp": 1_700_000_000, "message_id": id});
    // This id is odd, so a double cannot represent it.
    let id = "1724470000000000001";
    w.post("/message/import", team(json!({"messages": [message(json!(id))]})));
    let rounded = 1_724_470_000_000_000_000_i64;
    for fields in [json!({"message_id": id}), json!({"message_id": rounded, "message_idstr": id})] {
        assert_eq!(w.post("/message", team(fields))["message_idstr"], id);
    }
    for fields in [json!({"message_ids": [id]}), json!({"message_ids": [rounded], "message_idstrs": [id]})] {
        assert_eq!(w.post("/messages", team(fields.clone()))["messages"][0]["message_idstr"], id);
        assert_eq!(w.post("/message/delete", team(with_fields(&fields, json!({"dry_run": true}))))["messages"], 1);
    }
    assert_eq!(api.get(&format!("/message/locate?id={id}")).json()["items"][0]["message_idstr"], id);
    let sent_id = w.send(json!({}))["message_idstr"].take();
    assert_eq!(
        api.get(&format!("/timeline?message_idstr={}", text(&sent_id))).json()["steps"][0]["message_idstr"],
        sent_id
    );

    for inexact in [json!(1.2e18), json!(123.0), json!("1.2e18")] {
        let event = json!({"client_msg_no": "s", "event_id": "e", "event_type": "x", "message_id": inexact});
        for (path, fields) in [
            ("/message", json!({"message_id": inexact})),
            ("/messages", json!({"message_ids": [inexact]})),
            ("/message/delete", json!({"message_ids": [inexact]})),
            ("/message/event", event.clone()),
            ("/message/eventsync", event),
            ("/message/import", json!({"messages": [message(inexact)]})),
        ] {
            let response = api.post(path, &team(fields));
            assert!(response.status == 400 && response.json().to_string().contains("invalid message id"), "{path}");
        }
    }
}

#[test]
fn rounded_id_changes_no_imported_message() {
    let w = World::new("");
    // JavaScript prints the second ID as the first.
    let ids = [1_724_470_000_000_000_000_i64, 1_724_470_000_000_000_001];
    let message = |seq: usize| json!({"message_seq": seq, "timestamp": 1_700_000_000, "message_id": ids[seq - 1]});
    w.post("/message/import", team(json!({"messages": [message(1), message(2)]})));
    for (path, fields) in [
        ("/message/delete", json!({"message_ids": [ids[0]]})),
        ("/message/recall", json!({"message_id": ids[0]})),
        ("/message/pin", json!({"message_id": ids[0]})),
        ("/message/react", json!({"message_id": ids[0], "login_uid": "ann", "emoji": "x"})),
    ] {
        let response = w.server.api().post(path, &team(fields));
        assert!(response.status == 400 && response.body.contains("may have been rounded"), "{path}: {}", response.body);
    }
    for id in [json!(ids[0].to_string()), json!(ids[1])] {
        assert_eq!(w.post("/message/delete", team(json!({"message_ids": [id]})))["messages"], 1);
    }
}
