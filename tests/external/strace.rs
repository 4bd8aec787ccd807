//! Tests that a message is durable before it is acknowledged.
//!
//! The test traces the system calls of the real server with strace. A sync of the WAL must complete between the read of
//! each SEND and the write of its SENDACK.

use std::ffi::OsString;
use std::fs;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, sys};
use wukong_tests::support::process::require;
use wukong_tests::support::sync_order::{check_order, parse_events};
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir};

const MESSAGES: usize = 40;

const TRACED_SYSCALLS: &str = "trace=fsync,fdatasync,read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg";

/// Sends messages one at a time to a server that runs under strace. Returns the trace and the server's TCP address.
fn send_under_strace(extra_args: &[&str]) -> (String, String) {
    let dir = TempDir::new();
    let file = dir.path().join("trace");
    let strace = ["strace", "-f", "-yy", "-xx", "-s", "64", "-e", "signal=none", "-e", TRACED_SYSCALLS, "-o"];
    let mut wrapper: Vec<OsString> = strace.iter().map(Into::into).collect();
    wrapper.extend([file.clone().into_os_string(), "--".into()]);
    let mut server =
        Server::start(Options { wrapper, args: extra_args.iter().map(Into::into).collect(), ..Options::default() });
    let mut client = Connection::connect(&server.tcp(), &Login::new("ann")).expect("failed to log in");
    for n in 0..MESSAGES {
        client
            .send("bob", 1, &sys::new_msg_no(), format!(r#"{{"type":1,"content":"{n}"}}"#).as_bytes())
            .expect("failed to write SEND");
        match client.recv(TIMEOUT) {
            Ok(Some(Event::SendAck(ack))) => assert_eq!(ack.reason.0, 1),
            other => panic!("expected SENDACK, got {other:?}"),
        }
    }
    let tcp = server.tcp();
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
    (fs::read_to_string(file).expect("failed to read the trace"), tcp)
}

#[test]
#[ignore = "needs strace and permission to use ptrace"]
fn sendack_is_written_only_after_wal_sync() {
    require(&["strace", "-o", "/dev/null", "true"], "install strace, and run where ptrace is permitted");
    let (text, tcp) = send_under_strace(&[]);
    let order = check_order(&parse_events(&text, &tcp));
    println!("sync order: {} SENDACKs, {} preceded by a sync", order.acks, order.synced);
    assert_eq!(order.acks, MESSAGES, "the trace shows every SENDACK");
    assert_eq!(order.early, [0; 0], "these SENDACKs were written before the WAL sync");
    // Negative control: with syncing disabled, the same check must report every SENDACK.
    let (text, tcp) = send_under_strace(&["--test-unsafe-no-sync"]);
    let order = check_order(&parse_events(&text, &tcp));
    assert_eq!((order.acks, order.early.len()), (MESSAGES, MESSAGES), "the check must detect missing syncs");
}
