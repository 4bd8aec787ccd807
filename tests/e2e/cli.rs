//! Tests the command line: help, configuration, startup errors, shutdown, `check-data` and `chat`.

use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, RecvError};
use wukong_tests::server_binary;
use wukong_tests::support::ports::Listener;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Options, Ports, Server, TIMEOUT, TempDir, server, wait_for, wait_until};

fn wukongim(args: &[&str]) -> Command {
    let mut command = Command::new(server_binary());
    command.args(args).stdin(Stdio::null());
    command
}

/// Starts a server, asserts that it exits with an error and does not panic, and returns its output.
fn startup_error(dir: &Path, ports: &Ports, env: &[(&str, &str)]) -> String {
    let mut command = wukongim(&["run"]);
    server::configure(&mut command, dir, ports);
    command.envs(env.iter().copied());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to spawn the server");
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("failed to poll the process").is_none() {
        if Instant::now() > deadline {
            let _ = child.kill();
            let out = child.wait_with_output().expect("failed to read the output");
            panic!("the server should have failed to start:\n{}", combined_output(&out));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let out = child.wait_with_output().expect("failed to read the output");
    assert!(out.status.code().is_some_and(|code| code != 0), "{:?}:\n{}", out.status, combined_output(&out));
    assert!(!combined_output(&out).contains("panicked"), "{}", combined_output(&out));
    combined_output(&out)
}

fn assert_contains_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "'{part}' not found in the output:\n{text}");
    }
}

#[test]
fn every_command_prints_help() {
    let help = wukongim(&["--help"]).output().expect("failed to run the command");
    assert!(help.status.success(), "{}", combined_output(&help));
    let text = combined_output(&help);
    let list = text.split("Commands:").nth(1).expect("missing list of commands");
    let commands: Vec<&str> =
        list.lines().skip(1).take_while(|l| l.starts_with("  ")).filter_map(|l| l.split_whitespace().next()).collect();
    for command in ["run", "config", "check-data", "chat", "bench"] {
        assert!(commands.contains(&command), "{command} is not in {commands:?}");
    }
    for command in commands.iter().filter(|c| **c != "help") {
        let out = wukongim(&[command, "--help"]).output().expect("failed to run the command");
        assert!(
            out.status.success() && combined_output(&out).contains("Usage:"),
            "{command}: {}",
            combined_output(&out)
        );
        assert!(!combined_output(&out).contains("--test-"), "test flags must be hidden: {}", combined_output(&out));
    }
    let version = wukongim(&["--version"]).output().expect("failed to run the command");
    assert!(
        version.status.success() && combined_output(&version).contains(env!("CARGO_PKG_VERSION")),
        "{}",
        combined_output(&version)
    );
    for invalid_args in [&["fly"][..], &["run", "--no-such-flag"], &["--no-such-flag"]] {
        let out = wukongim(invalid_args).output().expect("failed to run the command");
        assert!(
            !out.status.success() && combined_output(&out).contains("Usage:"),
            "{invalid_args:?}: {}",
            combined_output(&out)
        );
    }
}

#[test]
fn version_shows_the_build_and_the_commit_of_varz() {
    let varz = Server::start(Options::default()).api().get("/varz").json();
    let commit = varz["commit"].as_str().expect("the commit is a string");
    let version = combined_output(&wukongim(&["--version"]).output().expect("failed to run the command"));
    let build = version.strip_prefix(&format!("wukongim {} (commit {commit}, ", env!("CARGO_PKG_VERSION")));
    let build = build.and_then(|rest| rest.strip_suffix(")\n")).expect(&version);
    assert_contains_all(build, &[" build, ", "RocksDB"]);
    let libraries = Command::new("ldd").arg(wukong_tests::server_binary()).output().expect("failed to run ldd");
    assert_eq!(build.contains("prebuilt"), combined_output(&libraries).contains("prebuilt/librocksdb.so"), "{build}");
    if wukong_tests::workspace_root().join(".git").exists() && option_env!("WUKONGIM_COMMIT").is_none() {
        assert!(commit.len() >= 12 && commit.bytes().all(|b| b.is_ascii_hexdigit()), "{commit}");
    }
}

