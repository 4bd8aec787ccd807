//! Tests that console sessions and sign-outs apply at every node.

use super::access::{ACCOUNTS, new_session, request_status};
use std::fs;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::hooks::cluster::remove_first_node;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::{Cluster, Server, wait_until};

fn status(server: &Server, session: &str) -> u16 {
    request_status(server, session, "GET", "/manager/session")
}

#[test]
fn session_and_sign_out_apply_at_every_node_including_one_that_was_down() {
    let mut cluster = Cluster::start(&with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let [active, ended] = [(); 2].map(|()| new_session(&cluster.nodes[0], "rita", "reads"));
    assert!(cluster.nodes.iter().all(|node| status(node, &ended) == 200));
    cluster.nodes[2].kill9();
    assert_eq!(request_status(&cluster.nodes[1], &ended, "POST", "/manager/logout"), 200);
    cluster.nodes[0].kill9();
    cluster.launch();
    for node in &cluster.nodes {
        assert_eq!([&active, &ended].map(|session| status(node, session)), [200, 401]);
    }

    cluster.nodes[1].kill9();
    cluster.nodes[0].kill9();
    let isolated_node = &cluster.nodes[2];
    wait_until("the session check to fail", || status(isolated_node, &active) == 503);
    let isolated = new_session(isolated_node, "rita", "reads");
    assert_eq!(request_status(isolated_node, &isolated, "GET", "/cluster/status"), 200);
    assert_eq!(request_status(isolated_node, &isolated, "POST", "/manager/logout"), 503, "one node is not a majority");
    assert_eq!(status(isolated_node, &isolated), 503);
}

#[test]
#[ignore = "slow: moves all slots twice"]
fn sessions_and_sign_outs_apply_at_nodes_that_join_later() {
    let options = with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_SHARDS", "1");
    let mut cluster = Cluster::with_node_list(1, &options).launched();
    let [active, ended] = [(); 2].map(|()| new_session(&cluster.nodes[0], "rita", "reads"));
    assert_eq!(request_status(&cluster.nodes[0], &ended, "POST", "/manager/logout"), 200);
    for _ in 0..3 {
        cluster.add_node(&options);
    }
    cluster.launch();
    for node in &cluster.nodes {
        assert_eq!([&active, &ended].map(|session| status(node, session)), [200, 401]);
    }

    remove_first_node(&mut cluster);
    for node in &cluster.nodes {
        assert_eq!([&active, &ended].map(|session| status(node, session)), [200, 401]);
    }
}

#[test]
fn sign_out_outlasts_the_console_file_and_sessions_end_with_the_data() {
    let mut server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_JWT_SECRET", "fixed"));
    let [active, ended] = [(); 2].map(|()| new_session(&server, "rita", "reads"));
    assert_eq!(request_status(&server, &ended, "POST", "/manager/logout"), 200);
    fs::write(server.data_dir().join("CONSOLE"), "corrupt").unwrap();
    server.restart();
    assert_eq!([&active, &ended].map(|session| status(&server, session)), [200, 401]);
    assert_eq!(status(&Server::start(server.options.clone()), &ended), 401, "other data lacks the sign-out");
}

#[test]
fn session_is_valid_while_its_secret_is_accepted() {
    let mut server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_JWT_SECRET", "old"));
    let old = new_session(&server, "rita", "reads");
    server.options = server.options.clone().env("WK_JWT_SECRET", "new").env("WK_JWT_ACCEPTEDSECRET", "old");
    server.restart();
    let new = new_session(&server, "rita", "reads");
    assert_eq!([&old, &new].map(|session| status(&server, session)), [200, 200]);
    server.options = server.options.clone().env("WK_JWT_ACCEPTEDSECRET", "");
    server.restart();
    assert_eq!([&old, &new].map(|session| status(&server, session)), [401, 200]);
}

#[test]
fn session_is_valid_at_every_node_while_cluster_secret_is_replaced() {
    let new_secret = "the next secret of this test";
    let options = with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_CLUSTER_ACCEPTEDSECRET", new_secret);
    let mut cluster = Cluster::start(&options);
    let node = &mut cluster.nodes[0];
    node.kill9();
    node.options = node.options.clone().env("WK_CLUSTER_SECRET", new_secret).env("WK_CLUSTER_ACCEPTEDSECRET", SECRET);
    cluster.launch();
    for session in [0, 1].map(|index| new_session(&cluster.nodes[index], "rita", "reads")) {
        assert!(cluster.nodes.iter().all(|node| status(node, &session) == 200));
    }
}
