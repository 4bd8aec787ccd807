//! Tests the port that serves the chat page. In the settings, the chat page is called `demo`. The page itself is tested
//! in `external/browser`.

use serde_json::json;
use std::net::TcpStream;
use wukong_tests::support::pages::{demo_addr, with_demo};
use wukong_tests::support::ports::{Listener, Port};
use wukong_tests::support::{Api, Options, Server};

/// Maximum compressed size of the files that a browser downloads on its first visit. Most of it is wukongimjssdk.
const DOWNLOAD_BYTES_MAX: usize = 118_000;

#[test]
fn demo_port_serves_small_page_and_no_api_routes() {
    let options = with_demo().env("WK_MANAGERTOKEN", "secret").arg("--token-auth");
    let server = Server::start(options.env("WK_EXTERNAL_CLIENTAPIURL", "https://im.example.com/api/"));
    let demo = Api::new(&demo_addr(&server).expect("the chat page is not served"));
    let ws = server.ports().ws.number();
    let settings = json!({
        "ws_url": format!("ws://{{host}}:{ws}"), "wss_url": "", "client_api_url": "https://im.example.com/api",
        "https_client_api_url": "", "wants_token": true, "uid_claim": null, "reactions": [],
        "features": [], "search": false, "files_url": null, "oidc": null,
    });
    assert_eq!(demo.get("/settings.json").json(), settings);
    for (method, path) in [("GET", "/varz"), ("GET", "/route"), ("POST", "/user/token"), ("GET", "/../Cargo.toml")] {
        assert_eq!(demo.request(method, path, &[("token", "secret")], "").status, 404, "{path}");
    }
    assert_eq!(demo.get("/chatdemo?apiurl=http://attacker.example").header("location"), Some("./"));

    let page = demo.get("/");
    assert!(
        page.body.contains("<title>WuKongIM chat</title>"),
        "the page must be uncompressed for a client without gzip: {}",
        page.body
    );
    let policy = page.header("content-security-policy").expect("missing Content-Security-Policy");
    assert!(policy.contains("script-src 'self';") && policy.contains("frame-ancestors 'none'"), "{policy}");
    assert!(policy.ends_with(&format!("connect-src 'self' ws://*:{ws} https://im.example.com")), "{policy}");
    assert!(policy.contains("img-src data: 'self';"), "{policy}");
    assert_eq!(["/worker.js", "/manifest.json"].map(|path| demo.get(path).status), [200, 200]);
    let cache_headers = [("If-None-Match", page.header("etag").expect("missing ETag"))];
    assert_eq!(["/", "/page.js"].map(|path| demo.request("GET", path, &cache_headers, "").status), [304, 200]);

    let size = |path| {
        let head = demo.request("HEAD", path, &[("Accept-Encoding", "br, gzip")], "");
        head.header("content-length").and_then(|length| length.parse::<usize>().ok()).expect("missing Content-Length")
    };
    let download_bytes: usize = ["/", "/page.js", "/page.css"].map(size).iter().sum();
    assert!((1..=DOWNLOAD_BYTES_MAX).contains(&download_bytes), "{download_bytes} bytes");
}

#[test]
fn oidc_client_whose_tokens_would_be_rejected_fails_startup() {
    let options = with_demo()
        .arg("--demo-oidc-client-id=page")
        .arg("--login-jwt-jwks-url=http://127.0.0.1:1/jwks")
        .arg("--login-jwt-audience=api");
    let with_issuer = options.clone().arg("--login-jwt-issuer=http://127.0.0.1:1");
    for (options, remedy) in [(options, "also set loginJwt.issuer"), (with_issuer, "to loginJwt.audience")] {
        let mut server = Server::new(options);
        assert!(server.try_launch().is_err());
        server.wait_for_log(remedy);
    }
}

#[test]
fn demo_address_in_use_fails_startup_only_if_configured() {
    let port = Port::claim();
    let addr = format!("127.0.0.1:{}", port.number());
    let options = with_demo().env("WK_DEMO_ADDR", &addr);
    let disabled = Server::start(options.clone().arg("--demo-on=false"));
    assert!(demo_addr(&disabled).is_none() && TcpStream::connect(&addr).is_err());

    let _listener = Listener::bind(port.number()).expect("failed to bind");
    let mut failing = Server::new(options);
    assert!(failing.try_launch().is_err());
    failing.wait_for_log("choose another address with --demo-addr");

    // The first server binds the default address, unless another process on this host already uses it. Either way, the
    // second server finds the address in use, and must start without a chat page.
    let servers = [(); 2].map(|()| Server::start(Options::default().env("WK_DEMO_ON", "true")));
    assert_eq!(demo_addr(&servers[1]), None);
    servers[1].wait_for_log("there is no chat page because 127.0.0.1:5172 is in use");
}
