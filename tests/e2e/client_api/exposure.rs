//! Tests when the client API is served, and which hosts, pages and credentials it accepts.

use super::{basic, bearer, client_addr, list_with, options, outcome};
use wukong_tests::support::pages::{demo_addr, with_demo};
use wukong_tests::support::{Api, Options, Server, jwt, run_in_parallel};

#[test]
fn api_is_off_unless_configured_or_safe_for_chat_page() {
    let cases = [
        (Options::default(), false),
        (with_demo().arg("--manager-token=secret"), false),
        (with_demo().arg("--token-auth").arg("--membership-check=false"), false),
        (with_demo().arg("--token-auth").arg("--manager-token=secret"), true),
    ];
    run_in_parallel(cases, |(options, is_served)| {
        let server = Server::start(options);
        assert_eq!(server.ready_info()["client_api"].is_string(), is_served, "{:?}", server.options);
    });
}

#[test]
fn settings_that_would_expose_messages_prevent_startup() {
    for (options, expected) in [
        (Options::default().arg("--client-api=0.0.0.0:0"), "the server accepts any token"),
        (Options::default().arg("--client-api=192.0.2.1:0").arg("--manager-token=a"), "the server accepts any token"),
        (options().arg("--membership-check=false"), "every user could read every group"),
        // With token authentication, the server gets as far as binding the address, which this host does not have.
        (options().arg("--client-api=192.0.2.1:0"), "Choose another with --client-api"),
    ] {
        let mut server = Server::new(options);
        assert!(server.try_launch().is_err() && server.log().contains(expected), "{expected}");
    }
}

#[test]
fn without_token_auth_only_own_host_is_served() {
    let server = Server::start(with_demo());
    let (page, addr) = (demo_addr(&server).unwrap(), client_addr(&server));
    let url = format!("http://{{host}}:{}", addr.strip_prefix("127.0.0.1:").unwrap());
    assert_eq!(Api::new(&page).get("/settings.json").json()["client_api_url"], url);
    let list = |uid, header: (&str, &str)| list_with(&server, &[("Authorization", &basic(uid, "")), header]);
    let origin = format!("http://{page}");
    assert_eq!(outcome(&list("ann", ("Origin", &origin))), "200");
    for uid in ["", "____system", "____manager"] {
        assert_eq!(outcome(&list(uid, ("Origin", &origin))), "401 token_invalid", "{uid}");
    }
    for header in [
        ("Origin", "https://evil.example"),
        ("Origin", "null"),
        ("Host", "evil.example"),
        ("X-Forwarded-For", "203.0.113.9"),
    ] {
        let response = list("ann", header);
        assert_eq!(outcome(&response), "403 origin_not_allowed", "{header:?}");
        assert_eq!(response.header("access-control-allow-origin"), None);
    }
}

#[test]
fn any_page_may_call_unless_origins_are_listed() {
    let (token, origin) = (bearer(&jwt::token("ann")), ("Origin", "https://chat.example"));
    let listed = options().arg("--allowed-origins=https://chat.example");
    run_in_parallel([(options(), "200"), (listed, "403 origin_not_allowed")], |(options, other_page)| {
        let server = Server::start(options);
        let preflight = Api::new(&client_addr(&server)).request("OPTIONS", "/message/update", &[origin], "");
        assert!(preflight.header("access-control-allow-headers").unwrap().contains("Authorization"));
        let responses =
            [preflight, list_with(&server, &[origin]), list_with(&server, &[origin, ("Authorization", &token)])];
        for (response, status) in responses.iter().zip([204, 401, 200]) {
            assert_eq!((response.status, response.header("access-control-allow-origin")), (status, Some("*")));
            assert!(response.header("access-control-expose-headers").unwrap().contains("X-WK-Content-Epoch"));
            assert_eq!(response.header("x-wk-content-epoch"), Some("0"));
        }
        let response = list_with(&server, &[("Origin", "https://other.example"), ("Authorization", &token)]);
        assert_eq!(outcome(&response), other_page);
    });
}

#[test]
fn stored_token_is_valid_only_for_its_user_and_device_type() {
    let server = Server::start(options());
    server.api().set_token("org:ann", "a:b", 0);
    let response = list_with(&server, &[("Authorization", &basic("org#ann", "a:b"))]);
    assert!(response.body.contains("(device flag 1); X-WK-Device-Flag"), "{}", response.body);
    for (authorization, device_flag, expected) in [
        (basic("org#ann", "a:b"), "0", "200"),
        (basic("org#ann", "a:b"), "1", "401 token_invalid"),
        (basic("org#ann", "a:b"), "app", "400 invalid_request"),
        (basic("bob", "a:b"), "0", "401 token_invalid"),
        (bearer("a:b"), "0", "401 token_invalid"),
        ("Basic !".to_owned(), "0", "401 token_invalid"),
        // A visitor without a registered token may log in, but that proves no identity.
        (basic("carol___vstr", ""), "0", "401 token_invalid"),
    ] {
        let response = list_with(&server, &[("Authorization", &authorization), ("X-WK-Device-Flag", device_flag)]);
        assert_eq!(outcome(&response), expected, "{authorization}, {device_flag}");
    }
}
