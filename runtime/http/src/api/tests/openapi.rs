//! Checks the structure of the OpenAPI document, and the page that shows it. A separate test, `tests/e2e/openapi.rs`,
//! calls each route.

use super::*;
use crate::api::BenchSettings;
use std::collections::BTreeSet;

fn document() -> Value {
    let settings = Settings { bench: Some(BenchSettings { token: None }), ..Settings::default() };
    server_with_settings(fake_shards(ApiResponse::Done), Some("secret"), settings).get("/openapi.json").json()
}

/// Calls `visit` for `value` and for every value in it.
fn walk(value: &Value, visit: &mut impl FnMut(&Value)) {
    visit(value);
    let children = value.as_object().into_iter().flat_map(|fields| fields.values());
    children.chain(value.as_array().into_iter().flatten()).for_each(|child| walk(child, visit));
}

#[test]
fn every_operation_has_unique_id_summary_and_responses() {
    let (document, mut ids) = (document(), BTreeSet::new());
    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{path}: duplicate operation id");
            assert!(operation["summary"] != "" && operation["responses"]["default"].is_object(), "{path}");
            let may_succeed = operation["responses"]["200"]["content"].is_object();
            assert_eq!(may_succeed, !["/tag", "/plugins/{path}"].contains(&&**path), "{path}");
            let body = &operation["requestBody"]["content"]["application/json"];
            assert!(body.is_null() || !body["example"].is_null(), "{path}: the example is missing or is not JSON");
        }
    }
    assert!(ids.len() > 110, "{}", ids.len());
}

#[test]
fn schemas_are_resolvable_and_hold_64_bit_integers() {
    let (document, mut wide_fields) = (document(), 0);
    walk(&document, &mut |schema| {
        if let Some(reference) = schema["$ref"].as_str() {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference} does not exist");
        }
        assert!(schema["type"] != "integer" || schema["format"].is_string(), "{schema}");
        for name in schema["required"].as_array().into_iter().flatten() {
            assert!(schema["properties"][name.as_str().unwrap()].is_object(), "{name} is not declared");
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            if (name.ends_with("_id") || name.ends_with("_seq")) && field["type"] == "integer" {
                assert_eq!(field["format"], "int64", "{name}");
                wide_fields += 1;
            }
        }
    });
    assert!(wide_fields > 30, "{wide_fields}");
    let send = &document["components"]["schemas"]["SendMessageRequest"]["properties"];
    assert_eq!(
        (send["setting"]["maximum"].as_u64(), send["expire"]["maximum"].as_u64()),
        (Some(255), Some(0xffff_ffff))
    );
    let messages = &document["components"]["schemas"]["MessagePage"]["properties"]["messages"];
    assert_eq!(messages["items"]["$ref"], "#/components/schemas/Message");
}

#[test]
fn docs_page_loads_only_embedded_files_without_token() {
    let server = server_with(ApiResponse::Done, Some("secret"), None);
    let page = server.get("/docs");
    assert_eq!(page.headers["content-type"], "text/html; charset=utf-8");
    let attributes = page.body.split("href=\"").skip(1).chain(page.body.split("src=\"").skip(1));
    let urls: Vec<&str> = attributes.filter_map(|rest| rest.split('"').next()).collect();
    assert!(urls.len() > 3 && urls.iter().all(|url| url.starts_with("docs/")), "{urls:?}");
    for url in urls.iter().filter(|url| !url.ends_with(".png")) {
        assert_eq!(server.get(&format!("/{url}")).code, StatusCode::OK, "{url}");
    }
    for path in ["/docs/index.html", "/docs/%2F", "/docs/../varz", "/docs/..%2Fvarz"] {
        assert_eq!(server.get(path).code, StatusCode::NOT_FOUND, "{path}");
    }
    let script = server.get("/docs/swagger-initializer.js").body;
    assert!(script.contains(r#""url": "openapi.json""#) && script.contains(r#""validatorUrl": "none""#), "{script}");
}
