//! Tests the HTTP API with the real router and a fake shard. This module has the shared helpers and the tests for
//! authentication, response envelopes and other general behavior.
//!
//! An *envelope* is the JSON object that reports a status, such as `{"status":200}` or `{"msg":"...","status":400}`.

mod bench;
mod channels;
mod cross_origin;
mod dead_letters;
mod fuzz;
mod messages;
mod node;
mod openapi;
mod users;

use super::{Api, HttpService, Settings, router};
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use wukong_api::api::{ApiRequest, ApiResponse, ConversationSync, MessagePage, MessageSync, SetToken};
use wukong_api::error::{Refusal, StoreFault};
use wukong_net::cluster::Addresses;
use wukong_net::inbox::{ConnPage, ShardMetrics};
use wukong_net::shards::ShardApi;
use wukong_proto::{Actor, ReasonCode, Text};

/// A fake node with one shard. It records every request and returns `response`, except that it answers the
/// lookup of conversation settings with their defaults.
struct FakeShardApi {
    response: ApiResponse,
    requests: Mutex<Vec<ApiRequest>>,
    not_ready_reason: Option<String>,
    /// The metrics that the shard reports.
    metrics: ShardMetrics,
    connections: ConnPage,
}

impl ShardApi for FakeShardApi {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let response = match &request {
            ApiRequest::ReadConversationSettings(read) => {
                ApiResponse::ConversationSettings(vec![Default::default(); read.channels.len()])
            }
            _ => self.response.clone(),
        };
        self.requests.lock().unwrap().push(request);
        let (sender, receiver) = oneshot::channel();
        sender.send(response).unwrap();
        Ok(receiver)
    }

    fn not_ready_reason(&self) -> Option<String> {
        self.not_ready_reason.clone()
    }

    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        let (sender, receiver) = oneshot::channel();
        sender.send(self.metrics.clone()).unwrap();
        vec![receiver]
    }

    fn request_connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>> {
        if shard > 0 {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        // The fake shard responds only to the request for the first page.
        if from == 0 {
            sender.send(self.connections.clone()).unwrap();
        }
        Some(receiver)
    }
}

struct TestServer {
    shards: Arc<FakeShardApi>,
    router: HttpService,
}

struct TestResponse {
    code: StatusCode,
    headers: axum::http::HeaderMap,
    body: String,
}

impl TestResponse {
    fn json(&self) -> Value {
        assert_eq!(self.headers["content-type"], "application/json; charset=utf-8");
        serde_json::from_str(&self.body).unwrap()
    }
}

fn fake_shards(response: ApiResponse) -> FakeShardApi {
    FakeShardApi {
        response,
        requests: Mutex::default(),
        not_ready_reason: None,
        metrics: ShardMetrics::default(),
        connections: ConnPage::default(),
    }
}

/// Creates a server whose shard always returns `response`. `token` is the manager token, if the API requires one.
fn server_with(response: ApiResponse, token: Option<&str>, not_ready_reason: Option<&str>) -> TestServer {
    let shards = FakeShardApi { not_ready_reason: not_ready_reason.map(str::to_owned), ..fake_shards(response) };
    server_with_settings(shards, token, Settings::default())
}

fn server_with_settings(shards: FakeShardApi, token: Option<&str>, settings: Settings) -> TestServer {
    let shards = Arc::new(shards);
    let addresses = Addresses {
        tcp_addr: "im.example:5100".into(),
        ws_addr: "ws://im.example:5200".into(),
        wss_addr: String::new(),
        intranet_tcp_addr: "10.0.0.1:5100".into(),
    };
    let api = Api::new(
        shards.clone(),
        settings.authenticator(token, Default::default()),
        1001,
        addresses,
        Box::new(Vec::new),
    );
    let api = api.with_settings(settings);
    TestServer { shards, router: router(Arc::new(api)) }
}

fn server(response: ApiResponse) -> TestServer {
    server_with(response, None, None)
}

