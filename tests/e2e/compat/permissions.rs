//! Tests for access control features that upstream lacks (semantics 4.6.4, 4.11.7, 4.11.8):
//!
//! - A user with `whitelist_only` accepts messages only from the users on their allow list.
//! - An API send with `check` is subject to the sender's permissions, like a client's SEND.
//! - A group message can have an *audience* (`subscribers` in the request). Other users do not see the message or its
//!   events, except for the sender. Events stream additional text to a message after it was sent (http-api 5).
//!
//! Channel type 1 is a person channel, and 2 is a group. An empty sender is the system account. Reason code 1 means
//! success; wire-protocol 6.1 lists the others.
//!
//! With `WUKONGIM_TEST_NODES=3+kill`, one cluster node (`w.server.victim`) is killed repeatedly. `suspend_kills` pauses
//! the kills, and `kill` kills the node and ends the pause. In the other test modes, both calls do nothing.

use super::world::{World, base64, merge_fields, pluck_u64};
use serde_json::{Value, json};
use std::process::Command;
use wukong_client::Event;
use wukong_proto::Frame;
use wukong_tests::support::{Options, TIMEOUT};

fn channel_body(id: &str, channel_type: u8, extra: Value) -> Value {
    let mut body = json!({"channel_id": id, "channel_type": channel_type});
    merge_fields(&mut body, extra);
    body
}

