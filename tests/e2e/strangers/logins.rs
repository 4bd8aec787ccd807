//! Who is let in, where clients are, and what wrong logins cost: the one whose name they bear nothing, the operator a line.

use super::stranger::{Stranger, connect, connect_as};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Event, Login};
use wukong_proto::ReasonCode;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Options, Server, SetOnDrop, TIMEOUT, wait_for};

fn log_in(server: &Server, uid: &str, token: &str) -> Option<ReasonCode> {
    match Connection::connect(&server.tcp(), &Login { token: token.to_owned(), ..Login::new(uid) }) {
        Ok(_) => None,
        Err(ConnectError::Refused(reason)) => Some(reason),
        Err(e) => panic!("{uid}: {e}"),
    }
}

const OUT: Option<ReasonCode> = Some(ReasonCode::AUTH_FAIL);

#[test]
fn managers_need_their_token_and_visitors_one_that_was_registered() {
    let server = Server::start(Options::default());
    assert_eq!(log_in(&server, "____manager", ""), OUT, "there is no manager by default");
    assert_eq!(log_in(&server, "ann", ""), None);
    let server = Server::start(Options::default().arg("--token-auth").env("WK_MANAGERTOKEN", "secret"));
    assert_eq!(log_in(&server, "____manager", "secre"), OUT);
    assert_eq!(log_in(&server, "____manager", "secret"), None);
    assert_eq!(log_in(&server, "v___vstr", ""), None);
    let body = json!({"uid": "v___vstr", "token": "right", "device_flag": 0}).to_string();
    assert_eq!(server.api().raw("POST", "/user/token", &[("token", "secret")], &body).status, 200);
    assert_eq!(log_in(&server, "v___vstr", ""), OUT);
    assert_eq!(log_in(&server, "v___vstr", "right"), None);
}

/// Where the server thinks that this user is.
fn address(server: &Server, uid: &str) -> String {
    wait_for("the connection to be shown", TIMEOUT, || {
        let all: Value = server.api().get("/connz").json();
        let all = all["connections"].as_array().expect("a list").clone();
        let row = all.into_iter().find(|row| row["uid"] == uid)?;
        Some(row["ip"].as_str().expect("an address").to_owned())
    })
}

#[test]
fn a_client_does_not_choose_its_address() {
    let shown = |server: &Server, headers: &str| {
        let mut web = Stranger::web(server, headers);
        assert!(web.message(&connect("ann", "")));
        let shown = address(server, "ann");
        drop(web);
        wait_for("its end", TIMEOUT, || {
            server.api().get("/connz").json()["connections"].as_array()?.is_empty().then_some(())
        });
        shown
    };
    let server = Server::start(Options::default());
    // The proxy, which is this machine, adds whom it saw to what the client wrote.
    assert_eq!(shown(&server, "X-Forwarded-For: 198.51.100.1, 203.0.113.9\r\n"), "203.0.113.9");
    assert_eq!(
        shown(&server, "X-Forwarded-For: 198.51.100.1\r\nX-Forwarded-For: 203.0.113.9, 10.0.0.1\r\n"),
        "203.0.113.9"
    );
    assert_eq!(shown(&server, ""), "127.0.0.1");
    let server = Server::start(Options::default().arg("--trusted-proxies").arg("10.0.0.0/8"));
    assert_eq!(shown(&server, "X-Forwarded-For: 203.0.113.9\r\n"), "127.0.0.1", "this machine is no proxy here");
}

