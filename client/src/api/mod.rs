//! An async client for the server's HTTP API, which backends use to manage accounts, channels, messages and
//! conversations.
//!
//! This module contains the HTTP transport and the error type. The methods for individual routes are in `calls.rs`.

mod account;
mod admission;
mod calls;
mod decode;
mod directory;
mod files;
mod groups;
mod reports;
mod types;
mod user;
mod user_types;

pub use directory::name_labels;
pub use types::{ChannelFlags, Conversation, HistoryRange, Page, SendOptions, Token};
pub use user::UserApi;
pub use user_types::{Changes, ConversationPage, Edit, SettingsChange};
pub use wukong_types::receipts::{MessageReader as Reader, ReceiptsResponse as Readers};
pub use wukong_types::users::OnlineDevice;

use bytes::Bytes;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use wukong_proto::ReasonCode;
use wukong_types::operation::{self, Operation};
use wukong_types::{ErrorBody, Status};

use crate::http::{self, BodyError};
use crate::limits::{RESPONSE_BYTES_MAX, RESPONSE_IDLE_TIMEOUT};
use crate::session::Login;
use crate::tls;

/// Maximum length of the response body in [`ApiError::Status`]. It fits every error of the server with its remedy.
const ERROR_BODY_BYTES_MAX: usize = 2_048;

/// An error from a request to the HTTP API.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ApiError {
    /// The request could not be built, for example because the address or the token is invalid.
    #[error("{0}")]
    Request(String),
    /// The connection failed, broke or timed out. The server may or may not have executed the request.
    ///
    /// The typed methods of [`Api`] are safe to retry, with one exception: a message with the flag `NO_PERSIST` is
    /// never stored, so a retry may deliver it twice.
    #[error("{0}")]
    Unreachable(String),
    /// The response does not have the expected format, or is too large.
    #[error("invalid response: {0}")]
    Malformed(&'static str),
    /// The HTTP status is not 200. Holds the status and the first 2 KiB of the response body.
    #[error("status {0}: {1}")]
    Status(u16, String),
    /// The server rejected the request with this reason code.
    #[error("request rejected: {0}")]
    Refused(ReasonCode),
}

