//! Tests the defaults that feature level 2 has changed, and that older data keeps the earlier ones
//! (docs/operations/upgrading.md, "Changed defaults").

use crate::upgrade::{Version, cluster_command, install};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login, ReasonCode};
use wukong_tests::support::backup::assert_contains;
use wukong_tests::support::{Cluster, Options, Server, jwt, wait_until};

const KEPT_VISITORS: &str = "access.anonymousVisitors is not set and keeps its earlier default";
pub const KEPT_API: &str = "allowUnauthenticatedApi is not set and keeps its earlier default";
pub const PUBLIC_API: &str = "--test-public-api";
const API_ERROR: &str = "anyone who can reach the HTTP API could bypass JWT login";

fn token_auth() -> Options {
    Options::default().arg("--token-auth").env("WK_SHARDS", "1")
}

fn admits_anonymous_visitor(node: &Server) -> bool {
    match Connection::connect(&node.tcp(), &Login::new("anyone___vstr")) {
        Ok(_) => true,
        Err(ConnectError::Refused(ReasonCode::AUTH_FAIL)) => false,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn anonymous_visitors_need_a_setting_and_have_limits() {
    let mut node = Server::start(token_auth());
    assert!(!admits_anonymous_visitor(&node));
    node.restart();
    assert!(!admits_anonymous_visitor(&node));
    node.options = token_auth().arg("--anonymous-visitors").arg("--anonymous-conns-per-address=1");
    node.restart();
    let _first = Connection::connect(&node.tcp(), &Login::new("1___vstr")).unwrap();
    let second = Connection::connect(&node.tcp(), &Login::new("2___vstr"));
    assert!(matches!(second, Err(ConnectError::Refused(ReasonCode::RATE_LIMIT))));
    assert!(!node.log().contains(KEPT_VISITORS));
}

#[test]
fn standalone_data_keeps_earlier_defaults_until_its_upgrade() {
    let mut node = Server::new(token_auth());
    for version in [Version::Previous, Version::Current] {
        install(&mut node, version);
        node.launch();
        assert!(admits_anonymous_visitor(&node));
    }
    node.wait_for_log(KEPT_VISITORS);
    assert_contains(&cluster_command(&node, "upgrade", 0), KEPT_VISITORS);
    node.restart();
    assert!(!admits_anonymous_visitor(&node));
}

#[test]
fn cluster_keeps_stored_settings_until_a_revision_after_its_upgrade() {
    let mut cluster = Cluster::with_node_list(3, &token_auth());
    cluster.nodes.iter_mut().for_each(|node| install(node, Version::Previous));
    cluster.launch();
    // The new chart and the new Compose files add this variable, and a rollback of the image leaves it.
    let packaged = token_auth().env("WK_ACCESS_STRICTBYDEFAULT", "true");
    cluster.nodes.iter_mut().for_each(|node| node.options.env.extend(packaged.env.clone()));
    for version in [Version::Current, Version::Previous, Version::Current] {
        install(&mut cluster.nodes[0], version);
        cluster.launch();
    }
    cluster.nodes[1..].iter_mut().for_each(|node| install(node, Version::Current));
    cluster.launch();
    assert_contains(&cluster_command(&cluster.nodes[0], "upgrade", 0), "access.strict is not set");

    // Without running peers, only the data directory has the stored settings. An empty node has only its peers.
    cluster.nodes.iter_mut().for_each(Server::kill9);
    cluster.launch();
    let added = cluster.add_node(&packaged);
    cluster.launch();
    cluster.nodes[added].wait_for_log(KEPT_VISITORS);
    assert!(admits_anonymous_visitor(&cluster.nodes[added]));

    for node in &mut cluster.nodes {
        node.kill9();
        node.options.args.push("--settings-revision=1".into());
    }
    cluster.launch();
    wait_until("the new defaults to be stored", || {
        cluster.status(0)["cluster_slot"]["stored"]["settings"]["access.strict"] == "true"
    });
    assert!(!admits_anonymous_visitor(&cluster.nodes[0]));
}

#[test]
fn jwt_login_with_an_unauthenticated_api_needs_a_setting() {
    let mut node = Server::new(Options::default().arg(jwt::FLAG).arg("--http-addr=192.0.2.1:0"));
    node.spawn().unwrap();
    assert_eq!(node.wait_exit().code(), Some(2));
    assert_contains(&node.log(), API_ERROR);
    // With the setting, the server gets as far as binding the address, which this host does not have.
    node.options.args.push("--allow-unauthenticated-api".into());
    node.spawn().unwrap();
    node.wait_for_failure("Choose another with --http-addr");

    let mut cluster = Cluster::start(&Options::default().arg(jwt::FLAG).env("WK_SHARDS", "1"));
    let added = cluster.add_node(&Options::default().arg(jwt::FLAG).arg(PUBLIC_API));
    cluster.nodes[added].spawn().unwrap();
    cluster.nodes[added].wait_for_failure(API_ERROR);
}

#[test]
fn unauthenticated_api_of_earlier_data_starts_and_blocks_the_upgrade() {
    let mut cluster = Cluster::with_node_list(3, &Options::default().arg(jwt::FLAG).env("WK_SHARDS", "1"));
    cluster.nodes.iter_mut().for_each(|node| install(node, Version::Previous));
    cluster.launch();
    cluster.nodes.iter_mut().for_each(|node| install(node, Version::Current));
    cluster.nodes[2].options.args.push(PUBLIC_API.into());
    cluster.launch();
    cluster.nodes[2].wait_for_log(KEPT_API);
    assert_contains(&cluster_command(&cluster.nodes[0], "upgrade", 1), "Node 3 would not start again");
    cluster.nodes[2].options.args.push("--allow-unauthenticated-api".into());
    install(&mut cluster.nodes[2], Version::Current);
    cluster.launch();
    cluster_command(&cluster.nodes[0], "upgrade", 0);
}
