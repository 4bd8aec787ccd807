//! Tests a running server that runs out of disk space or file descriptors. It must keep serving existing data and
//! connections, reject or delay new work, lose no acknowledged messages, and recover without a restart.

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs::{self};
use std::net::TcpStream;
use std::time::Duration;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::full_disk::{SUCCESS, assert_recovers_from_full_disk, send_and_wait};
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir, wait_for};

#[test]
fn server_recovers_from_simulated_full_disk() {
    let dir = TempDir::new();
    let free_space_file = dir.path().join("free");
    let options = Options::default().arg("--test-free-space-file").arg(&free_space_file);
    let mut server = Server::start(options);
    let fill = || fs::write(&free_space_file, "1000").expect("failed to write the file");
    assert_recovers_from_full_disk(&mut server, &fill, &|| {
        fs::remove_file(&free_space_file).expect("failed to remove the file")
    });
}

/// Returns the user and system CPU time that a process has used.
fn cpu_time(pid: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the server is not running");
    let fields: Vec<&str> = stat.rsplit(')').next().expect("invalid /proc/PID/stat").split_whitespace().collect();
    // Fields 11 and 12 after the process name are `utime` and `stime`.
    let ticks: u64 = [11, 12].iter().map(|index| fields[*index].parse::<u64>().expect("invalid /proc/PID/stat")).sum();
    // `/proc` reports 100 ticks per second (`USER_HZ`), regardless of the kernel's internal tick rate.
    Duration::from_millis(10 * ticks)
}

fn set_open_file_limit(pid: u32, soft: u64) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("invalid pid");
    let result = prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), maximum: None });
    // The call above also tries to remove the hard limit, which an unprivileged process may not do. If it failed, retry
    // with the hard limit of this process, which the server has inherited.
    if result.is_err() {
        let own_limit = rustix::process::getrlimit(Resource::Nofile);
        prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), ..own_limit })
            .expect("failed to set the open file limit");
    }
}

#[test]
fn server_recovers_from_file_descriptor_exhaustion() {
    let mut server = Server::start(Options::default());
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1));
    let open_files = server.open_files() as u64;

    set_open_file_limit(server.pid(), open_files + 4);
    let idle_conns: Vec<TcpStream> =
        (0..40).map(|_| TcpStream::connect(server.tcp()).expect("failed to connect")).collect();
    wait_for("the accept error in the log", TIMEOUT, || {
        server.log().contains("cannot accept connections").then_some(())
    });
    let before = cpu_time(server.pid());
    std::thread::sleep(Duration::from_secs(2));
    let cpu_used = cpu_time(server.pid()) - before;
    assert!(cpu_used < Duration::from_millis(600), "the server is busy-looping: {cpu_used:?} of CPU time in 2 s");
    assert_eq!(send_and_wait(&mut client, "meanwhile"), (SUCCESS, 2), "the existing connection must still be served");

    // Closing the idle connections frees file descriptors for a new client and for the HTTP API.
    drop(idle_conns);
    let mut late_client = wait_for("a login", TIMEOUT, || Connection::connect(&server.tcp(), &Login::new("cat")).ok());
    assert_eq!(send_and_wait(&mut late_client, "late").0, SUCCESS);
    set_open_file_limit(server.pid(), open_files + 1_000);
    assert_eq!(server.api().get("/health").status, 200);
    let clients: Vec<Connection> = (0..50)
        .map(|n| Connection::connect(&server.tcp(), &Login::new(&format!("user {n}"))).expect("login failed"))
        .collect();
    assert_eq!(clients.len(), 50);
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
