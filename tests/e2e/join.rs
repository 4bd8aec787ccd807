//! Tests how real processes enter and leave a running cluster: joins, new addresses, retired stores, and a second
//! cluster that was bootstrapped by mistake.

use crate::cluster::run_cluster_command;
use std::fs;
use std::path::PathBuf;
use wukong_tests::support::backup::{ExpectedState, assert_contains, options, setup};
use wukong_tests::support::ports::Port;
use wukong_tests::support::resize::{run_cluster_ok, wait_for_size};
use wukong_tests::support::{Cluster, Server, wait_until};

fn start_with_data(cluster: Cluster) -> (Cluster, ExpectedState) {
    let cluster = cluster.launched();
    let expected = ExpectedState::populate(&cluster.nodes[0]);
    (cluster, expected)
}

fn spawn(server: &mut Server) {
    server.spawn().expect("failed to spawn the server");
}

/// Starts `server` and asserts that it exits with an error that contains `text`.
#[track_caller]
fn assert_start_fails(server: &mut Server, text: &str) {
    spawn(server);
    server.wait_for_failure(text);
}

/// Kills `server` and renames its data directory to `name`, so that the next start finds none. Returns the new path.
fn unmount(server: &mut Server, name: &str) -> PathBuf {
    server.kill9();
    let path = server.dir().join(name);
    fs::rename(server.data_dir(), &path).expect("failed to move the data directory");
    path
}

/// Waits until the node at index `observer` has no link to the node at index `stopped`.
fn wait_until_unlinked(cluster: &Cluster, observer: usize, stopped: usize) {
    let metric = format!("peer_link_up{{node=\"{}\"}}", stopped + 1);
    wait_until("the link to close", || cluster.nodes[observer].metric(&metric) == 0);
}

/// Kills the node at index `victim`, and checks that the node at index `reader` still serves all data.
fn check_after_crash(cluster: &mut Cluster, expected: &mut ExpectedState, victim: usize, reader: usize) {
    cluster.nodes[victim].kill9();
    wait_until_unlinked(cluster, reader, victim);
    wait_until("new leaders", || cluster.nodes[reader].metric("cluster_slots_leaderless") == 0);
    expected.check(&cluster.nodes[reader]);
}

#[test]
#[ignore = "slow: a variant of a join"]
fn standalone_node_with_secret_grows_to_three() {
    let mut standalone = Server::start(options().arg("--node-id=1"));
    let mut expected = ExpectedState::populate(&standalone);
    // The first node has a secret and names no other node, as in upstream's configuration.
    let mut cluster = Cluster::new(1, |_, _| options());
    fs::rename(unmount(&mut standalone, "moved"), cluster.nodes[0].data_dir()).expect("failed to move the directory");
    spawn(&mut cluster.nodes[0]);
    cluster.nodes[0].wait_for_log("waiting for confirmation");
    cluster.nodes[0].init();
    cluster.launch();
    expected.check(&cluster.nodes[0]);

    cluster.add_node(&options());
    cluster.launch();
    expected.check(&cluster.nodes[1]);
    cluster.nodes[1].kill9();
    wait_until_unlinked(&cluster, 0, 1);
    assert_eq!(cluster.nodes[0].api().get("/readyz").status, 200, "node 2 has no replica, so it must not count");

    cluster.add_node(&options());
    cluster.launch();
    wait_for_size(&cluster.nodes[0], 3);
    check_after_crash(&mut cluster, &mut expected, 0, 2);
}

#[test]
#[ignore = "slow: a variant of a join"]
fn join_is_checked_first_and_takes_restore_history() {
    let (repository, mut expected, server) = setup();
    repository.back_up(&server);
    drop(server);
    let mut cluster = Cluster::with_node_list(1, &options());
    repository.run_ok("restore --seq-skip 1000", Some(&cluster.nodes[0].data_dir()));
    cluster.launch();
    let index = cluster.add_node(&options());
    let (joiner, closed_port) = (&mut cluster.nodes[index], Port::claim());
    let valid_options = joiner.options.clone();

    repository.run_ok("restore --seq-skip 1000", Some(&joiner.data_dir()));
    assert_start_fails(joiner, "cannot join the running cluster of node 1");
    joiner.wipe();
    joiner.options = valid_options.clone().arg("--search");
    assert_start_fails(joiner, "search.on must be equal");
    joiner.options = valid_options.clone().arg(format!("--peer-addr=127.0.0.1:{}", closed_port.number()));
    spawn(joiner);
    joiner.wait_for_log("node 1 cannot reach this node");
    assert_eq!(["/healthz", "/readyz"].map(|path| joiner.api().get(path).status), [200, 503]);
    joiner.kill9();
    joiner.options = valid_options;
    assert_eq!(cluster.status(0)["nodes"].as_array().map(Vec::len), Some(1), "the cluster must have stored nothing");

    cluster.launch();
    let epochs = Vec::from_iter(cluster.nodes.iter().map(|node| node.metric("restore_epoch")));
    assert!(epochs[0] > 0 && epochs[0] == epochs[1], "{epochs:?}");
    expected.check(&cluster.nodes[index]);
}

