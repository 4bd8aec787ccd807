//! The command line as an operator meets it: help, refusals that say what to do, a chat in two terminals, a clean stop.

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
use wukong_tests::support::process::printed;
use wukong_tests::support::{Options, Ports, Server, TIMEOUT, TempDir, server, until, wait_for};

fn wukongim(args: &[&str]) -> Command {
    let mut command = Command::new(server_binary());
    command.args(args).stdin(Stdio::null());
    command
}

/// Runs a server that is expected to refuse; gives what it said.
fn refusal(dir: &Path, ports: &Ports, env: &[(&str, &str)]) -> String {
    let mut command = wukongim(&["run"]);
    server::configure(&mut command, dir, ports);
    command.envs(env.iter().copied());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the server starts");
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("a child of ours").is_none() {
        if Instant::now() > deadline {
            let _ = child.kill();
            let out = child.wait_with_output().expect("its output");
            panic!("it should have refused to start:\n{}", printed(&out));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let out = child.wait_with_output().expect("its output");
    assert!(out.status.code().is_some_and(|code| code != 0), "{:?}:\n{}", out.status, printed(&out));
    assert!(!printed(&out).contains("panicked"), "{}", printed(&out));
    printed(&out)
}

fn assert_says(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "'{word}' is not in what it said:\n{text}");
    }
}

#[test]
fn help_of_every_command() {
    let top = wukongim(&["--help"]).output().expect("it runs");
    assert!(top.status.success(), "{}", printed(&top));
    let text = printed(&top);
    let list = text.split("Commands:").nth(1).expect("a list of commands");
    let commands: Vec<&str> =
        list.lines().skip(1).take_while(|l| l.starts_with("  ")).filter_map(|l| l.split_whitespace().next()).collect();
    for command in ["run", "config", "check-data", "chat", "bench"] {
        assert!(commands.contains(&command), "{command} is not in {commands:?}");
    }
    for command in commands.iter().filter(|c| **c != "help") {
        let out = wukongim(&[command, "--help"]).output().expect("it runs");
        assert!(out.status.success() && printed(&out).contains("Usage:"), "{command}: {}", printed(&out));
        assert!(!printed(&out).contains("--test-"), "faults for tests are hidden: {}", printed(&out));
    }
    let version = wukongim(&["--version"]).output().expect("it runs");
    assert!(version.status.success() && printed(&version).contains(env!("CARGO_PKG_VERSION")), "{}", printed(&version));
    for wrong in [&["fly"][..], &["run", "--no-such-flag"], &["--no-such-flag"]] {
        let out = wukongim(wrong).output().expect("it runs");
        assert!(!out.status.success() && printed(&out).contains("Usage:"), "{wrong:?}: {}", printed(&out));
    }
}

#[test]
fn a_data_directory_has_one_server_and_one_owner() {
    let mut first = Server::start(Options::default());
    let text = refusal(first.dir(), &Ports::claim(), &[]);
    assert_says(&text, &["in use by process", &first.pid().to_string(), "Stop that process"]);
    assert_eq!(first.api().get("/health").status, 200, "the first one does not care");
    assert_eq!(first.sigterm().code(), Some(0), "{}", first.log_tail());

    let text = refusal(first.dir(), &Ports::claim(), &[("WK_CLUSTER_NODEID", "7")]);
    assert_says(&text, &["belongs to node", "node 7", "Set the node id to"]);
    first.launch();
}

#[test]
fn what_cannot_be_is_refused_with_its_remedy() {
    let dir = TempDir::new();
    let refuse = |name: &str, value: &str| refusal(dir.path(), &Ports::claim(), &[(name, value)]);
    assert_says(&refuse("WK_CLUSTER_NODEID", "5000"), &["1023"]);
    assert_says(&refuse("WK_ADDR", "tcp://nonsense"), &["nonsense"]);
    assert_says(&refuse("WK_DATADIR", "/proc/nobody/can/write/here"), &["/proc/nobody/can/write/here"]);
}

