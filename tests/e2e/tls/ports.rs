//! The ports for clients, back ends and browsers.

use rustix::process::Signal;
use rustls::HandshakeKind;
use rustls::version::{TLS12, TLS13};
use serde_json::{Deserializer, Value};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::tls::{Authority, Person, Stream, connect, get, login, plain, port, start};
use wukong_tests::support::{Options, Server};

#[test]
fn people_with_and_without_tls_write_to_each_other() {
    let (server, authority) = start(Options::default().arg("--shards=2"));
    let wss = port(&server, "wss");
    assert_eq!(server.api().get("/route").json()["wss_addr"], format!("wss://{wss}"));
    let mut bob = Person::new(plain(&server.ws()), "bob");
    for config in [&TLS12, &TLS13].map(|version| authority.config(version)) {
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let mut ann = Person::new(connect(&config, &wss), "ann");
            assert_eq!(ann.0.get_ref().conn.handshake_kind(), Some(kind));
            ann.say("bob", "hello");
            bob.hears("hello");
            bob.say("ann", "hello yourself");
            ann.hears("hello yourself");
        }
    }
}

#[test]
fn who_reads_late_gets_everything_and_a_proper_end() {
    let (mut server, authority) = start(Options::default());
    let [mut ann, mut bob] = ["ann", "bob"].map(|uid| Person::at(&server, &authority, uid));
    // More than the kernel holds, and each longer than a record.
    let texts = || (0..200).map(|n| format!("{n:03}").repeat(10_000));
    texts().for_each(|text| ann.say("bob", &text));
    texts().for_each(|text| bob.hears(&text));
    server.signal(Signal::TERM);
    bob.0.get_mut().read_to_end(&mut Vec::new()).expect("the end is announced");
    drop((ann, bob));
    assert!(server.wait_exit().success());
}

/// A connection whose hello has left in one piece with the header of a proxy.
fn proxied(authority: &Authority, addr: &str, client: &str) -> Stream {
    let (mut stream, mut first) =
        (authority.connect(addr), format!("PROXY TCP4 {client} 10.0.0.1 7 8\r\n").into_bytes());
    stream.conn.write_tls(&mut first).unwrap();
    stream.sock.write_all(&first).unwrap();
    stream
}

#[test]
fn the_header_of_a_proxy_comes_before_tls_and_counts_if_that_is_trusted() {
    for (proxies, believed) in [("127.0.0.0/8", true), ("10.0.0.0/8", false)] {
        let (server, authority) = start(Options::default().env("WK_TRUSTEDPROXIES", proxies));
        let mut ann = Person::new(proxied(&authority, &port(&server, "wss"), "203.0.113.7"), "ann");
        let mut bob = proxied(&authority, &port(&server, "tls_tcp"), "203.0.113.8");
        bob.write_all(login("bob").to_string().as_bytes()).unwrap();
        let mut heard = Deserializer::from_reader(bob).into_iter::<Value>().map(Result::unwrap);
        assert_eq!(heard.next().unwrap()["result"]["reasonCode"], 1);
        ann.say("bob", "hello");
        assert_eq!(heard.next().unwrap()["params"]["payload"]["content"], "hello");
        let all = server.api().get("/connz").body;
        assert_eq!(["203.0.113.7", "203.0.113.8"].map(|ip| all.contains(ip)), [believed; 2], "{all}");
    }
}

#[test]
fn the_log_says_what_was_wrong_with_a_handshake() {
    let (server, _) = start(Options::default());
    let wss = port(&server, "wss");
    let say = |client: &str, bytes: &[u8]| {
        let mut stream = plain(&wss);
        // The server may close before it has all.
        let _ = stream.write_all(&[format!("PROXY TCP4 {client} 10.0.0.1 7 8\r\n").as_bytes(), bytes].concat());
        stream
    };
    let _plain = say("203.0.113.1", b"GET / HTTP/1.1\r\n\r\n");
    server.wait_for_log("203.0.113.1 (TLS: this port wants it, and the client speaks without)");

    // A hello of 60 KiB, which the library alone would wait for.
    let record = [&[0x16, 3, 1, 0x10, 0, 1, 0, 0xF0, 0][..], &[0; 4_092]].concat();
    let _long = say("203.0.113.2", &record.repeat(12));
    server.wait_for_log("203.0.113.2 (TLS: it sends much and says nothing)");

    let mut doubter = proxied(&Authority::new(), &wss, "203.0.113.3");
    assert!(doubter.conn.complete_io(&mut doubter.sock).is_err());
    server.wait_for_log("203.0.113.3 (TLS: the client refuses our certificate");
}

