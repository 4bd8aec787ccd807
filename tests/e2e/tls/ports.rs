//! Tests TLS on the ports for clients, backends and browsers.

use rustix::process::Signal;
use rustls::HandshakeKind;
use rustls::version::{TLS12, TLS13};
use serde_json::{Deserializer, Value};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::tls::{CertAuthority, Stream, WsClient, addr_of, connect, connect_plain, get, login, start};
use wukong_tests::support::{Options, Server};

#[test]
fn tls_and_plaintext_clients_exchange_messages() {
    let (server, ca) = start(Options::default().arg("--shards=2"));
    let wss = addr_of(&server, "wss");
    assert_eq!(server.api().get("/route").json()["wss_addr"], format!("wss://{wss}"));
    let mut bob = WsClient::new(connect_plain(&server.ws()), "bob");
    for config in [&TLS12, &TLS13].map(|version| ca.config(version)) {
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let mut ann = WsClient::new(connect(&config, &wss), "ann");
            assert_eq!(ann.0.get_ref().conn.handshake_kind(), Some(kind));
            ann.send("bob", "hello");
            bob.expect_message("hello");
            bob.send("ann", "hello yourself");
            ann.expect_message("hello yourself");
        }
    }
}

#[test]
fn slow_reader_gets_all_messages_and_close_notify() {
    let (mut server, ca) = start(Options::default());
    let [mut ann, mut bob] = ["ann", "bob"].map(|uid| WsClient::connect(&server, &ca, uid));
    // The total exceeds the kernel's socket buffers, and each message is longer than a TLS record.
    let texts = || (0..200).map(|n| format!("{n:03}").repeat(10_000));
    texts().for_each(|text| ann.send("bob", &text));
    texts().for_each(|text| bob.expect_message(&text));
    server.signal(Signal::TERM);
    bob.0.get_mut().read_to_end(&mut Vec::new()).expect("the server sends close_notify");
    drop((ann, bob));
    assert!(server.wait_exit().success());
}

/// Connects and sends a PROXY protocol header and the ClientHello in a single write.
fn connect_via_proxy(ca: &CertAuthority, addr: &str, client_ip: &str) -> Stream {
    let (mut stream, mut first_packet) =
        (ca.connect(addr), format!("PROXY TCP4 {client_ip} 10.0.0.1 7 8\r\n").into_bytes());
    stream.conn.write_tls(&mut first_packet).unwrap();
    stream.sock.write_all(&first_packet).unwrap();
    stream
}

#[test]
fn proxy_header_precedes_tls_and_applies_only_if_proxy_is_trusted() {
    for (proxies, is_trusted) in [("127.0.0.0/8", true), ("10.0.0.0/8", false)] {
        let (server, ca) = start(Options::default().env("WK_TRUSTEDPROXIES", proxies));
        let mut ann = WsClient::new(connect_via_proxy(&ca, &addr_of(&server, "wss"), "203.0.113.7"), "ann");
        let mut bob = connect_via_proxy(&ca, &addr_of(&server, "tls_tcp"), "203.0.113.8");
        bob.write_all(login("bob").to_string().as_bytes()).unwrap();
        let mut received = Deserializer::from_reader(bob).into_iter::<Value>().map(Result::unwrap);
        assert_eq!(received.next().unwrap()["result"]["reasonCode"], 1);
        ann.send("bob", "hello");
        assert_eq!(received.next().unwrap()["params"]["payload"]["content"], "hello");
        let connz = server.api().get("/connz").body;
        assert_eq!(["203.0.113.7", "203.0.113.8"].map(|ip| connz.contains(ip)), [is_trusted; 2], "{connz}");
    }
}

#[test]
fn log_explains_each_kind_of_handshake_failure() {
    let (server, _) = start(Options::default());
    let wss = addr_of(&server, "wss");
    let send_raw = |client_ip: &str, bytes: &[u8]| {
        let mut stream = connect_plain(&wss);
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(&[format!("PROXY TCP4 {client_ip} 10.0.0.1 7 8\r\n").as_bytes(), bytes].concat());
        stream
    };
    let _plain = send_raw("203.0.113.1", b"GET / HTTP/1.1\r\n\r\n");
    server.wait_for_log("203.0.113.1 count=1 details=TLS: this port requires TLS, but the client sent plaintext");

    // Sends 48 KiB of a ClientHello that announces 60 KiB. Without the server's own size limit, rustls would wait for
    // the rest. Each record has a TLS record header (handshake, 4 KiB), followed by a ClientHello header and zeros.
    let record = [&[0x16, 3, 1, 0x10, 0, 1, 0, 0xF0, 0][..], &[0; 4_092]].concat();
    let _oversized = send_raw("203.0.113.2", &record.repeat(12));
    server.wait_for_log("203.0.113.2 count=1 details=TLS: the peer sent too much ciphertext without application data");

    let mut wrong_ca_client = connect_via_proxy(&CertAuthority::new(), &wss, "203.0.113.3");
    assert!(wrong_ca_client.conn.complete_io(&mut wrong_ca_client.sock).is_err());
    server.wait_for_log("203.0.113.3 count=1 details=TLS: the client rejected the server certificate");
}

