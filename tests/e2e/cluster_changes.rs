//! Tests the commands and routes that change a cluster: rejections, dry runs, repetitions and the status in between.
//! `runbook` and `resize` test complete procedures.

use crate::cluster::run_cluster_command;
use serde_json::{Value, json};
use wukong_tests::support::backup::{assert_contains, post};
use wukong_tests::support::{Cluster, Options, Server, wait_until};

fn four_nodes() -> Cluster {
    Cluster::with_node_list(4, &Options::default().arg("--shards=1")).launched()
}

/// Runs `wukongim cluster`, and asserts its exit code and a part of its output.
#[track_caller]
fn assert_command(server: &Server, args: &str, code: i32, part: &str) {
    let (actual, output) = run_cluster_command(server, args);
    assert_eq!(actual, Some(code), "{args}: {output}");
    assert_contains(&output, part);
}

/// Returns the status after checking it against the OpenAPI document.
fn status(server: &Server) -> Value {
    server.api().get("/cluster/status").json()
}

#[test]
fn rejected_repeated_and_canceled_changes_have_no_effect() {
    let cluster = four_nodes();
    // Node 4 is a learner of the cluster slot, so it forwards each change.
    let (first, last) = (&cluster.nodes[0], &cluster.nodes[3]);
    let version = || status(last)["topology_version"].clone();
    assert_command(last, "pause", 0, "The change is recorded.");
    let paused_version = version();
    for (args, remedy) in [
        ("remove 9", "Run `wukongim cluster status` to list the nodes"),
        ("remove 3 4", "Add nodes first"),
        ("remove 4 --wait", "Set --http to a node that stays"),
        ("replace 2", "Stop it before you replace it"),
        ("replace 2 --store 1f", "Run `wukongim cluster nodes`"),
        ("repair 2 --store x", "store_id must be hexadecimal"),
        ("replicas 2", "Choose 1, 3 or 5"),
        ("replicas 5", "Add nodes first"),
        ("replicas 1", "Add --confirm"),
        ("move 8 --from 1 --to 2", "the second one must not"),
    ] {
        assert_command(last, args, 1, remedy);
    }
    let misspelled = last.api().post("/cluster/remove", &json!({"node_ids": [4], "dryrun": true}));
    assert_contains(&misspelled.body, "unknown field dryrun");
    assert_command(last, "remove 4 --dry-run", 0, "would take 48 moves. Nothing has changed.");
    assert_command(last, "replicas 1 --dry-run", 0, "Nothing has changed.");
    assert_command(last, "pause --wait --timeout 1m", 0, "The planner is paused.");
    assert_eq!(version(), paused_version);

    let remove = || post(&first.api(), "/cluster/remove", &json!({"node_ids": [4]}))["topology_version"].clone();
    assert_eq!(remove(), remove());
    assert_command(first, "remove 4", 0, "Nothing has changed, because");
    let state = status(first);
    assert_eq!([&state["healthy"], &state["nodes"][3]["membership"]], [&json!(false), &json!("leaving")]);
    assert_command(first, "remove 4 --wait --timeout 1ms", 3, "48 slots must move: the planner is paused");
    // The leaving node is not ready, but its replicas still count.
    wait_until("another node to be dispensable", || {
        let state = status(first);
        state["nodes"][3]["state"] == "not ready" && state["nodes"][1]["can_stop"] == true && state["moves_left"] == 48
    });
    wait_until("/route to avoid the leaving node", || last.api().get("/route").json()["tcp_addr"] != last.tcp());
    wait_until("/stats to report no outage", || {
        first.api().get("/stats").json()["health"]["code"] == "joining_or_leaving"
    });

    assert_command(first, "remove 4 --cancel", 0, "The change is recorded.");
    assert_command(first, "resume", 0, "The change is recorded.");
    assert_command(first, "status --wait --nodes 4 --timeout 1m", 0, "4 of 4 nodes are ready");
    assert_command(first, "status --wait --nodes 5 --timeout 1ms", 3, "Stopped waiting");
    assert_eq!(cluster.nodes.iter().map(|node| node.metric("slot_member_changes_total")).sum::<u64>(), 0);
}

#[test]
#[ignore = "slow: a variant of a rejected change"]
fn change_without_majority_names_the_nodes_to_start() {
    let mut cluster = four_nodes();
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    wait_until("the links to close", || {
        (2..=4).all(|node| cluster.nodes[0].metric(&format!("peer_link_up{{node=\"{node}\"}}")) == 0)
    });
    for args in ["remove 2", "replace 2"] {
        assert_command(&cluster.nodes[0], args, 1, "the links to nodes [2, 3, 4] are down. Start those nodes");
    }
}

#[test]
fn upstream_routes_list_nodes_and_migrate_slots() {
    let mut cluster = four_nodes();
    let api = cluster.nodes[1].api();
    let column = |path: &str, field: &str| {
        Value::from_iter(api.get(path).json()["data"].as_array().unwrap().iter().map(|row| row[field].clone()))
    };
    let slot = || api.get("/cluster/allslot").json()["data"][8].clone();
    let migrate = |from: u16, to: u16| {
        api.post("/cluster/slots/8/migrate", &json!({"migrate_from": from, "migrate_to": to})).status
    };
    assert_eq!(column("/cluster/simpleNodes", "id"), json!([1, 2, 3, 4]));
    assert_eq!(api.get("/cluster/node").json()["cluster_addr"], cluster.peer_addr(1));
    post(&api, "/cluster/pause", &json!({}));

    assert_eq!([migrate(4, 2), migrate(3, 3), migrate(3, 4)], [400, 400, 200]);
    wait_until("the replica to move", || slot()["replicas"] == json!([1, 2, 4]));
    assert_eq!(column("/cluster/nodes", "slot_count"), json!([48, 48, 47, 49]));
    // Repeat the request, because a transfer is rejected until the new replica is known to be in sync.
    wait_until("the leadership to move", || {
        let leader = slot()["leader_id"].as_u64().unwrap() as u16;
        leader == 4 || (migrate(leader, 4) == 200 && slot()["leader_id"] == 4)
    });

    cluster.nodes[2].kill9();
    wait_until("node 3 to be offline", || column("/cluster/nodes", "online") == json!([1, 1, 0, 1]));
}
