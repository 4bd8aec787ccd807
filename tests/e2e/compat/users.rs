//! Tests for the user routes (http-api 8): tokens, devices, online status and system accounts.
//!
//! The device flags are 0 (app), 1 (web) and 2 (PC). The device levels are 0 (slave) and 1 (master). A *master token*
//! is a token that is set with level 1. Setting one disconnects (kicks) the user's connections that have the same
//! device flag.
//!
//! The reason codes include 2 (authentication failed), 12 (kicked) and 19 (banned); see wire-protocol 6.1.

use super::world::World;
use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_tests::support::{Options, TIMEOUT};

fn device_login(uid: &str, flag: u8, token: &str) -> Login {
    Login { token: token.to_owned(), device_flag: flag, device_id: format!("{uid}-{flag}"), ..Login::new(uid) }
}

/// Tries to log in, asserts that the server rejects the login, and returns the reason code.
fn login_refusal_reason(w: &World, login: &Login) -> u8 {
    // With `WUKONGIM_TEST_NODES=3+kill`, a login counts as a test step, which may kill or restart a cluster node.
    w.server.victim.step();
    match Connection::connect(&w.server.tcp(), login) {
        Err(ConnectError::Refused(reason)) => reason.0,
        other => panic!("expected a rejected login, got {:?}", other.map(|_| ())),
    }
}

fn start_with_token_auth() -> World {
    World::start_with(Options::default().env("WK_TOKENAUTHON", "true"))
}

#[test]
fn token_authenticates_only_its_device_flag() {
    let w = start_with_token_auth();
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t1", "device_flag": 1, "device_level": 0}));
    drop(w.login(&device_login("ann", 1, "t1")));
    assert_eq!(
        (
            login_refusal_reason(&w, &device_login("ann", 1, "t2")),
            login_refusal_reason(&w, &device_login("ann", 0, "t1"))
        ),
        (2, 2)
    );
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t2", "device_flag": 1}));
    drop(w.login(&device_login("ann", 1, "t2")));
    assert_eq!(login_refusal_reason(&w, &device_login("ann", 1, "t1")), 2, "the new token replaces the old one");
    for uid in ["", "a@b", "a#b", "a&b", "____system"] {
        w.post_err("/user/token", json!({"uid": uid, "token": "t"}));
    }
    w.post_err("/user/token", json!({"uid": "ann", "token": ""}));
    w.post_err("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 300}));
}

#[test]
fn tokens_are_never_logged() {
    let w = World::start_with(Options::default().env("WK_TOKENAUTHON", "true").env("WK_LOG", "trace"));
    w.post_ok("/user/token", json!({"uid": "ann", "token": "the-stored-one"}));
    assert_eq!(login_refusal_reason(&w, &device_login("ann", 0, "the-wrong-one")), 2);
    drop(w.login(&device_login("ann", 0, "the-stored-one")));
    let log = w.server.logs();
    assert!(!log.contains("the-stored-one") && !log.contains("the-wrong-one"), "{log}");
}

#[test]
fn setting_master_token_kicks_its_device() {
    let w = World::start();
    let (mut web, mut app) = (w.login(&device_login("ann", 1, "")), w.login(&device_login("ann", 0, "")));
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 0}));
    web.expect_no_event();
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 1}));
    assert_eq!(web.expect_disconnect(), 12);
    app.expect_no_event();
}

#[test]
fn device_kicked_by_master_token_is_closed() {
    let w = World::start_with(Options::default().shorten_timeout("token-kick-close", 100));
    let mut web = w.login(&device_login("ann", 1, ""));
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 1}));
    assert_eq!(web.expect_disconnect(), 12);
    web.expect_closed(TIMEOUT);
}

#[test]
fn set_token_for_banned_user_fails_with_http_200() {
    let w = World::start();
    for (flags, status) in [(json!({"ban": 1}), 19), (json!({"disband": 1}), 24)] {
        let mut body = json!({"channel_id": "ann", "channel_type": 1});
        super::world::merge_fields(&mut body, flags);
        w.post_ok("/channel/info", body);
        let response = w.api.post("/user/token", &json!({"uid": "ann", "token": "t"}));
        assert_eq!((response.status, response.json()), (200, json!({"status": status})));
    }
}

