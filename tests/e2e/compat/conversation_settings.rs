//! Tests for the routes of conversation settings (http-api 7.13, 7.14).

use super::receipts::error_of;
use super::world::{World, merge_fields};
use serde_json::{Value, json};

const SET: &str = "/conversations/settings";
const SYNC: &str = "/conversations/settings/sync";

fn chat_with_ann(extra: Value) -> Value {
    let mut body = json!({"uid": "bob", "channel_id": "ann", "channel_type": 1});
    merge_fields(&mut body, extra);
    body
}

#[test]
fn partial_changes_are_merged_and_listed() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 1);
    w.wait_for_conversation("bob", "ann", |row| row.get("settings").is_none());
    for fields in [json!({"notify": "mentions"}), json!({"pinned": true}), json!({"mute_until": 7, "pinned": null})] {
        w.post_ok(SET, chat_with_ann(fields));
    }
    for fields in [json!({}), json!({"notify": "some"}), json!({"mute_until": 1_800_000_000_000_u64})] {
        assert_eq!(error_of(&w, SET, chat_with_ann(fields)), (400, json!("invalid_request")));
    }
    let query = json!({"uid": "bob", "msg_count": 1, "channels": [{"channel_id": "ann", "channel_type": 1}]});
    for route in ["sync", "syncByChannels", "list", "retry"] {
        let response = w.post(&format!("/conversation/{route}"), query.clone());
        let settings = &response.get("conversations").unwrap_or(&response)[0]["settings"];
        let expected = json!({"notify": "mentions", "mute_until": 7, "pinned": true, "version": settings["version"]});
        assert_eq!(*settings, expected, "{route}");
    }
}

#[test]
fn feed_reports_each_change_until_the_user_is_erased() {
    let w = World::start();
    let next = |uid: &str, page: &Value| w.post(SYNC, json!({"uid": uid, "cursor": page["next_cursor"]}));
    let mut page = next("bob", &Value::Null);
    assert_eq!(page["reset_required"], true);
    for level in ["none", "all"] {
        w.post_ok(SET, chat_with_ann(json!({"notify": level})));
        page = next("bob", &page);
        let item = &page["conversations"][0];
        assert_eq!(json!([item["channel_id"], item["settings"]["notify"], page["more"]]), json!(["ann", level, false]));
    }
    assert_eq!(next("bob", &page)["conversations"], json!([]));
    assert_eq!(next("ann", &page)["reset_required"], true);
    assert_eq!(error_of(&w, SYNC, json!({"uid": "bob", "cursor": "!"})), (400, json!("invalid_request")));
    w.post("/user/erase", json!({"uid": "bob"}));
    let page = next("bob", &page);
    assert_eq!(json!([page["reset_required"], page["more"]]), json!([true, false]));
}

#[test]
fn unread_total_omits_silent_messages_and_muted_chats() {
    let w = World::start();
    for (from, header) in [("ann", json!(null)), ("cid", json!(null)), ("cid", json!({"red_dot": 0}))] {
        w.api_send(from, "bob", 1, json!({"header": header}));
    }
    w.post(SET, chat_with_ann(json!({"notify": "mentions"})));
    for (include_muted, count) in [(false, 1), (true, 2)] {
        let total = w.post("/conversation/unread", json!({"uid": "bob", "include_muted": include_muted}));
        assert_eq!(total, json!({"unread": count, "conversations": count, "is_partial": false}));
    }
}

#[test]
fn feed_reports_read_state() {
    let w = World::start();
    w.api_send_many("ann", "bob", 1, 2);
    let next = |page: &Value| w.post("/conversations/read/sync", json!({"uid": "bob", "cursor": page["next_cursor"]}));
    let mut page = next(&Value::Null);
    for (route, deleted_to) in [("/conversations/clearUnread", 0), ("/conversations/delete", 2)] {
        w.post_ok(route, chat_with_ann(json!({})));
        page = next(&page);
        let item =
            json!({"channel_id": "ann", "channel_type": 1, "readed_to_msg_seq": 2, "deleted_to_msg_seq": deleted_to});
        assert_eq!(page["conversations"], json!([item]));
    }
    assert_eq!(next(&page)["conversations"], json!([]));
}
