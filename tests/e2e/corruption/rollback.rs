//! Tests that a cluster reports a node whose data directory was rolled back to a disk snapshot.

use super::copy_dir;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use std::fs;
use std::path::Path;
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, TempDir, wait_for};

/// Copies the data directory while the process is stopped, which gives the same result as a disk snapshot.
fn take_snapshot(server: &mut Server, to: &Path) {
    server.signal(Signal::STOP);
    let pid = i32::try_from(server.pid()).ok().and_then(Pid::from_raw).expect("valid PID");
    waitpid(Some(pid), WaitOptions::UNTRACED).expect("wait until all threads have stopped");
    copy_dir(&server.data_dir(), to);
    server.signal(Signal::CONT);
}

#[test]
fn rolled_back_follower_raises_an_alarm_in_log_metrics_and_health() {
    let (mut cluster, snapshot) = (Cluster::start(&Options::default()), TempDir::new());
    let wait_until_healthy = |cluster: &Cluster| {
        wait_for("a healthy cluster", TIMEOUT, || (cluster.status(0)["healthy"] == true).then_some(()));
    };
    take_snapshot(&mut cluster.nodes[2], snapshot.path());
    wait_until_healthy(&cluster);
    // The writes cover most slots, so the follower acknowledges new entries to both other nodes.
    (0..200).for_each(|n| cluster.nodes[0].api().set_token(&format!("user{n}"), "secret", 0));
    wait_until_healthy(&cluster);
    assert!(cluster.nodes.iter().all(|node| node.metric("raft_alarms_total") == 0));

    let data_dir = cluster.nodes[2].data_dir();
    cluster.nodes[2].kill9();
    fs::remove_dir_all(&data_dir).unwrap();
    copy_dir(snapshot.path(), &data_dir);
    cluster.nodes[2].launch();

    let leader =
        wait_for("an alarm", TIMEOUT, || cluster.nodes[..2].iter().find(|node| node.metric("raft_alarms_total") > 0));
    leader.wait_for_log("Raft invariant violated");
    wait_for("the health problem", TIMEOUT, || {
        let stats = leader.api().get("/stats").json();
        stats["health"]["problems"].as_array()?.iter().any(|problem| problem["code"] == "raft_alarm").then_some(())
    });
}
