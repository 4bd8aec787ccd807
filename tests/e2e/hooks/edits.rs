//! Tests the event `msg.update`, and that pending events follow edits and recalls (docs/guide/hooks.md).

use serde_json::{Value, json};
use wukong_tests::support::hooks::cluster::message;
use wukong_tests::support::hooks::edits::{EditableMessage, UPDATE};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::{HTTP, NOTIFY, OFFLINE, World, base64, pluck};
use wukong_tests::support::wait_until;

fn start() -> World {
    let w = World::new(&format!("{HTTP} --webhook-focus-events=msg.notify,msg.offline,user.onlinestatus,msg.update"));
    w.create_group("g", &["ann", "bob"]);
    w
}

/// Returns the accepted items of `event` when there are at least `count_min` of them and none is pending.
fn all_items(w: &World, event: &str, count_min: usize) -> Vec<Value> {
    w.wait_for_items(event, count_min);
    w.wait_for_feed(event, |feed| feed["waiting"] == 0);
    w.wait_for_items(event, count_min)
}

#[test]
fn each_edit_and_recall_is_reported_once() {
    let w = start();
    let api = w.server.api();
    let mut sent = EditableMessage::send(&api, &message("g", "original"));
    let mut expected = w.wait_for_items(NOTIFY, 1).remove(0);
    let (retry, mut stale) = (sent.edit_request(&api, "edited"), sent.edit_request(&api, "stale"));
    sent.edit(&api, "edited");
    let edited = w.wait_for_items(UPDATE, 1).remove(0);
    (expected["payload"], expected["version"]) = (json!(base64("edited")), json!("1"));
    expected["updated_at_ms"] = json!(edited["updated_at_ms"].as_u64().unwrap());
    assert_eq!(edited, expected);

    w.post("/message/update", retry);
    stale["request_id"] = json!("another");
    assert_eq!(api.post("/message/update", &stale).status, 409);
    sent.recall(&api);
    sent.recall(&api);
    let items = all_items(&w, UPDATE, 2);
    assert_eq!(json!([pluck(&items, "version"), pluck(&items, "recalled")]), json!([["1", "2"], [null, true]]));
    let calls = w.calls(UPDATE);
    assert_ne!(calls[0].header("x-call-id"), calls[1].header("x-call-id"));
    assert_eq!(all_items(&w, NOTIFY, 1).len(), 1);
}

/// Edits one message and recalls another while the backend is unavailable, and checks the events after the outage.
fn check_outage(before_recovery: impl FnOnce(&mut World)) {
    let mut w = start();
    let api = w.server.api();
    w.respond_with(|_| Reply::Busy);
    let [mut edited, mut recalled] = ["one", "two"].map(|text| EditableMessage::send(&api, &message("g", text)));
    recalled.edit(&api, "secret");
    [NOTIFY, OFFLINE, UPDATE].into_iter().for_each(|event| w.wait_for_error(event, "503"));
    edited.edit(&api, "current");
    recalled.recall(&api);
    before_recovery(&mut w);
    // A call that started before the changes has ended once later calls have failed.
    for event in [NOTIFY, OFFLINE, UPDATE] {
        let count = w.calls(event).len();
        wait_until("more failed calls", || w.calls(event).len() > count + 4);
    }
    w.respond_with(|_| OK);
    for (event, expected) in [(NOTIFY, &[1, 2][..]), (OFFLINE, &[1]), (UPDATE, &[1, 2, 2])] {
        let mut items = all_items(&w, event, expected.len());
        items.sort_by_key(|item| item["message_seq"].as_u64());
        assert_eq!(pluck(&items, "message_seq"), expected, "{event}");
        assert_eq!(items[0]["payload"], base64("current"), "{event}");
        for item in &items[1..] {
            let is_hidden = ["two", "secret"].iter().all(|text| item["payload"] != base64(text));
            assert!(item["recalled"] == true && is_hidden, "{event}: {item}");
        }
    }
}

#[test]
fn pending_events_have_current_content() {
    check_outage(|_| {});
}

#[test]
fn update_events_survive_a_crash() {
    check_outage(|w| {
        w.server.kill9();
        w.server.launch();
    });
}
