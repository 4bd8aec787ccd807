//! The HTTP API of a server, for back ends: accounts, channels, messages, conversations.

mod calls;
mod types;

pub use types::{ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token};

use std::fmt;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, Uri};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use wukong_proto::ReasonCode;

use crate::limits::{RESPONSE_BYTES_MAX, RESPONSE_IDLE_TIMEOUT};

/// Why a call has no usable answer.
#[derive(Debug)]
pub enum ApiError {
    /// The address or the token cannot stand in a request; the text says what is wrong.
    Request(String),
    /// The server cannot be reached, or went away before it had answered. Whether it did what was asked is unknown; every
    /// call of [`Api`] may be repeated.
    Unreachable(String),
    /// What answers is not this API, or its answer is too long.
    Malformed(&'static str),
    /// The HTTP status is not 200; the text is the beginning of the answer.
    Status(u16, String),
    /// The server understood, and refused for this reason.
    Refused(ReasonCode),
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ApiError::Request(message) | ApiError::Unreachable(message) => f.write_str(message),
            ApiError::Malformed(message) => write!(f, "the answer is not as expected: {message}"),
            ApiError::Status(status, body) => write!(f, "status {status}: {body}"),
            ApiError::Refused(reason) => write!(f, "refused: {reason}"),
        }
    }
}

impl std::error::Error for ApiError {}

/// The HTTP API of one server. Copies are cheap, and share the connections.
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
    /// Or why there can be no connections.
    http: Result<Client<HttpsConnector<HttpConnector>, Full<Bytes>>, String>,
    /// With its scheme.
    addr: String,
    token: String,
}

impl Api {
    /// The API at `addr`, which is `host:port`, with or without `http://`. Connects with the first call.
    ///
    /// With `https://` it speaks TLS, and believes the authorities of the system, or those in the file that `SSL_CERT_FILE` names.
    #[must_use]
    pub fn new(addr: &str) -> Api {
        let scheme = if addr.contains("://") { "" } else { "http://" };
        let addr = format!("{scheme}{}", addr.trim_end_matches('/'));
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let http =
            tls_config(&addr).map(|tls| Client::builder(TokioExecutor::new()).build(HttpsConnector::from((tcp, tls))));
        Api { http, addr, token: String::new() }
    }

    /// Shows `token` as the manager token with each call, where the server wants one.
    #[must_use]
    pub fn with_manager_token(mut self, token: &str) -> Api {
        token.clone_into(&mut self.token);
        self
    }

    /// GET of any route: its answer as it came. `path` begins with `/`, and its query is encoded.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn get(&self, path: &str) -> Result<Bytes, ApiError> {
        self.call(Method::GET, path, Bytes::new()).await
    }

    /// POST of any route with a JSON body: its answer as it came. For routes that have no method here.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Bytes, ApiError> {
        let body = serde_json::to_vec(body).map_err(|e| ApiError::Request(format!("the body is no JSON: {e}")))?;
        self.call(Method::POST, path, body.into()).await
    }

    /// The same for a route that answers with data.
    async fn post_json<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, ApiError> {
        parse_json(&self.post(path, body).await?)
    }

    /// The same for a route that says only whether it did what was asked.
    async fn post_expect_ok(&self, path: &str, body: &Value) -> Result<(), ApiError> {
        let response: Value = self.post_json(path, body).await?;
        match response["status"].as_u64() {
            Some(200) => Ok(()),
            Some(reason) => Err(ApiError::Refused(ReasonCode(u8::try_from(reason).unwrap_or_default()))),
            None => Err(ApiError::Malformed("no member 'status'")),
        }
    }

    async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let uri: Uri = format!("{}{path}", self.addr)
            .parse()
            .map_err(|_| ApiError::Request(format!("{}{path} is no address", self.addr)))?;
        let mut request = Request::new(Full::new(body));
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if !self.token.is_empty() {
            let token = HeaderValue::from_str(&self.token);
            let token =
                token.map_err(|_| ApiError::Request("the manager token cannot stand in a header".to_owned()))?;
            request.headers_mut().insert("token", token);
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

/// Whose certificates are believed. Those of the system are read only for an address that needs them.
fn tls_config(addr: &str) -> Result<ClientConfig, String> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; what has one takes too long to build")]
    let builder = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    let builder = if addr.starts_with("https://") {
        builder.with_native_roots().map_err(|e| format!("{e}: install ca-certificates, or set SSL_CERT_FILE"))?
    } else {
        builder.with_root_certificates(RootCertStore::empty())
    };
    Ok(builder.with_no_client_auth())
}

async fn with_timeout<F: Future>(future: F) -> Result<F::Output, ApiError> {
    let timed_out =
        |_| ApiError::Unreachable(format!("the server says nothing for {} s", RESPONSE_IDLE_TIMEOUT.as_secs()));
    timeout(RESPONSE_IDLE_TIMEOUT, future).await.map_err(timed_out)
}

async fn read_body(response: Response<Incoming>) -> Result<Bytes, ApiError> {
    let mut body = response.into_body();
    let mut buffer = Vec::new();
    while let Some(frame) = with_timeout(body.frame()).await? {
        let Ok(data) = frame.map_err(|e| ApiError::Unreachable(describe_error(&e)))?.into_data() else { continue };
        if buffer.len() + data.len() > RESPONSE_BYTES_MAX {
            return Err(ApiError::Malformed("it is longer than 64 MiB"));
        }
        buffer.extend_from_slice(&data);
    }
    Ok(buffer.into())
}

fn parse_json<T: DeserializeOwned>(response: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(response).map_err(|_| ApiError::Malformed("it is not the JSON of this route"))
}

/// The innermost cause of an error says what happened, the outer ones where.
fn describe_error(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let cause = innermost.to_string();
    let hints = [
        ("UnknownIssuer", " (SSL_CERT_FILE names an authority of your own)"),
        (
            "CaUsedAsEndEntity",
            " (the server shows an authority's own certificate; docs/operations/tls.md shows how to make one for it)",
        ),
    ];
    let hint = hints.iter().find(|(name, _)| cause.contains(name)).map_or("", |(_, hint)| hint);
    cause + hint
}
