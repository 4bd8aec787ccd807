//! Tests for the `/bench/v1` routes, which load generators use.

use super::super::BenchSettings;
use super::{FakeShardApi, Settings, TestServer, server, server_with_settings, texts};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use serde_json::{Value, json};
use std::sync::Mutex;
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetChannel, SetToken};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

/// Creates a server with the bench routes enabled, whose shard always returns `response`. `token` is the bench token.
fn bench_server(response: ApiResponse, token: Option<&str>, manager_token: Option<&str>) -> TestServer {
    let shards = FakeShardApi {
        response,
        requests: Mutex::default(),
        not_ready_reason: None,
        metrics: Default::default(),
        connections: Default::default(),
    };
    let bench = BenchSettings { token: token.map(str::to_owned) };
    server_with_settings(shards, manager_token, Settings { bench: Some(bench), ..Settings::default() })
}

#[test]
fn bench_routes_are_opt_in_and_require_bench_token() {
    assert_eq!(server(ApiResponse::Done).get("/bench/v1/capabilities").code, StatusCode::NOT_FOUND);
    assert_eq!(bench_server(ApiResponse::Done, None, None).get("/bench/v1/capabilities").code, StatusCode::OK);
    let server = bench_server(ApiResponse::Done, Some("tok"), Some("secret"));
    let get_with_header = |name: &str, value: &str| {
        server.send(Request::get("/bench/v1/snapshot").header(name, value).body(Body::empty()).unwrap())
    };
    assert_eq!(get_with_header("authorization", "Bearer tok").code, StatusCode::OK);
    for (name, value) in [
        ("authorization", "Bearer to"),
        ("authorization", "tok"),
        ("authorization", "Bearer tokk"),
        ("token", "secret"),
    ] {
        let response = get_with_header(name, value);
        assert_eq!(response.code, StatusCode::UNAUTHORIZED);
        assert!(response.json()["error"].is_string());
    }
    // Without a bench token, the routes require the manager token.
    let server = bench_server(ApiResponse::Done, None, Some("secret"));
    assert_eq!(server.get("/bench/v1/snapshot").code, StatusCode::UNAUTHORIZED);
}

#[test]
fn bench_routes_report_capabilities_target_and_snapshot() {
    let server = bench_server(ApiResponse::Done, None, None);
    let response = server.get("/bench/v1/capabilities").json();
    assert_eq!((&response["enabled"], &response["version"]), (&json!(true), &json!("bench/v1")));
    for name in ["users_tokens_batch", "channels_batch", "channel_subscribers_batch", "snapshot"] {
        assert_eq!(response["supports"][name], json!(true), "{name}");
    }
    assert!(response["supports"]["channel_types"].as_array().unwrap().contains(&json!("group")));
    assert_eq!(response["limits"], json!({"max_batch_size": 10_000, "max_payload_bytes": 33_554_432}));
    let target = server.get("/bench/v1/capacity-target").json();
    let gateway = json!({"tcp_addr": "im.example:5100", "ws_addr": "ws://im.example:5200", "wss_addr": ""});
    assert_eq!(target, json!({"version": "bench/v1", "gateway": gateway}));
    assert!(server.get("/bench/v1/snapshot").json()["counts"]["reactor_turns"].is_u64());
}

fn batch(name: &str, items: Value) -> String {
    json!({"run_id": "r", "batch_id": "b", "upsert": true, name: items}).to_string()
}

#[test]
fn batch_sends_one_request_per_item() {
    let server = bench_server(ApiResponse::Done, None, None);
    let accepted = json!({"run_id": "r", "batch_id": "b", "accepted": 2});
    let users = json!([{"uid": "u1", "token": "t", "device_flag": 1}, {"uid": "u2", "token": "t", "device_level": 1}]);
    for name in ["users", "items"] {
        assert_eq!(server.post("/bench/v1/users/tokens", batch(name, users.clone())).json(), accepted);
        let expected = ApiRequest::SetToken(SetToken {
            uid: Text::from("u2"),
            token: Text::from("t"),
            device_flag: 0,
            device_level: 1,
        });
        assert_eq!(server.pop_request(), expected);
        assert!(matches!(server.pop_request(), ApiRequest::SetToken(SetToken { uid, .. }) if uid == "u1"));
    }
    let channels =
        json!([{"channel_id": "g1", "channel_type": 2}, {"channel_id": "g2", "channel_type": 2, "large": true}]);
    assert_eq!(server.post("/bench/v1/channels", batch("channels", channels)).json(), accepted);
    let channel = ChannelKey { id: Text::from("g2"), kind: 2 };
    let flags = ChannelFlags { large: true, keep_send_ban: true, ..ChannelFlags::default() };
    assert_eq!(server.pop_request(), ApiRequest::SetChannel(SetChannel { channel: channel.clone(), flags }));
    server.pop_request();
    let items = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": ["a", "b"]}]);
    let expected = json!({"run_id": "r", "batch_id": "b", "accepted": 1, "accepted_subscribers": 2});
    for (path, change) in
        [("", ListChange::Add(texts(&["a", "b"]))), ("/remove", ListChange::Remove(texts(&["a", "b"])))]
    {
        let response = server.post(&format!("/bench/v1/channels/subscribers{path}"), batch("items", items.clone()));
        assert_eq!(response.json(), expected);
        assert_eq!(
            server.pop_request(),
            ApiRequest::ChangeList(ChangeList { channel: channel.clone(), list: ListKind::Members, change })
        );
    }
    let no_subscribers = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": []}]);
    assert_eq!(server.post("/bench/v1/channels/subscribers", batch("items", no_subscribers)).code, StatusCode::OK);
    let reset = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": ["a"], "reset": true}]);
    server.assert_rejected("/bench/v1/channels/subscribers", &batch("items", reset));
    server.assert_rejected("/bench/v1/users/tokens", r#"{"batch_id":"b","users":[{"uid":"u","token":"t"}]}"#);
    server.assert_rejected("/bench/v1/users/tokens", r#"{"run_id":"r","users":[{"uid":"u","token":"t"}]}"#);
    server.assert_rejected("/bench/v1/users/tokens", &batch("users", json!([{"uid": "u"}])));
    server.assert_rejected("/bench/v1/users/tokens", &batch("users", json!(vec![json!({}); 10_001])));
}

#[test]
fn first_failure_aborts_batch() {
    // The route runs at most 256 calls at a time, so it sees the first failure before it has started all 600.
    let server = bench_server(ApiResponse::Refused(Refusal::Busy), None, None);
    let users = json!(vec![json!({"uid": "u", "token": "t"}); 600]);
    let response = server.post("/bench/v1/users/tokens", batch("users", users));
    assert_eq!((response.code, response.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
    assert!(server.shards.requests.lock().unwrap().len() < 600, "no calls should start after the first failure");
}
