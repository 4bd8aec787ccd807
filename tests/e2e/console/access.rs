//! Tests authentication and authorization on the console port.

use serde_json::json;
use std::process::Command;
use wukong_tests::server_binary;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::{Api, HttpResponse, Options, Server, TIMEOUT, wait_for};

/// Two accounts in the form `name:password:permissions`. The password of ann, `a,b:c`, contains separator characters.
pub(super) const ACCOUNTS: &str = "ann:a,b:c:* rita:reads:[*:r,slotMigrate:w]";

fn console_addr(server: &Server) -> String {
    server.ready_info()["manager"].as_str().expect("the console is enabled").to_owned()
}

pub(super) fn console_api(server: &Server) -> Api {
    Api::new(&console_addr(server))
}

fn login(server: &Server, username: &str, password: &str) -> HttpResponse {
    console_api(server).post("/manager/login", &json!({"username": username, "password": password}))
}

pub(super) fn new_session(server: &Server, username: &str, password: &str) -> String {
    login(server, username, password).json()["token"].as_str().expect("the login returns a token").to_owned()
}

pub(super) fn request_status(server: &Server, session: &str, method: &str, path: &str) -> u16 {
    console_api(server).request(method, path, &[("Authorization", &format!("Bearer {session}"))], "").status
}

#[test]
fn console_without_accounts_accepts_only_local_same_origin_requests() {
    let server = Server::start(with_console());
    let console = console_api(&server);
    let same_origin = console.request("GET", "/varz", &[("Origin", &format!("http://{}", console_addr(&server)))], "");
    assert_eq!(same_origin.json()["manager_addr"], console_addr(&server));
    assert_eq!(
        (same_origin.header("access-control-allow-origin"), same_origin.header("cache-control")),
        (None, Some("no-store"))
    );
    for header in [
        ("Origin", "https://evil.example"),
        ("Origin", "http://127.0.0.1:1"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Site", "same-site"),
        ("X-Forwarded-For", "203.0.113.9"),
    ] {
        for (method, path) in [("GET", "/varz"), ("POST", "/hooks/test"), ("GET", "/manager/session")] {
            assert_eq!(console.request(method, path, &[header], "").status, 403, "{path} {header:?}");
        }
    }
    for host in ["evil.example", "127.0.0.1.evil.example", "printer.local", "192.168.0.7", ""] {
        let response = console.send_raw(&format!("GET /varz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"));
        assert!(response.status == 403 && response.body.contains("auth.users"), "{host}: {response:?}");
    }
    assert_eq!(console.send_raw("GET /varz HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").status, 403, "nginx sends this");
    let proxied_page = [("Origin", "http://console.example"), ("X-Wukongim-Console", "1")];
    assert_eq!(console.request("GET", "/varz", &proxied_page, "").status, 403);
    assert_eq!(console.get("/web").header("location"), Some("./"));
    assert_eq!(console.get("/web/").header("location"), Some("../"));
    for (name, password) in [("admin", "admin"), ("", ""), ("____manager", "")] {
        assert_eq!(login(&server, name, password).status, 400);
    }
    for (method, path) in [("POST", "/user/token"), ("GET", "/plugins/x/page"), ("POST", "/pluginconfig/../user/token")]
    {
        assert_eq!(console.request(method, path, &[], "").status, 404, "{path}");
    }
    assert!(
        console
            .get("/")
            .header("content-security-policy")
            .is_some_and(|policy| policy.contains("frame-ancestors 'none'"))
    );
    let licenses = console.get("/licenses.txt").body;
    assert!(["preact ", "uplot ", "@picocss/pico "].iter().all(|name| licenses.contains(name)), "{licenses}");
}

#[test]
fn sessions_have_account_permissions_and_end_on_logout_or_expiry() {
    let mut server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS));
    assert_eq!(["/", "/varz", "/metrics"].map(|path| console_api(&server).get(path).status), [200, 401, 401]);
    assert_eq!(login(&server, "ann", "reads").status, 400);
    let [ann, logged_out, rita] =
        [("ann", "a,b:c"), ("ann", "a,b:c"), ("rita", "reads")].map(|(n, p)| new_session(&server, n, p));
    assert_eq!([&ann, &rita].map(|token| request_status(&server, token, "POST", "/hooks/test")), [200, 403]);
    assert_eq!(
        request_status(&server, &rita, "POST", "/cluster/transfer"),
        400,
        "rita is authorized, so the request must fail only because its body is empty"
    );
    let [(claims, _), (_, signature)] = [&ann, &logged_out].map(|token| token.rsplit_once('.').expect("a JWT"));
    for forged in [format!("{claims}.{signature}"), format!("{claims}."), claims.to_owned()] {
        assert_eq!(request_status(&server, &forged, "GET", "/varz"), 401);
    }
    let other = Server::start(server.options.clone());
    assert_eq!(request_status(&other, &ann, "GET", "/varz"), 401, "each server must have its own signing secret");

    assert_eq!(request_status(&server, &logged_out, "POST", "/manager/logout"), 200);
    let statuses =
        |server: &Server| [&ann, &logged_out, &rita].map(|token| request_status(server, token, "GET", "/varz"));
    assert_eq!(statuses(&server), [200, 401, 200]);
    server.options = with_console().env("WK_AUTH_USERS", ACCOUNTS.replace("reads", "new")).arg("--jwt-expire=1s");
    server.restart();
    assert_eq!(
        statuses(&server),
        [200, 401, 401],
        "a restart must keep sessions and logouts, and a password change must end the session"
    );
    let short_lived = new_session(&server, "rita", "new");
    wait_for("the session to expire", TIMEOUT, || {
        (request_status(&server, &short_lived, "GET", "/varz") == 401).then_some(())
    });
}

