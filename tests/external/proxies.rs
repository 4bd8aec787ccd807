//! Runs the packaged configurations of nginx and Caddy in front of real nodes.

use crate::programs::{Daemon, addr, locate, packaged};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::ports::Port;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::tls::{CertAuthority, WsClient, addr_of, certificate, connect_plain};
use wukong_tests::support::{Cluster, Options, Server, TempDir, browser};

const ACCOUNTS: &str = "ann:hers:* olaf:his:[clusterchannel:r,channels:r]";

/// Starts nginx with `config`, changed to use one worker process and to write only to `dir`.
pub fn start_nginx(dir: &Path, config: &str, port: &Port) -> Daemon {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let config = config.replace("worker_processes auto;", "").replace("http {", &format!("http {{ {}", paths.concat()));
    fs::write(dir.join("nginx.conf"), config).unwrap();
    let mut nginx = Command::new(locate("debian.sh", &["nginx", "usr/sbin/nginx"]));
    nginx.arg("-p").arg(dir).args(["-c", "nginx.conf", "-e", "stderr", "-g", "daemon off; pid nginx.pid;"]);
    Daemon::start(&mut nginx, dir, port)
}

/// Issues a certificate, and returns the replacements that make a packaged nginx configuration serve it on `wss`.
fn tls_replacements(dir: &Path, ca: &CertAuthority, wss: &Port) -> Vec<(String, String)> {
    ca.issue(dir, certificate());
    let file = |packaged, own| (format!("/etc/letsencrypt/live/im.example.com/{packaged}"), String::from(own));
    let listen = ("listen 443".to_owned(), format!("listen {}", addr(wss)));
    vec![file("fullchain.pem", "cert.pem"), file("privkey.pem", "key.pem"), listen]
}

#[test]
#[ignore = "needs nginx"]
fn nginx_proxies_websocket_and_tcp_clients() {
    let (server, dir, ca) = (Server::start(Options::default()), TempDir::new(), CertAuthority::new());
    let (wss, tcp) = (Port::claim(), Port::claim());
    let module = locate("debian.sh", &["libnginx-mod-stream", "usr/lib/nginx/modules/ngx_stream_module.so"]);
    let mut replacements = tls_replacements(dir.path(), &ca, &wss);
    replacements.extend([
        ("include /etc/nginx/modules-enabled/*.conf".to_owned(), format!("load_module {module}")),
        ("listen 5110".to_owned(), format!("listen {}", addr(&tcp))),
        ("127.0.0.1:5200".to_owned(), server.ws()),
        ("127.0.0.1:5100".to_owned(), server.tcp()),
    ]);
    let _nginx = start_nginx(dir.path(), &packaged("nginx.conf", &replacements), &tcp);
    let mut ann = WsClient::new(ca.connect(&addr(&wss)), "ann");
    let mut bob = Connection::connect(&addr(&tcp), &Login::new("bob")).unwrap();
    bob.send("ann", 1, "1", br#"{"content":"hello"}"#).unwrap();
    ann.expect_message("hello");
}

#[test]
#[ignore = "needs nginx"]
fn nginx_balances_clients_and_console_over_three_nodes() {
    let cluster = Cluster::start(&with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let (dir, ca, wss, console) = (TempDir::new(), CertAuthority::new(), Port::claim(), Port::claim());
    let mut replacements = tls_replacements(dir.path(), &ca, &wss);
    replacements.push(("listen 8443".to_owned(), format!("listen {}", addr(&console))));
    for (n, node) in (1..).zip(&cluster.nodes) {
        replacements.push((format!("10.0.0.{n}:5200"), node.ws()));
        replacements.push((format!("10.0.0.{n}:5300"), addr_of(node, "manager")));
    }
    let _nginx = start_nginx(dir.path(), &packaged("nginx-cluster.conf", &replacements), &console);

    let [mut ann, mut bob, _carol] = ["ann", "bob", "carol"].map(|uid| WsClient::new(ca.connect(&addr(&wss)), uid));
    ann.send("bob", "hello");
    bob.expect_message("hello");
    assert!(cluster.nodes.iter().all(|node| node.metric("connects_accepted_total") == 1));

    let call = |line: &str, session: &str, body: &str| -> Value {
        let mut stream = ca.connect(&addr(&console));
        let head = format!("{line} HTTP/1.0\r\nAuthorization: Bearer {session}\r\nContent-Length: {}", body.len());
        write!(stream, "{head}\r\n\r\n{body}").unwrap();
        serde_json::from_str(io::read_to_string(stream).unwrap().split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    let login = call("POST /manager/login", "", r#"{"username":"ann","password":"hers"}"#);
    let session = login["token"].as_str().unwrap();
    let from_each_node = |field: &str| -> BTreeSet<String> {
        (0..3).map(|_| call("GET /varz", session, "")[field].to_string()).collect()
    };
    assert_eq!(from_each_node("manager_addr").len(), 3, "all three nodes must accept the session");
    assert_eq!(call("POST /manager/logout", session, "")["status"], 200);
    assert_eq!(from_each_node("status"), BTreeSet::from(["401".to_owned()]));
}

/// The browser uses a host name without TLS, so it sends `Origin` but not `Sec-Fetch-Site`, and nginx replaces `Host`.
#[test]
#[ignore = "needs nginx, Node.js and Chromium"]
fn console_works_in_browser_behind_plain_proxy_pass() {
    let cluster = Cluster::start(&with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let (dir, port) = (TempDir::new(), Port::claim());
    let servers: String = cluster.nodes.iter().map(|node| format!("server {};", addr_of(node, "manager"))).collect();
    let server = format!("server {{ listen {}; location / {{ proxy_pass http://consoles; }} }}", addr(&port));
    let config = format!("events {{}} http {{ access_log off; upstream consoles {{ {servers} }} {server} }}");
    let _nginx = start_nginx(dir.path(), &config, &port);
    browser::run("console-proxy.mjs", &json!({"port": port.number(), "api": cluster.nodes[0].http()}));
}

#[test]
#[ignore = "needs Caddy"]
fn caddy_reload_keeps_websockets_open() {
    let (server, dir, port) = (Server::start(Options::default()), TempDir::new(), Port::claim());
    let admin = Port::claim();
    let site = format!("{{\n admin {}\n}}\nhttp://:{} {{\n bind 127.0.0.1", addr(&admin), port.number());
    let replacements = [("im.example.com {".to_owned(), site), ("127.0.0.1:5200".to_owned(), server.ws())];
    fs::write(dir.path().join("Caddyfile"), packaged("Caddyfile", &replacements)).unwrap();
    let program = locate("conda.sh", &["caddy", "caddy"]);
    let caddy = |args: &[&str]| {
        let mut command = Command::new(&program);
        command.args(args).current_dir(dir.path()).env("XDG_CONFIG_HOME", dir.path()).env("XDG_DATA_HOME", dir.path());
        command
    };
    let _caddy = Daemon::start(&mut caddy(&["run"]), dir.path(), &port);
    let [mut ann, mut bob] = ["ann", "bob"].map(|uid| WsClient::new(connect_plain(&addr(&port)), uid));
    let reload = caddy(&["reload", "--force"]).output().unwrap();
    assert!(reload.status.success(), "{}", combined_output(&reload));
    ann.send("bob", "still connected");
    bob.expect_message("still connected");
}
