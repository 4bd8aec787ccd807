//! Tests that a node whose data directory was rolled back to a disk snapshot stays out of its cluster and says why.

use super::copy_dir;
use crate::cluster::run_cluster_command;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use serde_json::json;
use std::fs;
use std::path::Path;
use wukong_tests::support::backup::{self, ExpectedState, Repository, backup_command};
use wukong_tests::support::resize::{ResizeStep, Resizer};
use wukong_tests::support::{Cluster, Server, TIMEOUT, TempDir, wait_for};

/// Copies the data directory while the process is stopped, which gives the same result as a disk snapshot.
fn take_snapshot(server: &mut Server, to: &Path) {
    server.signal(Signal::STOP);
    let pid = i32::try_from(server.pid()).ok().and_then(Pid::from_raw).expect("valid PID");
    waitpid(Some(pid), WaitOptions::UNTRACED).expect("wait until all threads have stopped");
    copy_dir(&server.data_dir(), to);
    server.signal(Signal::CONT);
}

/// Kills the server and replaces its data directory with a copy of `from`.
fn replace_data(server: &mut Server, from: &Path) {
    server.kill9();
    fs::remove_dir_all(server.data_dir()).unwrap();
    copy_dir(from, &server.data_dir());
}

fn wait_until_healthy(cluster: &Cluster) {
    wait_for("a healthy cluster", 3 * TIMEOUT, || (cluster.status(0)["healthy"] == true).then_some(()));
}

fn wait_for_health_problem(server: &Server, code: &str, text: &str) {
    wait_for("the health problem", TIMEOUT, || {
        let stats = server.api().get("/stats").json();
        let mut problems = stats["health"]["problems"].as_array()?.iter();
        problems.any(|problem| problem["code"] == code && problem["message"].to_string().contains(text)).then_some(())
    });
}

/// Checks that the rolled-back third node reports no consequence of the rollback as a separate problem, that no output
/// promises its return, and that it rejects messages.
fn assert_only_rollback_is_reported(cluster: &Cluster) {
    let victim = &cluster.nodes[2];
    victim.wait_for_log("It does not return by itself");
    let (readiness, stats) = (victim.api().get("/readyz"), victim.api().get("/stats").json());
    assert!(readiness.body.contains("older copy") && !readiness.body.contains("still loading"), "{readiness:?}");
    let problems = stats["health"]["problems"].as_array().unwrap();
    assert!(!problems.iter().any(|p| p["node_id"] == 3 && p["code"] == "slots_leaderless"), "{problems:?}");
    let output = wait_for("the node to be reported as behind", TIMEOUT, || {
        Some(run_cluster_command(&cluster.nodes[0], "status").1).filter(|output| output.contains("Node 3 is behind"))
    });
    assert!(!output.contains("Node 3: no majority has confirmed the clock"), "{output}");
    let message = json!({"from_uid": "ann", "channel_id": "rejected", "channel_type": 2, "payload": "aGk="});
    let response = victim.api().request("POST", "/message/send", &[], &message.to_string());
    assert!(response.status == 503 && response.body.contains("nothing was sent"), "{response:?}");
}

/// Returns a healthy cluster, its acknowledged writes, and a snapshot of the third node that lacks many of them.
fn cluster_with_old_snapshot() -> (Cluster, ExpectedState, TempDir) {
    let (mut cluster, snapshot) = (Cluster::start(&backup::options()), TempDir::new());
    take_snapshot(&mut cluster.nodes[2], snapshot.path());
    // After two restarts, the snapshot also has a lower incarnation than the other nodes know.
    (0..2).for_each(|_| cluster.nodes[2].restart());
    wait_until_healthy(&cluster);
    let expected = ExpectedState::populate(&cluster.nodes[0]);
    // The writes cover most slots, so the follower acknowledges new entries to both other nodes.
    (0..200).for_each(|n| cluster.nodes[0].api().set_token(&format!("user{n}"), "secret", 0));
    wait_until_healthy(&cluster);
    (cluster, expected, snapshot)
}

