//! Decides which web pages may call the client API, and adds the CORS headers.

use super::{ClientApi, error};
use crate::api::middleware::origin_headers;
use crate::api::{ConnPermit, HttpError};
use crate::auth;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use std::sync::Arc;

/// The API uses no cookies, so a page can act only with a token that it already has, and the wildcard is safe.
const HEADERS: [(HeaderName, &str); 5] = [
    (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
    (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, "Authorization, Content-Type, X-WK-Device-Flag"),
    (
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        "X-WK-Content-Epoch, X-Restore-Epoch, X-WK-Partial, X-WK-Truncated, Retry-After",
    ),
    (header::ACCESS_CONTROL_MAX_AGE, "7200"),
];

/// Lets the page read the response.
pub(super) fn allow(headers: &mut HeaderMap) {
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
}

impl ClientApi {
    /// Rejects a page that `allowedOrigins` does not list. While any token is accepted, also rejects all other ways in
    /// which another host can reach a loopback port: a page of another site, DNS rebinding, and a proxy.
    pub(super) fn check_origin(&self, head: &Parts) -> Result<(), HttpError> {
        let reject = |msg: &str| Err(error(StatusCode::FORBIDDEN, "origin_not_allowed", msg));
        let policy = &self.manager.cross_origin_policy;
        let headers = origin_headers(&head.uri, &head.headers);
        let is_unlisted = |origin: &&&str| !policy.origins.0.is_empty() && !policy.origins.allows(origin);
        if let Some(origin) = headers.origins.iter().find(is_unlisted) {
            return reject(&format!("origin {origin:.100} is not allowed; add it to --allowed-origins"));
        }
        let is_direct = |permit: &Arc<ConnPermit>| auth::is_direct_loopback(permit.peer, head);
        if self.token_auth || (head.extensions.get().is_some_and(is_direct) && policy.check(&headers).is_ok()) {
            return Ok(());
        }
        reject(
            "the server accepts any token, so the client API serves only programs and pages of its own host, without \
             a proxy; set --login-jwt-secret or --token-auth",
        )
    }
}
