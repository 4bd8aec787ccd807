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

fn corrupt_sign_outs(server: &Server) {
    fs::write(server.data_dir().join("CONSOLE"), "corrupt").unwrap();
}

#[test]
fn session_and_sign_out_apply_at_every_node_including_one_that_was_down() {
    let mut cluster = Cluster::start(&with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let [active, ended] = [(); 2].map(|()| new_session(&cluster.nodes[0], "rita", "reads"));
    assert!(cluster.nodes.iter().all(|node| status(node, &ended) == 200));
    cluster.nodes[2].kill9();
    assert_eq!(request_status(&cluster.nodes[1], &ended, "POST", "/manager/logout"), 200);
    // Afterward, only the second node knows the sign-out.
    cluster.nodes[0].kill9();
    corrupt_sign_outs(&cluster.nodes[0]);
    cluster.launch();
    for node in &cluster.nodes {
        assert_eq!([&active, &ended].map(|session| status(node, session)), [200, 401]);
    }

    cluster.nodes[1].kill9();
    assert_eq!(status(&cluster.nodes[2], &ended), 401, "a node that lost its list must not confirm the session");
    cluster.nodes[0].kill9();
    let isolated_node = &cluster.nodes[2];
    assert_eq!(status(isolated_node, &ended), 503);
    wait_until("a login at the isolated node to work", || {
        status(isolated_node, &new_session(isolated_node, "rita", "reads")) == 200
    });
    let isolated = new_session(isolated_node, "rita", "reads");
    assert_eq!(request_status(isolated_node, &isolated, "POST", "/manager/logout"), 503, "one node is not a majority");
    assert_eq!(status(isolated_node, &isolated), 401);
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

    // The first two sessions end with the only store that could know of their sign-outs.
    let later = new_session(&cluster.nodes[0], "rita", "reads");
    remove_first_node(&mut cluster);
    wait_until("all nodes to learn of the removal", || cluster.nodes.iter().all(|node| status(node, &active) == 401));
    for node in &cluster.nodes {
        assert_eq!([&ended, &later].map(|session| status(node, session)), [401, 200]);
    }
}

#[test]
fn losing_the_list_of_sign_outs_ends_all_sessions() {
    let mut server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_JWT_SECRET", "fixed"));
    let remove: fn(&Server) = |server| fs::remove_file(server.data_dir().join("CONSOLE")).unwrap();
    for lose in [corrupt_sign_outs, remove] {
        let session = new_session(&server, "rita", "reads");
        assert_eq!(status(&server, &session), 200);
        assert_eq!(request_status(&server, &session, "POST", "/manager/logout"), 200);
        lose(&server);
        server.restart();
        assert_eq!(status(&server, &session), 401);
    }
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
