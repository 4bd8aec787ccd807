//! An async client for the server's HTTP API, which backends use to manage accounts, channels, messages and
//! conversations.
//!
//! This module contains the HTTP transport and the error type. The methods for individual routes are in `calls.rs`.

mod calls;
mod types;

pub use types::{ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token};

use std::fmt;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use wukong_proto::ReasonCode;

use crate::limits::{RESPONSE_BYTES_MAX, RESPONSE_IDLE_TIMEOUT};
use crate::tls;

/// An error from a request to the HTTP API.
#[derive(Debug)]
pub enum ApiError {
    /// The request could not be built, for example because the address or the token is invalid.
    Request(String),
    /// The connection failed, broke or timed out. The server may or may not have executed the request.
    ///
    /// The typed methods of [`Api`] are safe to retry, with one exception: a message with the flag `NO_PERSIST` is
    /// never stored, so a retry may deliver it twice.
    Unreachable(String),
    /// The response does not have the expected format, or is too large.
    Malformed(&'static str),
    /// The HTTP status is not 200. Holds the status and the first 300 bytes of the response body.
    Status(u16, String),
    /// The server rejected the request with this reason code.
    Refused(ReasonCode),
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ApiError::Request(message) | ApiError::Unreachable(message) => f.write_str(message),
            ApiError::Malformed(message) => write!(f, "invalid response: {message}"),
            ApiError::Status(status, body) => write!(f, "status {status}: {body}"),
            ApiError::Refused(reason) => write!(f, "request rejected: {reason}"),
        }
    }
}

impl std::error::Error for ApiError {}

/// A client for the HTTP API of one server. Clones are cheap and share a connection pool.
///
/// ```no_run
/// # async fn example() -> Result<(), wukong_client::ApiError> {
/// use wukong_client::{Api, Channel, Draft};
///
/// let api = Api::new("127.0.0.1:5001");
/// let team = Channel::group("team");
/// api.create_channel(&team, &["alice", "bob"]).await?;
/// api.send("alice", &Draft::text(&team, "hello")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Api {
    /// The HTTP client. If the TLS setup failed, this holds the error, and every request fails with it.
    http: Result<Client<HttpsConnector<HttpConnector>, Full<Bytes>>, String>,
    /// The base URL, with a scheme and without a trailing slash.
    base_url: String,
    /// The manager token, which authorizes requests to the HTTP API. Empty if none is sent.
    manager_token: String,
}

impl Api {
    /// Creates a client for the API at `addr`, which is `host:port` with an optional `http://` or `https://` prefix.
    /// The first request opens the connection.
    ///
    /// With `https://`, the client trusts the system's CA certificates, or those in the file that `SSL_CERT_FILE`
    /// names.
    #[must_use]
    pub fn new(addr: &str) -> Api {
        let scheme = if addr.contains("://") { "" } else { "http://" };
        let base_url = format!("{scheme}{}", addr.trim_end_matches('/'));
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let http = tls::client_config(base_url.starts_with("https://"))
            .map(|tls| Client::builder(TokioExecutor::new()).build(HttpsConnector::from((tcp, tls))));
        Api { http, base_url, manager_token: String::new() }
    }

    /// Sets the manager token to send with each request, for servers that require one.
    #[must_use]
    pub fn with_manager_token(mut self, token: &str) -> Api {
        token.clone_into(&mut self.manager_token);
        self
    }

    /// Sends a GET request to any route and returns the raw response body. `path` must start with `/`, and its query
    /// must be percent-encoded.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub async fn get(&self, path: &str) -> Result<Bytes, ApiError> {
        self.call(Method::GET, path, Bytes::new()).await
    }

    /// Sends a POST request with a JSON body and returns the raw response body. Use this for routes that have no typed
    /// method.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Bytes, ApiError> {
        let body = serde_json::to_vec(body)
            .map_err(|e| ApiError::Request(format!("failed to encode request as JSON: {e}")))?;
        self.call(Method::POST, path, body.into()).await
    }

    /// Sends a POST request and deserializes the JSON response.
    async fn post_json<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, ApiError> {
        parse_json(&self.post(path, body).await?)
    }

    /// Sends a POST request to a route whose response has only a `status` field. The field is 200 on success, and a
    /// reason code otherwise.
    async fn post_expect_ok(&self, path: &str, body: &Value) -> Result<(), ApiError> {
        let response: Value = self.post_json(path, body).await?;
        match response["status"].as_u64() {
            Some(200) => Ok(()),
            Some(reason) => Err(ApiError::Refused(ReasonCode(u8::try_from(reason).unwrap_or_default()))),
            None => Err(ApiError::Malformed("missing field 'status'")),
        }
    }

    async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let uri: Uri = format!("{}{path}", self.base_url)
            .parse()
            .map_err(|_| ApiError::Request(format!("invalid URL: {}{path}", self.base_url)))?;
        let mut request = Request::new(Full::new(body));
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if !self.manager_token.is_empty() {
            // Upstream WuKongIM reads only the `token` header.
            for (name, scheme) in [("authorization", "Bearer "), ("token", "")] {
                let value = HeaderValue::from_str(&format!("{scheme}{}", self.manager_token))
                    .map_err(|_| ApiError::Request("the manager token is not a valid HTTP header value".to_owned()))?;
                request.headers_mut().insert(name, value);
            }
        }
        let http = self.http.as_ref().map_err(|reason| ApiError::Request(reason.clone()))?;
        let response =
            with_timeout(http.request(request)).await?.map_err(|e| ApiError::Unreachable(describe_error(&e)))?;
        let (status, body) = (response.status(), read_body(response).await?);
        if status.as_u16() == 200 {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(300)]).into_owned();
        Err(ApiError::Status(status.as_u16(), text))
    }
}

async fn with_timeout<F: Future>(future: F) -> Result<F::Output, ApiError> {
    let timed_out =
        |_| ApiError::Unreachable(format!("no response from the server for {} s", RESPONSE_IDLE_TIMEOUT.as_secs()));
    timeout(RESPONSE_IDLE_TIMEOUT, future).await.map_err(timed_out)
}

async fn read_body(response: Response<Incoming>) -> Result<Bytes, ApiError> {
    let mut body = response.into_body();
    let mut buffer = Vec::new();
    while let Some(frame) = with_timeout(body.frame()).await? {
        // A frame without data holds HTTP trailers, which are ignored.
        let Ok(data) = frame.map_err(|e| ApiError::Unreachable(describe_error(&e)))?.into_data() else { continue };
        if buffer.len() + data.len() > RESPONSE_BYTES_MAX {
            return Err(ApiError::Malformed("body is larger than 64 MiB"));
        }
        buffer.extend_from_slice(&data);
    }
    Ok(buffer.into())
}

fn parse_json<T: DeserializeOwned>(response: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(response).map_err(|_| ApiError::Malformed("body is not the JSON that this route returns"))
}

fn describe_error(error: &(dyn std::error::Error + 'static)) -> String {
    tls::describe_error(error, tls::SYSTEM_SETTING)
}
