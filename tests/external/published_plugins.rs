//! The published plugins `hello` and `ai-example`, as finished binaries from the folder `WUKONG_PLUGINS`.

use serde_json::json;
use std::fs;
use wukong_tests::support::plugins::{World, text};
use wukong_tests::support::{Options, until};
use wukong_tests::workspace_root;

#[test]
#[ignore = "needs hello.wkp and ai-example.wkp in WUKONG_PLUGINS"]
fn the_published_plugins_run_unchanged() {
    let remedy = "set WUKONG_PLUGINS to a folder with hello.wkp and ai-example.wkp (docs/plugins.md)";
    let folder = workspace_root().join(std::env::var_os("WUKONG_PLUGINS").unwrap_or_else(|| panic!("{remedy}")));
    let (hello, ai) = ("wk.plugin.hello", "wk.plugin.ai-example");
    let mut w = World::start(Options::default(), &[]);
    for name in ["hello", "ai-example"] {
        let file = folder.join(format!("{name}.wkp"));
        w.install(name, fs::read(&file).unwrap_or_else(|e| panic!("cannot read {}: {e}; {remedy}", file.display())));
    }
    w.runs(hello);
    w.runs(ai);
    assert_eq!(w.api.get("/plugins/wk.plugin.hello/hello?name=ann").json(), json!({"say": "hello ann"}));

    let (mut ann, mut bob) = (w.person("ann"), w.person("bob"));
    assert_eq!(ann.say(&text("good day")), 1);
    assert_eq!(bob.message(), json!(["ann", "hello"]));
    w.logs("PersistAfter: [messageId:");

    w.bind(ai, "bot");
    ann.write("bot", &text("who are you?"));
    assert_eq!(ann.message(), json!(["bot", "我是AIExample,收到您的消息：hello"]));
    assert_eq!(
        w.row(ai)["config_template"],
        json!({"fields": [{"name": "name", "type": "string", "label": "AI名字"}]})
    );
    assert_eq!((w.configure(ai, json!({"name": "Ada"})), w.configure(hello, json!({"test": "new"}))), (200, 200));
    w.logs("config update... new");

    w.server.restart();
    let mut ann = w.person("ann");
    ann.write("bot", &text("and now?"));
    until("an answer by the new name", || ann.message() == json!(["bot", "我是Ada,收到您的消息：hello"]));
    assert!(w.server.sigterm().success());
    for last in
        ["plugin stop...", "hello.wkp is stopped (exit status: 0)", "ai-example.wkp is stopped (exit status: 0)"]
    {
        w.logs(last);
    }
}