#[test]
fn rolled_back_node_stays_out_until_its_newest_directory_is_back() {
    let ((mut cluster, mut expected, snapshot), newest) = (cluster_with_old_snapshot(), TempDir::new());
    let mut clone = Server::new(cluster.nodes[2].options.clone().env("WK_CLUSTER_ADDR", "127.0.0.1:0"));
    copy_dir(snapshot.path(), &clone.data_dir());
    clone.spawn().unwrap();
    clone.wait_for_log("is still linked to another process of this node");
    drop(clone);

    assert!(cluster.nodes[2].sigterm().success());
    copy_dir(&cluster.nodes[2].data_dir(), newest.path());
    replace_data(&mut cluster.nodes[2], snapshot.path());
    cluster.nodes[2].spawn().unwrap();

    let victim = &cluster.nodes[2];
    victim.wait_for_log("put the newest directory back");
    cluster.nodes[0].wait_for_log("the data directory of another node is an older copy");
    wait_for("the reason in the cluster status", TIMEOUT, || {
        cluster.status(0)["nodes"][2]["error"].as_str()?.contains("older copy").then_some(())
    });
    assert_eq!(victim.api().get("/readyz").status, 503);
    assert_eq!(victim.metric(r#"impaired{reason="store_rolled_back"}"#), 1);
    wait_for_health_problem(&cluster.nodes[0], "impaired", "older copy");
    assert_only_rollback_is_reported(&cluster);
    expected.check(&cluster.nodes[0]);
    let repository = Repository::local();
    repository.assert_fails(&backup_command(victim), None, "older copy");
    repository.back_up(&cluster.nodes[0]);

    replace_data(&mut cluster.nodes[2], newest.path());
    cluster.launch();
    expected.check(&cluster.nodes[2]);
    assert!(cluster.nodes.iter().all(|node| node.metric("raft_alarms_total") == 0));
}

#[test]
#[ignore = "slow: a variant of a store rollback"]
fn accepted_rollback_raises_an_alarm_in_log_metrics_and_health() {
    let (mut cluster, mut expected, snapshot) = cluster_with_old_snapshot();
    assert!(cluster.nodes.iter().all(|node| node.metric("raft_alarms_total") == 0));
    replace_data(&mut cluster.nodes[2], snapshot.path());
    let marker = cluster.nodes[2].data_dir().join("ACCEPT_ROLLBACK");
    fs::write(&marker, "").unwrap();
    cluster.nodes[2].launch();
    assert!(!marker.exists());

    let leader =
        wait_for("an alarm", TIMEOUT, || cluster.nodes[..2].iter().find(|node| node.metric("raft_alarms_total") > 0));
    leader.wait_for_log("Raft invariant violated");
    wait_for_health_problem(leader, "raft_alarm", "rolled back");
    wait_for_health_problem(leader, "raft_alarm", "Restart this node to clear");
    wait_until_healthy(&cluster);
    expected.check(&cluster.nodes[2]);
}

/// Such a copy could commit entries by itself, at the same epochs and indexes as the entries of the other nodes.
#[test]
#[ignore = "slow: a variant of a store rollback"]
fn copy_from_a_cluster_of_one_is_never_accepted() {
    let ((mut cluster, mut resizer), snapshot) = (Resizer::new(&backup::options(), false), TempDir::new());
    cluster.launch();
    take_snapshot(&mut cluster.nodes[0], snapshot.path());
    let mut expected = ExpectedState::populate(&cluster.nodes[0]);
    resizer.run(&mut cluster, ResizeStep::Grow(3));
    let victim = &mut cluster.nodes[0];
    // In the second round, the copy has been detected and may have stored the newer topology.
    for is_detected in [false, true] {
        replace_data(victim, snapshot.path());
        if is_detected {
            victim.spawn().unwrap();
            victim.wait_for_log("put the newest directory back");
            assert!(!victim.ready_file().exists(), "the copy has served requests: {}", victim.log_tail());
            victim.kill9();
        }
        let marker = victim.data_dir().join("ACCEPT_ROLLBACK");
        fs::write(&marker, "").unwrap();
        victim.spawn().unwrap();
        assert_eq!(victim.wait_exit().code(), Some(1));
        assert!(victim.log().contains("ACCEPT_ROLLBACK is rejected") && !marker.exists(), "{}", victim.log_tail());
    }
    expected.check(&cluster.nodes[1]);
}

/// The copy's own topology is as old as its data, so it cannot show that the slots have no other voters by now.
#[test]
fn only_voter_accepts_a_rollback_only_while_the_other_nodes_respond() {
    // The slots keep their single replica until a third node joins.
    let (mut cluster, mut resizer) = Resizer::new(&backup::options(), false);
    cluster.launch();
    cluster.nodes.push(resizer.spare.remove(0));
    cluster.launch();
    let marker = cluster.nodes[0].data_dir().join("ACCEPT_ROLLBACK");
    fs::write(&marker, "").unwrap();
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_for_log("found the file ACCEPT_ROLLBACK");

    cluster.nodes.iter_mut().for_each(Server::kill9);
    fs::write(&marker, "").unwrap();
    cluster.nodes[0].spawn().unwrap();
    cluster.nodes[0].wait_for_failure("ACCEPT_ROLLBACK is rejected");
}
