//! Who gets in at the console's port, and who does not.

use serde_json::json;
use std::process::Command;
use wukong_tests::server_binary;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::{Answer, Api, Options, Server, TIMEOUT, wait_for};

const ACCOUNTS: &str = "ann:a,b:c:* rita:reads:[*:r,slotMigrate:w]";

fn addr(server: &Server) -> String {
    server.ready()["manager"].as_str().expect("a console").to_owned()
}

fn console(server: &Server) -> Api {
    Api::new(&addr(server))
}

fn login(server: &Server, username: &str, password: &str) -> Answer {
    console(server).post("/manager/login", &json!({"username": username, "password": password}))
}

fn session(server: &Server, username: &str, password: &str) -> String {
    login(server, username, password).json()["token"].as_str().expect("a token").to_owned()
}

fn status(server: &Server, session: &str, method: &str, path: &str) -> u16 {
    console(server).raw(method, path, &[("Authorization", &format!("Bearer {session}"))], "").status
}

#[test]
fn without_accounts_only_its_own_page_on_this_machine_gets_in() {
    let server = Server::start(with_console());
    let console = console(&server);
    let own = console.raw("GET", "/varz", &[("Origin", &format!("http://{}", addr(&server)))], "");
    assert_eq!(own.json()["manager_addr"], addr(&server));
    assert_eq!((own.header("access-control-allow-origin"), own.header("cache-control")), (None, Some("no-store")));
    for header in [
        ("Origin", "https://evil.example"),
        ("Origin", "http://127.0.0.1:1"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Site", "same-site"),
        ("X-Forwarded-For", "203.0.113.9"),
    ] {
        for (method, path) in [("GET", "/varz"), ("POST", "/hooks/test"), ("GET", "/manager/session")] {
            assert_eq!(console.raw(method, path, &[header], "").status, 403, "{path} {header:?}");
        }
    }
    for host in ["evil.example", "127.0.0.1.evil.example", "printer.local", "192.168.0.7", ""] {
        let rebound = console.exchange(&format!("GET /varz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"));
        assert!(rebound.status == 403 && rebound.body.contains("auth.users"), "{host}: {rebound:?}");
    }
    for (name, password) in [("admin", "admin"), ("", ""), ("____manager", "")] {
        assert_eq!(login(&server, name, password).status, 400);
    }
    for (method, path) in [("POST", "/user/token"), ("GET", "/plugins/x/page"), ("POST", "/pluginconfig/../user/token")]
    {
        assert_eq!(console.raw(method, path, &[], "").status, 404, "{path}");
    }
    assert!(
        console
            .get("/")
            .header("content-security-policy")
            .is_some_and(|policy| policy.contains("frame-ancestors 'none'"))
    );
    let licences = console.get("/licenses.txt").body;
    assert!(["preact ", "uplot ", "@picocss/pico "].iter().all(|name| licences.contains(name)), "{licences}");
}

#[test]
fn sessions_have_the_rights_of_their_account_and_end() {
    let mut server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS));
    assert_eq!(["/", "/varz", "/metrics"].map(|path| console(&server).get(path).status), [200, 401, 401]);
    assert_eq!(login(&server, "ann", "reads").status, 400);
    let [ann, left, rita] =
        [("ann", "a,b:c"), ("ann", "a,b:c"), ("rita", "reads")].map(|(n, p)| session(&server, n, p));
    assert_eq!([&ann, &rita].map(|who| status(&server, who, "POST", "/hooks/test")), [200, 403]);
    assert_eq!(status(&server, &rita, "POST", "/cluster/transfer"), 400, "the API itself misses the body");
    let [(claims, _), (_, signature)] = [&ann, &left].map(|token| token.rsplit_once('.').expect("a JWT"));
    for forged in [format!("{claims}.{signature}"), format!("{claims}."), claims.to_owned()] {
        assert_eq!(status(&server, &forged, "GET", "/varz"), 401);
    }
    let other = Server::start(server.options.clone());
    assert_eq!(status(&other, &ann, "GET", "/varz"), 401, "each server makes its own secret");

    assert_eq!(status(&server, &left, "POST", "/manager/logout"), 200);
    let admitted = |server: &Server| [&ann, &left, &rita].map(|who| status(server, who, "GET", "/varz"));
    assert_eq!(admitted(&server), [200, 401, 200]);
    server.options = with_console().env("WK_AUTH_USERS", ACCOUNTS.replace("reads", "new")).arg("--jwt-expire=1s");
    server.restart();
    assert_eq!(admitted(&server), [200, 401, 401], "a restart ends no session and revives none; a new password does");
    let brief = session(&server, "rita", "new");
    wait_for("the end of a session", TIMEOUT, || (status(&server, &brief, "GET", "/varz") == 401).then_some(()));
}

#[test]
#[ignore = "slow: 1,024 logins"]
fn who_signs_out_without_end_ends_no_session_of_another_account() {
    let server = Server::start(with_console().env("WK_AUTH_USERS", ACCOUNTS));
    let (ann, left) = (session(&server, "ann", "a,b:c"), session(&server, "rita", "reads"));
    assert_eq!(status(&server, &left, "POST", "/manager/logout"), 200);
    // Sessions are ordered by the second in which they began.
    std::thread::sleep(std::time::Duration::from_secs(1));
    // As many as are remembered.
    for _ in 0..1_024 {
        assert_eq!(status(&server, &session(&server, "rita", "reads"), "POST", "/manager/logout"), 200);
    }
    assert_eq!([&ann, &left].map(|who| status(&server, who, "GET", "/varz")), [200, 401]);
}

#[test]
fn a_manager_token_guards_the_console_too_and_cannot_be_guessed_there() {
    let server = Server::start(with_console().arg("--manager-token=the token"));
    let with = |token| console(&server).raw("GET", "/metrics", &[("token", token)], "").status;
    assert_eq!((console(&server).get("/metrics").status, with("the token")), (401, 200));
    let manager = session(&server, "____manager", "the token");
    for _ in 0..5 {
        assert_eq!((with("a guess"), login(&server, "____manager", "a guess").status), (401, 400));
    }
    assert_eq!((with("the token"), login(&server, "____manager", "the token").status), (429, 429));
    assert_eq!(status(&server, &manager, "GET", "/users"), 200, "who is signed in stays");
}

#[test]
fn a_port_that_is_taken_stops_only_a_server_that_was_told_to_use_it() {
    let both = [(); 2].map(|()| Server::start(Options::default().arg("--manager-on")));
    let without = both.iter().find(|server| server.ready()["manager"].is_null()).expect("they cannot share it");
    wait_for("a warning", TIMEOUT, || without.log().contains("there is no console").then_some(()));
    let mut third = Server::new(Options::default().arg("--manager-on").arg("--manager-addr").arg(without.http()));
    assert!(third.try_launch().is_err() && third.log().contains("--manager-addr"), "{}", third.log());
}

#[test]
fn passwords_are_never_printed() {
    for (accounts, fit) in
        [("ann:hunter2:*", true), ("ann:hunter2", false), ("ann:hunter2:[*:x]", false), ("ann::*", false)]
    {
        let ended =
            Command::new(server_binary()).arg("config").env("WK_AUTH_USERS", accounts).output().expect("it runs");
        let said = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert!(
            ended.status.success() == fit && said.contains("users") && !said.contains("hunter2"),
            "{accounts}: {said}"
        );
    }
}
