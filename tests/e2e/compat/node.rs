//! What holds for all routes (http-api 2), addresses, probes and figures (10, 11), and what load generators need (18.4).

use super::world::{World, assert_failed};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use wukong_proto::Flags;
use wukong_tests::support::{Api, Options, TIMEOUT, wait_for};

/// Figures are those of one node: in a cluster the back end names that of the clients.
fn figures(w: &World, path: &str) -> Value {
    if w.server.is_cluster() { w.get(&format!("{path}&node_id={}", w.server.node_id())) } else { w.get(path) }
}

#[test]
fn cors_and_preflight() {
    let w = World::start();
    for answer in [w.api.get("/health"), w.api.get("/nope"), w.api.raw("POST", "/message/send", &[], "{")] {
        assert_eq!(answer.header("Access-Control-Allow-Origin"), Some("*"), "{answer:?}");
        assert!(answer.header("Access-Control-Allow-Methods").is_some_and(|m| m.contains("POST")));
    }
    for path in ["/message/send", "/nope"] {
        let answer = w.api.raw("OPTIONS", path, &[], "");
        assert_eq!((answer.status, answer.body.as_str()), (204, ""));
        assert_eq!(answer.header("Access-Control-Allow-Credentials"), Some("true"));
    }
}

#[test]
fn what_is_not_served_is_404_in_text() {
    let w = World::start();
    for (method, path) in [
        ("GET", "/message/send"),
        ("POST", "/health"),
        ("GET", "/nope"),
        ("PUT", "/channel"),
        ("GET", "/bench/v1/snapshot"),
    ] {
        let answer = w.api.raw(method, path, &[], "");
        assert_eq!((answer.status, answer.body.as_str()), (404, "404 page not found"), "{method} {path}");
        assert_eq!(answer.header("content-type"), Some("text/plain"));
    }
    assert_eq!(w.api.get("/user/systemuids/").header("location"), Some("/user/systemuids"));
    assert_eq!(w.api.raw("POST", "/message/send/", &[], "{}").status, 307);
}