/// What a proxy of these versions of the PROXY protocol says before the client does.
fn headers(host: &str) -> [Vec<u8>; 2] {
    let ip: std::net::Ipv4Addr = host.parse().expect("an address");
    let said = [&ip.octets()[..], &[10, 0, 0, 1], &[0x15, 0xB3, 0x13, 0xEC]].concat();
    let version_2 = [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C", &said[..]].concat();
    [format!("PROXY TCP4 {host} 10.0.0.1 5555 5100\r\n").into_bytes(), version_2]
}

/// The health check of a proxy that speaks version 2.
const CHECK: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

#[test]
fn a_proxy_says_on_both_ports_where_a_client_is() {
    let shown = |server: &Server, header: &[u8], web: bool| {
        let mut client = if web { Stranger::web_behind(server, header, "") } else { Stranger::tcp(server) };
        let frame = connect("ann", "");
        // In pieces, as a network may cut it.
        let said = if web { client.message(&frame) } else { client.say(&header[..header.len() / 2]) };
        assert!(said && (web || client.say(&[&header[header.len() / 2..], &frame].concat())));
        let shown = address(server, "ann");
        drop(client);
        wait_for("its end", TIMEOUT, || {
            server.api().get("/connz").json()["connections"].as_array()?.is_empty().then_some(())
        });
        shown
    };
    let trusting = Server::start(Options::default());
    let strict = Server::start(Options::default().arg("--trusted-proxies").arg("10.0.0.0/8"));
    for web in [false, true] {
        for header in headers("203.0.113.9") {
            assert_eq!(shown(&trusting, &header, web), "203.0.113.9");
            assert_eq!(shown(&strict, &header, web), "127.0.0.1", "this machine is no proxy here");
        }
        for server in [&trusting, &strict] {
            assert_eq!(shown(server, CHECK, web), "127.0.0.1");
            assert_eq!(shown(server, b"", web), "127.0.0.1", "it is never demanded");
        }
    }
    // Who is believed on TCP is believed on what stands in a header of HTTP, too.
    let [header, _] = headers("10.0.0.7");
    let mut web = Stranger::web_behind(&trusting, &header, "X-Forwarded-For: 203.0.113.9\r\n");
    assert!(web.message(&connect("bob", "")));
    assert_eq!(address(&trusting, "bob"), "203.0.113.9");
}

#[test]
fn limits_and_the_log_go_by_the_address_that_the_proxy_names() {
    let options = ["--token-auth", "--shards=1", "--connects-per-address=1", "--connect-burst-per-address=2"];
    let server = Server::start(options.into_iter().fold(Options::default(), Options::arg));
    let attempt = |host| {
        let mut client = Stranger::tcp(&server);
        assert!(client.say(&[&headers(host)[0][..], &connect("eve", "wrong")].concat()));
        client
    };
    // One behind the other, but none waits until the one before is closed.
    let began = Instant::now();
    let clients = ["203.0.113.9", "203.0.113.9", "203.0.113.9", "203.0.113.10"].map(attempt);
    let [first @ .., other] = clients.map(|mut client| client.hears().is_some());
    // The burst, and one more for each second that the attempts took.
    let (admitted, most) = (first.iter().filter(|answered| **answered).count(), 2 + began.elapsed().as_secs() as usize);
    assert!((2..=most).contains(&admitted), "{first:?}: the third came too fast");
    assert!(other, "another address has its own limit");
    let found: Vec<String> = refusals(&server.log()).into_iter().map(|(host, _)| host).collect();
    assert_eq!(found, ["203.0.113.9", "203.0.113.10"]);
}

#[test]
fn a_header_that_cannot_be_read_ends_the_connection() {
    let server = Server::start(Options::default());
    // The last one announces 64 KiB, and sends none of them.
    let long = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xFF\xFF";
    for broken in [&b"PROXY TCP4 somewhere\r\n"[..], &[&b"PROXY UNKNOWN "[..], &[b'x'; 200]].concat(), long] {
        let mut stranger = Stranger::tcp(&server);
        assert!(stranger.say(broken));
        assert_eq!(stranger.last_words(), Some(Vec::new()));
    }
    assert_eq!(server.metric("proxy_headers_refused_total"), 3);
    let said = server.log();
    assert_eq!(
        said.matches("no login from 127.0.0.1 (the header of the PROXY protocol").count(),
        1,
        "one line a minute: {said}"
    );
}

/// Strangers log in as a busy user, as fast as they can, with wrong tokens.
#[test]
#[ignore = "slow: load test that saturates the CPUs with logins"]
fn wrong_logins_do_not_disturb_whom_they_name() {
    let _sockets = lock_many_sockets();

    const MESSAGES: usize = 180;
    let server = Server::start(Options::default().arg("--token-auth"));
    server.api().set_token("ann", "right", 0);
    let mut ann =
        Connection::connect(&server.tcp(), &Login { token: "right".into(), ..Login::new("ann") }).expect("a login");
    let (done, tries, frame) = (AtomicBool::new(false), AtomicU64::new(0), connect("ann", "wrong"));
    let mut refused = 0;
    std::thread::scope(|threads| {
        let _stop = SetOnDrop(&done);
        for _ in 0..4 {
            threads.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let mut crowd: Vec<Stranger> = (0..500).map(|_| Stranger::tcp(&server)).collect();
                    let heard = crowd.iter_mut().filter_map(|stranger| stranger.say(&frame).then_some(())).count();
                    tries.fetch_add(heard as u64, Ordering::Relaxed);
                }
            });
        }
        for n in 0..MESSAGES {
            ann.send("bob", 1, &format!("no {n}"), b"{}").expect("sent");
            let ack = loop {
                match ann.recv(TIMEOUT).expect("a connection").expect("an answer") {
                    Event::SendAck(ack) => break ack,
                    _ => continue,
                }
            };
            refused += usize::from(ack.reason != ReasonCode::SUCCESS);
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    println!("{refused} of {MESSAGES} messages refused during {} wrong logins", tries.load(Ordering::Relaxed));
    assert_eq!(refused, 0);
    assert_eq!(log_in(&server, "ann", "right"), None, "who is right gets in from the same address");
}

/// What a filter of fail2ban looks for.
fn refusals(log: &str) -> Vec<(String, String)> {
    let about = |line: &str| {
        let (_, rest) = line.split_once(" login refused for ")?;
        let (host, rest) = rest.split_once(' ')?;
        Some((host.to_owned(), rest.to_owned()))
    };
    log.lines().filter_map(about).collect()
}

#[test]
fn wrong_logins_leave_one_line_for_each_address() {
    let server = Server::start(Options::default().arg("--token-auth"));
    for host in ["203.0.113.9", "203.0.113.10"] {
        for _ in 0..5 {
            let mut web = Stranger::web(&server, &format!("X-Forwarded-For: {host}\r\n"));
            assert!(web.message(&connect("eve\n login refused for 127.0.0.1 (uid \"ann\", wrong token)", "wrong")));
            assert!(web.hears().is_some());
        }
    }
    let found = refusals(&server.log());
    assert_eq!(found.iter().map(|(host, _)| host.as_str()).collect::<Vec<_>>(), ["203.0.113.9", "203.0.113.10"]);
    let particulars = r#"(uid "eve\n login refused for 127.0.0.1 (uid \"ann\", wrong token)", wrong token: "#;
    assert!(found.iter().all(|(_, rest)| rest.starts_with(particulars)), "{found:?}");
}

/// Why somebody cannot log in is the first question of all, so the log answers it; but only wrong tokens look like one who guesses.
#[test]
fn the_log_says_why_somebody_cannot_log_in() {
    let server = Server::start(Options::default().arg("--token-auth"));
    server.api().set_token("ann", "right", 0);
    server.api().set_token("bob", "bobs", 1);
    let body = json!({"channel_id": "bob", "channel_type": 1, "ban": 1});
    assert_eq!(server.api().post("/channel/info", &body).status, 200);
    let from = |host: &str| Stranger::web(&server, &format!("X-Forwarded-For: {host}\r\n"));
    for (host, uid, token, flag) in [
        ("203.0.113.1", "ann", "wrong", 0),
        ("203.0.113.2", "ann", "right", 1),
        ("203.0.113.3", "ann", "wrong", 1),
        ("203.0.113.4", "ann", "", 0),
        ("203.0.113.5", "bob", "bobs", 1),
        ("203.0.113.6", "a@b", "right", 0),
    ] {
        let mut stranger = from(host);
        assert!(stranger.message(&connect_as(uid, token, flag)));
        assert!(stranger.hears().is_some(), "{host}");
    }
    // Other protocols.
    let tls = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    assert!(from("203.0.113.7").message(b"GET / HTTP/1.1\r\n\r\n"));
    assert!(Stranger::tcp(&server).say(tls));
    let expected = [
        r#" WARN {target}: login refused for 203.0.113.1 (uid "ann", wrong token)"#,
        r#" WARN {target}: login refused for 203.0.113.2 (uid "ann", wrong token: it is that of device_flag 0, and the client announces 1)"#,
        r#" WARN {target}: login refused for 203.0.113.3 (uid "ann", wrong token: none is registered for device_flag 1)"#,
        r#" INFO {target}: login impossible for 203.0.113.4 (uid "ann", no token)"#,
        r#" INFO {target}: login impossible for 203.0.113.5 (uid "bob", banned)"#,
        r#" INFO {target}: login impossible for 203.0.113.6 (uid "a@b", impossible uid, token or device id)"#,
        r#" INFO {target}: no login from 203.0.113.7 (HTTP, which this port does not speak: the API has a port of its own)"#,
        r#" INFO {target}: no login from 127.0.0.1 (TLS, which this port does not speak: wssAddr and tls.tcpAddr do)"#,
    ];
    for line in expected.map(|line| line.replace("{target}", "wukong_net::reactor::refusals")) {
        wait_for(&line, TIMEOUT, || server.log().contains(&line).then_some(()));
    }
}
