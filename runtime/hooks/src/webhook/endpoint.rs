//! One call to a back end, over HTTP or gRPC, and how it ended (webhooks-and-config 1.3, 1.4).

use super::address::{Address, Protocol, percent_decode};
use super::connect::Client;
use super::grpc;
use super::limits::{DRAIN_TIMEOUT, EXCERPT_CHARS_MAX, RESPONSE_BYTES_MAX};
use super::settings::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hmac::{Hmac, Mac};
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode, header};
use sha2::Sha256;
use std::error::Error;
use tokio::sync::Semaphore;

const USER_AGENT: &str = concat!("wukongim/", env!("CARGO_PKG_VERSION"));

/// What is sent.
pub struct Call {
    /// The data source has none.
    pub event: Option<&'static str>,
    pub id: String,
    /// JSON.
    pub body: Vec<u8>,
    /// It is a question. Else the status of HTTP is all that counts.
    pub needs_response_body: bool,
}

/// Why a call did not succeed.
pub struct CallFailure {
    /// Nobody looked at what it carried.
    pub unavailable: bool,
    /// Of HTTP, if that is what failed.
    pub status: Option<StatusCode>,
    pub reason: String,
    /// The receiver's own words, which may repeat anything that it was sent.
    pub response_body: Bytes,
}

impl CallFailure {
    pub fn new(reason: impl Into<String>) -> Self {
        Self { unavailable: false, status: None, reason: reason.into(), response_body: Bytes::new() }
    }

    /// Only the innermost cause says something to an operator.
    fn from_error(context: &str, error: &(dyn Error + 'static)) -> Self {
        let cause = std::iter::successors(Some(error), |&e| e.source()).last().unwrap_or(error);
        Self::new(format!("{context}: {cause}"))
    }
}

/// A receiver with the connections to it.
pub struct Endpoint {
    pub address: Address,
    pub secret: Option<Secret>,
    pub client: Client,
    /// One for each call that may be under way.
    pub permits: Semaphore,
}

impl Endpoint {
    /// Makes the call once, and gives the data of its answer. The caller has the deadline.
    pub async fn call(&self, call: Call) -> Result<Bytes, CallFailure> {
        let _permit = self.permits.acquire().await;
        let needs_response_body = call.needs_response_body;
        let request = self.build_request(call).map_err(|e| CallFailure::from_error("no request can be made", &e))?;
        let response = self.client.request(request).await.map_err(|e| match e.is_connect() {
            true => CallFailure { unavailable: true, ..CallFailure::from_error("no connection", &e) },
            false => CallFailure::from_error("the connection broke", &e),
        })?;
        match (response.status(), self.address.protocol) {
            (status, _) if !status.is_success() => {
                let unavailable = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
                let hint =
                    if status.is_redirection() { " (redirects are not followed: set the final URL)" } else { "" };
                let response_body =
                    if needs_response_body && status.is_client_error() && status != StatusCode::PAYLOAD_TOO_LARGE {
                        // It may be a refusal, so it has all the time of the call.
                        read_body(response.into_body()).await.map(Collected::to_bytes).unwrap_or_default()
                    } else {
                        drain_body(response).await
                    };
                Err(CallFailure {
                    unavailable,
                    status: Some(status),
                    reason: format!("status {status}{hint}"),
                    response_body,
                })
            }
            (_, Protocol::Grpc) => read_grpc_response(response).await,
            (_, Protocol::Http) if needs_response_body => Ok(read_body(response.into_body()).await?.to_bytes()),
            (_, Protocol::Http) => Ok(drain_body(response).await),
        }
    }

    fn build_request(&self, call: Call) -> hyper::http::Result<Request<Full<Bytes>>> {
        let mut request = Request::post(self.address.url_for_event(call.event))
            .header(header::USER_AGENT, USER_AGENT)
            .header("x-call-id", call.id);
        if self.address.protocol == Protocol::Grpc {
            if let Some(Secret(secret)) = &self.secret {
                request = request.header("auth_token", secret);
            }
            let body = grpc::encode_request(call.event.unwrap_or_default(), call.body);
            return request
                .header(header::CONTENT_TYPE, "application/grpc")
                .header(header::TE, "trailers")
                .body(body.into());
        }
        if let Some(Secret(secret)) = &self.secret {
            let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length");
            let signature = mac.chain_update(&call.body).finalize().into_bytes();
            request = request.header("x-signature-256", format!("sha256={signature:x}"));
        }
        if let Some(credentials) = &self.address.credentials {
            request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
        }
        request.header(header::CONTENT_TYPE, "application/json").body(call.body.into())
    }

    /// A failure as one short line for operators, without our secrets should the receiver have repeated them.
    pub fn describe_failure(&self, failure: &CallFailure) -> String {
        let credentials = self.address.credentials.as_deref().unwrap_or_default();
        let (plaintext, encoded) = (String::from_utf8_lossy(credentials), STANDARD.encode(credentials));
        let password = plaintext.split_once(':').map(|(_, password)| password);
        let secrets = [self.secret.as_ref().map(|s| &*s.0), self.address.uri.query(), Some(&*encoded), password];
        let excerpt = String::from_utf8_lossy(&failure.response_body).into_owned();
        let excerpt = secrets
            .into_iter()
            .flatten()
            .filter(|s| !s.is_empty())
            .fold(excerpt, |excerpt, s| excerpt.replace(s, "***"));
        let excerpt: String =
            excerpt.trim().chars().take(EXCERPT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
        if excerpt.is_empty() { failure.reason.clone() } else { format!("{}: {excerpt}", failure.reason) }
    }
}

async fn read_body(body: Incoming) -> Result<Collected<Bytes>, CallFailure> {
    Limited::new(body, RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|e| CallFailure::from_error("the answer cannot be read", &*e))
}

/// The body of an answer whose status has decided already; nothing if it is slow, long or cut off.
async fn drain_body(response: Response<Incoming>) -> Bytes {
    let body = tokio::time::timeout(DRAIN_TIMEOUT, read_body(response.into_body())).await;
    body.ok().and_then(Result::ok).map(Collected::to_bytes).unwrap_or_default()
}

async fn read_grpc_response(response: Response<Incoming>) -> Result<Bytes, CallFailure> {
    let (head, body) = response.into_parts();
    // An error often comes in the head alone.
    let body = if head.headers.contains_key("grpc-status") { Collected::default() } else { read_body(body).await? };
    let field = |name: &str| body.trailers().unwrap_or(&head.headers).get(name).and_then(|value| value.to_str().ok());
    let status =
        field("grpc-status").ok_or_else(|| CallFailure::new("the answer is not gRPC: it has no grpc-status"))?;
    if status != grpc::OK {
        return Err(CallFailure {
            unavailable: status == grpc::UNAVAILABLE,
            status: None,
            reason: format!("gRPC status {:?}", tonic::Code::from_bytes(status.as_bytes())),
            response_body: percent_decode(field("grpc-message").unwrap_or_default()).into(),
        });
    }
    let event_response =
        grpc::decode_response(&body.to_bytes()).ok_or_else(|| CallFailure::new("the answer is no EventResp"))?;
    match event_response.status {
        grpc::SUCCESS => Ok(event_response.data),
        other => Err(CallFailure {
            response_body: event_response.data,
            ..CallFailure::new(format!("EventResp.status is {other}, and success is 1"))
        }),
    }
}
