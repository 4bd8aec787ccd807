//! Makes a single call to a backend over HTTP or gRPC, and classifies failures (webhooks-and-config 1.3, 1.4).

use super::address::{Address, Protocol, percent_decode};
use super::connect::{Client, describe_error};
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

/// A request to a backend.
pub struct Call {
    /// The event name, or `None` for a data source request.
    pub event: Option<&'static str>,
    /// The value of the `x-call-id` header.
    pub id: String,
    /// The JSON body.
    pub body: Vec<u8>,
    /// `true` if the caller needs the response body. Otherwise, the status alone decides the result of an HTTP call.
    pub needs_response_body: bool,
}

/// A failed call to a backend.
pub struct CallFailure {
    /// `true` if the backend was unreachable or overloaded. In that case, the content of the call did not cause the
    /// failure.
    pub unavailable: bool,
    /// The HTTP status, if the call failed because the status was not 2xx.
    pub status: Option<StatusCode>,
    /// A description for operators. It contains no text from the response body.
    pub reason: String,
    /// The backend's response body. It may echo any part of the request, including secrets.
    pub response_body: Bytes,
}

impl CallFailure {
    pub fn new(reason: impl Into<String>) -> Self {
        Self { unavailable: false, status: None, reason: reason.into(), response_body: Bytes::new() }
    }

    /// Creates a failure from the root cause of `error`. The outer errors are too generic to help an operator.
    fn from_error(context: &str, error: &(dyn Error + 'static)) -> Self {
        Self::new(format!("{context}: {}", describe_error(error)))
    }
}

/// The address, signing secret and connection pool of one backend.
pub struct Endpoint {
    pub address: Address,
    pub secret: Option<Secret>,
    pub client: Client,
    /// Limits the number of in-flight calls.
    pub permits: Semaphore,
}

impl Endpoint {
    /// Makes one attempt and returns the response body. The caller must apply the timeout.
    pub async fn call(&self, call: Call) -> Result<Bytes, CallFailure> {
        let _permit = self.permits.acquire().await;
        let needs_response_body = call.needs_response_body;
        let request =
            self.build_request(call).map_err(|e| CallFailure::from_error("failed to build the request", &e))?;
        let response = self.client.request(request).await.map_err(|e| match e.is_connect() {
            true => CallFailure { unavailable: true, ..CallFailure::from_error("no connection", &e) },
            false => CallFailure::from_error("the connection was lost", &e),
        })?;
        match (response.status(), self.address.protocol) {
            (status, _) if !status.is_success() => {
                let unavailable = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
                let hint =
                    if status.is_redirection() { " (redirects are not followed: set the final URL)" } else { "" };
                let response_body =
                    if needs_response_body && status.is_client_error() && status != StatusCode::PAYLOAD_TOO_LARGE {
                        // The body of a 4xx response to a check may say `"allow": false`. It then decides the result,
                        // so `DRAIN_TIMEOUT` must not cut it short.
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
            let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
            let signature = mac.chain_update(&call.body).finalize().into_bytes();
            request = request.header("x-signature-256", format!("sha256={signature:x}"));
        }
        if let Some(credentials) = &self.address.credentials {
            request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
        }
        request.header(header::CONTENT_TYPE, "application/json").body(call.body.into())
    }

    /// Formats a failure as one short line for operators. Configured secrets are masked, in case the backend echoed
    /// them.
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
        .map_err(|e| CallFailure::from_error("failed to read the response", &*e))
}

/// Reads a response body that does not affect the result of the call, so that the connection can be reused. Returns an
/// empty body if the response is slow, too large or truncated.
async fn drain_body(response: Response<Incoming>) -> Bytes {
    let body = tokio::time::timeout(DRAIN_TIMEOUT, read_body(response.into_body())).await;
    body.ok().and_then(Result::ok).map(Collected::to_bytes).unwrap_or_default()
}

async fn read_grpc_response(response: Response<Incoming>) -> Result<Bytes, CallFailure> {
    let (head, body) = response.into_parts();
    // A gRPC error often has its status in the headers and no body (a "Trailers-Only" response).
    let body = if head.headers.contains_key("grpc-status") { Collected::default() } else { read_body(body).await? };
    let field = |name: &str| body.trailers().unwrap_or(&head.headers).get(name).and_then(|value| value.to_str().ok());
    let status =
        field("grpc-status").ok_or_else(|| CallFailure::new("the response is not gRPC: it has no grpc-status"))?;
    if status != grpc::OK {
        return Err(CallFailure {
            unavailable: status == grpc::UNAVAILABLE,
            status: None,
            reason: format!("gRPC status {:?}", tonic::Code::from_bytes(status.as_bytes())),
            response_body: percent_decode(field("grpc-message").unwrap_or_default()).into(),
        });
    }
    let event_response = grpc::decode_response(&body.to_bytes())
        .ok_or_else(|| CallFailure::new("the response is not a valid EventResp"))?;
    match event_response.status {
        grpc::SUCCESS => Ok(event_response.data),
        other => Err(CallFailure {
            response_body: event_response.data,
            ..CallFailure::new(format!("EventResp.status is {other}, expected 1 (success)"))
        }),
    }
}
