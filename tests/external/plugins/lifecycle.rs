//! Tests how the server starts, restarts and stops plugins, and how it handles plugins that fail.
//!
//! The tests use the probe plugin in `probe.py`. The probe treats certain message payloads, such as `crash`, as
//! commands. It appends `+` and its *plugin number* to any other payload, so the stored payload shows which plugins
//! ran. A plugin number is upstream's term for a plugin's ID. It is a string, such as `a`.
//!
//! `World::start` installs one probe for each pair of plugin number and priority. `send_to_bob` returns the reason code
//! of the SENDACK: 1 is `Success` and 15 is `SystemError`. `processes` returns how many processes of a plugin were
//! started, and how many are still alive.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use wukong_tests::support::plugins::{World, probe_script};
use wukong_tests::support::{Options, TIMEOUT, TempDir, wait_for, wait_until};

/// Makes plugin `a` fail by sending it `command`. Asserts that only that message is rejected, that the server logs
/// `expected_log`, and that later messages skip the plugin until it has restarted.
fn assert_only_one_message_fails(command: &str, expected_log: &str) {
    let w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    let (mut ann, release) = (w.connect("ann"), w.block_restart("a"));
    assert_eq!([command, "away", "away"].map(|payload| ann.send_to_bob(payload)), [15, 1, 1]);
    w.wait_for_log(expected_log);
    release();
    w.wait_until_running("a");
    assert_eq!(ann.send_to_bob("back"), 1);
    assert_eq!(w.history(), ["away+b", "away+b", "back+a+b"]);
    assert!(w.plugin_info("a")["last_error"].is_string() && w.plugin_info("b")["last_error"].is_null());
}

#[test]
#[ignore = "needs Python 3"]
fn crashed_plugin_fails_only_one_message() {
    assert_only_one_message_fails("crash", "the plugin exited (exit status: 3)");
}

