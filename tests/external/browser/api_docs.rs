//! Browser test for the API viewer at `/docs`. The script is `web/tests/api-docs.mjs`.

use serde_json::json;
use wukong_tests::support::{Options, Server, browser};

#[test]
#[ignore = "needs Node.js and Chromium"]
fn viewer_works_offline_and_sends_a_message() {
    let secret = "manager-secret";
    let server = Server::start(Options::default().env("WK_MANAGERTOKEN", secret));
    browser::run("api-docs.mjs", &json!({"api": server.http(), "managerToken": secret}));
}
