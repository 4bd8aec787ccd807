//! Channels, their lists, and what they mean for a client's SEND (http-api 6).

use super::world::{World, names};
use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_proto::Flags;
use wukong_tests::support::{Options, TIMEOUT, wait_for};

fn of(id: &str, kind: u8, more: Value) -> Value {
    let mut body = json!({"channel_id": id, "channel_type": kind});
    super::world::merge(&mut body, more);
    body
}

#[test]
fn a_channel_is_made_with_its_members() {
    let w = World::start();
    assert_eq!(w.verdict("ann", "g", 2), 5, "nobody made it");
    w.ok("/channel", of("g", 2, json!({"subscribers": ["ann", "", "bob", "ann"]})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("bob", "g", 2), w.verdict("cid", "g", 2)), (1, 1, 3));
    // Again it changes nothing; members that are given are added.
    w.ok("/channel", of("g", 2, json!({"subscribers": ["cid"]})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("cid", "g", 2)), (1, 1));
    w.ok("/channel", of("g", 2, json!({"reset": 1, "subscribers": ["bob"]})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)), (3, 1));
    w.ok("/channel", of("g", 2, json!({"reset": 1})));
    assert_eq!(w.verdict("bob", "g", 2), 3);
    w.err("/channel", of("", 2, json!({})));
    w.err("/channel", of("g", 0, json!({})));
    for id in ["a@b", "a#b", "a&b"] {
        w.err("/channel", of(id, 2, json!({})));
    }
    w.err("/channel", of("u", 1, json!({"subscribers": ["ann"]})));
    w.ok("/channel", of("u", 1, json!({})));
}

#[test]
fn a_write_without_a_flag_resets_it() {
    let w = World::start();
    w.group("g", &["ann"]);
    for path in ["/channel", "/channel/info"] {
        w.ok(path, of("g", 2, json!({"ban": 1})));
        assert_eq!(w.verdict("ann", "g", 2), 19);
        w.ok(path, of("g", 2, json!({"large": 1})));
        assert_eq!(w.verdict("ann", "g", 2), 1, "and members stay");
        w.ok(path, of("g", 2, json!({"send_ban": 1})));
        assert_eq!(w.verdict("ann", "g", 2), 25);
        w.ok(path, of("g", 2, json!({"ban": 2})));
        assert_eq!(w.verdict("ann", "g", 2), 1, "only 1 is true");
    }
    w.err("/channel/info", of("", 2, json!({})));
    w.err("/channel/info", of("g", 0, json!({})));
    w.err("/channel/info", of("g", 2, json!({"ban": "1"})));
}

#[test]
fn a_deleted_channel_refuses_until_it_is_made_again() {
    let w = World::start();
    w.group("g", &["ann"]);
    w.chatter("ann", "g", 2, 2);
    w.ok("/channel/delete", of("g", 2, json!({})));
    assert_eq!(w.verdict("ann", "g", 2), 24);
    assert_eq!(w.seqs("ann", "g", 2), [1, 2], "messages stay");
    w.ok("/channel", of("g", 2, json!({})));
    assert_eq!(w.verdict("ann", "g", 2), 1, "and so do members");
    w.err("/channel/delete", of("ann", 1, json!({})));
    w.ok("/channel/delete", of("never", 2, json!({})));
    assert_eq!(w.verdict("ann", "never", 2), 5, "an unknown one is not made by it");
}

