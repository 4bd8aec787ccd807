//! Tests the routes that edit and recall messages, and the update feed (http-api 4.11 to 4.13).

use super::world::{World, base64, merge_fields};
use serde_json::{Value, json};

const RECALLED: &[u8] = br#"{"type":1006,"content":"This message was recalled."}"#;

/// Sends a message from Ann to Bob. Returns the body of a request that edits or recalls it.
fn send(w: &World) -> Value {
    json!({
        "login_uid": "ann", "channel_id": "bob", "channel_type": 1,
        "message_id": w.api_send("ann", "bob", 1, json!({}))["message_idstr"],
        "expected_version": "0", "expected_content_epoch": "0", "request_id": "r1", "payload": base64(b"new"),
    })
}

fn with(body: &Value, extra: Value) -> Value {
    let mut body = body.clone();
    merge_fields(&mut body, extra);
    body
}

fn read_as_bob(w: &World, path: &str, extra: Value) -> Value {
    w.post(path, with(&json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1}), extra))
}

/// Returns the only message of the chat, after it has checked that all routes agree on it.
fn current_message(w: &World, id: &Value) -> Value {
    let message = read_as_bob(w, "/channel/messagesync", json!({}))["messages"][0].take();
    assert_eq!(read_as_bob(w, "/message", json!({"message_id": id})), message);
    assert_eq!(w.get("/channel/last_message?login_uid=bob&channel_id=ann&channel_type=1"), message);
    let conversation = w.sync_conversations("bob", json!({})).remove(0);
    let unread = u8::from(message["recalled"] != true);
    assert_eq!((&conversation["unread"], &conversation["recents"]), (&json!(unread), &json!([message])));
    message
}

#[test]
fn edit_and_recall_change_only_content_and_version() {
    let w = World::start();
    let request = send(&w);
    let id = &request["message_id"];
    let original = current_message(&w, id);
    assert_eq!(original.get("version"), None);
    for (path, payload, mut fields) in [
        ("/message/update", &b"new"[..], json!({"version": "1"})),
        ("/message/recall", RECALLED, json!({"version": "2", "recalled": true})),
    ] {
        let response = w.post(path, request.clone());
        fields["updated_at_ms"] = response["data"]["updated_at_ms"].clone();
        assert!(fields["updated_at_ms"].as_u64() > Some(1_600_000_000_000), "{response}");
        let data = with(&fields, json!({"message_id": id, "message_idstr": id, "message_seq": "1"}));
        assert_eq!(response, json!({"status": 200, "data": data}));
        assert_eq!(w.post(path, request.clone()), response, "a retry must get the same response");
        fields["payload"] = base64(payload).into();
        assert_eq!(current_message(&w, id), with(&original, fields));
    }
}

#[test]
fn rejected_edit_has_specific_code_and_changes_nothing() {
    let w = World::start();
    let request = send(&w);
    w.post("/message/update", request.clone());
    w.create_group("g", &["bob"]);
    let stream = w.api_send("ann", "cat", 1, json!({"is_stream": 1}))["message_idstr"].take();
    for (fields, status, code) in [
        (json!({"request_id": "r2"}), 409, "version_conflict"),
        (json!({"payload": base64(b"other")}), 409, "idempotency_conflict"),
        (json!({"expected_content_epoch": "1"}), 409, "content_epoch_conflict"),
        (json!({"message_id": stream}), 404, "message_not_found"),
        (json!({"channel_id": "cat", "message_id": stream}), 422, "message_not_updatable"),
        (json!({"channel_id": "g", "channel_type": 2}), 403, "channel_not_accessible"),
        (json!({"expected_version": null}), 400, "invalid_request"),
        (json!({"expected_version": "-1"}), 400, "invalid_request"),
        (json!({"payload": ""}), 400, "invalid_request"),
        (json!({"payload": base64(&vec![0; 700 * 1024 + 1])}), 400, "invalid_request"),
    ] {
        let response = w.api.post("/message/update", &with(&request, fields));
        let body = response.json();
        assert_eq!((response.status, &body), (status, &json!({"status": status, "code": code, "msg": body["msg"]})));
    }
    assert_eq!(current_message(&w, &request["message_id"])["version"], "1");
}

#[test]
fn feed_reports_edit_recall_and_deletion() {
    let w = World::start();
    let requests = [(); 3].map(|()| send(&w));
    let after =
        |page: &Value| read_as_bob(&w, "/channel/messageupdates", json!({"update_cursor": page["next_update_cursor"]}));
    let first = after(&Value::Null);
    assert_eq!((&first["reset_required"], &first["updates"]), (&json!(true), &json!([])));
    w.post("/message/update", requests[0].clone());
    w.post("/message/recall", requests[1].clone());
    read_as_bob(&w, "/message/delete", json!({"message_seqs": [3]}));
    let page = after(&first);
    assert_eq!((&page["reset_required"], &page["deleted"]), (&json!(false), &json!([{"from_seq": 3, "to_seq": 3}])));
    let expected = [
        json!({"message_seq": "1", "version": "1", "payload": base64(b"new"), "from_uid": "ann"}),
        json!({"message_seq": "2", "version": "1", "payload": base64(RECALLED), "recalled": true}),
        json!({"message_seq": "3", "version": "9007199254740991", "payload": base64(RECALLED), "is_deleted": 1}),
    ];
    for (index, fields) in expected.into_iter().enumerate() {
        let fields = with(&fields, json!({"channel_id": "ann", "message_id": requests[index]["message_id"]}));
        assert_eq!(page["updates"][index], with(&page["updates"][index], fields));
    }
    let end = after(&Value::Null);
    assert_eq!(after(&end), with(&end, json!({"updates": [], "deleted": [], "more": false, "reset_required": false})));
    let malformed = w.api.post("/channel/messageupdates", &with(&requests[0], json!({"update_cursor": "x"})));
    assert_eq!((malformed.status, &malformed.json()["code"]), (400, &json!("invalid_request")));
}

