//! Helpers for tests of hooks, search and plugins in a cluster.

use super::{HOOK_TIMEOUT, base64, wukongim};
use crate::support::{Cluster, Options, Server, wait_for, wait_until};
use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Connection;

/// Starts three nodes with one shard each. `options` holds extra arguments, separated by whitespace.
pub fn start(options: &str) -> Cluster {
    Cluster::start(&options.split_whitespace().fold(Options::default().env("WK_SHARDS", "1"), Options::arg))
}

/// Starts node 1 as a standalone node, calls `prepare` with it, and restarts it as a cluster of one on the same data.
pub fn start_from_standalone(options: &Options, prepare: impl FnOnce(&Server)) -> Cluster {
    let mut cluster = Cluster::with_node_list(1, options);
    let node = &mut cluster.nodes[0];
    let cluster_options = std::mem::replace(&mut node.options, options.clone().env("WK_CLUSTER_NODEID", "1"));
    node.launch();
    prepare(node);
    assert!(node.sigterm().success());
    node.options = cluster_options;
    cluster.launched()
}

/// Runs `wukongim cluster <args>` against `server` until it succeeds. A change is rejected while a node that has just
/// stopped still counts as linked.
fn change_cluster(server: &Server, args: &str) {
    wait_until(args, || wukongim(&format!("cluster {args} --http {}", server.http()), &[]).0 == 0);
}

/// Stops the node at `index`, which must not be the first, replaces its disk, and waits until the cluster is healthy.
pub fn replace_disk(c: &mut Cluster, index: usize) {
    assert!(c.nodes[index].sigterm().success());
    c.nodes[index].wipe();
    change_cluster(&c.nodes[0], &format!("replace {}", c.nodes[index].node_id()));
    c.launch();
}

/// Removes the first node from the cluster and from `c`, and waits until the cluster is healthy.
pub fn remove_first_node(c: &mut Cluster) {
    change_cluster(&c.nodes[1], &format!("remove {} --wait", c.nodes[0].node_id()));
    c.nodes.remove(0);
    c.launch();
}

/// Sends a GET request and returns the JSON response.
pub fn get(server: &Server, path: &str) -> Value {
    server.api().get(path).json()
}

/// Returns the elements of a JSON array, or an empty slice for any other value.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Posts `body`, asserts status 200, and returns the JSON response.
#[track_caller]
pub fn post(server: &Server, path: &str, body: Value) -> Value {
    let response = server.api().post(path, &body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

/// Creates one group per node, in a slot that the node leads until it stops, with the members ann and bob.
///
/// Returns the group ids in node order. Each id starts with `name`.
pub fn create_groups(c: &Cluster, name: &str) -> Vec<String> {
    let group = |(index, node): (usize, &Server)| {
        let (mut ids, own_route) = ((0..).map(|n| format!("{name}{n}")), get(node, "/route"));
        let id = wait_for("a group id that this node leads", HOOK_TIMEOUT, || {
            // `/route` returns the node that leads the slot of a uid. A group with the same id belongs to the same
            // slot.
            ids.next().filter(|id| get(node, &format!("/route?uid={id}")) == own_route)
        });
        // If another node is the preferred leader, rebalancing would otherwise move the slot during the test.
        c.operator(index).lead_slot_of(&id);
        post(node, "/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": ["ann", "bob"]}));
        id
    };
    c.nodes.iter().enumerate().map(group).collect()
}

/// Builds a `/message/send` body from ann to `group`. `text` is both the payload and the `client_msg_no`.
pub fn message(group: &str, text: &str) -> Value {
    json!({"from_uid": "ann", "channel_id": group, "channel_type": 2, "client_msg_no": text, "payload": base64(text)})
}

/// Sends `text` to each of `groups` through `server`, and asserts that it is accepted.
pub fn send(server: &Server, groups: &[String], text: &str) {
    groups.iter().for_each(|group| assert_eq!(post(server, "/message/send", message(group, text))["reason"], 1));
}

/// Kills node 3, and waits until nodes 1 and 2 both report a live leader for every slot.
pub fn kill_third(c: &mut Cluster) {
    c.nodes[2].kill9();
    let is_led = |slot: &Value| slot["leader_id"] == 1 || slot["leader_id"] == 2;
    wait_until("new leaders", || (0..2).all(|index| list(&c.status(index)["slots"]).iter().all(is_led)));
}

/// Logs in over TCP. Returns `None` if the login fails.
pub fn login(server: &Server, uid: &str, token: &str, device_flag: u8) -> Option<Connection> {
    Connection::connect(&server.tcp(), &Login { device_flag, token: token.into(), ..Login::new(uid) }).ok()
}
