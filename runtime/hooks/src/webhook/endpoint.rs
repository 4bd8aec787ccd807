//! Makes a single call to a backend over HTTP or gRPC, and classifies failures (webhooks-and-config 1.3, 1.4).

use super::address::{Address, Protocol};
use super::connect::describe_error;
use super::grpc;
use super::limits::{DRAIN_TIMEOUT, EXCERPT_CHARS_MAX, RESPONSE_BYTES_MAX};
use super::settings::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use reqwest::header::{self, HeaderMap, InvalidHeaderValue};
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use sha2::Sha256;
use std::error::Error;
use tokio::sync::Semaphore;
use wukong_client::http;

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
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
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
    pub fn from_error(context: &str, error: &(dyn Error + 'static)) -> Self {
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
        let headers = self.headers(&call).map_err(|e| CallFailure::from_error("failed to build the request", &e))?;
        if self.address.protocol == Protocol::Grpc {
            return grpc::call(self, headers, call).await;
        }
        let request = self.client.post(self.address.url_for_event(call.event)).headers(headers).body(call.body);
        let response = send(request, call.needs_response_body).await?;
        if call.needs_response_body { read_body(response).await } else { Ok(drain_body(response).await) }
    }

    fn headers(&self, call: &Call) -> Result<HeaderMap, InvalidHeaderValue> {
        let mut headers = HeaderMap::new();
        headers.insert("x-call-id", call.id.parse()?);
        if self.address.protocol == Protocol::Grpc {
            if let Some(Secret(secret)) = &self.secret {
                headers.insert("auth_token", secret.parse()?);
            }
            return Ok(headers);
        }
        if let Some(Secret(secret)) = &self.secret {
            let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
            let signature = base16ct::lower::encode_string(&mac.chain_update(&call.body).finalize().into_bytes());
            headers.insert("x-signature-256", format!("sha256={signature}").parse()?);
        }
        headers.insert(header::CONTENT_TYPE, "application/json".parse()?);
        Ok(headers)
    }

    /// Formats a failure as one short line for operators. Configured secrets are masked, in case the backend echoed
    /// them.
    pub fn describe_failure(&self, failure: &CallFailure) -> String {
        let credentials = self.address.credentials.as_deref().unwrap_or_default();
        let plaintext = String::from_utf8_lossy(credentials);
        let encoded = STANDARD.encode(credentials);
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

/// Sends `request` and returns the response if its status is 2xx. `needs_response_body` is as in [`Call`].
pub async fn send(request: RequestBuilder, needs_response_body: bool) -> Result<Response, CallFailure> {
    let response = request.send().await.map_err(|e| match e.is_connect() {
        true => CallFailure { unavailable: true, ..CallFailure::from_error("no connection", &e) },
        false if e.is_builder() => CallFailure::from_error("failed to build the request", &e),
        false => CallFailure::from_error("the connection was lost", &e),
    })?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let unavailable = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let hint = if status.is_redirection() { " (redirects are not followed: set the final URL)" } else { "" };
    let response_body = if needs_response_body && status.is_client_error() && status != StatusCode::PAYLOAD_TOO_LARGE {
        // The body of a 4xx response to a check may say `"allow": false`. It then decides the result, so
        // `DRAIN_TIMEOUT` must not cut it short.
        read_body(response).await.unwrap_or_default()
    } else {
        drain_body(response).await
    };
    Err(CallFailure { unavailable, status: Some(status), reason: format!("status {status}{hint}"), response_body })
}

async fn read_body(mut response: Response) -> Result<Bytes, CallFailure> {
    let body = http::read_body(&mut response, RESPONSE_BYTES_MAX).await;
    body.map_err(|e| CallFailure::from_error("failed to read the response", &e))
}

/// Reads a response body that does not affect the result of the call, so that the connection can be reused. Returns an
/// empty body if the response is slow, too large or truncated.
async fn drain_body(response: Response) -> Bytes {
    tokio::time::timeout(DRAIN_TIMEOUT, read_body(response)).await.ok().and_then(Result::ok).unwrap_or_default()
}
