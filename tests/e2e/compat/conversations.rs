//! Tests for the conversation routes (http-api 7): sync, unread counts and deletion.
//!
//! A *conversation* is one entry in a user's chat list. It holds the user's read position (cursor) in one channel.
//! Channel type 1 is a person channel, which a user addresses by the uid of the other user. Type 2 is a group.

use super::world::{World, field_names, merge_fields, pluck_u64};
use serde_json::{Value, json};

fn conversation_body(uid: &str, id: &str, channel_type: u8, extra: Value) -> Value {
    let mut body = json!({"uid": uid, "channel_id": id, "channel_type": channel_type});
    merge_fields(&mut body, extra);
    body
}

fn channel_ids(rows: &[Value]) -> Vec<&str> {
    rows.iter().map(|row| row["channel_id"].as_str().expect("channel_id is a string")).collect()
}

#[test]
fn sync_without_msg_count_is_empty() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 1);
    assert_eq!(w.post("/conversation/sync", json!({"uid": "bob"})), json!([]));
    assert_eq!(w.post("/conversation/sync", json!({"uid": "bob", "msg_count": -1})), json!([]));
    assert_eq!(w.post("/conversation/sync", json!({"uid": "unknown", "msg_count": 5})), json!([]));
    w.post_err("/conversation/sync", json!({"uid": " ", "msg_count": 5}));
    w.post_err("/conversation/sync", json!({"uid": "bob", "msg_count": "5"}));
}

#[test]
fn conversation_fields_match_upstream() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 3);
    let row = w.wait_for_conversation("bob", "g", |row| row["last_msg_seq"] == json!(3));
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
        "version_str",
    ];
    assert_eq!(field_names(&row), expected);
    assert_eq!(pluck_u64(&row["recents"], "message_seq"), [3, 2, 1], "recents are ordered newest first");
    let newest = &row["recents"][0];
    assert_eq!((&row["last_client_msg_no"], &row["timestamp"]), (&newest["client_msg_no"], &newest["timestamp"]));
    let delay = row["version"].as_i64().unwrap() / 1_000_000_000 - newest["timestamp"].as_i64().unwrap();
    assert!((-1..600).contains(&delay), "the version must be a time in nanoseconds: {row}");
    assert_eq!((&row["offset_msg_seq"], &row["unread"], &row["readed_to_msg_seq"]), (&json!(0), &json!(3), &json!(0)));
    let limited = w.sync_conversations("bob", json!({"msg_count": 2}));
    assert_eq!(pluck_u64(&limited[0]["recents"], "message_seq"), [3, 2]);
}

#[test]
fn newest_conversation_is_listed_first() {
    let w = World::start();
    for peer in ["p1", "p2", "p3"] {
        w.api_send_many(peer, "bob", 1, 1);
    }
    w.api_send_many("p2", "bob", 1, 1);
    w.wait_for_conversation("bob", "p2", |row| row["last_msg_seq"] == json!(2));
    let rows = w.sync_conversations("bob", json!({}));
    assert_eq!(channel_ids(&rows)[0], "p2", "{:?}", channel_ids(&rows));
    assert_eq!(rows.len(), 3);
}

#[test]
fn own_message_marks_conversation_as_read() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 3);
    w.api_send_many("bob", "g", 2, 1);
    w.wait_for_conversation("bob", "g", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(0), &json!(4)));
    w.api_send_many("ann", "g", 2, 2);
    w.wait_for_conversation("bob", "g", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(2), &json!(4)));
}

#[test]
fn sync_applies_last_seqs_and_filters() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 3);
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 2);
    let sync = |extra: Value| w.sync_conversations("bob", extra);
    // `last_msg_seqs` holds the last seq that the client already has for each channel, as `id:type:seq`.
    let rows = sync(json!({"last_msg_seqs": "ann:1:2|g:2:2"}));
    let seqs =
        |id: &str| pluck_u64(&rows.iter().find(|row| row["channel_id"] == id).unwrap()["recents"], "message_seq");
    assert_eq!((seqs("ann"), seqs("g")), (vec![3], vec![]));
    let current = json!({"version": rows[0]["version"], "last_msg_seqs": "ann:1:3|g:2:2"});
    assert_eq!(sync(current.clone()), [json!(null); 0], "the client is already up to date");
    w.post_ok("/conversations/clearUnread", conversation_body("bob", "ann", 1, json!({})));
    assert_eq!(channel_ids(&sync(current)), ["ann"], "only changed conversations are returned");
    assert_eq!(channel_ids(&sync(json!({"only_unread": 1}))), ["g"], "only unread conversations are returned");
    let mut filtered = sync(json!({"exclude_channel_types": [2]}));
    assert_eq!(channel_ids(&filtered), ["ann"]);
    filtered = sync(json!({"exclude_channel_types": [1, 2], "last_msg_seqs": "g:2:1"}));
    assert_eq!(channel_ids(&filtered), ["g"], "a channel in last_msg_seqs overrides the type filter");
    assert_eq!(channel_ids(&sync(json!({"last_msg_seqs": "x:1:1|".repeat(100_000)}))).len(), 2);
    w.post_err("/conversation/sync", json!({"uid": "bob", "msg_count": 1, "last_msg_seqs": "x:1:1|".repeat(100_001)}));
}

