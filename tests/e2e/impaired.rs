//! Tests how real nodes report and survive an impaired node, a slot without a leader and a stale address.

use serde_json::{Value, json};
use std::fs;
use wukong_tests::support::{Cluster, Options, Server, wait_until};

/// Starts three nodes whose disk faults are controlled by the files `stall` and `free` in their folders.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::with_node_list(3, &Options::default().arg("--shards=1"));
    for node in &mut cluster.nodes {
        let options = node.options.clone().arg("--test-stall-file").arg(node.dir().join("stall"));
        node.options = options.arg("--test-free-space-file").arg(node.dir().join("free"));
    }
    cluster.launched()
}

/// Returns whether `node` stores a message in the group `name`.
fn accepts_message(node: &Server, name: &str) -> bool {
    let message = json!({"from_uid": "ann", "channel_id": name, "channel_type": 2, "payload": "aGk="});
    let response = node.api().post("/message/send", &message);
    response.status == 200 && response.json()["message_seq"].as_u64() > Some(0)
}

/// Injects a fault at node 2 by creating `file`. Checks that the node withdraws, says why, and returns afterward.
fn assert_node_withdraws_and_returns(file: &str, label: &str, reason: &str) {
    let mut cluster = start_cluster();
    let (healthy, impaired) = (&cluster.nodes[0], &cluster.nodes[1]);
    fs::write(impaired.dir().join(file), "1000").unwrap();
    // Every node replicates this message, so the impaired node has a write to wait for.
    let names = || (0..12).map(|n| format!("group{n}"));
    accepts_message(healthy, "first");
    wait_until("the node to give up its slots", || {
        let status = cluster.status(0);
        let is_moved = |slot: &Value| slot["leader_id"] == 1 || slot["leader_id"] == 3;
        status["nodes"][1]["state"] == "not ready" && status["slots"].as_array().unwrap().iter().all(is_moved)
    });
    assert!(names().all(|name| accepts_message(healthy, &name)));

    let (readiness, status) = (impaired.api().get("/readyz"), cluster.status(0));
    assert!(readiness.status == 503 && readiness.body.contains(reason), "{readiness:?}");
    assert!(status["healthy"] == false && status["nodes"][1]["error"].as_str().unwrap().contains(reason), "{status}");
    assert!(impaired.metrics().contains(&format!("\nwukongim_impaired{{reason=\"{label}\"}} 1\n")));
    assert_eq!(impaired.metric("withdrawn"), 1);
    let health = healthy.api().get("/stats").json()["health"].clone();
    let is_reported = |problem: &Value| problem["code"] == "impaired" && problem["node_id"] == 2;
    assert!(
        health["state"] == "degraded" && health["problems"].as_array().unwrap().iter().any(is_reported),
        "{health}"
    );
    impaired.wait_for_log("moving its slots and clients to other nodes");
    for path in names().map(|uid| format!("/route?uid={uid}")).chain(["/route".to_owned()]) {
        assert_ne!(impaired.api().get(&path).json()["tcp_addr"], impaired.tcp(), "{path}");
    }

    fs::remove_file(impaired.dir().join(file)).unwrap();
    cluster.launch();
    assert!(accepts_message(&cluster.nodes[1], "last"));
}

#[test]
#[ignore = "slow: a variant of an impaired node"]
fn node_with_hung_disk_withdraws_and_returns() {
    assert_node_withdraws_and_returns("stall", "writes_hung", "disk writes do not complete");
}

#[test]
fn node_with_full_disk_withdraws_and_returns() {
    assert_node_withdraws_and_returns("free", "disk_space_low", "disk space is low");
}

#[test]
fn nodes_stay_ready_and_report_impairment_if_all_disks_are_full() {
    let cluster = start_cluster();
    cluster.nodes.iter().for_each(|node| fs::write(node.dir().join("free"), "1000").unwrap());
    wait_until("all nodes to report their impairment", || {
        cluster.status(0)["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "impaired")
    });
    for node in &cluster.nodes {
        let readiness = node.api().get("/readyz").json();
        assert_eq!(
            (&readiness["ready"], &readiness["impaired"]),
            (&json!(true), &json!("impaired: disk space is low"))
        );
    }
}

#[test]
fn lists_work_while_slots_have_no_leader() {
    let mut cluster = start_cluster();
    assert!((0..6).all(|n| accepts_message(&cluster.nodes[0], &format!("group{n}"))));
    // Another round of messages gives the first node time to apply the channels' rows.
    assert!((0..6).all(|n| accepts_message(&cluster.nodes[0], &format!("later{n}"))));
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    wait_until("all slots to lose their leader", || cluster.nodes[0].metric("cluster_slots_leaderless") == 64);
    let list = cluster.nodes[0].api().get("/channels?prefix=group");
    assert_eq!((list.status, list.json()["items"].as_array().map(Vec::len)), (200, Some(6)), "{list:?}");
}

#[test]
#[ignore = "slow: a variant of an impaired node"]
fn member_waits_while_address_of_another_member_leads_to_itself() {
    let mut cluster = start_cluster();
    cluster.nodes.iter_mut().for_each(Server::kill9);
    let moved = cluster.nodes[0].options.clone().env("WK_CLUSTER_ADDR", cluster.peer_addr(1));
    let original = std::mem::replace(&mut cluster.nodes[0].options, moved);
    cluster.nodes[0].spawn().expect("failed to spawn the server");
    cluster.nodes[0].wait_for_log("failed to open link");
    assert!(cluster.nodes[0].is_running());
    cluster.nodes[0].kill9();
    cluster.nodes[0].options = original;
    cluster.launch();
}