impl ApiError {
    /// Returns the server's name for the cause, such as `token_expired`, or `None` if the response has none.
    #[must_use]
    pub fn code(&self) -> Option<String> {
        let ApiError::Status(_, body) = self else { return None };
        serde_json::from_str::<ErrorBody>(body).ok()?.code.map(String::from)
    }
}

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
    http: Result<Client, ApiError>,
    /// The base URL, with a scheme and without a trailing slash.
    base_url: String,
    /// The manager token, which authorizes requests to the HTTP API. Empty if none is sent.
    manager_token: String,
    /// The credentials for the client API. `None` unless this value is part of a [`UserApi`].
    login: Option<Login>,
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
        let http = match tls::client_config(base_url.starts_with("https://")) {
            Ok(tls) => http::client_builder(tls).read_timeout(RESPONSE_IDLE_TIMEOUT).build().map_err(|e| to_error(&e)),
            Err(e) => Err(ApiError::Request(e.to_string())),
        };
        Api { http, base_url, manager_token: String::new(), login: None }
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
        Ok(self.request(Method::GET, path, Bytes::new()).await?.0)
    }

    /// Sends a POST request with a JSON body and returns the raw response body. Use this for routes that have no typed
    /// method. Convert a request of the [`types`](crate::types) with [`to_json`](crate::types::input::to_json)
    /// first.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Bytes, ApiError> {
        let body = serde_json::to_vec(body)
            .map_err(|e| ApiError::Request(format!("failed to encode request as JSON: {e}")))?;
        Ok(self.request(Method::POST, path, body.into()).await?.0)
    }

    /// Calls any [declared operation](crate::types::op) as the backend. An operation whose path has a parameter, or
    /// whose response has no type, does not compile. The request has no [`Operation::Query`].
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub async fn call<O: Operation>(
        &self,
        subject: &O::Subject,
        request: &O::Request,
    ) -> Result<O::Response, ApiError> {
        Ok(self.call_with_epoch::<O>(subject, request).await?.0)
    }

    /// Like [`Self::call`], but also returns the content epoch of the response.
    async fn call_with_epoch<O: Operation>(
        &self,
        subject: &O::Subject,
        request: &O::Request,
    ) -> Result<(O::Response, u64), ApiError> {
        const { assert!(O::DECLARATION.access.allows_backend(), "the backend may not call this operation") };
        const { assert!(O::DECLARATION.path_parameter.is_none(), "the path has a parameter; use `get` or `post`") };
        const { assert!(!O::DECLARATION.responses.is_empty(), "the response has no type; use `get` or `post`") };
        let fields = O::backend_body(subject, request);
        let (response, epoch) = match O::DECLARATION.method {
            operation::Method::Post => self.request(Method::POST, O::PATH, fields.to_string().into()).await?,
            _ => self.request(Method::GET, &with_query(O::PATH, &fields), Bytes::new()).await?,
        };
        Ok((parse_json(&response)?, epoch))
    }

    /// Calls an operation that is not made for a user, and whose response has only a status.
    async fn call_ok<O: Operation<Subject = (), Response = Status>>(
        &self,
        request: &O::Request,
    ) -> Result<(), ApiError> {
        expect_ok(self.call::<O>(&(), request).await?)
    }

    /// Sends `body`, and returns the JSON response and its content epoch.
    async fn post_with_epoch<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<(T, u64), ApiError> {
        let (response, epoch) = self.request(Method::POST, path, body.to_string().into()).await?;
        Ok((parse_json(&response)?, epoch))
    }

    /// Returns the body of the response and its content epoch, which is 0 if the server reports none.
    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<(Bytes, u64), ApiError> {
        let url = format!("{}{path}", self.base_url);
        let url = reqwest::Url::parse(&url).map_err(|_| ApiError::Request(format!("invalid URL: {url}")))?;
        let mut request = self.http.clone()?.request(method, url).header(CONTENT_TYPE, "application/json").body(body);
        if !self.manager_token.is_empty() {
            // Upstream WuKongIM reads only the `token` header.
            for (name, scheme) in [("authorization", "Bearer "), ("token", "")] {
                let value = HeaderValue::from_str(&format!("{scheme}{}", self.manager_token))
                    .map_err(|_| ApiError::Request("the manager token is not a valid HTTP header value".to_owned()))?;
                request = request.header(name, value);
            }
        }
        if let Some(Login { uid, token, device_flag, .. }) = &self.login {
            // A colon would end the user name, so the server expects `#` in its place.
            request = request.basic_auth(uid.replace(':', "#"), Some(token));
            request = request.header("x-wk-device-flag", u16::from(*device_flag));
        }
        let mut response = request.send().await.map_err(|e| to_error(&e))?;
        let body = http::read_body(&mut response, RESPONSE_BYTES_MAX).await.map_err(|e| match e {
            BodyError::TooLarge(_) => ApiError::Malformed("body is larger than 64 MiB"),
            BodyError::Transport(e) => to_error(&e),
        })?;
        if response.status() == StatusCode::OK {
            let epoch = response.headers().get("x-wk-content-epoch").and_then(|text| text.to_str().ok()?.parse().ok());
            return Ok((body, epoch.unwrap_or_default()));
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(ERROR_BODY_BYTES_MAX)]).into_owned();
        Err(ApiError::Status(response.status().as_u16(), text))
    }
}

/// Returns `path` with a query parameter for each of the `fields` of a request.
fn with_query(path: &str, fields: &Value) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in fields.as_object().into_iter().flatten() {
        query.append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    match query.finish() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Checks the field `status`, which is 200 on success and a reason code otherwise.
fn expect_ok(response: Status) -> Result<(), ApiError> {
    match response.status {
        200 => Ok(()),
        reason => Err(ApiError::Refused(ReasonCode(u8::try_from(reason).unwrap_or_default()))),
    }
}

pub(crate) fn parse_json<T: DeserializeOwned>(response: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(response).map_err(|_| ApiError::Malformed("body is not the JSON that this route returns"))
}

fn to_error(error: &reqwest::Error) -> ApiError {
    let cause = tls::describe_error(error, tls::SYSTEM_SETTING);
    if error.is_builder() {
        ApiError::Request(cause)
    } else if error.is_timeout() {
        ApiError::Unreachable(format!("no response from the server for {} s", RESPONSE_IDLE_TIMEOUT.as_secs()))
    } else {
        ApiError::Unreachable(cause)
    }
}
