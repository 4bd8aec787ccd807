//! The services around a messenger's server: a receiver of webhooks, and a replacement for gorush that accepts all
//! notifications. They share one HTTP server in the load generator.

use anyhow::{Context, Result};
use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use wukong_client::sys::random;

use super::limits::{NOTIFICATION_DELAY, REQUEST_BYTES_MAX};

const PUSH_PATH: &str = "/api/push";

/// A webhook event about one message.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct WebhookEvent {
    pub client_msg_no: String,
    /// One recipient in `msg.offline`, or `None` for `msg.notify`.
    pub offline_uid: Option<String>,
}

/// A push notification for one phone.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Notification {
    /// The device token of the phone.
    pub token: String,
    /// The conversation, as the recipient names it.
    pub channel_id: String,
    pub message_seq: u64,
}

/// The totals of the notifications that have arrived, including repeated and unexpected ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PushCounts {
    /// The HTTP requests.
    pub requests: u64,
    /// The notifications, one for each token.
    pub notifications: u64,
    /// The notifications with a badge above 0.
    pub badges: u64,
    /// The notifications that were repeated, or whose user read the message only after it was due.
    pub unexpected: u64,
}

/// The calls that the backend still expects. An arrival removes only its own entry, so it cannot hide a loss.
#[derive(Debug, Default)]
pub struct Calls {
    pub missing_events: HashSet<WebhookEvent>,
    pub missing_notifications: HashSet<Notification>,
    pub push_counts: PushCounts,
}

#[derive(Deserialize)]
struct WebhookMessage {
    client_msg_no: String,
    #[serde(default)]
    to_uids: Vec<String>,
}

#[derive(Deserialize)]
struct PushRequest {
    notifications: Vec<PushItem>,
}

#[derive(Deserialize)]
struct PushItem {
    tokens: Vec<String>,
    data: PushData,
}

#[derive(Deserialize)]
struct PushData {
    channel_id: String,
    message_seq: u64,
    badge: Option<u64>,
}

impl Calls {
    /// Records the request for `uri`, which is a path with its query. Returns the body of the response.
    fn record(&mut self, uri: &str, body: &[u8]) -> serde_json::Result<String> {
        if uri.starts_with(PUSH_PATH) {
            let counts = self.record_push(serde_json::from_slice(body)?);
            return Ok(json!({ "counts": counts, "logs": [], "success": "ok" }).to_string());
        }
        if uri.contains("event=msg.notify") {
            for WebhookMessage { client_msg_no, .. } in serde_json::from_slice::<Vec<_>>(body)? {
                self.missing_events.remove(&WebhookEvent { client_msg_no, offline_uid: None });
            }
        } else if uri.contains("event=msg.offline") {
            let WebhookMessage { client_msg_no, to_uids } = serde_json::from_slice(body)?;
            for offline_uid in to_uids.into_iter().map(Some) {
                self.missing_events.remove(&WebhookEvent { client_msg_no: client_msg_no.clone(), offline_uid });
            }
        }
        Ok(String::new())
    }

    /// Returns the number of tokens in `request`, as gorush does.
    fn record_push(&mut self, request: PushRequest) -> u64 {
        let mut count = 0;
        for PushItem { tokens, data: PushData { channel_id, message_seq, badge } } in request.notifications {
            for token in tokens {
                count += 1;
                self.push_counts.badges += u64::from(badge > Some(0));
                let notification = Notification { token, channel_id: channel_id.clone(), message_seq };
                self.push_counts.unexpected += u64::from(!self.missing_notifications.remove(&notification));
            }
        }
        self.push_counts.requests += 1;
        self.push_counts.notifications += count;
        count
    }
}

/// The backend of a run. Its thread runs until the process exits.
#[derive(Clone)]
pub struct Backend {
    addr: SocketAddr,
    /// The secret that signs the users' JWTs.
    pub jwt_secret: String,
    calls: Arc<Mutex<Calls>>,
}

