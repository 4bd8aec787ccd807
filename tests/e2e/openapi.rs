//! Checks a real server against its OpenAPI spec. Each example must succeed, each response must match its schema and
//! its declared type, and omitting a required field must return an error that names the field. An integer above 2^53
//! must also be present as a string.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_client::types::op;
use wukong_client::types::operation::{Method, Operation, OperationVisitor};
use wukong_tests::support::large_integers::assert_large_integers_have_strings;
use wukong_tests::support::openapi::contradictions;
use wukong_tests::support::{Api, HttpResponse, Options, Server};

/// The routes whose example is rejected, because it names something that a standalone server does not have.
const REJECTED_EXAMPLES: [&str; 15] = [
    "/backup/read",
    "/cluster/move",
    "/cluster/pause",
    "/cluster/remove",
    "/cluster/repair",
    "/cluster/replace",
    "/cluster/replicas",
    "/cluster/resume",
    "/cluster/slots/{id}/migrate",
    "/hooks/dead_letter",
    "/plugin/uninstall",
    "/pluginconfig/{plugin}",
    "/plugins/{path}",
    "/report",
    "/tag",
];

/// Fills in the parameters of a POST route's path.
fn post_path(path: &str) -> String {
    path.replace("{plugin}", "x").replace("{id}", "17")
}

/// Returns the server's OpenAPI document, with every reference replaced by its target.
pub fn dereferenced_spec(api: &Api) -> Value {
    fn dereference(spec: &Value, value: &Value) -> Value {
        match (value["$ref"].as_str(), value) {
            (Some(pointer), _) => dereference(spec, spec.pointer(&pointer[1..]).expect("dangling reference")),
            (_, Value::Object(fields)) => fields.iter().map(|(name, v)| (name, dereference(spec, v))).collect(),
            (_, Value::Array(elements)) => elements.iter().map(|element| dereference(spec, element)).collect(),
            _ => value.clone(),
        }
    }
    let spec = api.get("/openapi.json").json();
    dereference(&spec, &spec)
}

/// Returns the path, method and operation object of each route.
fn routes(spec: &Value) -> Vec<(&str, &str, &Value)> {
    let paths = spec["paths"].as_object().expect("expected an object of paths");
    let methods = paths.iter().flat_map(|(path, methods)| {
        methods.as_object().expect("expected an object of methods").iter().map(move |m| (path, m))
    });
    methods.map(|(path, (method, operation))| (path.as_str(), method.as_str(), operation)).collect()
}

/// Builds the example URL of a GET route, leaving out the parameter `omitted`.
fn example_url(path: &str, parameters: &[Value], omitted: &str) -> String {
    let included = parameters.iter().filter(|p| p["in"] == "query" && !p["example"].is_null() && p["name"] != omitted);
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let pairs: Vec<String> = included.map(|p| format!("{}={}", text(&p["name"]), text(&p["example"]))).collect();
    format!("{}?{}", path.replace("{path}", "x").replace("{file}", "index.css"), pairs.join("&"))
}