impl TestServer {
    fn send(&self, request: Request<Body>) -> TestResponse {
        let router = self.router.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async move {
            let response = router.handle(request).await;
            let (parts, body) = response.into_parts();
            let body = to_bytes(body, usize::MAX).await.unwrap();
            for name in ["origin", "credentials", "headers", "methods"] {
                assert!(
                    parts.headers.contains_key(format!("access-control-allow-{name}")),
                    "every response should have CORS headers"
                );
            }
            TestResponse { code: parts.status, headers: parts.headers, body: String::from_utf8(body.to_vec()).unwrap() }
        })
    }

    fn get(&self, path: &str) -> TestResponse {
        self.send(Request::get(path).body(Body::empty()).unwrap())
    }

    fn post(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        // Send an invalid content type on purpose. The server must ignore it, as upstream does.
        self.send(Request::post(path).header("content-type", "text/weird").body(body.into()).unwrap())
    }

    /// Removes and returns the most recent request that the shard received.
    fn pop_request(&self) -> ApiRequest {
        self.shards.requests.lock().unwrap().pop().unwrap()
    }

    /// Asserts that a POST is rejected with status 400 and the error envelope, and that no request reaches the shard.
    /// Returns the error message.
    fn assert_rejected(&self, path: &str, body: &str) -> String {
        let response = self.post(path, body.to_owned());
        let value = response.json();
        let msg = value["msg"].as_str().unwrap_or_default().to_owned();
        assert_eq!(
            (response.code, value),
            (StatusCode::BAD_REQUEST, json!({"msg": msg, "status": 400})),
            "{path} {body}"
        );
        assert!(!msg.is_empty() && self.shards.requests.lock().unwrap().is_empty(), "{path} {body}");
        msg
    }

    /// Asserts that a POST returns `{"status":200}`. Returns the last request that the shard received.
    fn post_ok(&self, path: &str, body: &str) -> ApiRequest {
        let response = self.post(path, body.to_owned());
        assert_eq!((response.code, response.json()), (StatusCode::OK, json!({"status": 200})), "{path} {body}");
        self.pop_request()
    }
}

fn texts(uids: &[&str]) -> Vec<Text> {
    uids.iter().map(|uid| Text::from(*uid)).collect()
}

