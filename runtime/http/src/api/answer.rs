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

const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

#[derive(Serialize)]
struct Status {
    status: u16,
}

#[derive(Serialize)]
struct Failure<'a> {
    msg: &'a str,
    status: u16,
}

/// A failed request: the reference answers 400 with this envelope, whatever the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    pub code: StatusCode,
    /// The member `status`: the code, but for the few cases where the reference says something else with 400.
    pub status: u16,
    pub msg: String,
}

impl Failed {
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

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal_text(refusal))
    }
}

impl From<RpcError> for Failed {
    fn from(error: RpcError) -> Self {
        Self::new(error.msg)
    }
}

impl axum::response::IntoResponse for Failed {
    fn into_response(self) -> Response {
        json(self.code, &Failure { msg: &self.msg, status: self.status })
    }
}

pub fn json<T: Serialize>(code: StatusCode, value: &T) -> Response {
    match serde_json::to_vec(value) {
        Ok(bytes) => respond(code, JSON, bytes),
        Err(e) => broken(&e),
    }
}

/// Our own values always serialise; should one not, the caller must not take it for success.
pub fn broken(error: &serde_json::Error) -> Response {
    respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string())
}

/// What is JSON already.
pub fn json_text(text: impl Into<Body>) -> Response {
    respond(StatusCode::OK, JSON, text)
}

fn respond(code: StatusCode, kind: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// `{"status":200}`.
pub fn ok() -> Response {
    json(StatusCode::OK, &Status { status: 200 })
}

/// `STATUS(n)`: a refusal that the reference answers with HTTP 200.
pub fn status(reason: ReasonCode) -> Response {
    json(StatusCode::OK, &Status { status: u16::from(reason.0) })
}

/// `STATUS(404)`: no such message.
pub fn not_there() -> Response {
    json(StatusCode::OK, &Status { status: 404 })
}

/// `DATA(x)`.
pub fn data<T: Serialize>(value: &T) -> Response {
    #[derive(Serialize)]
    struct Data<'a, T> {
        status: u16,
        data: &'a T,
    }
    json(StatusCode::OK, &Data { status: 200, data: value })
}

/// The value itself, without envelope.
pub fn raw<T: Serialize>(value: &T) -> Response {
    json(StatusCode::OK, value)
}

/// An element of a long answer as text, which takes a tenth of what a tree of values does.
///
/// # Errors
/// It does not serialise, which our own values always do.
pub fn element<T: Serialize>(value: &T) -> Result<Box<RawValue>, Failed> {
    to_raw_value(value).map_err(|e| Failed::with_code(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))
}

pub fn text(code: StatusCode, body: impl Into<Body>) -> Response {
    respond(code, TEXT, body)
}

/// A path or a method that nobody serves.
pub fn not_found() -> Response {
    respond(StatusCode::NOT_FOUND, HeaderValue::from_static("text/plain"), "404 page not found")
}

pub fn empty(code: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = code;
    response
}
