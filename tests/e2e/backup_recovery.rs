//! Tests disaster recovery: `wukongim backup --data-dir` on the nodes that are left of a cluster
//! (docs/operations/backup.md).

use crate::corruption::read_dir_contents;
use serde_json::json;
use wukong_tests::support::backup::{
    ExpectedState, GROUPS, Repository, assert_contains, backup_command, check_data, options, post, send, setup, slot_of,
};
use wukong_tests::support::{Cluster, Server};

const ACCEPT_LOSS: &str = "backup --accept-loss";

/// Returns the arguments that back up the directories of `nodes`, without the repository.
fn backup_of(nodes: &[&Server]) -> String {
    let options = Vec::from_iter(nodes.iter().map(|node| format!("--data-dir={}", node.data_dir().display())));
    format!("backup {}", options.join(" "))
}

#[test]
fn last_survivor_is_backed_up_only_with_accepted_loss_and_stays_unchanged() {
    let (mut cluster, repository) = (Cluster::start(&options()), Repository::local());
    let mut expected = ExpectedState::populate(&cluster.nodes[0]);
    // Without the third node, each write needs the disks of both other nodes.
    assert!(cluster.nodes[2].sigterm().success());
    expected.write_round(&cluster.nodes[0].api());
    let dir = cluster.nodes[0].data_dir();
    repository.assert_fails(ACCEPT_LOSS, Some(&dir), "To back up a running server, omit --data-dir.");
    cluster.nodes[..2].iter_mut().for_each(Server::kill9);

    let before = read_dir_contents(&dir);
    repository.assert_fails("backup", Some(&dir), "Slots 0-63: no majority: the replicas on nodes [2, 3]");
    assert!(!repository.path("").exists(), "a refused backup must write nothing");
    let output = repository.run_ok(ACCEPT_LOSS, Some(&dir));
    ["Slots 0-63: no majority", ", incomplete) created"].iter().for_each(|part| assert_contains(&output, part));
    assert!(read_dir_contents(&dir) == before, "the backup has modified the data directory");
    let mut restored = repository.restore();
    expected.clone().check(&restored);
    check_data(&mut restored);

    // A majority needs no accepted loss, even if one of its nodes has missed the last writes.
    let output = repository.run_ok(&backup_of(&[&cluster.nodes[2], &cluster.nodes[1]]), None);
    assert_contains(&output, "no acknowledged data is missing");
    expected.check(&repository.restore());

    let output = repository.run_ok(ACCEPT_LOSS, Some(&cluster.nodes[2].data_dir()));
    assert_contains(&output, "is newer than the replicas");
    repository.assert_fails("backup prune --keep 1", None, "was created with --accept-loss");
}

#[test]
#[ignore = "slow: starts four nodes twice, and restores twice"]
fn slots_without_a_replica_come_from_the_last_backup_or_stay_empty() {
    let (mut cluster, repository) = (Cluster::with_node_list(4, &options()).launched(), Repository::local());
    let mut expected = ExpectedState::populate(&cluster.nodes[0]);
    // Node 1 has Bob's slot, but none of the slots 1, 5, 9 and so on.
    let group = (0..GROUPS).find(|group| slot_of(&format!("g{group}")) % 4 == 1).unwrap();
    let (channel_id, dir) = (format!("g{group}"), cluster.nodes[0].data_dir());
    let conversation = json!({"uid": "bob", "channel_id": channel_id, "channel_type": 2});
    post(&cluster.nodes[0].api(), "/conversations/clearUnread", &conversation);
    // The start waits until all replicas are in sync.
    cluster.nodes.iter_mut().for_each(Server::kill9);
    cluster.launch();
    repository.run_ok(&backup_command(&cluster.nodes[0]), None);
    cluster.nodes.iter_mut().for_each(Server::kill9);

    assert_contains(&repository.run_ok(ACCEPT_LOSS, Some(&dir)), "no usable replica; taken from backup 1-");
    expected.check(&repository.restore());

    let empty = Repository::local();
    empty.assert_fails(ACCEPT_LOSS, Some(&dir), "add --allow-empty-slots");
    let output = empty.run_ok("backup --accept-loss --allow-empty-slots", Some(&dir));
    assert_contains(&output, &format!("Channel {channel_id} (type 2): lost seqs 1-1"));
    let mut restored = Server::new(options());
    empty.run_ok("restore --seq-skip 0", Some(&restored.data_dir()));
    restored.launch();
    let api = restored.api();
    post(&api, "/channel", &json!({"channel_id": channel_id, "channel_type": 2, "subscribers": ["ann", "bob"]}));
    assert_eq!(send(&api, group, "new", b"x").seq, 1);
    let conversations = post(&api, "/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
    let conversation = conversations.as_array().unwrap().iter().find(|c| c["channel_id"] == channel_id.as_str());
    assert_eq!(conversation.unwrap()["unread"], 1, "the old read position must not hide the new message");
}

#[test]
fn crashed_standalone_node_is_backed_up_completely_but_not_together_with_another() {
    let ((repository, mut expected, mut server), (.., mut other)) = (setup(), setup());
    server.kill9();
    other.kill9();
    repository.assert_fails(&backup_of(&[&server, &other]), None, "do not belong to the same cluster");
    assert_contains(&repository.run_ok("backup", Some(&server.data_dir())), "no acknowledged data is missing");
    expected.check(&repository.restore());
}
