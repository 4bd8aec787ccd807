//! Tests the forms in which the HTTP ports accept tokens, and the limit on wrong guesses.

use std::io::{BufRead, BufReader, Read, Write};
use wukong_tests::support::hooks::wukongim;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::tls::{addr_of, connect_plain};
use wukong_tests::support::{Api, Server};

/// Starts a server with both tokens, and returns it with clients for its API port and its console port.
fn start() -> (Server, [Api; 2]) {
    let server = Server::start(with_console().env("WK_MANAGERTOKEN", "boss").env("WK_METRICSTOKEN", "scraper"));
    let ports = [server.http(), addr_of(&server, "manager")].map(|addr| Api::new(&addr));
    (server, ports)
}

fn status(port: &Api, path: &str, token: &str, client: &str) -> u16 {
    port.request("GET", path, &[("Authorization", &format!("Bearer {token}")), ("X-Forwarded-For", client)], "").status
}

#[test]
fn both_ports_accept_both_headers_and_metrics_token_reads_only_metrics() {
    let (_server, ports) = start();
    for port in &ports {
        for (name, scheme) in [("token", ""), ("Authorization", "Bearer "), ("Authorization", "bearer ")] {
            let statuses = |token: &str| {
                ["/metrics", "/stats", "/users", "/metrics/../users"]
                    .map(|path| port.request("GET", path, &[(name, &format!("{scheme}{token}"))], "").status)
            };
            assert_eq!(statuses("boss"), [200, 200, 200, 404]);
            assert_eq!(statuses("scraper"), [200, 403, 403, 403]);
            assert_eq!(statuses("wrong"), [401; 4]);
        }
    }
    let (code, output) = wukongim("config", &[("WK_MANAGERTOKEN", "same"), ("WK_METRICSTOKEN", "same")]);
    assert!(code == 2 && output.contains("metricsToken equals managerToken"), "{output}");
}

#[test]
fn wrong_tokens_block_only_their_client_on_both_ports() {
    let (server, ports) = start();
    for n in 0..30 {
        assert_eq!(status(&ports[n % 2], "/stats", "outdated", "203.0.113.1"), 401, "a repeated guess counts once");
    }
    for n in 0..10 {
        assert_eq!(status(&ports[n % 2], "/stats", &format!("guess {n}"), "203.0.113.2"), 401);
    }
    for port in &ports {
        assert_eq!(["another", "boss"].map(|token| status(port, "/stats", token, "203.0.113.2")), [429, 429]);
        assert_eq!(status(port, "/stats", "boss", "203.0.113.1"), 200);
    }
    assert_eq!(status(&ports[0], "/healthz", "another", "203.0.113.2"), 200);
    let metrics = ports[0].request("GET", "/metrics", &[("token", "scraper")], "").body;
    for line in ["wukongim_http_auth_failures_total 40", "wukongim_http_auth_throttled_total 4"] {
        assert!(metrics.lines().any(|actual| actual == line), "{line} is missing in {metrics}");
    }
    server.wait_for_log("throttled after too many wrong guesses client=203.0.113.2");
}

#[test]
fn authenticated_connection_keeps_working_until_it_sends_a_wrong_token() {
    let (server, [api, _]) = start();
    // The console's port keeps the connection open after a rejection.
    let mut backend = BufReader::new(connect_plain(&addr_of(&server, "manager")));
    let mut backend_status = |token: &str| {
        write!(backend.get_mut(), "GET /varz/setting HTTP/1.1\r\nHost: x\r\ntoken: {token}\r\n\r\n").unwrap();
        let head: Vec<String> = (&mut backend).lines().map(Result::unwrap).take_while(|l| !l.is_empty()).collect();
        let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        backend.read_exact(&mut vec![0; length.unwrap()]).unwrap();
        head[0][9..12].to_owned()
    };
    assert_eq!(backend_status("boss"), "200");
    let statuses: Vec<u16> = (0..11).map(|n| status(&api, "/stats", &format!("guess {n}"), "")).collect();
    assert_eq!(statuses[9..], [401, 429]);
    assert_eq!(["boss", "a guess", "boss"].map(&mut backend_status), ["200", "401", "429"]);
}
