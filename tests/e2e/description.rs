//! The OpenAPI description against the real server: each example is served, each answer has the members that are named, and whoever leaves out
//! what is needed is told so.

use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::{Answer, Api, Options, Server};

/// Path, method and description of each route.
fn routes(told: &Value) -> Vec<(&str, &str, &Value)> {
    let all = told["paths"].as_object().expect("paths");
    let methods =
        all.iter().flat_map(|(path, methods)| methods.as_object().expect("methods").iter().map(move |m| (path, m)));
    methods.map(|(path, (method, what))| (path.as_str(), method.as_str(), what)).collect()
}

/// The example of a GET, without the parameter `left_out`.
fn query(path: &str, parameters: &[Value], left_out: &str) -> String {
    let given = parameters.iter().filter(|p| p["example"] != Value::Null && p["name"] != left_out);
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let pairs: Vec<String> = given.map(|p| format!("{}={}", text(&p["name"]), text(&p["example"]))).collect();
    format!("{}?{}", path.replace("{path}", "x"), pairs.join("&"))
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The answer has the shape of the schema: its kind, its members, and those of its elements.
fn fits(at: &str, schema: &Value, value: &Value) {
    let kind = match value {
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Number(_) => "integer",
        Value::Bool(_) => "boolean",
        Value::Null => "null",
    };
    assert!(schema["type"].as_str().is_none_or(|wanted| wanted == kind), "{at}: {value} is no {}", schema["type"]);
    for name in names(&schema["required"]) {
        assert!(value.get(name).is_some(), "{at}: {name} is not in {value}");
    }
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        if let Some(value) = value.get(name) {
            fits(&format!("{at} {name}"), schema, value);
        }
    }
    for element in value.as_array().into_iter().flatten() {
        fits(at, &schema["items"], element);
    }
}

fn refused(answer: &Answer, name: &str, path: &str) {
    assert_eq!(answer.status, 400, "{path} without {name}: {answer:?}");
    assert!(
        answer.json()["msg"].as_str().is_some_and(|msg| msg.contains(name) || msg.contains("channel")),
        "{path}: {answer:?}"
    );
}

fn get(api: &Api, path: &str, what: &Value) -> Answer {
    let none = Vec::new();
    let parameters = what["parameters"].as_array().unwrap_or(&none);
    for parameter in parameters.iter().filter(|p| p["in"] == "query") {
        let name = parameter["name"].as_str().expect("a name");
        let without = api.get(&query(path, parameters, name));
        if parameter["required"] == true {
            refused(&without, name, path);
        } else {
            assert_eq!(without.status, 200, "{path} without {name}: {without:?}");
        }
    }
    api.get(&query(path, parameters, ""))
}

fn post(api: &Api, path: &str, what: &Value) -> Answer {
    let body = &what["requestBody"]["content"]["application/json"];
    let needed = names(&body["schema"]["required"]);
    for name in &needed {
        assert!(body["example"].get(name).is_some(), "{path}: the example lacks {name}");
    }
    for name in body["example"].as_object().into_iter().flat_map(|example| example.keys()) {
        let mut less = body["example"].clone();
        less.as_object_mut().expect("an object").remove(name);
        let without = api.post(&path.replace("{plugin}", "x"), &less);
        if needed.contains(&name.as_str()) {
            refused(&without, name, path);
        } else if what["responses"].get("200").is_some() {
            // "Needed without" or "with" another member.
            let told = body["schema"]["properties"][name]["description"].as_str().unwrap_or("");
            let right = if told.contains("Needed with") { 400 } else { 200 };
            assert_eq!(without.status, right, "{path} without {name}: {without:?}");
        }
    }
    api.post(&path.replace("{plugin}", "x"), &body["example"])
}