#[test]
fn device_quit_kicks_device_and_revokes_token() {
    let w = World::start_with(Options::default().env("WK_TOKENAUTHON", "true").shorten_timeout("kick-close", 100));
    for flag in 0..3 {
        w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": flag}));
    }
    let [mut app, mut web, mut pc] = [0, 1, 2].map(|flag| w.login(&device_login("ann", flag, "t")));
    w.post_ok("/user/device_quit", json!({"uid": "ann", "device_flag": 1}));
    assert_eq!(web.expect_disconnect(), 12);
    web.expect_closed(TIMEOUT);
    app.expect_no_event();
    assert_eq!(login_refusal_reason(&w, &device_login("ann", 1, "t")), 2, "the token is revoked");
    w.post_ok("/user/device_quit", json!({"uid": "ann", "device_flag": -1}));
    assert_eq!((app.expect_disconnect(), pc.expect_disconnect()), (12, 12));
    // The device flag -1 means all devices, including those with an application-defined flag.
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 3}));
    let mut custom_device = w.login(&device_login("ann", 3, "t"));
    w.post_ok("/user/device_quit", json!({"uid": "ann", "device_flag": -1}));
    assert_eq!((custom_device.expect_disconnect(), login_refusal_reason(&w, &device_login("ann", 3, "t"))), (12, 2));
    for unknown_uid in ["unknown", "", "a@b"] {
        w.post_ok("/user/device_quit", json!({"uid": unknown_uid, "device_flag": -1}));
    }
    w.post_ok("/user/device_quit", json!({"uid": "ann", "device_flag": 1}));
}

#[test]
fn ban_kicks_user_and_blocks_login_until_lifted() {
    let w = start_with_token_auth();
    w.post_ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 3}));
    let mut phone = w.login(&device_login("ann", 3, "t"));
    w.post_ok("/channel/info", json!({"channel_id": "ann", "channel_type": 1, "ban": 1}));
    assert_eq!((phone.expect_disconnect(), login_refusal_reason(&w, &device_login("ann", 3, "t"))), (12, 19));
    w.post_ok("/channel/info", json!({"channel_id": "ann", "channel_type": 1}));
    w.login(&device_login("ann", 3, "t")).expect_no_event();
}

#[test]
fn device_quit_kicks_device_without_token() {
    let w = World::start();
    let mut app = w.login(&device_login("ann", 0, ""));
    w.post_ok("/user/device_quit", json!({"uid": "ann", "device_flag": 0}));
    assert_eq!(app.expect_disconnect(), 12);
}

#[test]
fn onlinestatus_returns_one_entry_per_connection() {
    let w = World::start();
    let status = |uids: Value| w.post("/user/onlinestatus", uids);
    assert_eq!(status(json!(["ann", "bob"])), json!([]), "an empty result is [], not null");
    assert_eq!(status(json!([])), json!({"status": 200}), "empty input returns an object, as in upstream");
    let clients = [
        w.login(&device_login("ann", 0, "")),
        w.login(&device_login("ann", 1, "")),
        w.login(&device_login("bob", 2, "")),
    ];
    let list = status(json!(["ann", "bob", "cid"]));
    let mut rows: Vec<(&str, u64, u64)> = list
        .as_array()
        .expect("expected a JSON array")
        .iter()
        .map(|r| {
            let number = |name: &str| r[name].as_u64().unwrap_or_else(|| panic!("no {name} in {r}"));
            (r["uid"].as_str().expect("uid is a string"), number("device_flag"), number("online"))
        })
        .collect();
    rows.sort();
    assert_eq!(rows, [("ann", 0, 1), ("ann", 1, 1), ("bob", 2, 1)]);
    drop(clients);
    wukong_tests::support::wait_for("all users to be offline", TIMEOUT, || {
        (status(json!(["ann", "bob"])) == json!([])).then_some(())
    });
    w.post_err("/user/onlinestatus", json!({"uids": ["ann"]}));
    w.post_err("/user/onlinestatus", json!([1]));
}

#[test]
fn system_uids_bypass_permission_checks() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    assert_eq!(w.get("/user/systemuids"), json!([]), "an empty result is [], not null");
    w.post_ok("/channel/blacklist_add", json!({"channel_id": "bob", "channel_type": 1, "uids": ["sys"]}));
    assert_eq!((w.sendack_reason("sys", "g", 2), w.sendack_reason("sys", "bob", 1)), (3, 4));
    w.post_ok("/user/systemuids_add", json!({"uids": ["sys", "root"]}));
    assert_eq!((w.sendack_reason("sys", "g", 2), w.sendack_reason("sys", "bob", 1)), (1, 1));
    let mut list: Vec<String> =
        w.get("/user/systemuids").as_array().expect("expected a JSON array").iter().map(json_string).collect();
    list.sort();
    assert_eq!(list, ["root", "sys"]);
    w.post_ok("/user/systemuids_remove", json!({"uids": ["sys"]}));
    assert_eq!((w.sendack_reason("sys", "g", 2), w.sendack_reason("sys", "bob", 1)), (3, 4));
    assert_eq!(w.get("/user/systemuids"), json!(["root"]));
    for path in ["/user/systemuids_add", "/user/systemuids_remove"] {
        w.post_ok(path, json!({"uids": []}));
        w.post_ok(path, json!({}));
        w.post_err(path, json!({"uids": "sys"}));
    }
    // Upstream nodes call these routes on each other. This server accepts the requests and does nothing.
    for path in ["/user/systemuids_add_to_cache", "/user/systemuids_remove_from_cache"] {
        w.post_ok(path, json!({"uids": ["sys"]}));
    }
}

fn json_string(value: &Value) -> String {
    value.as_str().expect("expected a JSON string").to_owned()
}
