//! What every request goes through: who may ask, preflight, the token, CORS headers, the body; and what becomes of paths
//! that nobody serves.

use super::answer::{self, Failed};
use super::guests::Seat;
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
use wukong_util::access::{Call, Stranger, UNREADABLE};
use wukong_util::sync::lock;

/// Probes are served without the token, and what is the same on every server.
const OPEN: [&str; 5] = ["/health", "/healthz", "/readyz", "/docs", "/openapi.json"];
/// Where clients, which are web pages too, ask for the addresses that they connect to.
const ROUTE: &str = "/route";
/// Where load generators prepare what they measure, with a token of their own.
const BENCH: &str = "/bench/v1/";

const ALLOW_HEADERS: &str = "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, token, accept, \
    origin, Cache-Control, X-Requested-With, appid, noncestr, sign, timestamp";
const CORS: [(HeaderName, HeaderValue); 4] = [
    (header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*")),
    (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(ALLOW_HEADERS)),
    (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, OPTIONS, GET, PUT, DELETE, PATCH")),
];

/// The API of one node.
pub fn router(api: Arc<Api>) -> Router {
    let table = routes::table(&api);
    let known: Arc<[(Method, &'static str)]> = table.known().into();
    table
        .router
        .fallback({
            let known = known.clone();
            move |request: Request| async move { elsewhere(&known, &request) }
        })
        .method_not_allowed_fallback(move |request: Request| async move { other_method(&known, &request) })
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(api.clone(), read_body))
        .layer(middleware::from_fn_with_state(api.clone(), gate))
        .with_state(api)
}

/// A path that differs from a served one by a slash at its end is redirected; all others do not exist.
fn elsewhere(known: &[(Method, &'static str)], request: &Request) -> Response {
    let uri = request.uri();
    let served = |path: &&str| known.iter().any(|(m, p)| m == request.method() && p == path);
    let Some(path) = uri.path().strip_suffix('/').filter(served) else {
        return answer::not_found();
    };
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let permanent = request.method() == Method::GET;
    let code = if permanent { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    let mut response = answer::empty(code);
    if let Ok(location) = HeaderValue::try_from(target) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// 404 as in the reference; a header names the methods that are served.
fn other_method(known: &[(Method, &'static str)], request: &Request) -> Response {
    let served = known.iter().filter(|(_, path)| *path == request.uri().path()).map(|(method, _)| method.as_str());
    let mut response = answer::not_found();
    if let Ok(allow) = HeaderValue::try_from(served.collect::<Vec<_>>().join(", ")) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

async fn gate(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    api.counts.requests.fetch_add(1, Ordering::Relaxed);
    let stranger = judge(&api, &request).err();
    let mut response = match &stranger {
        Some(stranger) => hang_up(refuse(&api, stranger)),
        None if request.method() == Method::OPTIONS => answer::empty(StatusCode::NO_CONTENT),
        None => match admitted(&api, &request) {
            Ok(()) => next.run(request).await,
            Err(refused) => hang_up(*refused),
        },
    };
    if !response.status().is_success() {
        api.counts.refused.fetch_add(1, Ordering::Relaxed);
    }
    // Without these headers a browser keeps the answer from the page.
    if stranger.is_none() {
        response.headers_mut().extend(CORS);
    }
    response
}

/// Whoever may not come in asks for nothing more on this connection: thousands of requests may stand behind this one.
fn hang_up(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// While there is no manager token, web pages of strangers are told from back ends by what browsers say.
fn judge(api: &Api, request: &Request) -> Result<(), Stranger> {
    let (uri, headers) = (request.uri(), request.headers());
    let path = uri.path();
    if api.manager_token.is_some() || OPEN.contains(&path) || path.strip_suffix('/').unwrap_or(path) == ROUTE {
        return Ok(());
    }
    let all = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or(UNREADABLE));
    api.pages.judge(&Call {
        hosts: uri.authority().map(Authority::as_str).into_iter().chain(all(header::HOST)).collect(),
        origins: all(header::ORIGIN).collect(),
        cross_site: headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site"),
    })
}

fn refuse(api: &Api, stranger: &Stranger) -> Response {
    if api.counts.strangers.fetch_add(1, Ordering::Relaxed) == 0 {
        tracing::warn!("the HTTP API refused a request (and will refuse others without a word here): {stranger}");
    }
    Failed::with_code(StatusCode::FORBIDDEN, stranger.to_string()).into_response()
}

/// The manager token is wanted of every request but the probes; a load generator shows the bench token in its place.
fn admitted(api: &Api, request: &Request) -> Result<(), Box<Response>> {
    let (path, headers) = (request.uri().path(), request.headers());
    let given = |name: &str| headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
    // The time that it takes tells nothing of where two tokens differ.
    let same = |a: &str, b: &[u8]| bool::from(a.as_bytes().ct_eq(b));
    if let Some(wanted) =
        api.settings.bench.as_ref().and_then(|bench| bench.token.as_ref()).filter(|_| path.starts_with(BENCH))
    {
        let bearer = given("authorization").strip_prefix(b"Bearer ").unwrap_or_default();
        let refused =
            || json!({"error": "the header Authorization must be: Bearer and the token that is set as bench.apiToken"});
        return match same(wanted, bearer) {
            true => Ok(()),
            false => Err(Box::new(answer::json(StatusCode::UNAUTHORIZED, &refused()))),
        };
    }
    let Some(wanted) = &api.manager_token else { return Ok(()) };
    if same(wanted, given("token")) {
        if let Some(seat) = seat(request) {
            seat.known();
        }
        return Ok(());
    }
    match OPEN.contains(&path) {
        true => Ok(()),
        false => {
            let has = if headers.contains_key("token") { "is not the one" } else { "is missing; it has to be the one" };
            let why = format!("the header `token` {has} that is set as managerToken (WK_MANAGERTOKEN) at this server");
            if let Some(peer) = seat(request).map(|seat| seat.peer.to_canonical())
                && lock(&api.unauthorized).is_due(peer, Instant::now())
            {
                tracing::warn!("the HTTP API refused a request from {peer}: {why}");
            }
            Err(Box::new(Failed::with_code(StatusCode::UNAUTHORIZED, why).into_response()))
        }
    }
}

/// The connection that the request came by.
fn seat(request: &Request) -> Option<&Arc<Seat>> {
    request.extensions().get()
}

/// Reads the whole body, within its limits, before the handler runs.
async fn read_body(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let declared = parts.headers.get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse().ok());
    match api.bodies.read(body, declared).await {
        // The memory is given back when the answer is there.
        Ok((bytes, _memory)) => {
            let request = Request::from_parts(parts, Body::from(bytes));
            if let Some(seat) = seat(&request) {
                seat.answering();
            }
            next.run(request).await
        }
        Err(failed) => failed.into_response(),
    }
}

pub(super) fn metrics(api: &Api) -> [Metric; 3] {
    let count = |name, help, value: &std::sync::atomic::AtomicU64| {
        Metric::counter(name, help).with("", value.load(Ordering::Relaxed) as f64)
    };
    [
        count("wukongim_http_requests", "Requests to the HTTP API.", &api.counts.requests),
        count(
            "wukongim_http_requests_refused",
            "Requests answered with something other than success.",
            &api.counts.refused,
        ),
        count(
            "wukongim_http_strangers_refused",
            "Requests that a stranger's web page may have made, while there is no manager token.",
            &api.counts.strangers,
        ),
    ]
}
