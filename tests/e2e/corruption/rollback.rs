//! Tests that a cluster reports a node whose data directory was rolled back to a disk snapshot.

use super::copy_dir;
use rustix::process::Signal;
use std::fs;
use wukong_tests::support::{Cluster, Options, TIMEOUT, TempDir, wait_for};

#[test]
fn rolled_back_follower_raises_an_alarm_in_log_metrics_and_health() {
    let mut cluster = Cluster::start(&Options::default());
    let (leader, old_copy) = (cluster.operator(0), TempDir::new());
    leader.lead_all_slots();
    let data_dir = cluster.nodes[2].data_dir();
    // The copy of a stopped process is like a disk snapshot.
    cluster.nodes[2].signal(Signal::STOP);
    copy_dir(&data_dir, old_copy.path());
    cluster.nodes[2].signal(Signal::CONT);
    // Without the second node, a commit proves that the third node has acknowledged the entry.
    cluster.nodes[1].kill9();
    cluster.nodes[0].api().set_token("alice", "secret", 0);
    assert_eq!(cluster.nodes[0].metric("raft_alarms_total"), 0, "a crash alone must raise no alarm");

    cluster.nodes[1].launch();
    cluster.nodes[2].kill9();
    fs::remove_dir_all(&data_dir).unwrap();
    copy_dir(old_copy.path(), &data_dir);
    cluster.nodes[2].launch();

    cluster.nodes[0].wait_for_log("Raft invariant violated");
    assert!(cluster.nodes[0].metric("raft_alarms_total") > 0);
    wait_for("the health problem", TIMEOUT, || {
        let stats = cluster.nodes[0].api().get("/stats").json();
        stats["health"]["problems"].as_array()?.iter().any(|problem| problem["code"] == "raft_alarm").then_some(())
    });
}
