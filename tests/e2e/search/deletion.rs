//! Tests that search results and the index files follow deletions, expiry and erasure, and that an index of another
//! format version is rebuilt.

use super::*;
use wukong_tests::support::hooks::cluster::{self, create_groups, kill_third, post};
use wukong_tests::support::wait_until;

/// The number of messages from which a channel has postings.
pub const LARGE_CHANNEL_MESSAGES: usize = 1_024;

/// Returns `true` if a file of the search index contains `text`.
pub fn index_contains(server: &Server, text: &str) -> bool {
    let files = fs::read_dir(server.data_dir().join("search")).expect("failed to read the directory").flatten();
    let mut contents = files.map(|file| fs::read(file.path()).unwrap_or_default());
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

fn entry_count(server: &Server) -> Value {
    server.api().get("/search/status").json()["messages"].clone()
}

/// Sends `count` messages from `from_uid` to the group `g`.
pub fn send_many(api: &Api, from_uid: &str, text: &str, count: usize) {
    std::thread::scope(|scope| {
        for first in 0..16 {
            let send = move |n| send_text(api, &format!("{text}-{n}"), text, json!({"from_uid": from_uid}));
            scope.spawn(move || (first..count).step_by(16).for_each(send));
        }
    });
}

#[test]
fn first_page_is_full_after_more_matches_are_deleted_than_a_search_counts() {
    let (_server, api) = start(search_options());
    send_text(&api, "chat", "lunch?", json!({"channel_id": "bob", "channel_type": 1}));
    send_text(&api, "first", "lunch at noon", json!({}));
    send_many(&api, "cat", "cheap lunch", LARGE_CHANNEL_MESSAGES);
    send_text(&api, "last", "brunch", json!({}));
    wait_until_indexed(&api, LARGE_CHANNEL_MESSAGES + 3);
    assert_eq!(search(&api, "bob", "unch", json!({"limit": 2}))["total"], 1_000);

    post_to_group(&api, "/message/delete", json!({"from_uid": "cat"}));
    let page = search(&api, "bob", "unch", json!({"limit": 2}));
    assert_eq!(json!([msg_nos(&page), page["total"]]), json!([["last", "first"], 3]));
    assert_eq!(find(&api, "bob", "unch"), ["last", "first", "chat"]);
    // The query has also caused the removal of the deleted messages from the index.
    wait_until_indexed(&api, 3);
}

#[test]
fn compaction_leaves_no_deleted_expired_or_erased_text_in_index_files() {
    let (server, api) = start(search_options());
    let post_to =
        |path: &str, channel: &str, extra| post_to_group(&api, path, merge_json(json!({"channel_id": channel}), extra));
    // Each word is two Chinese characters, which the postings of the large group `g` also store as one token.
    let gone = ["删除", "过期", "流式", "频道", "用户", "私聊", "规则"];
    send_text(&api, "deleted", gone[0], json!({}));
    send_text(&api, "stream", "wait", json!({"is_stream": 1}));
    stream_text(&api, "stream", "main", "", gone[2]);
    for (channel, text) in [("erased", gone[3]), ("ruled", gone[6]), ("ruled", "newest")] {
        post_to("/channel", channel, json!({"subscribers": ["ann", "bob"]}));
        send_text(&api, text, text, json!({"channel_id": channel}));
    }
    send_text(&api, "by-cat", gone[4], json!({"from_uid": "cat"}));
    send_text(&api, "to-cat", gone[5], json!({"channel_id": "cat", "channel_type": 1}));
    send_text(&api, "expiring", gone[1], json!({"expire": 8}));
    gone.iter().for_each(|text| wait_until(text, || index_contains(&server, text)));
    send_many(&api, "bob", "保留", LARGE_CHANNEL_MESSAGES);
    wait_for_status(&api, "all messages to be indexed", |s| {
        s["messages"].as_u64() > Some(LARGE_CHANNEL_MESSAGES as u64)
    });

    post_to_group(&api, "/message/delete", json!({"message_seqs": [1, 2]}));
    post_to("/channel/erase", "erased", json!({}));
    post_ok(&api, "/user/erase", &json!({"uid": "cat"}));
    post_to("/retention", "ruled", json!({"max_count": 1}));
    wait_until("the retention pass to remove the entries", || {
        post_ok(&api, "/retention/run", &json!({}));
        entry_count(&server) == LARGE_CHANNEL_MESSAGES + 1
    });
    post_ok(&api, "/retention/compact", &json!({}));
    for text in gone.into_iter().chain(["erased", "cat@ann", "ann@cat"]) {
        assert!(!index_contains(&server, text), "{text}");
    }
    assert!(index_contains(&server, "保留"));
    send_text(&api, "later", "保留 after the compaction", json!({}));
    wait_until_indexed(&api, LARGE_CHANNEL_MESSAGES + 2);
    assert_eq!(find(&api, "bob", "保留 compact"), ["later"]);
    assert_eq!(search(&api, "bob", "保留", json!({}))["messages"].as_array().map(Vec::len), Some(1_000));
}

/// Returns the `total` of bob's search for "needle", or `None` while the index reports that it is incomplete.
fn complete_total(node: &Server) -> Option<u64> {
    let response = search(&node.api(), "bob", "needle", json!({}));
    assert_eq!(response["total"], msg_nos(&response).len(), "{response}");
    response["total"].as_u64().filter(|_| response["rebuilding"] == false)
}

fn compact_all(nodes: &[Server]) {
    std::thread::scope(|scope| {
        for api in nodes.iter().map(Server::api) {
            scope.spawn(move || post_ok(&api, "/retention/compact", &json!({})));
        }
    });
}

#[test]
#[ignore = "slow: a variant of search on a cluster"]
fn every_node_follows_deletions_and_erasures() {
    let mut cluster = cluster::start("--search");
    let groups = create_groups(&cluster, "g");
    ["needle one", "needle two"].iter().for_each(|text| cluster::send(&cluster.nodes[0], &groups, text));
    wait_until("complete indexes", || cluster.nodes.iter().all(|node| complete_total(node) == Some(6)));
    let channel = |n: usize| json!({"channel_id": groups[n], "channel_type": 2});

    let dry_run = merge_json(channel(0), json!({"dry_run": true}));
    assert_eq!(post(&cluster.nodes[0], "/channel/erase", dry_run)["left"]["search_entries"], 3 * 2);
    assert_eq!(post(&cluster.nodes[0], "/channel/erase", channel(0))["left"]["search_entries"], 0);
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(entry_count)), [4, 4, 4]);
    post(&cluster.nodes[0], "/message/delete", merge_json(channel(1), json!({"message_seqs": [2]})));
    for node in &cluster.nodes {
        assert_eq!(find(&node.api(), "bob", "needle").len(), 3);
    }

    kill_third(&mut cluster);
    assert_eq!(post(&cluster.nodes[0], "/user/erase", json!({"uid": "ann"}))["left"]["unchecked_nodes"], 1);
    assert_eq!(Vec::from_iter(cluster.nodes[..2].iter().map(entry_count)), [0, 0]);
    cluster.launch();
    assert!(index_contains(&cluster.nodes[2], "needle"), "the third node must have missed the erasure");
    compact_all(&cluster.nodes);
    for node in &cluster.nodes {
        assert!(entry_count(node) == 0 && !index_contains(node, "needle"));
    }
}