#[test]
fn members_match_in_any_case_and_types_are_not_bent() {
    let w = World::start();
    w.ok(
        "/channel",
        json!({"Channel_ID": "g", "CHANNEL_TYPE": 2, "Subscribers": ["ann"], "unknown": {"x": [1]}, "ban": null}),
    );
    assert_eq!(w.verdict("ann", "g", 2), 1);
    for wrong in [json!("2"), json!(2.5), json!(true), json!(-1), json!(256)] {
        w.err("/channel", json!({"channel_id": "g", "channel_type": wrong}));
    }
    let answer =
        w.api.raw("POST", "/channel", &[("Content-Type", "text/html")], r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/json; charset=utf-8")));
    // Bytes may come as numbers too.
    let sent =
        w.read("/message/send", json!({"from_uid": "a", "channel_id": "b", "channel_type": 1, "payload": [104, 105]}));
    assert_eq!(sent["data"]["reason"], json!(1));
    let page = w.read("/channel/messagesync", json!({"login_uid": "b", "channel_id": "a", "channel_type": 1}));
    assert_eq!(page["messages"][0]["payload"], json!("aGk="));
}

#[test]
fn the_manager_token_guards_all_but_probes_and_preflight() {
    let w = World::with(Options::default().env("WK_MANAGERTOKEN", "secret"));
    for (method, path) in
        [("POST", "/message/send"), ("GET", "/route"), ("GET", "/metrics"), ("GET", "/connz"), ("GET", "/nope")]
    {
        let answer = w.api.raw(method, path, &[("token", "wrong")], "{}");
        let told = answer.json()["msg"].to_string();
        assert!(answer.status == 401 && told.contains("token") && told.contains("managerToken"), "{answer:?}");
    }
    for path in ["/health", "/healthz", "/readyz"] {
        assert_eq!(w.api.get(path).status, 200, "{path}");
    }
    assert_eq!(w.api.raw("OPTIONS", "/message/send", &[], "").status, 204);
    assert_eq!(w.api.raw("GET", "/route", &[("token", "secret")], "").status, 200);
    // The other routes that used to fail with it: online status and conversation sync.
    let token = [("token", "secret")];
    assert_eq!(w.api.raw("POST", "/user/onlinestatus", &token, r#"["ann"]"#).json(), json!([]));
    assert_eq!(w.api.raw("POST", "/conversation/sync", &token, r#"{"uid":"ann","msg_count":1}"#).json(), json!([]));
}

#[test]
fn addresses_have_the_formats_of_the_sdks() {
    let w = World::start();
    let outside = json!({"tcp_addr": w.server.tcp(), "ws_addr": format!("ws://{}", w.server.ws()), "wss_addr": ""});
    assert_eq!(w.get("/route?uid=ann"), outside);
    assert_eq!(w.get("/route?intranet=2"), outside);
    assert_eq!(w.get("/route?intranet=1")["ws_addr"], json!(""));
    // A cluster has a group for each leader, so these two are of one slot. Those of several are in ../cluster.rs.
    let mut many = outside;
    many["uids"] = json!(["ann", "bob70"]);
    assert_eq!(w.read("/route/batch", many["uids"].clone()), json!([many]));
    if !w.server.is_cluster() {
        many["uids"] = json!(["ann", "bob"]);
        assert_eq!(w.read("/route/batch", many["uids"].clone()), json!([many]));
    }
    assert_eq!(w.read("/route/batch?intranet=1", json!([]))[0]["uids"], json!([]));
    w.err("/route/batch", json!({}));
    assert_failed(&w.api.get("/route?node_id=4711"));
    let wss = World::with(Options::default().env("WK_EXTERNAL_WSSADDR", "wss://im.example:443"));
    wss.server.victim.kill();
    assert_eq!(wss.get("/route")["wss_addr"], json!("wss://im.example:443"));
}

#[test]
fn probes_and_metrics() {
    let w = World::start();
    // It would tell of a node that is missing.
    w.server.victim.spare();
    assert_eq!(w.get("/health"), json!({"status": "ok"}));
    assert_eq!(w.get("/healthz"), json!({"status": "ok"}));
    assert_eq!(w.get("/readyz"), json!({"ready": true}));
    w.server.victim.kill();
    // A shard that is slow to respond is left out of the page.
    let page = wait_for("the metrics of a shard", TIMEOUT, || {
        Some(w.api.get("/metrics"))
            .filter(|page| page.body.lines().any(|line| line.starts_with("wukongim_sends_total")))
    });
    assert!(page.status == 200 && page.header("content-type").is_some_and(|t| t.starts_with("text/plain")));
}

#[test]
fn figures_of_connections_and_of_the_node() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let (mut ann, mut bob) = (w.client("ann"), w.client("bob"));
    assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
    bob.message();
    let connz = figures(&w, "/connz?uid=bob");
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
    let sorted = figures(&w, "/connz?sort=inMsgDesc&limit=1");
    assert_eq!(sorted["connections"][0]["uid"], json!("ann"));
    assert_failed(&w.api.get("/connz?node_id=4711"));
    let varz = figures(&w, "/varz?show=conn");
    assert_eq!(
        (&varz["connections"], &varz["server_id"], &varz["in_msgs"]),
        (&json!(2), &json!(w.server.node_id().to_string()), &json!(1))
    );
    assert!(varz["mem"].as_u64().is_some_and(|n| n > 0) && varz["cpu"].is_number(), "{varz}");
    assert_eq!(varz["conns"].as_array().map(Vec::len), Some(2));
    assert_eq!(w.get("/varz/setting")["stress_on"], json!(0));
}

#[test]
fn one_connection_is_ended() {
    let w = World::with(Options::default().shorten_timeout("kick-close", 100));
    for (path, reason) in [("/conn/kick", Some(12)), ("/conn/remove", None)] {
        let (mut ann, mut bob) = (w.client("ann"), w.client("bob"));
        let id = figures(&w, "/connz?uid=ann")["connections"][0]["id"].clone();
        w.ok(path, json!({"uid": "bob", "conn_id": id}));
        ann.hears_nothing();
        w.ok(path, json!({"uid": "ann", "conn_id": id}));
        if let Some(reason) = reason {
            assert_eq!(ann.disconnected(), reason);
        }
        ann.closed(TIMEOUT);
        bob.hears_nothing();
        w.ok(path, json!({"uid": "ann", "conn_id": id}));
        w.err(path, json!({"uid": "ann", "conn_id": 0}));
        w.err(path, json!({"uid": "ann", "conn_id": id, "op_node_id": 4711}));
    }
}

#[test]
fn what_this_server_does_not_have_says_so() {
    let w = World::start();
    assert_eq!(w.get("/migrate/result")["status"], json!("completed"));
    for path in ["/plugins", "/plugin/bind", "/tags"] {
        assert_eq!(w.get(path), json!([]), "{path}");
    }
    assert_failed(&w.api.get("/tag?tag_key=x"));
    w.ok("/tag/remove", json!({"tag_key": "x"}));
    let answer = w.api.get("/plugins/some/path");
    assert_eq!((answer.status, answer.json()["status"].clone()), (400, json!(404)));
    w.err("/plugin/bind", json!({"uid": "a"}));
}

#[test]
fn a_body_or_a_list_that_is_too_long_is_refused() {
    let w = World::start();
    let head = format!("POST /channel HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", (32 << 20) + 1);
    let mut stream = TcpStream::connect(w.server.http()).expect("the API listens");
    stream.write_all(head.as_bytes()).expect("the head is taken");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("it is not waited for");
    assert_eq!(&status, b"HTTP/1.1 413");
    w.server.victim.kill();
    let many: Vec<Value> = (0..10_001).map(|n| json!(format!("u{n}"))).collect();
    assert_failed(&w.api.post("/user/onlinestatus", &json!(many)));
}

#[test]
fn load_generators_prepare_what_they_measure() {
    let w = World::with(Options::default().env("WK_BENCH_APIENABLE", "true").env("WK_BENCH_APITOKEN", "tok"));
    assert_eq!(w.api.get("/bench/v1/capabilities").status, 401);
    let bearer = [("Authorization", "Bearer tok")];
    let get = |path: &str| w.api.raw("GET", path, &bearer, "").json();
    let post = |path: &str, body: Value| w.api.raw("POST", path, &bearer, &body.to_string());
    let told = get("/bench/v1/capabilities");
    for name in ["users_tokens_batch", "channels_batch", "channel_subscribers_batch", "snapshot"] {
        assert_eq!(told["supports"][name], json!(true), "{name}");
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
    assert_eq!((w.verdict("u0", "g", 2), w.verdict("u2", "g", 2)), (1, 3));
    assert_eq!(post("/bench/v1/channels/subscribers/remove", items).json()["accepted_subscribers"], json!(2));
    assert_eq!(w.verdict("u0", "g", 2), 3);
    let reset = batch("items", json!([{"channel_id": "g", "channel_type": 2, "subscribers": ["u0"], "reset": true}]));
    assert_failed(&post("/bench/v1/channels/subscribers", reset));
    // SENDs are counted at the node of their connection.
    let snapshot = Api::new(&w.server.own_http()).raw("GET", "/bench/v1/snapshot", &bearer, "").json();
    assert!(snapshot["counts"]["sends"].as_u64().is_some_and(|n| n >= 3));
}