#[test]
#[ignore = "needs Python 3"]
fn flooding_plugin_fails_only_one_message() {
    assert_only_one_message_fails("heartbeats", "floods the server with frames");
    assert_only_one_message_fails("requests", "floods the server with requests");
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_protocol_violation_fails_only_one_message() {
    assert_only_one_message_fails("huge", "a frame of 2130706432 bytes");
    assert_only_one_message_fails("garbage", "does not start with WUKONG");
}

#[test]
#[ignore = "needs Python 3"]
fn hung_plugin_fails_only_one_of_many_waiting_messages() {
    let w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    let mut users: Vec<_> = (0..8).map(|n| w.connect(&format!("u{n}"))).collect();
    users.iter_mut().for_each(|user| user.send_to("bob", "hang a"));
    let mut reasons: Vec<u8> = users.iter_mut().map(|user| user.next_ack_reason()).collect();
    reasons.sort_unstable();
    assert_eq!(reasons, [1, 1, 1, 1, 1, 1, 1, 15]);
    assert_eq!(w.probe_observed("b", "intercepted").as_array().unwrap().len(), 7);
    w.wait_until_running("a");
    assert_eq!(w.processes("a"), (2, 1));
    assert!(w.plugin_info("a")["last_error"].as_str().unwrap().contains("hangs"));
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_that_responds_to_other_messages_survives_a_timeout() {
    let w = World::start(Options::default(), &[("a", 0)]);
    let (mut ann, mut cid) = (w.connect("ann"), w.connect("cid"));
    let ignored = std::thread::spawn(move || ann.send_to_bob("no response"));
    wait_until("the timeout", || {
        assert_eq!(cid.send_to_bob("reason 4"), 4);
        ignored.is_finished()
    });
    assert_eq!(ignored.join().unwrap(), 15);
    assert_eq!(cid.send_to_bob("reason 4"), 4, "the plugin must still check messages");
    assert_eq!(w.processes("a"), (1, 1));
}

#[test]
#[ignore = "needs Python 3"]
fn excess_plugin_output_is_dropped() {
    let w = World::start(Options::default(), &[("a", 0)]);
    assert_eq!(w.connect("ann").send_to_bob("print"), 1);
    w.wait_for_log("plugin output exceeds the rate limit; dropping lines");
    assert!((1..1_000).contains(&w.server.log().matches("file=a.wkp line=noise").count()));
}

#[test]
#[ignore = "needs Python 3"]
fn messages_are_rejected_while_fail_closed_plugin_is_down() {
    let w = World::start(Options::default().env("WK_PLUGIN_FAILCLOSED", "a"), &[]);
    let mut ann = w.connect("ann");
    assert_eq!(ann.send_to_bob("before"), 15);
    w.install("a", probe_script("a", 0));
    w.wait_until_running("a");
    let release = w.block_restart("a");
    assert_eq!(["there", "crash", "away"].map(|payload| ann.send_to_bob(payload)), [1, 15, 15]);
    release();
    wait_until("a message to be accepted", || ann.send_to_bob("back") == 1);
    assert_eq!(w.history(), ["there+a", "back+a"]);
}

#[test]
#[ignore = "needs Python 3"]
fn error_text_of_plugin_is_not_kept() {
    let w = World::start(Options::default(), &[("a", 0)]);
    assert_eq!(w.connect("ann").send_to_bob("error"), 15);
    let calls = wait_for("a failed call", TIMEOUT, || {
        Some(w.api.get("/hooks/calls").body).filter(|calls| calls.contains("answered with status 1"))
    });
    assert!(!calls.contains("requested error"), "{calls}");
}

#[test]
#[ignore = "needs Python 3"]
fn fail_open_plugin_failure_rejects_no_message() {
    let w = World::start(Options::default().env("WK_PLUGIN_FAILOPEN", "a"), &[("a", 0)]);
    let mut ann = w.connect("ann");
    assert_eq!(["reason 4", "error", "crash", "away"].map(|payload| ann.send_to_bob(payload)), [4, 1, 1, 1]);
}

#[test]
#[ignore = "needs Python 3"]
fn server_restarts_leave_one_process_per_plugin() {
    let mut w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    for restart in 1..=10 {
        // Crash the server only on Linux, where the kernel then kills its plugins. On other systems, the new server can
        // stop an orphaned plugin only if that plugin reconnects, and the probe does not reconnect.
        if restart % 2 == 0 && cfg!(target_os = "linux") {
            w.server.kill9();
        } else {
            assert!(w.server.sigterm().success());
            assert_eq!([w.processes("a"), w.processes("b")], [(restart, 0); 2]);
        }
        w.server.launch();
        // Send immediately. The server delays the first message until the plugins are running.
        assert_eq!(w.connect("ann").send_to_bob("hi"), 1);
        w.wait_until_running("a");
        w.wait_until_running("b");
    }
    // Each message should have passed through both plugins. On a busy host, however, the server may stop waiting for a
    // plugin that starts slowly. The server then logs a warning, so count these warnings too.
    let intercepted_by_both = w.history().iter().filter(|payload| *payload == "hi+a+b").count();
    assert!(
        intercepted_by_both + w.server.log().matches("messages no longer wait for it").count() >= 10,
        "{:?}",
        w.history()
    );
    assert_eq!([w.processes("a"), w.processes("b")], [(11, 1); 2]);
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_ignoring_stop_and_sigterm_is_killed_with_its_wrapper() {
    let mut w = World::start(Options::default().shorten_timeout("plugin-stop", 200), &[]);
    w.install(".inner", probe_script("ignores-stop", 0));
    w.install("wrapper", "#!/bin/sh\n./.inner.wkp \"$@\"\necho ended\n");
    w.wait_until_running("ignores-stop");
    assert!(w.server.sigterm().success());
    wait_until("the plugin to exit", || w.processes("ignores-stop") == (1, 0));
}

/// Starts a server and keeps appending to the file of plugin `a`. Asserts that the plugin does not start during the
/// writes.
///
/// Returns `None` if this thread stalled between two writes for so long that the server may legitimately have started
/// the plugin. The caller must then retry.
fn install_slowly() -> Option<World> {
    /// The server starts a plugin once its file has not changed for this long (`plugins::limits::FILE_STABLE_DELAY`).
    const DEBOUNCE: Duration = Duration::from_secs(1);
    let w = World::start(Options::default(), &[("b", 0)]);
    // The script is runnable after the first write, so a premature start would show up in the process count.
    let script = probe_script("a", 1);
    let started = Instant::now();
    let mut previous_write = started;
    w.install("a", script);
    while started.elapsed() < 3 * DEBOUNCE {
        std::thread::sleep(Duration::from_millis(25));
        let this_write = Instant::now();
        let written = File::options().append(true).open(w.file("a")).and_then(|mut file| file.write_all(b"# more\n"));
        let processes = w.processes("a");
        if previous_write.elapsed() >= DEBOUNCE {
            return None;
        }
        written.unwrap();
        assert_eq!(processes, (0, 0));
        previous_write = this_write;
    }
    Some(w)
}

#[test]
#[ignore = "needs Python 3"]
fn plugin_starts_restarts_and_stops_as_its_file_changes() {
    let w = wait_for("an installation without a stall", TIMEOUT, install_slowly);
    w.wait_until_running("a");
    assert_eq!(w.processes("a"), (1, 1));
    w.install("a", probe_script("a", 2));
    wait_until("the new version", || w.plugin_info("a")["priority"] == 2);
    assert_eq!(w.processes("a"), (2, 1));
    fs::remove_file(w.file("a")).unwrap();
    wait_until("the plugin to stop", || w.processes("a") == (2, 0) && w.plugin_info("a")["status"] == 3);
    fs::write(w.file("plain"), probe_script("plain", 0)).unwrap();
    w.wait_for_log("chmod +x");
}

#[test]
#[ignore = "needs Python 3"]
fn later_of_two_files_with_same_plugin_no_runs() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.install("copy", probe_script("a", 0));
    w.wait_for_log("plugin stopped because another plugin has the same number; remove one of them file=a.wkp");
    w.wait_until_running("a");
    assert_eq!((w.processes("a"), w.plugin_info("a")["name"].as_str()), ((2, 1), Some("copy.wkp")));
    fs::remove_file(w.file("copy")).unwrap();
    wait_until("a.wkp to run again", || w.plugin_info("a")["name"] == "a.wkp" && w.processes("a") == (3, 1));
}

fn socket_path(w: &World) -> PathBuf {
    w.probe_observed("a", "socket").as_str().unwrap().into()
}

#[test]
#[ignore = "needs Python 3"]
fn each_server_has_private_socket_for_any_data_dir() {
    let dir = TempDir::new();
    let worlds = ["Capitals".to_owned(), "long".repeat(30)]
        .map(|name| World::start(Options::default().env("WK_DATADIR", dir.path().join(name)), &[("a", 0)]));
    assert_ne!(socket_path(&worlds[0]), socket_path(&worlds[1]));
    for mut w in worlds {
        let socket = socket_path(&w);
        assert!(!socket.to_str().unwrap().contains(char::is_uppercase));
        let modes = [&socket, socket.parent().unwrap()].map(|path| fs::metadata(path).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o600, 0o700]);
        w.server.sigterm();
        assert!(!socket.parent().unwrap().exists());
    }
    let output = Command::new(wukong_tests::server_binary())
        .args(["config", "--plugin-socket-path", "/A.sock"])
        .output()
        .unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("capital letters"));
}

