//! Validates HTTP responses against the server's OpenAPI document.
//!
//! The validation is stricter than the document: a field that its schema does not declare is an error, because a
//! generated client would drop that field without notice.

use super::HttpResponse;
use jsonschema::Validator;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

/// The output of `wukongim openapi`. Fetching it from the server under test would change that server's metrics.
static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    let output = Command::new(crate::server_binary()).args(["openapi", "--bench"]).output();
    let output = output.expect("failed to run the server");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("`wukongim openapi`: {error}: {output:?}"))
});

/// The compiled validators, by the text of their schema.
static VALIDATORS: Mutex<BTreeMap<String, Arc<Validator>>> = Mutex::new(BTreeMap::new());

/// Returns the ways in which `response` contradicts the document. `target` is the request's path and query.
#[must_use]
pub fn contradictions(method: &str, target: &str, response: &HttpResponse) -> Vec<String> {
    let path = target.split('?').next().unwrap_or_default();
    let Some(operation) = find_operation(&method.to_lowercase(), path) else {
        // CORS preflights and `HEAD` are not operations. Plugins define their own methods and responses.
        let is_exempt = ["OPTIONS", "HEAD"].contains(&method) || path.starts_with("/plugins/");
        let is_served = (200..300).contains(&response.status) && !is_exempt;
        return is_served.then(|| "the operation is not declared".to_owned()).into_iter().collect();
    };
    // The document of a server without the benchmark API does not have these routes.
    if path.starts_with("/bench/") && response.status == 404 {
        return Vec::new();
    }
    let responses = &operation["responses"];
    let Some(declared) = responses.get(response.status.to_string()).or_else(|| responses.get("default")) else {
        return vec![format!("the status {} is not declared", response.status)];
    };
    let content = &resolve(declared)["content"];
    // The responses of plugins can have any content.
    if content.get("*/*").is_some_and(|media| media["schema"].is_null()) {
        return Vec::new();
    }
    let Some(content_type) = response.header("content-type").and_then(|value| value.split(';').next()) else {
        return (!response.body.is_empty()).then(|| "the body has no content type".to_owned()).into_iter().collect();
    };
    match content.get(content_type).or_else(|| content.get("*/*")) {
        None => vec![format!("the content type {content_type} is not declared")],
        Some(media) if content_type == "application/json" => body_errors(&media["schema"], &response.json()),
        Some(_) => Vec::new(),
    }
}

/// Returns the operation of a route. A parameter such as `{path}` matches the whole remainder of the path.
fn find_operation(method: &str, path: &str) -> Option<&'static Value> {
    let paths = DOCUMENT["paths"].as_object().expect("the document has no paths");
    let matches = |template: &str| template.split_once('{').is_some_and(|(prefix, _)| path.starts_with(prefix));
    paths.get(path).or_else(|| paths.iter().find(|(template, _)| matches(template)).map(|(_, item)| item))?.get(method)
}

fn resolve(value: &Value) -> &Value {
    let Some(reference) = value["$ref"].as_str() else { return value };
    DOCUMENT.pointer(&reference[1..]).unwrap_or_else(|| panic!("{reference} does not exist"))
}

fn body_errors(schema: &Value, body: &Value) -> Vec<String> {
    let compile = || Arc::new(jsonschema::draft202012::new(&closed(schema)).expect("invalid schema"));
    let mut validators = VALIDATORS.lock().unwrap_or_else(PoisonError::into_inner);
    let validator = Arc::clone(validators.entry(schema.to_string()).or_insert_with(compile));
    drop(validators);
    if validator.is_valid(body) {
        return Vec::new();
    }
    validator.iter_errors(body).map(|error| format!("{}: {error}", error.instance_path())).collect()
}

/// Returns `schema` without references, changed so that an object with declared fields can have no other fields.
fn closed(schema: &Value) -> Value {
    fn declares_fields(schema: &Value) -> bool {
        let parts = ["allOf", "oneOf", "anyOf"].iter().filter_map(|key| schema[key].as_array());
        schema.get("properties").is_some() || parts.flatten().any(declares_fields)
    }
    let mut schema = inlined(schema);
    if declares_fields(&schema) {
        schema["unevaluatedProperties"] = json!(false);
    }
    schema
}

/// Like [`closed`], but leaves `schema` itself open, because it may be one part of an `allOf`.
fn inlined(schema: &Value) -> Value {
    let mut schema = resolve(schema).clone();
    for (key, value) in schema.as_object_mut().into_iter().flatten() {
        match (key.as_str(), value) {
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(|field| *field = closed(field)),
            ("allOf" | "oneOf" | "anyOf", Value::Array(parts)) => parts.iter_mut().for_each(|p| *p = inlined(p)),
            ("items" | "additionalProperties", value @ Value::Object(_)) => *value = closed(value),
            _ => {}
        }
    }
    schema
}
