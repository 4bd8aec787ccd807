//! Tests that the HTTP API returns the status codes, headers and bodies that existing backends expect
//! (docs/spec/http-api.md, section 2).

use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, sys};
use wukong_tests::support::{Api, HttpResponse, Options, Server, TIMEOUT};

const CORS_HEADERS: [(&str, &str); 4] = [
    ("Access-Control-Allow-Origin", "*"),
    ("Access-Control-Allow-Credentials", "true"),
    (
        "Access-Control-Allow-Headers",
        "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, token, accept, origin, \
         Cache-Control, \
         X-Requested-With, appid, noncestr, sign, timestamp",
    ),
    ("Access-Control-Allow-Methods", "POST, OPTIONS, GET, PUT, DELETE, PATCH"),
];

fn assert_cors(response: &HttpResponse) {
    for (name, value) in CORS_HEADERS {
        assert_eq!(response.header(name), Some(value), "{name} of {response:?}");
    }
}

fn assert_json(response: &HttpResponse, status: u16, body: &Value) {
    assert_eq!((response.status, &response.json()), (status, body));
    assert_eq!(response.header("content-type"), Some("application/json; charset=utf-8"));
    assert_cors(response);
}

/// Asserts that the response has status 400 and the standard error body.
fn assert_bad_request(response: &HttpResponse) {
    let body = response.json();
    let message = body["msg"].as_str().unwrap_or_default();
    assert!(!message.is_empty(), "the error message must not be empty: {response:?}");
    assert_json(response, 400, &json!({"msg": message, "status": 400}));
}

#[test]
fn health_probes_and_metrics_respond() {
    let server = Server::start(Options::default());
    let api = server.api();
    assert_json(&api.get("/health"), 200, &json!({"status": "ok"}));
    assert_json(&api.get("/healthz"), 200, &json!({"status": "ok"}));
    assert_json(&api.get("/readyz"), 200, &json!({"ready": true}));
    let metrics = api.get("/metrics");
    assert_eq!(metrics.status, 200);
    assert!(
        metrics.header("content-type").is_some_and(|t| t.starts_with("text/plain")),
        "{:?}",
        metrics.header("content-type")
    );
    let samples = metrics.body.lines().filter(|l| !l.is_empty() && !l.starts_with('#')).inspect(|line| {
        let value = line.rsplit(' ').next().and_then(|v| v.parse::<f64>().ok());
        assert!(value.is_some(), "not a sample: {line}");
    });
    assert!(samples.count() > 10, "{}", metrics.body);
    assert_cors(&metrics);
}

#[test]
fn route_response_has_upstream_format() {
    let server = Server::start(Options::default());
    let api = server.api();
    let expected = json!({"tcp_addr": server.tcp(), "ws_addr": format!("ws://{}", server.ws()), "wss_addr": ""});
    assert_json(&api.get("/route"), 200, &expected);
    assert_json(&api.get("/route?uid=u1&intranet=0"), 200, &expected);
    let intranet = api.get("/route?intranet=1").json();
    assert_eq!((&intranet["ws_addr"], &intranet["wss_addr"]), (&json!(""), &json!("")));
    assert!(intranet["tcp_addr"].is_string());
    assert_bad_request(&api.get("/route?node_id=4711"));
}

#[test]
fn unknown_routes_preflight_and_redirects_match_upstream() {
    let server = Server::start(Options::default());
    let api = server.api();
    for (method, path) in
        [("GET", "/nothing"), ("GET", "/user/token"), ("POST", "/route"), ("DELETE", "/health"), ("POST", "/")]
    {
        let response = api.request(method, path, &[], "");
        assert_eq!((response.status, response.body.as_str()), (404, "404 page not found"), "{method} {path}");
        assert!(response.header("content-type").is_some_and(|t| t.starts_with("text/plain")));
        assert_cors(&response);
    }
    for path in ["/user/token", "/nothing", "/"] {
        let response = api.request("OPTIONS", path, &[("Origin", "http://localhost:3000")], "");
        assert_eq!((response.status, response.body.as_str()), (204, ""));
        assert_cors(&response);
    }
    let response = api.get("/route/?uid=u1");
    assert_eq!((response.status, response.header("location")), (301, Some("/route?uid=u1")));
    let response = api.request("POST", "/user/token/", &[], "{}");
    assert_eq!((response.status, response.header("location")), (307, Some("/user/token")));
}