#[test]
#[ignore = "slow: a variant of a join"]
fn unlisted_node_joins_through_list_and_its_new_address_propagates() {
    let list = |cluster: &Cluster| Vec::from_iter((0..3).map(|n| format!("{}@{}", n + 1, cluster.peer_addr(n))));
    let cluster = Cluster::new(4, |cluster, _| options().env("WK_CLUSTER_INITNODES", list(cluster).join(" ")));
    let (mut cluster, mut expected) = start_with_data(cluster);
    wait_for_size(&cluster.nodes[0], 4);

    // Node 4 dials no node, so the others can reach it only after it has told them where it is.
    let port = Port::claim();
    let (moved, addr) = (&mut cluster.nodes[3], format!("127.0.0.1:{}", port.number()));
    moved.options = moved.options.clone().env("WK_CLUSTER_ADDR", &addr).env("WK_CLUSTER_SERVERADDR", &addr);
    moved.restart();
    wait_until("node 1 to store the new address", || {
        fs::read_to_string(cluster.nodes[0].data_dir().join("IDENTITY")).is_ok_and(|text| text.contains(&addr))
    });

    // Node 3 misses its own removal, and the list still names it afterwards.
    cluster.nodes[2].kill9();
    run_cluster_ok(&cluster.nodes[0], "remove 3");
    wait_for_size(&cluster.nodes[0], 3);
    let mut removed = cluster.nodes.remove(2);
    assert_start_fails(&mut removed, "node 3 was removed from the cluster");
    cluster.nodes.iter_mut().for_each(Server::kill9);
    assert_start_fails(&mut removed, "node 3 was removed from the cluster");
    cluster.launch();
    expected.check(&cluster.nodes[2]);
}

#[test]
fn empty_node_waits_for_replace_and_old_copy_never_returns() {
    let (mut cluster, mut expected) = start_with_data(Cluster::with_node_list(3, &options()));
    let old_copy = unmount(&mut cluster.nodes[0], "old");
    spawn(&mut cluster.nodes[0]);
    cluster.nodes[0].wait_for_log("If the directory is lost, run `wukongim cluster replace 1 --store ");
    let readiness = cluster.nodes[0].api().get("/readyz");
    assert!(readiness.status == 503 && readiness.body.contains("waiting to join"), "{readiness:?}");
    wait_until("the remedy in the status", || {
        cluster.status(1)["nodes"][0]["error"].to_string().contains("wukongim cluster replace 1 --store ")
    });
    let (_, advice) = run_cluster_command(&cluster.nodes[0], "replace 1");
    assert!(advice.trim_end().ends_with("Use --http to run it on another member."), "{advice}");
    wait_until("the replacement", || run_cluster_command(&cluster.nodes[1], "replace 1").0 == Some(0));
    cluster.launch();

    let node = &mut cluster.nodes[0];
    let current = unmount(node, "current");
    fs::rename(old_copy, node.data_dir()).expect("failed to move the directory");
    assert_start_fails(node, "this data directory of node 1 was replaced");
    node.wipe();
    fs::rename(current, node.data_dir()).expect("failed to move the directory");
    cluster.launch();
    check_after_crash(&mut cluster, &mut expected, 1, 0);
}

#[test]
#[ignore = "slow: a variant of a node replacement"]
fn empty_bootstrap_node_replaces_its_store_automatically() {
    let cluster = Cluster::with_join(3, &options().arg("--auto-replace-after=1s"));
    let (mut cluster, mut expected) = start_with_data(cluster);
    let cluster_id = cluster.status(0)["cluster_id"].clone();
    cluster.nodes[0].wipe();
    cluster.launch();
    assert_eq!(cluster.status(0)["cluster_id"], cluster_id);
    check_after_crash(&mut cluster, &mut expected, 1, 0);
}

#[test]
fn repaired_node_archives_its_data_and_returns_in_same_process() {
    let (mut cluster, mut expected) = start_with_data(Cluster::with_node_list(3, &options()));
    let old_store = cluster.status(0)["nodes"][1]["store_id"].as_str().expect("missing store id").to_owned();
    run_cluster_ok(&cluster.nodes[0], "repair 2");
    cluster.nodes[1].wait_for_log("this node has joined the cluster");
    wait_for_size(&cluster.nodes[0], 3);
    assert!(cluster.nodes[1].is_running());
    assert!(cluster.nodes[1].data_dir().join(format!("retired-{old_store}/db")).exists());
    check_after_crash(&mut cluster, &mut expected, 0, 1);
}

