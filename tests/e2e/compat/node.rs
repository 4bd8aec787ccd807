//! Tests for the conventions that apply to all routes (http-api 2), for closing connections (http-api 9), for server
//! address discovery (http-api 10), for health probes and statistics (http-api 11), and for the load generator API
//! (http-api 18.4).
//!
//! With `WUKONGIM_TEST_NODES=3+kill`, one cluster node (`w.server.victim`) is killed repeatedly, and a test fails if
//! that node was never killed. `suspend_kills` pauses the kills, and `kill` kills the node and ends the pause. In the
//! other test modes, both calls do nothing.

use super::world::{World, assert_failed};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use wukong_proto::Flags;
use wukong_tests::support::{Options, TIMEOUT, wait_for};

/// Sends a GET request to a statistics route. Statistics are per node, so in a cluster the request names the node that
/// the clients connect to. `path` must already have a query string.
fn get_node_stats(w: &World, path: &str) -> Value {
    if w.server.is_cluster() { w.get(&format!("{path}&node_id={}", w.server.node_id())) } else { w.get(path) }
}

#[test]
fn responses_have_cors_headers_and_preflight_succeeds() {
    let w = World::start();
    for response in [w.api.get("/health"), w.api.get("/nope"), w.api.request("POST", "/message/send", &[], "{")] {
        assert_eq!(response.header("Access-Control-Allow-Origin"), Some("*"), "{response:?}");
        assert!(response.header("Access-Control-Allow-Methods").is_some_and(|m| m.contains("POST")));
    }
    for path in ["/message/send", "/nope"] {
        let response = w.api.request("OPTIONS", path, &[], "");
        assert_eq!((response.status, response.body.as_str()), (204, ""));
        assert_eq!(response.header("Access-Control-Allow-Credentials"), Some("true"));
    }
}

#[test]
fn unknown_route_returns_plain_text_404() {
    let w = World::start();
    for (method, path) in [
        ("GET", "/message/send"),
        ("POST", "/health"),
        ("GET", "/nope"),
        ("PUT", "/channel"),
        ("GET", "/bench/v1/snapshot"),
    ] {
        let response = w.api.request(method, path, &[], "");
        assert_eq!((response.status, response.body.as_str()), (404, "404 page not found"), "{method} {path}");
        assert_eq!(response.header("content-type"), Some("text/plain"));
    }
    // A path with a trailing slash is redirected to the path without it.
    assert_eq!(w.api.get("/user/systemuids/").header("location"), Some("/user/systemuids"));
    assert_eq!(w.api.request("POST", "/message/send/", &[], "{}").status, 307);
}

