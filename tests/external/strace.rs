//! No promise before the disk: strace sees the system calls of the real server, and between the read of a SEND and the write
//! of its SENDACK there is a completed sync of the database's log.

use std::ffi::OsString;
use std::fs;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, sys};
use wukong_tests::support::process::require;
use wukong_tests::support::sync_order::{check_order, parse_events};
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir};

const MESSAGES: usize = 40;

const TRACED_SYSCALLS: &str = "trace=fsync,fdatasync,read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg";

/// Sends messages one by one to a traced server and gives the trace.
fn send_under_strace(extra_args: &[&str]) -> (String, String) {
    let dir = TempDir::new();
    let file = dir.path().join("trace");
    let strace = ["strace", "-f", "-yy", "-xx", "-s", "64", "-e", "signal=none", "-e", TRACED_SYSCALLS, "-o"];
    let mut wrapper: Vec<OsString> = strace.iter().map(Into::into).collect();
    wrapper.extend([file.clone().into_os_string(), "--".into()]);
    let mut server =
        Server::start(Options { wrapper, args: extra_args.iter().map(Into::into).collect(), ..Options::default() });
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    for n in 0..MESSAGES {
        client.send("bob", 1, &sys::new_msg_no(), format!(r#"{{"type":1,"content":"{n}"}}"#).as_bytes()).expect("sent");
        match client.recv(TIMEOUT) {
            Ok(Some(Event::SendAck(ack))) => assert_eq!(ack.reason.0, 1),
            other => panic!("no SENDACK: {other:?}"),
        }
    }
    let tcp = server.tcp();
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
    (fs::read_to_string(file).expect("a trace"), tcp)
}

#[test]
#[ignore = "needs strace and permission to use ptrace"]
fn sendack_is_written_only_after_wal_sync() {
    require(&["strace", "-o", "/dev/null", "true"], "install strace, and run where ptrace is permitted");
    let (text, tcp) = send_under_strace(&[]);
    let order = check_order(&parse_events(&text, &tcp));
    println!("sync order: {} SENDACKs, {} syncs between", order.acks, order.synced);
    assert_eq!(order.acks, MESSAGES, "the trace shows every SENDACK");
    assert_eq!(order.early, [0; 0], "SENDACKs before their sync");
    // The control: without syncing the same look at the trace finds every one of them too early.
    let (text, tcp) = send_under_strace(&["--test-unsafe-no-sync"]);
    let order = check_order(&parse_events(&text, &tcp));
    assert_eq!((order.acks, order.early.len()), (MESSAGES, MESSAGES), "the control sees no missing sync");
}
