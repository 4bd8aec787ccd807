//! Plugins as real processes: lines 6 to 10 of backend-integration 10. Here is what they can do; `life.rs` has how they
//! start, fail and end.

mod cluster;
mod life;

use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use wukong_tests::support::plugins::{World, probe, require_python, text};
use wukong_tests::support::{Options, until};
use wukong_tests::workspace_root;

/// Waits until the probe `a` has seen so many, and gives them sorted.
fn sees(w: &World, what: &str, count: usize) -> Value {
    until(what, || w.seen("a", what).as_array().is_some_and(|all| all.len() >= count));
    let mut all = w.seen("a", what);
    all.as_array_mut().unwrap().sort_by_key(Value::to_string);
    all
}

#[test]
#[ignore = "needs Python 3"]
fn the_example_filters_counts_and_streams_its_answer() {
    require_python();
    let (w, no) = (World::start(Options::default(), &[]), "wk.plugin.example");
    w.ok("/user/update_plugin_no", json!({"plugin_no": no, "uid": "helper"}));
    w.install("example", fs::read(workspace_root().join("docs/example_plugin.py")).unwrap());
    w.runs(no);
    assert_eq!(w.configure(no, json!({"word": "heck"})), 200);
    let mut ann = w.person("ann");
    ann.write("helper", &text("oh heck"));
    assert_eq!(ann.message(), json!(["helper", "Let me think."]));
    for piece in ["You ", "said: ", "oh ***"] {
        assert_eq!(ann.event("stream.delta")["delta"], piece);
    }
    assert_eq!(ann.event("stream.close")["snapshot"]["text"], "You said: oh ***");
    until("both messages", || w.api.get("/plugins/wk.plugin.example/count").json() == json!({"stored": 2}));

    let words = format!("chat --uid alice --to helper --history 0 --linger 60 --addr {}", w.server.tcp());
    let mut chat = Command::new(wukong_tests::server_binary());
    let mut chat = chat.args(words.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    chat.stdin.take().unwrap().write_all(b"oh heck\n").unwrap();
    let shown =
        BufReader::new(chat.stdout.take().unwrap()).lines().map(Result::unwrap).find(|l| l.contains("streamed"));
    chat.kill().and_then(|()| chat.wait()).unwrap();
    assert_eq!(shown.unwrap().trim(), "helper (streamed): You said: oh ***");
}

#[test]
#[ignore = "needs Python 3"]
fn send_goes_by_priority_and_ends_at_the_first_refusal() {
    let w = World::start(Options::default(), &[("a", -1), ("c", 5), ("b", 5)]);
    let mut ann = w.person("ann");
    let refused =
        [("reason 4", 4), ("reason 25", 25), ("reason 77", 77), ("reason 257", 15), ("error", 15), ("nonsense", 15)];
    for (order, reason) in refused {
        assert_eq!(ann.say(order), reason, "{order}");
    }
    assert_eq!(ann.say("too long"), 15);
    assert_eq!(["hi", "reason 0", "reason 1"].map(|order| ann.say(order)), [1; 3]);
    let conn = &w.api.get("/connz").json()["connections"][0]["id"];
    assert_eq!(w.seen("a", "sender"), json!(["ann", "bob", 1, 1, "ann", conn]));
    w.post("unasked", json!({"channel_id": "bob", "channel_type": 1}));
    assert_eq!(w.history(), ["hi+b+c+a", "reason 0", "reason 1", "unasked"]);
    assert_eq!(w.seen("c", "asked"), json!(["hi+b", "reason 0", "reason 1"]));
}

#[test]
#[ignore = "needs Python 3"]
fn bots_get_what_people_send_and_persist_after_what_is_stored() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.ok("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob", "bot", "former"]}));
    w.bind("a", "bot");
    w.bind("a", "former");
    w.ok("/plugin/unbind", json!({"plugin_no": "a", "uid": "former"}));
    w.post("system", json!({"from_uid": ""}));
    w.post("own", json!({"from_uid": "bot"}));
    w.post("command", json!({"header": {"sync_once": 1, "no_persist": 1}}));
    assert_eq!(w.call("/message/send", json!({"3": "bob", "4": "g", "5": 2, "6": "plugin"}), "1").status, 201);
    w.post("group", json!({}));
    let stored = json!([
        ["____system", "g", 1, "system"],
        ["ann", "g", 4, "group"],
        ["bob", "g", 3, "plugin"],
        ["bot", "g", 2, "own"]
    ]);
    assert_eq!(sees(&w, "stored", 4), stored);
    w.post("fleeting", json!({"channel_id": "bot", "channel_type": 1, "header": {"no_persist": 1}}));
    assert_eq!(sees(&w, "received", 2), json!([["ann", "bot", "bot", "fleeting"], ["ann", "bot", "g", "group"]]));
}

