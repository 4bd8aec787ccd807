//! Tests `wukongim stop` and the PID file.

use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use serde_json::json;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::server_binary;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Options, Ports, Server, TempDir, server, wait_until};

/// Runs `wukongim stop` with `flag` set to `path` and with the arguments `extra`. Returns the exit code and the output.
fn stop(flag: &str, path: &Path, extra: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(server_binary()).args(["stop", flag]).arg(path).args(extra).output().unwrap();
    (output.status.code(), combined_output(&output))
}

#[test]
fn stop_finds_server_through_config_file_and_waits_for_clean_exit() {
    let mut server = Server::start(Options::default());
    let (pid_file, config) = (server.data_dir().join("wukongim.pid"), server.dir().join("wk.yaml"));
    assert_eq!(fs::read_to_string(&pid_file).unwrap(), format!("{}\n", server.pid()));
    // A second server that fails to start must leave the file of the first one.
    let mut second = Command::new(server_binary());
    server::configure(&mut second, server.dir(), &Ports::claim());
    assert_eq!(second.output().unwrap().status.code(), Some(1));

    fs::write(&config, format!("rootDir: {}", server.dir().display())).unwrap();
    let (code, output) = stop("--config", &config, &[]);
    assert!(code == Some(0) && output.contains(&format!("process {}", server.pid())), "{output}");
    assert!(server.log().lines().any(|line| line == "stopped") && !pid_file.exists(), "{}", server.log_tail());
    assert_eq!(server.wait_exit().code(), Some(0));

    let (code, output) = stop("--config", &config, &[]);
    assert!(code == Some(3) && output.contains("no server is running"), "{output}");
}

#[test]
fn process_with_reused_pid_gets_no_signal() {
    let mut server = Server::start(Options::default());
    server.kill9();
    let dir = server.data_dir();
    let mut other = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    fs::write(dir.join("wukongim.pid"), format!("{}\n", other.id())).unwrap();
    // Also lock the directory, as `wukongim check-data` does.
    fs::write(dir.join("LOCK"), format!("pid {}\n", other.id())).unwrap();
    let lock = File::open(dir.join("LOCK")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    assert_eq!(stop("--data-dir", &dir, &[]).0, Some(3));
    // `wait` closes the input of `cat`, which then exits successfully unless it got a signal.
    assert!(other.wait().unwrap().success());

    flock(&lock, FlockOperation::Unlock).unwrap();
    server.launch();
    assert_eq!(stop("--data-dir", &dir, &[]).0, Some(0), "the next server must replace the stale file");
    assert_eq!(server.wait_exit().code(), Some(0));
}

#[test]
fn stop_reports_progress_and_times_out_if_server_hangs() {
    let mut server = Server::start(Options::default());
    server.signal(Signal::STOP);
    let (code, output) = stop("--data-dir", &server.data_dir(), &["--timeout=2100ms"]);
    assert!(code == Some(1) && output.contains("Still waiting") && output.contains("has not exited"), "{output}");
    server.signal(Signal::CONT);
    assert_eq!(server.wait_exit().code(), Some(0));
}

#[test]
fn stop_does_not_interrupt_shutdown() {
    let dir = TempDir::new();
    let stall_file = dir.path().join("stall");
    let mut server = Server::start(Options::default().arg("--test-stall-file").arg(&stall_file));
    let send = |wait: u8| {
        let body = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk=", "wait": wait});
        assert_eq!(server.api().post("/message/send", &body).status, 200);
    };
    send(1);
    // The shutdown waits for the second message, which cannot be stored while this file exists.
    fs::write(&stall_file, "").unwrap();
    send(0);
    for _ in 0..2 {
        let (code, output) = stop("--data-dir", &server.data_dir(), &["--timeout=200ms"]);
        assert!(code == Some(1) && output.contains("has not exited"), "{output}");
        server.wait_for_log("stopping:");
    }
    fs::remove_file(&stall_file).unwrap();
    assert_eq!(server.wait_exit().code(), Some(0), "{}", server.log_tail());
}

#[test]
fn node_that_waits_for_its_cluster_can_be_stopped() {
    let (dir, ports) = (TempDir::new(), Ports::claim());
    let mut command = Command::new(server_binary());
    server::configure(&mut command, dir.path(), &ports);
    command.args(["--nodes=3", "--peer-listen=127.0.0.1:0", "--cluster-secret=sixteen letters!"]);
    let mut node = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let data_dir = dir.path().join("data");
    wait_until("the PID file", || fs::read(data_dir.join("wukongim.pid")).is_ok_and(|pid| !pid.is_empty()));
    assert_eq!(stop("--data-dir", &data_dir, &[]).0, Some(0));
    assert!(node.wait().unwrap().success());
}
