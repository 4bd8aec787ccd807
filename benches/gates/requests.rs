//! What reading a request of the HTTP API allocates: about its size, whatever stands in it.

use axum::body::Body;
use axum::http::{Request, StatusCode};
use std::sync::Arc;
use tokio::sync::oneshot;
use tower::ServiceExt;
use wukong_benches::counting::{Count, count};
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::error::Refusal;
use wukong_http::api::{Api, BenchApi, Settings, router};
use wukong_net::cluster::Addresses;
use wukong_net::inbox::{ConnPage, ShardSample};
use wukong_net::shards::Core;

const MIB: usize = 1 << 20;

/// Does everything at once.
struct Yes;

impl Core for Yes {
    fn call(&self, _: ApiRequest) -> Result<oneshot::Receiver<ApiAnswer>, Refusal> {
        let (to, answer) = oneshot::channel();
        let _ = to.send(ApiAnswer::Done);
        Ok(answer)
    }

    fn not_ready(&self) -> Option<String> {
        None
    }

    fn samples(&self) -> Vec<oneshot::Receiver<ShardSample>> {
        Vec::new()
    }

    fn connections(&self, _: usize, _: usize) -> Option<oneshot::Receiver<ConnPage>> {
        None
    }
}

/// Posts a body and counts. The body itself is made before.
fn post(path: &str, body: &str) -> (StatusCode, Count) {
    let settings = Settings { bench: Some(BenchApi { token: None }), ..Settings::default() };
    let api = Api::new(Arc::new(Yes), None, 1, Addresses::default(), Box::new(Vec::new)).with_settings(settings);
    let router = router(Arc::new(api));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let request =
        Request::post(path).header("content-length", body.len()).body(Body::from(body.to_owned())).expect("fine");
    let (answer, counted) = count(|| runtime.block_on(router.oneshot(request)).expect("infallible"));
    (answer.status(), counted)
}

/// As many elements as fit into 1 MiB.
fn filled(before: &str, element: &str, after: &str) -> String {
    let list = element.repeat(MIB / element.len());
    format!("{before}{}{after}", list.trim_end_matches(','))
}

#[test]
fn reading_a_request_allocates_about_its_size() {
    let bodies = [
        ("objects", filled(r#"{"a":["#, r#"{"":0},"#, "]}")),
        ("numbers", filled(r#"{"a":["#, "0,", "]}")),
        ("arrays", filled(r#"{"uid":["#, "[],", "]}")),
        ("texts", filled(r#"{"uids":["#, r#""","#, r#"],"subscribers":[]}"#)),
        ("members", filled("{", r#""":0,"#, "}")),
        ("members of a member", filled(r#"{"header":{"#, r#""":0,"#, "}}")),
        ("items", filled(r#"{"run_id":"r","batch_id":"b","uid":"u","login_uid":"u","items":["#, r#"{"":0},"#, "]}")),
        (
            "a long item",
            filled(r#"{"run_id":"r","batch_id":"b","uid":"u","login_uid":"u","items":[{"#, r#""":0,"#, "}]}"),
        ),
        (
            "a payload",
            filled(
                r#"{"channel_id":"g","channel_type":2,"client_msg_no":"m","event_id":"e","event_type":"t","payload":["#,
                r#"{"":0},"#,
                "]}",
            ),
        ),
        ("a list", filled("[", r#""","#, "]")),
        ("a text", format!(r#"{{"uid":"{}"}}"#, "x".repeat(MIB))),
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
        let counted = routes.map(|path| (post(path, body).1.bytes, path));
        let (most, path) = counted.iter().max().expect("some");
        println!("{name}: {:.2} bytes a byte at most, by {path}", *most as f64 / body.len() as f64);
        // Once to collect it, and once for what a route takes out of it; a hundred thousand names are 4 MiB.
        assert!(*most < 2 * body.len() as u64 + 4 * MIB as u64, "{name}: {most} bytes for {} by {path}", body.len());
    }
}

#[test]
fn a_small_request_is_cheap() {
    let body = r#"{"from_uid":"ann","channel_id":"bob","channel_type":1,"payload":"aGk=","client_msg_no":"m1"}"#;
    let (status, Count { allocations, bytes, .. }) = post("/message/send", body);
    println!("POST /message/send: {allocations} allocations of {bytes} bytes");
    assert_eq!(status, StatusCode::OK);
    assert!(allocations <= 60 && bytes < 10_000, "{allocations} allocations, {bytes} bytes");
}
