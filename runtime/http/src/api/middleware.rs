//! What every request goes through: who may ask, preflight, the token, CORS headers, the body; and what becomes of paths
//! that nobody serves.

use super::conn_limiter::ConnPermit;
use super::response::{self, HttpError};
use super::{Api, routes};
use crate::metrics::Metric;
use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use subtle::ConstantTimeEq;
use wukong_util::access::{CrossOriginError, INVALID_HEADER, OriginHeaders};
use wukong_util::sync::lock;

/// Probes are served without the token, and what is the same on every server.
const PUBLIC_PATHS: [&str; 5] = ["/health", "/healthz", "/readyz", "/docs", "/openapi.json"];
/// Where clients, which are web pages too, ask for the addresses that they connect to.
const ROUTE_PATH: &str = "/route";
/// Where load generators prepare what they measure, with a token of their own.
const BENCH_PREFIX: &str = "/bench/v1/";

const ALLOW_HEADERS: &str = "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, token, accept, \
    origin, Cache-Control, X-Requested-With, appid, noncestr, sign, timestamp";
const CORS_HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*")),
    (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(ALLOW_HEADERS)),
    (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, OPTIONS, GET, PUT, DELETE, PATCH")),
];

/// The API of one node.
pub fn router(api: Arc<Api>) -> Router {
    let table = routes::route_table(&api);
    let endpoints: Arc<[(Method, &'static str)]> = table.endpoints().into();
    table
        .router
        .fallback({
            let endpoints = endpoints.clone();
            move |request: Request| async move { redirect_or_not_found(&endpoints, &request) }
        })
        .method_not_allowed_fallback(move |request: Request| async move { method_not_allowed(&endpoints, &request) })
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(api.clone(), read_body))
        .layer(middleware::from_fn_with_state(api.clone(), check_access))
        .with_state(api)
}

/// A path that differs from a served one by a slash at its end is redirected; all others do not exist.
fn redirect_or_not_found(endpoints: &[(Method, &'static str)], request: &Request) -> Response {
    let uri = request.uri();
    let is_served = |path: &&str| endpoints.iter().any(|(m, p)| m == request.method() && p == path);
    let Some(path) = uri.path().strip_suffix('/').filter(is_served) else {
        return response::not_found();
    };
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let permanent = request.method() == Method::GET;
    let code = if permanent { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    let mut response = response::empty(code);
    if let Ok(location) = HeaderValue::try_from(target) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// 404 as in the reference; a header names the methods that are served.
fn method_not_allowed(endpoints: &[(Method, &'static str)], request: &Request) -> Response {
    let methods = endpoints.iter().filter(|(_, path)| *path == request.uri().path()).map(|(method, _)| method.as_str());
    let mut response = response::not_found();
    if let Ok(allow) = HeaderValue::try_from(methods.collect::<Vec<_>>().join(", ")) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

async fn check_access(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    api.counters.requests.fetch_add(1, Ordering::Relaxed);
    let cross_origin_error = check_origin(&api, &request).err();
    let mut response = match &cross_origin_error {
        Some(error) => with_connection_close(reject_cross_origin(&api, error)),
        None if request.method() == Method::OPTIONS => response::empty(StatusCode::NO_CONTENT),
        None => match authenticate(&api, &request) {
            Ok(()) => next.run(request).await,
            Err(rejection) => with_connection_close(*rejection),
        },
    };
    if !response.status().is_success() {
        api.counters.refused.fetch_add(1, Ordering::Relaxed);
    }
    // Without these headers a browser keeps the answer from the page.
    if cross_origin_error.is_none() {
        response.headers_mut().extend(CORS_HEADERS);
    }
    response
}

/// Whoever may not come in asks for nothing more on this connection: thousands of requests may stand behind this one.
fn with_connection_close(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// While there is no manager token, web pages of strangers are told from back ends by what browsers say.
fn check_origin(api: &Api, request: &Request) -> Result<(), CrossOriginError> {
    let (uri, headers) = (request.uri(), request.headers());
    let path = uri.path();
    if api.manager_token.is_some()
        || PUBLIC_PATHS.contains(&path)
        || path.strip_suffix('/').unwrap_or(path) == ROUTE_PATH
    {
        return Ok(());
    }
    let header_values = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or(INVALID_HEADER));
    api.cross_origin_policy.check(&OriginHeaders {
        hosts: uri.authority().map(Authority::as_str).into_iter().chain(header_values(header::HOST)).collect(),
        origins: header_values(header::ORIGIN).collect(),
        cross_site: headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site"),
    })
}

fn reject_cross_origin(api: &Api, error: &CrossOriginError) -> Response {
    if api.counters.cross_origin_refused.fetch_add(1, Ordering::Relaxed) == 0 {
        tracing::warn!("the HTTP API refused a request (and will refuse others without a word here): {error}");
    }
    HttpError::with_code(StatusCode::FORBIDDEN, error.to_string()).into_response()
}

/// The manager token is wanted of every request but the probes; a load generator shows the bench token in its place.
fn authenticate(api: &Api, request: &Request) -> Result<(), Box<Response>> {
    let (path, headers) = (request.uri().path(), request.headers());
    let header_bytes = |name: &str| headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
    // The time that it takes tells nothing of where two tokens differ.
    let tokens_match = |a: &str, b: &[u8]| bool::from(a.as_bytes().ct_eq(b));
    if let Some(expected) =
        api.settings.bench.as_ref().and_then(|bench| bench.token.as_ref()).filter(|_| path.starts_with(BENCH_PREFIX))
    {
        let bearer = header_bytes("authorization").strip_prefix(b"Bearer ").unwrap_or_default();
        let error_body =
            || json!({"error": "the header Authorization must be: Bearer and the token that is set as bench.apiToken"});
        return match tokens_match(expected, bearer) {
            true => Ok(()),
            false => Err(Box::new(response::json(StatusCode::UNAUTHORIZED, &error_body()))),
        };
    }
    let Some(expected) = &api.manager_token else { return Ok(()) };
    if tokens_match(expected, header_bytes("token")) {
        if let Some(permit) = conn_permit(request) {
            permit.mark_authenticated();
        }
        return Ok(());
    }
    match PUBLIC_PATHS.contains(&path) {
        true => Ok(()),
        false => {
            let problem =
                if headers.contains_key("token") { "is not the one" } else { "is missing; it has to be the one" };
            let reason =
                format!("the header `token` {problem} that is set as managerToken (WK_MANAGERTOKEN) at this server");
            if let Some(peer) = conn_permit(request).map(|permit| permit.peer.to_canonical())
                && lock(&api.auth_log_limiter).should_log(peer, Instant::now())
            {
                tracing::warn!("the HTTP API refused a request from {peer}: {reason}");
            }
            Err(Box::new(HttpError::with_code(StatusCode::UNAUTHORIZED, reason).into_response()))
        }
    }
}

/// The connection that the request came by.
fn conn_permit(request: &Request) -> Option<&Arc<ConnPermit>> {
    request.extensions().get()
}

/// Reads the whole body, within its limits, before the handler runs.
async fn read_body(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let content_length = parts.headers.get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse().ok());
    match api.body_budget.read(body, content_length).await {
        // The memory is given back when the answer is there.
        Ok((bytes, _reservation)) => {
            let request = Request::from_parts(parts, Body::from(bytes));
            if let Some(permit) = conn_permit(&request) {
                permit.start_request();
            }
            next.run(request).await
        }
        Err(error) => error.into_response(),
    }
}

pub(super) fn metrics(api: &Api) -> [Metric; 3] {
    let counter = |name, help, value: &std::sync::atomic::AtomicU64| {
        Metric::counter(name, help).with_value("", value.load(Ordering::Relaxed) as f64)
    };
    [
        counter("wukongim_http_requests", "Requests to the HTTP API.", &api.counters.requests),
        counter(
            "wukongim_http_requests_refused",
            "Requests answered with something other than success.",
            &api.counters.refused,
        ),
        counter(
            "wukongim_http_cross_origin_refused",
            "Requests that a stranger's web page may have made, while there is no manager token.",
            &api.counters.cross_origin_refused,
        ),
    ]
}