/// Acts as a plugin that the server did not start. Connects to `socket` with the uid `wk.demo`, and sends
/// `/plugin/start` with `plugin_no`. The connect, connack and heartbeat frames are the test vectors in section 3.2 of
/// `docs/spec/backend-integration.md`.
fn connect_manually(socket: &Path, plugin_no: &[u8; 7]) -> UnixStream {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(b"WUKONG\x01\0\0\0\x17\x01\0\0\0\0\0\0\0\x07\0wk.demo\0\0\0\0\0\0WUKONG\x05").unwrap();
    read_until(&mut stream, b"WUKONG\x02\0\0\0\x0d\x01\0\0\0\0\0\0\0\0\0\0\0\0WUKONG\x05");
    stream.write_all(b"WUKONG\x03\0\0\0\x24\x02\0\0\0\0\0\0\0\x0d\0/plugin/start\x09\0\0\0\x0a\x07").unwrap();
    stream.write_all(plugin_no).unwrap();
    stream
}

/// Reads from `stream` until the received bytes end with `expected`.
fn read_until(stream: &mut UnixStream, expected: &[u8]) {
    let (mut received, mut byte) = (Vec::new(), [0]);
    while !received.ends_with(expected) {
        stream.read_exact(&mut byte).unwrap_or_else(|e| panic!("{e} after {}", received.escape_ascii()));
        received.extend(byte);
    }
}

#[test]
#[ignore = "needs Python 3"]
fn only_configured_socket_accepts_manually_started_plugins() {
    let w = World::start(Options::default(), &[("a", 0)]);
    let mut manual_plugin = connect_manually(&socket_path(&w), b"wk.demo");
    read_until(&mut manual_plugin, b"did not start the plugin");
    read_until(&mut manual_plugin, b"/stop");

    // Use `/tmp` directly. The path of the default temporary directory may contain uppercase characters, and the server
    // rejects those in a socket path.
    let socket = PathBuf::from(format!("/tmp/wukongim-test-{}.sock", std::process::id()));
    let mut w = World::start(Options::default().env("WK_PLUGIN_SOCKETPATH", &socket), &[]);
    wait_until("the socket", || UnixStream::connect(&socket).is_ok());
    read_until(&mut connect_manually(&socket, b"another"), b"must equal the uid in the connect frame");
    let mut first = connect_manually(&socket, b"wk.demo");
    w.wait_until_running("wk.demo");
    let _second = connect_manually(&socket, b"wk.demo");
    read_until(&mut first, b"/stop");
    first.read_to_end(&mut Vec::new()).expect("the server closes the first connection");
    w.wait_until_running("wk.demo");
    w.server.sigterm();
}
