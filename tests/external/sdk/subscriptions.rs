//! Follows channels with `onSubscribe` of wukongimjssdk 1.3.5.

use super::client::Client;
use super::helpers::{SDK_TIMEOUT, assert_no_errors};
use super::user::SdkUser;
use serde_json::{Value, json};
use wukong_tests::support::hooks::cluster::{self, create_groups, kill_third, message, post};
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{Options, Server, wait_for, wait_until};

fn connect(node: &Server) -> SdkUser {
    let addr = cluster::get(node, "/route")["ws_addr"].take();
    let user = SdkUser::start_with(Client::JavaScript, "fan", "token", node, addr.as_str());
    user.wait_until_connected();
    user
}

fn send(node: &Server, channel: &str, channel_type: u8, text: &str) {
    let body = message(channel, &json!({"type": 1, "content": text}).to_string());
    assert_eq!(post(node, "/message/send", with_fields(&body, json!({"channel_type": channel_type})))["reason"], 1);
}

/// Waits until the SDK has called its subscription listeners with `expected`: reason codes and message texts.
fn wait_for_calls(user: &SdkUser, expected: &Value) {
    let calls = wait_for(&format!("the listener calls {expected}"), SDK_TIMEOUT, || {
        let calls = user.call(&json!({"command": "listenerCalls"}))["rows"].take();
        (cluster::list(&calls).len() >= cluster::list(expected).len()).then_some(calls)
    });
    assert_eq!(calls, *expected);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_follows_a_live_room_while_its_leader_is_killed() {
    let mut c = cluster::start("");
    let room = create_groups(&c, "room").remove(2);
    post(&c.nodes[1], "/channel", json!({"channel_id": room, "channel_type": 9, "allow_stranger": 1}));
    let fan = connect(&c.nodes[0]);
    fan.call(&json!({"command": "subscribe", "to": room, "type": 2}));
    fan.call(&json!({"command": "subscribe", "to": room, "type": 9}));
    wait_for_calls(&fan, &json!([23, 1]));
    send(&c.nodes[1], &room, 2, "private");
    send(&c.nodes[1], &room, 9, "one");
    kill_third(&mut c);
    send(&c.nodes[1], &room, 9, "two");
    wait_for_calls(&fan, &json!([23, 1, "one", "two"]));
    fan.call(&json!({"command": "unsubscribe", "to": room, "type": 9}));
    wait_for_calls(&fan, &json!([23, 1, "one", "two", 1]));
    wait_until("the end of the subscription", || c.nodes[0].metric("subscriptions") == 0);
    assert_eq!(fan.state().connect_count(), 1);
    assert_no_errors(&[&fan]);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_subscribes_to_a_data_channel_again_after_a_restart() {
    let mut server = Server::start(Options::default());
    post(&server, "/channel", json!({"channel_id": "prices", "channel_type": 7, "allow_stranger": 1}));
    let fan = SdkUser::start_with(Client::JavaScript, "fan", "token", &server, None);
    fan.wait_until_connected();
    fan.call(&json!({"command": "subscribe", "to": "prices?currency=eur"}));
    wait_for_calls(&fan, &json!([1]));
    server.kill9();
    server.launch();
    wait_for_calls(&fan, &json!([1, 1]));
    send(&server, "prices", 7, "42");
    wait_for_calls(&fan, &json!([1, 1, "42"]));
}
