//! Tests that only one of two processes with copies of one data directory takes part in the cluster.

use crate::corruption::copy_dir;
use wukong_tests::support::backup::{ExpectedState, options};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Options, Server};

/// Returns `options` with a node list that has `addrs` for the nodes 1, 2 and 3.
fn with_list(options: &Options, addrs: [&str; 3]) -> Options {
    options.clone().env("WK_CLUSTER_INITNODES", format!("1@{} 2@{} 3@{}", addrs[0], addrs[1], addrs[2]))
}

#[test]
fn clone_that_is_linked_to_the_lowest_node_remains() {
    let (mut cluster, port) = (Cluster::start(&options()), Port::claim());
    let mut expected = ExpectedState::populate(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Server::kill9);
    let (addrs, clone_addr) = ([0, 1, 2].map(|n| cluster.peer_addr(n)), format!("127.0.0.1:{}", port.number()));
    let clone_list = [addrs[0].as_str(), &addrs[1], &clone_addr];
    let mut clone = Server::new(with_list(&cluster.nodes[2].options, clone_list).env("WK_CLUSTER_ADDR", &clone_addr));
    copy_dir(&cluster.nodes[2].data_dir(), &clone.data_dir());

    // Node 1 dials the original, and node 2 the clone. The original cannot ask node 2, so it does not yield even if
    // node 2 is the first to start.
    let valid_options = [1, 2].map(|index| cluster.nodes[index].options.clone());
    cluster.nodes[1].options = with_list(&valid_options[0], clone_list);
    cluster.nodes[2].options = with_list(&valid_options[1], [&addrs[0], "127.0.0.1:1", &addrs[2]]);
    // No node is running yet that could keep either process from starting.
    clone.spawn().unwrap();
    cluster.nodes[2].spawn().unwrap();
    [&clone, &cluster.nodes[2]].iter().for_each(|node| node.wait_for_log("no link to node 1"));
    cluster.nodes[..2].iter_mut().for_each(|node| node.spawn().unwrap());
    clone.wait_for_log("restarting: node 1 is linked to another process of this node");
    clone.wait_for_failure("is already running");
    assert!(!clone.ready_file().exists(), "{}", clone.log_tail());

    for (node, options) in cluster.nodes[1..].iter_mut().zip(valid_options) {
        node.kill9();
        node.options = options;
    }
    cluster.launch();
    expected.check(&cluster.nodes[2]);
    assert!(cluster.nodes.iter().all(|node| node.metric("raft_alarms_total") == 0));
}

#[test]
fn copy_of_a_cluster_of_one_exits_while_the_original_has_its_address() {
    let mut cluster = Cluster::with_node_list(1, &options()).launched();
    let mut copy = Server::new(cluster.nodes[0].options.clone().env("WK_CLUSTER_ADDR", "127.0.0.1:0"));
    cluster.nodes[0].kill9();
    copy_dir(&cluster.nodes[0].data_dir(), &copy.data_dir());
    cluster.launch();
    copy.spawn().unwrap();
    copy.wait_for_failure("is already running");
}
