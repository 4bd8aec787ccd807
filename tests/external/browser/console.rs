//! Browser tests for the console (docs/operations/console.md). Each test starts servers and runs one of the scripts
//! `web/tests/console-*.mjs`.

use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::plugins::require_python;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Options, Server, TempDir, browser};
use wukong_tests::workspace_root;

/// The webhook backend port and the plugins that the console tests use.
struct Fixture {
    /// The port on which the browser script runs a webhook backend.
    backend_port: Port,
    /// A directory with two plugins. The first prints its configuration, including a secret value. The second always
    /// fails to start.
    plugin_dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        require_python();
        let example = fs::read_to_string(workspace_root().join("docs/example_plugin.py"))
            .expect("failed to read the example plugin");
        let verbose =
            example.replace(r#""The word to hide")"#, r#""The word to hide"), ("key", "secret", "API key")"#).replace(
                "self.config = json.loads(body)",
                "self.config = json.loads(body); print('configured:', self.config, flush=True)",
            );
        let broken = "#!/bin/sh\necho 'cannot read dictionary.txt'\nexit 3\n";
        let plugin_dir = TempDir::new();
        for (name, text) in [("example.wkp", verbose.as_str()), ("translate.wkp", broken)] {
            let path = plugin_dir.path().join(name);
            fs::write(&path, text).expect("failed to write the plugin");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o700))
                .expect("failed to make the plugin executable");
        }
        Self { backend_port: Port::claim(), plugin_dir }
    }

    fn options(&self) -> Options {
        with_console()
            .arg("--token-auth")
            .env("WK_HISTORY_INTERVAL", "1s")
            .env("WK_PLUGIN_DIR", self.plugin_dir.path())
            .env("WK_PLUGIN_FAILOPEN", "wk.plugin.example")
            .env("WK_WEBHOOK_HTTPADDR", format!("http://127.0.0.1:{}/", self.backend_port.number()))
            .env("WK_WEBHOOK_MAXRETRYAGE", "1s")
    }

    fn run(&self, script: &str, nodes: &[Server]) {
        let nodes: Value = nodes.iter().map(Server::ready_info).collect();
        browser::run(script, &json!({"nodes": nodes, "backendPort": self.backend_port.number()}));
    }
}

#[test]
#[ignore = "needs Node.js and Chromium, and Python 3"]
fn every_page_shows_cluster_activity() {
    let fixture = Fixture::new();
    fixture.run("console-pages.mjs", &Cluster::start(&fixture.options()).nodes);
}

#[test]
#[ignore = "needs Node.js and Chromium"]
fn cluster_page_shows_and_drives_moves() {
    let (mut cluster, dir) = (Cluster::with_node_list(4, &with_console().arg("--shards=1")), TempDir::new());
    let stall_file = dir.path().join("stall");
    for (node, zone) in cluster.nodes.iter_mut().zip(["east", "east", "west", "west"]) {
        node.options.args.push(format!("--zone={zone}").into());
    }
    cluster.nodes[3].options.args.extend(["--test-stall-file".into(), stall_file.clone().into()]);
    cluster.launch();
    let nodes: Value = cluster.nodes.iter().map(Server::ready_info).collect();
    browser::run("console-moves.mjs", &json!({"nodes": nodes, "stallFile": stall_file.display().to_string()}));
}

#[test]
#[ignore = "needs Node.js and Chromium, and Python 3"]
fn read_only_user_works_with_keyboard_chinese_and_dark_mobile_view() {
    let fixture = Fixture::new();
    fixture
        .run("console-read-only.mjs", &[Server::start(fixture.options().arg("--auth-user=rita:her password:[*:r]"))]);
}

/// Run with `CHANNELS=100000` and `--nocapture` to reproduce the measurement in docs/operations/console.md.
#[test]
#[ignore = "needs Node.js and Chromium"]
fn start_page_is_small_and_requests_no_lists() {
    let channels: u32 = std::env::var("CHANNELS").map_or(200, |n| n.parse().expect("CHANNELS is a number"));
    let server = Server::start(with_console());
    print!("{}", browser::run("console-load.mjs", &json!({"nodes": [server.ready_info()], "channels": channels})));
}
