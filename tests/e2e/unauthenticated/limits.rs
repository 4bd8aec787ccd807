//! What strangers hold, and that they take nobody's place.

use super::raw_client::{RawClient, connect_frame};
use std::fs;
use std::io::Write;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{JsonClient, Options, Server, TIMEOUT, wait_for};

/// Memory of the process that is its own, in bytes.
fn rss_anon_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|l| l.strip_prefix("RssAnon:")).expect("a line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1_024
}

#[test]
fn oversized_input_before_login_closes_connection() {
    let server = Server::start(Options::default().arg("--token-auth"));
    // By its head: a CONNECT of 16 KiB, a WebSocket message of 5,000 bytes.
    let mut tcp = RawClient::tcp(&server);
    assert!(tcp.send_raw(&[0x10, 0x80, 0x80, 0x01]));
    assert_eq!(tcp.read_until_closed(), Some(Vec::new()));
    let mut websocket = RawClient::websocket(&server, "");
    assert!(websocket.send_raw(&[0x82, 0xFE, 0x13, 0x88, 1, 2, 3, 4]));
    assert_eq!(websocket.read_until_closed(), Some(vec![0x88, 2, 0x03, 0xF1]), "closed with code 1009");
    let mut json = RawClient::tcp(&server);
    assert!(json.send_raw(format!("{{\"method\":\"connect\",\"params\":{{\"uid\":\"{}", "a".repeat(5_000)).as_bytes()));
    assert!(json.read_until_closed().is_some());
    assert_eq!((server.metric("logins_too_large_total"), server.metric("websocket_violations_total")), (2, 1));

    // A long token is fine, and whoever is in may say more.
    let token = "t".repeat(2_048);
    server.api().set_token("ann", &token, 0);
    let login = Login { token, ..Login::new("ann") };
    JsonClient::connect(&server.ws(), &login).expect("a login");
    let mut ann = Connection::connect(&server.tcp(), &login).expect("a login");
    ann.send("bob", 1, "", &[b'x'; 100_000]).expect("sent");
    let acked = std::iter::from_fn(|| ann.recv(TIMEOUT).expect("a connection")).any(|e| matches!(e, Event::SendAck(_)));
    assert!(acked);
}

/// Each says as much as the server listens to.
#[test]
fn unauthenticated_connections_use_little_memory() {
    const CONNECTIONS: usize = 400;
    let server = Server::start(Options::default());
    let before = rss_anon_bytes(server.pid());
    let frame = [&[0x10, 0x80, 0x80, 0x40][..], &vec![0; 1 << 20]].concat();
    let document = [&b"{\"method\":\""[..], &vec![b'a'; 1 << 20]].concat();
    let mut clients = Vec::new();
    for n in 0..CONNECTIONS {
        let mut tcp = RawClient::tcp(&server);
        tcp.0.set_nonblocking(true).expect("it can");
        let bytes = if n % 2 == 0 { &frame } else { &document };
        let mut offset = 0;
        // As much as goes without waiting; the server may have hung up.
        while offset < bytes.len()
            && let Ok(n) = tcp.0.write(&bytes[offset..])
        {
            offset += n;
        }
        clients.push(tcp);
    }
    let used_bytes = rss_anon_bytes(server.pid()).saturating_sub(before);
    println!("{CONNECTIONS} strangers hold {used_bytes} bytes");
    assert!(used_bytes < CONNECTIONS as u64 * 64 * 1_024, "{used_bytes} bytes for {CONNECTIONS} strangers");
}

/// More idle connections than the server has files for, on both ports.
#[test]
fn idle_unauthenticated_connections_do_not_block_logins() {
    let _sockets = lock_many_sockets();

    let mut options = Options::default().arg("--shards").arg("1");
    options.wrapper = ["sh", "-c", "ulimit -n 512 && exec \"$@\"", "sh"].map(Into::into).to_vec();
    let mut server = Server::start(options);
    let mut ann = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    let idle_clients: Vec<RawClient> = (0..600)
        .map(|n| if n % 3 == 0 { RawClient::websocket(&server, "") } else { RawClient::tcp(&server) })
        .collect();
    wait_for("the server to be full", TIMEOUT, || (server.metric("unauthenticated_evicted_total") > 100).then_some(()));
    let users: Vec<Connection> = (0..20)
        .map(|n| {
            Connection::connect(&server.tcp(), &Login::new(&format!("user {n}"))).expect("there is room for members")
        })
        .collect();
    assert_eq!(server.metric("refused_too_many_connections_total"), 0);
    ann.send("bob", 1, "", b"{}").expect("sent");
    assert!(matches!(ann.recv(TIMEOUT), Ok(Some(Event::SendAck(_)))), "who is in stays");
    let mut late = RawClient::tcp(&server);
    assert!(late.send_raw(&connect_frame("late", "")));
    drop((idle_clients, users));
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
