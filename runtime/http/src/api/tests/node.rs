//! Tests for the routes about a node and its connections: `/connz`, `/conn/*`, `/varz` and `/route/batch`.

use super::{FakeShardApi, Settings, TestServer, server, server_with_settings};
use axum::http::StatusCode;
use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::Duration;
use wukong_api::api::{ApiRequest, ApiResponse, CloseConn};
use wukong_api::ids::ShardAddr;
use wukong_api::ids::{ConnId, ConnRef};
use wukong_api::state_machine::{ActivitySummary, MetricsSnapshot};
use wukong_api::status::{ConnStats, Traffic};
use wukong_api::time::Instant;
use wukong_net::inbox::{ConnInfo, ConnPage, ShardMetrics};
use wukong_proto::Text;

fn conn_info(n: u64, uid: &str) -> ConnInfo {
    let traffic = Traffic {
        in_packets: 10 + n,
        in_packet_bytes: 20 + n,
        in_msgs: 100 - n,
        in_msg_bytes: 40,
        out_packets: 50,
        out_packet_bytes: 60,
        out_msgs: 70,
        out_msg_bytes: 80,
    };
    ConnInfo {
        id: ConnId(n),
        peer: "10.1.2.3:4567".parse().unwrap(),
        uptime: Duration::from_secs(90_061),
        idle: Duration::from_secs(n),
        stats: ConnStats {
            uid: Text::from(uid),
            device_id: Text::from("dev"),
            device_flag: 1,
            version: 4,
            opened: Instant(0),
            last_active: Instant(0),
            pending_bytes: 9,
            traffic,
        },
    }
}

fn server_with_conns() -> TestServer {
    let state_machine = MetricsSnapshot {
        summary: ActivitySummary { sends: 5, recvs: 6, connections: 3, users_online: 2, ..Default::default() },
        ..MetricsSnapshot::default()
    };
    let gauges = wukong_net::stats::ReactorGauges { sockets: 4, ..Default::default() };
    let shards = FakeShardApi {
        response: ApiResponse::Done,
        requests: Mutex::default(),
        not_ready_reason: None,
        metrics: ShardMetrics { state_machine, gauges, ..ShardMetrics::default() },
        connections: ConnPage {
            rows: vec![conn_info(3, "ann"), conn_info(1, "bob"), conn_info(2, "anton")],
            next: None,
        },
    };
    server_with_settings(shards, None, Settings { manager_uid: "boss".into(), ..Settings::default() })
}

fn uids(response: &Value) -> Vec<&str> {
    response["connections"].as_array().unwrap().iter().map(|c| c["uid"].as_str().unwrap()).collect()
}

#[test]
fn connz_lists_sorts_and_filters_connections() {
    let server = server_with_conns();
    let all = server.get("/connz").json();
    assert_eq!((&all["total"], &all["offset"], &all["limit"]), (&json!(4), &json!(0), &json!(20)));
    assert_eq!(uids(&all), ["bob", "anton", "ann"], "the default order is by id");
    let mut first = all["connections"][0].clone();
    let last_activity = first.as_object_mut().unwrap().remove("last_activity").unwrap();
    assert!(last_activity.as_str().is_some_and(|t| t.ends_with('Z') && t.len() == 24), "{last_activity}");
    // The low four bits of a public connection ID hold the shard, so `ConnId(1)` on shard 0 has the ID 16.
    assert_eq!(
        first,
        json!({
            "id": 16, "id_str": "16", "uid": "bob", "ip": "10.1.2.3", "port": 4567,
            "uptime": "1d1h1m1s", "idle": "1s", "pending_bytes": 9,
            "in_msgs": 99, "out_msgs": 70, "in_msg_bytes": 40, "out_msg_bytes": 80, "in_packets": 11, "out_packets": 50,
            "in_packet_bytes": 21, "out_packet_bytes": 60, "device": "WEB", "device_id": "dev", "version": 4,
            "proxy_type_format": "", "leader_id": 1001, "node_id": 1001,
        })
    );
    for (query, expected) in [
        ("sort=idDesc", &["ann", "anton", "bob"][..]),
        ("sort=inMsg", &["ann", "anton", "bob"]),
        ("sort=inMsgDesc&limit=1", &["bob"]),
        ("sort=idle&offset=1&limit=1", &["anton"]),
        ("sort=nonsense&uid=an", &["anton", "ann"]),
        ("uid=unknown", &[]),
        ("offset=9", &[]),
        ("node_id=1001&limit=1", &["bob"]),
    ] {
        assert_eq!(uids(&server.get(&format!("/connz?{query}")).json()), expected, "{query}");
    }
    for query in ["node_id=7", "limit=100001"] {
        assert_eq!(server.get(&format!("/connz?{query}")).code, StatusCode::BAD_REQUEST, "{query}");
    }
}