#[test]
fn sync_paginates_after_filtering() {
    let w = World::start();
    for n in 1..=5 {
        w.api_send_many(&format!("p{n}"), "bob", 1, 1);
    }
    let page = |page: i64, size: i64| w.sync_conversations("bob", json!({"page": page, "page_size": size}));
    let (page1, page2, page3) = (page(1, 2), page(2, 2), page(3, 2));
    assert_eq!((page1.len(), page2.len(), page3.len(), page(4, 2).len()), (2, 2, 1, 0));
    let mut all_ids: Vec<&str> = [&page1, &page2, &page3].into_iter().flat_map(|rows| channel_ids(rows)).collect();
    all_ids.sort();
    assert_eq!(all_ids, ["p1", "p2", "p3", "p4", "p5"]);
    // Filtering is applied before pagination, so the page is still full.
    w.create_group("g1", &["bob"]);
    w.api_send_many("ann", "g1", 2, 1);
    let filtered = w.sync_conversations("bob", json!({"page": 1, "page_size": 3, "exclude_channel_types": [2]}));
    assert_eq!(filtered.len(), 3);
}

#[test]
fn system_sender_has_a_conversation() {
    let w = World::start();
    // An empty `from_uid` selects the system sender.
    w.api_send("", "bob", 1, json!({}));
    w.api_send_many("ann", "bob", 1, 1);
    w.wait_for_conversation("bob", "ann", |_| true);
    w.wait_for_conversation("bob", "____system", |row| row["unread"] == json!(1));
}

#[test]
fn sync_by_channels_keeps_request_order() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 2);
    w.create_group("g", &["ann", "bob"]);
    let channels = json!([
        {"channel_id": "g", "channel_type": 2}, {"channel_id": "never", "channel_type": 2},
        {"channel_id": "ann", "channel_type": 1},
    ]);
    let rows = w.post("/conversation/syncByChannels", json!({"uid": "bob", "channels": channels, "msg_count": 0}));
    let rows = rows.as_array().expect("expected a JSON array");
    assert_eq!(channel_ids(rows), ["g", "never", "ann"]);
    assert_eq!((&rows[0]["recents"], &rows[1]["recents"]), (&json!([]), &json!([])));
    assert_eq!(pluck_u64(&rows[2]["recents"], "message_seq"), [2, 1]);
    assert_eq!((&rows[2]["unread"], &rows[1]["unread"]), (&json!(2), &json!(0)));
    w.post_err("/conversation/syncByChannels", json!({"uid": "", "channels": channels}));
    w.post_err("/conversation/syncByChannels", json!({"uid": "bob", "channels": []}));
}

#[test]
fn conversation_channels_returns_stored_ids() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 1);
    w.create_group("g", &["bob"]);
    let list = w.post("/conversation/channels", json!({"uid": "bob"}));
    let mut list: Vec<(String, u64)> = list
        .as_array()
        .expect("expected a JSON array")
        .iter()
        .map(|c| {
            (
                c["channel_id"].as_str().expect("channel_id is a string").to_owned(),
                c["channel_type"].as_u64().expect("channel_type is an integer"),
            )
        })
        .collect();
    list.sort();
    assert_eq!(list.len(), 2);
    assert!(list.contains(&("g".to_owned(), 2)));
    assert!(
        list.iter().any(|(id, channel_type)| *channel_type == 1 && (id == "ann@bob" || id == "bob@ann")),
        "{list:?}"
    );
    assert_eq!(w.post("/conversation/channels", json!({"uid": "unknown"})), json!([]));
}

