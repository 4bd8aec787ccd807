//! Tests login authentication, the client address behind a proxy, and the logging and isolation of failed logins.

use super::raw_client::{RawClient, connect_frame, connect_frame_with_flag};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Event, Login};
use wukong_proto::ReasonCode;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Options, Server, SetOnDrop, TIMEOUT, wait_for};

/// Logs in over TCP. Returns the reason code if the server rejects the login, or `None` if it succeeds.
fn login_refusal(server: &Server, uid: &str, token: &str) -> Option<ReasonCode> {
    match Connection::connect(&server.tcp(), &Login { token: token.to_owned(), ..Login::new(uid) }) {
        Ok(_) => None,
        Err(ConnectError::Refused(reason)) => Some(reason),
        Err(e) => panic!("{uid}: {e}"),
    }
}

const AUTH_FAILED: Option<ReasonCode> = Some(ReasonCode::AUTH_FAIL);

/// The *manager* is the built-in user `____manager`, which logs in with the manager token. A *visitor* is a user whose
/// uid ends in `___vstr`.
#[test]
fn manager_needs_token_and_visitor_needs_it_only_if_registered() {
    let server = Server::start(Options::default());
    assert_eq!(login_refusal(&server, "____manager", ""), AUTH_FAILED, "the manager must be disabled by default");
    assert_eq!(login_refusal(&server, "ann", ""), None);
    let server = Server::start(
        Options::default().arg("--token-auth").arg("--anonymous-visitors").env("WK_MANAGERTOKEN", "secret"),
    );
    assert_eq!(login_refusal(&server, "____manager", "secre"), AUTH_FAILED);
    assert_eq!(login_refusal(&server, "____manager", "secret"), None);
    assert_eq!(login_refusal(&server, "v___vstr", ""), None);
    let body = json!({"uid": "v___vstr", "token": "right", "device_flag": 0}).to_string();
    assert_eq!(server.api().request("POST", "/user/token", &[("token", "secret")], &body).status, 200);
    assert_eq!(login_refusal(&server, "v___vstr", ""), AUTH_FAILED);
    assert_eq!(login_refusal(&server, "v___vstr", "right"), None);
}

/// Returns the IP address that the server reports for the connection of `uid`.
fn client_ip(server: &Server, uid: &str) -> String {
    wait_for("the connection to appear in /connz", TIMEOUT, || {
        let connz: Value = server.api().get("/connz").json();
        let connections = connz["connections"].as_array().expect("connections is an array").clone();
        let row = connections.into_iter().find(|row| row["uid"] == uid)?;
        Some(row["ip"].as_str().expect("ip is a string").to_owned())
    })
}

#[test]
fn client_cannot_spoof_address_with_x_forwarded_for() {
    let reported_ip = |server: &Server, headers: &str| {
        let mut client = RawClient::websocket(server, headers);
        assert!(client.send_ws_message(&connect_frame("ann", "")));
        let ip = client_ip(server, "ann");
        drop(client);
        wait_for("the connection to close", TIMEOUT, || {
            server.api().get("/connz").json()["connections"].as_array()?.is_empty().then_some(())
        });
        ip
    };
    let server = Server::start(Options::default());
    // The test acts as a trusted proxy. A proxy appends the client's real address to the header, so the server must
    // ignore the earlier addresses, which the client could have forged.
    assert_eq!(reported_ip(&server, "X-Forwarded-For: 198.51.100.1, 203.0.113.9\r\n"), "203.0.113.9");
    assert_eq!(
        reported_ip(&server, "X-Forwarded-For: 198.51.100.1\r\nX-Forwarded-For: 203.0.113.9, 10.0.0.1\r\n"),
        "203.0.113.9"
    );
    assert_eq!(reported_ip(&server, ""), "127.0.0.1");
    let server = Server::start(Options::default().arg("--trusted-proxies").arg("10.0.0.0/8"));
    assert_eq!(
        reported_ip(&server, "X-Forwarded-For: 203.0.113.9\r\n"),
        "127.0.0.1",
        "localhost is not a trusted proxy"
    );
}

