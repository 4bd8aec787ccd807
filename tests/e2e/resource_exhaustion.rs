//! The disk fills up, or the files run out, while the server runs: what is there is served, what is new is refused or waits, nothing
//! that was acknowledged is lost, and the server recovers by itself.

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
    let fill = || fs::write(&free_space_file, "1000").expect("written");
    assert_recovers_from_full_disk(&mut server, &fill, &|| fs::remove_file(&free_space_file).expect("removed"));
}

/// Processor time of a process so far.
fn cpu_time(pid: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let fields: Vec<&str> = stat.rsplit(')').next().expect("fields").split_whitespace().collect();
    let ticks: u64 = [11, 12].iter().map(|index| fields[*index].parse::<u64>().expect("ticks")).sum();
    // A hundred ticks a second, whatever the kernel itself counts.
    Duration::from_millis(10 * ticks)
}

fn set_open_file_limit(pid: u32, soft: u64) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a pid");
    let result = prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), maximum: None });
    // Without a privilege the hard limit cannot be raised: it stays as it is.
    if result.is_err() {
        let own_limit = rustix::process::getrlimit(Resource::Nofile);
        prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), ..own_limit }).expect("a limit");
    }
}

#[test]
fn server_recovers_from_file_descriptor_exhaustion() {
    let mut server = Server::start(Options::default());
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1));
    let open_files = server.open_files() as u64;

    set_open_file_limit(server.pid(), open_files + 4);
    let idle_conns: Vec<TcpStream> =
        (0..40).map(|_| TcpStream::connect(server.tcp()).expect("the kernel takes it")).collect();
    wait_for("the shortage to be noticed", TIMEOUT, || {
        server.log().contains("cannot accept connections").then_some(())
    });
    let before = cpu_time(server.pid());
    std::thread::sleep(Duration::from_secs(2));
    let cpu_used = cpu_time(server.pid()) - before;
    assert!(cpu_used < Duration::from_millis(600), "it spins: {cpu_used:?} of two seconds");
    assert_eq!(send_and_wait(&mut client, "meanwhile"), (SUCCESS, 2), "who is there is served");

    // Those who left make room, for a client and for the HTTP API.
    drop(idle_conns);
    let mut late_client = wait_for("a login", TIMEOUT, || Connection::connect(&server.tcp(), &Login::new("cat")).ok());
    assert_eq!(send_and_wait(&mut late_client, "late").0, SUCCESS);
    set_open_file_limit(server.pid(), open_files + 1_000);
    assert_eq!(server.api().get("/health").status, 200);
    let clients: Vec<Connection> = (0..50)
        .map(|n| Connection::connect(&server.tcp(), &Login::new(&format!("user {n}"))).expect("a login"))
        .collect();
    assert_eq!(clients.len(), 50);
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
