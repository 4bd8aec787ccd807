//! Tests that reads and backups of a cluster avoid a node whose data is corrupt.

use super::{db_files, random_text};
use serde_json::json;
use std::fs;
use wukong_tests::support::backup::{self, ExpectedState, GROUPS, Repository, assert_contains};
use wukong_tests::support::{Cluster, TIMEOUT, wait_for};

#[test]
#[ignore = "slow: a variant of a corrupt replica"]
fn reads_and_backups_use_the_intact_replicas() {
    let mut cluster = Cluster::start(&backup::options());
    let (mut expected, api) = (ExpectedState::populate(&cluster.nodes[0]), cluster.nodes[0].api());
    for n in 0..10 * GROUPS {
        expected.send(&api, n % GROUPS, random_text(2_000 + n).as_bytes());
    }
    // A backup prefers the replicas of the node that it connects to, so the command below reads the corrupt blocks.
    let victim = &mut cluster.nodes[1];
    backup::post(&victim.api(), "/retention/compact", &json!({}));
    assert!(victim.sigterm().success());
    let files = db_files(&victim.data_dir(), ".sst");
    let largest = files.iter().max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let mut bytes = fs::read(largest).unwrap();
    (0..bytes.len() * 3 / 4).step_by(1_000).for_each(|at| bytes[at] ^= 1);
    fs::write(largest, bytes).unwrap();
    victim.spawn().unwrap();

    // The victim may meet the corruption while it starts, or only when it serves a read as the leader of a slot.
    let has_met_corruption = |cluster: &Cluster| {
        for (group, acked) in expected.groups.iter().enumerate() {
            let body = json!({"login_uid": "bob", "channel_id": format!("g{group}"), "channel_type": 2, "limit": 100});
            let page = backup::post(&api, "/channel/messagesync", &body);
            assert_eq!(page["messages"].as_array().map(Vec::len), Some(acked.len()), "group {group}");
        }
        let victim = cluster.status(0)["nodes"][1].clone();
        victim["slots_led"] == 0 && victim["error"].as_str().is_some_and(|error| error.contains("corrupt"))
    };
    wait_for("the corrupt node to give up its slots", 3 * TIMEOUT, || has_met_corruption(&cluster).then_some(()));

    let repository = Repository::local();
    assert_contains(&repository.back_up(&cluster.nodes[1]), "not using the replica on node 2");
    expected.check(&repository.restore());
}
