//! Tests for the routes of read receipts (http-api 7.8, 7.9).

use super::world::{World, field_names, merge_fields, pluck_sorted_strings, pluck_u64};
use serde_json::{Value, json};
use wukong_tests::support::Options;

fn group_body(extra: Value) -> Value {
    let mut body = json!({"channel_id": "g", "channel_type": 2});
    merge_fields(&mut body, extra);
    body
}

/// Posts `body`, and returns the HTTP status and the error code.
pub fn error_of(w: &World, path: &str, body: Value) -> (u16, Value) {
    let response = w.api.post(path, &body);
    (response.status, response.json()["code"].take())
}

#[test]
fn mark_read_only_advances_and_works_without_receipts() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 3);
    w.wait_for_conversation("bob", "g", |row| row["unread"] == 3);
    for (seq, unread) in [(2, 1), (1, 1), (99, 0)] {
        w.post_ok("/conversations/read", group_body(json!({"uid": "bob", "message_seq": seq})));
        assert_eq!(w.sync_conversations("bob", json!({}))[0]["unread"], unread);
    }
    assert_eq!(error_of(&w, "/conversations/read", group_body(json!({"uid": "bob"}))), (400, json!("invalid_request")));
    assert_eq!(error_of(&w, "/channel/receipts", group_body(json!({}))), (403, json!("receipts_disabled")));
}

#[test]
fn readers_are_counted_paged_and_erased() {
    let w = World::start_with(Options::default().arg("--read-receipts"));
    w.create_group("g", &["ann", "bob", "cleo", "dan", "idle"]);
    w.api_send_many("ann", "g", 2, 2);
    for uid in ["ann", "bob", "dan"] {
        w.post_ok("/conversations/read", group_body(json!({"uid": uid, "message_seq": 1})));
    }
    w.post_ok("/conversations/clearUnread", group_body(json!({"uid": "cleo"})));
    w.post_ok("/conversations/setUnread", group_body(json!({"uid": "cleo", "unread": 2})));
    let page = |cursor: &Value| {
        w.post("/channel/receipts", group_body(json!({"message_seq": 1, "limit": 2, "cursor": cursor})))
    };
    let first = page(&json!(""));
    assert_eq!(field_names(&first["readers"][0]), ["read_at_ms", "read_seq", "uid"]);
    assert_eq!((&first["count"], pluck_u64(&first["readers"], "read_seq")), (&json!(3), vec![1, 2]));
    let second = page(&first["next_cursor"]);
    assert_eq!(pluck_sorted_strings(&second["readers"], "uid"), ["dan"]);
    assert_eq!((&second["count"], &second["next_cursor"]), (&json!(3), &json!("")));
    for (fields, status, code) in [
        (json!({"login_uid": "eve"}), 403, "channel_not_accessible"),
        (json!({"message_seq": 3}), 404, "message_not_found"),
        (json!({"cursor": "!"}), 400, "invalid_request"),
    ] {
        assert_eq!(error_of(&w, "/channel/receipts", group_body(fields)), (status, json!(code)));
    }
    for (path, mut body, count) in
        [("/user/erase", json!({"uid": "dan"}), 1), ("/channel/erase", group_body(json!({})), 3)]
    {
        let mut left = |dry_run: bool| {
            body["dry_run"] = json!(dry_run);
            w.post(path, body.clone())["left"].take()
        };
        assert_eq!((&left(true)["read_state"], &left(false)["read_state"]), (&json!(count), &json!(0)), "{path}");
    }
}