#[test]
#[ignore = "slow: 1,024 logins"]
fn logout_flood_does_not_end_sessions_of_other_accounts() {
    let server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let (ann, logged_out) = (new_session(&server, "ann", "a,b:c"), new_session(&server, "rita", "reads"));
    assert_eq!(request_status(&server, &logged_out, "POST", "/manager/logout"), 200);
    // Make the following sessions newer than the two above. Sessions are ordered by their start time, which has a
    // resolution of one second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    // Fill rita's list of revoked sessions (`REVOKED_SESSIONS_MAX`), so that `logged_out` is dropped from it. That
    // session must stay revoked.
    for _ in 0..1_024 {
        assert_eq!(request_status(&server, &new_session(&server, "rita", "reads"), "POST", "/manager/logout"), 200);
    }
    assert_eq!([&ann, &logged_out].map(|token| request_status(&server, token, "GET", "/varz")), [200, 401]);
}

#[test]
fn manager_token_protects_console_and_guesses_are_rate_limited() {
    let server = Server::start(with_console().arg("--manager-token=the token"));
    let status_with_token =
        |token: &str| console_api(&server).request("GET", "/metrics", &[("token", token)], "").status;
    assert_eq!((console_api(&server).get("/metrics").status, status_with_token("the token")), (401, 200));
    let manager = new_session(&server, "____manager", "the token");
    // Each iteration fails twice, so the loop reaches `CLIENT_GUESSES_MAX` (10).
    for n in 0..5 {
        let (token, password) = (format!("token {n}"), format!("password {n}"));
        assert_eq!((status_with_token(&token), login(&server, "____manager", &password).status), (401, 400));
    }
    assert_eq!((status_with_token("the token"), login(&server, "____manager", "the token").status), (429, 429));
    assert_eq!(request_status(&server, &manager, "GET", "/users"), 200, "existing sessions must stay valid");
}

#[test]
fn own_page_may_sign_in_through_proxy_that_rewrites_host() {
    let options = with_console().env("WK_AUTH_USERS", ACCOUNTS).env("WK_ALLOWEDORIGINS", "http://chat.example");
    let server = Server::start(options.env("WK_EXTERNAL_MANAGERADDR", "console.example:8080"));
    let (console, body) = (console_api(&server), r#"{"username":"rita","password":"reads"}"#);
    let page = ("X-Wukongim-Console", "1");
    for (headers, expected) in [
        (&[("Origin", "http://console.example:8080")][..], 200),
        (&[("Origin", "http://other.example"), page], 200),
        (&[("Origin", "http://other.example")], 403),
        (&[("Origin", "http://chat.example")], 403),
        (&[("Origin", "null"), page], 403),
        (&[("Origin", "http://console.example:8080"), page, ("Sec-Fetch-Site", "cross-site")], 403),
    ] {
        assert_eq!(console.request("POST", "/manager/login", headers, body).status, expected, "{headers:?}");
    }
    let preflight = [("Origin", "http://other.example"), ("Access-Control-Request-Headers", page.0)];
    let response = console.request("OPTIONS", "/manager/login", &preflight, "");
    assert_eq!((response.status, response.header("access-control-allow-headers")), (403, None));
}

#[test]
fn wrong_passwords_block_only_their_account_and_address() {
    let server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let status = |client: &str, username: &str, password: &str| {
        let body = json!({"username": username, "password": password}).to_string();
        console_api(&server).request("POST", "/manager/login", &[("X-Forwarded-For", client)], &body).status
    };
    for name in ["rita", "unknown"] {
        let statuses: Vec<u16> = (0..11).map(|n| status("203.0.113.1", name, &n.to_string())).collect();
        assert_eq!(statuses[9..], [400, 429], "the status must not reveal whether {name} exists");
    }
    assert_eq!(status("203.0.113.1", "rita", "reads"), 429);
    assert_eq!((status("203.0.113.2", "rita", "reads"), status("203.0.113.1", "ann", "a,b:c")), (200, 200));
}

#[test]
fn console_port_in_use_is_fatal_only_if_set_explicitly() {
    let servers = [(); 2].map(|()| Server::start(Options::default().arg("--manager-on")));
    let without_console = servers
        .iter()
        .find(|server| server.ready_info()["manager"].is_null())
        .expect("only one server can bind the port");
    wait_for("a warning", TIMEOUT, || without_console.log().contains("there is no console").then_some(()));
    let mut third =
        Server::new(Options::default().arg("--manager-on").arg("--manager-addr").arg(without_console.http()));
    assert!(third.try_launch().is_err() && third.log().contains("--manager-addr"), "{}", third.log());
}

#[test]
fn passwords_are_never_printed() {
    for (accounts, is_valid) in
        [("ann:hunter2:*", true), ("ann:hunter2", false), ("ann:hunter2:[*:x]", false), ("ann::*", false)]
    {
        let output =
            Command::new(server_binary()).arg("config").env("WK_AUTH_USERS", accounts).output().expect("run wukongim");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.success() == is_valid && text.contains("users") && !text.contains("hunter2"),
            "{accounts}: {text}"
        );
    }
}