#[test]
fn the_server_does_what_the_description_says() {
    let server = Server::start(Options::default().arg("--search"));
    let api = server.api();
    let told = api.get("/openapi.json").json();
    let _ann = Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    // What the examples are about.
    let group = json!({"channel_id": "group1", "channel_type": 2, "subscribers": ["ann", "bob"]});
    assert_eq!(api.post("/channel", &group).status, 200);
    let message = json!({"channel_id": "group1", "channel_type": 2, "from_uid": "ann", "payload": "aGVsbG8=", "client_msg_no": "n1", "is_stream": 1});
    assert_eq!(api.post("/message/send", &message).status, 200);
    let mut tried = 0;
    for (path, method, what) in routes(&told) {
        let answer = if method == "get" { get(&api, path, what) } else { post(&api, path, what) };
        let Some(right) = what["responses"].get("200") else { continue };
        assert_eq!(answer.status, 200, "{method} {path}: {answer:?}");
        let (kind, content) = right["content"].as_object().and_then(|all| all.iter().next()).expect("a kind");
        assert!(answer.header("content-type").is_some_and(|is| is.starts_with(kind.as_str())), "{path}: {answer:?}");
        if kind == "application/json" {
            fits(path, &content["schema"], &answer.json());
        }
        tried += 1;
    }
    assert!(tried > 55, "{tried}");
}

#[test]
fn pages_lead_to_the_whole_list() {
    let server = Server::start(Options::default());
    let api = server.api();
    let uids: Vec<String> = (0..25).map(|n| format!("u{n:02}")).collect();
    for group in ["g1", "g2", "g3"] {
        let made = json!({"channel_id": group, "channel_type": 2, "subscribers": uids, "send_ban": 1});
        assert_eq!(api.post("/channel", &made).status, 200);
    }
    let all = |path: &str, name: &str| {
        let (mut found, mut next) = (Vec::new(), String::new());
        loop {
            let page = api.get(&format!("{path}&after={next}")).json();
            found.extend(
                page["items"]
                    .as_array()
                    .expect("items")
                    .iter()
                    .map(|item| item[name].as_str().expect("a text").to_owned()),
            );
            next = page["next"].as_str().expect("a text").to_owned();
            if next.is_empty() {
                return found;
            }
        }
    };
    assert_eq!(all("/channel/subscribers?channel_id=g1&channel_type=2&limit=10", "uid"), uids);
    assert_eq!(all("/channel/blacklist?channel_id=g1&channel_type=2", "uid"), [""; 0]);
    assert_eq!(all("/user/channels?uid=u07&limit=2", "channel_id"), ["g1", "g2", "g3"]);
    let info = api.get("/channel/info?channel_id=g1&channel_type=2").json();
    assert_eq!(
        (&info["exists"], &info["send_ban"], &info["subscriber_count"]),
        (&json!(1), &json!(1), &json!(25)),
        "{info}"
    );
    let none = api.get("/channel/info?channel_id=nobody&channel_type=2").json();
    assert_eq!((&none["exists"], &none["subscriber_count"]), (&json!(0), &json!(0)), "{none}");
}

/// Values of this schema that no key or counter can hold.
fn extremes(schema: &Value) -> Vec<Value> {
    match schema["type"].as_str() {
        Some("string") => vec![json!("x".repeat(70_000)), json!(format!("ann@{}", "x".repeat(70_000)))],
        Some("integer") => vec![json!(0), json!(-1), json!(u32::MAX), json!(i64::MAX), json!(u64::MAX)],
        Some("array") => extremes(&schema["items"]).into_iter().map(|item| json!([item])).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn no_member_of_a_body_is_large_enough_to_end_the_server() {
    let server = Server::start(Options::default().arg("--search"));
    let api = server.api();
    let (told, mut tried) = (api.get("/openapi.json").json(), 0);
    let group = json!({"channel_id": "group1", "channel_type": 2, "subscribers": ["ann", "bob"]});
    let message = json!({"channel_id": "group1", "channel_type": 2, "payload": "aGVsbG8=", "client_msg_no": "n1", "is_stream": 1});
    for (path, _, what) in routes(&told).into_iter().filter(|(_, method, _)| *method == "post") {
        // The route before may have disbanded it.
        assert_eq!(
            [api.post("/channel", &group).status, api.post("/message/send", &message).status],
            [200; 2],
            "{path}"
        );
        let body = &what["requestBody"]["content"]["application/json"];
        for (name, schema) in body["schema"]["properties"].as_object().into_iter().flatten() {
            println!("{path} {name}");
            for (value, channel_type) in extremes(schema).iter().flat_map(|value| [(value, 1), (value, 2)]) {
                let mut request = body["example"].clone();
                request["channel_type"] = json!(channel_type);
                request[name] = value.clone();
                // Any answer will do; without one this panics.
                let _ = api.post(&path.replace("{plugin}", "x"), &request);
                tried += 1;
            }
        }
    }
    assert_eq!(api.post("/channel", &group).status, 200);
    assert!(tried > 500, "{tried}");
}