#[test]
fn connection_is_closed_only_if_uid_matches() {
    let server = server_with_conns();
    for (path, kick) in [("/conn/kick", true), ("/conn/remove", false)] {
        let request = server.post_ok(path, r#"{"uid":"bob","conn_id":16,"node_id":1001}"#);
        assert_eq!(
            request,
            ApiRequest::CloseConn(CloseConn { conn: ConnRef { shard: ShardAddr(0), id: ConnId(1) }, kick })
        );
        for no_match in [r#"{"uid":"bob","conn_id":32}"#, r#"{"uid":"bo","conn_id":16}"#, r#"{"conn_id":16}"#] {
            assert_eq!(server.post(path, no_match).json(), json!({"status": 200}));
        }
        assert!(server.shards.requests.lock().unwrap().is_empty());
        server.assert_rejected(path, r#"{"uid":"bob"}"#);
        server.assert_rejected(path, r#"{"uid":"bob","conn_id":16,"op_node_id":7}"#);
    }
}

#[test]
fn varz_reports_node_stats() {
    let server = server_with_conns();
    let response = server.get("/varz").json();
    for (name, value) in [
        ("server_id", json!("1001")),
        ("server_name", json!("WuKongIM")),
        ("connections", json!(3)),
        ("user_handler_count", json!(2)),
        ("in_msgs", json!(5)),
        ("out_msgs", json!(6)),
        ("manager_token_on", json!(0)),
        ("manager_uid", json!("boss")),
        ("tcp_addr", json!("im.example:5100")),
    ] {
        assert_eq!(response[name], value, "{name}");
    }
    for name in ["mem", "goroutine", "in_bytes", "out_bytes", "slow_clients", "retry_queue", "conversation_cache_count"]
    {
        assert!(response[name].is_u64(), "{name}: {response}");
    }
    assert!(response["cpu"].is_f64() && response["uptime"].is_string() && response["version"].is_string());
    assert_eq!(response.get("conns"), None);
    let conns = server.get("/varz?show=conn&conn_limit=2").json()["conns"].take();
    assert_eq!(conns.as_array().map(Vec::len), Some(2));
    assert_eq!(server.get("/varz?node_id=5").code, StatusCode::BAD_REQUEST);
    let settings = json!({"logger": {"trace_on": 0, "loki_on": 0}, "prometheus_on": 0, "stress_on": 0, "data_id": ""});
    assert_eq!(server.get("/varz/setting").json(), settings);
}

#[test]
fn route_batch_returns_addresses_with_uids() {
    let server = server(ApiResponse::Done);
    let response = server.post("/route/batch", r#"["a","b"]"#).json();
    let external =
        json!({"tcp_addr": "im.example:5100", "ws_addr": "ws://im.example:5200", "wss_addr": "", "uids": ["a", "b"]});
    assert_eq!(response, json!([external]));
    let intranet = json!([{"tcp_addr": "10.0.0.1:5100", "ws_addr": "", "wss_addr": "", "uids": []}]);
    assert_eq!(server.post("/route/batch?intranet=1", "[]").json(), intranet);
    server.assert_rejected("/route/batch", "{}");
}

#[test]
fn unresponsive_shard_fails_connection_routes() {
    let connections = ConnPage { rows: vec![conn_info(1, "bob")], next: Some(1) };
    let shards = FakeShardApi { connections, ..super::fake_shards(ApiResponse::Done) };
    let server = server_with_settings(shards, None, Settings::default());
    let body = r#"{"uid":"ann","conn_id":"48"}"#;
    for response in [server.get("/connz"), server.post("/conn/kick", body), server.post("/conn/remove", body)] {
        assert!(response.code == StatusCode::BAD_REQUEST && response.body.contains("shard 0"), "{}", response.body);
    }
}