#[test]
#[ignore = "needs Python 3"]
fn messages_with_an_audience_are_kept_from_plugins() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.ok("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob", "bot"]}));
    w.bind("a", "bot");
    w.post("for bob", json!({"subscribers": ["bob"]}));
    w.post("for the bot", json!({"subscribers": ["bot"]}));
    w.post("for all", json!({}));
    assert_eq!(sees(&w, "stored", 1), json!([["ann", "g", 3, "for all"]]));
    assert_eq!(sees(&w, "received", 1), json!([["ann", "bot", "g", "for all"]]));
    assert_eq!(
        w.call("/channel/messages", json!({"1": {"1": "g", "2": 2, "4": 1}}), "1.5.11").json(),
        json!(["for all"])
    );
}

#[test]
#[ignore = "needs Python 3"]
fn what_a_plugin_missed_comes_when_it_is_back() {
    let mut w = World::start(Options::default(), &[("a", 0)]);
    w.ok("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bot"]}));
    w.bind("a", "bot");
    let release = w.hold_back("a");
    assert_eq!(w.person("ann").say("die"), 15);
    w.post("one", json!({}));
    w.server.restart();
    w.post("two", json!({}));
    release();
    assert_eq!(sees(&w, "stored", 2), json!([["ann", "g", 1, "one"], ["ann", "g", 2, "two"]]));
    assert_eq!(sees(&w, "received", 2), json!([["ann", "bot", "g", "one"], ["ann", "bot", "g", "two"]]));
}

