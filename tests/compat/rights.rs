//! What back ends had to build around the reference: people whom strangers cannot reach, sends by a user's rights, and messages for some
//! of a group (semantics 4.6.4, 4.11.7, 4.11.8).

use super::world::{World, base64, merge, numbers};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;
use wukong_client::Event;
use wukong_proto::Frame;

fn of(id: &str, kind: u8, more: Value) -> Value {
    let mut body = json!({"channel_id": id, "channel_type": kind});
    merge(&mut body, more);
    body
}

#[test]
fn a_person_may_be_closed_to_strangers() {
    let w = World::start();
    w.ok("/channel/whitelist_add", of("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!(w.verdict("eve", "bob", 1), 1, "the list alone bars nobody");
    w.ok("/channel/info", of("bob", 1, json!({"whitelist_only": 1, "allow_stranger": 1})));
    assert_eq!(w.get("/channel/info?channel_id=bob&channel_type=1")["whitelist_only"], json!(1));
    assert_eq!(["eve", "ann", "bob"].map(|from| w.verdict(from, "bob", 1)), [13, 1, 1]);
    assert_eq!(w.verdict("bob", "eve", 1), 1);
    w.ok("/channel/info", of("bob", 1, json!({})));
    assert_eq!(w.verdict("eve", "bob", 1), 1);
}

#[test]
fn check_applies_the_rights_of_the_sender() {
    let w = World::start();
    w.group("g", &["ann", "denied", "banned", "muted", "v___vstr"]);
    w.ok("/channel/blacklist_add", of("g", 2, json!({"uids": ["denied"]})));
    w.ok("/channel/info", of("banned", 1, json!({"ban": 1})));
    w.ok("/channel/info", of("muted", 1, json!({"send_ban": 1})));
    let senders = ["ann", "", "stranger", "denied", "banned", "muted", "v___vstr"];
    let reasons = |more: Value| senders.map(|from| w.say(from, "g", 2, more.clone())["reason"].clone());
    assert_eq!(reasons(json!({"check": true, "wait": 0})), [1, 1, 3, 4, 19, 25, 11]);
    assert_eq!(w.seqs("ann", "g", 2), [1, 2]);
    assert_eq!(reasons(json!({})), [1; 7]);
    w.err("/message/send", json!({"subscribers": ["ann"], "sync_once": 1, "check": true, "payload": "aGk="}));
}

#[test]
fn a_message_for_some_reaches_them_alone() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let [mut ann, mut bob, mut removed] = ["ann", "bob", "cid"].map(|uid| w.client(uid));
    w.say("", "g", 2, json!({"subscribers": ["cid", "ann", "ann"], "client_msg_no": "n", "is_stream": 1}));
    let delta = json!({
        "client_msg_no": "n", "event_id": "e", "event_type": "stream.delta", "from_uid": "____system", "message_id": 1,
        "payload": {"kind": "text", "delta": "secret"},
    });
    w.read("/message/event", of("g", 2, delta));
    // Events are found by the number of their message, which anybody can give to one of their own.
    w.say("bob", "g", 2, json!({"client_msg_no": "n", "is_stream": 1}));
    assert_eq!([&mut ann, &mut bob, &mut removed].map(|person| person.message().message_seq), [1, 2, 1]);
    let told = ann.client.recv(Duration::from_secs(10));
    assert!(matches!(told, Ok(Some(Event::Other(Frame::Event(_))))), "{told:?}");
    let reads =
        |uid| w.read("/channel/messagesync", of("g", 2, json!({"login_uid": uid}))).to_string().contains("secret");
    assert_eq!(["ann", "bob"].map(reads), [true, false]);

    let many: Vec<String> = (0..1_001).map(|n| format!("{n:0120}")).collect();
    for (kind, to) in [(1, json!(["ann"])), (2, json!(["a@b"])), (2, json!(many))] {
        w.err("/message/send", of("g", kind, json!({"subscribers": to, "payload": "aGk="})));
    }
    w.say("", "g", 2, json!({"subscribers": many[1..], "payload": base64(&vec![b'x'; 700 * 1024])}));
    assert_eq!((w.seqs(&many[0], "g", 2), w.seqs(&many[1_000], "g", 2)), (vec![2], vec![2, 3]));
}

#[test]
fn a_message_for_others_is_in_no_page_and_no_count() {
    let mut w = World::start();
    w.group("g", &["ann", "bob"]);
    for seq in 1..=50 {
        let to = if [2, 4, 30].contains(&seq) { json!([]) } else { json!(["ann"]) };
        w.say("", "g", 2, json!({"subscribers": to, "client_msg_no": format!("n{seq}")}));
        if seq == 40 {
            w.say("ann", "bob", 1, json!({}));
        }
    }
    w.server.kill9();
    let check = Command::new(wukong_tests::server_binary()).arg("check-data").arg(w.server.data_dir()).output();
    let check = check.expect("it runs");
    assert!(check.status.success() && String::from_utf8_lossy(&check.stdout).contains("audience rows"), "{check:?}");
    w.server.launch();
    w.api = w.server.api();
    let page = |start: u64, pull_mode: u8| {
        let window = json!({"login_uid": "bob", "start_message_seq": start, "pull_mode": pull_mode, "limit": 2});
        let page = w.read("/channel/messagesync", of("g", 2, window));
        (numbers(&page["messages"], "message_seq"), page["more"] == json!(1))
    };
    assert_eq!([page(0, 0), page(3, 0)], [(vec![4, 30], true), (vec![2], false)]);
    assert_eq!([page(1, 1), page(5, 1)], [(vec![2, 4], true), (vec![30], false)]);
    assert_eq!(["ann", "____system"].map(|uid| w.seqs(uid, "g", 2).len()), [50, 50]);
    for (uid, found, last) in [("bob", vec![2], 30), ("", vec![1, 2, 3], 50)] {
        let named = of("g", 2, json!({"login_uid": uid, "message_seqs": [1, 2], "client_msg_nos": ["n3"]}));
        assert_eq!(numbers(&w.read("/messages", named)["messages"], "message_seq"), found);
        let get = |route| w.get(&format!("/channel/{route}?channel_id=g&channel_type=2&login_uid={uid}"));
        assert_eq!(["last_message", "max_message_seq"].map(|route| get(route)["message_seq"].clone()), [last, 50]);
    }
    let list = |uid, name| numbers(&json!(w.conversations(uid, json!({}))), name);
    assert_eq!([list("ann", "last_msg_seq"), list("ann", "unread")], [[50, 1], [50, 0]]);
    assert_eq!([list("bob", "last_msg_seq"), list("bob", "unread")], [[1, 30], [1, 3]]);
    for (set, unread) in [(0, 0), (2, 2), (1, 1), (9, 3)] {
        w.ok("/conversations/setUnread", of("g", 2, json!({"uid": "bob", "unread": set})));
        assert_eq!(list("bob", "unread"), [1, unread]);
    }
}
