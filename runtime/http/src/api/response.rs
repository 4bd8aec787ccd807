//! The envelopes of http-api 2.1.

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

/// A failed request: the reference answers 400 with this envelope, whatever the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpError {
    pub code: StatusCode,
    /// The member `status`: the code, but for the few cases where the reference says something else with 400.
    pub status: u16,
    pub msg: String,
}

impl HttpError {
    pub fn new(msg: impl Into<String>) -> Self {
        Self::with_code(StatusCode::BAD_REQUEST, msg)
    }

    /// 400 with another `status` in the envelope.
    pub fn with_status(status: u16, msg: impl Into<String>) -> Self {
        Self { status, ..Self::new(msg) }
    }

    /// For what the reference has no answer of its own (limits, time-outs of the request itself).
    pub fn with_code(code: StatusCode, msg: impl Into<String>) -> Self {
        Self { code, status: code.as_u16(), msg: msg.into() }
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

/// Our own values always serialise; should one not, the caller must not take it for success.
pub fn serialization_error(error: &serde_json::Error) -> Response {
    build(StatusCode::INTERNAL_SERVER_ERROR, CONTENT_TYPE_TEXT, error.to_string())
}

/// What is JSON already.
pub fn json_text(text: impl Into<Body>) -> Response {
    build(StatusCode::OK, CONTENT_TYPE_JSON, text)
}

fn build(code: StatusCode, content_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// `{"status":200}`.
pub fn ok() -> Response {
    json(StatusCode::OK, &StatusBody { status: 200 })
}

/// `STATUS(n)`: a refusal that the reference answers with HTTP 200.
pub fn status(reason: ReasonCode) -> Response {
    json(StatusCode::OK, &StatusBody { status: u16::from(reason.0) })
}

/// `STATUS(404)`: no such message.
pub fn message_not_found() -> Response {
    json(StatusCode::OK, &StatusBody { status: 404 })
}

/// `DATA(x)`.
pub fn data<T: Serialize>(value: &T) -> Response {
    #[derive(Serialize)]
    struct DataBody<'a, T> {
        status: u16,
        data: &'a T,
    }
    json(StatusCode::OK, &DataBody { status: 200, data: value })
}

/// The value itself, without envelope.
pub fn raw<T: Serialize>(value: &T) -> Response {
    json(StatusCode::OK, value)
}

/// An element of a long answer as text, which takes a tenth of what a tree of values does.
///
/// # Errors
/// It does not serialise, which our own values always do.
pub fn to_raw_json<T: Serialize>(value: &T) -> Result<Box<RawValue>, HttpError> {
    to_raw_value(value).map_err(|e| HttpError::with_code(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))
}

pub fn text(code: StatusCode, body: impl Into<Body>) -> Response {
    build(code, CONTENT_TYPE_TEXT, body)
}

/// A path or a method that nobody serves.
pub fn not_found() -> Response {
    build(StatusCode::NOT_FOUND, HeaderValue::from_static("text/plain"), "404 page not found")
}

pub fn empty(code: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = code;
    response
}
