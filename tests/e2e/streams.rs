//! Tests that streamed messages survive operations: rolling restarts and crashes (http-api 5).

use serde_json::{Value, json};
use wukong_tests::support::hooks::receiver::{OK, Receiver, shared_state};
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, Cluster, Options, Server, TIMEOUT, wait_for, wait_until};

fn post(api: &Api, path: &str, body: &Value) -> Value {
    let response = api.post(path, body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

/// Returns the fields that identify the message `msg_no` of `bot` in a group.
fn message(group: &str, msg_no: &str) -> Value {
    json!({"channel_id": group, "channel_type": 2, "from_uid": "bot", "client_msg_no": msg_no})
}

fn start_stream(api: &Api, message: &Value) {
    post(api, "/message/send", &with_fields(message, json!({"is_stream": 1, "payload": "e30="})));
}

/// Builds an event. `text` is both its id and its delta.
fn event(message: &Value, kind: &str, text: &str) -> Value {
    let payload = if kind == "delta" { json!({"kind": "text", "delta": text}) } else { json!({}) };
    with_fields(message, json!({"event_id": text, "event_type": format!("stream.{kind}"), "payload": payload}))
}

fn append(api: &Api, message: &Value, kind: &str, text: &str) -> Value {
    post(api, "/message/event", &event(message, kind, text))["data"].take()
}

/// Returns `[status, text, incomplete]` of the first lane of each message that `uid` reads in a channel.
fn history(api: &Api, uid: &str, channel: &Value) -> Vec<Value> {
    let (id, kind) = (&channel["channel_id"], &channel["channel_type"]);
    let page = post(api, "/channel/messagesync", &json!({"login_uid": uid, "channel_id": id, "channel_type": kind}));
    let lanes = page["messages"].as_array().unwrap().iter().filter(|m| m["event_meta"]["has_events"] == true);
    let lanes = lanes.map(|m| &m["event_meta"]["events"][0]);
    lanes.map(|lane| json!([lane["status"], lane["snapshot"]["text"], lane["incomplete"] == true])).collect()
}

#[test]
#[ignore = "slow: a variant of a rolling restart"]
fn open_streams_survive_rolling_restart() {
    let mut cluster = Cluster::start(&Options::default());
    let messages: Vec<Value> = (0..30).map(|n| message(&format!("group{n}"), "answer")).collect();
    for message in &messages {
        start_stream(&cluster.nodes[0].api(), message);
        append(&cluster.nodes[0].api(), message, "delta", "<");
    }
    for index in 0..3 {
        let api = cluster.nodes[(index + 1) % 3].api();
        assert!(cluster.nodes[index].sigterm().success());
        messages.iter().for_each(|message| _ = append(&api, message, "delta", &format!("down{index} ")));
        cluster.nodes[index].launch();
        // The cluster is healthy again when the slots have returned to the restarted node.
        wait_until("a healthy cluster", || (0..3).all(|node| cluster.status(node)["healthy"] == true));
        // A retry of the first delta must be recognized by every later leader.
        messages.iter().for_each(|message| _ = append(&api, message, "delta", "<"));
    }
    let api = cluster.nodes[0].api();
    for message in &messages {
        append(&api, message, "close", "end");
        assert_eq!(
            history(&api, "____system", message),
            [json!(["closed", "<down0 down1 down2 ", false])],
            "{message}"
        );
    }
}

#[test]
fn webhook_and_eventsync_report_text_lost_in_crash() {
    let (port, state) = (Port::claim(), shared_state(|_| OK));
    let _receiver = Receiver::start(port.number(), state.clone(), None);
    let webhook = format!("--webhook-http-addr=http://127.0.0.1:{}/hook", port.number());
    let mut server = Server::start(Options::default().arg(webhook).arg("--webhook-stream-event"));
    let answer = message("g", "answer");
    start_stream(&server.api(), &answer);
    append(&server.api(), &answer, "delta", "lost ");
    server.kill9();
    server.launch();
    let api = server.api();
    append(&api, &answer, "delta", "rest");
    assert_eq!(append(&api, &answer, "close", "end")["incomplete"], true);
    assert_eq!(post(&api, "/message/eventsync", &answer)["data"]["events"][0]["incomplete"], true);
    let ended = wait_for("msg.stream", TIMEOUT, || {
        let state = state.lock().unwrap();
        state.calls.iter().find(|call| call.event == "msg.stream").map(|call| call.items()[0].clone())
    });
    assert_eq!((&ended["text"], &ended["incomplete"]), (&json!("rest"), &json!(true)));
}
