//! Tests a server without working plugins. The other plugin tests need Python and are in `external/plugins`.

use wukong_tests::support::Options;
use wukong_tests::support::plugins::World;

#[test]
fn server_without_plugins_works_and_creates_no_plugin_files() {
    let mut w = World::start(Options::default(), &[]);
    assert_eq!(w.connect("ann").send_to_bob("hi"), 1);
    for name in ["plugins", "data/PLUGINS", "data/plugins.sock"] {
        assert!(!w.server.dir().join(name).exists(), "{name}");
    }
    assert!(w.server.sigterm().success());
    let w = World::start(
        Options::default().env("WK_PLUGIN_DIR", "/dev/null/x").env("WK_PLUGIN_SOCKETPATH", "/dev/null/s"),
        &[],
    );
    w.wait_for_log("plugin.socketPath");
    assert_eq!(w.connect("ann").send_to_bob("hi"), 1);
}

#[test]
fn restart_backoff_of_failing_plugin_doubles() {
    let w = World::start(Options::default(), &[]);
    w.install("broken", "#!/bin/sh\nexit 3\n");
    w.wait_for_log("file=broken.wkp backoff=4s");
    let log = w.server.log();
    let backoffs: Vec<&str> = log.split("file=broken.wkp backoff=").skip(1).take(3).map(|rest| &rest[..2]).collect();
    assert_eq!(backoffs, ["1s", "2s", "4s"]);
}