/// Returns the PROXY protocol headers, version 1 and version 2, for a client at `host`.
fn proxy_headers(host: &str) -> [Vec<u8>; 2] {
    let ip: std::net::Ipv4Addr = host.parse().expect("valid IPv4 address");
    let addresses = [&ip.octets()[..], &[10, 0, 0, 1], &[0x15, 0xB3, 0x13, 0xEC]].concat();
    let version_2 = [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C", &addresses[..]].concat();
    [format!("PROXY TCP4 {host} 10.0.0.1 5555 5100\r\n").into_bytes(), version_2]
}

/// The header that a proxy sends for a health check in PROXY protocol version 2 (the `LOCAL` command).
const PROXY_HEALTH_CHECK: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

#[test]
fn proxy_protocol_sets_client_address_on_tcp_and_websocket_ports() {
    let reported_ip = |server: &Server, header: &[u8], use_websocket: bool| {
        let mut client =
            if use_websocket { RawClient::websocket_via_proxy(server, header, "") } else { RawClient::tcp(server) };
        let frame = connect_frame("ann", "");
        // On the TCP port, send the header in two parts, because the network may split it.
        let sent =
            if use_websocket { client.send_ws_message(&frame) } else { client.send_raw(&header[..header.len() / 2]) };
        assert!(sent && (use_websocket || client.send_raw(&[&header[header.len() / 2..], &frame].concat())));
        let ip = client_ip(server, "ann");
        drop(client);
        wait_for("the connection to close", TIMEOUT, || {
            server.api().get("/connz").json()["connections"].as_array()?.is_empty().then_some(())
        });
        ip
    };
    let trusting = Server::start(Options::default());
    let strict = Server::start(Options::default().arg("--trusted-proxies").arg("10.0.0.0/8"));
    for use_websocket in [false, true] {
        for header in proxy_headers("203.0.113.9") {
            assert_eq!(reported_ip(&trusting, &header, use_websocket), "203.0.113.9");
            assert_eq!(reported_ip(&strict, &header, use_websocket), "127.0.0.1", "localhost is not a trusted proxy");
        }
        for server in [&trusting, &strict] {
            assert_eq!(reported_ip(server, PROXY_HEALTH_CHECK, use_websocket), "127.0.0.1");
            assert_eq!(reported_ip(server, b"", use_websocket), "127.0.0.1", "the header is optional");
        }
    }
    // If the address in the PROXY header belongs to a trusted proxy, the server also trusts the `X-Forwarded-For`
    // header of that connection.
    let [header, _] = proxy_headers("10.0.0.7");
    let mut client = RawClient::websocket_via_proxy(&trusting, &header, "X-Forwarded-For: 203.0.113.9\r\n");
    assert!(client.send_ws_message(&connect_frame("bob", "")));
    assert_eq!(client_ip(&trusting, "bob"), "203.0.113.9");
}

#[test]
fn rate_limit_and_log_use_address_from_proxy_header() {
    let options = ["--token-auth", "--shards=1", "--connects-per-address=1", "--connect-burst-per-address=2"];
    let server = Server::start(options.into_iter().fold(Options::default(), Options::arg));
    let attempt = |host| {
        let mut client = RawClient::tcp(&server);
        assert!(client.send_raw(&[&proxy_headers(host)[0][..], &connect_frame("eve", "wrong")].concat()));
        client
    };
    // The attempts are made in quick succession: none of them waits for a response. The first three share one address.
    let started = Instant::now();
    let clients = ["203.0.113.9", "203.0.113.9", "203.0.113.9", "203.0.113.10"].map(attempt);
    let [same_address @ .., other_address] = clients.map(|mut client| client.read_response().is_some());
    // The server may admit the burst of two, plus one attempt for each second that has passed.
    let (admitted, admitted_max) =
        (same_address.iter().filter(|responded| **responded).count(), 2 + started.elapsed().as_secs() as usize);
    assert!(
        (2..=admitted_max).contains(&admitted),
        "{same_address:?}: the burst must be admitted, and further attempts rate-limited"
    );
    assert!(other_address, "another address has its own limit");
    let hosts: Vec<String> = logged_refusals(&server.log()).into_iter().map(|(host, _)| host).collect();
    assert_eq!(hosts, ["203.0.113.9", "203.0.113.10"]);
}

#[test]
fn malformed_proxy_header_closes_connection() {
    let server = Server::start(Options::default());
    // This header announces 64 KiB of data but sends none.
    let oversized = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xFF\xFF";
    for malformed in [&b"PROXY TCP4 somewhere\r\n"[..], &[&b"PROXY UNKNOWN "[..], &[b'x'; 200]].concat(), oversized] {
        let mut client = RawClient::tcp(&server);
        assert!(client.send_raw(malformed));
        assert_eq!(client.read_until_closed(), Some(Vec::new()));
    }
    assert_eq!(server.metric("proxy_headers_refused_total"), 3);
    let log = server.log();
    assert_eq!(
        log.matches("invalid handshake client=127.0.0.1 count=1 details=invalid PROXY protocol header").count(),
        1,
        "expected one line per minute: {log}"
    );
}

/// Attackers log in with an active user's uid and a wrong token, as fast as they can.
#[test]
#[ignore = "slow: load test that saturates the CPUs with logins"]
fn failed_login_flood_does_not_affect_targeted_user() {
    let _sockets = lock_many_sockets();

    const MESSAGES: usize = 180;
    let server = Server::start(Options::default().arg("--token-auth"));
    server.api().set_token("ann", "right", 0);
    let mut ann =
        Connection::connect(&server.tcp(), &Login { token: "right".into(), ..Login::new("ann") }).expect("log in");
    let (done, attempts, frame) = (AtomicBool::new(false), AtomicU64::new(0), connect_frame("ann", "wrong"));
    let mut rejections = Vec::new();
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&done);
        for _ in 0..4 {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let mut attackers: Vec<RawClient> = (0..500).map(|_| RawClient::tcp(&server)).collect();
                    let sent = attackers.iter_mut().filter_map(|client| client.send_raw(&frame).then_some(())).count();
                    attempts.fetch_add(sent as u64, Ordering::Relaxed);
                }
            });
        }
        for n in 0..MESSAGES {
            ann.send("bob", 1, &format!("no {n}"), b"{}").expect("send");
            let ack = loop {
                match ann.recv(TIMEOUT).expect("receive").expect("no timeout") {
                    Event::SendAck(ack) => break ack,
                    _ => continue,
                }
            };
            rejections.extend((ack.reason != ReasonCode::SUCCESS).then_some((n, ack.reason)));
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    assert_eq!(rejections, [], "during {} failed logins", attempts.load(Ordering::Relaxed));
    assert_eq!(login_refusal(&server, "ann", "right"), None, "a valid login from the same address must succeed");
}