#[test]
#[ignore = "slow: a variant of a node replacement"]
fn node_acts_on_retirement_that_it_cannot_store() {
    let (mut cluster, mut expected) = start_with_data(Cluster::with_node_list(3, &options()));
    // A directory in place of the temporary file makes each write of the identity fail.
    let obstacle = cluster.nodes[1].data_dir().join("IDENTITY.copy.tmp");
    fs::create_dir(&obstacle).expect("failed to create the directory");
    run_cluster_ok(&cluster.nodes[0], "repair 2");
    cluster.nodes[1].wait_for_log("restarting: ");
    cluster.nodes[1].wait_for_failure("IDENTITY.copy");

    fs::remove_dir(obstacle).expect("failed to remove the directory");
    cluster.launch();
    assert_contains(&cluster.nodes[1].log(), "this node has joined the cluster");
    wait_for_size(&cluster.nodes[0], 3);
    expected.check(&cluster.nodes[1]);
}

#[test]
fn second_cluster_stops_and_real_one_keeps_serving() {
    let (mut cluster, mut expected) = start_with_data(Cluster::with_join(3, &options()));
    assert_contains(&cluster.status(1)["warnings"].to_string(), "node 1 names no peers");
    cluster.nodes.iter_mut().for_each(Server::kill9);
    let first = &mut cluster.nodes[0];
    let original = unmount(first, "original");
    first.options.args.retain(|arg| arg != "--nodes=3");
    first.init();
    first.launch();
    cluster.nodes[1..].iter_mut().for_each(spawn);
    cluster.nodes[0].wait_for_failure("bootstrapped a second cluster");
    assert_contains(&cluster.nodes[0].log(), "wukongim cluster replace 1");
    assert!(cluster.nodes[1..].iter_mut().all(Server::is_running));

    // The node must not serve the second cluster again, even if no other node can tell it so.
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    assert_start_fails(&mut cluster.nodes[0], "SECOND_CLUSTER");
    cluster.nodes[0].wipe();
    fs::rename(original, cluster.nodes[0].data_dir()).expect("failed to move the directory");
    cluster.launch();
    expected.check(&cluster.nodes[0]);
}

#[test]
#[ignore = "slow: a variant of a join"]
fn cluster_of_one_does_not_start_with_join_to_another_cluster() {
    let mut cluster = Cluster::new(2, |_, _| options());
    cluster.nodes.iter().for_each(Server::init);
    cluster.nodes.iter_mut().for_each(Server::launch);
    let mut node = cluster.nodes.remove(1);
    let original_options = node.options.clone();
    let join_options = original_options.clone().arg("--join").arg(cluster.peer_addr(0));
    node.kill9();
    node.options = join_options.clone();
    assert_start_fails(&mut node, "already belongs to a separate cluster");

    // The failed start has not marked the directory, and the node does not serve while its peer is unreachable.
    node.options = original_options;
    node.launch();
    node.kill9();
    cluster.nodes[0].kill9();
    node.options = join_options;
    spawn(&mut node);
    node.wait_for_log("which may have newer data than this node");
}

#[test]
#[ignore = "slow: a variant of a cluster restore"]
fn restored_cluster_only_warns_of_join_to_old_cluster() {
    let (repository, _, server) = setup();
    repository.back_up(&server);
    drop(server);
    let mut cluster = Cluster::new(2, |_, _| options());
    repository.run_ok("restore --seq-skip 1000", Some(&cluster.nodes[1].data_dir()));
    cluster.nodes.iter().for_each(Server::init);
    cluster.nodes.iter_mut().for_each(Server::launch);
    let mut restored = cluster.nodes.remove(1);
    restored.options = restored.options.clone().arg("--join").arg(cluster.peer_addr(0));
    restored.restart();
    restored.wait_for_log("already belongs to a separate cluster");
}

#[test]
#[ignore = "slow: a variant of a join"]
fn node_that_never_joined_accepts_another_id() {
    let mut cluster = Cluster::with_node_list(2, &options()).launched();
    let index = cluster.add_node(&options());
    let joiner = &mut cluster.nodes[index];
    let valid_options = joiner.options.clone();
    joiner.options = valid_options.clone().env("WK_CLUSTER_NODEID", "2");
    spawn(joiner);
    joiner.wait_for_log("Give this node its own --node-id");
    joiner.kill9();
    joiner.options = valid_options;
    cluster.launch();
    wait_for_size(&cluster.nodes[0], 3);
}

#[test]
fn member_reports_an_empty_node_and_the_remedy() {
    let mut cluster = Cluster::with_node_list(3, &options()).launched();
    cluster.nodes[2].wipe();
    spawn(&mut cluster.nodes[2]);
    cluster.nodes[0].wait_for_log("waits to join");
    // The status shows the same reason only until the two nodes have exchanged their infos.
    wait_until("the status to report the empty directory", || {
        let status = run_cluster_command(&cluster.nodes[0], "status").1;
        status.contains("running with an empty data directory") && status.contains("cluster replace 3")
    });
}

#[test]
fn unreadable_directory_of_member_names_replace_procedure() {
    let mut cluster = Cluster::with_node_list(2, &options()).launched();
    let node = &mut cluster.nodes[1];
    node.kill9();
    for name in ["IDENTITY", "IDENTITY.copy"] {
        fs::write(node.data_dir().join(name), "garbage").expect("failed to write the file");
    }
    assert_start_fails(node, "wukongim cluster replace 2");
}