#[test]
fn completions_offer_commands_and_visible_flags() {
    for shell in ["bash", "zsh", "fish"] {
        let output = wukongim(&["completions", shell]).output().expect("failed to run the command");
        let script = combined_output(&output);
        assert!(output.status.success() && !script.contains("test-unsafe-no-sync"), "{shell}: {script}");
        assert_contains_all(&script, &["check-data", "log-format"]);
    }
    let complete = r#"source <("$0" completions bash); COMP_WORDS=(wukongim stop --ti); COMP_CWORD=2
                      _wukongim wukongim --ti stop; echo "${COMPREPLY[*]}""#;
    let output = Command::new("bash").args(["-c", complete]).arg(server_binary()).output().expect("failed to run bash");
    assert_eq!(combined_output(&output).trim(), "--timeout");
}

#[test]
fn data_dir_rejects_second_process_and_other_node_id() {
    let mut first = Server::start(Options::default());
    let text = startup_error(first.dir(), &Ports::claim(), &[]);
    assert_contains_all(&text, &["in use by process", &first.pid().to_string(), "Stop that process"]);
    assert_eq!(first.api().get("/health").status, 200, "the first server must be unaffected");
    assert_eq!(first.sigterm().code(), Some(0), "{}", first.log_tail());

    let text = startup_error(first.dir(), &Ports::claim(), &[("WK_CLUSTER_NODEID", "7")]);
    assert_contains_all(&text, &["belongs to node", "node 7", "Set the node id to"]);
    first.launch();
}

#[test]
fn invalid_settings_fail_startup_with_clear_error() {
    let dir = TempDir::new();
    let error_with_env = |name: &str, value: &str| startup_error(dir.path(), &Ports::claim(), &[(name, value)]);
    assert_contains_all(&error_with_env("WK_CLUSTER_NODEID", "5000"), &["1023"]);
    assert_contains_all(&error_with_env("WK_ADDR", "tcp://nonsense"), &["nonsense"]);
    assert_contains_all(&error_with_env("WK_DATADIR", "/proc/not/writable"), &["/proc/not/writable"]);
}

#[test]
fn config_file_is_applied_and_validated_equally_by_check_and_run() {
    let dir = TempDir::new();
    let file = dir.path().join("wk.yaml");
    let write = |text: &str| std::fs::write(&file, text).expect("failed to write the file");
    let config = |args: &[&str], env: &[(&str, &str)]| {
        let mut command = wukongim(args);
        server::configure(&mut command, dir.path(), &Ports::claim());
        command.env_remove("WK_HTTPADDR").envs(env.iter().copied());
        command.output().expect("failed to run the command")
    };
    let path = file.to_str().expect("non-UTF-8 path");

    write("httpAddr: 127.0.0.1:7\nmanagerToken: very secret\ncluster:\n  nodeId: 5\nlogger:\n  dir: logs\n");
    let printed = config(&["config", "--config", path, "--shards", "3"], &[("WK_CLUSTER_NODEID", "6")]);
    assert!(printed.status.success(), "{}", combined_output(&printed));
    let text = combined_output(&printed);
    assert_contains_all(
        &text,
        &["shards: 3 # flag", "nodeId: 6 # env WK_CLUSTER_NODEID", "tokenAuthOn: false # default"],
    );
    assert_contains_all(&text, &[&format!("httpAddr: \"127.0.0.1:7\" # file {path}:1"), "managerToken: \"***\""]);
    assert_contains_all(&text, &["logger.dir", "has no effect", "wk.yaml:6"]);
    assert!(!text.contains("very secret"), "{text}");
    // The printed configuration must itself be a valid configuration file.
    let printed_file = dir.path().join("again.yaml");
    std::fs::write(&printed_file, &printed.stdout).expect("failed to write the file");
    let checked = config(&["config", "--check", printed_file.to_str().expect("non-UTF-8 path")], &[]);
    assert!(checked.status.success(), "{}", combined_output(&checked));
    assert!(!text.contains("\n:\n"), "top-level keys must come before all sections: {text}");

    for (text, expected) in [
        ("cluster:\n  nodeId: 5000\n", "1..1023"),
        ("log: a=b=c\n", "FILTER"),
        ("cluster:\n  initNodes: [1001@a, 1002@b]\n", "needs --cluster-secret"),
        ("cluster:\n  seed: 1002@b\n", "needs --cluster-secret"),
        ("addr: [a\n", "wk.yaml"),
    ] {
        write(text);
        let checked = config(&["config", "--check", path], &[("WK_CONFIG", "/no/such/file.yaml")]);
        assert_eq!(checked.status.code(), Some(2), "{text}: {}", combined_output(&checked));
        assert_contains_all(&combined_output(&checked), &[expected]);
        assert_contains_all(&startup_error(dir.path(), &Ports::claim(), &[("WK_CONFIG", path)]), &[expected]);
    }

    write("managerToken: from the file\ntokenAuth: true\ncluster:\n  initNodes: [1001@wk-node1]\n");
    let checked = config(&["config", "--check", path], &[]);
    assert!(checked.status.success(), "{}", combined_output(&checked));
    assert_contains_all(
        &combined_output(&checked),
        &["tokenAuth (", "wk.yaml:2", "Did you mean tokenAuthOn?", "wk.yaml: valid"],
    );
    let server = Server::start(Options::default().arg("--config").arg(&file).env("WK_WEBHOOK_ENABLED", "true"));
    assert_eq!(server.api().get("/varz").status, 401, "the manager token from the file must be required");
    let log = server.log();
    assert_contains_all(&log, &[&format!("config      {path}"), " WARN ", "WK_WEBHOOK_ENABLED is ignored"]);
    wait_for("the warning to be repeated after the startup banner", TIMEOUT, || {
        server.log().split_once("Ready after")?.1.contains("warning     tokenAuth (").then_some(())
    });
}