/// Starts a server that has fewer file descriptors than the number of connections that [`start_handshakes`] opens.
fn start_with_low_fd_limit(options: Options) -> (Server, CertAuthority) {
    let ulimit_wrapper = ["sh", "-c", "ulimit -n 300 && exec \"$@\"", "sh"].map(Into::into).into();
    start(Options { wrapper: ulimit_wrapper, ..options }.arg("--shards=1"))
}

/// Opens 500 connections, each of which sends nothing, half of a ClientHello, or all of it.
fn start_handshakes(server: &Server, ca: &CertAuthority) -> Vec<TcpStream> {
    let mut hello = Vec::new();
    ca.connect(&server.http()).conn.write_tls(&mut hello).unwrap();
    let start_handshake = |(n, addr): (usize, &String)| {
        let mut stream = connect_plain(addr);
        // The server may have closed the connection already.
        let _ = stream.write_all(&hello[..hello.len() * (n % 3) / 2]);
        stream
    };
    (0..500).zip([addr_of(server, "wss"), server.http()].iter().cycle()).map(start_handshake).collect()
}

#[test]
fn unfinished_handshakes_do_not_block_other_clients() {
    let _sockets = lock_many_sockets();
    let (server, ca) = start_with_low_fd_limit(Options::default());
    let mut ann = WsClient::connect(&server, &ca, "ann");
    let _unfinished = start_handshakes(&server, &ca);
    let mut bob = WsClient::connect(&server, &ca, "bob");
    ann.send("bob", "still here");
    bob.expect_message("still here");
    WsClient::new(connect_plain(&server.ws()), "carol").send("ann", "so am I");
    ann.expect_message("so am I");
    assert!(get(ca.connect(&server.http()), "/health").starts_with("HTTP/1.1 200"));
    assert!(!server.log().contains("cannot accept"), "the server ran out of file descriptors");
}

#[test]
fn unfinished_handshakes_time_out() {
    let _sockets = lock_many_sockets();
    let options = Options::default().shorten_timeout("handshake", 500).shorten_timeout("http-head", 500);
    let (server, ca) = start_with_low_fd_limit(options);
    for mut stream in start_handshakes(&server, &ca) {
        let result = stream.read_to_end(&mut Vec::new());
        // `WouldBlock` means that the read timed out, so the server has not closed the connection.
        assert!(!result.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock), "a connection is still open");
    }
    assert!(!server.log().contains("cannot accept"), "the server ran out of file descriptors");
}

#[test]
fn https_flag_enables_tls_only_on_listed_ports() {
    let options = Options::default().env("WK_DEMO_ON", "true").env("WK_DEMO_ADDR", "127.0.0.2:0");
    let options = options.env("WK_MANAGER_ON", "true").env("WK_MANAGER_ADDR", "127.0.0.2:0");
    for port_name in ["demo", "manager"] {
        let (server, ca) = start(options.clone().arg(format!("--https={port_name}")));
        let addr = addr_of(&server, port_name);
        assert!(server.log().contains(&format!("https://{addr}")), "the banner must show an https:// URL");
        let response = get(ca.connect(&addr), "/");
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("<html"), "{response}");
        assert!(get(connect_plain(&addr), "/").contains("this port requires TLS"));
        // The API port is not listed in `--https`, so it does not accept TLS.
        assert!(ca.handshake(&server.http()).is_err());
    }
}

#[test]
fn client_api_requires_tls_from_remote_hosts() {
    let options = Options::default().arg("--client-api=127.0.0.2:0").arg("--token-auth");
    let (server, ca) = start(options.arg("--https=client"));
    let addr = addr_of(&server, "client_api");
    assert!(get(ca.connect(&addr), "/openapi.json").contains("WuKongIM client API"));
    assert!(get(connect_plain(&addr), "/openapi.json").contains("this port requires TLS"));
}

#[test]
fn api_requires_tls_from_remote_hosts_and_cli_supports_it() {
    // The API accepts plaintext only if the client's IP address equals the server's. Connections to 127.0.0.2 come from
    // 127.0.0.1, so the server treats them as remote and requires TLS.
    let (server, ca) = start(Options::default().env("WK_HTTPADDR", "127.0.0.2:0"));
    let api = addr_of(&server, "http");
    let response = get(ca.connect(&api), "/openapi.json");
    let openapi: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert!(openapi["paths"]["/route"].is_object());
    let run_hooks_command = |scheme: &str, trusted_ca: &CertAuthority| {
        let mut command = Command::new(wukong_tests::server_binary());
        command.args(["hooks", "--http", &format!("{scheme}{api}")]).env("SSL_CERT_FILE", trusted_ca.file("ca.pem"));
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    for (outcome, should_succeed, expected_text) in [
        (run_hooks_command("https://", &ca), true, "No receivers are configured"),
        (run_hooks_command("https://", &CertAuthority::new()), false, "invalid peer certificate"),
        (run_hooks_command("", &ca), false, "this port requires TLS"),
    ] {
        assert!(outcome.0 == should_succeed && outcome.1.contains(expected_text), "{outcome:?}");
    }
}
