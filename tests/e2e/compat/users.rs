//! Users, devices, system accounts (http-api 8).

use super::world::World;
use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_tests::support::{Options, TIMEOUT};

fn device(uid: &str, flag: u8, token: &str) -> Login {
    Login { token: token.to_owned(), device_flag: flag, device_id: format!("{uid}-{flag}"), ..Login::new(uid) }
}

fn refused(w: &World, login: &Login) -> u8 {
    w.server.victim.step();
    match Connection::connect(&w.server.tcp(), login) {
        Err(ConnectError::Refused(reason)) => reason.0,
        other => panic!("not refused: {:?}", other.map(|_| ())),
    }
}

fn tokens() -> World {
    World::with(Options::default().env("WK_TOKENAUTHON", "true"))
}

#[test]
fn a_token_admits_its_device() {
    let w = tokens();
    w.ok("/user/token", json!({"uid": "ann", "token": "t1", "device_flag": 1, "device_level": 0}));
    drop(w.login(&device("ann", 1, "t1")));
    assert_eq!((refused(&w, &device("ann", 1, "t2")), refused(&w, &device("ann", 0, "t1"))), (2, 2));
    w.ok("/user/token", json!({"uid": "ann", "token": "t2", "device_flag": 1}));
    drop(w.login(&device("ann", 1, "t2")));
    assert_eq!(refused(&w, &device("ann", 1, "t1")), 2, "one token per device flag");
    for uid in ["", "a@b", "a#b", "a&b", "____system"] {
        w.err("/user/token", json!({"uid": uid, "token": "t"}));
    }
    w.err("/user/token", json!({"uid": "ann", "token": ""}));
    w.err("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 300}));
}

#[test]
fn tokens_are_never_logged() {
    let w = World::with(Options::default().env("WK_TOKENAUTHON", "true").env("WK_LOG", "trace"));
    w.ok("/user/token", json!({"uid": "ann", "token": "the-stored-one"}));
    assert_eq!(refused(&w, &device("ann", 0, "the-wrong-one")), 2);
    drop(w.login(&device("ann", 0, "the-stored-one")));
    let log = w.server.logs();
    assert!(!log.contains("the-stored-one") && !log.contains("the-wrong-one"), "{log}");
}

#[test]
fn a_master_token_kicks_its_device() {
    let w = World::start();
    let (mut web, mut app) = (w.login(&device("ann", 1, "")), w.login(&device("ann", 0, "")));
    w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 0}));
    web.hears_nothing();
    w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 1}));
    assert_eq!(web.disconnected(), 12);
    app.hears_nothing();
}

#[test]
fn device_kicked_by_a_master_token_is_closed() {
    let w = World::with(Options::default().shorten_timeout("token-kick-close", 100));
    let mut web = w.login(&device("ann", 1, ""));
    w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 1}));
    assert_eq!(web.disconnected(), 12);
    web.closed(TIMEOUT);
}

#[test]
fn the_token_of_a_banned_user_is_refused_with_200() {
    let w = World::start();
    for (flags, status) in [(json!({"ban": 1}), 19), (json!({"disband": 1}), 24)] {
        let mut body = json!({"channel_id": "ann", "channel_type": 1});
        super::world::merge(&mut body, flags);
        w.ok("/channel/info", body);
        let answer = w.api.post("/user/token", &json!({"uid": "ann", "token": "t"}));
        assert_eq!((answer.status, answer.json()), (200, json!({"status": status})));
    }
}

#[test]
fn a_device_quits() {
    let w = World::with(Options::default().env("WK_TOKENAUTHON", "true").shorten_timeout("kick-close", 100));
    for flag in 0..3 {
        w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": flag}));
    }
    let [mut app, mut web, mut pc] = [0, 1, 2].map(|flag| w.login(&device("ann", flag, "t")));
    w.ok("/user/device_quit", json!({"uid": "ann", "device_flag": 1}));
    assert_eq!(web.disconnected(), 12);
    web.closed(TIMEOUT);
    app.hears_nothing();
    assert_eq!(refused(&w, &device("ann", 1, "t")), 2, "its token is gone");
    w.ok("/user/device_quit", json!({"uid": "ann", "device_flag": -1}));
    assert_eq!((app.disconnected(), pc.disconnected()), (12, 12));
    // An app's own flag goes with the others.
    w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 3}));
    let mut other = w.login(&device("ann", 3, "t"));
    w.ok("/user/device_quit", json!({"uid": "ann", "device_flag": -1}));
    assert_eq!((other.disconnected(), refused(&w, &device("ann", 3, "t"))), (12, 2));
    for nobody in ["nobody", "", "a@b"] {
        w.ok("/user/device_quit", json!({"uid": nobody, "device_flag": -1}));
    }
    w.ok("/user/device_quit", json!({"uid": "ann", "device_flag": 1}));
}

