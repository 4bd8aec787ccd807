//! Conversations (http-api 7).

use super::world::{World, members, merge, numbers};
use serde_json::{Value, json};

fn at(uid: &str, id: &str, kind: u8, more: Value) -> Value {
    let mut body = json!({"uid": uid, "channel_id": id, "channel_type": kind});
    merge(&mut body, more);
    body
}

fn ids(rows: &[Value]) -> Vec<&str> {
    rows.iter().map(|row| row["channel_id"].as_str().expect("an id")).collect()
}

#[test]
fn a_sync_without_a_count_is_empty() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 1);
    assert_eq!(w.read("/conversation/sync", json!({"uid": "bob"})), json!([]));
    assert_eq!(w.read("/conversation/sync", json!({"uid": "bob", "msg_count": -1})), json!([]));
    assert_eq!(w.read("/conversation/sync", json!({"uid": "nobody", "msg_count": 5})), json!([]));
    w.err("/conversation/sync", json!({"uid": " ", "msg_count": 5}));
    w.err("/conversation/sync", json!({"uid": "bob", "msg_count": "5"}));
}

#[test]
fn a_row_has_the_members_of_the_reference() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 3);
    let row = w.conversation("bob", "g", |row| row["last_msg_seq"] == json!(3));
    let expected = [
        "channel_id",
        "channel_type",
        "last_client_msg_no",
        "last_msg_seq",
        "offset_msg_seq",
        "readed_to_msg_seq",
        "recents",
        "timestamp",
        "unread",
        "version",
    ];
    assert_eq!(members(&row), expected);
    assert_eq!(numbers(&row["recents"], "message_seq"), [3, 2, 1], "the newest first");
    let newest = &row["recents"][0];
    assert_eq!((&row["last_client_msg_no"], &row["timestamp"]), (&newest["client_msg_no"], &newest["timestamp"]));
    assert_eq!(row["version"], json!(newest["timestamp"].as_i64().expect("seconds") * 1_000_000_000));
    assert_eq!((&row["offset_msg_seq"], &row["unread"], &row["readed_to_msg_seq"]), (&json!(0), &json!(3), &json!(0)));
    let two = w.conversations("bob", json!({"msg_count": 2}));
    assert_eq!(numbers(&two[0]["recents"], "message_seq"), [3, 2]);
}

#[test]
fn the_newest_conversation_is_the_first() {
    let w = World::start();
    for peer in ["p1", "p2", "p3"] {
        w.chatter(peer, "bob", 1, 1);
    }
    w.chatter("p2", "bob", 1, 1);
    w.conversation("bob", "p2", |row| row["last_msg_seq"] == json!(2));
    let rows = w.conversations("bob", json!({}));
    assert_eq!(ids(&rows)[0], "p2", "{:?}", ids(&rows));
    assert_eq!(rows.len(), 3);
}

#[test]
fn ones_own_messages_are_read() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 3);
    w.chatter("bob", "g", 2, 1);
    w.conversation("bob", "g", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(0), &json!(4)));
    w.chatter("ann", "g", 2, 2);
    w.conversation("bob", "g", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(2), &json!(4)));
}

#[test]
fn a_sync_tells_only_what_the_client_lacks() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 3);
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 2);
    let with = |more: Value| w.conversations("bob", more);
    let rows = with(json!({"last_msg_seqs": "ann:1:2|g:2:2"}));
    assert_eq!((ids(&rows), numbers(&rows[0]["recents"], "message_seq")), (vec!["ann"], vec![3]));
    assert_eq!(with(json!({"last_msg_seqs": "ann:1:3|g:2:2"})), [json!(null); 0], "people too");
    w.ok("/conversations/clearUnread", at("bob", "ann", 1, json!({})));
    for more in [json!({"version": 1}), json!({"only_unread": 1})] {
        assert_eq!(ids(&with(more)), ["g"], "only what is unread");
    }
    let mut all = with(json!({"exclude_channel_types": [2]}));
    assert_eq!(ids(&all), ["ann"]);
    all = with(json!({"exclude_channel_types": [1, 2], "last_msg_seqs": "g:2:1"}));
    assert_eq!(ids(&all), ["g"], "what the client names is told all the same");
}

#[test]
fn a_sync_has_pages() {
    let w = World::start();
    for n in 1..=5 {
        w.chatter(&format!("p{n}"), "bob", 1, 1);
    }
    let page = |page: i64, size: i64| w.conversations("bob", json!({"page": page, "page_size": size}));
    let (one, two, three) = (page(1, 2), page(2, 2), page(3, 2));
    assert_eq!((one.len(), two.len(), three.len(), page(4, 2).len()), (2, 2, 1, 0));
    let mut all: Vec<&str> = [&one, &two, &three].into_iter().flat_map(|rows| ids(rows)).collect();
    all.sort();
    assert_eq!(all, ["p1", "p2", "p3", "p4", "p5"]);
    // Filtering comes first: a page is full as long as there are rows.
    w.group("g1", &["bob"]);
    w.chatter("ann", "g1", 2, 1);
    let some = w.conversations("bob", json!({"page": 1, "page_size": 3, "exclude_channel_types": [2]}));
    assert_eq!(some.len(), 3);
}