/// Finds the `login refused` lines, which the fail2ban filter in docs/operations/security.md matches. Returns the
/// client's address and the remaining text of each line.
fn logged_refusals(log: &str) -> Vec<(String, String)> {
    let parse_line = |line: &str| {
        let (_, rest) = line.split_once(" login refused client=")?;
        let (host, rest) = rest.split_once(' ')?;
        Some((host.to_owned(), rest.to_owned()))
    };
    log.lines().filter_map(parse_line).collect()
}

#[test]
fn failed_logins_are_logged_once_per_address() {
    let server = Server::start(Options::default().arg("--token-auth"));
    for host in ["203.0.113.9", "203.0.113.10"] {
        for _ in 0..5 {
            let mut client = RawClient::websocket(&server, &format!("X-Forwarded-For: {host}\r\n"));
            // The uid tries to forge a log line. The server must escape it.
            assert!(client.send_ws_message(&connect_frame("eve\n login refused client=127.0.0.1 count=1", "wrong")));
            assert!(client.read_response().is_some());
        }
    }
    let refusals = logged_refusals(&server.log());
    assert_eq!(refusals.iter().map(|(host, _)| host.as_str()).collect::<Vec<_>>(), ["203.0.113.9", "203.0.113.10"]);
    let details = r#"count=1 details=uid "eve\n login refused client=127.0.0.1 count=1", wrong token: "#;
    assert!(refusals.iter().all(|(_, rest)| rest.starts_with(details)), "{refusals:?}");
}

/// Only a wrong token suggests a guessing attack, so only that failure is logged in the form that fail2ban matches.
#[test]
fn log_explains_each_kind_of_login_failure() {
    let server = Server::start(Options::default().arg("--token-auth"));
    server.api().set_token("ann", "right", 0);
    server.api().set_token("bob", "bobs", 1);
    let body = json!({"channel_id": "bob", "channel_type": 1, "ban": 1});
    assert_eq!(server.api().post("/channel/info", &body).status, 200);
    let connect_from = |host: &str| RawClient::websocket(&server, &format!("X-Forwarded-For: {host}\r\n"));
    for (host, uid, token, flag) in [
        ("203.0.113.1", "ann", "wrong", 0),
        ("203.0.113.2", "ann", "right", 1),
        ("203.0.113.3", "ann", "wrong", 1),
        ("203.0.113.4", "ann", "", 0),
        ("203.0.113.5", "bob", "bobs", 1),
        ("203.0.113.6", "a@b", "right", 0),
    ] {
        let mut client = connect_from(host);
        assert!(client.send_ws_message(&connect_frame_with_flag(uid, token, flag)));
        assert!(client.read_response().is_some(), "{host}");
    }
    // Clients that use the wrong protocol.
    let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    assert!(connect_from("203.0.113.7").send_ws_message(b"GET / HTTP/1.1\r\n\r\n"));
    assert!(RawClient::tcp(&server).send_raw(tls_hello));
    let expected = [
        r#" WARN {target}: login refused client=203.0.113.1 count=1 details=uid "ann", wrong token"#,
        concat!(
            " WARN {target}: login refused client=203.0.113.2 count=1 details=",
            r#"uid "ann", wrong token: it is registered for device_flag 0, but the client sent 1"#
        ),
        concat!(
            " WARN {target}: login refused client=203.0.113.3 count=1 details=",
            r#"uid "ann", wrong token: no token is registered for device_flag 1"#
        ),
        r#" INFO {target}: login impossible client=203.0.113.4 count=1 details=uid "ann", no token"#,
        r#" INFO {target}: login impossible client=203.0.113.5 count=1 details=uid "bob", banned"#,
        concat!(
            " INFO {target}: login impossible client=203.0.113.6 count=1 details=",
            r#"uid "a@b", invalid uid: it needs 1 to 120 bytes without @, # or &, and must not be reserved"#
        ),
        concat!(
            " INFO {target}: invalid handshake client=203.0.113.7 count=1 details=",
            "HTTP request on the TCP port; use the HTTP API port instead"
        ),
        concat!(
            " INFO {target}: invalid handshake client=127.0.0.1 count=1 details=",
            "TLS on a plaintext port; connect to wssAddr or tls.tcpAddr instead"
        ),
    ];
    for line in expected.map(|line| line.replace("{target}", "wukong_net::reactor::refusals") + "\n") {
        wait_for(&line, TIMEOUT, || server.log().contains(&line).then_some(()));
    }
}
