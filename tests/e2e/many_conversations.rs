//! Tests a user who has more conversations than fit in one response. A sync must return the newest conversations. A
//! command sync (`/message/sync`) must return the *commands* (messages with `sync_once`) of those conversations.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_tests::support::{Api, Options, Server, wait_until};

/// The server's limit on conversations in one response.
const CONVERSATIONS_MAX: usize = 10_000;
/// Number of person conversations to create. It exceeds both the response limit and the number of rows that one storage
/// read returns.
const CONVERSATIONS: usize = CONVERSATIONS_MAX + 600;
const BATCH_SIZE: usize = 1_000;

fn peer_uid(i: usize) -> String {
    format!("zz{i:06}")
}

fn sync_conversations(api: &Api, extra: &Value) -> Vec<Value> {
    let mut body = json!({"uid": "big", "msg_count": 1});
    body.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    api.post("/conversation/sync", &body).json().as_array().expect("expected an array").clone()
}

fn channel_ids(list: &[Value]) -> Vec<String> {
    list.iter().map(|c| c["channel_id"].as_str().expect("missing id").to_owned()).collect()
}

#[test]
#[ignore = "slow: load test with 10,600 conversations"]
fn sync_returns_newest_conversations_when_over_limit() {
    let server = Server::start(Options::default());
    let api = Api::new(&server.http());
    // The server stores one *membership row* for each channel of a user. These rows are ordered by the length of the
    // channel id, so the row of this group comes last. A server that read only the first rows would miss it.
    let group_id = "the-longest-id-of-all-comes-last".to_owned();
    let join = json!({"channel_id": group_id, "channel_type": 2, "subscribers": ["big"]});
    assert_eq!(api.post("/channel/subscriber_add", &join).json()["status"], 200);
    // Wait for the row, because the call above returns after `OUTBOX_WAIT_TIMEOUT` even if the row is not committed
    // yet.
    wait_until("the membership row", || {
        api.post("/conversation/channels", &json!({"uid": "big"})).body.contains(&group_id)
    });
    let peers: Vec<String> = (0..CONVERSATIONS).map(peer_uid).collect();
    for chunk in peers.chunks(BATCH_SIZE) {
        let batch = json!({"from_uid": "big", "subscribers": chunk, "payload": "aGk="});
        let response = api.post("/message/sendbatch", &batch);
        assert_eq!(response.json()["fail_uids"], json!([]), "{response:?}");
    }
    // Send a message and a command to the group, which makes it the newest conversation.
    for sync_once in [0, 1] {
        let header = json!({"sync_once": sync_once});
        let message =
            json!({"from_uid": "big", "channel_id": group_id, "channel_type": 2, "payload": "aGk=", "header": header});
        assert_eq!(api.post("/message/send", &message).json()["status"], 200);
    }

    let list = sync_conversations(&api, &json!({}));
    assert_eq!(list.len(), CONVERSATIONS_MAX);
    let synced_ids = channel_ids(&list);
    assert_eq!(synced_ids[0], group_id, "the newest conversation must come first");
    // The conversations of all batches except the first must be included. The first batch is included only in part.
    // Which part is unknown, because the messages of one batch may be stored in any order.
    let unique_ids: BTreeSet<&String> = synced_ids.iter().collect();
    assert_eq!(unique_ids.len(), list.len(), "a conversation was returned twice");
    assert_eq!(
        peers[BATCH_SIZE..].iter().find(|id| !unique_ids.contains(id)),
        None,
        "a recent conversation is missing"
    );

    // Pagination must also reach the oldest conversations.
    let page_size = 500;
    let last_page = CONVERSATIONS / page_size + 1;
    let tail = channel_ids(&sync_conversations(&api, &json!({"page": last_page, "page_size": page_size})));
    assert_eq!(tail.len(), CONVERSATIONS + 1 - (last_page - 1) * page_size);
    assert!(tail.iter().all(|id| peers[..BATCH_SIZE].contains(id)), "{tail:?}");
    assert_eq!(sync_conversations(&api, &json!({"page": last_page + 1, "page_size": page_size})), Vec::<Value>::new());

    let channels = api.post("/conversation/channels", &json!({"uid": "big"})).json();
    let listed = channels.as_array().expect("expected an array");
    assert_eq!(listed.len(), CONVERSATIONS_MAX);
    assert!(listed.iter().any(|c| c["channel_id"].as_str().is_some_and(|id| id.contains(&group_id))));

    let commands = api.post("/message/sync", &json!({"uid": "big"})).json();
    assert_eq!(channel_ids(commands.as_array().expect("expected an array")), [format!("{group_id}____cmd")]);
}
