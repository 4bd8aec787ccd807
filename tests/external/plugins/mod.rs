//! Tests plugins as real processes (backend-integration 3 to 5).
//!
//! This module covers the plugin API. `lifecycle` covers startup, failures and shutdown, and `cluster` covers several
//! nodes.
//!
//! Most tests use the probe plugin in `probe.py`, which records the calls that it receives. It runs certain message
//! payloads, such as `crash`, as commands. To any other payload it appends `+` and its plugin number (its id).
//! `World::start` installs one probe for each pair of plugin number and priority.
//!
//! A *bot* is a user who is bound to a plugin. The plugin receives the messages that are sent to that user.
//!
//! The numeric keys in JSON objects are protobuf field numbers. The last argument of `call`, such as `"1.5.11"`,
//! selects a nested field of the result by its field numbers. Among the SENDACK reason codes, 1 is `Success` and 15 is
//! `SystemError`.

mod cluster;
mod lifecycle;

use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::Repository;
use wukong_tests::support::plugins::{World, probe_script, require_python, text};
use wukong_tests::support::{Options, Server, wait_until};
use wukong_tests::workspace_root;

/// Waits until probe `a` has recorded at least `count` items under `key`, and returns the items sorted.
fn wait_for_observed(w: &World, key: &str, count: usize) -> Value {
    wait_until(key, || w.probe_observed("a", key).as_array().is_some_and(|items| items.len() >= count));
    let mut items = w.probe_observed("a", key);
    items.as_array_mut().unwrap().sort_by_key(Value::to_string);
    items
}

#[test]
#[ignore = "needs Python 3"]
fn example_plugin_filters_counts_and_streams_reply() {
    require_python();
    let (w, plugin_no) = (World::start(Options::default(), &[]), "wk.plugin.example");
    w.post_ok("/user/update_plugin_no", json!({"plugin_no": plugin_no, "uid": "helper"}));
    w.install("example", fs::read(workspace_root().join("docs/example_plugin.py")).unwrap());
    w.wait_until_running(plugin_no);
    assert_eq!(w.configure(plugin_no, json!({"word": "heck"})), 200);
    let mut ann = w.connect("ann");
    ann.send_to("helper", &text("oh heck"));
    assert_eq!(ann.next_message(), json!(["helper", "Let me think."]));
    for chunk in ["You ", "said: ", "oh ***"] {
        assert_eq!(ann.next_event("stream.delta")["delta"], chunk);
    }
    assert_eq!(ann.next_event("stream.close")["snapshot"], json!(null), "an ending does not repeat the text");
    wait_until("both messages", || w.api.get("/plugins/wk.plugin.example/count").json() == json!({"stored": 2}));

    let args = format!("chat --uid alice --to helper --history 0 --linger 60 --addr {}", w.server.tcp());
    let mut chat = Command::new(wukong_tests::server_binary());
    let mut chat = chat.args(args.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    chat.stdin.take().unwrap().write_all(b"oh heck\n").unwrap();
    let streamed_line =
        BufReader::new(chat.stdout.take().unwrap()).lines().map(Result::unwrap).find(|l| l.contains("streamed"));
    chat.kill().and_then(|()| chat.wait()).unwrap();
    assert_eq!(streamed_line.unwrap().trim(), "helper (streamed): You said: oh ***");
}

#[test]
#[ignore = "needs Python 3"]
fn send_hooks_run_by_priority_and_stop_at_first_rejection() {
    let w = World::start(Options::default(), &[("a", -1), ("c", 5), ("b", 5)]);
    let mut ann = w.connect("ann");
    let rejections =
        [("reason 4", 4), ("reason 25", 25), ("reason 77", 77), ("reason 257", 15), ("error", 15), ("malformed", 15)];
    for (command, reason) in rejections {
        assert_eq!(ann.send_to_bob(command), reason, "{command}");
    }
    assert_eq!(ann.send_to_bob("too long"), 15);
    assert_eq!(["hi", "reason 0", "reason 1"].map(|command| ann.send_to_bob(command)), [1; 3]);
    let conn = &w.api.get("/connz").json()["connections"][0]["id"];
    assert_eq!(w.probe_observed("a", "sender"), json!(["ann", "bob", 1, 1, "ann", conn]));
    w.send_via_api("from the API", json!({"channel_id": "bob", "channel_type": 1}));
    assert_eq!(w.history(), ["hi+b+c+a", "reason 0", "reason 1", "from the API"]);
    assert_eq!(w.probe_observed("c", "intercepted"), json!(["hi+b", "reason 0", "reason 1"]));
}

#[test]
#[ignore = "needs Python 3"]
fn bots_get_user_messages_and_persist_after_gets_stored_messages() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.post_ok(
        "/channel",
        json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob", "bot", "former"]}),
    );
    w.bind("a", "bot");
    w.bind("a", "former");
    w.post_ok("/plugin/unbind", json!({"plugin_no": "a", "uid": "former"}));
    w.send_via_api("system", json!({"from_uid": ""}));
    w.send_via_api("own", json!({"from_uid": "bot"}));
    w.send_via_api("command", json!({"header": {"sync_once": 1, "no_persist": 1}}));
    assert_eq!(w.call("/message/send", json!({"3": "bob", "4": "g", "5": 2, "6": "plugin"}), "1").status, 201);
    w.send_via_api("group", json!({}));
    let stored = json!([
        ["____system", "g", 1, "system"],
        ["ann", "g", 4, "group"],
        ["bob", "g", 3, "plugin"],
        ["bot", "g", 2, "own"]
    ]);
    assert_eq!(wait_for_observed(&w, "stored", 4), stored);
    w.send_via_api("transient", json!({"channel_id": "bot", "channel_type": 1, "header": {"no_persist": 1}}));
    assert_eq!(
        wait_for_observed(&w, "received", 2),
        json!([["ann", "bot", "bot", "transient"], ["ann", "bot", "g", "group"]])
    );
}