/// Applications use types above those that have a name as they like; a product for customer service has 249 and 251.
#[test]
fn types_without_a_name_are_served_like_groups() {
    let w = World::start();
    for kind in [13, 249, 251, 255] {
        let id = &*format!("chat{kind}-vtr");
        let named = |more: Value| of(id, kind, more);
        assert_eq!(w.verdict("ann", id, kind), 5, "nobody made it");
        w.ok("/channel", named(json!({"subscribers": ["ann", "bob"]})));
        let (mut ann, mut bob) = (w.client("ann"), w.client("bob"));
        assert_eq!(ann.send(id, kind, Flags::RED_DOT).0, 1, "type {kind}");
        let recv = bob.message();
        assert_eq!((&*recv.channel_id, recv.channel_type, &*recv.from_uid), (id, kind, "ann"));
        w.chatter("ann", id, kind, 1);
        assert_eq!(w.verdict("cid", id, kind), 3);
        assert_eq!(w.seqs("bob", id, kind), [1, 2]);
        let query = format!("/channel/max_message_seq?login_uid=bob&channel_id={id}&channel_type={kind}");
        assert_eq!(w.get(&query), json!({"message_seq": 2}));
        let row = w.conversation("bob", id, |row| row["unread"] == json!(2));
        assert_eq!(row["channel_type"], json!(kind));
        w.ok("/conversations/clearUnread", named(json!({"uid": "bob"})));
        w.conversation("bob", id, |row| row["unread"] == json!(0));
        let command = json!({"header": {"sync_once": 1}});
        w.say("ann", id, kind, command);
        let waiting = w.read("/message/sync", json!({"uid": "bob", "limit": 10}));
        assert_eq!(waiting.as_array().map(Vec::len), Some(1), "{waiting}");
        w.ok("/message/syncack", json!({"uid": "bob", "last_message_seq": waiting[0]["message_seq"]}));
        w.ok("/channel/blacklist_add", named(json!({"uids": ["ann"]})));
        assert_eq!(w.verdict("ann", id, kind), 4);
        w.ok("/channel/subscriber_remove", named(json!({"subscribers": ["bob"]})));
        assert_eq!(w.verdict("bob", id, kind), 3);
        w.ok("/channel/delete", named(json!({})));
        assert_eq!(w.verdict("ann", id, kind), 24);
    }
    w.err("/channel", json!({"channel_id": "g", "channel_type": 256}));
}

#[test]
fn members_are_added() {
    let w = World::start();
    w.ok("/channel/subscriber_add", json!({"channel_id": "g", "subscribers": ["ann", " ", "ann"]}));
    assert_eq!(w.verdict("ann", "g", 2), 1, "the type is 2 unless said otherwise, and the channel is made");
    w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": ["bob"]})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)), (1, 1));
    w.ok("/channel/subscriber_add", of("g", 2, json!({"reset": 1, "subscribers": ["cid"]})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("cid", "g", 2)), (3, 1));
    w.err("/channel/subscriber_add", of("", 2, json!({"subscribers": ["ann"]})));
    w.err("/channel/subscriber_add", of("a@b", 2, json!({"subscribers": ["ann"]})));
    w.err("/channel/subscriber_add", of("g", 1, json!({"subscribers": ["ann"]})));
    w.err("/channel/subscriber_add", of("g", 2, json!({"subscribers": []})));
    w.err("/channel/subscriber_add", of("g", 2, json!({"subscribers": [" "]})));
    w.err("/channel/subscriber_add", of("g", 2, json!({"subscribers": ["ann"], "temp_subscriber": 1})));
}

#[test]
fn a_newcomer_has_nothing_unread_and_an_old_member_keeps_what_they_have() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 3);
    w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": ["new", "bob"]})));
    w.conversation("new", "g", |row| row["unread"] == json!(0));
    w.conversation("bob", "g", |row| row["unread"] == json!(3));
    w.chatter("ann", "g", 2, 1);
    w.conversation("new", "g", |row| row["unread"] == json!(1));
    w.conversation("bob", "g", |row| row["unread"] == json!(4));
    // Nor is anything unread that they have read.
    w.ok("/conversations/clearUnread", json!({"uid": "bob", "channel_id": "g", "channel_type": 2}));
    w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": ["bob"]})));
    w.conversation("bob", "g", |row| row["unread"] == json!(0));
}

