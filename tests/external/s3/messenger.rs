//! Uses the chat page as a whole messenger, in a browser. The script is `web/tests/messenger.mjs`.

use super::minio::Minio;
use crate::programs::addr;
use serde_json::{Value, json};
use wukong_tests::support::pages::{CHAT_FEATURES, with_demo};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Server, browser, jwt};

#[test]
#[ignore = "needs Node.js, Chromium and MinIO"]
fn group_with_photos_and_notifications_survives_a_node_failure() {
    let (minio, push_service, client_api) = (Minio::start(None), Port::claim(), Port::claim());
    let options = minio
        .file_options(with_demo(), &format!("http://{}", addr(&client_api)))
        .arg(jwt::FLAG)
        .arg(CHAT_FEATURES)
        .arg("--client-api-reactions=👍")
        .arg("--hint-commands")
        .arg("--manager-on")
        .arg("--manager-addr=127.0.0.1:0")
        .arg("--web-push-contact=mailto:ops@example.com")
        .arg(format!("--web-push-hosts=http://{}", addr(&push_service)))
        .arg("--notification-delay=1s");
    let mut cluster = Cluster::with_node_list(3, &options);
    // The first node serves the links.
    cluster.nodes[0].options.args.push(format!("--client-api={}", addr(&client_api)).into());
    cluster.launch();
    cluster.operator(2).lead_all_slots();
    let nodes: Value = cluster.nodes.iter().map(Server::ready_info).collect();
    let params = json!({
        "nodes": nodes,
        "tokens": {"ann": jwt::token("ann"), "bob": jwt::token("bob"), "cat": jwt::token("cat")},
        "bucket": format!("http://{}", minio.addr()),
        "pushPort": push_service.number(),
    });
    browser::run("messenger.mjs", &params);
    assert!(!cluster.nodes[2].wait_exit().success(), "the script must have killed the node");
}
