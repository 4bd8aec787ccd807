//! How plugins start, fail and end.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use wukong_tests::support::plugins::{World, probe};
use wukong_tests::support::{Options, TIMEOUT, TempDir, until, wait_for};

fn costs_one_message(order: &str, why: &str) {
    let w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    let (mut ann, release) = (w.person("ann"), w.hold_back("a"));
    assert_eq!([order, "away", "away"].map(|payload| ann.say(payload)), [15, 1, 1]);
    w.logs(why);
    release();
    w.runs("a");
    assert_eq!(ann.say("back"), 1);
    assert_eq!(w.history(), ["away+b", "away+b", "back+a+b"]);
    assert!(w.row("a")["last_error"].is_string() && w.row("b")["last_error"].is_null());
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_that_dies_costs_one_message() {
    costs_one_message("die", "it ended (exit status: 3)");
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_that_floods_costs_one_message() {
    costs_one_message("heartbeats", "floods the server with frames");
    costs_one_message("requests", "floods the server with requests");
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_that_breaks_the_protocol_costs_one_message() {
    costs_one_message("huge", "a frame of 2130706432 bytes");
    costs_one_message("garbage", "does not begin with WUKONG");
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_that_hangs_costs_one_message_however_many_wait() {
    let w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    let mut people: Vec<_> = (0..8).map(|n| w.person(&format!("u{n}"))).collect();
    people.iter_mut().for_each(|person| person.write("bob", "hang a"));
    let mut reasons: Vec<u8> = people.iter_mut().map(|person| person.reason()).collect();
    reasons.sort_unstable();
    assert_eq!(reasons, [1, 1, 1, 1, 1, 1, 1, 15]);
    assert_eq!(w.seen("b", "asked").as_array().unwrap().len(), 7);
    w.runs("a");
    assert_eq!(w.processes("a"), (2, 1));
    assert!(w.row("a")["last_error"].as_str().unwrap().contains("hangs"));
}

#[test]
#[ignore = "needs Python 3"]
fn a_flood_of_output_is_dropped() {
    let w = World::start(Options::default(), &[("a", 0)]);
    assert_eq!(w.person("ann").say("print"), 1);
    w.logs("the rest is dropped");
    assert!((1..1_000).contains(&w.server.log().matches("a.wkp: chatter").count()));
}

#[test]
#[ignore = "needs Python 3"]
fn nothing_passes_without_a_plugin_that_fails_closed() {
    let w = World::start(Options::default().env("WK_PLUGIN_FAILCLOSED", "a"), &[]);
    let mut ann = w.person("ann");
    assert_eq!(ann.say("before"), 15);
    w.install("a", probe("a", 0));
    w.runs("a");
    let release = w.hold_back("a");
    assert_eq!(["there", "die", "away"].map(|payload| ann.say(payload)), [1, 15, 15]);
    release();
    until("a message to pass", || ann.say("back") == 1);
    assert_eq!(w.history(), ["there+a", "back+a"]);
}

#[test]
#[ignore = "needs Python 3"]
fn a_plugin_that_fails_open_costs_no_message() {
    let w = World::start(Options::default().env("WK_PLUGIN_FAILOPEN", "a"), &[("a", 0)]);
    let mut ann = w.person("ann");
    assert_eq!(["reason 4", "error", "die", "away"].map(|payload| ann.say(payload)), [4, 1, 1, 1]);
}

#[test]
#[ignore = "needs Python 3"]
fn ten_restarts_leave_one_process_for_each_plugin() {
    let mut w = World::start(Options::default(), &[("a", 1), ("b", 0)]);
    for restart in 1..=10 {
        // Elsewhere a plugin that outlives a server has to connect again to be stopped, which the probe does not.
        if restart % 2 == 0 && cfg!(target_os = "linux") {
            w.server.kill9();
        } else {
            assert!(w.server.sigterm().success());
            assert_eq!([w.processes("a"), w.processes("b")], [(restart, 0); 2]);
        }
        w.server.launch();
        // At once: the first message waits for them.
        assert_eq!(w.person("ann").say("hi"), 1);
        w.runs("a");
        w.runs("b");
    }
    // On a busy machine the server may give up that wait, and then says so.
    let checked = w.history().iter().filter(|payload| *payload == "hi+a+b").count();
    assert!(checked + w.server.log().matches("wait for it no longer").count() >= 10, "{:?}", w.history());
    assert_eq!([w.processes("a"), w.processes("b")], [(11, 1); 2]);
}

#[test]
#[ignore = "needs Python 3"]
fn what_ignores_stop_and_sigterm_is_killed_with_its_wrapper() {
    let mut w = World::start(Options::default().shorten_timeout("plugin-stop", 200), &[]);
    w.install(".inner", probe("stubborn", 0));
    w.install("wrapper", "#!/bin/sh\n./.inner.wkp \"$@\"\necho ended\n");
    w.runs("stubborn");
    assert!(w.server.sigterm().success());
    until("its end", || w.processes("stubborn") == (1, 0));
}

/// Starts a server, keeps appending to the plugin `a`, and asserts that the plugin does not start meanwhile.
/// Returns `None` if this thread stalled for so long that the server was allowed to start it.
fn install_slowly() -> Option<World> {
    /// The server starts a file that has not changed for this long (`plugins::limits::SETTLE`).
    const DEBOUNCE: Duration = Duration::from_secs(1);
    let w = World::start(Options::default(), &[("b", 0)]);
    // The script is runnable from the first write on, so a premature start is counted.
    let script = probe("a", 1);
    let begun = Instant::now();
    let mut previous_write = begun;
    w.install("a", script);
    while begun.elapsed() < 3 * DEBOUNCE {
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
fn a_file_starts_when_it_is_complete_again_when_it_changes_and_stops_when_it_goes() {
    let w = wait_for("an installation without a stall", TIMEOUT, install_slowly);
    w.runs("a");
    assert_eq!(w.processes("a"), (1, 1));
    w.install("a", probe("a", 2));
    until("the new version", || w.row("a")["priority"] == 2);
    assert_eq!(w.processes("a"), (2, 1));
    fs::remove_file(w.file("a")).unwrap();
    until("its end", || w.processes("a") == (2, 0) && w.row("a")["status"] == 3);
    fs::write(w.file("plain"), probe("plain", 0)).unwrap();
    w.logs("chmod +x");
}

#[test]
#[ignore = "needs Python 3"]
fn of_two_files_with_one_number_the_later_runs() {
    let w = World::start(Options::default(), &[("a", 0)]);
    w.install("copy", probe("a", 0));
    w.logs("a.wkp is stopped while another one has its number");
    w.runs("a");
    assert_eq!((w.processes("a"), w.row("a")["name"].as_str()), ((2, 1), Some("copy.wkp")));
    fs::remove_file(w.file("copy")).unwrap();
    until("the first one", || w.row("a")["name"] == "a.wkp" && w.processes("a") == (3, 1));
}

fn socket_of(w: &World) -> PathBuf {
    w.seen("a", "socket").as_str().unwrap().into()
}

#[test]
#[ignore = "needs Python 3"]
fn each_server_has_a_private_socket_wherever_its_data_is() {
    let folder = TempDir::new();
    let worlds = ["Capitals".to_owned(), "long".repeat(30)]
        .map(|name| World::start(Options::default().env("WK_DATADIR", folder.path().join(name)), &[("a", 0)]));
    assert_ne!(socket_of(&worlds[0]), socket_of(&worlds[1]));
    for mut w in worlds {
        let socket = socket_of(&w);
        assert!(!socket.to_str().unwrap().contains(char::is_uppercase));
        let modes = [&socket, socket.parent().unwrap()].map(|path| fs::metadata(path).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o600, 0o700]);
        w.server.sigterm();
        assert!(!socket.parent().unwrap().exists());
    }
    let named = Command::new(wukong_tests::server_binary())
        .args(["config", "--plugin-socket-path", "/A.sock"])
        .output()
        .unwrap();
    assert!(!named.status.success() && String::from_utf8_lossy(&named.stderr).contains("capital letters"));
}

/// Connects as `wk.demo` with the vectors of backend-integration 3.2, and starts with this number.
fn by_hand(socket: &Path, no: &[u8; 7]) -> UnixStream {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(b"WUKONG\x01\0\0\0\x17\x01\0\0\0\0\0\0\0\x07\0wk.demo\0\0\0\0\0\0WUKONG\x05").unwrap();
    hears(&mut stream, b"WUKONG\x02\0\0\0\x0d\x01\0\0\0\0\0\0\0\0\0\0\0\0WUKONG\x05");
    stream.write_all(b"WUKONG\x03\0\0\0\x24\x02\0\0\0\0\0\0\0\x0d\0/plugin/start\x09\0\0\0\x0a\x07").unwrap();
    stream.write_all(no).unwrap();
    stream
}

fn hears(stream: &mut UnixStream, wanted: &[u8]) {
    let (mut heard, mut byte) = (Vec::new(), [0]);
    while !heard.ends_with(wanted) {
        stream.read_exact(&mut byte).unwrap_or_else(|e| panic!("{e} after {}", heard.escape_ascii()));
        heard.extend(byte);
    }
}

#[test]
#[ignore = "needs Python 3"]
fn only_a_socket_that_the_operator_named_takes_plugins_started_by_hand() {
    let w = World::start(Options::default(), &[("a", 0)]);
    let mut stranger = by_hand(&socket_of(&w), b"wk.demo");
    hears(&mut stranger, b"did not start it");
    hears(&mut stranger, b"/stop");

    // The folder for temporary files may have capitals.
    let socket = PathBuf::from(format!("/tmp/wukongim-test-{}.sock", std::process::id()));
    let mut w = World::start(Options::default().env("WK_PLUGIN_SOCKETPATH", &socket), &[]);
    until("the socket", || UnixStream::connect(&socket).is_ok());
    hears(&mut by_hand(&socket, b"another"), b"has to be the uid of connect");
    let mut first = by_hand(&socket, b"wk.demo");
    w.runs("wk.demo");
    let _second = by_hand(&socket, b"wk.demo");
    hears(&mut first, b"/stop");
    first.read_to_end(&mut Vec::new()).expect("the first connection is closed");
    w.runs("wk.demo");
    w.server.sigterm();
}
