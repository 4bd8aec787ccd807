//! Runs upstream's published plugins `hello` and `ai-example`. The prebuilt binaries must be in the directory that
//! `WUKONG_PLUGINS` specifies.

use serde_json::json;
use std::fs;
use wukong_tests::support::plugins::{World, text};
use wukong_tests::support::{Options, wait_until};
use wukong_tests::workspace_root;

#[test]
#[ignore = "needs hello.wkp and ai-example.wkp in WUKONG_PLUGINS"]
fn published_plugins_run_unchanged() {
    let hint = "set WUKONG_PLUGINS to a directory with hello.wkp and ai-example.wkp (docs/guide/plugins.md)";
    let dir = workspace_root().join(std::env::var_os("WUKONG_PLUGINS").unwrap_or_else(|| panic!("{hint}")));
    let (hello, ai) = ("wk.plugin.hello", "wk.plugin.ai-example");
    let mut w = World::start(Options::default(), &[]);
    for name in ["hello", "ai-example"] {
        let file = dir.join(format!("{name}.wkp"));
        w.install(name, fs::read(&file).unwrap_or_else(|e| panic!("cannot read {}: {e}; {hint}", file.display())));
    }
    w.wait_until_running(hello);
    w.wait_until_running(ai);
    assert_eq!(w.api.get("/plugins/wk.plugin.hello/hello?name=ann").json(), json!({"say": "hello ann"}));

    let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
    assert_eq!(ann.send_to_bob(&text("good day")), 1);
    assert_eq!(bob.next_message(), json!(["ann", "hello"]));
    w.wait_for_log("PersistAfter: [messageId:");

    w.bind(ai, "bot");
    ann.send_to("bot", &text("who are you?"));
    assert_eq!(ann.next_message(), json!(["bot", "我是AIExample,收到您的消息：hello"]));
    assert_eq!(
        w.plugin_info(ai)["config_template"],
        json!({"fields": [{"name": "name", "type": "string", "label": "AI名字"}]})
    );
    assert_eq!((w.configure(ai, json!({"name": "Ada"})), w.configure(hello, json!({"test": "new"}))), (200, 200));
    w.wait_for_log("config update... new");

    w.server.restart();
    let mut ann = w.connect("ann");
    ann.send_to("bot", &text("and now?"));
    wait_until("a reply with the configured name", || {
        ann.next_message() == json!(["bot", "我是Ada,收到您的消息：hello"])
    });
    assert!(w.server.sigterm().success());
    for line in [
        "plugin stop...",
        "plugin stopped file=hello.wkp status=exit status: 0",
        "plugin stopped file=ai-example.wkp status=exit status: 0",
    ] {
        w.wait_for_log(line);
    }
}