#[test]
fn invalid_input_returns_400_with_message() {
    let server = Server::start(Options::default());
    let api = server.api();
    let token = json!({"uid": "u1", "token": "t", "device_flag": 1, "device_level": 0});
    assert_json(&api.post("/user/token", &token), 200, &json!({"status": 200}));
    let post_with_field = |name: &str, value: Value| {
        let mut body = token.clone();
        body[name] = value;
        api.post("/user/token", &body)
    };
    for uid in ["", " ", "a@b", "a#b", "a&b", "____system"] {
        assert_bad_request(&post_with_field("uid", json!(uid)));
    }
    assert_bad_request(&post_with_field("token", json!("")));
    for flag in [json!(300), json!(-1), json!(1.5), json!("1"), json!(true)] {
        assert_bad_request(&post_with_field("device_flag", flag));
    }
    assert_json(&post_with_field("device_flag", Value::Null), 200, &json!({"status": 200}));
    assert_json(&post_with_field("extra", json!([1])), 200, &json!({"status": 200}));
    let upper_case = json!({"UID": "u1", "Token": "t"});
    assert_json(&api.post("/user/token", &upper_case), 200, &json!({"status": 200}));
    for path in ["/user/token", "/channel/messagesync", "/conversation/sync"] {
        for body in ["", "{", "[]", "\"x\"", "{\"uid\":}"] {
            assert_bad_request(&api.request("POST", path, &[], body));
        }
        // The server ignores the request's content type.
        let response = api.request("POST", path, &[("Content-Type", "text/plain")], "{}");
        assert_bad_request(&response);
    }
    let sync = |body: Value| api.post("/channel/messagesync", &body);
    assert_bad_request(&sync(json!({"login_uid": "", "channel_id": "u2", "channel_type": 1})));
    assert_bad_request(&sync(json!({"login_uid": "u1", "channel_id": "", "channel_type": 1})));
    assert_bad_request(&sync(json!({"login_uid": "u1", "channel_id": "u2", "channel_type": 256})));
    assert_bad_request(&sync(json!({"login_uid": "u1", "channel_id": "u2", "channel_type": 1, "limit": "9"})));
    assert_bad_request(&api.post("/conversation/sync", &json!({"uid": "", "msg_count": 1})));
}

#[test]
fn manager_token_protects_all_routes_except_probes() {
    let server = Server::start(Options::default().env("WK_MANAGERTOKEN", "secret"));
    let api = server.api();
    let body = r#"{"uid":"u1","token":"t"}"#;
    for headers in [&[][..], &[("token", "wrong")], &[("token", "")], &[("token", "secret2")]] {
        for (method, path) in
            [("POST", "/user/token"), ("GET", "/route"), ("GET", "/nothing"), ("POST", "/channel/messagesync")]
        {
            let response = api.request(method, path, headers, body);
            let message = response.json()["msg"].to_string();
            assert!(
                response.status == 401 && message.contains("token") && message.contains("managerToken"),
                "{response:?}"
            );
            assert_cors(&response);
        }
    }
    let response = api.request("POST", "/user/token", &[("Token", "secret")], body);
    assert_json(&response, 200, &json!({"status": 200}));
    for path in ["/health", "/healthz", "/readyz"] {
        assert_eq!(api.get(path).status, 200, "{path}");
    }
    assert_eq!(api.request("OPTIONS", "/user/token", &[], "").status, 204, "a preflight request must not need a token");
}

/// Sends `texts` from one user to another, and returns the message id and seq of each SENDACK.
fn send_texts(server: &Server, from: &str, to: &str, texts: &[&str]) -> Vec<(i64, u64)> {
    let mut client = Connection::connect(&server.tcp(), &Login::new(from)).expect("login failed");
    let mut send_one = |text: &&str| {
        client.send(to, 1, &sys::new_msg_no(), text.as_bytes()).expect("send failed");
        match client.recv(TIMEOUT) {
            Ok(Some(Event::SendAck(ack))) if ack.reason.0 == 1 => (ack.message_id, ack.message_seq),
            other => panic!("expected a successful SENDACK, got {other:?}"),
        }
    };
    texts.iter().map(&mut send_one).collect()
}

/// Calls `/channel/messagesync` with the `extra` fields. Returns the seqs, the `more` flag and the whole response.
fn sync_messages(api: &Api, extra: Value) -> (Vec<u64>, i64, Value) {
    let mut body = json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1});
    body.as_object_mut().expect("expected an object").extend(extra.as_object().expect("expected an object").clone());
    let page = api.post("/channel/messagesync", &body).json();
    let list = page["messages"]
        .as_array()
        .expect("expected an array")
        .iter()
        .map(|m| m["message_seq"].as_u64().expect("missing message_seq"));
    (list.collect(), page["more"].as_i64().expect("`more` must be an integer"), page.clone())
}