#[test]
fn members_who_join_hear_the_next_message() {
    let w = World::start();
    w.group("g", &["ann"]);
    let (mut ann, mut bob) = (w.client("ann"), w.client("bob"));
    assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
    bob.hears_nothing();
    for round in 0..3 {
        w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": ["bob"]})));
        let seq = ann.send("g", 2, Flags::RED_DOT).2;
        assert_eq!(bob.message().message_seq, seq, "round {round}");
        w.ok("/channel/subscriber_remove", of("g", 2, json!({"subscribers": ["bob"]})));
        assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
        bob.hears_nothing();
    }
}

#[test]
fn a_user_and_an_agent_share_one_channel() {
    let w = World::start();
    let (mut user, mut agent) = (w.client("ann"), w.client("bot"));
    assert_eq!(user.send("bot", 11, Flags::RED_DOT).0, 1);
    let got = agent.message();
    assert_eq!(got.channel_type, 11);
    assert_eq!(agent.send("ann@bot", 11, Flags::RED_DOT).2, 2, "the agent names both");
    assert_eq!((user.message().message_seq, w.seqs("ann", "bot", 11)), (2, vec![1, 2]));
    assert_eq!(w.seqs("ann", "ann@bot", 11), [1, 2]);
}

#[test]
fn visitors_speak_in_their_own_channel_only() {
    let w = World::start();
    w.ok("/channel", of("v___vstr", 10, json!({"subscribers": ["staff"]})));
    assert_eq!(w.verdict("v___vstr", "v___vstr", 10), 1);
    assert_eq!(w.verdict("staff", "v___vstr", 10), 1);
    assert_eq!(w.verdict("v___vstr", "ann", 1), 11);
}

#[test]
fn members_are_removed() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let mut bob = w.client("bob");
    w.chatter("ann", "g", 2, 1);
    bob.message();
    w.conversation("bob", "g", |_| true);
    w.ok(
        "/channel/subscriber_remove",
        json!({"channel_id": "g", "subscribers": ["bob", "nobody"], "temp_subscriber": 1}),
    );
    w.chatter("ann", "g", 2, 1);
    bob.hears_nothing();
    assert_eq!(bob.send("g", 2, Flags::RED_DOT).0, 3);
    assert_eq!(w.conversations("bob", json!({})), [json!(null); 0]);
    w.ok("/channel/subscriber_remove", of("never", 2, json!({"subscribers": ["bob"]})));
    w.err("/channel/subscriber_remove", of("", 2, json!({"subscribers": ["bob"]})));
    w.err("/channel/subscriber_remove", of("g#", 2, json!({"subscribers": ["bob"]})));
    w.err("/channel/subscriber_remove", of("g", 1, json!({"subscribers": ["bob"]})));
    w.err("/channel/subscriber_remove", of("g", 2, json!({"subscribers": []})));
}

#[test]
fn all_members_are_removed() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 1);
    w.ok("/channel/subscriber_remove_all", of("g", 2, json!({})));
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)), (3, 3));
    // Nobody reads on: what is said later is for the new members.
    w.gone("bob", "g");
    w.group("h", &["ann", "bob"]);
    w.chatter("ann", "h", 2, 1);
    w.ok("/channel/subscriber_add", of("h", 2, json!({"reset": 1, "subscribers": ["ann"]})));
    w.gone("bob", "h");
    w.conversation("ann", "h", |_| true);
    w.err("/channel/subscriber_remove_all", of("", 2, json!({})));
    w.err("/channel/subscriber_remove_all", of("g", 0, json!({})));
    w.err("/channel/subscriber_remove_all", of("g", 1, json!({})));
}

/// The checks that add and remove of both lists share.
fn refuses_incomplete_changes(w: &World, list: &str) {
    for what in ["add", "remove"] {
        let path = format!("/channel/{list}_{what}");
        w.err(&path, of("", 2, json!({"uids": ["ann"]})));
        w.err(&path, of("g", 0, json!({"uids": ["ann"]})));
        w.err(&path, of("g", 2, json!({"uids": []})));
    }
    w.err(&format!("/channel/{list}_set"), of(" ", 2, json!({"uids": ["ann"]})));
    w.err(&format!("/channel/{list}_remove_all"), of("", 2, json!({})));
    w.err(&format!("/channel/{list}_remove_all"), of("g", 0, json!({})));
}

