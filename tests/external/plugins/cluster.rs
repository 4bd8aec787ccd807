//! Tests plugins in a cluster of three nodes, including node crashes and restarts (docs/operations/cluster.md).
//!
//! The tests use the *probe* plugin in `probe.py`, which records the calls that it receives. A *plugin number* is
//! upstream's term for a plugin's id. A *binding* makes a user a *bot*: the plugin receives the messages that are sent
//! to that user.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use wukong_client::Flags;
use wukong_tests::support::hooks::cluster::{
    create_groups, get, kill_third, list, login, post, send, start, start_from_standalone,
};
use wukong_tests::support::hooks::{pluck, send_text, text};
use wukong_tests::support::plugins::probe_script;
use wukong_tests::support::{Cluster, Options, Server, wait_until};

fn write_probe(node: &Server, plugin_no: &str) {
    let file = node.dir().join(format!("plugins/{plugin_no}.wkp"));
    fs::create_dir_all(node.dir().join("plugins")).unwrap();
    fs::write(&file, probe_script(plugin_no, 1)).unwrap();
    fs::set_permissions(file, Permissions::from_mode(0o700)).unwrap();
}

/// Installs a probe on each node, and waits until all three probes are running. The node at index `i` gets the plugin
/// number `plugin_nos[i]`.
fn install(cluster: &Cluster, plugin_nos: [&str; 3]) {
    for (node, plugin_no) in cluster.nodes.iter().zip(plugin_nos) {
        write_probe(node, plugin_no);
    }
    for (id, plugin_no) in (1..).zip(plugin_nos) {
        let is_running = |row: &Value| row["no"] == plugin_no && row["status"] == 1 && row["node_id"] == id;
        wait_until("the plugin to start", || {
            list(&get(&cluster.nodes[0], &format!("/plugins?node_id={id}"))).iter().any(is_running)
        });
    }
}

/// Returns the field `key` of the data that the probe `plugin_no` has recorded on `node`.
fn probe_observed(node: &Server, plugin_no: &str, key: &str) -> Value {
    get(node, &format!("/plugins/{plugin_no}/seen"))[key].take()
}

fn configure(node: &Server, name: &str) {
    post(node, "/pluginconfig/a", json!({"node_id": 1, "config": {"name": name}}));
}

