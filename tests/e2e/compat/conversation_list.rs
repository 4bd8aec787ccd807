//! Tests for the conversation routes of upstream WuKongIM v3 (http-api 7.10 to 7.12).

use super::receipts::error_of;
use super::world::{World, base64, field_names, pluck_u64};
use serde_json::{Value, json};

fn chat_with(peer: &str) -> Value {
    json!({"uid": "bob", "channel_id": peer, "channel_type": 1})
}

#[test]
fn list_has_upstream_fields_and_pages_by_activation() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 2);
    w.post_ok("/conversations/activate", chat_with("zoe"));
    let first = w.post("/conversation/list", json!({"uid": "bob", "limit": 1, "completed_coverage": 0}));
    let activated = &first["conversations"][0];
    assert_eq!(json!([activated["channel_id"], activated["last_message"], first["done"]]), json!(["zoe", null, false]));
    assert!(activated["active_at"].as_u64() > Some(10_u64.pow(18)), "active_at must be in nanoseconds: {first}");
    let second = w.post("/conversation/list", json!({"uid": "bob", "limit": 1, "cursor": first["next_cursor"]}));
    let row = &second["conversations"][0];
    assert_eq!(json!([row["channel_id"], row["unread"], row["active_at"], second["done"]]), json!(["ann", 2, 0, true]));
    assert_eq!(
        field_names(&row["last_message"]),
        ["client_msg_no", "from_uid", "message_id", "message_idstr", "message_seq", "payload", "server_timestamp_ms"]
    );
    let retry = w.post("/conversation/retry", json!({"uid": "bob", "channels": [chat_with("ann"), chat_with("eve")]}));
    assert_eq!(retry["conversations"], second["conversations"]);
    assert_eq!(retry["deletes"], json!([{"channel_id": "eve", "channel_type": 1}]));
    for body in [json!({"uid": "bob", "limit": 201}), json!({"uid": "bob", "cursor": "_w"}), json!({})] {
        assert_eq!(error_of(&w, "/conversation/list", body), (400, json!("invalid_request")));
    }
    w.post("/user/erase", json!({"uid": "bob"}));
    assert_eq!(w.post("/conversation/list", json!({"uid": "bob"}))["conversations"], json!([]));
}

#[test]
fn both_lists_return_edited_last_message() {
    let w = World::start();
    let sent = w.api_send("ann", "bob", 1, json!({}));
    w.api_send_many("zoe", "bob", 1, 1);
    let first = w.sync_conversations("bob", json!({})).remove(0);
    let sync = |newest: &Value, ann_seq: u64, page_size: u64| {
        let last_seqs = format!("ann:1:{ann_seq}|zoe:1:1");
        let body = json!({"version": newest["version"], "last_msg_seqs": last_seqs, "page": 1, "page_size": page_size});
        w.sync_conversations("bob", body)
    };
    assert!(sync(&first, 1, 9).is_empty());
    let update = json!({
        "login_uid": "ann", "channel_id": "bob", "channel_type": 1, "message_id": sent["message_id"].to_string(),
        "expected_version": "0", "expected_content_epoch": "0", "request_id": "r", "payload": base64(b"new"),
    });
    w.post("/message/update", update);
    let content = |message: &Value| json!([message["payload"], message["version"]]);
    for rows in [sync(&first, 1, 1), sync(&first, 1, 9)] {
        assert_eq!((rows.len(), content(&rows[0]["recents"][0])), (1, json!([base64(b"new"), "1"])));
    }
    let list = w.post("/conversation/retry", json!({"uid": "bob", "channels": [chat_with("ann")]}));
    assert_eq!(content(&list["conversations"][0]["last_message"]), json!([base64(b"new"), "1"]));
    w.api_send_many("ann", "bob", 1, 1);
    let newest = sync(&first, 1, 9).remove(0);
    assert_eq!(pluck_u64(&newest["recents"], "message_seq"), [2]);
    assert!(sync(&newest, 2, 9).is_empty());
}

#[test]
fn binding_selects_commands_of_sync() {
    let w = World::start();
    for (path, expected) in [("/message/cmd/unbind", vec![]), ("/message/cmd/bind", vec![2])] {
        w.post_ok(path, chat_with("ann"));
        w.api_send("ann", "bob", 1, json!({"header": {"sync_once": 1}}));
        assert_eq!(pluck_u64(&w.post("/message/sync", json!({"uid": "bob"})), "message_seq"), expected);
    }
}
