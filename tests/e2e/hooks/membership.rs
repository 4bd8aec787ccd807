//! Tests that search, webhooks and plugin settings follow the members of a cluster (docs/internals/membership.md).

use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_tests::support::hooks::cluster::{
    get, kill_third, list, post, remove_first_node, replace_disk, send, start_from_standalone,
};
use wukong_tests::support::hooks::receiver::{Call, OK, Receiver, shared_state};
use wukong_tests::support::hooks::{HOOK_TIMEOUT, NOTIFY, text};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Options, Server, wait_for, wait_until};

const GROUPS: usize = 12;

fn options() -> Options {
    Options::default().env("WK_SHARDS", "1")
}

fn groups() -> Vec<String> {
    (0..GROUPS).map(|n| format!("g{n}")).collect()
}

fn create_groups(node: &Server) {
    for id in groups() {
        post(node, "/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": ["ann", "bob"]}));
    }
}

/// Adds and starts nodes until the cluster has `size` of them.
fn grow(cluster: &mut Cluster, size: usize, options: &Options) {
    while cluster.nodes.len() < size {
        cluster.add_node(options);
    }
    cluster.launch();
}

fn search(node: &Server) -> Value {
    post(node, "/plugins/wk.plugin.search/usersearch", json!({"uid": "bob", "keyword": "needle"}))
}

/// Sends the message number `round` to each group, and waits until every index has all messages up to that number.
fn send_and_find(cluster: &Cluster, round: usize) {
    send(&cluster.nodes[0], &groups(), &format!("needle {round}"));
    let is_complete = |result: Value| result["total"] == round * GROUPS && result["rebuilding"] == false;
    wait_until("complete indexes", || cluster.nodes.iter().all(|node| is_complete(search(node))));
}

/// Returns the names of the receivers that `GET /hooks` lists, and asserts that all nodes have the same ones.
fn receivers(node: &Server) -> BTreeSet<String> {
    let status = wait_for("equal receivers on all nodes", HOOK_TIMEOUT, || {
        Some(get(node, "/hooks")).filter(|status| status["warnings"].is_null())
    });
    list(&status["feeds"]).iter().map(|feed| text(&feed["receiver"]).to_owned()).collect()
}

#[test]
#[ignore = "slow: moves all slots several times"]
fn indexes_are_complete_and_webhook_gets_no_history_after_member_changes() {
    let (port, backend) = (Port::claim(), shared_state(|_| OK));
    let _receiver = Receiver::start(port.number(), backend.clone(), None);
    let options = options().arg("--search").arg(format!("--webhook-http-addr=http://127.0.0.1:{}/", port.number()));
    // Waits for the messages of `rounds` rounds, and asserts that none was reported twice.
    let assert_notified_once = |node: &Server, rounds: usize| {
        let notified = || {
            let state = backend.lock().unwrap();
            state.calls.iter().filter(|call| call.event == NOTIFY).flat_map(Call::items).count()
        };
        let is_idle = |feed: &Value| feed["event"] != NOTIFY || (feed["waiting"] == 0 && feed["more"] == false);
        wait_until("the webhook calls", || {
            notified() >= rounds * GROUPS && list(&get(node, "/hooks")["feeds"]).iter().all(is_idle)
        });
        assert_eq!(notified(), rounds * GROUPS);
    };
    let mut cluster = start_from_standalone(&options, |node| {
        create_groups(node);
        send(node, &groups(), "needle 1");
    });
    send_and_find(&cluster, 2);
    assert_eq!(cluster.nodes[0].log().matches("building the search index").count(), 1, "the index must be kept");
    grow(&mut cluster, 4, &options);
    send_and_find(&cluster, 3);
    assert_notified_once(&cluster.nodes[3], 3);
    replace_disk(&mut cluster, 1);
    send_and_find(&cluster, 4);
    remove_first_node(&mut cluster);
    send_and_find(&cluster, 5);
    assert_notified_once(&cluster.nodes[0], 5);
    assert_eq!(Vec::from_iter(receivers(&cluster.nodes[0])), ["search@2", "search@3", "search@4", "webhook"]);
    let erasure = post(&cluster.nodes[2], "/user/erase", json!({"uid": "ann"}));
    assert_eq!((&erasure["left"]["search_entries"], &erasure["left"]["unchecked_nodes"]), (&json!(0), &json!(0)));
    assert!(cluster.nodes.iter().all(|node| get(node, "/search/status")["messages"] == 0));
}

#[test]
#[ignore = "slow: moves slots"]
fn index_of_new_node_is_rebuilding_until_node_that_missed_the_join_is_back() {
    let options = options().arg("--search");
    let mut cluster = Cluster::start(&options);
    create_groups(&cluster.nodes[0]);
    send_and_find(&cluster, 1);
    kill_third(&mut cluster);
    let new = cluster.add_node(&options);
    cluster.nodes[new].launch();
    wait_until("the first replay", || {
        let status = get(&cluster.nodes[new], "/search/status");
        status["messages"] == GROUPS && text(&status["error"]).contains("waits for a node that is down")
    });
    assert_eq!(search(&cluster.nodes[new])["rebuilding"], true);
    cluster.launch();
    send_and_find(&cluster, 2);
}

fn binding(uid: &str) -> Value {
    json!({"plugin_no": "a", "uid": uid})
}

fn assert_bots(node: &Server, expected: &[&str]) {
    let bindings = get(node, "/plugin/bind");
    let bots = BTreeSet::from_iter(list(&bindings).iter().map(|row| text(&row["uid"])));
    assert_eq!(Vec::from_iter(bots), expected, "node {}", node.node_id());
}

#[test]
#[ignore = "slow: moves all slots several times"]
fn plugin_bindings_survive_when_every_original_store_is_gone() {
    let mut cluster = start_from_standalone(&options(), |node| {
        post(node, "/plugin/bind", binding("amy"));
        post(node, "/plugin/bind", binding("old"));
    });
    grow(&mut cluster, 4, &options());
    cluster.nodes.iter().for_each(|node| assert_bots(node, &["amy", "old"]));
    post(&cluster.nodes[3], "/plugin/unbind", binding("old"));
    post(&cluster.nodes[1], "/plugin/bind", binding("ben"));
    replace_disk(&mut cluster, 1);
    assert_bots(&cluster.nodes[1], &["amy", "ben"]);
    remove_first_node(&mut cluster);
    post(&cluster.nodes[0], "/plugin/bind", binding("cid"));
    cluster.nodes.iter().for_each(|node| assert_bots(node, &["amy", "ben", "cid"]));

    // Two of the three current nodes are a majority.
    cluster.nodes[2].kill9();
    wait_until("a change without the dead node", || {
        cluster.nodes[1].api().post("/plugin/unbind", &binding("amy")).status == 200
    });
    cluster.nodes[..2].iter().for_each(|node| assert_bots(node, &["ben", "cid"]));

    // The files are only a cache.
    for node in &mut cluster.nodes[..2] {
        node.kill9();
    }
    cluster.nodes.iter().for_each(|node| std::fs::remove_file(node.data_dir().join("PLUGINS")).unwrap());
    cluster.launch();
    wait_until("the bindings", || cluster.nodes.iter().all(|node| list(&get(node, "/plugin/bind")).len() == 2));
}