#[test]
fn json_fields_are_case_insensitive_and_strictly_typed() {
    let w = World::start();
    w.post_ok(
        "/channel",
        json!({"Channel_ID": "g", "CHANNEL_TYPE": 2, "Subscribers": ["ann"], "unknown": {"x": [1]}, "ban": null}),
    );
    assert_eq!(w.sendack_reason("ann", "g", 2), 1);
    for invalid in [json!("2"), json!(2.5), json!(true), json!(-1), json!(256)] {
        w.post_err("/channel", json!({"channel_id": "g", "channel_type": invalid}));
    }
    let response =
        w.api.request("POST", "/channel", &[("Content-Type", "text/html")], r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/json; charset=utf-8")));
    // A payload may also be an array of byte values.
    let sent =
        w.post("/message/send", json!({"from_uid": "a", "channel_id": "b", "channel_type": 1, "payload": [104, 105]}));
    assert_eq!(sent["data"]["reason"], json!(1));
    let page = w.post("/channel/messagesync", json!({"login_uid": "b", "channel_id": "a", "channel_type": 1}));
    assert_eq!(page["messages"][0]["payload"], json!("aGk="));
}

#[test]
fn manager_token_is_required_except_for_probes_and_preflight() {
    let w = World::start_with(Options::default().env("WK_MANAGERTOKEN", "secret"));
    for (method, path) in
        [("POST", "/message/send"), ("GET", "/route"), ("GET", "/metrics"), ("GET", "/connz"), ("GET", "/nope")]
    {
        let response = w.api.request(method, path, &[("token", "wrong")], "{}");
        let message = response.json()["msg"].to_string();
        assert!(
            response.status == 401 && message.contains("token") && message.contains("managerToken"),
            "{response:?}"
        );
    }
    // Keep all nodes alive, because `/readyz` correctly returns 503 during the elections that follow a kill.
    w.server.victim.suspend_kills();
    for path in ["/health", "/healthz", "/readyz"] {
        assert_eq!(w.api.get(path).status, 200, "{path}");
    }
    w.server.victim.kill();
    assert_eq!(w.api.request("OPTIONS", "/message/send", &[], "").status, 204);
    assert_eq!(w.api.request("GET", "/route", &[("token", "secret")], "").status, 200);
    // Upstream fails on these two routes when a manager token is set.
    let token = [("token", "secret")];
    assert_eq!(w.api.request("POST", "/user/onlinestatus", &token, r#"["ann"]"#).json(), json!([]));
    assert_eq!(w.api.request("POST", "/conversation/sync", &token, r#"{"uid":"ann","msg_count":1}"#).json(), json!([]));
}

#[test]
fn route_addresses_match_sdk_formats() {
    let w = World::start();
    let external_addrs =
        json!({"tcp_addr": w.server.tcp(), "ws_addr": format!("ws://{}", w.server.ws()), "wss_addr": ""});
    assert_eq!(w.get("/route?uid=ann"), external_addrs);
    assert_eq!(w.get("/route?intranet=2"), external_addrs);
    assert_eq!(w.get("/route?intranet=1")["ws_addr"], json!(""));
    // A cluster groups the uids by the leader of their slot. `ann` and `bob70` are in the same slot, so they always
    // form one group. tests/e2e/cluster.rs covers uids in different slots.
    let mut expected_batch = external_addrs;
    expected_batch["uids"] = json!(["ann", "bob70"]);
    assert_eq!(w.post("/route/batch", expected_batch["uids"].clone()), json!([expected_batch]));
    if !w.server.is_cluster() {
        expected_batch["uids"] = json!(["ann", "bob"]);
        assert_eq!(w.post("/route/batch", expected_batch["uids"].clone()), json!([expected_batch]));
    }
    assert_eq!(w.post("/route/batch?intranet=1", json!([]))[0]["uids"], json!([]));
    w.post_err("/route/batch", json!({}));
    // No node has the id 4711.
    assert_failed(&w.api.get("/route?node_id=4711"));
    let wss = World::start_with(Options::default().env("WK_EXTERNAL_WSSADDR", "wss://im.example:443"));
    // With `3+kill`, each cluster must have at least one kill. This cluster gets too few requests to trigger an
    // automatic kill.
    wss.server.victim.kill();
    assert_eq!(wss.get("/route")["wss_addr"], json!("wss://im.example:443"));
}

#[test]
fn health_probes_and_metrics_respond() {
    let w = World::start();
    // Keep all nodes alive, because `/health` would report a killed node.
    w.server.victim.suspend_kills();
    assert_eq!(w.get("/health"), json!({"status": "ok"}));
    assert_eq!(w.get("/healthz"), json!({"status": "ok"}));
    assert_eq!(w.get("/readyz"), json!({"ready": true}));
    w.server.victim.kill();
    // `/metrics` omits a shard that is slow to respond, so retry until the page includes at least one shard.
    let page = wait_for("the metrics of a shard", TIMEOUT, || {
        Some(w.api.get("/metrics"))
            .filter(|page| page.body.lines().any(|line| line.starts_with("wukongim_sends_total")))
    });
    assert!(page.status == 200 && page.header("content-type").is_some_and(|t| t.starts_with("text/plain")));
}

#[test]
fn connz_and_varz_report_connection_and_node_stats() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
    assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
    bob.recv_message();
    let connz = get_node_stats(&w, "/connz?uid=bob");
    let row = &connz["connections"][0];
    assert_eq!((&connz["total"], connz["connections"].as_array().map(Vec::len)), (&json!(2), Some(1)), "{connz}");
    assert_eq!(
        (&row["uid"], &row["ip"], &row["out_msgs"], &row["in_msgs"]),
        (&json!("bob"), &json!("127.0.0.1"), &json!(1), &json!(0))
    );
    assert_eq!(
        (&row["out_msg_bytes"], &row["device"], &row["node_id"]),
        (&json!(2), &json!("APP"), &json!(w.server.node_id()))
    );
    assert!(
        row["in_packet_bytes"].as_u64().is_some_and(|n| n > 20) && row["out_packets"].as_u64().is_some_and(|n| n >= 2),
        "{row}"
    );
    assert!(row["port"].as_u64().is_some_and(|p| p > 0) && row["version"].as_u64().is_some_and(|v| v > 0));
    let sorted = get_node_stats(&w, "/connz?sort=inMsgDesc&limit=1");
    assert_eq!(sorted["connections"][0]["uid"], json!("ann"));
    assert_failed(&w.api.get("/connz?node_id=4711"));
    let varz = get_node_stats(&w, "/varz?show=conn");
    assert_eq!(
        (&varz["connections"], &varz["server_id"], &varz["in_msgs"]),
        (&json!(2), &json!(w.server.node_id().to_string()), &json!(1))
    );
    assert!(varz["mem"].as_u64().is_some_and(|n| n > 0) && varz["cpu"].is_number(), "{varz}");
    assert_eq!(varz["conns"].as_array().map(Vec::len), Some(2));
    assert_eq!(w.get("/varz/setting")["stress_on"], json!(0));
}

#[test]
fn conn_kick_and_remove_close_only_target_connection() {
    let w = World::start_with(Options::default().shorten_timeout("kick-close", 100));
    for (path, reason) in [("/conn/kick", Some(12)), ("/conn/remove", None)] {
        let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
        let id = get_node_stats(&w, "/connz?uid=ann")["connections"][0]["id"].clone();
        // The connection belongs to ann, so a request with bob's uid has no effect.
        w.post_ok(path, json!({"uid": "bob", "conn_id": id}));
        ann.expect_no_event();
        w.post_ok(path, json!({"uid": "ann", "conn_id": id}));
        if let Some(reason) = reason {
            assert_eq!(ann.expect_disconnect(), reason);
        }
        ann.expect_closed(TIMEOUT);
        bob.expect_no_event();
        w.post_ok(path, json!({"uid": "ann", "conn_id": id}));
        w.post_err(path, json!({"uid": "ann", "conn_id": 0}));
        w.post_err(path, json!({"uid": "ann", "conn_id": id, "op_node_id": 4711}));
    }
}

#[test]
fn unsupported_features_return_stub_responses() {
    let w = World::start();
    assert_eq!(w.get("/migrate/result")["status"], json!("completed"));
    for path in ["/plugins", "/plugin/bind", "/tags"] {
        assert_eq!(w.get(path), json!([]), "{path}");
    }
    assert_failed(&w.api.get("/tag?tag_key=x"));
    w.post_ok("/tag/remove", json!({"tag_key": "x"}));
    let response = w.api.get("/plugins/some/path");
    assert_eq!((response.status, response.json()["status"].clone()), (400, json!(404)));
    w.post_err("/plugin/bind", json!({"uid": "a"}));
}

#[test]
fn oversized_body_or_list_is_rejected() {
    let w = World::start();
    // The declared body size is one byte above the limit of 32 MiB.
    let headers = format!("POST /channel HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", (32 << 20) + 1);
    let mut stream = TcpStream::connect(w.server.http()).expect("failed to connect to the API");
    stream.write_all(headers.as_bytes()).expect("failed to send the headers");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("the server responds without waiting for the body");
    assert_eq!(&status, b"HTTP/1.1 413");
    // With `3+kill`, the test needs at least one kill, but it makes too few requests to trigger an automatic kill.
    w.server.victim.kill();
    // One uid more than `ONLINE_UIDS_MAX`.
    let too_many_uids: Vec<Value> = (0..10_001).map(|n| json!(format!("u{n}"))).collect();
    assert_failed(&w.api.post("/user/onlinestatus", &json!(too_many_uids)));
}

#[test]
fn bench_api_creates_users_channels_and_subscribers() {
    let w = World::start_with(Options::default().env("WK_BENCH_APIENABLE", "true").env("WK_BENCH_APITOKEN", "tok"));
    assert_eq!(w.api.get("/bench/v1/capabilities").status, 401);
    let bearer = [("Authorization", "Bearer tok")];
    let get = |path: &str| w.api.request("GET", path, &bearer, "").json();
    let post = |path: &str, body: Value| w.api.request("POST", path, &bearer, &body.to_string());
    let capabilities = get("/bench/v1/capabilities");
    for name in ["users_tokens_batch", "channels_batch", "channel_subscribers_batch", "snapshot"] {
        assert_eq!(capabilities["supports"][name], json!(true), "{name}");
    }
    assert_eq!(get("/bench/v1/capacity-target")["gateway"]["tcp_addr"], json!(w.server.tcp()));
    let batch = |name: &str, items: Value| json!({"run_id": "r", "batch_id": "b", name: items});
    let users: Vec<Value> = (0..50).map(|n| json!({"uid": format!("u{n}"), "token": "t", "device_flag": 0})).collect();
    let accepted = post("/bench/v1/users/tokens", batch("users", json!(users))).json();
    assert_eq!(accepted, json!({"run_id": "r", "batch_id": "b", "accepted": 50}));
    let channels = batch("channels", json!([{"channel_id": "g", "channel_type": 2, "large": false}]));
    assert_eq!(post("/bench/v1/channels", channels).json()["accepted"], json!(1));
    let items = batch("items", json!([{"channel_id": "g", "channel_type": 2, "subscribers": ["u0", "u1"]}]));
    assert_eq!(post("/bench/v1/channels/subscribers", items.clone()).json()["accepted_subscribers"], json!(2));
    assert_eq!((w.sendack_reason("u0", "g", 2), w.sendack_reason("u2", "g", 2)), (1, 3));
    assert_eq!(post("/bench/v1/channels/subscribers/remove", items).json()["accepted_subscribers"], json!(2));
    assert_eq!(w.sendack_reason("u0", "g", 2), 3);
    let reset = batch("items", json!([{"channel_id": "g", "channel_type": 2, "subscribers": ["u0"], "reset": true}]));
    assert_failed(&post("/bench/v1/channels/subscribers", reset));
    // SENDs are counted on the node that the client is connected to. In a cluster, `w.api` uses a different node.
    let snapshot = w.server.own_api().request("GET", "/bench/v1/snapshot", &bearer, "").json();
    assert!(snapshot["counts"]["sends"].as_u64().is_some_and(|n| n >= 3));
}
