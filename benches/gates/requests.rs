//! Checks that the memory allocated to parse an HTTP API request is bounded by a small multiple of the body size,
//! regardless of the JSON structure.

use axum::body::Body;
use axum::http::{Request, StatusCode};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;
use wukong_benches::counting::{AllocStats, count_allocs, thread_allocs};
use wukong_core::api::{ApiRequest, ApiResponse, SendResult};
use wukong_core::error::Refusal;
use wukong_http::api::{Api, BenchSettings, Settings, router};
use wukong_net::cluster::Addresses;
use wukong_net::shards::ShardApi;

const MIB: usize = 1 << 20;

/// A stub of the shards that completes every call immediately.
struct StubShards;

impl ShardApi for StubShards {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let (sender, receiver) = oneshot::channel();
        let _ = sender.send(match request {
            ApiRequest::Send(send) => {
                let (reason, client_msg_no) = (wukong_proto::ReasonCode::SUCCESS, send.client_msg_no.clone());
                ApiResponse::Sent(SendResult { message_id: 1, seq: 1, reason, client_msg_no })
            }
            _ => ApiResponse::Done,
        });
        Ok(receiver)
    }
}

/// Posts `body` to `path`. Returns the status and the allocations made to handle the request, excluding the creation of
/// the request itself.
fn post(path: &str, body: &str) -> (StatusCode, AllocStats) {
    let settings = Settings { bench: Some(BenchSettings { token: None }), ..Settings::default() };
    let api = Api::new(Arc::new(StubShards), Default::default(), 1, Addresses::default(), Box::new(Vec::new))
        .with_settings(settings);
    let router = router(Arc::new(api));
    // A large body is parsed on a blocking thread, which reports its allocations when the runtime is dropped.
    let (sender, parser_allocs) = mpsc::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_stop(move || _ = sender.send(thread_allocs()))
        .build()
        .expect("runtime should build");
    let request = Request::post(path)
        .header("content-length", body.len())
        .body(Body::from(body.to_owned()))
        .expect("valid request");
    let (response, mut allocs) = count_allocs(|| runtime.block_on(router.handle(request)));
    drop(runtime);
    parser_allocs.try_iter().for_each(|stats| allocs += stats);
    (response.status(), allocs)
}

/// Builds a JSON body of about 1 MiB by repeating `element` between `prefix` and `suffix`.
fn fill_body(prefix: &str, element: &str, suffix: &str) -> String {
    let list = element.repeat(MIB / element.len());
    format!("{prefix}{}{suffix}", list.trim_end_matches(','))
}

#[test]
fn request_parsing_allocates_about_body_size() {
    let bodies = [
        ("objects", fill_body(r#"{"a":["#, r#"{"":0},"#, "]}")),
        ("numbers", fill_body(r#"{"a":["#, "0,", "]}")),
        ("arrays", fill_body(r#"{"uid":["#, "[],", "]}")),
        ("strings", fill_body(r#"{"uids":["#, r#""","#, r#"],"subscribers":[]}"#)),
        ("fields", fill_body("{", r#""":0,"#, "}")),
        ("nested fields", fill_body(r#"{"header":{"#, r#""":0,"#, "}}")),
        ("items", fill_body(r#"{"run_id":"r","batch_id":"b","uid":"u","login_uid":"u","items":["#, r#"{"":0},"#, "]}")),
        (
            "a long item",
            fill_body(r#"{"run_id":"r","batch_id":"b","uid":"u","login_uid":"u","items":[{"#, r#""":0,"#, "}]}"),
        ),
        (
            "a payload",
            fill_body(
                r#"{"channel_id":"g","channel_type":2,"client_msg_no":"m","event_id":"e","event_type":"t","payload":["#,
                r#"{"":0},"#,
                "]}",
            ),
        ),
        ("a list", fill_body("[", r#""","#, "]")),
        ("a long string", format!(r#"{{"uid":"{}"}}"#, "x".repeat(MIB))),
    ];
    let routes = [
        "/user/token",
        "/user/onlinestatus",
        "/user/systemuids_add",
        "/message/send",
        "/message/sendbatch",
        "/message/event",
        "/messages",
        "/channel",
        "/channel/subscriber_add",
        "/channel/messagesync",
        "/channel/messagesyncbatch",
        "/conversation/sync",
        "/conversation/syncByChannels",
        "/route/batch",
        "/bench/v1/users/tokens",
        "/bench/v1/channels",
        "/bench/v1/channels/subscribers",
    ];
    for (name, body) in &bodies {
        let allocs = routes.map(|path| (post(path, body).1.bytes, path));
        let (max_bytes, path) = allocs.iter().max().expect("the route list is not empty");
        println!(
            "{name}: at most {:.2} bytes allocated per body byte (route {path})",
            *max_bytes as f64 / body.len() as f64
        );
        // Allow one copy to buffer the body and one for the values that the route extracts. The extra 4 MiB covers a
        // list of 100,000 uids (`LIST_CHANGE_MAX`).
        assert!(
            *max_bytes < 2 * body.len() as u64 + 4 * MIB as u64,
            "{name}: allocated {max_bytes} bytes for a body of {} bytes (route {path})",
            body.len()
        );
    }
}

#[test]
fn small_request_allocates_little() {
    let body = r#"{"from_uid":"ann","channel_id":"bob","channel_type":1,"payload":"aGk=","client_msg_no":"m1"}"#;
    let (status, AllocStats { allocations, bytes, .. }) = post("/message/send", body);
    println!("POST /message/send: {allocations} allocations, {bytes} bytes in total");
    assert_eq!(status, StatusCode::OK);
    assert!(allocations <= 60 && bytes < 10_000, "{allocations} allocations, {bytes} bytes");
}