#[test]
fn clear_unread_marks_all_messages_as_read() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 3);
    w.wait_for_conversation("bob", "ann", |row| row["unread"] == json!(3));
    w.post_ok("/conversations/clearUnread", conversation_body("bob", "ann", 1, json!({"message_seq": 1})));
    w.wait_for_conversation("bob", "ann", |row| (&row["unread"], &row["readed_to_msg_seq"]) == (&json!(0), &json!(3)));
    // `clearUnread` creates the conversation if it does not exist and the user has access, as in an info channel.
    w.api_send_many("ann", "g", 6, 2);
    w.post_ok("/conversations/clearUnread", conversation_body("eve", "g", 6, json!({})));
    w.wait_for_conversation("eve", "g", |row| row["unread"] == json!(0));
    assert_missing_fields_fail(&w, "/conversations/clearUnread");
}

fn assert_missing_fields_fail(w: &World, path: &str) {
    w.post_err(path, conversation_body("", "ann", 1, json!({})));
    w.post_err(path, conversation_body("bob", "", 1, json!({})));
    w.post_err(path, conversation_body("bob", "ann", 0, json!({})));
}

#[test]
fn set_unread_sets_exact_count() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 5);
    let set_unread = |unread: i64| {
        w.post_ok("/conversations/setUnread", conversation_body("bob", "ann", 1, json!({"unread": unread})))
    };
    for (requested, expected) in [(2, 2), (0, 0), (4, 4), (99, 5), (1, 1)] {
        set_unread(requested);
        w.wait_for_conversation("bob", "ann", |row| row["unread"] == json!(expected));
    }
    w.post_err("/conversations/setUnread", conversation_body("bob", "ann", 1, json!({"unread": -1})));
    assert_missing_fields_fail(&w, "/conversations/setUnread");
}

#[test]
fn set_unread_on_empty_channel_has_no_effect() {
    let w = World::start();
    w.create_group("g", &["bob"]);
    w.post_ok("/conversations/setUnread", conversation_body("bob", "g", 2, json!({"unread": 7})));
    w.api_send_many("ann", "g", 2, 1);
    w.wait_for_conversation("bob", "g", |row| row["unread"] == json!(1));
}

#[test]
fn deleted_conversation_reappears_with_next_message() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 2);
    w.wait_for_conversation("bob", "ann", |_| true);
    w.post_ok("/conversations/delete", conversation_body("bob", "ann", 1, json!({})));
    assert_eq!(w.sync_conversations("bob", json!({})), [json!(null); 0]);
    let deleted = w.sync_conversations("bob", json!({"last_msg_seqs": "ann:1:1"})).remove(0);
    assert_eq!(
        json!([deleted["is_deleted"], deleted["unread"], deleted["recents"]]),
        json!([1, 0, []]),
        "last_msg_seqs must not restore a deleted conversation"
    );
    w.wait_for_conversation("ann", "bob", |_| true);
    w.api_send_many("ann", "bob", 1, 1);
    let row = w.wait_for_conversation("bob", "ann", |_| true);
    assert_eq!(
        (pluck_u64(&row["recents"], "message_seq"), &row["unread"]),
        (vec![3], &json!(1)),
        "old messages stay hidden"
    );
    w.post_ok("/conversations/delete", conversation_body("bob", "never", 1, json!({})));
    assert_missing_fields_fail(&w, "/conversations/delete");
}

#[test]
fn conversations_and_cursors_survive_crash() {
    let mut w = World::start_for_crash_test();
    w.api_send_many("ann", "bob", 1, 3);
    w.post_ok("/conversations/setUnread", conversation_body("bob", "ann", 1, json!({"unread": 2})));
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 1);
    w.server.restart();
    w.wait_for_conversation("bob", "ann", |row| row["unread"] == json!(2));
    w.wait_for_conversation("bob", "g", |row| row["unread"] == json!(1));
}

#[test]
fn id_that_contains_last_seq_entry_starts_no_conversation() {
    let (w, id) = (World::start(), "x:1:1|ann:1:5|y");
    assert_eq!(w.sendack_reason(id, "bob", 1), 16);
    assert_eq!(w.sendack_reason("eve", &format!("bob|{id}"), 3), 16);
    w.post_err("/message/send", json!({"channel_id": id, "channel_type": 2, "payload": "eA=="}));
    assert_eq!(w.sendack_reason("samlp|urn:a:b|7", "bob", 1), 1);
}