#[test]
#[ignore = "slow: a variant of search on a cluster"]
fn indexes_of_another_format_are_rebuilt_on_all_nodes() {
    let mut cluster = cluster::start("--search");
    let groups = create_groups(&cluster, "g");
    cluster::send(&cluster.nodes[0], &groups, "needle");
    wait_until("complete indexes", || cluster.nodes.iter().all(|node| complete_total(node) == Some(3)));
    // After a compaction, the database file is complete without its write-ahead log, and can be edited.
    compact_all(&cluster.nodes);
    for node in &mut cluster.nodes {
        node.kill9();
        fs::remove_file(node.data_dir().join("search/index.db-wal")).expect("failed to remove the log");
        let (path, key) = (node.data_dir().join("search/index.db"), br#"{"format":"#);
        let mut bytes = fs::read(&path).expect("failed to read the index");
        let at = bytes.windows(key.len()).position(|window| window == key).expect("the index has no format version");
        bytes[at + key.len()] = b'2';
        fs::write(path, bytes).expect("failed to write the index");
    }
    cluster.launch();
    for node in &cluster.nodes {
        assert_eq!(wait_for("the rebuild", SEARCH_TIMEOUT, || complete_total(node)), 3);
        assert!(node.log().contains("the index has a different format version"));
    }
}
