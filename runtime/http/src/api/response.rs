//! Builds HTTP responses, including the JSON envelopes (standard response shapes) that http-api 2.1 defines and names.

use crate::auth::AuthError;
use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use wukong_api::error::Refusal;
use wukong_net::rpc::RpcError;
use wukong_net::shards::refusal_text;
use wukong_proto::ReasonCode;

const CONTENT_TYPE_JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const CONTENT_TYPE_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

#[derive(Serialize)]
struct StatusBody {
    status: u16,
}

#[derive(Serialize)]
struct ErrorBody<'a> {
    msg: &'a str,
    status: u16,
}

/// An error response with the body `{"msg": ..., "status": ...}`. Like upstream, the API uses HTTP 400 for almost every
/// failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpError {
    /// The HTTP status code.
    pub code: StatusCode,
    /// The `status` field of the body. It equals `code`, except in the few cases where upstream sends another value
    /// with HTTP 400.
    pub status: u16,
    pub msg: String,
}

impl HttpError {
    /// Creates an HTTP 400 error.
    pub fn new(msg: impl Into<String>) -> Self {
        Self::with_code(StatusCode::BAD_REQUEST, msg)
    }

    /// Creates an HTTP 400 error whose body contains `status` instead of 400.
    pub fn with_status(status: u16, msg: impl Into<String>) -> Self {
        Self { status, ..Self::new(msg) }
    }

    /// Creates an error with the given HTTP status code. Use it for failures that have no upstream equivalent, such as
    /// size limits and request timeouts.
    pub fn with_code(code: StatusCode, msg: impl Into<String>) -> Self {
        Self { code, status: code.as_u16(), msg: msg.into() }
    }

    /// Creates the error for a missing or wrong manager token. `problem` continues a sentence about "the token".
    pub fn bad_token(problem: &str) -> Self {
        let reason = format!(
            "the token {problem}; send this server's managerToken (WK_MANAGERTOKEN) as `Authorization: Bearer TOKEN` \
             or in the `token` header"
        );
        Self::with_code(StatusCode::UNAUTHORIZED, reason)
    }

    /// Creates the error for a request that uses the metrics token for another route.
    pub fn metrics_only() -> Self {
        Self::with_code(StatusCode::FORBIDDEN, "the metricsToken allows only /metrics; use the managerToken")
    }
}

impl From<AuthError> for HttpError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Wrong => Self::bad_token("is incorrect"),
            AuthError::Throttled => Self::with_code(
                StatusCode::TOO_MANY_REQUESTS,
                "too many wrong tokens or passwords came from this address; try again in a minute",
            ),
        }
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal_text(refusal))
    }
}

impl From<RpcError> for HttpError {
    fn from(error: RpcError) -> Self {
        Self::new(error.msg)
    }
}

impl axum::response::IntoResponse for HttpError {
    fn into_response(self) -> Response {
        json(self.code, &ErrorBody { msg: &self.msg, status: self.status })
    }
}

pub fn json<T: Serialize>(code: StatusCode, value: &T) -> Response {
    match serde_json::to_vec(value) {
        Ok(bytes) => build(code, CONTENT_TYPE_JSON, bytes),
        Err(e) => serialization_error(&e),
    }
}

/// Returns HTTP 500 for a serialization failure. This is not expected to happen, but the client must not mistake it for
/// success.
pub fn serialization_error(error: &serde_json::Error) -> Response {
    build(StatusCode::INTERNAL_SERVER_ERROR, CONTENT_TYPE_TEXT, error.to_string())
}

/// Returns HTTP 200 with a body that is already JSON text.
pub fn json_text(text: impl Into<Body>) -> Response {
    build(StatusCode::OK, CONTENT_TYPE_JSON, text)
}

fn build(code: StatusCode, content_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Returns the `OK` envelope: `{"status":200}`.
pub fn ok() -> Response {
    json(StatusCode::OK, &StatusBody { status: 200 })
}

/// Returns the `STATUS(n)` envelope: HTTP 200 with a reason code in `status`. Upstream reports some rejections this
/// way.
pub fn status(reason: ReasonCode) -> Response {
    json(StatusCode::OK, &StatusBody { status: u16::from(reason.0) })
}

/// Returns the `STATUS(404)` envelope: HTTP 200 with `{"status":404}`.
pub fn message_not_found() -> Response {
    json(StatusCode::OK, &StatusBody { status: 404 })
}

/// Returns the `DATA(x)` envelope: `{"status":200,"data":x}`.
pub fn data<T: Serialize>(value: &T) -> Response {
    #[derive(Serialize)]
    struct DataBody<'a, T> {
        status: u16,
        data: &'a T,
    }
    json(StatusCode::OK, &DataBody { status: 200, data: value })
}

/// Returns HTTP 200 with `value` as the JSON body, without an envelope.
pub fn raw<T: Serialize>(value: &T) -> Response {
    json(StatusCode::OK, value)
}

/// Serializes one element of a large response in advance, to save memory. The JSON text needs about a tenth of the
/// memory that the same element needs as a `serde_json::Value`.
///
/// # Errors
/// Returns HTTP 500 if serialization fails, which is not expected for the server's own types.
pub fn to_raw_json<T: Serialize>(value: &T) -> Result<Box<RawValue>, HttpError> {
    to_raw_value(value).map_err(|e| HttpError::with_code(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))
}

pub fn text(code: StatusCode, body: impl Into<Body>) -> Response {
    build(code, CONTENT_TYPE_TEXT, body)
}

/// Returns the plain-text 404 response for an unknown path or method.
pub fn not_found() -> Response {
    build(StatusCode::NOT_FOUND, HeaderValue::from_static("text/plain"), "404 page not found")
}

pub fn empty(code: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = code;
    response
}
