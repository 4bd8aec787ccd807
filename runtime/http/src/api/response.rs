//! Builds HTTP responses, including the JSON envelopes (standard response shapes) that http-api 2.1 defines and names.

use crate::auth::AuthError;
use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use std::any::type_name;
use std::borrow::Cow;
use std::marker::PhantomData;
use wukong_api::error::Refusal;
use wukong_net::rpc::RpcError;
use wukong_net::shards::refusal_text;
use wukong_types::response::Either;
pub use wukong_types::{Array, ErrorBody, Paged, Status};

const CONTENT_TYPE_JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const CONTENT_TYPE_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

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
    /// The `code` field of the body, or `None` to omit it.
    pub error_code: Option<&'static str>,
    /// The HTTP status and the `code` that a route with coded errors reports. `None` if the cause is not a refusal.
    pub cause: Option<(StatusCode, &'static str)>,
}

impl HttpError {
    /// Creates an HTTP 400 error.
    pub fn new(msg: impl ToString) -> Self {
        Self::with_code(StatusCode::BAD_REQUEST, msg)
    }

    /// Creates an HTTP 400 error whose body contains `status` instead of 400.
    pub fn with_status(status: u16, msg: impl ToString) -> Self {
        Self { status, ..Self::new(msg) }
    }

    /// Creates an error with the given HTTP status code. Use it for failures that have no upstream equivalent, such as
    /// size limits and request timeouts.
    pub fn with_code(code: StatusCode, msg: impl ToString) -> Self {
        Self { code, status: code.as_u16(), msg: msg.to_string(), error_code: None, cause: None }
    }

    /// Sets the `code` field of the body, by which a program recognizes the cause.
    #[must_use]
    pub fn with_error_code(self, error_code: &'static str) -> Self {
        Self { error_code: Some(error_code), ..self }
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
        let (status, name) = super::error_codes::classify(&refusal);
        match refusal {
            Refusal::FeatureLevelTooLow { .. } | Refusal::Coded(_) | Refusal::CodedForUser(..) => {
                Self::with_code(status, refusal_text(refusal)).with_error_code(name)
            }
            _ => Self { cause: Some((status, name)), ..Self::new(refusal_text(refusal)) },
        }
    }
}

impl From<RpcError> for HttpError {
    fn from(error: RpcError) -> Self {
        Self::new(error.msg)
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let body =
            ErrorBody { code: self.error_code.map(Cow::from), msg: self.msg.as_str().into(), status: self.status };
        let mut response = json(self.code, &body);
        response.extensions_mut().insert(self);
        response
    }
}

/// A response with the HTTP status `CODE` whose body is the JSON of a `T`.
pub struct Json<T, const CODE: u16 = 200>(Response, PhantomData<fn() -> T>);

impl<T: Serialize, const CODE: u16> Json<T, CODE> {
    /// Serializes `value`.
    pub fn new(value: &T) -> Self {
        Self::borrowed(value)
    }

    /// Serializes a `value` that borrows local data. Its type must differ from `T` only in its lifetimes.
    pub fn borrowed<U: Serialize>(value: &U) -> Self {
        debug_assert_eq!(type_name::<T>(), type_name::<U>(), "the response does not have the declared type");
        Self(json(StatusCode::from_u16(CODE).unwrap_or_default(), value), PhantomData)
    }

    /// Wraps a response whose body is the JSON of a `T`.
    pub(super) fn from_response(response: Response) -> Self {
        Self(response, PhantomData)
    }
}

impl<T, const CODE: u16> IntoResponse for Json<T, CODE> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl<T> Json<T> {
    /// Makes this the usual form of a response that has two.
    pub fn left<B>(self) -> Json<Either<T, B>> {
        Json(self.0, PhantomData)
    }

    /// Makes this the other form of a response that has two.
    pub fn right<A>(self) -> Json<Either<A, T>> {
        Json(self.0, PhantomData)
    }
}

fn json<T: Serialize>(code: StatusCode, value: &T) -> Response {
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
pub fn ok() -> Json<Status> {
    Json::new(&Status { status: 200 })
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