/// Starts a server that has too few file descriptors for [`begin_handshakes`].
fn start_with_few_files(options: Options) -> (Server, Authority) {
    let few_files = ["sh", "-c", "ulimit -n 300 && exec \"$@\"", "sh"].map(Into::into).into();
    start(Options { under: few_files, ..options }.arg("--shards=1"))
}

/// Opens 500 connections, each of which sends nothing, half of a ClientHello, or all of it.
fn begin_handshakes(server: &Server, authority: &Authority) -> Vec<TcpStream> {
    let mut hello = Vec::new();
    authority.connect(&server.http()).conn.write_tls(&mut hello).unwrap();
    let begin = |(n, addr): (usize, &String)| {
        let mut stream = plain(addr);
        // The server may have closed the connection already.
        let _ = stream.write_all(&hello[..hello.len() * (n % 3) / 2]);
        stream
    };
    (0..500).zip([port(server, "wss"), server.http()].iter().cycle()).map(begin).collect()
}

#[test]
fn unfinished_handshakes_do_not_block_other_clients() {
    let _sockets = lock_many_sockets();
    let (server, authority) = start_with_few_files(Options::default());
    let mut ann = Person::at(&server, &authority, "ann");
    let _unfinished = begin_handshakes(&server, &authority);
    let mut bob = Person::at(&server, &authority, "bob");
    ann.say("bob", "still here");
    bob.hears("still here");
    Person::new(plain(&server.ws()), "carol").say("ann", "so am I");
    ann.hears("so am I");
    assert!(get(authority.connect(&server.http()), "/health").starts_with("HTTP/1.1 200"));
    assert!(!server.log().contains("cannot accept"), "files ran out");
}

#[test]
fn unfinished_handshakes_time_out() {
    let _sockets = lock_many_sockets();
    let options = Options::default().shorten_timeout("handshake", 500).shorten_timeout("http-head", 500);
    let (server, authority) = start_with_few_files(options);
    for mut stream in begin_handshakes(&server, &authority) {
        let end = stream.read_to_end(&mut Vec::new());
        assert!(!end.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock), "a connection is still open");
    }
    assert!(!server.log().contains("cannot accept"), "files ran out");
}

#[test]
fn each_page_has_tls_if_it_is_listed() {
    let pages = Options::default().env("WK_DEMO_ON", "true").env("WK_DEMO_ADDR", "127.0.0.2:0");
    let pages = pages.env("WK_MANAGER_ON", "true").env("WK_MANAGER_ADDR", "127.0.0.2:0");
    for page in ["demo", "manager"] {
        let (server, authority) = start(pages.clone().arg(format!("--https={page}")));
        let at = port(&server, page);
        assert!(server.log().contains(&format!("https://{at}")), "the banner names the scheme");
        let answer = get(authority.connect(&at), "/");
        assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("<html"), "{answer}");
        assert!(get(plain(&at), "/").contains("this port wants TLS"));
        assert!(authority.handshake(&server.http()).is_err());
    }
}

#[test]
fn the_api_wants_tls_from_other_machines_and_commands_speak_it() {
    // Connections to this address come from 127.0.0.1, as if that were another machine.
    let (server, authority) = start(Options::default().env("WK_HTTPADDR", "127.0.0.2:0"));
    let api = port(&server, "http");
    let answer = get(authority.connect(&api), "/openapi.json");
    let description: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert!(description["paths"]["/route"].is_object());
    let hooks = |scheme: &str, believed: &Authority| {
        let mut command = Command::new(wukong_tests::server_binary());
        command.args(["hooks", "--http", &format!("{scheme}{api}")]).env("SSL_CERT_FILE", believed.file("ca.pem"));
        let out = command.output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    };
    for (outcome, done, words) in [
        (hooks("https://", &authority), true, "Nobody is told or asked"),
        (hooks("https://", &Authority::new()), false, "invalid peer certificate"),
        (hooks("", &authority), false, "this port wants TLS"),
    ] {
        assert!(outcome.0 == done && outcome.1.contains(words), "{outcome:?}");
    }
}
