//! Somebody with more conversations than one answer holds: the newest ones come, and so do their commands.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_tests::support::{Api, Options, Server, until};

/// Conversations of one answer.
const CONVERSATIONS_MAX: usize = 10_000;
/// More than that, and than there are rows in a page.
const CHATS: usize = CONVERSATIONS_MAX + 600;
const BATCH: usize = 1_000;

fn peer(i: usize) -> String {
    format!("zz{i:06}")
}

fn sync(api: &Api, more: &Value) -> Vec<Value> {
    let mut body = json!({"uid": "big", "msg_count": 1});
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    api.post("/conversation/sync", &body).json().as_array().expect("a list").clone()
}

fn ids(list: &[Value]) -> Vec<String> {
    list.iter().map(|c| c["channel_id"].as_str().expect("an id").to_owned()).collect()
}

#[test]
#[ignore = "slow: load test with 10,600 conversations"]
fn the_newest_of_more_than_ten_thousand_conversations_come() {
    let server = Server::start(Options::default());
    let api = Api::new(&server.http());
    // Membership rows are ordered by the length of the channel id, so the row of this group is the last.
    let last = "the-longest-id-of-all-comes-last".to_owned();
    let join = json!({"channel_id": last, "channel_type": 2, "subscribers": ["big"]});
    assert_eq!(api.post("/channel/subscriber_add", &join).json()["status"], 200);
    // After `OUTBOX_WAIT` the call returns even if the row is not committed yet.
    until("the membership row", || api.post("/conversation/channels", &json!({"uid": "big"})).body.contains(&last));
    let all: Vec<String> = (0..CHATS).map(peer).collect();
    for some in all.chunks(BATCH) {
        let batch = json!({"from_uid": "big", "subscribers": some, "payload": "aGk="});
        let answer = api.post("/message/sendbatch", &batch);
        assert_eq!(answer.json()["fail_uids"], json!([]), "{answer:?}");
    }
    // The group gets the newest message, and a command.
    for sync_once in [0, 1] {
        let header = json!({"sync_once": sync_once});
        let to = json!({"from_uid": "big", "channel_id": last, "channel_type": 2, "payload": "aGk=", "header": header});
        assert_eq!(api.post("/message/send", &to).json()["status"], 200);
    }

    let list = sync(&api, &json!({}));
    assert_eq!(list.len(), CONVERSATIONS_MAX);
    let ids_of_all = ids(&list);
    assert_eq!(ids_of_all[0], last, "the newest is the first");
    // All but the first batch are certainly among them: messages of one batch may be stored in any order.
    let told: BTreeSet<&String> = ids_of_all.iter().collect();
    assert_eq!(told.len(), list.len(), "none comes twice");
    assert_eq!(all[BATCH..].iter().find(|id| !told.contains(id)), None, "newer ones are missing");

    // Pages reach the oldest, too.
    let size = 500;
    let end = CHATS / size + 1;
    let tail = ids(&sync(&api, &json!({"page": end, "page_size": size})));
    assert_eq!(tail.len(), CHATS + 1 - (end - 1) * size);
    assert!(tail.iter().all(|id| all[..BATCH].contains(id)), "{tail:?}");
    assert_eq!(sync(&api, &json!({"page": end + 1, "page_size": size})), Vec::<Value>::new());

    let channels = api.post("/conversation/channels", &json!({"uid": "big"})).json();
    let listed = channels.as_array().expect("a list");
    assert_eq!(listed.len(), CONVERSATIONS_MAX);
    assert!(listed.iter().any(|c| c["channel_id"].as_str().is_some_and(|id| id.contains(&last))));

    let commands = api.post("/message/sync", &json!({"uid": "big"})).json();
    assert_eq!(ids(commands.as_array().expect("a list")), [format!("{last}____cmd")]);
}
