//! Tests groups, commands (messages with `sync_once`), kicks and history paging with wukongimjssdk 1.0.4.

use crate::sdk::helpers::{
    SDK_TIMEOUT, assert_stays_disconnected, post_ok, received_texts, send_across_crash, token_auth_options,
    wait_for_received,
};
use crate::sdk::user::{ReceivedMessage, SdkUser};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use wukong_tests::support::{Server, consistency, wait_for};

/// Sets a token for each uid, starts an SDK process for each, and waits until all are connected.
fn connect_users<const N: usize>(server: &Server, uids: [&str; N]) -> [SdkUser; N] {
    let users = uids.map(|uid| {
        server.api().set_token(uid, "t", 1);
        SdkUser::start(uid, "t", server)
    });
    users.iter().for_each(SdkUser::wait_until_connected);
    users
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn group_accepts_members_and_rejects_non_members() {
    let server = Server::service(token_auth_options());
    post_ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann, bob, eve] = connect_users(&server, ["ann", "bob", "eve"]);
    for n in 0..10 {
        ann.send_to("g", 2, &format!("ann {n}"));
        bob.send_to("g", 2, &format!("bob {n}"));
    }
    eve.send_to("g", 2, "let me in");
    for user in [&ann, &bob, &eve] {
        user.wait_for_all_acks();
    }
    wait_for_received(&ann, 10);
    wait_for_received(&bob, 10);
    assert_eq!(received_texts(&ann), (0..10).map(|n| format!("bob {n}")).collect::<Vec<_>>());
    assert_eq!(received_texts(&bob), (0..10).map(|n| format!("ann {n}")).collect::<Vec<_>>());
    // Reason code 3 means that the sender is not a member.
    assert_eq!(eve.state().denied_reasons, [3]);
    assert_eq!(received_texts(&eve), [""; 0]);
    // After eve is added to the group, she receives only new messages.
    post_ok(&server, "/channel/subscriber_add", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["eve"]}));
    ann.send_to("g", 2, "welcome");
    wait_for_received(&eve, 1);
    assert_eq!(received_texts(&eve), ["welcome"]);
    let list = eve.call(&json!({"command": "conversations"}));
    let row = &list["rows"][0];
    assert_eq!((&row["channel"], &row["type"], &row["unread"]), (&json!("g"), &json!(2), &json!(1)), "{list}");
    let stored = server.api().channel_messages("ann", "g", 2, 1);
    let (a, b) = (ann.state().sender_log.clone(), bob.state().sender_log.clone());
    consistency::compare(&stored, &[&a, &b]).assert_clean("group");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn group_chat_continues_after_server_crash() {
    let mut server = Server::service_to_kill(token_auth_options());
    post_ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann, bob] = connect_users(&server, ["ann", "bob"]);
    send_across_crash(&mut server, [&ann, &bob], |user, text| user.send_to("g", 2, text));
    let stored = server.api().channel_messages("ann", "g", 2, 1);
    let (a, b) = (ann.state().sender_log.clone(), bob.state().sender_log.clone());
    let report = consistency::compare(&stored, &[&a, &b]);
    report.assert_clean("group after a crash");
    assert_eq!(report.acked, 120, "unacknowledged messages are resent and stored once");
    assert_eq!(report.stored, 120);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn commands_reach_listener_and_are_stored_for_offline_users() {
    let server = Server::service(token_auth_options());
    post_ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann] = connect_users(&server, ["ann"]);
    let content = json!({"type": 99, "cmd": "typing", "param": {"n": 7}}).to_string();
    let body = json!({
        "header": {"sync_once": 1}, "from_uid": "bob", "channel_id": "g", "channel_type": 2,
        "payload": STANDARD.encode(content),
    });
    assert_eq!(server.api().post("/message/send", &body).json()["data"]["reason"], json!(1));
    wait_for("the command", SDK_TIMEOUT, || (!ann.state().commands.is_empty()).then_some(()));
    let command = ann.state().commands[0].clone();
    assert_eq!((&command["cmd"], &command["param"]["n"]), (&json!("typing"), &json!(7)), "{command}");
    assert_eq!(
        (&command["channel"], &command["type"]),
        (&json!("g"), &json!(2)),
        "the channel id has no command suffix"
    );
    assert!(ann.state().received.is_empty(), "a command must not reach the message listener");
    let offline_commands = server.api().post("/message/sync", &json!({"uid": "bob"})).json();
    assert_eq!(offline_commands.as_array().map(Vec::len), Some(1), "{offline_commands}");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn master_token_kicks_sdk_without_reconnect() {
    let server = Server::service(token_auth_options());
    let [ann, bob] = connect_users(&server, ["ann", "bob"]);
    let token = json!({"uid": "ann", "token": "new", "device_flag": 1, "device_level": 1});
    post_ok(&server, "/user/token", &token);
    // Status 4 means kicked, and reason code 12 is `ConnectKick`.
    let kicked = wait_for("the kick", SDK_TIMEOUT, || ann.state().statuses.iter().find(|s| s.0 == 4).copied());
    assert_eq!(kicked.1, 12);
    assert_stays_disconnected(&ann);
    let new_session = SdkUser::start("ann", "new", &server);
    new_session.wait_until_connected();
    bob.send("ann", "there again?");
    wait_for_received(&new_session, 1);
    assert!(bob.state().statuses.iter().all(|s| s.0 < 2), "other users are not rejected or kicked");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn history_is_paged_through_data_source() {
    let server = Server::service(token_auth_options());
    post_ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann] = connect_users(&server, ["ann"]);
    for n in 1..=45 {
        ann.send_to("g", 2, &format!("{n}"));
    }
    ann.wait_for_all_acks();
    server.api().set_token("bob", "t", 1);
    let bob = SdkUser::start("bob", "t", &server);
    bob.wait_until_connected();
    // Returns the seqs of one page. `mode` is the pull mode: 0 pages toward older messages, and 1 toward newer ones.
    let page = |start: u64, end: u64, mode: u8| -> Vec<u64> {
        let request = json!({
            "command": "messages", "peer": "g", "type": 2, "start": start, "end": end, "limit": 20, "mode": mode,
        });
        let response = bob.call(&request);
        let rows: Vec<ReceivedMessage> =
            response["rows"].as_array().expect("rows is an array").iter().map(ReceivedMessage::parse).collect();
        assert!(rows.iter().all(|r| r.text == r.seq.to_string()), "each message's text equals its seq: {rows:?}");
        rows.iter().map(|r| r.seq).collect()
    };
    // Page from the newest message to the oldest, as when a user scrolls up.
    let (mut seen, mut start): (Vec<u64>, u64) = (Vec::new(), 0);
    for _ in 0..4 {
        let mut seqs = page(start, 0, 0);
        let Some(first) = seqs.first().copied() else { break };
        seqs.append(&mut seen);
        seen = seqs;
        if first == 1 {
            break;
        }
        start = first - 1;
    }
    assert_eq!(seen, (1..=45).collect::<Vec<u64>>());
    // Page from older to newer messages, as when a user catches up after being offline.
    assert_eq!(page(30, 0, 1), (30..=45).collect::<Vec<u64>>());
    assert_eq!(page(10, 15, 1), (10..15).collect::<Vec<u64>>());
}