/// An *audience* is a list of `subscribers` in the send request. It restricts a message to those members of the
/// channel.
#[test]
#[ignore = "needs Python 3"]
fn audience_messages_are_hidden_from_plugins() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.post_ok("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob", "bot"]}));
    w.bind("a", "bot");
    w.send_via_api("for bob", json!({"subscribers": ["bob"]}));
    w.send_via_api("for the bot", json!({"subscribers": ["bot"]}));
    w.send_via_api("for all", json!({}));
    assert_eq!(wait_for_observed(&w, "stored", 1), json!([["ann", "g", 3, "for all"]]));
    assert_eq!(wait_for_observed(&w, "received", 1), json!([["ann", "bot", "g", "for all"]]));
    assert_eq!(
        w.call("/channel/messages", json!({"1": {"1": "g", "2": 2, "4": 1}}), "1.5.11").json(),
        json!(["for all"])
    );
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_receives_missed_messages_after_restart() {
    let mut w = World::start(Options::default(), &[("a", 0)]);
    w.post_ok("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bot"]}));
    w.bind("a", "bot");
    let release = w.block_restart("a");
    assert_eq!(w.connect("ann").send_to_bob("crash"), 15);
    w.send_via_api("one", json!({}));
    w.server.restart();
    w.send_via_api("two", json!({}));
    release();
    assert_eq!(wait_for_observed(&w, "stored", 2), json!([["ann", "g", 1, "one"], ["ann", "g", 2, "two"]]));
    assert_eq!(wait_for_observed(&w, "received", 2), json!([["ann", "bot", "g", "one"], ["ann", "bot", "g", "two"]]));
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_can_call_server_api() {
    let w = World::start(Options::default(), &[("a", 0), ("b", 0)]);
    let call = |path, fields, pick| w.call(path, fields, pick).json();
    for payload in ["1", "2", "3"] {
        assert!(call("/message/send", json!({"3": "ann", "4": "bob", "5": 1, "6": payload}), "1")[0].is_i64());
    }
    wait_until("a conversation", || call("/conversation/channels", json!({"1": "bob"}), "1.1") == json!(["bob@ann"]));
    let pages =
        json!({"1": [{"1": "bob@ann", "2": 1, "4": 1}, {"1": "unused", "2": 2}, {"1": "bob@ann", "2": 1, "3": 3}]});
    assert_eq!(call("/channel/messages", pages, "1.5.11"), json!(["1", "3"]));
    assert_eq!(call("/cluster/config", json!({}), "2.2"), json!(vec![1001; 64]));
    assert_eq!(call("/cluster/channels/belongNode", json!({"1": {"1": "g", "2": 2}}), "1.2.1"), json!(["g"]));
    assert_eq!(call("/plugin/httpForward", json!({"1": "b", "2": -1, "3": {"2": "/"}}), "2.2"), json!(["1", "b"]));
    w.post_ok("/channel", json!({"channel_id": "banned", "channel_type": 2, "ban": 1}));
    for (path, fields, expected_error) in [
        ("/no/such", json!({}), "status 2"),
        ("/message/send", json!({"4": "bob", "5": 1}), "payload"),
        ("/message/send", json!({"3": "ann", "4": "banned", "5": 2, "6": "x"}), "Ban"),
        ("/plugin/httpForward", json!({"1": "b", "2": 7}), "node 7 does not exist"),
        ("/stream/close", json!({"1": "none"}), "no stream"),
    ] {
        let response = w.call(path, fields, "1");
        assert!(response.status == 500 && response.body.contains(expected_error), "{path}: {response:?}");
    }

    let mut cid = w.connect("cid");
    let stream = call("/stream/open", json!({"3": "bot", "4": "cid", "5": 1}), "1");
    call("/stream/write", json!({"2": stream[0], "7": "half"}), "1");
    assert_eq!(cid.next_event("stream.delta")["delta"], "half");
    assert_eq!(cid.send_to_bob("crash"), 15);
    assert_eq!(cid.next_event("stream.error")["error"], "the plugin ended");
    let history = json!({"login_uid": "cid", "channel_id": "bot", "channel_type": 1, "event_summary_mode": "full"});
    let page = w.api.post("/channel/messagesync", &history).json();
    assert_eq!(page["messages"][0]["event_meta"]["events"][0]["snapshot"]["text"], "half");
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_receives_http_requests_without_server_secrets() {
    let options = Options::default().env("WK_MANAGERTOKEN", "secret").env("AWS_SECRET_ACCESS_KEY", "secret");
    let w = World::start(options.env("UNLISTED", "1").env("FOR_PLUGINS", "1").env("WK_PLUGIN_ENV", "FOR_PLUGINS"), &[]);
    w.install("a", probe_script("a", 0));
    let request =
        |method, path| w.api.request(method, path, &[("token", "secret"), ("x-two", "1"), ("x-two", "2")], "body");
    wait_until("the plugin to start", || request("GET", "/plugins/a/").status == 201);
    assert_eq!(w.api.get("/plugins/a/").status, 401);
    let response = request("PUT", "/plugins/a/x%20y/z?q=1&q=2");
    let echoed = response.json();
    assert_eq!(response.header("x-probe"), Some("a"));
    assert_eq!(
        json!([echoed["method"], echoed["path"], echoed["query"], echoed["body"]]),
        json!(["PUT", "/x y/z", {"q": "1"}, "body"])
    );
    assert_eq!(json!(["X-Two", "Host", "Token"].map(|name| &echoed["headers"][name])), json!(["1", null, null]));
    let authorization = |headers: &[(&str, &str)]| {
        w.api.request("GET", "/plugins/a/x", headers, "").json()["headers"]["Authorization"].take()
    };
    let (bearer, own) = (("Authorization", "Bearer secret"), ("Authorization", "Bearer own"));
    let received = [&[bearer][..], &[bearer, ("token", "secret")], &[own, ("token", "secret")]].map(authorization);
    assert_eq!(json!(received), json!([null, null, "Bearer own"]));
    let names = request("GET", "/plugins/a/seen").json()["environment"].to_string();
    let passed = ["PATH", "FOR_PLUGINS", "WK_", "AWS_", "UNLISTED"].map(|name| names.contains(&format!("\"{name}")));
    assert_eq!(passed, [true, true, false, false, false], "{names}");
    let (unknown, timed_out) = (request("GET", "/plugins/b/"), request("GET", "/plugins/a/hang"));
    assert_eq!((unknown.status, unknown.json()), (400, json!({"msg": "plugin not found", "status": 404})));
    assert_eq!((timed_out.status, timed_out.body.as_str()), (500, "context deadline exceeded"));
}

#[test]
#[ignore = "needs Python 3"]
fn config_survives_backup_and_restore() {
    let (old, repository) = (World::start(Options::default(), &[("a", 0)]), Repository::local());
    let config = json!({"key": "hush-hush", "count": 2});
    assert_eq!(old.configure("a", config.clone()), 200);
    repository.back_up(&old.server);
    let mut server = Server::new(old.server.options.clone());
    repository.run_ok("restore", Some(&server.data_dir()));
    server.launch();
    let restored = World { api: server.api(), server };
    restored.install("a", probe_script("a", 0));
    restored.wait_until_running("a");
    wait_until("the config to be restored", || restored.probe_observed("a", "config") == config);
}

#[test]
#[ignore = "needs Python 3"]
fn config_and_bindings_are_validated_and_persisted() {
    let mut w = World::start(Options::default(), &[("a", 0)]);
    w.bind("a", "bot");
    assert_eq!(w.api.post("/plugin/bind", &json!({"plugin_no": "../a", "uid": "bot"})).status, 400);
    assert_eq!(w.configure("a", json!({"name": "n", "key": "hush-hush", "on": true})), 200);
    assert_eq!(w.configure("a", json!({"key": "******", "count": 2, "on": null})), 200);
    for invalid in [json!({"count": "2"}), json!({"key": 1}), json!({"on": 1}), json!({"other": ""}), json!([])] {
        assert_eq!(w.configure("a", invalid), 400);
    }
    let config = json!({"key": "hush-hush", "count": 2});
    assert_eq!(w.probe_observed("a", "config"), config);
    w.server.restart();
    wait_until("the config to be restored", || w.probe_observed("a", "config") == config);
    assert_eq!(w.plugin_info("a")["config"], json!({"key": "******", "count": 2}));
    assert!(!w.server.log().contains("hush-hush"));

    w.post_ok("/plugin/uninstall", json!({"plugin_no": "a"}));
    wait_until("the plugin to exit", || w.processes("a") == (2, 0));
    assert!(
        w.plugin_info("a").is_null() && !w.file("a").exists() && w.server.dir().join("plugins/plugindata/a").is_dir()
    );
    assert_eq!(w.api.get("/plugin/bind?plugin_no=a").json()[0]["uid"], "bot");
    assert_eq!(w.api.get("/plugin/bind?uid=other").json(), json!([]));
    assert_eq!((w.configure("a", json!({})), w.connect("ann").send_to_bob("reason 4")), (400, 1));

    w.server.kill9();
    let records = w.server.data_dir().join("PLUGINS");
    assert_eq!(fs::metadata(&records).unwrap().mode() & 0o777, 0o600);
    fs::write(&records, fs::read_to_string(&records).unwrap().replace("bot", "bob")).unwrap();
    assert!(w.server.try_launch().is_err());
    w.wait_for_log("PLUGINS cannot be used");
}