#[test]
fn messagesync_returns_same_ranges_as_upstream() {
    let server = Server::start(Options::default());
    let api = server.api();
    assert_eq!(sync_messages(&api, json!({})).0, [0; 0]);
    let texts: Vec<String> = (1..=10).map(|n| format!(r#"{{"type":1,"content":"{n}"}}"#)).collect();
    let acks = send_texts(&server, "ann", "bob", &texts.iter().map(String::as_str).collect::<Vec<_>>());
    let window = |start: u64, end: u64, limit: i64, mode: u8| {
        let (list, more, page) = sync_messages(
            &api,
            json!({"start_message_seq": start, "end_message_seq": end, "limit": limit, "pull_mode": mode}),
        );
        assert_eq!(
            (&page["start_message_seq"], &page["end_message_seq"]),
            (&json!(start), &json!(end)),
            "the response must echo the range"
        );
        (list, more)
    };
    assert_eq!(window(0, 0, 3, 0), (vec![8, 9, 10], 1));
    assert_eq!(window(0, 0, 3, 1), (vec![8, 9, 10], 1));
    assert_eq!(window(0, 0, 100, 0), ((1..=10).collect(), 0));
    assert_eq!(window(4, 0, 3, 1), (vec![4, 5, 6], 1));
    assert_eq!(window(4, 7, 100, 1), (vec![4, 5, 6], 0));
    assert_eq!(window(4, 7, 3, 1), (vec![4, 5, 6], 0), "`more` must be 0 if the page ends exactly at the bound");
    assert_eq!(window(6, 0, 3, 0), (vec![4, 5, 6], 1));
    assert_eq!(window(6, 3, 100, 0), (vec![4, 5, 6], 0));
    assert_eq!(window(6, 8, 100, 0), (vec![], 0));
    assert_eq!(window(4000, 0, 2, 0), (vec![9, 10], 1), "a start above the newest seq must return the newest messages");

    let page = sync_messages(&api, json!({"limit": 1})).2;
    let message = &page["messages"][0];
    let (id, seq) = acks[9];
    assert_eq!((&message["message_id"], &message["message_idstr"]), (&json!(id), &json!(id.to_string())));
    assert_eq!((&message["message_seq"], &message["from_uid"]), (&json!(seq), &json!("ann")));
    assert_eq!(
        (&message["channel_id"], &message["channel_type"]),
        (&json!("bob"), &json!(1)),
        "channel_id must be the recipient's uid"
    );
    assert_eq!(message["payload"], json!("eyJ0eXBlIjoxLCJjb250ZW50IjoiMTAifQ=="));
    assert_eq!(message["header"], json!({"no_persist": 0, "red_dot": 1, "sync_once": 0}));
    assert_eq!((&message["setting"], &message["expire"]), (&json!(0), &json!(0)));
    assert!(message["timestamp"].as_i64().is_some_and(|t| t > 1_700_000_000 && t < 1 << 31));
}

#[test]
fn conversation_sync_counts_unread_messages() {
    let server = Server::start(Options::default());
    let api = server.api();
    let sync = |body: Value| api.post("/conversation/sync", &body).json();
    assert_eq!(sync(json!({"uid": "bob", "msg_count": 5})), json!([]));
    send_texts(&server, "ann", "bob", &["{}", "{}", "{}"]);
    send_texts(&server, "cid", "bob", &["{}"]);
    assert_eq!(sync(json!({"uid": "bob"})), json!([]), "without msg_count, the list must be empty");
    let list = sync(json!({"uid": "bob", "msg_count": 2}));
    let rows: Vec<(&str, i64, i64)> = list
        .as_array()
        .expect("expected an array")
        .iter()
        .map(|r| {
            (
                r["channel_id"].as_str().unwrap_or("?"),
                r["unread"].as_i64().unwrap_or(-1),
                r["last_msg_seq"].as_i64().unwrap_or(-1),
            )
        })
        .collect();
    assert_eq!(rows, [("cid", 1, 1), ("ann", 3, 3)], "conversations must be newest first");
    let recents: Vec<&Value> =
        list[1]["recents"].as_array().expect("expected an array").iter().map(|m| &m["message_seq"]).collect();
    assert_eq!(recents, [&json!(3), &json!(2)], "recent messages must be newest first");
    assert!(
        list[0]["version"].as_i64().is_some_and(|v| v > 1_700_000_000_000_000_000),
        "the version must be in nanoseconds"
    );
    assert_eq!((&list[1]["readed_to_msg_seq"], &list[1]["offset_msg_seq"]), (&json!(0), &json!(0)));
    // The sender has no unread messages, because the newest message is their own.
    let sender_list = sync(json!({"uid": "ann", "msg_count": 1}));
    assert_eq!((&sender_list[0]["channel_id"], &sender_list[0]["unread"]), (&json!("bob"), &json!(0)));
    let changed =
        sync(json!({"uid": "bob", "msg_count": 5, "version": list[0]["version"], "last_msg_seqs": "ann:1:2|cid:1:1"}));
    let changed: Vec<&Value> =
        changed.as_array().expect("expected an array").iter().map(|r| &r["channel_id"]).collect();
    assert_eq!(changed, [&json!("ann")], "only conversations with new messages must be returned");
}
