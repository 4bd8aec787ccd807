//! Tests for the protection against cross-origin requests from web pages.

use super::*;
use crate::api::BenchSettings;
use crate::api::route::http_method;
use crate::api::routes;
use wukong_util::access::CrossOriginPolicy;

fn settings_with_bench() -> Settings {
    Settings { bench: Some(BenchSettings { token: None }), ..Settings::default() }
}

/// Returns the method and path of every route, including the bench routes.
fn all_endpoints() -> Vec<(Method, String)> {
    let api =
        Api::new(server(ApiResponse::Done).shards, Default::default(), 1, Addresses::default(), Box::new(Vec::new));
    let routes = routes::all(&api.with_settings(settings_with_bench()));
    routes.iter().map(|route| (http_method(route.operation), route.operation.path.to_owned())).collect()
}

/// Sends `request` and returns the status code and whether the response has CORS headers.
fn status_and_cors(server: &TestServer, request: Request<Body>) -> (StatusCode, bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let response = runtime.block_on(server.router.clone().handle(request));
    (response.status(), response.headers().contains_key("access-control-allow-origin"))
}

#[test]
fn cross_origin_requests_are_rejected_except_on_public_paths() {
    let server = server_with_settings(fake_shards(ApiResponse::Done), None, settings_with_bench());
    let public_paths = ["/route", "/health", "/healthz", "/readyz", "/docs", "/docs/{file}", "/openapi.json"];
    for (method, path) in all_endpoints() {
        for (name, value) in
            [("origin", "https://evil.example"), ("host", "evil.example"), ("sec-fetch-site", "cross-site")]
        {
            for method in [method.clone(), Method::OPTIONS] {
                let request =
                    Request::builder().method(&method).uri(&path).header(name, value).body(Body::empty()).unwrap();
                let (code, has_cors) = status_and_cors(&server, request);
                let refused = (code, has_cors) == (StatusCode::FORBIDDEN, false);
                assert_eq!(refused, !public_paths.contains(&&*path), "{method} {path} {name}: {code}");
            }
        }
    }
    assert!(server.shards.requests.lock().unwrap().is_empty(), "no request should reach the shards");
}

/// Older browsers can send a cross-origin GET without any header that reveals its origin, so GET requests must have no
/// side effects.
#[test]
fn get_requests_never_change_state() {
    let server = server_with_settings(fake_shards(ApiResponse::Done), None, settings_with_bench());
    let query = "uid=u&token=t&channel_id=g&channel_type=2&client_msg_no=m&login_uid=u&conn_id=1&uids=u&plugin_no=p";
    let mut request_count = 0;
    for (_, path) in all_endpoints() {
        server.get(&format!("{path}?{query}"));
        for request in server.shards.requests.lock().unwrap().drain(..) {
            let is_removal =
                matches!(request, ApiRequest::CloseConn(_) | ApiRequest::QuitDevices(_) | ApiRequest::ChangeList(_));
            assert!(!request.properties().is_write && !is_removal, "{path}");
            request_count += 1;
        }
    }
    assert!(request_count > 3, "{request_count}");
}

#[test]
fn allowed_origins_and_hosts_are_served() {
    let policy = CrossOriginPolicy {
        origins: wukong_util::access::Origins(vec!["https://admin.example.com".parse().unwrap()]),
        hosts: vec!["im.example.com".parse().unwrap()],
    };
    let api = Api::new(
        Arc::new(fake_shards(ApiResponse::Done)),
        Default::default(),
        1,
        Addresses::default(),
        Box::new(Vec::new),
    );
    let router = router(Arc::new(Api { cross_origin_policy: policy, ..api }));
    let server = TestServer { router, ..server(ApiResponse::Done) };
    let request = |host: &str, origin: &str| {
        Request::get("/varz").header("host", host).header("origin", origin).body(Body::empty()).unwrap()
    };
    let cases = [
        ("im.example.com", "https://admin.example.com"),
        ("im.example.com", "http://im.example.com:8080"),
        ("x", "https://evil.example"),
    ];
    let codes = cases.map(|(host, origin)| status_and_cors(&server, request(host, origin)).0.as_u16());
    assert_eq!(codes, [200, 200, 403]);
}
