//! What clients of the HTTP port cost the back end: idle and slow connections, bodies that are announced, JSON that is larger in memory
//! than on the wire.

use rustix::process::{Resource, getrlimit};
use serde_json::json;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Options, Server, TIMEOUT};

const MIB: usize = 1 << 20;
/// How many connections the server has places for, at least, and how many are more than it has. It may open as many files as this
/// process, which holds the other ends.
fn places_and_crowd() -> (usize, usize) {
    let limit = getrlimit(Resource::Nofile);

    let files = limit.maximum.map_or(usize::MAX, |files| files as usize);
    ((files / 10).min(1_000), (files / 4).min(1_200))
}

fn connect(server: &Server, first: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.http()).expect("the API listens");
    stream.write_all(first.as_bytes()).expect("taken");
    stream
}

/// How many the server has neither answered nor closed.
fn open(streams: &[TcpStream]) -> usize {
    let waits = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).expect("a socket");
        stream.read(&mut [0; 1]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock)
    };
    streams.iter().filter(|stream| waits(stream)).count()
}

fn token(server: &Server, headers: &[(&str, &str)]) -> u16 {
    server.api().raw("POST", "/user/token", headers, r#"{"uid":"u1","token":"t"}"#).status
}

#[test]
fn idle_and_slow_connections_do_not_shut_the_back_end_out() {
    let _sockets = lock_many_sockets();

    let (places, crowd) = places_and_crowd();
    let server = Server::start(Options::default());
    let heads = [
        "",
        "POST /user/token HTTP/1.1\r\nHost: x\r\nX: ",
        "POST /user/token HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{",
    ];
    let held: Vec<TcpStream> = (0..crowd).map(|n| connect(&server, heads[n % 3])).collect();
    for _ in 0..5 {
        assert_eq!(token(&server, &[]), 200);
    }
    // The others still hold their places: it was not the end of their time-outs that made room.
    let open = open(&held);
    assert!((places..1_024).contains(&open), "{open} of {crowd} are still there, and {places} have a place");
}

#[test]
fn a_connection_that_showed_the_token_is_not_closed_for_others() {
    let _sockets = lock_many_sockets();

    let (_, crowd) = places_and_crowd();
    let server = Server::start(Options::default().env("WK_MANAGERTOKEN", "secret"));
    let request = "POST /user/token HTTP/1.1\r\nHost: x\r\nToken: secret\r\nContent-Length: 24\r\n\r\n\
        {\"uid\":\"u1\",\"token\":\"t\"}";
    let mut own = connect(&server, request);
    let mut ask = |request: Option<&str>| {
        if let Some(request) = request {
            own.write_all(request.as_bytes()).expect("still open");
        }
        own.set_read_timeout(Some(TIMEOUT)).expect("a time-out");
        let mut answer = [0; 1_024];
        let length = own.read(&mut answer).expect("an answer");
        assert!(answer[..length].starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&answer[..length]));
    };
    ask(None);
    let others: Vec<TcpStream> = (0..crowd).map(|_| connect(&server, "")).collect();
    assert_eq!(token(&server, &[("token", "secret")]), 200);
    ask(Some(request));
    drop(others);
}

#[test]
fn announced_bodies_hold_up_nobody() {
    let server = Server::start(Options::default());
    let head = format!("POST /user/token HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{{", 31 * MIB);
    let announced: Vec<TcpStream> = (0..32).map(|_| connect(&server, &head)).collect();
    assert_eq!(token(&server, &[]), 200);
    assert_eq!(open(&announced), 32, "they still wait, and nobody else did");
    let uids: Vec<String> = (0..100_000).map(|n| format!("u{n}")).collect();
    let list = json!({"channel_id": "g", "channel_type": 2, "subscribers": uids});
    assert_eq!(server.api().post("/channel/subscriber_add", &list).status, 200, "a long list too");
    assert_eq!(open(&announced), 32);
}

/// The most memory that the server ever had, in MiB.
fn peak(server: &Server) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
    line.trim().trim_end_matches(" kB").trim().parse::<usize>().expect("a number") / 1024
}

#[test]
#[ignore = "slow: load test with nine bodies of 31 MiB"]
fn a_body_costs_about_its_size() {
    let server = Server::start(Options::default());
    let member = r#"{"":0},"#;
    let members = member.repeat((31 * MIB - 64) / member.len());
    let body = format!(r#"{{"uid":"u1","token":"t","a":[{}]}}"#, members.trim_end_matches(','));
    assert_eq!(server.api().raw("POST", "/user/token", &[], &body).status, 200);
    let before = peak(&server);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(server.api().raw("POST", "/user/token", &[], &body).status, 200));
        }
    });
    let after = peak(&server);
    println!("one body of 31 MiB: {before} MiB at most; eight at once: {after} MiB, {:?}", began.elapsed());
    assert!(before < 200, "{before} MiB after one body");
    assert!(after < 8 * 31 * 2 + 100, "{after} MiB after eight");
}
