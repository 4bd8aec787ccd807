//! Tests that a web page cannot attack a server that runs on the same host as the browser. The tests send the `Origin`,
//! `Host` and `Sec-Fetch-*` headers that a browser would send.

use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use wukong_tests::server_binary;
use wukong_tests::support::{Api, HttpResponse, Options, Server, TIMEOUT};

/// A sample of the routes that a cross-origin request must not reach. It has routes that read or change data, and one
/// route that does not exist.
const ROUTES: &[(&str, &str)] = &[
    ("POST", "/message/send"),
    ("POST", "/message/sendbatch"),
    ("POST", "/message/sync"),
    ("POST", "/message/syncack"),
    ("POST", "/message/event"),
    ("POST", "/message/eventsync"),
    ("POST", "/messages"),
    ("POST", "/message"),
    ("GET", "/message/byclientmsgno"),
    ("POST", "/channel/messagesync"),
    ("POST", "/channel/messagesyncbatch"),
    ("GET", "/channel/max_message_seq"),
    ("GET", "/channel/last_message"),
    ("POST", "/channel"),
    ("POST", "/channel/info"),
    ("POST", "/channel/delete"),
    ("POST", "/channel/subscriber_add"),
    ("POST", "/channel/subscriber_remove"),
    ("POST", "/channel/subscriber_remove_all"),
    ("POST", "/channel/blacklist_add"),
    ("POST", "/channel/blacklist_set"),
    ("POST", "/channel/blacklist_remove"),
    ("POST", "/channel/blacklist_remove_all"),
    ("POST", "/channel/whitelist_add"),
    ("POST", "/channel/whitelist_set"),
    ("POST", "/channel/whitelist_remove"),
    ("POST", "/channel/whitelist_remove_all"),
    ("GET", "/channel/whitelist"),
    ("POST", "/tmpchannel/subscriber_set"),
    ("POST", "/conversation/sync"),
    ("POST", "/conversation/syncByChannels"),
    ("POST", "/conversation/channels"),
    ("POST", "/conversations/clearUnread"),
    ("POST", "/conversations/setUnread"),
    ("POST", "/conversations/delete"),
    ("POST", "/user/token"),
    ("POST", "/user/device_quit"),
    ("POST", "/user/onlinestatus"),
    ("POST", "/user/systemuids_add"),
    ("POST", "/user/systemuids_remove"),
    ("GET", "/user/systemuids"),
    ("POST", "/user/systemuids_add_to_cache"),
    ("POST", "/user/systemuids_remove_from_cache"),
    ("POST", "/route/batch"),
    ("GET", "/metrics"),
    ("POST", "/metrics"),
    ("GET", "/connz"),
    ("GET", "/varz"),
    ("GET", "/varz/setting"),
    ("POST", "/conn/kick"),
    ("POST", "/conn/remove"),
    ("GET", "/tags"),
    ("GET", "/plugins"),
    ("GET", "/bench/v1/snapshot"),
    ("POST", "/bench/v1/users/tokens"),
    ("GET", "/nothing"),
];

/// Returns a malicious request body with fields for many routes. Each route ignores the fields that it does not know.
fn attack_body() -> String {
    json!({
        "uid": "victim", "token": "stolen", "device_flag": 1, "login_uid": "victim", "from_uid": "victim",
        "channel_id": "friend", "channel_type": 1, "payload": "aGk=", "uids": ["victim"], "subscribers": ["victim"],
    })
    .to_string()
}

