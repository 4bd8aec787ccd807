//! Edits and recalls messages with wukongimjssdk 1.4.0-beta.2.

use super::client::Client;
use super::helpers::{SDK_TIMEOUT, assert_no_errors, received_texts, wait_for_received};
use super::user::SdkUser;
use serde_json::{Value, json};
use wukong_tests::support::hooks::cluster::{self, create_groups, kill_third, message, post};
use wukong_tests::support::hooks::edits::EditableMessage;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{Options, Server, wait_for};

fn connect(client: Client, uid: &str, node: &Server) -> SdkUser {
    let addr = cluster::get(node, "/route")["ws_addr"].take();
    let user = SdkUser::start_with(client, uid, "token", node, addr.as_str());
    user.wait_until_connected();
    user
}

/// Connects a user who opens a conversation, and who reads the conversation list from `route`.
fn open(uid: &str, node: &Server, (to, channel_type): (&str, u8), route: &str) -> SdkUser {
    let user = connect(Client::EditingJavaScript, uid, node);
    user.call(&json!({"command": "open", "to": to, "type": channel_type, "conversationRoute": route}));
    user
}

fn text_message(channel: &str, text: &str) -> Value {
    message(channel, &json!({"type": 1, "content": text}).to_string())
}

/// Returns the edited message as `version:text`, or the code of the error.
fn edit(user: &SdkUser, seq: u64, text: &str) -> Value {
    user.call(&json!({"command": "edit", "seq": seq, "text": text}))["result"].take()
}

fn view(user: &SdkUser) -> Value {
    user.call(&json!({"command": "view"}))
}

/// Waits until each user shows `messages`, and the last of them as the preview. A message is `version:text`, or
/// `version:type` if it is not a text message.
fn wait_for_view(users: &[&SdkUser], messages: &[&str]) {
    for user in users {
        let shown = wait_for(&format!("{} to show {messages:?}", user.uid()), SDK_TIMEOUT, || {
            let shown = view(user);
            let is_current = shown["messages"] == json!(messages) && shown["preview"] == json!(messages.last());
            (is_current && shown["hintsReady"] == true).then_some(shown)
        });
        assert_eq!(shown["historyReads"], 1, "{} must learn of the changes from the feed", user.uid());
    }
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn edit_reaches_online_and_offline_clients_while_a_node_is_killed() {
    let mut cluster = cluster::start("");
    // Node 3 leads this group until it is killed.
    let group = create_groups(&cluster, "g").remove(2);
    let (first, second, api) = (&cluster.nodes[0], &cluster.nodes[1], cluster.nodes[0].api());
    let members = json!({"channel_id": group, "channel_type": 2, "subscribers": ["cat", "dan", "eve"]});
    post(first, "/channel/subscriber_add", members);
    let older = [connect(Client::JavaScript, "dan", first), connect(Client::OldJavaScript, "eve", second)];
    let sent = ["one", "two", "three"].map(|text| EditableMessage::send(&api, &text_message(&group, text)));
    older.iter().for_each(|user| wait_for_received(user, 3));
    let ann = open("ann", first, (&group, 2), "/conversation/sync");
    let bob = open("bob", second, (&group, 2), "/conversation/list");
    let cat = open("cat", second, (&group, 2), "/conversation/sync");
    let original = ["0:one", "0:two", "0:three"];
    wait_for_view(&[&ann, &bob, &cat], &original);
    cat.call(&json!({"command": "online", "online": false}));

    assert_eq!(edit(&ann, 1, "before the kill"), "1:before the kill");
    wait_for_view(&[&ann, &bob], &["1:before the kill", "0:two", "0:three"]);
    kill_third(&mut cluster);
    assert_eq!(edit(&ann, 3, "draft"), "1:draft");
    assert_eq!(edit(&ann, 3, "after the kill"), "2:after the kill");
    wait_for_view(&[&bob], &["1:before the kill", "0:two", "2:after the kill"]);
    sent[1].recall(&api);
    let current = ["1:before the kill", "1:1006", "2:after the kill"];
    wait_for_view(&[&ann, &bob], &current);

    assert_eq!(view(&cat)["messages"], json!(original));
    assert_eq!(edit(&cat, 3, "based on version 0"), "version_conflict");
    cat.call(&json!({"command": "online", "online": true}));
    wait_for_view(&[&cat], &current);

    // The older SDKs have received nothing for the changes. A new leader may deliver a message again.
    EditableMessage::send(&api, &text_message(&group, "four"));
    for user in &older {
        wait_for("the last message", SDK_TIMEOUT, || received_texts(user).pop().filter(|text| text == "four"));
        let state = user.state();
        assert_eq!(Vec::from_iter(state.received.iter().filter(|m| !m.dup).map(|m| m.seq)), [1, 2, 3, 4]);
        assert_eq!(state.connect_count(), 1);
    }
    assert_eq!(bob.state().connect_count(), 1, "bob must see the changes without a reconnect");
    assert_no_errors(&[&ann, &bob, &cat, &older[0], &older[1]]);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn edit_and_recall_reach_the_peer_of_a_direct_chat() {
    // The SDK rejects a message of a direct chat unless its `channel_id` is the peer.
    let server = Server::start(Options::default().arg("--peer-channel-id"));
    let api = server.api();
    let sent = EditableMessage::send(&api, &with_fields(&text_message("bob", "hi"), json!({"channel_type": 1})));
    let ann = open("ann", &server, ("bob", 1), "/conversation/list");
    let bob = open("bob", &server, ("ann", 1), "/conversation/sync");
    wait_for_view(&[&ann, &bob], &["0:hi"]);
    assert_eq!(edit(&ann, 1, "你好"), "1:你好");
    wait_for_view(&[&ann, &bob], &["1:你好"]);
    sent.recall(&api);
    wait_for_view(&[&ann, &bob], &["2:1006"]);
}
