//! Tests that a cluster node that names no peers waits for `wukongim init` if its disk is empty or its address is new.

use crate::corruption::copy_dir;
use serde_json::json;
use std::fs;
use wukong_tests::support::backup::{ExpectedState, assert_contains, options};
use wukong_tests::support::hooks::wukongim;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Server, TIMEOUT, TempDir, wait_for};

/// Starts `node`, asserts that it waits for a confirmation and serves nothing, and returns the reason at `/readyz`.
fn start_unconfirmed(node: &mut Server) -> String {
    let logged = node.log().len();
    node.spawn().unwrap();
    let log = wait_for("the request for a confirmation", TIMEOUT, || {
        assert!(!node.ready_file().exists(), "the node has started: {}", node.log_tail());
        Some(node.log().split_off(logged)).filter(|log| log.contains("waiting for confirmation"))
    });
    let command = format!("`wukongim init --data-dir {}`", node.data_dir().display());
    assert_contains(&log, &command);
    let message = json!({"from_uid": "ann", "channel_id": "room", "channel_type": 2, "payload": "aGk="});
    assert_eq!(node.api().request("POST", "/message/send", &[], &message.to_string()).status, 503);
    assert_eq!(["/healthz", "/readyz"].map(|path| node.api().get(path).status), [200, 503]);
    let reason = node.api().get("/readyz").body;
    assert_contains(&reason, &command);
    reason
}

/// Kills `node` and gives it another peer port. Returns that port and its address.
fn move_to_new_port(node: &mut Server) -> (Port, String) {
    let port = Port::claim();
    let addr = format!("127.0.0.1:{}", port.number());
    node.kill9();
    node.options = node.options.clone().env("WK_CLUSTER_ADDR", &addr);
    (port, addr)
}

fn start_cluster_of_one() -> Cluster {
    let cluster = Cluster::new(1, |_, _| options());
    cluster.nodes[0].init();
    cluster.launched()
}

#[test]
fn empty_node_without_peers_serves_only_after_init() {
    let mut cluster = Cluster::new(3, |cluster, index| match index {
        0 => options(),
        1 => options().arg(format!("--peer=2@{}", cluster.peer_addr(1))),
        _ => options().arg(format!("--join={}", cluster.peer_addr(2))),
    });
    for node in &mut cluster.nodes {
        assert_contains(&start_unconfirmed(node), "To create a new cluster");
        node.init();
    }
    cluster.launch();
    assert!(cluster.nodes.iter().all(|node| !node.data_dir().join("INIT").exists()));
}

#[test]
fn node_without_peers_needs_one_confirmation_for_each_new_address() {
    let mut cluster = start_cluster_of_one();
    let (mut expected, old_addr) = (ExpectedState::populate(&cluster.nodes[0]), cluster.peer_addr(0));
    let node = &mut cluster.nodes[0];
    node.kill9();
    let (code, error) = wukongim(&format!("init --data-dir {}", node.data_dir().display()), &[]);
    assert!(code == 1 && error.contains("already belongs to a cluster"), "{error}");

    let (_first_port, first_addr) = move_to_new_port(node);
    assert_contains(&start_unconfirmed(node), &format!("from {old_addr} to {first_addr}"));
    node.kill9();
    node.init();
    let (_port, addr) = move_to_new_port(node);
    start_unconfirmed(node);
    node.init();
    node.wait_until_ready().unwrap();
    expected.check(node);
    let identity = node.data_dir().join("IDENTITY");
    wait_for("the topology to get the address", TIMEOUT, || {
        fs::read_to_string(&identity).ok().filter(|text| text.contains(&addr))
    });

    // The confirmation is used up, so a copy from now cannot start at a third address.
    let _third = move_to_new_port(node);
    assert_contains(&start_unconfirmed(node), &format!("from {addr} to"));
}

#[test]
#[ignore = "slow: a variant of a confirmation"]
fn copy_from_before_the_cluster_grew_does_not_serve_at_a_new_address() {
    let (mut cluster, snapshot) = (start_cluster_of_one(), TempDir::new());
    cluster.nodes[0].kill9();
    copy_dir(&cluster.nodes[0].data_dir(), snapshot.path());
    cluster.add_node(&options());
    cluster.launch();

    let joins_itself = |addr| cluster.nodes[0].options.clone().arg("--join").arg(addr);
    let port = Port::claim();
    let addr = format!("127.0.0.1:{}", port.number());
    let variants = [
        cluster.nodes[0].options.clone().env("WK_CLUSTER_ADDR", &addr),
        joins_itself(&addr).env("WK_CLUSTER_ADDR", &addr),
    ];
    cluster.nodes[0].kill9();
    for options in variants {
        let mut copy = Server::new(options);
        copy_dir(snapshot.path(), &copy.data_dir());
        assert_contains(&start_unconfirmed(&mut copy), "may be an older copy");
    }
}

#[test]
#[ignore = "slow: a variant of a confirmation"]
fn pod_with_a_stable_name_and_directory_without_an_address_start_unattended() {
    let mut cluster = Cluster::with_node_list(1, &options());
    let name = cluster.peer_addr(0).replace("127.0.0.1", "localhost");
    let listen = cluster.peer_addr(0).replace("127.0.0.1", "127.0.0.2");
    let node = &mut cluster.nodes[0];
    node.options = node.options.clone().env("WK_CLUSTER_SERVERADDR", name);
    node.launch();
    let mut expected = ExpectedState::populate(node);
    node.options = node.options.clone().env("WK_CLUSTER_ADDR", listen);
    node.restart();

    // Version 0.1.0 stores no address.
    node.kill9();
    fs::remove_file(node.data_dir().join("ADDRESS")).unwrap();
    node.options = node.options.clone().env("WK_CLUSTER_SERVERADDR", "127.0.0.3:1");
    node.launch();
    expected.check(node);
}
