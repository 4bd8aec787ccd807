//! Checks that the OpenAPI description lists exactly the routes that are served. A separate test,
//! `tests/e2e/openapi.rs`, calls each route.

use super::super::routes::route_table;
use super::*;
use std::collections::BTreeSet;

#[test]
fn openapi_spec_matches_route_table() {
    let server = server_with(ApiResponse::Done, Some("secret"), None);
    let page = server.get("/docs");
    assert!(page.body.contains("openapi.json") && page.headers["content-type"] == "text/html; charset=utf-8");
    let spec = server.get("/openapi.json").json();
    let mut documented = BTreeSet::new();
    for (path, methods) in spec["paths"].as_object().unwrap() {
        documented.extend(methods.as_object().unwrap().keys().map(|method| (path.clone(), method.to_uppercase())));
    }
    let api = Api::new(server.shards.clone(), Default::default(), 1001, Addresses::default(), Box::new(Vec::new));
    let normalize = |normalize: &str| normalize.replace("{*path}", "{path}");
    let served: BTreeSet<_> =
        route_table(&api).endpoints().iter().map(|(m, p)| (normalize(p), m.to_string())).collect();
    assert_eq!(documented, served);
}
