//! Requests that web pages can make a browser send.

use super::*;
use crate::api::BenchApi;
use crate::api::routes::table;
use wukong_util::access::Pages;

fn everything() -> Settings {
    Settings { bench: Some(BenchApi { token: None }), ..Settings::default() }
}

fn routes() -> Vec<(Method, &'static str)> {
    let api = Api::new(site(ApiAnswer::Done).fake, None, 1, Addresses::default(), Box::new(Vec::new));
    table(&api.with_settings(everything())).known().to_vec()
}

/// The answer of a site without a manager token, and without the headers that let a page read it.
fn status(site: &Site, request: Request<Body>) -> (StatusCode, bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let response = runtime.block_on(site.router.clone().oneshot(request)).unwrap();
    (response.status(), response.headers().contains_key("access-control-allow-origin"))
}

#[test]
fn no_route_is_for_strangers_but_addresses_and_probes() {
    let site = site_of(fake(ApiAnswer::Done), None, everything());
    let open = ["/route", "/health", "/healthz", "/readyz", "/docs", "/openapi.json"];
    for (method, path) in routes() {
        for (name, value) in
            [("origin", "https://evil.example"), ("host", "evil.example"), ("sec-fetch-site", "cross-site")]
        {
            for method in [method.clone(), Method::OPTIONS] {
                let request =
                    Request::builder().method(&method).uri(path).header(name, value).body(Body::empty()).unwrap();
                let (code, readable) = status(&site, request);
                let refused = (code, readable) == (StatusCode::FORBIDDEN, false);
                assert_eq!(refused, !open.contains(&path), "{method} {path} {name}: {code}");
            }
        }
    }
    assert!(site.fake.asked.lock().unwrap().is_empty(), "the core was asked nothing");
}

/// A page can make older browsers send a GET that does not say whose it is.
#[test]
fn no_get_changes_anything() {
    let site = site_of(fake(ApiAnswer::Done), None, everything());
    let query = "uid=u&token=t&channel_id=g&channel_type=2&client_msg_no=m&login_uid=u&conn_id=1&uids=u&plugin_no=p";
    let mut seen = 0;
    for (_, path) in routes() {
        site.get(&format!("{path}?{query}"));
        for request in site.fake.asked.lock().unwrap().drain(..) {
            assert!(!request.writes() && !matches!(request, ApiRequest::EndConn { .. }), "{path}");
            seen += 1;
        }
    }
    assert!(seen > 3, "{seen}");
}

#[test]
fn what_was_listed_is_served() {
    let pages = Pages {
        origins: wukong_util::access::Origins(vec!["https://admin.example.com".parse().unwrap()]),
        hosts: vec!["im.example.com".parse().unwrap()],
    };
    let api = Api::new(Arc::new(fake(ApiAnswer::Done)), None, 1, Addresses::default(), Box::new(Vec::new));
    let router = router(Arc::new(api.with_pages(pages)));
    let site = Site { router, ..site(ApiAnswer::Done) };
    let request = |host: &str, origin: &str| {
        Request::get("/varz").header("host", host).header("origin", origin).body(Body::empty()).unwrap()
    };
    let all = [
        ("im.example.com", "https://admin.example.com"),
        ("im.example.com", "http://im.example.com:8080"),
        ("x", "https://evil.example"),
    ];
    let codes = all.map(|(host, origin)| status(&site, request(host, origin)).0.as_u16());
    assert_eq!(codes, [200, 200, 403]);
}
