//! Tests the routes for a user's devices, export and account deletion, including their authorization.

use super::notifications::UNREACHABLE_GORUSH;
use super::{backend, basic, bearer, call, call_as, client_addr, in_team, options, outcome, payload, send};
use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{Login, UserApi};
use wukong_tests::support::hooks::cluster::kill_third;
use wukong_tests::support::{Cluster, Options, Server, jwt, openapi, wait_until};

pub const ROUTES: [&str; 4] = ["/account/devices", "/account/devices/end", "/account/export", "/account/delete"];

const OK: &str = "200";

fn account_options(features: &str) -> Options {
    options().arg(format!("--client-api-features={features}")).arg(UNREACHABLE_GORUSH)
}

/// Returns a JWT of Ann that was issued `age` seconds ago.
fn token_of_age(age: u64) -> String {
    jwt::sign(&json!({"sub": "ann", "iat": jwt::now() - age, "exp": jwt::now() + 3600}), jwt::SECRET)
}

fn user_api(server: &Server, uid: &str, token: &str) -> UserApi {
    UserApi::new(&client_addr(server), &Login { token: token.into(), ..Login::new(uid) })
}

#[tokio::main(flavor = "current_thread")]
async fn block_on<T>(future: impl Future<Output = T>) -> T {
    future.await
}

fn register(server: &Server, authorization: &str, device: &str) -> String {
    let body = json!({"device_id": device, "platform": "ios", "token": format!("secret-{device}")});
    outcome(&call(server, authorization, "/notifications/register", &body))
}

fn device_ids(server: &Server) -> Vec<String> {
    let response = backend(server, "/account/devices", &json!({"uid": "ann"}));
    response["devices"].as_array().unwrap().iter().map(|device| device["device_id"].as_str().unwrap().into()).collect()
}

fn send_direct(server: &Server, from: &str, to: &str, text: &str) {
    let message = json!({"from_uid": from, "channel_id": to, "channel_type": 1, "payload": payload(text)});
    backend(server, "/message/send", &message);
}

#[test]
fn routes_need_the_feature_and_act_only_on_the_caller() {
    let [closed, open] = ["pins", "account"].map(|features| Server::start(account_options(features)));
    assert_eq!(register(&open, &bearer(&jwt::token("ann")), "phone"), OK);
    let body = json!({"device_id": "phone", "confirm_uid": "ann"});
    for (path, expected) in ROUTES.into_iter().zip([OK, "404 device_not_found", OK, "403 account_deletion_disabled"]) {
        assert_eq!(outcome(&call_as(&closed, "ann", path, &body)), "403 feature_disabled", "{path}");
        assert_eq!(outcome(&call(&open, "", path, &body)), "401 token_missing", "{path}");
        assert_eq!(outcome(&call_as(&open, "eve", path, &json!({"uid": "ann"}))), "403 uid_mismatch", "{path}");
        let response = call_as(&open, "eve", path, &body);
        assert_eq!(outcome(&response), expected, "{path}");
        assert!(!response.body.contains("\"phone\""), "{path}: {}", response.body);
    }
    assert_eq!(outcome(&call_as(&open, "ann", "/account/delete", &body)), "403 account_deletion_disabled");
    for body in [json!({}), json!({"device_id": "phone", "all": true})] {
        assert_eq!(outcome(&call_as(&open, "ann", "/account/devices/end", &body)), "400 invalid_request");
    }
    assert_eq!(device_ids(&open), ["phone"]);
}

