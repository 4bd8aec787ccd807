//! The chat page, in a real browser (`web/tests/chat*.mjs`), and the port that serves it.

use serde_json::{Value, json};
use std::net::TcpStream;
use std::process::Command;
use wukong_tests::support::ports::{Listener, Port};
use wukong_tests::support::{Api, Cluster, Options, Server, TempDir, browser};

/// What a first visit may cost, in bytes on the wire.
const DELIVERED_MAX: usize = 25_000;

fn with_page() -> Options {
    Options::default().env("WK_DEMO_ON", "true").env("WK_DEMO_ADDR", "127.0.0.1:0")
}

fn page_addr(server: &Server) -> Option<String> {
    let ready: Value = serde_json::from_slice(&std::fs::read(server.ready_file()).expect("ready")).expect("JSON");
    ready["demo"].as_str().map(str::to_owned)
}

fn page_url(server: &Server) -> String {
    format!("http://{}/", page_addr(server).expect("the page is served"))
}

/// The banner may be printed after the ready file is written.
fn says(server: &Server, text: &str) {
    wukong_tests::support::wait_for(text, std::time::Duration::from_secs(30), || {
        server.log().contains(text).then_some(())
    });
}

#[test]
fn people_chat_at_one_node() {
    let server = Server::start(with_page());
    says(&server, &format!("\n    {}\n", page_url(&server)));
    browser::run("chat.mjs", &json!({"pages": [page_url(&server)], "api": server.http()}));
}

#[test]
fn people_chat_across_three_nodes() {
    let cluster = Cluster::start(&with_page());
    let pages: Vec<String> = cluster.nodes.iter().map(page_url).collect();
    browser::run("chat.mjs", &json!({"pages": pages, "api": cluster.nodes[2].http()}));
}

#[test]
fn the_page_works_over_tls_and_gets_past_no_token() {
    let (secret, dir) = ("of the manager", TempDir::new());
    let certify =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key -out cert";
    let made = Command::new("openssl").args(certify.split(' ')).current_dir(dir.path()).output().expect("openssl runs");
    assert!(made.status.success(), "{made:?}");
    let options = with_page()
        .arg("--token-auth")
        .env("WK_MANAGERTOKEN", secret)
        .env("WK_WSSADDR", "127.0.0.1:0")
        .env("WK_TLS_HTTPS", "api,demo")
        .env("WK_WSSCONFIG_CERTFILE", dir.path().join("cert"))
        .env("WK_WSSCONFIG_KEYFILE", dir.path().join("key"));
    let server = Server::start(options);
    let page = page_url(&server).replace("http://127.0.0.1", "https://localhost");
    browser::run("chat-tokens.mjs", &json!({"pages": [page], "api": server.http(), "managerToken": secret}));
}

#[test]
fn the_port_serves_a_small_page_and_nothing_of_the_api() {
    let options = with_page().env("WK_MANAGERTOKEN", "secret").env("WK_EXTERNAL_APIURL", "https://im.example.com/api/");
    let server = Server::start(options);
    let port = Api::new(&page_addr(&server).expect("served"));
    let ws = server.ports().ws.number();
    let settings = json!({
        "ws_url": format!("ws://{{host}}:{ws}"), "wss_url": "", "api_url": "https://im.example.com/api",
        "https_api_url": "", "wants_token": false, "wants_manager_token": true,
    });
    assert_eq!(port.get("/settings.json").json(), settings);
    for (method, path) in [("GET", "/varz"), ("GET", "/route"), ("POST", "/user/token"), ("GET", "/../Cargo.toml")] {
        assert_eq!(port.raw(method, path, &[("token", "secret")], "").status, 404, "{path}");
    }
    assert_eq!(port.get("/chatdemo?apiurl=http://stranger.example").header("location"), Some("./"));

    let page = port.get("/");
    assert!(page.body.contains("<title>WuKongIM chat</title>"), "unpacked for who takes no gzip: {}", page.body);
    let policy = page.header("content-security-policy").expect("a policy");
    assert!(policy.contains("script-src 'self';") && policy.contains("frame-ancestors 'none'"), "{policy}");
    assert!(policy.ends_with(&format!("connect-src 'self' ws://*:{ws} https://im.example.com")), "{policy}");
    let known = [("If-None-Match", page.header("etag").expect("a tag"))];
    assert_eq!(["/", "/page.js"].map(|path| port.raw("GET", path, &known, "").status), [304, 200]);

    let size = |path| {
        let head = port.raw("HEAD", path, &[("Accept-Encoding", "br, gzip")], "");
        head.header("content-length").and_then(|length| length.parse::<usize>().ok()).expect("a length")
    };
    let delivered: usize = ["/", "/page.js", "/page.css"].map(size).iter().sum();
    assert!((1..=DELIVERED_MAX).contains(&delivered), "{delivered} bytes");
}

#[test]
fn a_taken_address_stops_the_start_only_if_it_was_chosen() {
    let port = Port::claim();
    let addr = format!("127.0.0.1:{}", port.number());
    let chosen = with_page().env("WK_DEMO_ADDR", &addr);
    let off = Server::start(chosen.clone().arg("--demo-on=false"));
    assert!(page_addr(&off).is_none() && TcpStream::connect(&addr).is_err());

    let _taken = Listener::bind(port.number()).expect("claimed");
    let mut refused = Server::new(chosen);
    assert!(refused.try_launch().is_err());
    says(&refused, "choose another address with --demo-addr");

    // The first takes the default address, unless something else on this machine has it.
    let servers = [(); 2].map(|()| Server::start(Options::default().env("WK_DEMO_ON", "true")));
    assert_eq!(page_addr(&servers[1]), None);
    says(&servers[1], "there is no chat page, because 127.0.0.1:5172 is taken");
}