impl Backend {
    /// Starts to serve on a free loopback port.
    ///
    /// # Errors
    /// Fails if no port is free, or the thread cannot be started.
    pub fn start() -> Result<Backend> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listener =
            runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).context("no free port on 127.0.0.1")?;
        let jwt_secret = format!("{:032x}", u128::from_be_bytes(random()));
        let backend = Backend { addr: listener.local_addr()?, jwt_secret, calls: Arc::default() };
        let serving = backend.clone().serve(listener);
        std::thread::Builder::new().spawn(move || runtime.block_on(serving))?;
        Ok(backend)
    }

    /// Returns the arguments of `wukongim run` that enable the features of a messenger with this backend.
    #[must_use]
    pub fn server_args(&self) -> Vec<String> {
        vec![
            format!("--login-jwt-secret={}", self.jwt_secret),
            format!("--webhook-http-addr=http://{}/hook", self.addr),
            // Without this setting, a user who is connected without a master device would count as offline.
            "--webhook-any-connection-is-online".to_owned(),
            format!("--gorush-url=http://{}{PUSH_PATH}", self.addr),
            "--gorush-ios-topic=com.example.chat".to_owned(),
            format!("--notification-delay={}ms", NOTIFICATION_DELAY.as_millis()),
            "--client-api-requests-per-user=0".to_owned(),
            "--read-receipts".to_owned(),
            "--search".to_owned(),
        ]
    }

    /// Locks the expected calls and the counts. The backend does not respond meanwhile.
    pub fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve(self, listener: TcpListener) {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => return eprintln!("the backend cannot accept connections: {error}"),
            };
            let backend = self.clone();
            let service = service_fn(move |request| backend.clone().respond(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    /// An error closes the connection, so the server logs a failed call, and the run fails with missing calls.
    async fn respond(
        self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Box<dyn std::error::Error + Send + Sync>> {
        let uri = request.uri().to_string();
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await?.to_bytes();
        let response = self.calls().record(&uri, &body).inspect_err(|e| eprintln!("malformed call of {uri}: {e}"))?;
        Ok(Response::new(response.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_foreign_events_do_not_hide_missing_ones() {
        let event = |no: &str, uid: Option<&str>| WebhookEvent {
            client_msg_no: no.into(),
            offline_uid: uid.map(str::to_owned),
        };
        let missing = || [event("2", None), event("2", Some("a"))];
        let mut calls = Calls::default();
        calls.missing_events.extend([event("1", None), event("1", Some("a")), event("2", Some("b"))]);
        calls.missing_events.extend(missing());
        for _ in 0..2 {
            calls.record("/hook?event=msg.notify", br#"[{"client_msg_no":"1"},{"client_msg_no":"9"}]"#).unwrap();
            calls.record("/hook?event=msg.offline", br#"{"client_msg_no":"1","to_uids":["a","c"]}"#).unwrap();
            calls.record("/hook?event=msg.offline", br#"{"client_msg_no":"2","to_uids":["b"]}"#).unwrap();
        }
        assert_eq!(calls.missing_events, HashSet::from(missing()));
    }

    #[test]
    fn push_request_may_have_many_notifications_and_tokens() {
        let notification =
            |token: &str, message_seq| Notification { token: token.into(), channel_id: "g".into(), message_seq };
        let mut calls = Calls::default();
        calls.missing_notifications.extend(["a", "b", "c"].map(|token| notification(token, 2)));
        let body = json!({"notifications": [
            {"tokens": ["a", "b"], "data": {"channel_id": "g", "message_seq": 2, "badge": 7}},
            {"tokens": ["c"], "data": {"channel_id": "g", "message_seq": 1}},
        ]});
        let response = calls.record(PUSH_PATH, body.to_string().as_bytes()).unwrap();
        assert_eq!(response, r#"{"counts":3,"logs":[],"success":"ok"}"#);
        assert_eq!(calls.missing_notifications, HashSet::from([notification("c", 2)]));
        assert_eq!(calls.push_counts, PushCounts { requests: 1, notifications: 3, badges: 2, unexpected: 1 });
    }
}
