//! Tests that search results and the index files follow edits and recalls.

use super::deletion::{LARGE_CHANNEL_MESSAGES, index_contains, send_many};
use super::*;
use wukong_tests::support::hooks::cluster::{self, create_groups, kill_third, message};
use wukong_tests::support::hooks::edits::EditableMessage;
use wukong_tests::support::wait_until;

fn send_pair(api: &Api, group: &str) -> [EditableMessage; 2] {
    ["old apple", "old secret"].map(|text| EditableMessage::send(api, &message(group, text)))
}

fn edit_and_recall(api: &Api, [mut edited, recalled]: [EditableMessage; 2]) {
    edited.edit(api, "old pear");
    edited.edit(api, "new plum");
    recalled.recall(api);
}

/// Waits until the index has followed [`edit_and_recall`] in `count` groups, and checks the results.
fn check_results(api: &Api, count: usize) {
    // The total of an empty page comes from the index alone.
    let total = |text| search(api, "bob", text, json!({"page": 2}))["total"].clone();
    wait_until("the index to follow the changes", || total("plum") == count && total("old") == 0);
    let hit = &search(api, "bob", "plum", json!({}))["messages"][0];
    assert_eq!(json!([hit["payload"], hit["version"]]), json!([STANDARD.encode("new plum"), "2"]));
    assert_eq!(find_with(api, "bob", "", json!({"from_uid": "ann"})), vec!["old apple"; count], "recalled messages");
}

#[test]
fn search_finds_only_current_text_also_after_a_rebuild() {
    let (server, api) = start(search_options());
    post_to_group(&api, "/channel", json!({"channel_id": "small", "subscribers": ["ann", "bob"]}));
    let pairs = ["g", "small"].map(|group| send_pair(&api, group));
    send_many(&api, "cat", "hay", LARGE_CHANNEL_MESSAGES);
    wait_until_indexed(&api, LARGE_CHANNEL_MESSAGES + 4);
    assert!(find(&api, "bob", "old").len() == 4 && index_contains(&server, "secret"));
    pairs.into_iter().for_each(|pair| edit_and_recall(&api, pair));
    check_results(&api, 2);
    post_ok(&api, "/retention/compact", &json!({}));
    assert_eq!(["apple", "pear", "secret", "plum"].map(|t| index_contains(&server, t)), [false, false, false, true]);

    assert!(run_search_command(&server, "rebuild").0);
    wait_until_indexed(&api, LARGE_CHANNEL_MESSAGES + 4);
    check_results(&api, 2);
}

#[test]
fn index_that_lags_behind_returns_no_message_for_old_text() {
    let (mut server, api) = start(search_options());
    // The initial rebuild must not index the messages. Their own hook tasks, which wait for a batch, could then be
    // delivered after the restart and update the old files.
    wait_until_indexed(&api, 0);
    let pair = send_pair(&api, "g");
    wait_until_indexed(&api, 2);
    let paths = ["index.db", "index.db-wal"].map(|name| server.data_dir().join("search").join(name));
    let old_files = paths.map(|path| (fs::read(&path).unwrap(), path));
    edit_and_recall(&api, pair);
    check_results(&api, 1);
    wait_until_indexed(&api, 2);
    assert!(server.sigterm().success());
    old_files.iter().for_each(|(content, path)| fs::write(path, content).unwrap());
    server.launch();
    let api = server.api();
    assert_eq!(search(&api, "bob", "old", json!({"page": 2}))["total"], 2, "the index must be outdated");
    let page = search(&api, "bob", "old", json!({}));
    assert_eq!(json!([page["messages"], page["total"]]), json!([[], 0]));
}

#[test]
#[ignore = "slow: a variant of search on a cluster"]
fn every_index_follows_edits_even_if_its_node_was_down() {
    let mut cluster = cluster::start("--search");
    let api = cluster.nodes[0].api();
    let pairs = Vec::from_iter(create_groups(&cluster, "g").iter().map(|group| send_pair(&api, group)));
    cluster.nodes.iter().for_each(|node| wait_until_indexed(&node.api(), 6));
    kill_third(&mut cluster);
    pairs.into_iter().for_each(|pair| edit_and_recall(&api, pair));
    cluster.launch();
    cluster.nodes.iter().for_each(|node| check_results(&node.api(), 3));
}