#[test]
fn who_comes_back_has_the_group_at_once() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 4);
    let listed = || {
        let list = w.read("/conversation/sync", json!({"uid": "bob", "msg_count": 5}));
        let list = list.as_array().expect("a list").clone();
        list.iter().map(|c| (c["unread"].as_u64(), c["recents"].as_array().map(Vec::len))).collect::<Vec<_>>()
    };
    let lists = [
        ("blacklist", "uids", "remove", json!({"uids": ["bob"]}), 4),
        ("blacklist", "uids", "set", json!({"uids": ["cid"]}), 4),
        ("blacklist", "uids", "remove_all", json!({}), 4),
        ("subscriber", "subscribers", "", json!({"subscribers": ["bob"]}), 0),
    ];
    for (list, member, back, body, unread) in lists {
        let away = if back.is_empty() { "remove" } else { "add" };
        w.ok(&format!("/channel/{list}_{away}"), of("g", 2, json!({member: ["bob"]})));
        assert_eq!(listed(), [], "{list}_{away}");
        let back = if back.is_empty() { "add" } else { back };
        w.ok(&format!("/channel/{list}_{back}"), of("g", 2, body));
        let found = wait_for("the group", TIMEOUT, || Some(listed()).filter(|list| !list.is_empty()));
        assert_eq!(found, [(Some(unread), Some(4))], "{list}_{back}");
    }
}

#[test]
fn who_is_denied_does_not_speak() {
    let w = World::start();
    w.group("g", &["ann", "bob", "cid"]);
    w.chatter("cid", "g", 2, 1);
    let deny =
        |what: &str, uids: &[&str]| w.ok(&format!("/channel/blacklist_{what}"), of("g", 2, json!({"uids": uids})));
    let verdicts = || [w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)];
    deny("add", &["ann"]);
    assert_eq!(verdicts(), [4, 1]);
    assert_eq!(w.conversations("ann", json!({})), [json!(null); 0], "their conversation is gone");
    deny("set", &["bob"]);
    assert_eq!(verdicts(), [1, 4]);
    deny("set", &[]);
    assert_eq!(verdicts(), [1, 1]);
    deny("add", &["ann", "bob"]);
    deny("remove", &["ann"]);
    assert_eq!(verdicts(), [1, 4]);
    w.conversation("ann", "g", |_| true);
    w.ok("/channel/blacklist_remove_all", of("g", 2, json!({})));
    assert_eq!(verdicts(), [1, 1]);
    refuses_incomplete_changes(&w, "blacklist");
}

#[test]
fn a_person_denies_others() {
    let w = World::start();
    w.ok("/channel/blacklist_add", of("bob", 1, json!({"uids": ["eve"]})));
    assert_eq!((w.verdict("eve", "bob", 1), w.verdict("bob", "eve", 1), w.verdict("ann", "bob", 1)), (4, 1, 1));
    w.ok("/channel/blacklist_remove", of("bob", 1, json!({"uids": ["eve"]})));
    assert_eq!(w.verdict("eve", "bob", 1), 1);
}

