//! The HTTP API of a server, for back ends: accounts, channels, messages, conversations.

mod calls;
mod types;

pub use types::{ChannelFlags, Conversation, History, OnlineDevice, Page, SendOptions, Token};

use std::fmt;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use wukong_proto::ReasonCode;

use crate::limits::{ANSWER_BYTES_MAX, ANSWER_PAUSE_MAX};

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
            ApiError::Request(what) | ApiError::Unreachable(what) => f.write_str(what),
            ApiError::Malformed(what) => write!(f, "the answer is not as expected: {what}"),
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
    http: Client<HttpConnector, Full<Bytes>>,
    addr: String,
    token: String,
}

impl Api {
    /// The API at `addr`, which is `host:port`, with or without `http://`. Connects with the first call.
    #[must_use]
    pub fn new(addr: &str) -> Api {
        let addr = addr.strip_prefix("http://").unwrap_or(addr).trim_end_matches('/').to_owned();
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Api { http: Client::builder(TokioExecutor::new()).build(connector), addr, token: String::new() }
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
    async fn ask<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, ApiError> {
        read(&self.post(path, body).await?)
    }

    /// The same for a route that says only whether it did what was asked.
    async fn order(&self, path: &str, body: &Value) -> Result<(), ApiError> {
        let answer: Value = self.ask(path, body).await?;
        match answer["status"].as_u64() {
            Some(200) => Ok(()),
            Some(reason) => Err(ApiError::Refused(ReasonCode(u8::try_from(reason).unwrap_or_default()))),
            None => Err(ApiError::Malformed("no member 'status'")),
        }
    }

    async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let uri: Uri = format!("http://{}{path}", self.addr)
            .parse()
            .map_err(|_| ApiError::Request(format!("http://{}{path} is no address", self.addr)))?;
        let mut request = Request::new(Full::new(body));
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if !self.token.is_empty() {
            let token = HeaderValue::from_str(&self.token);
            let token =
                token.map_err(|_| ApiError::Request("the manager token cannot stand in a header".to_owned()))?;
            request.headers_mut().insert("token", token);
        }
        let answer = in_time(self.http.request(request)).await?.map_err(|e| ApiError::Unreachable(causes(&e)))?;
        let (status, body) = (answer.status(), whole(answer).await?);
        if status.as_u16() == 200 {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(300)]).into_owned();
        Err(ApiError::Status(status.as_u16(), text))
    }
}

async fn in_time<F: Future>(future: F) -> Result<F::Output, ApiError> {
    let silent = |_| ApiError::Unreachable(format!("the server says nothing for {} s", ANSWER_PAUSE_MAX.as_secs()));
    timeout(ANSWER_PAUSE_MAX, future).await.map_err(silent)
}

async fn whole(answer: Response<Incoming>) -> Result<Bytes, ApiError> {
    let mut body = answer.into_body();
    let mut all = Vec::new();
    while let Some(frame) = in_time(body.frame()).await? {
        let Ok(data) = frame.map_err(|e| ApiError::Unreachable(causes(&e)))?.into_data() else { continue };
        if all.len() + data.len() > ANSWER_BYTES_MAX {
            return Err(ApiError::Malformed("it is longer than 64 MiB"));
        }
        all.extend_from_slice(&data);
    }
    Ok(all.into())
}

fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(answer).map_err(|_| ApiError::Malformed("it is not the JSON of this route"))
}

/// The innermost cause of an error says what happened, the outer ones where.
fn causes(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
