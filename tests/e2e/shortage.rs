//! The disk fills up, or the files run out, while the server runs: what is there is served, what is new is refused or waits, nothing
//! that was acknowledged is lost, and the server recovers by itself.

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs::{self};
use std::net::TcpStream;
use std::time::Duration;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::full_disk::{SUCCESS, fills_up_and_recovers, sent};
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir, wait_for};

#[test]
fn a_disk_that_is_said_to_be_full() {
    let folder = TempDir::new();
    let said = folder.path().join("free");
    let options = Options::default().arg("--test-free-space-file").arg(&said);
    let mut server = Server::start(options);
    let fill = || fs::write(&said, "1000").expect("written");
    fills_up_and_recovers(&mut server, &fill, &|| fs::remove_file(&said).expect("removed"));
}

/// Processor time of a process so far.
fn cpu(pid: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let fields: Vec<&str> = stat.rsplit(')').next().expect("fields").split_whitespace().collect();
    let ticks: u64 = [11, 12].iter().map(|at| fields[*at].parse::<u64>().expect("ticks")).sum();
    // A hundred ticks a second, whatever the kernel itself counts.
    Duration::from_millis(10 * ticks)
}

fn set_files(pid: u32, soft: u64) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a pid");
    let hard = prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), maximum: None });
    // Without a privilege the hard limit cannot be raised: it stays as it is.
    if hard.is_err() {
        let own = rustix::process::getrlimit(Resource::Nofile);
        prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(soft), ..own }).expect("a limit");
    }
}

#[test]
fn files_run_out_and_come_back() {
    let mut server = Server::start(Options::default());
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    assert_eq!(sent(&mut client, "before"), (SUCCESS, 1));
    let open = server.open_files() as u64;

    set_files(server.pid(), open + 4);
    let crowd: Vec<TcpStream> =
        (0..40).map(|_| TcpStream::connect(server.tcp()).expect("the kernel takes it")).collect();
    wait_for("the shortage to be noticed", TIMEOUT, || {
        server.log().contains("cannot accept connections").then_some(())
    });
    let before = cpu(server.pid());
    std::thread::sleep(Duration::from_secs(2));
    let busy = cpu(server.pid()) - before;
    assert!(busy < Duration::from_millis(600), "it spins: {busy:?} of two seconds");
    assert_eq!(sent(&mut client, "meanwhile"), (SUCCESS, 2), "who is there is served");

    // Those who left make room, for a client and for the HTTP API.
    drop(crowd);
    let mut late = wait_for("a login", TIMEOUT, || Connection::connect(&server.tcp(), &Login::new("cat")).ok());
    assert_eq!(sent(&mut late, "late").0, SUCCESS);
    set_files(server.pid(), open + 1_000);
    assert_eq!(server.api().get("/health").status, 200);
    let many: Vec<Connection> = (0..50)
        .map(|n| Connection::connect(&server.tcp(), &Login::new(&format!("user {n}"))).expect("a login"))
        .collect();
    assert_eq!(many.len(), 50);
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