#[test]
fn people_may_have_to_be_allowed() {
    let w = World::with(Options::default().env("WK_WHITELISTOFFOFPERSON", "false"));
    assert_eq!(w.verdict("ann", "bob", 1), 13);
    w.ok("/channel/whitelist_add", of("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!((w.verdict("ann", "bob", 1), w.verdict("bob", "ann", 1), w.verdict("cid", "bob", 1)), (1, 13, 13));
    w.ok("/channel/info", of("cid", 1, json!({"allow_stranger": 1})));
    assert_eq!(w.verdict("ann", "cid", 1), 1, "who allows strangers");
    w.ok("/channel/whitelist_remove", of("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!(w.verdict("ann", "bob", 1), 13);
}

#[test]
fn an_allow_list_that_names_somebody_names_all_who_speak() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let allow =
        |what: &str, uids: &[&str]| w.ok(&format!("/channel/whitelist_{what}"), of("g", 2, json!({"uids": uids})));
    let verdicts = || [w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)];
    allow("add", &["ann"]);
    assert_eq!(verdicts(), [1, 13]);
    allow("add", &["cid"]);
    assert_eq!(w.verdict("cid", "g", 2), 3, "it makes nobody a member");
    allow("set", &["bob"]);
    assert_eq!(verdicts(), [13, 1]);
    allow("remove", &["bob"]);
    assert_eq!(verdicts(), [1, 1]);
    allow("add", &["ann"]);
    w.ok("/channel/whitelist_remove_all", of("g", 2, json!({})));
    assert_eq!(verdicts(), [1, 1]);
    refuses_incomplete_changes(&w, "whitelist");
    w.err("/channel/whitelist_add", of("a@b", 2, json!({"uids": ["ann"]})));
    w.err("/channel/whitelist_remove", of("a&b", 2, json!({"uids": ["ann"]})));
    w.err("/channel/whitelist_add", of("g", 2, json!({"uids": [" "]})));
}

#[test]
fn the_allow_list_is_read_as_objects() {
    let w = World::start();
    let read = |query: &str| w.get(&format!("/channel/whitelist?{query}"));
    assert_eq!(read("channel_id=g&channel_type=2"), json!([]));
    w.ok("/channel/whitelist_add", of("g", 2, json!({"uids": ["bob", "ann", "bob"]})));
    let list = read("channel_id=g&channel_type=2");
    assert_eq!(names(&list, "uid"), ["ann", "bob"]);
    for entry in list.as_array().expect("a list") {
        assert!(entry["id"].is_u64() && entry["created_at"].as_str().is_some_and(|t| t.starts_with("20")), "{entry}");
    }
    assert_eq!(w.api.get("/channel/whitelist?channel_type=2").status, 400);
}

#[test]
fn long_lists_are_taken_and_told_whole() {
    let w = World::start();
    let uids: Vec<String> = (0..12_345).map(|n| format!("u{n:05}")).collect();
    w.ok("/channel/whitelist_set", of("g", 2, json!({"uids": uids})));
    assert_eq!(names(&w.get("/channel/whitelist?channel_id=g&channel_type=2"), "uid"), uids);
    w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": uids})));
    assert_eq!((w.verdict("u00000", "g", 2), w.verdict("u12344", "g", 2), w.verdict("ann", "g", 2)), (1, 1, 3));
    let mut last = w.client("u12344");
    w.chatter("u00000", "g", 2, 1);
    assert_eq!(last.message().channel_id.as_str(), "g");
    let too_many = vec!["u"; 100_001];
    w.err("/channel/subscriber_add", of("g", 2, json!({"subscribers": too_many})));
}

#[test]
#[ignore = "slow: load test with 100,000 members"]
fn a_group_has_room_for_a_hundred_thousand() {
    let w = World::start();
    let uids: Vec<String> = (0..100_000).map(|n| format!("u{n:05}")).collect();
    for some in uids.chunks(20_000) {
        w.ok("/channel/subscriber_add", of("g", 2, json!({"subscribers": some})));
    }
    let [mut first, mut middle, mut last] = ["u00000", "u50000", "u99999"].map(|uid| w.client(uid));
    assert_eq!(last.send("g", 2, Flags::default()).0, 1);
    let heard = [first.message(), middle.message()].map(|m| (m.channel_id.to_string(), m.message_seq));
    assert_eq!(heard, [("g".to_owned(), 1), ("g".to_owned(), 1)]);
    assert_eq!(w.conversations("u77777", json!({"msg_count": 1})).len(), 1, "whoever was away finds it");
    w.ok("/channel/subscriber_remove", of("g", 2, json!({"subscribers": ["u50000"]})));
    assert_eq!(last.send("g", 2, Flags::default()).0, 1);
    assert_eq!(first.message().message_seq, 2);
    middle.hears_nothing();
    assert_eq!((w.verdict("u50000", "g", 2), w.verdict("u49999", "g", 2)), (3, 1));
}

#[test]
fn each_reason_code_is_seen_by_a_client() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let info = |id: &str, kind: u8, more: Value| w.ok("/channel/info", of(id, kind, more));
    assert_eq!(w.verdict("eve", "g", 2), 3);
    w.ok("/channel/blacklist_add", of("g", 2, json!({"uids": ["bob"]})));
    assert_eq!(w.verdict("bob", "g", 2), 4);
    w.ok("/channel/whitelist_add", of("g", 2, json!({"uids": ["other"]})));
    assert_eq!(w.verdict("ann", "g", 2), 13);
    info("g", 2, json!({"ban": 1}));
    assert_eq!(w.verdict("ann", "g", 2), 19);
    info("g", 2, json!({"disband": 1}));
    assert_eq!(w.verdict("ann", "g", 2), 24);
    info("ann", 1, json!({"send_ban": 1}));
    assert_eq!(w.verdict("ann", "bob", 1), 25, "they may not send at all");
    assert_eq!(w.verdict("bob", "ann", 1), 1, "but is written to");
    assert_eq!(w.verdict("bob", "a@b", 1), 16);
    assert_eq!(w.verdict("bob", "x", 0), 23);
    // The pair's own record.
    let pair = w.read("/conversation/channels", json!({"uid": "bob"}));
    let pair =
        pair.as_array().expect("a list").iter().find_map(|c| c["channel_id"].as_str().filter(|id| id.contains('@')));
    info(pair.expect("the pair of ann and bob"), 1, json!({"ban": 1}));
    assert_eq!(w.verdict("bob", "ann", 1), 19);
}

#[test]
fn a_command_is_stopped_as_its_channel_is() {
    let w = World::start();
    w.group("g", &["ann"]);
    let command = || w.client("ann").send("g", 2, Flags::SYNC_ONCE).0;
    assert_eq!(command(), 1);
    w.ok("/channel/info", of("g", 2, json!({"ban": 1})));
    assert_eq!(command(), 19);
    w.ok("/channel/info", of("g", 2, json!({"disband": 1})));
    assert_eq!(command(), 24);
}

#[test]
fn a_banned_user_cannot_connect() {
    let w = World::start();
    w.ok("/channel/info", of("eve", 1, json!({"ban": 1})));
    match Connection::connect(&w.server.tcp(), &Login::new("eve")) {
        Err(ConnectError::Refused(reason)) => assert_eq!(reason.0, 19),
        other => panic!("not refused: {:?}", other.map(|_| ())),
    }
    assert_eq!(w.verdict("ann", "eve", 1), 1, "others still write to them");
    w.ok("/channel/info", of("eve", 1, json!({})));
    drop(w.client("eve"));
}

#[test]
fn temporary_channels_take_a_list() {
    let w = World::start();
    w.ok("/tmpchannel/subscriber_set", json!({"channel_id": "t", "uids": ["ann"]}));
    assert_eq!((w.verdict("ann", "t", 8), w.verdict("bob", "t", 8)), (1, 3));
    w.err("/tmpchannel/subscriber_set", json!({"channel_id": "t", "uids": []}));
    w.err("/tmpchannel/subscriber_set", json!({"channel_id": "", "uids": ["ann"]}));
}

#[test]
fn lists_survive_a_crash() {
    let mut w = World::to_crash();
    w.group("g", &["ann", "bob"]);
    w.ok("/channel/blacklist_add", of("g", 2, json!({"uids": ["bob"]})));
    w.ok("/channel/whitelist_add", of("h", 2, json!({"uids": ["ann"]})));
    w.server.restart();
    assert_eq!((w.verdict("ann", "g", 2), w.verdict("bob", "g", 2)), (1, 4));
    assert_eq!(names(&w.get("/channel/whitelist?channel_id=h&channel_type=2"), "uid"), ["ann"]);
}