#[test]
fn owner_ends_the_device_of_a_thief() {
    let server = Server::start(account_options("account"));
    let [stolen, own] = [20, 10].map(token_of_age);
    let _connections = [(&stolen, "thief"), (&own, "phone")].map(|(token, device)| {
        assert_eq!(register(&server, &bearer(token), device), OK);
        let login = Login { token: token.clone(), device_id: device.into(), ..Login::new("ann") };
        Connection::connect(&server.tcp(), &login).unwrap()
    });
    let response = call(&server, &bearer(&own), "/account/devices", &json!({}));
    assert_eq!(openapi::contradictions("POST", "/account/devices", &response), [""; 0]);
    assert!(!response.body.contains("secret"), "{}", response.body);

    let api = user_api(&server, "ann", &own);
    let thief = block_on(api.devices()).unwrap().remove(1);
    let push = thief.push.unwrap();
    assert_eq!((thief.device_id.as_str(), push.platform.as_str()), ("thief", "ios"));
    assert_eq!(Vec::from_iter(thief.connections.iter().map(|c| c.token_issued_at_ms)), [push.token_issued_at_ms]);
    block_on(user_api(&server, "ann", &own).end_device("thief", push.token_issued_at_ms)).unwrap();
    assert_eq!(device_ids(&server), ["phone"]);
    assert_eq!(register(&server, &bearer(&stolen), "thief"), "401 token_revoked");
    assert!(jwt::log_in(&server, "ann", &stolen).is_err());
    let renewal = json!({"token": stolen, "previous_token": own, "device_id": "phone"});
    assert_eq!(outcome(&call(&server, &bearer(&own), "/session/renew", &renewal)), "401 token_revoked");

    block_on(user_api(&server, "ann", &own).end_all_devices()).unwrap();
    assert_eq!(device_ids(&server), [""; 0]);
    assert_eq!(register(&server, &bearer(&own), "phone"), "401 token_revoked");
    assert_eq!(register(&server, &bearer(&jwt::token("ann")), "phone"), OK);
}

#[test]
fn registration_does_not_outlive_its_stored_token() {
    let server = Server::start(account_options("account"));
    let set_token = |token| backend(&server, "/user/token", &json!({"uid": "ann", "token": token, "device_flag": 1}));
    set_token("first");
    assert_eq!(register(&server, &basic("ann", "first"), "thief"), OK);
    set_token("second");
    assert_eq!(register(&server, &basic("ann", "second"), "browser"), OK);
    assert_eq!(device_ids(&server), ["browser"]);
    backend(&server, "/account/devices/end", &json!({"uid": "ann", "device_id": "browser"}));
    assert_eq!(register(&server, &basic("ann", "second"), "browser"), "401 token_invalid");
}

fn export(server: &Server, uid: &str) -> Vec<Value> {
    let mut pages = Vec::new();
    block_on(user_api(server, uid, &jwt::token(uid)).export("", |page| pages.push(json!(page)))).unwrap();
    pages
}

fn payloads(pages: &[Value]) -> Vec<&str> {
    let messages = pages.iter().flat_map(|page| page["messages"].as_array().unwrap());
    messages.map(|message| message["payload"].as_str().unwrap()).collect()
}

#[test]
fn export_has_all_that_the_user_can_read_and_nothing_else() {
    let server = Server::start(account_options("account,groups").env("WK_CLIENTAPI_REQUESTSPERUSER", "1"));
    let post = |path, body| backend(&server, path, &in_team(body));
    post("/channel", json!({"subscribers": ["bob"], "history": "joined"}));
    post("/profile/set", json!({"name": "Team"}));
    send(&server, "bob", "before the join");
    post("/channel/subscriber_add", json!({"subscribers": ["ann"]}));
    let mut texts = Vec::from_iter((0..450).map(|n| n.to_string()));
    texts.iter().for_each(|text| drop(send(&server, "bob", text)));
    post("/conversations/settings", json!({"uid": "ann", "pinned": true}));
    send_direct(&server, "cat", "ann", "cleared");
    post("/conversations/delete", json!({"uid": "ann", "channel_id": "cat", "channel_type": 1}));
    send_direct(&server, "ann", "cat", "direct");
    send_direct(&server, "bob", "cat", "between others");
    backend(&server, "/profile/set", &json!({"login_uid": "ann", "name": "Ann"}));
    backend(&server, "/user/block", &json!({"login_uid": "ann", "uids": ["eve"]}));
    backend(&server, "/user/privacy", &json!({"login_uid": "ann", "unlisted": true}));

    let pages = export(&server, "ann");
    let account = &pages[0]["account"];
    assert_eq!([&account["profile"]["name"], &account["blocked"]], [&json!("Ann"), &json!(["eve"])]);
    assert_eq!(account["privacy"]["unlisted"], true);
    let conversations = Vec::from_iter(pages.iter().filter_map(|page| page.get("conversation")));
    let [team, cat] = conversations[..] else { panic!("{conversations:?}") };
    assert_eq!([&team["profile"]["name"], &team["settings"]["pinned"]], [&json!("Team"), &json!(true)]);
    assert_eq!(*cat, json!({"channel_id": "cat", "channel_type": 1}));
    texts.push("direct".into());
    assert_eq!(payloads(&pages), Vec::from_iter(texts.iter().map(|text| payload(text))));
    assert_eq!(pages.len(), 5);

    // The cursor of another user gives no access to that user's conversations.
    for (page, uid) in pages.iter().zip(["eve1", "eve2", "eve3", "eve4"]) {
        let response = call_as(&server, uid, "/account/export", &json!({"cursor": page["next_cursor"]}));
        assert_eq!(openapi::contradictions("POST", "/account/export", &response), [""; 0]);
        assert_eq!(response.json()["messages"], json!([]), "{}", response.body);
        assert!(!response.body.contains("Team"), "{}", response.body);
    }
    assert_eq!(outcome(&call_as(&server, "eve", "/account/export", &json!({"cursor": "!"}))), "400 invalid_request");
}

