//! Plugins on three nodes, of which one dies and comes back (docs/cluster.md).

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use wukong_client::Flags;
use wukong_tests::support::hooks::cluster::{get, groups, kill_third, list, login, post, send, start};
use wukong_tests::support::hooks::{each, say, text};
use wukong_tests::support::plugins::probe;
use wukong_tests::support::{Cluster, Server, until};

/// Runs probe.py under one of these numbers at each node.
fn install(c: &Cluster, numbers: [&str; 3]) {
    for (at, no) in c.nodes.iter().zip(numbers) {
        let file = at.dir().join(format!("plugins/{no}.wkp"));
        fs::create_dir_all(at.dir().join("plugins")).unwrap();
        fs::write(&file, probe(no, 1)).unwrap();
        fs::set_permissions(file, Permissions::from_mode(0o700)).unwrap();
    }
    for (id, no) in (1..).zip(numbers) {
        let runs = |row: &Value| row["no"] == no && row["status"] == 1 && row["node_id"] == id;
        until("a plugin", || list(&get(&c.nodes[0], &format!("/plugins?node_id={id}"))).iter().any(runs));
    }
}

fn seen(at: &Server, no: &str, what: &str) -> Value {
    get(at, &format!("/plugins/{no}/seen"))[what].take()
}

fn configure(at: &Server, name: &str) {
    post(at, "/pluginconfig/a", json!({"node_id": 1, "config": {"name": name}}));
}

fn bot(uid: &str) -> Value {
    json!({"plugin_no": "a", "uid": uid})
}

#[test]
#[ignore = "needs Python 3"]
fn plugins_are_the_same_at_every_node() {
    let mut c = start("--plugin-timeout=4s");
    install(&c, ["a", "a", "b"]);
    assert!(get(&c.nodes[0], "/hooks")["warnings"].to_string().contains("node 3 does not ask a,"));
    configure(&c.nodes[1], "first");
    install(&c, ["b", "b", "a"]);
    post(&c.nodes[0], "/plugin/bind", bot("bob"));
    assert!(get(&c.nodes[0], "/hooks")["warnings"].is_null());
    let (groups, mut ann) = (groups(&c, "g"), login(&c.nodes[0], "ann", "", 0).unwrap());
    let call = |path: &str, fields, pick: &str| {
        c.nodes[0].api().post(&format!("/plugins/a/call?path={path}&pick={pick}"), &fields).json()
    };
    assert_eq!(call("/cluster/config", json!({}), "1.1"), json!([1, 2, 3]));
    for ((at, group), id) in c.nodes.iter().zip(&groups).zip(1..) {
        assert_eq!(seen(at, "a", "config")["name"], "first");
        assert_eq!(say(&mut ann, group, 2, Flags::default(), "hi").reason.0, 1);
        until("the bot", || seen(at, "a", "received")[0] == json!(["ann", "bob", group, "hi+a+b"]));
        assert_eq!(call("/cluster/channels/belongNode", json!({"1": [{"1": group, "2": 2}]}), "1.1"), json!([id]));
        let page = call("/plugin/httpForward", json!({"1": "a", "2": id, "3": {"2": "/seen"}}), "3");
        assert!(text(&page[0]).contains(text(&seen(at, "a", "socket"))));
    }

    // A debt that the third node made goes to the same plugin at a node that installed them in another order.
    fs::remove_file(c.nodes[2].dir().join("plugins/a.wkp")).unwrap();
    until("its end", || get(&c.nodes[2], "/plugins")[0]["status"] != 1);
    send(&c.nodes[0], &groups[2..], "owed");
    until("the other plugin", || seen(&c.nodes[2], "b", "stored").to_string().contains("owed"));
    kill_third(&mut c);
    for what in ["stored", "received"] {
        until(what, || c.nodes[..2].iter().any(|at| seen(at, "a", what).to_string().contains("owed")));
    }

    configure(&c.nodes[0], "second");
    assert_eq!(seen(&c.nodes[1], "a", "config")["name"], "second");
    post(&c.nodes[1], "/plugin/unbind", bot("bob"));
    std::thread::scope(|scope| {
        for (at, uid) in c.nodes.iter().zip(["cid", "dan"]) {
            scope.spawn(move || post(at, "/plugin/bind", bot(uid)));
        }
    });
    c.nodes[1].kill9();
    assert!(c.nodes[0].api().post("/plugin/bind", &bot("eve")).body.contains("nothing was changed"));
    c.launch();
    until("what it missed", || get(&c.nodes[2], "/plugins")[0]["config"]["name"] == "second");
    for at in &c.nodes {
        let bots = each(list(&get(at, "/plugin/bind")), "uid");
        assert_eq!(bots.iter().map(text).collect::<BTreeSet<_>>(), ["cid", "dan"].into());
    }
    post(&c.nodes[0], "/plugin/uninstall", json!({"plugin_no": "b", "node_id": 3}));
    assert_eq!([0, 2].map(|at| list(&get(&c.nodes[at], "/plugins")).len()), [2, 1]);
}