fn send_request(api: &Api, request_line: &str, headers: &str, body: &str) -> HttpResponse {
    api.send_raw(&format!(
        "{request_line}\r\n{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    ))
}

/// Asserts that `response` has status 403 and recommends `--manager-token`. It must have no CORS header, so that a
/// browser hides the response from the web page.
fn assert_refused(response: &HttpResponse, context: &str) {
    assert_eq!(response.status, 403, "{context}: {response:?}");
    assert!(response.header("access-control-allow-origin").is_none(), "{context}: {response:?}");
    let body = response.json();
    assert_eq!(body["status"], json!(403));
    assert!(body["msg"].as_str().is_some_and(|msg| msg.contains("--manager-token")), "{context}: {body}");
}

#[test]
fn cross_origin_requests_are_rejected_on_every_route() {
    let server = Server::start(Options::default().arg("--bench-api-enable"));
    let (api, addr, body) = (server.api(), server.http(), attack_body());
    let cross_origin_headers = [
        format!("Host: {addr}\r\nOrigin: https://evil.example\r\n"),
        format!("Host: {addr}\r\nOrigin: null\r\n"),
        format!("Host: {addr}\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\n"),
        // DNS rebinding: the attacker's host name resolves to this server, so the browser sees a same-origin request.
        "Host: evil.example:5001\r\nOrigin: http://evil.example:5001\r\n".to_owned(),
        "Host: evil.example:5001\r\nSec-Fetch-Site: same-origin\r\n".to_owned(),
    ];
    for (method, path) in ROUTES {
        for headers in &cross_origin_headers {
            for method in [method, "OPTIONS"] {
                let response = send_request(&api, &format!("{method} {path} HTTP/1.1"), headers, &body);
                assert_refused(&response, &format!("{method} {path} {headers}"));
            }
        }
        let http10_response =
            send_request(&api, &format!("{method} {path} HTTP/1.0"), "Origin: https://evil.example\r\n", &body);
        assert_refused(&http10_response, &format!("{method} {path} over HTTP/1.0"));
    }
    let chunked = "POST /user/token HTTP/1.1\r\nHost: x\r\nOrigin: https://evil.example\r\nConnection: close\r\n\
        Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    assert_refused(&api.send_raw(chunked), "chunked body");
    let absolute = "GET http://evil.example/connz HTTP/1.1";
    assert_refused(
        &send_request(&api, absolute, &format!("Host: {addr}\r\n"), ""),
        "absolute URL as the request target",
    );
    assert_refused(
        &send_request(&api, "GET /connz HTTP/1.1", &format!("Host: {addr}\r\nHost: evil.example\r\n"), ""),
        "two Host headers",
    );

    // None of the requests had any effect.
    let conversations = api.post("/conversation/channels", &json!({"uid": "victim"}));
    assert_eq!((conversations.status, conversations.json()), (200, json!([])));
    assert_eq!(api.get("/user/systemuids").json(), json!([]));
    assert!(
        server.log().contains("HTTP API rejected a cross-origin request"),
        "the rejection must be logged: {}",
        server.log_tail()
    );
}

#[test]
fn backends_allowed_origins_and_probes_are_served_without_warning() {
    let server = Server::start(
        Options::default()
            .env("WK_EXTERNAL_WSSADDR", "wss://chat.example.com:443/ws")
            .env("WK_ALLOWEDHOSTS", "im.example.org,api.example.org:5001")
            .env("WK_ALLOWEDORIGINS", "https://admin.example.com"),
    );
    let (api, addr) = (server.api(), server.http());
    let token_body = r#"{"uid":"u1","token":"t"}"#;
    let post_token = |headers: &str| send_request(&api, "POST /user/token HTTP/1.1", headers, token_body);
    for headers in [
        format!("Host: {addr}\r\n"),
        "Host: wukongim:5001\r\n".to_owned(),
        "Host: my_project_wukongim_1:5001\r\n".to_owned(),
        "Host: 10.1.2.3:5001\r\n".to_owned(),
        "Host: [::1]:5001\r\n".to_owned(),
        "Host: im.svc.cluster.local\r\n".to_owned(),
        "Host: IM.example.org.:5001\r\n".to_owned(),
        "Host: api.example.org\r\n".to_owned(),
        "Host: chat.example.com\r\nOrigin: https://chat.example.com\r\n".to_owned(),
        format!("Host: {addr}\r\nOrigin: http://localhost:3000\r\nSec-Fetch-Site: cross-site\r\n"),
        format!("Host: {addr}\r\nOrigin: https://admin.example.com\r\n"),
        format!("Host: {addr}\r\nSec-Fetch-Site: none\r\n"),
    ] {
        let response = post_token(&headers);
        assert_eq!((response.status, response.header("access-control-allow-origin")), (200, Some("*")), "{headers}");
    }
    assert_eq!(
        send_request(&api, "POST /user/token HTTP/1.0", "", token_body).status,
        200,
        "an HTTP/1.0 request needs no Host header"
    );
    for path in ["/route?uid=u1", "/health", "/healthz", "/readyz"] {
        let headers = "Host: lb.example.net\r\nOrigin: https://evil.example\r\n";
        let response = send_request(&api, &format!("GET {path} HTTP/1.1"), headers, "");
        assert_eq!((response.status, response.header("access-control-allow-origin")), (200, Some("*")), "{path}");
    }
    assert!(!server.log().contains("HTTP API rejected"), "{}", server.log_tail());
}

#[test]
fn manager_token_allows_cross_origin_requests() {
    let server = Server::start(Options::default().env("WK_MANAGERTOKEN", "secret"));
    let api = server.api();
    let cross_origin_headers =
        "Host: im.example.com\r\nOrigin: https://admin.example.com\r\nSec-Fetch-Site: cross-site\r\n";
    assert_eq!(send_request(&api, "GET /connz HTTP/1.1", cross_origin_headers, "").status, 401);
    assert_eq!(
        send_request(&api, "GET /connz HTTP/1.1", &format!("{cross_origin_headers}Token: secret\r\n"), "").status,
        200
    );
    assert_eq!(send_request(&api, "OPTIONS /connz HTTP/1.1", cross_origin_headers, "").status, 204);
}

/// Requests a WebSocket upgrade with the extra `headers` and returns the HTTP status code.
fn websocket_upgrade_status(server: &Server, headers: &str) -> String {
    let mut stream = TcpStream::connect(server.ws()).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
    let request = format!(
        "GET / HTTP/1.1\r\nHost: {}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n",
        server.ws()
    );
    stream.write_all(request.as_bytes()).expect("send the request");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("read the response");
    String::from_utf8_lossy(&status[9..]).into_owned()
}

#[test]
fn websocket_accepts_any_origin_unless_allowed_origins_is_set() {
    let (unlisted, listed) = ("Origin: https://evil.example\r\n", "Origin: https://chat.example.com\r\n");
    let unrestricted = Server::start(Options::default());
    assert_eq!([unlisted, listed, ""].map(|headers| websocket_upgrade_status(&unrestricted, headers)), ["101"; 3]);
    assert!(
        unrestricted.log().contains("--token-auth") && unrestricted.log().contains("--allowed-origins"),
        "{}",
        unrestricted.log_tail()
    );
    let restricted = Server::start(Options::default().arg("--allowed-origins").arg("https://chat.example.com"));
    assert_eq!(
        [unlisted, listed, ""].map(|headers| websocket_upgrade_status(&restricted, headers)),
        ["403", "101", "101"]
    );
}

#[test]
fn invalid_allowed_origins_and_hosts_are_rejected_at_startup() {
    for (option, value, hint) in [
        ("--allowed-origins", "chat.example.com", "https://chat.example.com"),
        ("--allowed-origins", "*", "--manager-token"),
        ("--allowed-hosts", "https://im.example.com", "leave out the scheme"),
    ] {
        let output = Command::new(server_binary())
            .args(["run", option, value])
            .stdin(Stdio::null())
            .output()
            .expect("run wukongim");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(2) && stderr.contains(hint), "{:?} {stderr}", output.status);
    }
}