#[test]
fn whitelist_only_user_rejects_non_contacts() {
    let w = World::start();
    w.post_ok("/channel/whitelist_add", channel_body("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!(w.sendack_reason("eve", "bob", 1), 1, "the allow list has no effect without whitelist_only");
    w.post_ok("/channel/info", channel_body("bob", 1, json!({"whitelist_only": 1, "allow_stranger": 1})));
    assert_eq!(w.get("/channel/info?channel_id=bob&channel_type=1")["whitelist_only"], json!(1));
    assert_eq!(["eve", "ann", "bob"].map(|from| w.sendack_reason(from, "bob", 1)), [13, 1, 1]);
    assert_eq!(w.sendack_reason("bob", "eve", 1), 1);
    w.post_ok("/channel/info", channel_body("bob", 1, json!({})));
    assert_eq!(w.sendack_reason("eve", "bob", 1), 1);
}

#[test]
fn check_option_enforces_sender_permissions() {
    let w = World::start();
    w.create_group("g", &["ann", "denied", "banned", "muted", "v___vstr"]);
    w.post_ok("/channel/blacklist_add", channel_body("g", 2, json!({"uids": ["denied"]})));
    w.post_ok("/channel/info", channel_body("banned", 1, json!({"ban": 1})));
    w.post_ok("/channel/info", channel_body("muted", 1, json!({"send_ban": 1})));
    // A uid that ends in `___vstr` is a visitor, who may not send to a group.
    let senders = ["ann", "", "non_member", "denied", "banned", "muted", "v___vstr"];
    let reasons = |extra: Value| senders.map(|from| w.api_send(from, "g", 2, extra.clone())["reason"].clone());
    assert_eq!(reasons(json!({"check": true, "wait": 0})), [1, 1, 3, 4, 19, 25, 11]);
    assert_eq!(w.message_seqs("ann", "g", 2), [1, 2]);
    assert_eq!(reasons(json!({})), [1; 7]);
    // `check` cannot be combined with `subscribers`.
    w.post_err("/message/send", json!({"subscribers": ["ann"], "sync_once": 1, "check": true, "payload": "aGk="}));
    let to_bob = |check| json!({"from_uid": "ann", "subscribers": ["bob"], "check": check, "payload": "aGk="});
    w.post_err("/message/send", channel_body("g", 2, to_bob(true)));
    w.post_err("/message/sendbatch", to_bob(true));
    w.post("/message/sendbatch", to_bob(false));
    assert_eq!(w.message_seqs("bob", "ann", 1), [1]);
}

#[test]
fn message_with_audience_reaches_only_audience() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    // Keep all nodes alive, because a leader crash would lose the text of the open stream.
    w.server.victim.suspend_kills();
    let [mut ann, mut bob, mut non_member] = ["ann", "bob", "cid"].map(|uid| w.connect(uid));
    w.api_send("", "g", 2, json!({"subscribers": ["cid", "ann", "ann"], "client_msg_no": "n", "is_stream": 1}));
    let delta = json!({
        "client_msg_no": "n", "event_id": "e", "event_type": "stream.delta", "from_uid": "____system", "message_id": 1,
        "payload": {"kind": "text", "delta": "secret"},
    });
    w.post("/message/event", channel_body("g", 2, delta));
    // A user outside the audience must not gain access to the events by sending a message with the same
    // `client_msg_no`.
    w.api_send("bob", "g", 2, json!({"client_msg_no": "n", "is_stream": 1}));
    assert_eq!([&mut ann, &mut bob, &mut non_member].map(|client| client.recv_message().message_seq), [1, 2, 1]);
    let event = ann.conn.recv(TIMEOUT);
    assert!(matches!(event, Ok(Some(Event::Other(Frame::Event(_))))), "{event:?}");
    assert_eq!(["ann", "bob"].map(|uid| can_read_text(&w, uid, "secret")), [true, false]);
    w.server.victim.kill();

    // One uid more than `AUDIENCE_MAX`.
    let uids: Vec<String> = (0..1_001).map(|n| format!("{n:0120}")).collect();
    for (channel_type, audience) in
        [(1, json!(["ann"])), (2, json!(["a@b"])), (2, json!([""])), (2, json!([" ", null])), (2, json!(uids))]
    {
        w.post_err(
            "/message/send",
            channel_body("g", channel_type, json!({"subscribers": audience, "payload": "aGk="})),
        );
    }
    // The largest audience together with the largest payload is accepted.
    w.api_send("", "g", 2, json!({"subscribers": uids[1..], "payload": base64(&vec![b'x'; 700 * 1024])}));
    assert_eq!((w.message_seqs(&uids[0], "g", 2), w.message_seqs(&uids[1_000], "g", 2)), (vec![], vec![3]));
}

/// Posts a text delta (an event that appends `text`) for the message `msg_no` in the group `g`. `event` holds
/// additional request fields that identify the message, such as `from_uid` or `message_id`.
///
/// Returns `true` if the server accepts the delta, and `false` if the request identifies no stored message or several.
fn try_add_delta(w: &World, msg_no: &str, text: &str, mut event: Value) -> bool {
    let payload = json!({"kind": "text", "delta": text});
    merge_fields(
        &mut event,
        json!({"client_msg_no": msg_no, "event_id": text, "event_type": "stream.delta", "payload": payload}),
    );
    let response = w.api.post("/message/event", &channel_body("g", 2, event));
    assert!(response.status == 200 || response.body.contains("this client_msg_no"), "{response:?}");
    response.status == 200
}

fn can_read_text(w: &World, uid: &str, text: &str) -> bool {
    w.post("/channel/messagesync", channel_body("g", 2, json!({"login_uid": uid}))).to_string().contains(text)
}

#[test]
fn events_respect_audience_without_is_stream() {
    let w = World::start();
    w.create_group("g", &["ann", "eve"]);
    // Keep all nodes alive, because a leader crash would lose the text of the open stream.
    w.server.victim.suspend_kills();
    let [mut ann, mut eve] = ["ann", "eve"].map(|uid| w.connect(uid));
    w.api_send("bot", "g", 2, json!({"subscribers": ["ann"], "client_msg_no": "n", "wait": 0}));
    assert!(try_add_delta(&w, "n", "secret", json!({"from_uid": "bot"})));
    w.api_send("eve", "g", 2, json!({"client_msg_no": "n", "is_stream": 1}));
    assert_eq!(ann.recv_message().message_seq, 1);
    let next_events = [&mut ann, &mut eve].map(|client| client.conn.recv(TIMEOUT));
    assert_eq!(next_events.map(|event| matches!(event, Ok(Some(Event::Other(Frame::Event(_)))))), [true, false]);
    assert!(!can_read_text(&w, "eve", "secret"));
    w.server.victim.kill();
    assert_eq!(w.message_seqs("eve", "g", 2), [2]);
}

#[test]
fn messages_with_same_client_msg_no_keep_their_audiences() {
    let w = World::start();
    w.create_group("g", &["ann", "eve"]);
    let stream_fields =
        |msg_no, audience: &[&str]| json!({"subscribers": audience, "client_msg_no": msg_no, "is_stream": 1});
    for (msg_no, audience) in [("some", &["eve"][..]), ("all", &[])] {
        // Keep all nodes alive, because a leader crash would lose the text of the open stream.
        w.server.victim.suspend_kills();
        let first = w.api_send("bot", "g", 2, stream_fields(msg_no, audience))["message_id"].take();
        let second = w.api_send("other", "g", 2, stream_fields(msg_no, &["ann"]))["message_id"].take();
        assert!(!try_add_delta(&w, msg_no, "secret", json!({})), "an ambiguous event must be rejected");
        let deltas = [
            ("secret", json!({"from_uid": "other"})),
            (msg_no, json!({"from_uid": "bot"})),
            (msg_no, json!({"message_id": second})),
            ("!", json!({"message_id": first})),
        ];
        deltas.into_iter().for_each(|(text, selector)| assert!(try_add_delta(&w, msg_no, text, selector), "{text}"));
        assert!(can_read_text(&w, "eve", &format!("{msg_no}!")) && !can_read_text(&w, "eve", "secret"));
        assert!(can_read_text(&w, "ann", &format!("secret{msg_no}")));
        w.server.victim.kill();
    }
    // A message that is not stored has no audience that its events could use.
    w.api_send("bot", "g", 2, json!({"subscribers": ["ann"], "client_msg_no": "transient", "no_persist": 1}));
    assert!(!try_add_delta(&w, "transient", "secret", json!({"from_uid": "bot"})));
}

/// Covers the example of a removed member (Clara) in docs/guide/messenger.md.
#[test]
fn removed_member_reads_only_own_notice() {
    let w = World::start();
    w.create_group("g", &["ann", "clara"]);
    w.post_ok("/channel/subscriber_remove", channel_body("g", 2, json!({"subscribers": ["clara"]})));
    w.api_send("ann", "g", 2, json!({}));
    w.api_send("", "g", 2, json!({"subscribers": ["clara"]}));
    assert_eq!(w.message_seqs("clara", "g", 2), [2]);
    let calls = [("clara", "clearUnread"), ("dan", "clearUnread"), ("eve", "setUnread"), ("fay", "delete")];
    for (uid, route) in calls {
        assert!(w.sync_conversations(uid, json!({})).is_empty());
        w.post_ok(&format!("/conversations/{route}"), channel_body("g", 2, json!({"uid": uid, "unread": 1})));
    }
    w.api_send("ann", "g", 2, json!({}));
    assert!(calls.iter().all(|(uid, _)| w.sync_conversations(uid, json!({})).is_empty()));
}

#[test]
fn hidden_message_is_excluded_from_pages_and_unread_count() {
    let mut w = World::start_for_crash_test();
    w.create_group("g", &["ann", "bob"]);
    for seq in 1..=50 {
        // An empty list means that the message has no audience, so bob sees only the messages 2, 4 and 30.
        let audience = if [2, 4, 30].contains(&seq) { json!([]) } else { json!(["ann"]) };
        w.api_send("", "g", 2, json!({"subscribers": audience, "client_msg_no": format!("n{seq}")}));
        if seq == 40 {
            // This conversation is newer than the last group message that bob sees, but older than the last one that
            // ann sees. The two users therefore get their conversations in opposite orders.
            w.api_send("ann", "bob", 1, json!({}));
        }
    }
    w.server.kill9();
    let output = Command::new(wukong_tests::server_binary()).arg("check-data").arg(w.server.data_dir()).output();
    let output = output.expect("failed to run check-data");
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("audience rows"), "{output:?}");
    w.server.launch();
    w.api = w.server.api();
    let page = |start: u64, pull_mode: u8| {
        let range = json!({"login_uid": "bob", "start_message_seq": start, "pull_mode": pull_mode, "limit": 2});
        let page = w.post("/channel/messagesync", channel_body("g", 2, range));
        (pluck_u64(&page["messages"], "message_seq"), page["more"] == json!(1))
    };
    assert_eq!([page(0, 0), page(3, 0)], [(vec![4, 30], true), (vec![2], false)]);
    assert_eq!([page(1, 1), page(5, 1)], [(vec![2, 4], true), (vec![30], false)]);
    assert_eq!(["ann", "____system"].map(|uid| w.message_seqs(uid, "g", 2).len()), [50, 50]);
    for (uid, expected_seqs, last_seq) in [("bob", vec![2], 30), ("", vec![1, 2, 3], 50)] {
        let request = channel_body("g", 2, json!({"login_uid": uid, "message_seqs": [1, 2], "client_msg_nos": ["n3"]}));
        assert_eq!(pluck_u64(&w.post("/messages", request)["messages"], "message_seq"), expected_seqs);
        let get = |route| w.get(&format!("/channel/{route}?channel_id=g&channel_type=2&login_uid={uid}"));
        assert_eq!(["last_message", "max_message_seq"].map(|route| get(route)["message_seq"].clone()), [last_seq, 50]);
    }
    let conversation_values = |uid, field| pluck_u64(&json!(w.sync_conversations(uid, json!({}))), field);
    assert_eq!([conversation_values("ann", "last_msg_seq"), conversation_values("ann", "unread")], [[50, 1], [50, 0]]);
    assert_eq!([conversation_values("bob", "last_msg_seq"), conversation_values("bob", "unread")], [[1, 30], [1, 3]]);
    for (requested, unread) in [(0, 0), (2, 2), (1, 1), (9, 3)] {
        w.post_ok("/conversations/setUnread", channel_body("g", 2, json!({"uid": "bob", "unread": requested})));
        assert_eq!(conversation_values("bob", "unread"), [1, unread]);
    }
}

#[test]
fn command_list_replaces_default_and_enables_content_check() {
    let w = World::start_with(Options::default().arg("--client-commands=wave"));
    for (cmd, reason) in [("wave", 1), ("typing", 11)] {
        let payload = base64(json!({"type": 99, "cmd": cmd}).to_string().as_bytes());
        let body =
            json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "check": true, "payload": payload});
        assert_eq!(w.post("/message/send", body)["reason"], reason, "{cmd}");
    }
}