#[test]
fn deletion_finishes_by_itself_after_a_crash() {
    let mut server = Server::start(account_options("account").env("WK_CLIENTAPI_ACCOUNTDELETION", "true"));
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    backend(&server, "/group/role", &in_team(json!({"member_uid": "ann", "role": 1})));
    backend(&server, "/profile/set", &json!({"login_uid": "ann", "name": "Ann"}));
    send(&server, "ann", "by ann");
    send(&server, "bob", "by bob");
    let delete = |body| outcome(&call_as(&server, "ann", "/account/delete", &body));
    assert_eq!(delete(json!({})), "400 invalid_request");
    assert_eq!(delete(json!({"confirm_uid": "bob"})), "400 confirmation_mismatch");
    block_on(user_api(&server, "ann", &jwt::token("ann")).delete_account("ann")).unwrap();
    let channels = json!({"channels": [{"channel_id": "ann", "channel_type": 1}, in_team(json!({}))]});
    assert_eq!(backend(&server, "/profile/get", &channels)["profiles"][0]["name"], "");

    server.kill9();
    server.launch();
    server.wait_for_log("erased a deleted account");
    wait_until("no deletion is pending", || server.metric("account_deletions_pending") == 0);
    // The erasure has revoked the JWTs of the current second.
    let later_token = jwt::sign(&json!({"sub": "ann", "iat": jwt::now() + 2, "exp": jwt::now() + 60}), jwt::SECRET);
    assert_eq!(outcome(&call(&server, &bearer(&later_token), "/account/devices", &json!({}))), "403 user_banned");
    assert_eq!(backend(&server, "/profile/get", &channels)["profiles"][1]["group"]["owner"], "bob");
    let pages = export(&server, "bob");
    assert_eq!(["by ann", "by bob"].map(|text| payloads(&pages).contains(&payload(text).as_str())), [false, true]);
    assert!(pages[1]["conversation"]["profile"].is_null(), "users of this server cannot read profiles");
}

#[test]
#[ignore = "slow: waits for a failover and for a repeated erasure"]
fn deletion_is_pending_until_every_search_index_was_checked() {
    let mut cluster = Cluster::start(&account_options("account").env("WK_SEARCH_ON", "true"));
    backend(&cluster.nodes[0], "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    send(&cluster.nodes[0], "ann", "by ann");
    kill_third(&mut cluster);
    backend(&cluster.nodes[0], "/account/delete", &json!({"uid": "ann", "confirm_uid": "ann"}));
    let count_logs = |nodes: &[Server], text| nodes.iter().map(|node| node.log().matches(text).count()).sum::<usize>();
    wait_until("a repeated erasure", || count_logs(&cluster.nodes[..2], "a node could not be checked") >= 2);
    assert_eq!(count_logs(&cluster.nodes[..2], "erased a deleted account"), 0);
    cluster.launch();
    wait_until("the end of the deletion", || count_logs(&cluster.nodes, "erased a deleted account") > 0);
}