#[test]
fn user_token_sends_set_token_request() {
    let server = server(ApiResponse::Done);
    let response = server.post("/user/token", r#"{"UID":"u1","token":"t","device_flag":1,"device_level":1,"x":[]}"#);
    assert_eq!((response.code, response.json()), (StatusCode::OK, json!({"status": 200})));
    let (uid, token) = (Text::from("u1"), Text::from("t"));
    assert_eq!(server.pop_request(), ApiRequest::SetToken(SetToken { uid, token, device_flag: 1, device_level: 1 }));
}

#[test]
fn invalid_bodies_return_400_with_error_envelope() {
    let server = server(ApiResponse::Done);
    for body in ["", "{", "[]", "{}", r#"{"uid":" ","token":"t"}"#, r#"{"uid":"u","token":1}"#] {
        let response = server.post("/user/token", body);
        assert_eq!(response.code, StatusCode::BAD_REQUEST, "{body}");
        let value = response.json();
        assert_eq!(value["status"], json!(400));
        assert!(!value["msg"].as_str().unwrap().is_empty());
        assert_eq!(value.as_object().unwrap().len(), 2);
    }
    let response = server.post("/user/token", r#"{"uid":"u","token":"t","device_flag":256}"#);
    assert_eq!(response.code, StatusCode::BAD_REQUEST);
    assert!(server.shards.requests.lock().unwrap().is_empty());
}

#[test]
fn core_refusals_return_400_except_for_banned_user() {
    let refusals = [
        (Refusal::invalid("no"), StatusCode::BAD_REQUEST, 400),
        (Refusal::Timeout, StatusCode::BAD_REQUEST, 400),
        (Refusal::Busy, StatusCode::BAD_REQUEST, 400),
        (Refusal::Store(StoreFault::Full), StatusCode::BAD_REQUEST, 400),
        (Refusal::Reason(ReasonCode::CHANNEL_ID_ERROR), StatusCode::BAD_REQUEST, 400),
        (Refusal::Reason(ReasonCode::BAN), StatusCode::OK, 19),
        (Refusal::Reason(ReasonCode::DISBAND), StatusCode::OK, 24),
    ];
    for (refusal, code, status) in refusals {
        let response = server(ApiResponse::Refused(refusal.clone())).post("/user/token", r#"{"uid":"u","token":"t"}"#);
        assert_eq!((response.code, response.json()["status"].clone()), (code, json!(status)), "{refusal:?}");
    }
    let body = r#"{"login_uid":"a","channel_id":"b","channel_type":1}"#;
    let response = server(ApiResponse::Refused(Refusal::Reason(ReasonCode::BAN))).post("/channel/messagesync", body);
    assert_eq!(response.code, StatusCode::BAD_REQUEST);
}

#[test]
fn message_sync_returns_page_without_envelope() {
    let server = server(ApiResponse::Messages(MessagePage { start: 5, ..MessagePage::default() }));
    let body = r#"{"login_uid":"a","channel_id":"b","channel_type":1,"start_message_seq":5,"end_message_seq":1,
        "limit":-3,"pull_mode":1,"stream_v2":"x","event_summary_mode":"full"}"#;
    let response = server.post("/channel/messagesync", body);
    assert_eq!(response.json(), json!({"start_message_seq": 5, "end_message_seq": 0, "more": 0, "messages": []}));
    let expected = MessageSync {
        actor: Actor::from_login_uid("a"),
        channel_id: Text::from("b"),
        channel_type: 1,
        start: 5,
        end: 1,
        limit: -3,
        pull_up: true,
        floor: 0,
    };
    assert_eq!(server.pop_request(), ApiRequest::MessageSync(expected));
    server.post("/channel/messagesync", r#"{"login_uid":"a","channel_id":"b","pull_mode":2}"#);
    assert!(matches!(server.pop_request(), ApiRequest::MessageSync(q) if !q.pull_up && q.channel_type == 0));
}

#[test]
fn conversation_sync_returns_array_without_envelope() {
    let server = server(ApiResponse::Conversations(Vec::new()));
    let body = r#"{"uid":"a","version":7,"last_msg_seqs":"b:1:9|c:1:2","msg_count":20,"only_unread":1,
        "exclude_channel_types":[2,3],"page":1,"page_size":50,"page_id":7}"#;
    let response = server.post("/conversation/sync", body);
    assert_eq!((response.code, response.json()), (StatusCode::OK, json!([])));
    let expected = ConversationSync {
        uid: Text::from("a"),
        version: 7,
        last_seqs: vec![(Text::from("b"), 1, 9), (Text::from("c"), 1, 2)],
        msg_count: 20,
        only_unread: true,
        exclude_types: vec![2, 3],
        page: 1,
        page_size: 50,
        page_id: 7,
        is_small: true,
    };
    assert_eq!(server.pop_request(), ApiRequest::ConversationSync(expected));
    // Only the value 1 means true, so `"only_unread":2` is false.
    server.post("/conversation/sync", r#"{"uid":"a","only_unread":2}"#);
    assert!(matches!(server.pop_request(), ApiRequest::ConversationSync(q) if !q.only_unread));
}

#[test]
fn conversation_sync_that_is_not_small_is_repeated_at_full_size() {
    let server = server(ApiResponse::Refused(ConversationSync::NOT_SMALL));
    server.post("/conversation/sync", r#"{"uid":"a","msg_count":1}"#);
    let is_small = |request| matches!(request, ApiRequest::ConversationSync(query) if query.is_small);
    // `pop_request` returns the latest request first.
    assert_eq!([is_small(server.pop_request()), is_small(server.pop_request())], [false, true]);
}

#[test]
fn route_returns_external_or_intranet_addresses() {
    let server = server(ApiResponse::Done);
    let external = json!({"tcp_addr": "im.example:5100", "ws_addr": "ws://im.example:5200", "wss_addr": ""});
    for path in ["/route", "/route?uid=u1", "/route?intranet=2", "/route?node_id=1001"] {
        assert_eq!(server.get(path).json(), external);
    }
    let intranet = json!({"tcp_addr": "10.0.0.1:5100", "ws_addr": "", "wss_addr": ""});
    assert_eq!(server.get("/route?uid=x&intranet=1").json(), intranet);
    assert_eq!(server.get("/route?node_id=7").code, StatusCode::BAD_REQUEST);
}

#[test]
fn probes_report_not_ready_reason() {
    let up = server(ApiResponse::Done);
    assert_eq!(up.get("/health").json(), json!({"status": "ok"}));
    assert_eq!(up.get("/healthz").json(), json!({"status": "ok"}));
    assert_eq!(up.get("/readyz").json(), json!({"ready": true}));
    let down = server_with(ApiResponse::Done, None, Some("loading"));
    let response = down.get("/health");
    assert_eq!(response.code, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(response.json(), json!({"status": "error", "message": "loading"}));
    assert_eq!(down.get("/healthz").code, StatusCode::OK);
    let response = down.get("/readyz");
    assert_eq!(response.code, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(response.json(), json!({"ready": false, "reason": "loading"}));
}

#[test]
fn unknown_paths_and_methods_return_plain_text_404() {
    let server = server(ApiResponse::Done);
    let put = |path| server.send(Request::put(path).body(Body::empty()).unwrap());
    for response in
        [server.get("/"), server.get("/nope"), server.get("/nope/"), server.get("/user/token"), put("/health")]
    {
        assert_eq!((response.code, response.body.as_str()), (StatusCode::NOT_FOUND, "404 page not found"));
        assert_eq!(response.headers["content-type"], "text/plain");
    }
}

#[test]
fn trailing_slash_is_redirected() {
    let server = server(ApiResponse::Done);
    let response = server.get("/route/?intranet=1");
    assert_eq!(response.code, StatusCode::MOVED_PERMANENTLY);
    assert_eq!(response.headers["location"], "/route?intranet=1");
    let response = server.post("/user/token/", "{}");
    assert_eq!(response.code, StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(response.headers["location"], "/user/token");
    assert_eq!(server.post("/health/", "").code, StatusCode::NOT_FOUND);
}

#[test]
fn token_is_required_except_for_preflight_and_probes() {
    let server = server_with(ApiResponse::Done, Some("secret"), None);
    for path in ["/user/token", "/anything"] {
        let response = server.send(Request::builder().method(Method::OPTIONS).uri(path).body(Body::empty()).unwrap());
        assert_eq!((response.code, response.body.as_str()), (StatusCode::NO_CONTENT, ""));
    }
    for path in ["/health", "/healthz", "/readyz"] {
        assert_eq!(server.get(path).code, StatusCode::OK);
    }
    for token in [None, Some("secre"), Some("secret2"), Some("Secret"), Some("")] {
        let mut request = Request::get("/metrics");
        if let Some(token) = token {
            request = request.header("token", token);
        }
        let response = server.send(request.body(Body::empty()).unwrap());
        assert_eq!(response.code, StatusCode::UNAUTHORIZED);
        let expected = if token.is_some() { "the token is incorrect" } else { "the token is missing" };
        assert!(response.body.contains(expected) && response.body.contains("WK_MANAGERTOKEN"), "{}", response.body);
    }
    let response = server.send(Request::get("/metrics").header("Token", "secret").body(Body::empty()).unwrap());
    assert_eq!(response.code, StatusCode::OK);
    assert!(response.body.contains("wukongim_reactor_turns_total{shard=\"0\"} 0\n"), "{}", response.body);
}

#[test]
fn oversized_body_returns_413() {
    let server = server(ApiResponse::Done);
    // The body limit is 32 MiB.
    let oversized = Request::post("/user/token").header("content-length", (32 << 20) + 1).body(Body::empty()).unwrap();
    assert_eq!(server.send(oversized).code, StatusCode::PAYLOAD_TOO_LARGE);
    let large_body = || vec![b' '; (32 << 20) + 1];
    assert_eq!(server.post("/user/token", large_body()).code, StatusCode::PAYLOAD_TOO_LARGE);
    let chunked =
        Request::post("/user/token").header("transfer-encoding", "chunked").body(large_body().into()).unwrap();
    let response = server.send(chunked);
    assert_eq!((response.code, response.json()["status"].clone()), (StatusCode::PAYLOAD_TOO_LARGE, json!(413)));
    // A body of 3 MiB is accepted, although it exceeds axum's default limit.
    let body = format!(r#"{{"uid":"u","token":"t"}}{}"#, " ".repeat(3 << 20));
    assert_eq!(server.post("/user/token", body).code, StatusCode::OK);
}
