//! The errors of the routes that report every failure with a `code` and a specific HTTP status.
//!
//! Older routes report almost every failure with HTTP 400, as upstream WuKongIM v2 does. All routes share the
//! extractors and helpers that create an [`HttpError`], so the error is converted after the handler has returned.

use super::response::HttpError;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wukong_api::error::Refusal;
use wukong_proto::ReasonCode;

/// Returns the HTTP status and the `code` of `refusal`. After status 503, the outcome of the request is unknown.
pub(super) fn classify(refusal: &Refusal) -> (StatusCode, &'static str) {
    match refusal {
        Refusal::Coded(code) | Refusal::CodedForUser(code, _) => {
            (StatusCode::from_u16(code.status()).unwrap_or(StatusCode::BAD_REQUEST), code.name())
        }
        Refusal::FeatureLevelTooLow { .. } => (StatusCode::BAD_REQUEST, "feature_level_too_low"),
        Refusal::Timeout
        | Refusal::Busy
        | Refusal::Store(_)
        | Refusal::Reason(ReasonCode::RATE_LIMIT | ReasonCode::SYSTEM_ERROR) => {
            (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
        }
        Refusal::Reason(_) => (StatusCode::FORBIDDEN, "send_not_allowed"),
        _ => (StatusCode::BAD_REQUEST, "invalid_request"),
    }
}

/// Gives a response that was built from an [`HttpError`] a `code` and a specific status. Other responses are unchanged.
pub(crate) fn add_error_code(mut response: Response) -> Response {
    let Some(error) = response.extensions_mut().remove::<HttpError>().filter(|error| error.error_code.is_none()) else {
        return response;
    };
    let default_name = if error.code.is_server_error() { "unavailable" } else { "invalid_request" };
    let (status, name) = error.cause.unwrap_or((error.code, default_name));
    *response.status_mut() = status;
    *response.body_mut() = HttpError::with_code(status, error.msg).with_error_code(name).into_response().into_body();
    response.headers_mut().remove(axum::http::header::CONTENT_LENGTH);
    response
}