#[test]
fn the_system_is_no_conversation() {
    let w = World::start();
    w.say("", "bob", 1, json!({}));
    w.chatter("ann", "bob", 1, 1);
    w.conversation("bob", "ann", |_| true);
    assert_eq!(ids(&w.conversations("bob", json!({}))), ["ann"]);
}

#[test]
fn named_channels_come_in_the_order_asked() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 2);
    w.group("g", &["ann", "bob"]);
    let named = json!([
        {"channel_id": "g", "channel_type": 2}, {"channel_id": "never", "channel_type": 2},
        {"channel_id": "ann", "channel_type": 1},
    ]);
    let rows = w.read("/conversation/syncByChannels", json!({"uid": "bob", "channels": named, "msg_count": 0}));
    let rows = rows.as_array().expect("a list");
    assert_eq!(ids(rows), ["g", "never", "ann"]);
    assert_eq!((&rows[0]["recents"], &rows[1]["recents"]), (&json!([]), &json!([])));
    assert_eq!(numbers(&rows[2]["recents"], "message_seq"), [2, 1]);
    assert_eq!((&rows[2]["unread"], &rows[1]["unread"]), (&json!(2), &json!(0)));
    w.err("/conversation/syncByChannels", json!({"uid": "", "channels": named}));
    w.err("/conversation/syncByChannels", json!({"uid": "bob", "channels": []}));
}

#[test]
fn channels_are_listed_as_they_are_stored() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 1);
    w.group("g", &["bob"]);
    let list = w.read("/conversation/channels", json!({"uid": "bob"}));
    let mut list: Vec<(String, u64)> = list
        .as_array()
        .expect("a list")
        .iter()
        .map(|c| (c["channel_id"].as_str().expect("an id").to_owned(), c["channel_type"].as_u64().expect("a type")))
        .collect();
    list.sort();
    assert_eq!(list.len(), 2);
    assert!(list.contains(&("g".to_owned(), 2)));
    assert!(list.iter().any(|(id, kind)| *kind == 1 && (id == "ann@bob" || id == "bob@ann")), "{list:?}");
    assert_eq!(w.read("/conversation/channels", json!({"uid": "nobody"})), json!([]));
}

#[test]
fn unread_is_cleared() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 3);
    w.conversation("bob", "ann", |row| row["unread"] == json!(3));
    w.ok("/conversations/clearUnread", at("bob", "ann", 1, json!({"message_seq": 1})));
    w.conversation("bob", "ann", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(0), &json!(3)));
    // The row is made if it is not there.
    w.group("g", &["ann"]);
    w.chatter("ann", "g", 2, 2);
    w.ok("/conversations/clearUnread", at("eve", "g", 2, json!({})));
    w.conversation("eve", "g", |row| row["unread"] == json!(0));
    refuses_incomplete(&w, "/conversations/clearUnread");
}

fn refuses_incomplete(w: &World, path: &str) {
    w.err(path, at("", "ann", 1, json!({})));
    w.err(path, at("bob", "", 1, json!({})));
    w.err(path, at("bob", "ann", 0, json!({})));
}

#[test]
fn unread_is_set_exactly() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 5);
    let set = |unread: i64| w.ok("/conversations/setUnread", at("bob", "ann", 1, json!({"unread": unread})));
    for (asked, left) in [(2, 2), (0, 0), (4, 4), (99, 5), (1, 1)] {
        set(asked);
        w.conversation("bob", "ann", |row| row["unread"] == json!(left));
    }
    w.err("/conversations/setUnread", at("bob", "ann", 1, json!({"unread": -1})));
    refuses_incomplete(&w, "/conversations/setUnread");
}

#[test]
fn unread_of_an_empty_channel_stays_zero() {
    let w = World::start();
    w.group("g", &["bob"]);
    w.ok("/conversations/setUnread", at("bob", "g", 2, json!({"unread": 7})));
    w.chatter("ann", "g", 2, 1);
    w.conversation("bob", "g", |row| row["unread"] == json!(1));
}

#[test]
fn a_deleted_conversation_comes_back_with_the_next_message() {
    let w = World::start();
    w.chatter("ann", "bob", 1, 2);
    w.conversation("bob", "ann", |_| true);
    w.ok("/conversations/delete", at("bob", "ann", 1, json!({})));
    assert_eq!(w.conversations("bob", json!({})), [json!(null); 0]);
    assert_eq!(
        w.conversations("bob", json!({"last_msg_seqs": "ann:1:1"})),
        [json!(null); 0],
        "nor up to the last deleted"
    );
    w.conversation("ann", "bob", |_| true);
    w.chatter("ann", "bob", 1, 1);
    let row = w.conversation("bob", "ann", |_| true);
    assert_eq!((numbers(&row["recents"], "message_seq"), &row["unread"]), (vec![3], &json!(1)), "only what is new");
    w.ok("/conversations/delete", at("bob", "never", 1, json!({})));
    refuses_incomplete(&w, "/conversations/delete");
}

#[test]
fn cursors_and_rows_survive_a_crash() {
    let mut w = World::to_crash();
    w.chatter("ann", "bob", 1, 3);
    w.ok("/conversations/setUnread", at("bob", "ann", 1, json!({"unread": 2})));
    w.group("g", &["ann", "bob"]);
    w.chatter("ann", "g", 2, 1);
    w.server.restart();
    w.conversation("bob", "ann", |row| row["unread"] == json!(2));
    w.conversation("bob", "g", |row| row["unread"] == json!(1));
}
