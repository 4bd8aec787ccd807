//! A server without plugins. The tests with plugins need Python, and are in `external/plugins`.

use wukong_tests::support::Options;
use wukong_tests::support::plugins::World;

#[test]
fn without_plugins_nothing_is_made_and_nothing_fails() {
    let mut w = World::start(Options::default(), &[]);
    assert_eq!(w.person("ann").say("hi"), 1);
    for name in ["plugins", "data/PLUGINS", "data/plugins.sock"] {
        assert!(!w.server.dir().join(name).exists(), "{name}");
    }
    assert!(w.server.sigterm().success());
    let w = World::start(
        Options::default().env("WK_PLUGIN_DIR", "/dev/null/x").env("WK_PLUGIN_SOCKETPATH", "/dev/null/s"),
        &[],
    );
    w.logs("plugin.socketPath");
    assert_eq!(w.person("ann").say("hi"), 1);
}
