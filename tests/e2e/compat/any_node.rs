//! Tests that a backend gets the same responses from every node of a cluster (http-api 3).

use super::world::{base64, merge_fields};
use serde_json::{Value, json};
use std::time::Duration;
use wukong_tests::support::{Cluster, Options, Server, wait_for};

/// Posts a default body, in which the fields of `extra` override the defaults. Asserts HTTP 200 and returns the JSON
/// response. One default body works for all routes, because each route ignores the fields that it does not use.
fn post(node: &Server, path: &str, extra: Value) -> Value {
    let mut body = json!({"channel_id": "g", "channel_type": 2, "uid": "bob", "login_uid": "bob", "msg_count": 9});
    merge_fields(&mut body, extra);
    let response = node.api().post(path, &body);
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

fn read_all_routes(node: &Server) -> Value {
    let get = |path: &str| node.api().get(&format!("{path}?channel_id=g&channel_type=2&login_uid=bob")).json();
    json!({
        "conversations": post(node, "/conversation/sync", json!({})),
        "channels": post(node, "/conversation/channels", json!({})),
        "page": post(node, "/channel/messagesync", json!({})),
        "found": post(node, "/messages", json!({"message_seqs": [2]})),
        "last": get("/channel/last_message"),
        "system": get("/user/systemuids"),
    })
}

#[test]
fn all_nodes_respond_identically_even_after_one_is_killed() {
    let mut cluster = Cluster::start(&Options::default());
    // Node 2 leads all slots, so killing it below forces a failover of every slot.
    cluster.operator(2).lead_all_slots();
    post(&cluster.nodes[0], "/channel", json!({"subscribers": ["ann", "bob"]}));
    for node in &cluster.nodes {
        post(node, "/message/send", json!({"from_uid": "ann", "payload": base64(b"hi"), "header": {"red_dot": 1}}));
    }
    let unread = |node: &Server| read_all_routes(node)["conversations"][0]["unread"].clone();
    wait_for("3 unread messages", Duration::from_secs(30), || (unread(&cluster.nodes[0]) == 3).then_some(()));
    post(&cluster.nodes[1], "/conversations/setUnread", json!({"unread": 1}));
    let expected = read_all_routes(&cluster.nodes[2]);
    assert_eq!((&expected["conversations"][0]["unread"], &expected["last"]["message_seq"]), (&json!(1), &json!(3)));
    cluster.nodes[..2].iter().for_each(|node| assert_eq!(read_all_routes(node), expected));

    cluster.nodes[2].kill9();
    cluster.nodes[..2].iter().for_each(|node| assert_eq!(read_all_routes(node), expected));
    post(&cluster.nodes[0], "/conversations/clearUnread", json!({}));
    assert_eq!(unread(&cluster.nodes[1]), 0);
    post(&cluster.nodes[1], "/user/systemuids_add", json!({"uids": ["sys"]}));
    assert_eq!(read_all_routes(&cluster.nodes[0])["system"], json!(["sys"]));
}
