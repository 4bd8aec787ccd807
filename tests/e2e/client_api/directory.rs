//! Tests the directory and the privacy settings.

use super::{backend, basic, call, call_as, client_addr, options, outcome, payload};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use wukong_client::types::members::profiles::ProfileChange;
use wukong_client::types::users::directory::PrivacyChange;
use wukong_client::{Channel, Login, UserApi, name_labels};
use wukong_tests::support::{Options, Server, jwt};

pub const ROUTES: [&str; 2] = ["/directory/search", "/user/privacy"];

/// Sends a direct message with ann's permissions, and returns the reason code.
fn write_to(server: &Server, uid: &str) -> Value {
    let message =
        json!({"from_uid": "ann", "channel_id": uid, "channel_type": 1, "payload": payload("hi"), "check": true});
    backend(server, "/message/send", &message)["reason"].clone()
}

#[test]
fn users_search_and_change_only_their_own_privacy() {
    let server = Server::start(options().arg("--directory"));
    backend(&server, "/profile/set", &json!({"login_uid": "u1", "name": "Ann Lee"}));
    let query = json!({"query": "le"});
    let search = || call_as(&server, "bob", "/directory/search", &query).json();
    assert_eq!(search()["profiles"][0]["channel_id"], "u1");
    for path in ROUTES {
        assert_eq!(call(&server, "", path, &query).status, 401);
        assert_eq!(call_as(&server, "eve", path, &json!({"login_uid": "u1", "unlisted": true})).status, 403);
    }
    assert_eq!(outcome(&call_as(&server, "v___vstr", "/directory/search", &query)), "403 send_not_allowed");
    assert_eq!(call_as(&server, "bob", "/directory/search", &json!({"query": "a".repeat(129)})).status, 400);
    assert_eq!(call_as(&server, "u1", "/user/privacy", &json!({"online": "friends"})).status, 400);

    let all = json!({"unlisted": true, "require_invitations": true, "online": "hidden", "hide_receipts": true});
    assert_eq!(call_as(&server, "u1", "/user/privacy", &all).json(), all);
    assert_eq!(backend(&server, "/user/privacy", &json!({"login_uid": "u1"})), all);
    assert_eq!(search(), json!({"profiles": [], "more": false}));

    assert_eq!(write_to(&server, "cat"), 5);
    call_as(&server, "cat", "/conversation/list", &json!({}));
    assert_eq!(write_to(&server, "cat"), 1);
}

#[test]
fn demo_users_and_callers_without_a_stored_token_are_known() {
    let options = Options::default().env("WK_CLIENTAPI_ADDR", "127.0.0.1:0").env("WK_DEMO_USERS", "u1=Alice,u2=Bob");
    let server = Server::start(options.arg("--messenger"));
    assert_eq!(write_to(&server, "cat"), 5);
    let deadline = Instant::now() + Duration::from_secs(20);
    let search = || call(&server, &basic("cat", "any"), "/directory/search", &json!({"query": "bob"})).json();
    while search()["profiles"][0]["channel_id"] != "u2" {
        assert!(Instant::now() < deadline, "{}", search());
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(["u1", "cat"].map(|uid| write_to(&server, uid)), [1, 1]);
}

#[test]
fn rust_client_labels_names_that_look_alike() {
    let server = Server::start(options().arg("--directory").arg("--client-api-features=profiles,groups"));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare_labels(&server));
}

async fn compare_labels(server: &Server) {
    let api = |uid: &str| UserApi::new(&client_addr(server), &Login { token: jwt::token(uid), ..Login::new(uid) });
    let name = |name: &str| ProfileChange { name: Some(name.into()), ..ProfileChange::default() };
    for (uid, text) in [("u1", "Bill"), ("u2", "BiII"), ("u3", "Bianca"), ("u4", "Bill (@u1)")] {
        api(uid).set_profile(None, name(text)).await.unwrap();
    }
    let mut profiles = api("ann").search_directory("bi").await.unwrap().profiles;
    assert_eq!(name_labels(&profiles), ["Bianca", "BiII (@u2)", "Bill (@u1)", "Bill (@u1) (@u4)"]);

    let group = api("ann").create_group("r", &[], name("Biаnса")).await.unwrap();
    profiles.extend(api("ann").profiles(&[group.clone(), Channel::person("u9")]).await.unwrap());
    assert_eq!(name_labels(&profiles)[4..], [format!("Biаnса (#{})", group.id), "u9".to_owned()]);
    assert_eq!(api("ann").privacy(&PrivacyChange::default()).await.unwrap().online, "contacts");
}