/// Redirects the server's stdout and stderr to three targets in turn: a full disk, a closed pipe, and a full pipe that
/// is never read.
#[test]
fn unwritable_log_drops_lines_without_blocking_server() {
    let run = "exec \"$0\" \"$@\"";
    // `cat` and `dd` prepare the pipe before the server starts. `cat` exits when the reader has closed the pipe, and
    // `dd` exits when the pipe is full.
    let closed_pipe = format!("{{ cat /dev/zero 2>/dev/null; {run} 2>&1; }} | true");
    let full_pipe = format!("{{ dd if=/dev/zero of=/dev/stdout oflag=nonblock 2>/dev/null; {run} 2>&1; }} | sleep 120");
    for script in [format!("{run} >/dev/full 2>&1"), closed_pipe, full_pipe] {
        let wrapper = ["sh", "-c", &script].map(Into::into).to_vec();
        let mut server = Server::start(Options { wrapper, ..Options::default() });
        let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
        client.send("bob", 1, "first", b"{}").expect("send failed");
        let response = client.recv(TIMEOUT).expect("connection closed");
        assert!(matches!(&response, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{script}: {response:?}");
        wait_until("lines to be dropped", || server.metric("log_lines_dropped_total") > 0);
        server.kill9();
    }
}

#[test]
fn server_starts_with_arguments_of_upstream_image() {
    let dir = TempDir::new();
    let file = dir.path().join("wk.yaml");
    let ready = dir.path().join("ready");
    std::fs::write(&file, "\u{feff}mode: \"release\"\r\nexternal:\r\n  ip: \"2001:db8::5\"\r\n")
        .expect("failed to write the file");
    let config = format!("--config={}", file.display());
    let mut command = wukongim(&[&config, "--ignoreMissingConfig=true"]);
    let ports = Ports::claim();
    server::configure(&mut command, dir.path(), &ports);
    command.env_remove("WK_EXTERNAL_IP").env("WK_READY_FILE", &ready);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("failed to spawn the process");
    wait_for("the server", TIMEOUT, || ready.exists().then_some(()));
    let pid = Pid::from_child(&child);
    // The server was not started in a terminal, so SIGHUP must not stop it. SIGTERM must still stop it cleanly.
    kill_process(pid, Signal::HUP).expect("failed to send the signal");
    std::thread::sleep(Duration::from_millis(300));
    assert!(child.try_wait().expect("failed to poll the process").is_none(), "the server exited on SIGHUP");
    kill_process(pid, Signal::TERM).expect("failed to send the signal");
    let out = child.wait_with_output().expect("failed to read the output");
    assert_eq!(out.status.code(), Some(0), "{}", combined_output(&out));
    let (tcp, ws) = (ports.tcp.number(), ports.ws.number());
    let route_line = format!("GET /route: [2001:db8::5]:{tcp}, ws://[2001:db8::5]:{ws}\n");
    assert_contains_all(&combined_output(&out), &[&route_line]);
}

#[test]
fn port_in_use_is_named_in_startup_error() {
    let ports = Ports::claim();
    for port in [&ports.tcp, &ports.ws, &ports.http] {
        let dir = TempDir::new();
        let listener = Listener::bind(port.number()).expect("failed to bind");
        let text = startup_error(dir.path(), &ports, &[]);
        assert_contains_all(&text, &["cannot listen on", &port.number().to_string(), "choose another"]);
        drop(listener);
    }
}

/// The server's threads share their ports with `SO_REUSEPORT`. That must not let a second server bind the same ports.
#[test]
fn second_server_cannot_bind_same_port() {
    let first = Server::start(Options::default());
    let dir = TempDir::new();
    let text = startup_error(dir.path(), first.ports(), &[]);
    assert_contains_all(&text, &["cannot listen on", &first.ports().tcp.number().to_string()]);
    assert_eq!(first.api().get("/health").status, 200);
}

#[test]
fn sigterm_shuts_down_cleanly_and_data_dir_reopens() {
    let mut server = Server::start(Options::default());
    for shutdowns in 1..=2 {
        assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
        // A shutdown that exceeds one of its deadlines prints a different line.
        let clean_shutdowns = server.log().lines().filter(|line| line.trim() == "stopped").count();
        assert_eq!(clean_shutdowns, shutdowns, "{}", server.log_tail());
        server.launch();
    }
    assert!(!server.log().contains("panicked"), "{}", server.log_tail());
}

#[test]
fn check_data_runs_only_on_unused_data_dir() {
    let mut server = Server::start(Options::default());
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    client.send("bob", 1, "first", b"{}").expect("send failed");
    let response = client.recv(TIMEOUT).expect("connection closed");
    assert!(matches!(&response, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{response:?}");
    let dir = server.data_dir();
    let check = || wukongim(&["check-data"]).arg(&dir).output().expect("failed to run the command");
    let busy = check();
    assert_eq!(busy.status.code(), Some(1), "{}", combined_output(&busy));
    assert_contains_all(&combined_output(&busy), &["in use by process", &server.pid().to_string()]);
    // Check the directory after a crash, and then after a clean shutdown.
    server.kill9();
    let crashed = check();
    assert_eq!(crashed.status.code(), Some(0), "{}", combined_output(&crashed));
    assert_contains_all(&combined_output(&crashed), &["1 messages", "1 dedup rows", "No problems found."]);
    server.launch();
    server.sigterm();
    assert_eq!(check().status.code(), Some(0), "{}", combined_output(&check()));
    server.launch();
}

/// Returns all files and directories under `dir` on which the group or other users have any permission.
///
/// Skips files that disappear during the scan, because the database deletes its temporary files concurrently.
fn paths_open_to_others(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).expect("failed to read the directory") {
        let path = entry.expect("failed to read a directory entry").path();
        let metadata = match std::fs::symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => panic!("{}: {error}", path.display()),
        };
        if metadata.is_dir() {
            paths.extend(paths_open_to_others(&path));
        }
        if !metadata.is_symlink() && metadata.permissions().mode() & 0o077 != 0 {
            paths.push(path);
        }
    }
    paths
}

#[test]
fn server_files_are_accessible_only_to_owner() {
    let root = TempDir::new();
    let set_mode = |path: &Path, mode| {
        std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("failed to set permissions")
    };
    let data = root.path().join("data");
    std::fs::create_dir(&data).expect("failed to create the directory");
    set_mode(&data, 0o755);
    let mut options = Options::default().env("WK_DATADIR", &data).arg("--record").arg(root.path().join("record"));
    options.wrapper = ["sh", "-c", "umask 022; exec \"$0\" \"$@\""].map(Into::into).to_vec();
    let mut server = Server::start(options);
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    client.send("bob", 1, "first", b"{}").expect("send failed");
    client.recv(TIMEOUT).expect("connection closed").expect("timed out waiting for a response");
    assert!(data.join("db").is_dir() && root.path().join("record").is_dir());
    let exposed = |server: &Server| -> BTreeSet<PathBuf> {
        paths_open_to_others(root.path()).into_iter().chain(paths_open_to_others(server.dir())).collect()
    };
    let mut created_by_test = BTreeSet::from([data.clone(), server.dir().join("server.log")]);
    assert_eq!(exposed(&server), created_by_test);

    // Simulate an older version that left its files readable by other users. The next start must restrict these
    // permissions, and must not follow symlinks.
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
    let symlink_target = root.path().join("foreign");
    std::fs::write(&symlink_target, "").expect("failed to write the file");
    set_mode(&symlink_target, 0o644);
    std::os::unix::fs::symlink(&symlink_target, data.join("db/link")).expect("failed to create the symlink");
    for name in ["IDENTITY", "floor", "db/CURRENT"] {
        set_mode(&data.join(name), 0o644);
    }
    set_mode(&data.join("db"), 0o755);
    server.launch();
    created_by_test.insert(symlink_target);
    assert_eq!(exposed(&server), created_by_test);
    assert_contains_all(&server.log(), &["files=4\n", "could be read by other users"]);
}

#[test]
fn sync_failure_exits_process_without_sendack() {
    let dir = TempDir::new();
    let fail_sync_file = dir.path().join("broken");
    let mut server = Server::start(Options::default().arg("--test-fail-sync-file").arg(&fail_sync_file));
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    client.send("bob", 1, "first", b"{}").expect("send failed");
    let response = client.recv(TIMEOUT).expect("connection closed");
    assert!(matches!(&response, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{response:?}");
    std::fs::write(&fail_sync_file, "").expect("failed to inject the sync failure");
    client.send("bob", 1, "second", b"{}").expect("send failed");
    let response = client.recv(TIMEOUT);
    assert!(matches!(response, Err(RecvError::Closed(_))), "expected a close without a SENDACK: {response:?}");
    // 70 is the exit code after a disk failure.
    assert_eq!(server.wait_exit().code(), Some(70), "{}", server.log_tail());
    assert_contains_all(&server.log(), &["disk failed"]);

    std::fs::remove_file(&fail_sync_file).expect("failed to clear the sync failure");
    server.launch();
    let stored = server.api().person_messages("ann", "bob", 1);
    let msg_nos: Vec<&str> = stored.iter().map(|s| s.client_msg_no.as_str()).collect();
    assert!(msg_nos == ["first"] || msg_nos == ["first", "second"], "{msg_nos:?}");
}

/// A `wukongim chat` process whose stdin and stdout are pipes.
struct ChatTerminal {
    child: Child,
    stdin: Option<ChildStdin>,
    lines: Receiver<String>,
    screen: Vec<String>,
}

impl ChatTerminal {
    fn open(server: &Server, uid: &str, to: &str) -> ChatTerminal {
        let (tcp, http) = (server.tcp(), server.http());
        let mut child = wukongim(&["chat", "--uid", uid, "--to", to, "--addr", &tcp, "--http", &http])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to spawn the chat client");
        let (line_sender, lines) = channel();
        let out = BufReader::new(child.stdout.take().expect("stdout is not piped"));
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let _ = line_sender.send(line);
            }
        });
        let stdin = child.stdin.take();
        let mut terminal = ChatTerminal { child, stdin, lines, screen: Vec::new() };
        terminal.wait_for_line(&format!("you are {uid}, talking to {to}"));
        terminal
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("failed to send the signal");
    }

    fn type_line(&mut self, line: &str) {
        writeln!(self.stdin.as_mut().expect("stdin is closed"), "{line}").expect("write failed");
    }

    /// Waits for an output line that contains `text`, and returns it.
    fn wait_for_line(&mut self, text: &str) -> String {
        wait_for(&format!("'{text}' on the screen"), TIMEOUT, || {
            self.screen.extend(self.lines.try_iter());
            self.screen.iter().find(|l| l.contains(text)).cloned()
        })
    }

    fn quit(mut self) -> Option<i32> {
        self.stdin = None;
        let child = &mut self.child;
        wait_for("the chat to end", TIMEOUT, || child.try_wait().expect("failed to poll the process")).code()
    }
}

impl Drop for ChatTerminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("on the screen: {:#?}", self.screen);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn two_users_chat_in_terminals_across_server_crash() {
    let mut server = Server::start(Options::default());
    let mut ann = ChatTerminal::open(&server, "ann", "bob");
    let mut bob = ChatTerminal::open(&server, "bob", "ann");
    ann.type_line("hello bob, 你好");
    assert!(ann.wait_for_line("hello bob").contains("seq 1 ✓"), "{:?}", ann.screen);
    assert!(bob.wait_for_line("hello bob, 你好").contains("ann (seq 1)"), "{:?}", bob.screen);
    bob.type_line("hello ann");
    assert!(bob.wait_for_line("hello ann").contains("seq 2 ✓"), "{:?}", bob.screen);
    ann.wait_for_line("bob (seq 2): hello ann");

    // Stored commands (messages with `sync_once`) are numbered separately from ordinary messages. The client must not
    // treat commands 1 and 2 as duplicates of messages 1 and 2. It also must not treat the later message 3 as a
    // duplicate of command 3.
    for payload in ["Y21kIDE=", "Y21kIDI=", "Y21kIDM="] {
        let command = serde_json::json!({
            "header": {"sync_once": 1}, "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": payload,
        });
        assert_eq!(server.api().post("/message/send", &command).status, 200);
    }
    for n in 1..=3 {
        bob.wait_for_line(&format!("ann (command): cmd {n}"));
    }

    // A line that Ann types while the server is down is sent after the restart. Bob's process is paused, so he
    // reconnects only after her message is stored.
    bob.signal(Signal::STOP);
    server.kill9();
    ann.wait_for_line("connection lost");
    ann.type_line("are you still there?");
    server.launch();
    assert!(ann.wait_for_line("✓): are you still there?").contains("seq 3"), "{:?}", ann.screen);
    bob.signal(Signal::CONT);
    bob.wait_for_line("reconnected");
    bob.wait_for_line("ann (seq 3): are you still there?");
    ann.type_line("good");
    bob.wait_for_line("ann (seq 4): good");
    ann.wait_for_line("✓): good");
    for screen in [&ann.screen, &bob.screen] {
        assert_eq!(
            screen.iter().filter(|line| line.contains("(seq ")).count(),
            4,
            "each message must appear once: {screen:?}"
        );
    }
    assert_eq!((ann.quit(), bob.quit()), (Some(0), Some(0)));

    let mut late = ChatTerminal::open(&server, "bob", "ann");
    late.wait_for_line("(seq 3): are you still there?");
    assert_eq!(late.quit(), Some(0));
}

#[test]
fn chat_fails_if_message_is_rejected() {
    let server = Server::start(Options::default());
    let (tcp, http) = (server.tcp(), server.http());
    let mut command = wukongim(&["chat", "--uid", "a", "--group", "--to", "missing", "--addr", &tcp, "--http", &http]);
    let dir = TempDir::new();
    std::fs::write(dir.path().join("input"), "hello\n").unwrap();
    let out = command.stdin(std::fs::File::open(dir.path().join("input")).unwrap()).output().unwrap();
    assert_eq!(out.status.code(), Some(1));
    assert_contains_all(&combined_output(&out), &["message rejected", "failed to send 1 message"]);
}

#[test]
fn chat_without_server_reports_error() {
    let ports = Ports::claim();
    let addr = format!("127.0.0.1:{}", ports.tcp.number());
    let out =
        wukongim(&["chat", "--uid", "a", "--to", "b", "--addr", &addr]).output().expect("failed to run the command");
    assert!(!out.status.success());
    assert_contains_all(&combined_output(&out), &[&addr]);
}

/// RocksDB 11.8 aborts with "pthread lock: Invalid argument" if a compaction is still running when `exit` destroys its
/// static mutexes. The server must therefore exit without running static destructors. That race is rare, so this test
/// preloads a destructor that always aborts.
#[test]
fn server_exits_without_running_static_destructors() {
    let dir = TempDir::new();
    let (source, library) = (dir.path().join("abort.c"), dir.path().join("abort.so"));
    std::fs::write(&source, "#include <stdlib.h>\n__attribute__((destructor)) void fail(void) { abort(); }\n").unwrap();
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
    assert!(compiled.expect("failed to run the C compiler").success());
    // `--version` does run static destructors, so it must abort and have no exit code. This shows that the preloaded
    // destructor works.
    assert_eq!(wukongim(&["--version"]).env("LD_PRELOAD", &library).output().unwrap().status.code(), None);

    let mut server = Server::start(Options::default().env("LD_PRELOAD", &library));
    assert_eq!(server.sigterm().code(), Some(0));
}
