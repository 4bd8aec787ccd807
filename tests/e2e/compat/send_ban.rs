//! Tests the routes for send bans (http-api 6.11).

use super::world::{World, merge_fields};
use serde_json::{Value, json};
use wukong_proto::Flags;

fn with_fields(target: &Value, fields: Value) -> Value {
    let mut body = target.clone();
    merge_fields(&mut body, fields);
    body
}

fn assert_error(w: &World, path: &str, body: Value, status: u16, code: &str) {
    let response = w.server.api().post(path, &body);
    assert_eq!((response.status, &response.json()["code"]), (status, &json!(code)), "{body}");
}

#[test]
fn send_ban_has_versions_and_applies_to_live_connections() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    let mut ann = w.connect("ann");
    for (path, target, id, kind) in [
        ("/user/send_ban", json!({"uid": "ann"}), "ann", 1),
        ("/channel/send_ban", json!({"channel_id": "g", "channel_type": 2}), "g", 2),
    ] {
        let query = format!("uid={id}&channel_id={id}&channel_type={kind}");
        let record = json!({"channel_id": id, "channel_type": kind, "large": 1});
        let state =
            |ban: u8, version: &str| with_fields(&target, json!({"send_ban": ban, "send_ban_version": version}));
        let lift = |version: &str| with_fields(&target, json!({"send_ban": 0, "expected_version": version}));
        let read = || w.get(&format!("{path}?{query}"))["data"].take();
        assert_eq!((read(), ann.send("g", 2, Flags(0)).0), (state(0, "0"), 1));
        for _ in 0..2 {
            assert_eq!(w.post(path, with_fields(&target, json!({"send_ban": 1})))["data"], state(1, "1"));
            assert_eq!(ann.send("g", 2, Flags(0)).0, 25);
        }
        assert_error(&w, path, lift("0"), 409, "version_conflict");
        w.post_ok("/channel/info", record.clone());
        assert_eq!(read(), state(1, "1"), "neither a conflict nor an omitted flag may lift the ban");
        assert_eq!(w.post(path, lift("1"))["data"], state(0, "2"));
        assert_eq!(ann.send("g", 2, Flags(0)).0, 1);
        assert_eq!(w.get(&format!("/channel/info?{query}"))["large"], 1);
        for (ban, version) in [(1, "3"), (0, "4")] {
            w.post_ok("/channel/info", with_fields(&record, json!({"send_ban": ban})));
            assert_eq!(read(), state(ban, version));
        }
    }
}

#[test]
fn send_ban_rejects_invalid_requests_and_missing_channels() {
    let w = World::start();
    let (path, ban) = ("/channel/send_ban", json!({"channel_id": "g", "channel_type": 2, "send_ban": 1}));
    assert_error(&w, path, ban.clone(), 404, "channel_not_found");
    assert_eq!(w.server.api().get("/channel/send_ban?channel_id=g&channel_type=2").status, 404);
    w.create_group("g", &["ann"]);
    for fields in
        [json!({"send_ban": 2}), json!({"expected_version": ""}), json!({"version": "0"}), json!({"channel_type": 1})]
    {
        assert_error(&w, path, with_fields(&ban, fields), 400, "invalid_request");
    }
    w.post_ok("/channel/delete", json!({"channel_id": "g", "channel_type": 2}));
    assert_error(&w, path, ban, 409, "channel_disbanded");
}