#[test]
fn a_file_configures_and_is_judged_alike_by_check_and_run() {
    let dir = TempDir::new();
    let file = dir.path().join("wk.yaml");
    let write = |text: &str| std::fs::write(&file, text).expect("written");
    let config = |args: &[&str], env: &[(&str, &str)]| {
        let mut command = wukongim(args);
        server::configure(&mut command, dir.path(), &Ports::claim());
        command.env_remove("WK_HTTPADDR").envs(env.iter().copied());
        command.output().expect("it runs")
    };
    let path = file.to_str().expect("text");

    write("httpAddr: 127.0.0.1:7\nmanagerToken: very secret\ncluster:\n  nodeId: 5\nlogger:\n  dir: logs\n");
    let shown = config(&["config", "--config", path, "--shards", "3"], &[("WK_CLUSTER_NODEID", "6")]);
    assert!(shown.status.success(), "{}", printed(&shown));
    let text = printed(&shown);
    assert_says(&text, &["shards: 3 # flag", "nodeId: 6 # env WK_CLUSTER_NODEID", "tokenAuthOn: false # default"]);
    assert_says(&text, &[&format!("httpAddr: \"127.0.0.1:7\" # file {path}:1"), "managerToken: \"***\""]);
    assert_says(&text, &["logger.dir", "has no effect", "wk.yaml:6"]);
    assert!(!text.contains("very secret"), "{text}");
    // What it prints is a configuration, too.
    let again = dir.path().join("again.yaml");
    std::fs::write(&again, &shown.stdout).expect("written");
    let judged = config(&["config", "--check", again.to_str().expect("text")], &[]);
    assert!(judged.status.success(), "{}", printed(&judged));
    assert!(!text.contains("\n:\n"), "keys without a section stand before all sections: {text}");

    for (text, words) in [
        ("cluster:\n  nodeId: 5000\n", "1..1023"),
        ("log: a=b=c\n", "FILTER"),
        ("cluster:\n  initNodes: [1001@a, 1002@b]\n", "needs --cluster-secret"),
        ("cluster:\n  seed: 1002@b\n", "needs --cluster-secret"),
        ("addr: [a\n", "wk.yaml"),
    ] {
        write(text);
        let judged = config(&["config", "--check", path], &[("WK_CONFIG", "/nobody/has/this.yaml")]);
        assert_eq!(judged.status.code(), Some(2), "{text}: {}", printed(&judged));
        assert_says(&printed(&judged), &[words]);
        assert_says(&refusal(dir.path(), &Ports::claim(), &[("WK_CONFIG", path)]), &[words]);
    }

    write("managerToken: from the file\ntokenAuth: true\ncluster:\n  initNodes: [1001@wk-node1]\n");
    let judged = config(&["config", "--check", path], &[]);
    assert!(judged.status.success(), "{}", printed(&judged));
    assert_says(&printed(&judged), &["tokenAuth (", "wk.yaml:2", "Did you mean tokenAuthOn?", "fit to run with"]);
    let server = Server::start(Options::default().arg("--config").arg(&file).env("WK_WEBHOOK_ENABLED", "true"));
    assert_eq!(server.api().get("/varz").status, 401, "the token of the file is wanted");
    let log = server.log();
    assert_says(&log, &[&format!("config      {path}"), " WARN ", "WK_WEBHOOK_ENABLED does nothing"]);
    wait_for("the warning to be repeated at the end", TIMEOUT, || {
        server.log().split_once("Ready after")?.1.contains("warning     tokenAuth (").then_some(())
    });
}

