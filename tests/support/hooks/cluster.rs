//! Helpers for tests of hooks, search and plugins on three nodes.

use super::{PATIENCE, base64};
use crate::support::{Cluster, Options, Server, until, wait_for};
use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Connection;

pub fn start(options: &str) -> Cluster {
    Cluster::start(&options.split_whitespace().fold(Options::default().env("WK_SHARDS", "1"), Options::arg))
}

pub fn get(at: &Server, path: &str) -> Value {
    at.api().get(path).json()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
pub fn post(at: &Server, path: &str, body: Value) -> Value {
    let answer = at.api().post(path, &body);
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    answer.json()
}

/// For each node a group of ann and bob that it leads.
pub fn groups(c: &Cluster, name: &str) -> Vec<String> {
    let group = |node: &Server| {
        let (mut ids, own) = ((0..).map(|n| format!("{name}{n}")), get(node, "/route"));
        let id = wait_for("a slot", PATIENCE, || ids.next().filter(|id| get(node, &format!("/route?uid={id}")) == own));
        post(node, "/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": ["ann", "bob"]}));
        id
    };
    c.nodes.iter().map(group).collect()
}

pub fn message(group: &str, words: &str) -> Value {
    json!({"from_uid": "ann", "channel_id": group, "channel_type": 2, "client_msg_no": words, "payload": base64(words)})
}

pub fn send(at: &Server, groups: &[String], words: &str) {
    groups.iter().for_each(|group| assert_eq!(post(at, "/message/send", message(group, words))["reason"], 1));
}

pub fn kill_third(c: &mut Cluster) {
    c.nodes[2].kill9();
    let is_led = |slot: &Value| slot["leader_id"] == 1 || slot["leader_id"] == 2;
    until("new leaders", || (0..2).all(|at| list(&c.status(at)["slots"]).iter().all(is_led)));
}

pub fn login(at: &Server, uid: &str, token: &str, device_flag: u8) -> Option<Connection> {
    Connection::connect(&at.tcp(), &Login { device_flag, token: token.into(), ..Login::new(uid) }).ok()
}