fn bot_binding(uid: &str) -> Value {
    json!({"plugin_no": "a", "uid": uid})
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_config_and_bindings_are_consistent_across_nodes() {
    let mut cluster = start("--plugin-timeout=4s");
    install(&cluster, ["a", "a", "b"]);
    assert!(get(&cluster.nodes[0], "/hooks")["warnings"].to_string().contains("node 3 does not call interceptor a,"));
    wait_until("node 3 to know of the plugin that it lacks", || {
        cluster.status(2)["warnings"].to_string().contains("node 3 lacks the plugins a.")
    });
    send(&cluster.nodes[0], &create_groups(&cluster, "early")[2..], "early");
    configure(&cluster.nodes[1], "first");
    install(&cluster, ["b", "b", "a"]);
    wait_until("the event from before node 3 had the plugin", || {
        probe_observed(&cluster.nodes[2], "a", "stored").to_string().contains("early")
    });
    post(&cluster.nodes[0], "/plugin/bind", bot_binding("bob"));
    assert!(get(&cluster.nodes[0], "/hooks")["warnings"].is_null());
    let (groups, mut ann) = (create_groups(&cluster, "g"), login(&cluster.nodes[0], "ann", "", 0).unwrap());
    // Makes probe `a` call the server's RPC `path`. The keys of `fields` are protobuf field numbers. `pick` selects a
    // nested field of the result by its field numbers.
    let call = |path: &str, fields, pick: &str| {
        cluster.nodes[0].api().post(&format!("/plugins/a/call?path={path}&pick={pick}"), &fields).json()
    };
    assert_eq!(call("/cluster/config", json!({}), "1.1"), json!([1, 2, 3]));
    for ((node, group), id) in cluster.nodes.iter().zip(&groups).zip(1..) {
        assert_eq!(probe_observed(node, "a", "config")["name"], "first");
        assert_eq!(send_text(&mut ann, group, 2, Flags::default(), "hi").reason.0, 1);
        wait_until("the bot to receive the message", || {
            probe_observed(node, "a", "received")[0] == json!(["ann", "bob", group, "hi+a+b"])
        });
        assert_eq!(call("/cluster/channels/belongNode", json!({"1": [{"1": group, "2": 2}]}), "1.1"), json!([id]));
        let page = call("/plugin/httpForward", json!({"1": "a", "2": id, "3": {"2": "/seen"}}), "3");
        assert!(text(&page[0]).contains(text(&probe_observed(node, "a", "socket"))));
    }

    // Stop plugin `a` on node 3, so that a hook task (the stored record of an undelivered event) for that plugin stays
    // pending. After node 3 is killed, the event must reach plugin `a` on another node, although that node installed
    // the plugins in a different order.
    fs::remove_file(cluster.nodes[2].dir().join("plugins/a.wkp")).unwrap();
    wait_until("plugin a to stop", || get(&cluster.nodes[2], "/plugins")[0]["status"] != 1);
    send(&cluster.nodes[0], &groups[2..], "pending");
    wait_until("plugin b to receive the message", || {
        probe_observed(&cluster.nodes[2], "b", "stored").to_string().contains("pending")
    });
    kill_third(&mut cluster);
    for key in ["stored", "received"] {
        wait_until(key, || {
            cluster.nodes[..2].iter().any(|node| probe_observed(node, "a", key).to_string().contains("pending"))
        });
    }

    configure(&cluster.nodes[0], "second");
    assert_eq!(probe_observed(&cluster.nodes[1], "a", "config")["name"], "second");
    post(&cluster.nodes[1], "/plugin/unbind", bot_binding("bob"));
    std::thread::scope(|scope| {
        for (node, uid) in cluster.nodes.iter().zip(["cid", "dan"]) {
            scope.spawn(move || post(node, "/plugin/bind", bot_binding(uid)));
        }
    });
    cluster.nodes[1].kill9();
    wait_until("the loss of the majority", || cluster.nodes[0].api().get("/readyz").status == 503);
    assert!(cluster.nodes[0].api().post("/plugin/bind", &bot_binding("eve")).body.contains("nothing was changed"));
    write_probe(&cluster.nodes[0], "c");
    wait_until("the unconfirmed installation", || get(&cluster.nodes[0], "/plugins")[2]["status"] == 0);
    assert_eq!(get(&cluster.nodes[0], "/plugins")[0]["status"], 1);
    assert!(cluster.status(0)["warnings"].to_string().contains("confirmed the plugins c of node 1."));
    cluster.launch();
    wait_until("the confirmation", || get(&cluster.nodes[0], "/plugins")[2]["status"] == 1);
    wait_until("node 3 to get the config that it missed", || {
        get(&cluster.nodes[2], "/plugins")[0]["config"]["name"] == "second"
    });
    for node in &cluster.nodes {
        let bots = pluck(list(&get(node, "/plugin/bind")), "uid");
        assert_eq!(bots.iter().map(text).collect::<BTreeSet<_>>(), ["cid", "dan"].into());
    }
    post(&cluster.nodes[0], "/plugin/uninstall", json!({"plugin_no": "b", "node_id": 3}));
    assert_eq!([0, 2].map(|index| list(&get(&cluster.nodes[index], "/plugins")).len()), [3, 1]);
}

#[test]
#[ignore = "needs Python 3"]
fn pending_events_and_config_of_standalone_node_reach_plugins_of_new_nodes() {
    let options = Options::default().env("WK_SHARDS", "1").arg("--plugin-timeout=4s");
    let groups = Vec::from_iter((0..30).map(|n| format!("g{n}")));
    let mut cluster = start_from_standalone(&options, |node| {
        write_probe(node, "a");
        wait_until("the plugin to start", || get(node, "/plugins")[0]["status"] == 1);
        configure(node, "first");
    });
    // The plugin of the first node stops, so its events stay pending until their slots have other leaders.
    let first = &cluster.nodes[0];
    wait_until("the plugin to start again", || get(first, "/plugins")[0]["status"] == 1);
    fs::remove_file(first.dir().join("plugins/a.wkp")).unwrap();
    wait_until("the plugin to stop", || get(first, "/plugins")[0]["status"] != 1);
    for group in &groups {
        post(first, "/channel", json!({"channel_id": group, "channel_type": 2, "subscribers": ["ann"]}));
    }
    send(first, &groups, "pending");
    for _ in 0..2 {
        let index = cluster.add_node(&options);
        write_probe(&cluster.nodes[index], "a");
    }
    cluster.launch();
    for node in &cluster.nodes[1..] {
        wait_until("the plugin of a new node to start", || get(node, "/plugins")[0]["status"] == 1);
        assert_eq!(probe_observed(node, "a", "config")["name"], "first");
        wait_until("a pending event", || probe_observed(node, "a", "stored").to_string().contains("pending"));
    }
    let node_ids = cluster.nodes[1].api().post("/plugins/a/call?path=/cluster/config&pick=1.1", &json!({}));
    assert_eq!(node_ids.json(), json!([1, 2, 3]));
}
