//! Tests marking a conversation as read on a JSON-RPC connection (wire-protocol 8.9).

use super::{backend, in_team, options, send};
use crate::subscriptions::call;
use serde_json::json;
use wukong_client::Login;
use wukong_tests::support::{JsonClient, Options, Server, jwt};

fn connect_bob(server: &Server) -> JsonClient {
    backend(server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    send(server, "ann", "hello");
    let login = Login { token: jwt::token("bob"), ..Login::new("bob") };
    JsonClient::connect(&server.ws(), &login).expect("login failed").0
}

#[test]
fn method_stores_the_receipt_and_reports_errors() {
    let server = Server::start(options());
    let mut bob = connect_bob(&server);
    let mut mark = |id, seq| call(&mut bob, "markRead", json!({"channelId": id, "channelType": 2, "messageSeq": seq}));
    assert_eq!(mark("team", 1), json!({"jsonrpc": "2.0", "id": 7, "result": null}));
    let receipts = backend(&server, "/channel/receipts", &in_team(json!({"message_seq": 1})));
    assert_eq!(receipts["readers"][0]["uid"], "bob");
    assert_eq!(mark("invented", 1)["error"]["code"], 5);
    assert!(mark("team", 0)["error"]["message"].as_str().unwrap().starts_with("message_seq is required"));
    assert_eq!(server.metric("reads_marked_total"), 1);
}

#[test]
fn method_needs_the_client_api() {
    let server = Server::start(Options::default().arg(jwt::FLAG));
    let params = json!({"channelId": "team", "channelType": 2, "messageSeq": 1});
    assert_eq!(call(&mut connect_bob(&server), "markRead", params)["error"]["code"], 20);
}
