//! What back ends had to build around the reference: people whom strangers cannot reach, sends by a user's rights, and messages for some
//! of a group (semantics 4.6.4, 4.11.7, 4.11.8).

use super::world::{World, base64, merge, numbers};
use serde_json::{Value, json};
use std::process::Command;
use wukong_client::Event;
use wukong_proto::Frame;
use wukong_tests::support::TIMEOUT;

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
    let to_bob = |check| json!({"from_uid": "ann", "subscribers": ["bob"], "check": check, "payload": "aGk="});
    w.err("/message/send", of("g", 2, to_bob(true)));
    w.err("/message/sendbatch", to_bob(true));
    w.read("/message/sendbatch", to_bob(false));
    assert_eq!(w.seqs("bob", "ann", 1), [1]);
}

#[test]
fn a_message_for_some_reaches_them_alone() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    // The text of an open stream dies with its leader.
    w.server.victim.spare();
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
    let told = ann.client.recv(TIMEOUT);
    assert!(matches!(told, Ok(Some(Event::Other(Frame::Event(_))))), "{told:?}");
    assert_eq!(["ann", "bob"].map(|uid| reads(&w, uid, "secret")), [true, false]);
    w.server.victim.kill();

    let many: Vec<String> = (0..1_001).map(|n| format!("{n:0120}")).collect();
    for (kind, to) in
        [(1, json!(["ann"])), (2, json!(["a@b"])), (2, json!([""])), (2, json!([" ", null])), (2, json!(many))]
    {
        w.err("/message/send", of("g", kind, json!({"subscribers": to, "payload": "aGk="})));
    }
    w.say("", "g", 2, json!({"subscribers": many[1..], "payload": base64(&vec![b'x'; 700 * 1024])}));
    assert_eq!((w.seqs(&many[0], "g", 2), w.seqs(&many[1_000], "g", 2)), (vec![2], vec![2, 3]));
}

/// Whether a delta of the message `no` in the group `g` is taken.
fn writes(w: &World, no: &str, text: &str, mut event: Value) -> bool {
    let payload = json!({"kind": "text", "delta": text});
    merge(&mut event, json!({"client_msg_no": no, "event_id": text, "event_type": "stream.delta", "payload": payload}));
    let answer = w.api.post("/message/event", &of("g", 2, event));
    assert!(answer.status == 200 || answer.body.contains("a client_msg_no of its own"), "{answer:?}");
    answer.status == 200
}

fn reads(w: &World, uid: &str, text: &str) -> bool {
    w.read("/channel/messagesync", of("g", 2, json!({"login_uid": uid}))).to_string().contains(text)
}

#[test]
fn events_keep_to_the_audience_without_is_stream() {
    let w = World::start();
    w.group("g", &["ann", "eve"]);
    // The text of an open stream dies with its leader.
    w.server.victim.spare();
    let [mut ann, mut eve] = ["ann", "eve"].map(|uid| w.client(uid));
    w.say("bot", "g", 2, json!({"subscribers": ["ann"], "client_msg_no": "n", "wait": 0}));
    assert!(writes(&w, "n", "secret", json!({"from_uid": "bot"})));
    w.say("eve", "g", 2, json!({"client_msg_no": "n", "is_stream": 1}));
    assert_eq!(ann.message().message_seq, 1);
    let next = [&mut ann, &mut eve].map(|person| person.client.recv(TIMEOUT));
    assert_eq!(next.map(|told| matches!(told, Ok(Some(Event::Other(Frame::Event(_)))))), [true, false]);
    assert!(!reads(&w, "eve", "secret"));
    w.server.victim.kill();
    assert_eq!(w.seqs("eve", "g", 2), [2]);
}

#[test]
fn of_messages_with_one_number_the_first_takes_events() {
    let w = World::start();
    w.group("g", &["ann", "eve"]);
    let stream = |no, to: &[&str]| json!({"subscribers": to, "client_msg_no": no, "is_stream": 1});
    for (no, to) in [("some", &["eve"][..]), ("all", &[])] {
        // The text of an open stream dies with its leader.
        w.server.victim.spare();
        let first = w.say("bot", "g", 2, stream(no, to))["message_id"].take();
        let second = w.say("other", "g", 2, stream(no, &["ann"]))["message_id"].take();
        for names in [json!({"from_uid": "other"}), json!({"message_id": second}), json!({})] {
            assert!(!writes(&w, no, "secret", names), "{no}");
        }
        assert!(writes(&w, no, no, json!({"from_uid": "bot"})) && writes(&w, no, "!", json!({"message_id": first})));
        assert!(reads(&w, "eve", &format!("{no}!")));
        w.server.victim.kill();
    }
    w.server.victim.spare();
    // What is not stored is no resend, so one sender can have two messages of one number.
    let unstored = |to| w.say("bot", "g", 2, json!({"subscribers": [to], "client_msg_no": "twice", "no_persist": 1}));
    let names = ["eve", "ann"].map(|to| json!({"from_uid": "bot", "message_id": unstored(to)["message_id"]}));
    assert_eq!(names.map(|names| writes(&w, "twice", "x", names)), [true, false]);
    // The first has no session, as a client's has none.
    w.say("eve", "g", 2, json!({"client_msg_no": "plain"}));
    assert!(writes(&w, "plain", "x", json!({"from_uid": "eve"})));
    w.say("bot", "g", 2, stream("plain", &["ann"]));
    assert!(!writes(&w, "plain", "secret", json!({"from_uid": "bot"})));
    assert!(!reads(&w, "eve", "secret"));
}

/// What docs/security.md warns of, and what docs/messenger.md says of Clara.
#[test]
fn reads_and_cursors_ask_for_no_membership() {
    let w = World::start();
    w.group("g", &["ann", "clara"]);
    w.ok("/channel/subscriber_remove", of("g", 2, json!({"subscribers": ["clara"]})));
    w.say("ann", "g", 2, json!({}));
    w.say("", "g", 2, json!({"subscribers": ["clara"]}));
    assert_eq!(w.seqs("clara", "g", 2), [1, 2]);
    let calls = [("clara", "clearUnread"), ("dan", "clearUnread"), ("eve", "setUnread"), ("fay", "delete")];
    for (uid, route) in calls {
        assert!(w.conversations(uid, json!({})).is_empty());
        w.ok(&format!("/conversations/{route}"), of("g", 2, json!({"uid": uid, "unread": 1})));
    }
    w.say("ann", "g", 2, json!({}));
    let shown =
        calls.map(|(uid, _)| w.conversations(uid, json!({})).pop().map(|c| numbers(&c["recents"], "message_seq")));
    assert_eq!(shown, [None, Some(vec![3, 1]), Some(vec![3, 1]), None]);
}

#[test]
fn a_message_for_others_is_in_no_page_and_no_count() {
    let mut w = World::to_crash();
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
