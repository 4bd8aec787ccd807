//! Calls the HTTP API from Node.js, whose `JSON.parse` rounds integers above 2^53.

use std::process::Command;
use wukong_tests::support::process::require;
use wukong_tests::support::{Options, Server};

#[test]
#[ignore = "needs Node.js"]
fn node_backend_deletes_exactly_the_messages_of_its_ids() {
    require(&["node", "--version"], "install Node.js 18 or newer");
    let server = Server::start(Options::default());
    let output = Command::new("node")
        .args(["--input-type=module", "--eval", include_str!("delete-by-id.mjs")])
        .envs([("API", server.http()), ("TCP", server.tcp())])
        .output()
        .expect("failed to run node");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
