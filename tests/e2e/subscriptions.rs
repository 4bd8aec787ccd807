//! Tests subscriptions and the opt-in to hints against real servers, over JSON-RPC.

use serde_json::{Value, json};
use wukong_client::Login;
use wukong_tests::support::hooks::cluster::{self, create_groups, message, post, remove_first_node};
use wukong_tests::support::hooks::edits::EditableMessage;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{JsonClient, Options, Server, TIMEOUT};

/// Returns the next document that is not the retry of a RECV.
fn next(client: &mut JsonClient) -> Value {
    let text = client.recv_text(TIMEOUT).expect("the connection must stay open").expect("expected a document");
    let document: Value = serde_json::from_slice(&text).expect("expected JSON");
    if document["params"]["header"]["dup"] == true { next(client) } else { document }
}

pub fn call(client: &mut JsonClient, method: &str, params: Value) -> Value {
    client
        .write_text(json!({"method": method, "params": params, "id": 7}).to_string().as_bytes())
        .expect("write failed");
    next(client)
}

fn subscribe(server: &Server, uid: &str, room: &str) -> JsonClient {
    let mut client = JsonClient::connect(&server.ws(), &Login::new(uid)).expect("login failed").0;
    let response = call(&mut client, "subscribe", json!({"subNo": "s", "channelId": room, "channelType": 9}));
    assert_eq!((&response["id"], &response["result"]["subNo"]), (&json!(7), &json!("s")), "{response}");
    client
}

fn send(server: &Server, room: &str, text: &str) -> EditableMessage {
    EditableMessage::send(&server.api(), &with_fields(&message(room, text), json!({"channel_type": 9})))
}

#[test]
fn subscriber_gets_messages_and_enabled_hints_until_it_is_denied() {
    let server = Server::start(Options::default());
    let room = json!({"channel_id": "room", "channel_type": 9, "allow_stranger": 1, "subscribers": ["ann"]});
    post(&server, "/channel", room);
    let [mut fan, mut old] = ["fan", "old"].map(|uid| subscribe(&server, uid, "room"));
    assert_eq!(call(&mut fan, "subscribe", json!({"channelId": "room", "channelType": 2}))["error"]["code"], 23);
    let ready = call(&mut fan, "event", json!({"type": "message_updates.enable", "data": {"enabled": true}}));
    assert_eq!((&ready["params"]["type"], &next(&mut fan)["id"]), (&json!("message_updates.ready"), &json!(7)));
    assert_eq!(server.metric("subscriptions"), 2);

    let first = send(&server, "room", "one");
    assert_eq!([&mut fan, &mut old].map(|client| next(client)["params"]["clientMsgNo"].take()), ["one", "one"]);
    first.recall(&server.api());
    assert_eq!(next(&mut fan)["params"]["type"], "message_updated");

    post(&server, "/channel/blacklist_add", json!({"channel_id": "room", "channel_type": 9, "uids": ["fan"]}));
    send(&server, "room", "two");
    assert_eq!(next(&mut old)["params"]["clientMsgNo"], "two", "a connection without the opt-in must get no hint");
    let ended = next(&mut fan);
    assert_eq!((&ended["method"], &ended["params"]["reasonCode"]), (&json!("unsubscribe"), &json!(4)));
    assert_eq!(call(&mut old, "unsubscribe", json!({"channelId": "room", "channelType": 9}))["result"]["action"], 1);
    assert_eq!(server.metric("subscriptions"), 0);
}

#[test]
fn subscription_survives_the_removal_of_the_node_that_leads_the_channel() {
    let mut c = cluster::start("");
    let room = create_groups(&c, "room").remove(0);
    post(&c.nodes[1], "/channel", json!({"channel_id": room, "channel_type": 9, "allow_stranger": 1}));
    let mut fan = subscribe(&c.nodes[1], "fan", &room);
    send(&c.nodes[1], &room, "before");
    c.add_node(&Options::default().env("WK_SHARDS", "1"));
    c.launch();
    remove_first_node(&mut c);
    send(&c.nodes[1], &room, "after");
    assert_eq!([(); 2].map(|()| next(&mut fan)["params"]["clientMsgNo"].take()), ["before", "after"]);
}