/// The log and what the start tells go to the same place here: a full disk, a reader that is gone, and one that reads nothing after
/// somebody else has filled its pipe.
#[test]
fn a_log_that_cannot_be_written_costs_lines_only() {
    let run = "exec \"$0\" \"$@\"";
    // `cat` ends when the reader has gone, and `dd` when the pipe is full.
    let gone = format!("{{ cat /dev/zero 2>/dev/null; {run} 2>&1; }} | true");
    let full_pipe = format!("{{ dd if=/dev/zero of=/dev/stdout oflag=nonblock 2>/dev/null; {run} 2>&1; }} | sleep 120");
    for place in [format!("{run} >/dev/full 2>&1"), gone, full_pipe] {
        let under = ["sh", "-c", &place].map(Into::into).to_vec();
        let mut server = Server::start(Options { under, ..Options::default() });
        let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
        client.send("bob", 1, "first", b"{}").expect("sent");
        let answer = client.recv(TIMEOUT).expect("a connection");
        assert!(matches!(&answer, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{place}: {answer:?}");
        until("lines to be dropped", || server.metric("log_lines_dropped_total") > 0);
        server.kill9();
    }
}

#[test]
fn the_reference_image_starts_it_without_a_command() {
    let dir = TempDir::new();
    let file = dir.path().join("wk.yaml");
    let ready = dir.path().join("ready");
    std::fs::write(&file, "\u{feff}mode: \"release\"\r\nexternal:\r\n  ip: \"2001:db8::5\"\r\n").expect("written");
    let config = format!("--config={}", file.display());
    let mut command = wukongim(&[&config, "--ignoreMissingConfig=true", "--storage-reserve=900TiB"]);
    let ports = Ports::claim();
    server::configure(&mut command, dir.path(), &ports);
    command.env_remove("WK_EXTERNAL_IP").env("WK_READY_FILE", &ready);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    wait_for("the server", TIMEOUT, || ready.exists().then_some(()));
    let pid = Pid::from_child(&child);
    // Nobody's terminal has gone: it stays, and ends as usual.
    kill_process(pid, Signal::HUP).expect("it runs");
    std::thread::sleep(Duration::from_millis(300));
    assert!(child.try_wait().expect("a child of ours").is_none(), "it ends by SIGHUP");
    kill_process(pid, Signal::TERM).expect("it runs");
    let out = child.wait_with_output().expect("its output");
    assert_eq!(out.status.code(), Some(0), "{}", printed(&out));
    let (tcp, ws) = (ports.tcp.number(), ports.ws.number());
    let told = format!("GET /route: [2001:db8::5]:{tcp}, ws://[2001:db8::5]:{ws}\n");
    assert_says(&printed(&out), &[&told, "below the reserve of 921600.0 GiB"]);
}

#[test]
fn a_port_that_is_taken_is_named() {
    let ports = Ports::claim();
    for port in [&ports.tcp, &ports.ws, &ports.http] {
        let dir = TempDir::new();
        let taken = Listener::bind(port.number()).expect("nobody has it");
        let text = refusal(dir.path(), &ports, &[]);
        assert_says(&text, &["cannot listen on", &port.number().to_string(), "choose another"]);
        drop(taken);
    }
}

/// The listeners of a server are shared by its threads, which must not let a second server in unnoticed.
#[test]
fn two_servers_do_not_share_a_port() {
    let first = Server::start(Options::default());
    let dir = TempDir::new();
    let text = refusal(dir.path(), first.ports(), &[]);
    assert_says(&text, &["cannot listen on", &first.ports().tcp.number().to_string()]);
    assert_eq!(first.api().get("/health").status, 200);
}

#[test]
fn sigterm_stops_cleanly_and_the_data_opens_again() {
    let mut server = Server::start(Options::default());
    for stops in 1..=2 {
        assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
        // A stop that runs into one of its deadlines prints another line.
        let clean = server.log().lines().filter(|line| line.trim() == "stopped").count();
        assert_eq!(clean, stops, "{}", server.log_tail());
        server.launch();
    }
    assert!(!server.log().contains("panicked"), "{}", server.log_tail());
}

#[test]
fn a_data_directory_is_checked_when_nobody_uses_it() {
    let mut server = Server::start(Options::default());
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    client.send("bob", 1, "first", b"{}").expect("sent");
    let answer = client.recv(TIMEOUT).expect("a connection");
    assert!(matches!(&answer, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{answer:?}");
    let dir = server.data_dir();
    let check = || wukongim(&["check-data"]).arg(&dir).output().expect("it runs");
    let busy = check();
    assert_eq!(busy.status.code(), Some(1), "{}", printed(&busy));
    assert_says(&printed(&busy), &["in use by process", &server.pid().to_string()]);
    // As a crash leaves it, and as a stop does.
    server.kill9();
    let crashed = check();
    assert_eq!(crashed.status.code(), Some(0), "{}", printed(&crashed));
    assert_says(&printed(&crashed), &["1 messages", "1 dedup rows", "All is well."]);
    server.launch();
    server.sigterm();
    assert_eq!(check().status.code(), Some(0), "{}", printed(&check()));
    server.launch();
}

/// All files and folders below one that others may read or write. The database deletes its temporary files while this
/// looks: what is gone again is open to nobody.
fn open_to_others(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        let at = match std::fs::symlink_metadata(&path) {
            Ok(at) => at,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => panic!("{}: {error}", path.display()),
        };
        if at.is_dir() {
            found.extend(open_to_others(&path));
        }
        if !at.is_symlink() && at.permissions().mode() & 0o077 != 0 {
            found.push(path);
        }
    }
    found
}

#[test]
fn what_the_server_writes_is_for_its_owner_only() {
    let place = TempDir::new();
    let set = |path: &Path, mode| std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
    let data = place.path().join("data");
    std::fs::create_dir(&data).expect("a folder that was there before");
    set(&data, 0o755);
    let mut options = Options::default().env("WK_DATADIR", &data).arg("--record").arg(place.path().join("record"));
    options.under = ["sh", "-c", "umask 022; exec \"$0\" \"$@\""].map(Into::into).to_vec();
    let mut server = Server::start(options);
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    client.send("bob", 1, "first", b"{}").expect("sent");
    client.recv(TIMEOUT).expect("a connection").expect("an answer");
    assert!(data.join("db").is_dir() && place.path().join("record").is_dir());
    let written = |server: &Server| -> BTreeSet<PathBuf> {
        open_to_others(place.path()).into_iter().chain(open_to_others(server.dir())).collect()
    };
    let mut made_by_the_test = BTreeSet::from([data.clone(), server.dir().join("server.log")]);
    assert_eq!(written(&server), made_by_the_test);

    // What an older version left is closed at the next start; what a link leads to is not ours.
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
    let foreign = place.path().join("foreign");
    std::fs::write(&foreign, "").expect("written");
    set(&foreign, 0o644);
    std::os::unix::fs::symlink(&foreign, data.join("db/link")).expect("a link");
    for name in ["IDENTITY", "floor", "db/CURRENT"] {
        set(&data.join(name), 0o644);
    }
    set(&data.join("db"), 0o755);
    server.launch();
    made_by_the_test.insert(foreign);
    assert_eq!(written(&server), made_by_the_test);
    assert_says(&server.log(), &["4 modes were changed", "could be read by other users"]);
}

#[test]
fn a_broken_disk_ends_the_process_before_another_promise() {
    let folder = TempDir::new();
    let broken = folder.path().join("broken");
    let mut server = Server::start(Options::default().arg("--test-fail-sync-file").arg(&broken));
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    client.send("bob", 1, "first", b"{}").expect("sent");
    let answer = client.recv(TIMEOUT).expect("a connection");
    assert!(matches!(&answer, Some(Event::SendAck(ack)) if ack.reason.0 == 1), "{answer:?}");
    std::fs::write(&broken, "").expect("the disk breaks");
    client.send("bob", 1, "second", b"{}").expect("sent");
    let answer = client.recv(TIMEOUT);
    assert!(matches!(answer, Err(RecvError::Closed(_))), "no promise, no refusal: {answer:?}");
    assert_eq!(server.wait_exit().code(), Some(70), "{}", server.log_tail());
    assert_says(&server.log(), &["disk failed"]);

    std::fs::remove_file(&broken).expect("the disk is mended");
    server.launch();
    let stored = server.api().channel("ann", "bob", 1);
    let names: Vec<&str> = stored.iter().map(|s| s.client_msg_no.as_str()).collect();
    assert!(names == ["first"] || names == ["first", "second"], "{names:?}");
}

/// `wukongim chat` between pipes.
struct Terminal {
    child: Child,
    keys: Option<ChildStdin>,
    lines: Receiver<String>,
    seen: Vec<String>,
}

impl Terminal {
    fn open(server: &Server, uid: &str, to: &str) -> Terminal {
        let (tcp, http) = (server.tcp(), server.http());
        let mut child = wukongim(&["chat", "--uid", uid, "--to", to, "--addr", &tcp, "--http", &http])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the chat starts");
        let (tell, lines) = channel();
        let out = BufReader::new(child.stdout.take().expect("piped"));
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let _ = tell.send(line);
            }
        });
        let keys = child.stdin.take();
        let mut terminal = Terminal { child, keys, lines, seen: Vec::new() };
        terminal.see(&format!("you are {uid}, talking to {to}"));
        terminal
    }

    fn signal(&self, which: Signal) {
        kill_process(Pid::from_child(&self.child), which).expect("a child of ours");
    }

    fn type_line(&mut self, line: &str) {
        writeln!(self.keys.as_mut().expect("open"), "{line}").expect("it reads");
    }

    /// Waits for a line that holds `text`.
    fn see(&mut self, text: &str) -> String {
        wait_for(&format!("'{text}' on the screen"), TIMEOUT, || {
            self.seen.extend(self.lines.try_iter());
            self.seen.iter().find(|l| l.contains(text)).cloned()
        })
    }

    fn leave(mut self) -> Option<i32> {
        self.keys = None;
        let child = &mut self.child;
        wait_for("the chat to end", TIMEOUT, || child.try_wait().expect("a child of ours")).code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("on the screen: {:#?}", self.seen);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn two_people_chat_in_two_terminals() {
    let mut server = Server::start(Options::default());
    let mut ann = Terminal::open(&server, "ann", "bob");
    let mut bob = Terminal::open(&server, "bob", "ann");
    ann.type_line("hello bob, 你好");
    assert!(ann.see("hello bob").contains("seq 1 ✓"), "{:?}", ann.seen);
    assert!(bob.see("hello bob, 你好").contains("ann (seq 1)"), "{:?}", bob.seen);
    bob.type_line("hello ann");
    assert!(bob.see("hello ann").contains("seq 2 ✓"), "{:?}", bob.seen);
    ann.see("bob (seq 2): hello ann");

    // Stored commands count their own seqs: they are not taken for the messages 1 and 2, nor is the next message for the third of them.
    for payload in ["Y21kIDE=", "Y21kIDI=", "Y21kIDM="] {
        let command = serde_json::json!({
            "header": {"sync_once": 1}, "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": payload,
        });
        assert_eq!(server.api().post("/message/send", &command).status, 200);
    }
    for n in 1..=3 {
        bob.see(&format!("ann (command): cmd {n}"));
    }

    // A crash of the server: what is typed meanwhile goes out when it is back. Bob comes back only after that.
    bob.signal(Signal::STOP);
    server.kill9();
    ann.see("the server is gone");
    ann.type_line("are you still there?");
    server.launch();
    assert!(ann.see("✓): are you still there?").contains("seq 3"), "{:?}", ann.seen);
    bob.signal(Signal::CONT);
    bob.see("connected again");
    bob.see("ann (seq 3): are you still there?");
    ann.type_line("good");
    bob.see("ann (seq 4): good");
    ann.see("✓): good");
    for screen in [&ann.seen, &bob.seen] {
        assert_eq!(screen.iter().filter(|line| line.contains("(seq ")).count(), 4, "each once: {screen:?}");
    }
    assert_eq!((ann.leave(), bob.leave()), (Some(0), Some(0)));

    let mut late = Terminal::open(&server, "bob", "ann");
    late.see("(seq 3): are you still there?");
    assert_eq!(late.leave(), Some(0));
}

#[test]
fn a_chat_without_a_server_says_so() {
    let ports = Ports::claim();
    let addr = format!("127.0.0.1:{}", ports.tcp.number());
    let out = wukongim(&["chat", "--uid", "a", "--to", "b", "--addr", &addr]).output().expect("it runs");
    assert!(!out.status.success());
    assert_says(&printed(&out), &[&addr]);
}