#[test]
#[ignore = "needs Python 3"]
fn plugins_call_the_server() {
    let w = World::start(Options::default(), &[("a", 0), ("b", 0)]);
    let got = |path, fields, pick| w.call(path, fields, pick).json();
    for payload in ["1", "2", "3"] {
        assert!(got("/message/send", json!({"3": "ann", "4": "bob", "5": 1, "6": payload}), "1")[0].is_i64());
    }
    until("a conversation", || got("/conversation/channels", json!({"1": "bob"}), "1.1") == json!(["bob@ann"]));
    let pages =
        json!({"1": [{"1": "bob@ann", "2": 1, "4": 1}, {"1": "unused", "2": 2}, {"1": "bob@ann", "2": 1, "3": 3}]});
    assert_eq!(got("/channel/messages", pages, "1.5.11"), json!(["1", "3"]));
    assert_eq!(got("/cluster/config", json!({}), "2.2"), json!(vec![1001; 64]));
    assert_eq!(got("/cluster/channels/belongNode", json!({"1": {"1": "g", "2": 2}}), "1.2.1"), json!(["g"]));
    assert_eq!(got("/plugin/httpForward", json!({"1": "b", "2": -1, "3": {"2": "/"}}), "2.2"), json!(["1", "b"]));
    w.ok("/channel", json!({"channel_id": "banned", "channel_type": 2, "ban": 1}));
    for (path, fields, why) in [
        ("/no/such", json!({}), "status 2"),
        ("/message/send", json!({"4": "bob", "5": 1}), "payload"),
        ("/message/send", json!({"3": "ann", "4": "banned", "5": 2, "6": "x"}), "Ban"),
        ("/plugin/httpForward", json!({"1": "b", "2": 7}), "no node 7"),
        ("/stream/close", json!({"1": "none"}), "no stream"),
    ] {
        let answer = w.call(path, fields, "1");
        assert!(answer.status == 500 && answer.body.contains(why), "{path}: {answer:?}");
    }

    let mut cid = w.person("cid");
    let stream = got("/stream/open", json!({"3": "bot", "4": "cid", "5": 1}), "1");
    got("/stream/write", json!({"2": stream[0], "7": "half"}), "1");
    assert_eq!(cid.event("stream.delta")["delta"], "half");
    assert_eq!(cid.say("die"), 15);
    assert_eq!(cid.event("stream.error")["snapshot"]["text"], "half");
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_gets_requests_but_no_secret_of_the_server() {
    let w = World::start(Options::default().env("WK_MANAGERTOKEN", "secret").env("FOR_PLUGINS", "1"), &[]);
    w.install("a", probe("a", 0));
    let ask = |method, path| w.api.raw(method, path, &[("token", "secret"), ("x-two", "1"), ("x-two", "2")], "body");
    until("the plugin", || ask("GET", "/plugins/a/").status == 201);
    assert_eq!(w.api.get("/plugins/a/").status, 401);
    let answer = ask("PUT", "/plugins/a/x%20y/z?q=1&q=2");
    let got = answer.json();
    assert_eq!(answer.header("x-probe"), Some("a"));
    assert_eq!(
        json!([got["method"], got["path"], got["query"], got["body"]]),
        json!(["PUT", "/x y/z", {"q": "1"}, "body"])
    );
    assert_eq!(json!(["X-Two", "Host", "Token"].map(|name| &got["headers"][name])), json!(["1", null, null]));
    let names = ask("GET", "/plugins/a/seen").json()["environment"].to_string();
    assert!(names.contains("FOR_PLUGINS") && !names.contains("\"WK_"), "{names}");
    let (unknown, silent) = (ask("GET", "/plugins/b/"), ask("GET", "/plugins/a/silence"));
    assert_eq!((unknown.status, unknown.json()), (400, json!({"msg": "plugin not found", "status": 404})));
    assert_eq!((silent.status, silent.body.as_str()), (500, "context deadline exceeded"));
}

#[test]
#[ignore = "needs Python 3"]
fn configuration_and_bindings_are_checked_and_kept() {
    let mut w = World::start(Options::default(), &[("a", 0)]);
    w.bind("a", "bot");
    assert_eq!(w.api.post("/plugin/bind", &json!({"plugin_no": "../a", "uid": "bot"})).status, 400);
    assert_eq!(w.configure("a", json!({"name": "n", "key": "hush-hush", "on": true})), 200);
    assert_eq!(w.configure("a", json!({"key": "******", "count": 2, "on": null})), 200);
    for bad in [json!({"count": "2"}), json!({"key": 1}), json!({"on": 1}), json!({"other": ""}), json!([])] {
        assert_eq!(w.configure("a", bad), 400);
    }
    let config = json!({"key": "hush-hush", "count": 2});
    assert_eq!(w.seen("a", "config"), config);
    w.server.restart();
    until("the configuration", || w.seen("a", "config") == config);
    assert_eq!(w.row("a")["config"], json!({"key": "******", "count": 2}));
    assert!(!w.server.log().contains("hush-hush"));

    w.ok("/plugin/uninstall", json!({"plugin_no": "a"}));
    until("its end", || w.processes("a") == (2, 0));
    assert!(w.row("a").is_null() && !w.file("a").exists() && w.server.dir().join("plugins/plugindata/a").is_dir());
    assert_eq!(w.api.get("/plugin/bind?plugin_no=a").json()[0]["uid"], "bot");
    assert_eq!(w.api.get("/plugin/bind?uid=other").json(), json!([]));
    assert_eq!((w.configure("a", json!({})), w.person("ann").say("reason 4")), (400, 1));

    w.server.kill9();
    let records = w.server.data_dir().join("PLUGINS");
    assert_eq!(fs::metadata(&records).unwrap().mode() & 0o777, 0o600);
    fs::write(&records, fs::read_to_string(&records).unwrap().replace("bot", "bob")).unwrap();
    assert!(w.server.try_launch().is_err());
    w.logs("PLUGINS cannot be used");
}