#[test]
fn peer_channel_id_names_the_peer_of_the_reader() {
    let w = World::start();
    send(&w);
    for (peer_channel_id, expected) in [(false, "bob"), (true, "ann")] {
        let option = json!({"peer_channel_id": peer_channel_id});
        assert_eq!(read_as_bob(&w, "/channel/messagesync", option.clone())["messages"][0]["channel_id"], expected);
        assert_eq!(w.sync_conversations("bob", option)[0]["recents"][0]["channel_id"], expected);
    }
}

#[test]
fn agent_channel_keeps_requested_id() {
    let w = World::start();
    for id in ["bot", "ann@bot"] {
        let sent = w.api_send("ann", "bot", 11, json!({}));
        let mut body =
            json!({"login_uid": "ann", "channel_id": id, "channel_type": 11, "message_id": sent["message_idstr"]});
        body["update_cursor"] = w.post("/channel/messageupdates", body.clone())["next_update_cursor"].take();
        w.post("/message/recall", body.clone());
        let batch = json!({"uid": "ann", "login_uid": "ann", "items": [body], "channels": [body]});
        for message in [
            &w.post("/channel/messagesync", body.clone())["messages"][0],
            &w.post("/channel/messageupdates", body.clone())["updates"][0],
            &w.post("/message", body),
            &w.post("/channel/messagesyncbatch", batch.clone())["items"][0]["messages"][0],
            &w.post("/conversation/syncByChannels", batch)[0]["recents"][0],
            &w.get(&format!("/channel/last_message?login_uid=ann&channel_type=11&channel_id={id}")),
        ] {
            assert_eq!(message["channel_id"], id, "{message}");
        }
    }
    for (uid, id) in [("ann", "bot"), ("bot", "ann@bot")] {
        w.wait_for_conversation(uid, "ann@bot", |_| true);
        let body = json!({"uid": uid, "peer_channel_id": true, "msg_count": 9, "last_msg_seqs": format!("{id}:11:1")});
        assert_eq!(w.post("/conversation/list", body.clone())["conversations"][0]["channel_id"], id);
        let row = &w.post("/conversation/sync", body)[0];
        assert_eq!([&row["channel_id"], &row["recents"][0]["channel_id"]], [id; 2]);
        assert!(row["recents"][1].is_null(), "{row}");
    }
}

#[test]
fn backend_replies_as_agent() {
    let w = World::start();
    let mut body = json!({"login_uid": "ann", "channel_id": "ann@bot", "channel_type": 11, "uids": ["ann"]});
    w.post_ok("/channel/whitelist_add", body.clone());
    w.post_ok("/channel/whitelist_remove", body.clone());
    w.api_send_many("ann", "bot", 11, 1);
    w.api_send_many("bot", "ann@bot", 11, 1);
    assert_eq!(w.post("/channel/messagesync", body.clone())["messages"][1]["from_uid"], "bot");
    (body["from_uid"], body["payload"]) = (json!("eve"), json!("aGk="));
    assert_eq!(w.server.api().post("/message/send", &body).status, 400);
}

#[test]
fn reactions_appear_in_history_and_their_feed() {
    let w = World::start();
    let id = send(&w)["message_id"].take();
    let mut page = read_as_bob(&w, "/channel/reactions", json!({}));
    assert_eq!(page["reset_required"], true);
    for (seq, emoji, counts) in [(1, "👍", json!([{"emoji": "👍", "count": 1}])), (2, "", json!([]))] {
        read_as_bob(&w, "/message/react", json!({"message_id": id, "emoji": emoji}));
        let message = read_as_bob(&w, "/channel/messagesync", json!({}))["messages"][0].take();
        assert_eq!(message.get("reactions"), (!emoji.is_empty()).then_some(&counts));
        assert_eq!(message["own_reaction"].as_str().unwrap_or_default(), emoji);
        page = read_as_bob(&w, "/channel/reactions", json!({"cursor": page["next_cursor"]}));
        let expected = json!([{
            "message_idstr": id, "message_seq": 1, "uid": "bob", "emoji": emoji, "seq": seq,
            "is_deleted": u8::from(emoji.is_empty()), "updated_at_ms": page["reactions"][0]["updated_at_ms"],
        }]);
        assert_eq!((&page["reactions"], &page["messages"][0]["reactions"]), (&expected, &counts));
    }
}