#[test]
fn a_ban_signs_out_until_it_is_lifted() {
    let w = tokens();
    w.ok("/user/token", json!({"uid": "ann", "token": "t", "device_flag": 3}));
    let mut phone = w.login(&device("ann", 3, "t"));
    w.ok("/channel/info", json!({"channel_id": "ann", "channel_type": 1, "ban": 1}));
    assert_eq!((phone.disconnected(), refused(&w, &device("ann", 3, "t"))), (12, 19));
    w.ok("/channel/info", json!({"channel_id": "ann", "channel_type": 1}));
    w.login(&device("ann", 3, "t")).hears_nothing();
}

#[test]
fn a_device_without_a_token_is_kicked_too() {
    let w = World::start();
    let mut app = w.login(&device("ann", 0, ""));
    w.ok("/user/device_quit", json!({"uid": "ann", "device_flag": 0}));
    assert_eq!(app.disconnected(), 12);
}

#[test]
fn who_is_online_is_told_by_connection() {
    let w = World::start();
    let status = |uids: Value| w.read("/user/onlinestatus", uids);
    assert_eq!(status(json!(["ann", "bob"])), json!([]), "never null");
    assert_eq!(status(json!([])), json!({"status": 200}), "an object, as ever");
    let people = [w.login(&device("ann", 0, "")), w.login(&device("ann", 1, "")), w.login(&device("bob", 2, ""))];
    let list = status(json!(["ann", "bob", "cid"]));
    let mut rows: Vec<(&str, u64, u64)> = list
        .as_array()
        .expect("a list")
        .iter()
        .map(|r| {
            let number = |name: &str| r[name].as_u64().unwrap_or_else(|| panic!("no {name} in {r}"));
            (r["uid"].as_str().expect("a uid"), number("device_flag"), number("online"))
        })
        .collect();
    rows.sort();
    assert_eq!(rows, [("ann", 0, 1), ("ann", 1, 1), ("bob", 2, 1)]);
    drop(people);
    wukong_tests::support::wait_for("everybody to be offline", TIMEOUT, || {
        (status(json!(["ann", "bob"])) == json!([])).then_some(())
    });
    w.err("/user/onlinestatus", json!({"uids": ["ann"]}));
    w.err("/user/onlinestatus", json!([1]));
}

#[test]
fn system_accounts_pass_every_rule() {
    let w = World::start();
    w.group("g", &["ann"]);
    assert_eq!(w.get("/user/systemuids"), json!([]), "never null");
    w.ok("/channel/blacklist_add", json!({"channel_id": "bob", "channel_type": 1, "uids": ["sys"]}));
    assert_eq!((w.verdict("sys", "g", 2), w.verdict("sys", "bob", 1)), (3, 4));
    w.ok("/user/systemuids_add", json!({"uids": ["sys", "root"]}));
    assert_eq!((w.verdict("sys", "g", 2), w.verdict("sys", "bob", 1)), (1, 1));
    let mut list: Vec<String> = w.get("/user/systemuids").as_array().expect("a list").iter().map(text).collect();
    list.sort();
    assert_eq!(list, ["root", "sys"]);
    w.ok("/user/systemuids_remove", json!({"uids": ["sys"]}));
    assert_eq!((w.verdict("sys", "g", 2), w.verdict("sys", "bob", 1)), (3, 4));
    assert_eq!(w.get("/user/systemuids"), json!(["root"]));
    for path in ["/user/systemuids_add", "/user/systemuids_remove"] {
        w.ok(path, json!({"uids": []}));
        w.ok(path, json!({}));
        w.err(path, json!({"uids": "sys"}));
    }
    for path in ["/user/systemuids_add_to_cache", "/user/systemuids_remove_from_cache"] {
        w.ok(path, json!({"uids": ["sys"]}));
    }
}

fn text(value: &Value) -> String {
    value.as_str().expect("a text").to_owned()
}
