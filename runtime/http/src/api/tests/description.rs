//! The OpenAPI description names what is served, and nothing else. `tests/e2e/description.rs` tries each route.

use super::super::routes::table;
use super::*;
use std::collections::BTreeSet;

#[test]
fn the_description_names_every_route() {
    let site = site_with(ApiAnswer::Done, Some("secret"), None);
    let page = site.get("/docs");
    assert!(page.body.contains("openapi.json") && page.headers["content-type"] == "text/html; charset=utf-8");
    let told = site.get("/openapi.json").json();
    let mut described = BTreeSet::new();
    for (path, methods) in told["paths"].as_object().unwrap() {
        described.extend(methods.as_object().unwrap().keys().map(|method| (path.clone(), method.to_uppercase())));
    }
    let api = Api::new(site.fake.clone(), None, 1001, Addresses::default(), Box::new(Vec::new));
    let path = |path: &str| path.replace("{*path}", "{path}");
    let served: BTreeSet<_> = table(&api).known().iter().map(|(m, p)| (path(p), m.to_string())).collect();
    assert_eq!(described, served);
}
