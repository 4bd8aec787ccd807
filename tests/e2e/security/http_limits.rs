//! Tests that HTTP clients cannot exhaust the API's resources with idle or slow connections, with a large
//! `Content-Length`, or with JSON that is much larger in memory than on the wire.

use rustix::process::{Resource, getrlimit};
use serde_json::json;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Options, Server, TIMEOUT};

const MIB: usize = 1 << 20;
/// Returns a lower bound for the server's HTTP connection limit, and a number of connections that exceeds that limit.
///
/// Both numbers depend on the file descriptor limit, which the server inherits from this process. This process also
/// needs a descriptor for each connection.
fn capacity_and_flood_size() -> (usize, usize) {
    let limit = getrlimit(Resource::Nofile);

    let fd_limit = limit.maximum.map_or(usize::MAX, |fd_limit| fd_limit as usize);
    ((fd_limit / 10).min(1_000), (fd_limit / 4).min(1_200))
}

fn connect(server: &Server, initial_data: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.http()).expect("connect");
    stream.write_all(initial_data.as_bytes()).expect("send");
    stream
}

/// Returns the number of connections that the server has neither responded to nor closed.
fn count_waiting(streams: &[TcpStream]) -> usize {
    let is_waiting = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).expect("set non-blocking mode");
        stream.read(&mut [0; 1]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock)
    };
    streams.iter().filter(|stream| is_waiting(stream)).count()
}

fn post_token(server: &Server, headers: &[(&str, &str)]) -> u16 {
    server.api().request("POST", "/user/token", headers, r#"{"uid":"u1","token":"t"}"#).status
}

#[test]
fn idle_and_slow_connections_do_not_block_backend() {
    let _sockets = lock_many_sockets();

    let (capacity, flood_size) = capacity_and_flood_size();
    let server = Server::start(Options::default());
    let partial_requests = [
        "",
        "POST /user/token HTTP/1.1\r\nHost: x\r\nX: ",
        "POST /user/token HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{",
    ];
    let slow_conns: Vec<TcpStream> = (0..flood_size).map(|n| connect(&server, partial_requests[n % 3])).collect();
    for _ in 0..5 {
        assert_eq!(post_token(&server, &[]), 200);
    }
    // Most of the slow connections are still open, so no timeout has expired yet. The server must therefore have
    // evicted (closed) some of them to admit the requests above. Its default limit is 1,024 connections.
    let waiting = count_waiting(&slow_conns);
    assert!(
        (capacity..1_024).contains(&waiting),
        "{waiting} of {flood_size} connections are open, expected {capacity} to 1,023"
    );
}

#[test]
fn authenticated_connection_is_not_evicted() {
    let _sockets = lock_many_sockets();

    let (_, flood_size) = capacity_and_flood_size();
    let server = Server::start(Options::default().env("WK_MANAGERTOKEN", "secret"));
    let request = "POST /user/token HTTP/1.1\r\nHost: x\r\nToken: secret\r\nContent-Length: 24\r\n\r\n\
        {\"uid\":\"u1\",\"token\":\"t\"}";
    let mut authenticated = connect(&server, request);
    let mut assert_served = |request: Option<&str>| {
        if let Some(request) = request {
            authenticated.write_all(request.as_bytes()).expect("the connection is still open");
        }
        authenticated.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
        let mut response = [0; 1_024];
        let length = authenticated.read(&mut response).expect("read the response");
        assert!(response[..length].starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&response[..length]));
    };
    assert_served(None);
    let idle_conns: Vec<TcpStream> = (0..flood_size).map(|_| connect(&server, "")).collect();
    assert_eq!(post_token(&server, &[("token", "secret")]), 200);
    assert_served(Some(request));
    drop(idle_conns);
}

#[test]
fn large_content_length_without_body_does_not_block_other_requests() {
    let server = Server::start(Options::default());
    let head = format!("POST /user/token HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{{", 31 * MIB);
    let incomplete: Vec<TcpStream> = (0..32).map(|_| connect(&server, &head)).collect();
    assert_eq!(post_token(&server, &[]), 200);
    assert_eq!(count_waiting(&incomplete), 32, "the incomplete requests must still be pending");
    // The request must be cheap to execute, so that it ends long before the incomplete bodies time out.
    let large = json!({"uid": "u2", "token": "t", "padding": "x".repeat(MIB)});
    assert_eq!(server.api().post("/user/token", &large).status, 200, "a large request must also succeed");
    assert_eq!(count_waiting(&incomplete), 32);
}

/// Returns the server's peak resident memory, in MiB.
fn peak_memory_mib(server: &Server) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("read the process status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("VmHWM is present");
    line.trim().trim_end_matches(" kB").trim().parse::<usize>().expect("VmHWM is a number") / 1024
}

#[test]
#[ignore = "slow: load test with nine bodies of 31 MiB"]
fn memory_use_is_proportional_to_request_body_size() {
    let server = Server::start(Options::default());
    let element = r#"{"":0},"#;
    let elements = element.repeat((31 * MIB - 64) / element.len());
    let body = format!(r#"{{"uid":"u1","token":"t","a":[{}]}}"#, elements.trim_end_matches(','));
    assert_eq!(server.api().request("POST", "/user/token", &[], &body).status, 200);
    let before = peak_memory_mib(&server);
    let started = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(server.api().request("POST", "/user/token", &[], &body).status, 200));
        }
    });
    let after = peak_memory_mib(&server);
    println!(
        "peak memory: {before} MiB with one 31 MiB body, {after} MiB with eight at once ({:?})",
        started.elapsed()
    );
    assert!(before < 200, "{before} MiB after one body");
    // Allow twice the size of each of the eight bodies, plus 100 MiB for the rest of the server.
    assert!(after < 8 * 31 * 2 + 100, "{after} MiB after eight bodies");
}
