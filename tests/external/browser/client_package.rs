//! Tests the TypeScript package in `web/client` with the published SDKs. The script is `web/tests/client.mjs`.

use crate::programs::addr;
use serde_json::json;
use wukong_tests::support::pages::CHAT_FEATURES;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Options, Server, browser, jwt};

/// `sdk` is the name of a package in `web/package.json`.
fn run_with(sdk: &str) {
    let client_api = Port::claim();
    let options = Options::default().arg(jwt::FLAG).arg(format!("{CHAT_FEATURES},account"));
    let options =
        options.arg("--web-push-contact=mailto:a@example.com").arg("--gorush-url=http://127.0.0.1:1/api/push");
    let server = Server::start(options.arg(format!("--client-api={}", addr(&client_api))));
    let params = json!({
        "sdk": sdk,
        "secret": jwt::SECRET,
        "api": server.http(),
        "apiUrl": format!("http://{}", addr(&client_api)),
        "wsUrl": format!("ws://{}", addr(&server.ports().ws)),
    });
    browser::run("client.mjs", &params);
}

#[test]
#[ignore = "needs Node.js"]
fn package_works_around_the_faults_of_wukongimjssdk_1_3_5() {
    run_with("wukongimjssdk");
}

#[test]
#[ignore = "needs Node.js"]
fn package_works_around_the_faults_of_wukongimjssdk_1_4_0_beta_2() {
    run_with("wukongimjssdk-1.4");
}
