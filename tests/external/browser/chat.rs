//! Browser tests for the chat page. Each test starts servers and runs one of the scripts `web/tests/chat*.mjs`.

use serde_json::json;
use wukong_tests::support::pages::{CHAT_FEATURES, demo_addr, with_demo};
use wukong_tests::support::tls::self_signed;
use wukong_tests::support::{Cluster, Server, TempDir, browser, jwt};

const REACTIONS: &str = "--client-api-reactions=👍,❤️,😂,😮,😢,🎉";

fn page_url(server: &Server) -> String {
    format!("http://{}/", demo_addr(server).expect("the chat page is enabled"))
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn users_chat_on_one_node() {
    let server = Server::start(with_demo().arg("--read-receipts").arg(REACTIONS));
    server.wait_for_log(&format!("\n    {}\n", page_url(&server)));
    browser::run("chat.mjs", &json!({"pages": [page_url(&server)], "api": server.http()}));
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn users_manage_a_group_without_a_backend() {
    let server = Server::start(with_demo().arg(CHAT_FEATURES).arg("--search").arg("--read-receipts").arg(REACTIONS));
    browser::run("chat-groups.mjs", &json!({"pages": [page_url(&server)], "api": server.http()}));
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn users_chat_across_three_nodes() {
    let cluster = Cluster::start(&with_demo().arg("--read-receipts").arg(REACTIONS));
    let pages: Vec<String> = cluster.nodes.iter().map(page_url).collect();
    browser::run("chat.mjs", &json!({"pages": pages, "api": cluster.nodes[2].http()}));
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn page_works_over_tls_and_does_not_bypass_tokens() {
    let (secret, dir) = ("manager-secret", TempDir::new());
    self_signed(dir.path());
    let options = with_demo()
        .arg(jwt::FLAG)
        .env("WK_MANAGERTOKEN", secret)
        .env("WK_WSSADDR", "127.0.0.1:0")
        .env("WK_TLS_HTTPS", "client,demo")
        .env("WK_WSSCONFIG_CERTFILE", dir.path().join("cert.pem"))
        .env("WK_WSSCONFIG_KEYFILE", dir.path().join("key.pem"));
    let server = Server::start(options);
    let page = page_url(&server).replace("http://127.0.0.1", "https://localhost");
    let jwts = json!({"valid": jwt::token("小明:1"), "expired": jwt::expired_token("小明:1")});
    let params = json!({"pages": [page], "api": server.http(), "managerToken": secret, "jwts": jwts});
    browser::run("chat-tokens.mjs", &params);
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn two_users_see_edits_recalls_and_receipts_across_nodes_and_reloads() {
    let cluster = Cluster::start(&with_demo().arg("--read-receipts").arg(REACTIONS));
    // A leader change can drop a hint. The cluster does not rebalance the slots that an operator has transferred.
    cluster.operator(2).lead_all_slots();
    let pages: Vec<String> = cluster.nodes.iter().map(page_url).collect();
    browser::run("chat-updates.mjs", &json!({"pages": pages, "api": cluster.nodes[2].http()}));
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn device_that_was_offline_during_a_node_failure_shows_what_a_fresh_login_shows() {
    let mut cluster = Cluster::start(&with_demo().arg("--read-receipts"));
    cluster.operator(2).lead_all_slots();
    let pages: Vec<String> = cluster.nodes.iter().map(page_url).collect();
    let params = json!({"pages": pages, "api": cluster.nodes[0].http(), "leaderPid": cluster.nodes[2].pid()});
    browser::run("chat-devices.mjs", &params);
    assert!(!cluster.nodes[2].wait_exit().success(), "the script must have killed the node");
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn page_explains_a_disabled_client_api() {
    let without_api = Server::start(with_demo().env("WK_MANAGERTOKEN", "manager-secret"));
    browser::run("chat-unavailable.mjs", &json!({"pages": [page_url(&without_api)], "api": without_api.http()}));
}