fn string_list(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn assert_rejects_missing_field(response: &HttpResponse, name: &str, path: &str) {
    assert_eq!(response.status, 400, "{path} without {name}: {response:?}");
    assert!(
        response.json()["msg"].as_str().is_some_and(|msg| msg.contains(name) || msg.contains("channel")),
        "{path}: {response:?}"
    );
}

/// Checks the effect of omitting each query parameter, then returns the response to the complete example.
fn get_example(api: &Api, path: &str, operation: &Value) -> HttpResponse {
    let empty = Vec::new();
    let parameters = operation["parameters"].as_array().unwrap_or(&empty);
    for parameter in parameters.iter().filter(|p| p["in"] == "query") {
        let name = parameter["name"].as_str().expect("missing parameter name");
        let without = api.get(&example_url(path, parameters, name));
        if parameter["required"] == true {
            assert_rejects_missing_field(&without, name, path);
        } else {
            assert_eq!(without.status, 200, "{path} without {name}: {without:?}");
        }
    }
    api.get(&example_url(path, parameters, ""))
}

/// Creates a group of Ann and Bob, and puts its ID or a link to it into `example`.
fn use_new_group(api: &Api, path: &str, example: &mut Value) {
    let group = json!({"login_uid": "ann", "request_id": path, "uids": ["bob"]});
    let id = api.post("/group/create", &group).json()["channel_id"].take();
    let accepted = api.post("/group/accept", &json!({"login_uid": "bob", "channel_id": id, "channel_type": 2}));
    assert_eq!(accepted.status, 200, "{path}: {accepted:?}");
    if example["link"].is_string() {
        let request = json!({"channel_id": id, "channel_type": 2});
        example["link"] = api.post("/group/link/create", &request).json()["link"].take();
    } else {
        example["channel_id"] = id;
    }
}

/// Checks the effect of omitting each field, then returns the response to the complete example.
fn post_example(api: &Api, path: &str, operation: &Value) -> HttpResponse {
    let mut body = operation["requestBody"]["content"]["application/json"].clone();
    if ["/message/update", "/message/recall", "/message/pin"].contains(&path) {
        // An example cannot know the id of a message. The example of `/channel/delete` has disbanded the group.
        let message = json!({"channel_id": "edits", "channel_type": 2, "payload": "aGVsbG8="});
        body["example"]["message_id"] = api.post("/message/send", &message).json()["data"]["message_idstr"].take();
        body["example"]["channel_id"] = message["channel_id"].clone();
    }
    if ["/message/react", "/message/report"].contains(&path) {
        let group = json!({"channel_id": "reactions", "channel_type": 2, "subscribers": ["ann", "bob"]});
        assert_eq!(api.post("/channel", &group).status, 200);
        let message = json!({"channel_id": "reactions", "channel_type": 2, "from_uid": "ann", "payload": "aGVsbG8="});
        body["example"]["message_id"] = api.post("/message/send", &message).json()["data"]["message_idstr"].take();
        body["example"]["channel_id"] = message["channel_id"].clone();
    }
    if path.starts_with("/group/") && ["channel_id", "link"].iter().any(|name| body["example"][name].is_string()) {
        use_new_group(api, path, &mut body["example"]);
    }
    let required = string_list(&body["schema"]["required"]);
    for name in &required {
        assert!(body["example"].get(name).is_some(), "{path}: the example lacks {name}");
    }
    for name in body["example"].as_object().into_iter().flat_map(|example| example.keys()) {
        let mut partial = body["example"].clone();
        partial.as_object_mut().expect("expected an object").remove(name);
        let without = api.post(&post_path(path), &partial);
        if required.contains(&name.as_str()) {
            assert_rejects_missing_field(&without, name, path);
        } else if !REJECTED_EXAMPLES.contains(&path) {
            // An optional field may still be required, depending on another field. The description of such a field says
            // "Needed with" or "Needed without". Omitting such a field from the example must fail.
            let description = body["schema"]["properties"][name]["description"].as_str().unwrap_or("");
            let expected_status = if description.contains("Needed with") || name == "message_id" { 400 } else { 200 };
            assert_eq!(without.status, expected_status, "{path} without {name}: {without:?}");
        }
    }
    api.post(&post_path(path), &body["example"])
}

/// Reads a response as its declared type, and writes it again.
type Rewrite = fn(&str) -> serde_json::Result<Value>;

/// The [`Rewrite`] of each operation with a typed response, by its method in lowercase and its path.
#[derive(Default)]
struct ResponseTypes(BTreeMap<String, Rewrite>);

impl OperationVisitor for ResponseTypes {
    fn visit<O: Operation>(&mut self) {
        if O::DECLARATION.access.allows_backend() && !O::DECLARATION.responses.is_empty() {
            let method = if O::DECLARATION.method == Method::Post { "post" } else { "get" };
            self.0.insert(format!("{method} {}", O::PATH), |body| {
                serde_json::to_value(serde_json::from_str::<O::Response>(body)?)
            });
        }
    }
}

#[test]
fn server_matches_openapi_spec() {
    let options = Options::default().with_fake_bucket().arg("--search").arg("--read-receipts");
    let options = options.arg("--gorush-url=http://127.0.0.1:1/api/push").arg("--directory");
    let server = Server::start(options.env("WK_BENCH_APIENABLE", "true"));
    let api = server.api();
    let spec = dereferenced_spec(&api);
    let _ann = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    // Create the group and the message that the examples refer to.
    let group = json!({"channel_id": "group1", "channel_type": 2, "subscribers": ["ann", "bob"]});
    assert_eq!(api.post("/channel", &group).status, 200);
    let message = json!({
        "channel_id": "group1", "channel_type": 2, "from_uid": "ann",
        "payload": "aGVsbG8=", "client_msg_no": "n1", "is_stream": 1,
    });
    assert_eq!(api.post("/message/send", &message).status, 200);
    let event = json!({
        "channel_id": "group1", "channel_type": 2, "client_msg_no": "n1", "event_id": "e0",
        "event_type": "stream.delta", "payload": {"kind": "text", "delta": "\u{4F60}\u{597D}"},
    });
    assert_eq!(api.post("/message/event", &event).status, 200);
    let mut response_types = ResponseTypes::default();
    op::visit_all(&mut response_types);
    let (mut checked, mut large_integers) = (0, 0);
    for (path, method, operation) in routes(&spec) {
        let response =
            if method == "get" { get_example(&api, path, operation) } else { post_example(&api, path, operation) };
        let is_rejected = REJECTED_EXAMPLES.contains(&path);
        assert_eq!(response.status, if is_rejected { 400 } else { 200 }, "{method} {path}: {response:?}");
        let content = operation["responses"][if is_rejected { "default" } else { "200" }]["content"].as_object();
        let content_type = content.and_then(|types| types.keys().next()).expect("missing content type");
        let actual_type = response.header("content-type").expect("missing header");
        assert!(content_type == "*/*" || actual_type.starts_with(content_type.as_str()), "{path}: {response:?}");
        if content_type == "application/json" {
            large_integers += assert_large_integers_have_strings(path, &response.json());
        }
        if let Some(rewrite) = response_types.0.remove(&format!("{method} {path}")).filter(|_| !is_rejected) {
            assert_eq!(rewrite(&response.body).map_err(|error| error.to_string()), Ok(response.json()), "{path}");
        }
        checked += 1;
    }
    assert_eq!(Vec::from_iter(response_types.0.keys()), [""; 0], "the document lacks these operations");
    assert!(checked > 110 && large_integers > 5, "{checked} {large_integers}");
}

#[test]
fn pagination_returns_complete_lists() {
    let server = Server::start(Options::default());
    let api = server.api();
    let uids: Vec<String> = (0..25).map(|n| format!("u{n:02}")).collect();
    for group in ["g1", "g2", "g3"] {
        let body = json!({"channel_id": group, "channel_type": 2, "subscribers": uids, "send_ban": 1});
        assert_eq!(api.post("/channel", &body).status, 200);
    }
    let collect_pages = |path: &str, name: &str| {
        let (mut items, mut next) = (Vec::new(), String::new());
        loop {
            let page = api.get(&format!("{path}&after={next}")).json();
            items.extend(
                page["items"]
                    .as_array()
                    .expect("expected an array of items")
                    .iter()
                    .map(|item| item[name].as_str().expect("expected a string").to_owned()),
            );
            next = page["next"].as_str().expect("expected a string").to_owned();
            if next.is_empty() {
                return items;
            }
        }
    };
    assert_eq!(collect_pages("/channel/subscribers?channel_id=g1&channel_type=2&limit=10", "uid"), uids);
    assert_eq!(collect_pages("/channel/blacklist?channel_id=g1&channel_type=2", "uid"), [""; 0]);
    assert_eq!(collect_pages("/user/channels?uid=u07&limit=2", "channel_id"), ["g1", "g2", "g3"]);
    let info = api.get("/channel/info?channel_id=g1&channel_type=2").json();
    assert_eq!(
        (&info["exists"], &info["send_ban"], &info["subscriber_count"]),
        (&json!(1), &json!(1), &json!(25)),
        "{info}"
    );
    let missing = api.get("/channel/info?channel_id=unknown&channel_type=2").json();
    assert_eq!((&missing["exists"], &missing["subscriber_count"]), (&json!(0), &json!(0)), "{missing}");
}

/// Returns boundary values and oversized values for the schema's type. Such values could overflow a storage key or a
/// counter in the server.
fn extreme_values(schema: &Value) -> Vec<Value> {
    if let Some(alternatives) = schema["oneOf"].as_array() {
        return alternatives.iter().flat_map(extreme_values).collect();
    }
    match schema["type"].as_str() {
        Some("string") => vec![json!("x".repeat(70_000)), json!(format!("ann@{}", "x".repeat(70_000)))],
        Some("integer") => vec![json!(0), json!(-1), json!(u32::MAX), json!(i64::MAX), json!(u64::MAX)],
        Some("array") => extreme_values(&schema["items"]).into_iter().map(|item| json!([item])).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn extreme_field_values_do_not_crash_server() {
    let server = Server::start(Options::default().with_fake_bucket().arg("--search"));
    let api = server.api();
    let (spec, mut checked) = (dereferenced_spec(&api), 0);
    let group = json!({"channel_id": "group1", "channel_type": 2, "subscribers": ["ann", "bob"]});
    let message = json!({
        "channel_id": "group1", "channel_type": 2, "payload": "aGVsbG8=", "client_msg_no": "n1", "is_stream": 1,
    });
    for (path, _, operation) in routes(&spec).into_iter().filter(|(_, method, _)| *method == "post") {
        // Recreate the group, because the previous route may have disbanded it.
        assert_eq!(
            [api.post("/channel", &group).status, api.post("/message/send", &message).status],
            [200; 2],
            "{path}"
        );
        let body = &operation["requestBody"]["content"]["application/json"];
        for (name, schema) in body["schema"]["properties"].as_object().into_iter().flatten() {
            println!("{path} {name}");
            for (value, channel_type) in extreme_values(schema).iter().flat_map(|value| [(value, 1), (value, 2)]) {
                let mut request = body["example"].clone();
                request["channel_type"] = json!(channel_type);
                request[name] = value.clone();
                // Any status is acceptable. `post` panics if there is no response.
                let _ = api.post(&post_path(path), &request);
                checked += 1;
            }
        }
    }
    assert_eq!(api.post("/channel", &group).status, 200);
    assert!(checked > 500, "{checked}");
}

#[test]
fn validation_detects_responses_that_contradict_the_document() {
    let server = Server::start(Options::default());
    let message = json!({"channel_id": "bob", "channel_type": 1, "from_uid": "ann", "payload": "aGVsbG8="});
    let valid = server.api().post("/message/send", &message);
    let errors_after = |change: fn(&mut Value)| {
        let (mut body, mut response) = (valid.json(), valid.clone());
        change(&mut body);
        response.body = body.to_string();
        contradictions("POST", "/message/send", &response).len()
    };
    assert_eq!(errors_after(|_| {}), 0);
    assert_ne!(errors_after(|body| body["data"]["undeclared"] = json!(1)), 0);
    assert_ne!(errors_after(|body| body["data"]["message_id"] = json!("1")), 0);
    assert_ne!(errors_after(|body| drop(body.as_object_mut().unwrap().remove("data"))), 0);
    assert_eq!(contradictions("POST", "/undeclared", &valid), ["the operation is not declared"]);
}
