//! Builds the router and the middleware that every request passes through: the cross-origin check, CORS, authentication
//! and reading the body. Also handles unknown paths and methods.
//!
//! Requests authenticate with the *manager token*, a shared secret that [`crate::auth`] checks. If no manager token is
//! configured, the *cross-origin check* keeps web pages of other origins from calling the API through a browser.

use super::conn_limiter::ConnPermit;
use super::input::is_dry_run;
use super::response::{self, HttpError, Json};
use super::route::http_method;
use super::{Api, routes};
use crate::auth::{self, AuthError, Token};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Instant;
use tower::Service as _;
use tracing::{Instrument as _, Span};
use utoipa::ToSchema;
use wukong_proto::Actor;
use wukong_types::op;
use wukong_types::operation::{Access, Declaration, Operation};
use wukong_util::access::{CrossOriginError, INVALID_HEADER, OriginHeaders};

/// The path at which chat clients look up the address to connect to. A chat client may be a web page, so this path is
/// exempt from the cross-origin check.
const ROUTE_PATH: &str = op::GetRoute::PATH;
/// The prefix of the routes for load generators, which can have their own token.
pub(super) const BENCH_PREFIX: &str = "/bench/v1/";
/// The only path that the metrics token allows.
pub(crate) const METRICS_PATH: &str = op::GetMetrics::PATH;
/// The maximum length of an `X-Request-Id` header that is written to the log, in bytes.
const REQUEST_ID_MAX: usize = 128;

/// A request extension that marks a request as authorized by the console. Such a request needs no token.
#[derive(Clone)]
pub(crate) struct ConsoleCaller {
    /// The name of the account. `None` if the console has no accounts.
    pub account: Option<String>,
    /// The address of the browser.
    pub client: IpAddr,
}

/// The request headers that CORS allows. The list is the same as upstream's.
const ALLOW_HEADERS: &str = "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, token, \
    accept, \
    origin, Cache-Control, X-Requested-With, appid, noncestr, sign, timestamp";
const CORS_HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*")),
    (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(ALLOW_HEADERS)),
    (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, OPTIONS, GET, PUT, DELETE, PATCH")),
];

/// The response to a request for a bench route that does not have the bench token.
#[derive(Serialize, ToSchema)]
pub(super) struct BenchAuthError {
    /// A description of the error and how to fix it.
    error: &'static str,
}

/// Returns `true` if `path` needs no token.
fn is_public(path: &str) -> bool {
    static PUBLIC: LazyLock<Vec<&Declaration>> =
        LazyLock::new(|| op::all().filter(|operation| operation.access == Access::Public).collect());
    PUBLIC.iter().any(|operation| operation.matches_path(path))
}

/// The request handler of an HTTP port: a router and, for the HTTP API, the middleware in front of it.
///
/// The middleware is not an axum layer, because each layer adds several allocations to every request.
#[derive(Clone)]
pub struct HttpService {
    router: Router,
    /// `None` if the port does not use the middleware of the API.
    api: Option<Arc<Api>>,
}

impl From<Router> for HttpService {
    fn from(router: Router) -> Self {
        Self { router, api: None }
    }
}

impl HttpService {
    /// Returns the response to `request`.
    pub async fn handle(mut self, request: Request) -> Response {
        match &self.api {
            Some(api) => trace_request(api, request, &mut self.router).await,
            None => run_handler(&mut self.router, request).await,
        }
    }
}

/// Passes `request` to the handler of its route.
pub(super) async fn run_handler(router: &mut Router, request: Request) -> Response {
    // A router is always ready, so `poll_ready` is not needed.
    let Ok(response) = router.call(request).await;
    response
}

/// Builds the service of the HTTP API, with all routes and middleware.
pub fn router(api: Arc<Api>) -> HttpService {
    let routes = routes::all(&api);
    let endpoints: Arc<[_]> = routes.iter().map(|route| (http_method(route.operation), route.operation.path)).collect();
    let router = routes
        .into_iter()
        .fold(Router::new(), |router, route| route.with_audit_log(&api).add_to(router))
        .fallback({
            let endpoints = endpoints.clone();
            move |request: Request| async move { redirect_or_not_found(&endpoints, &request) }
        })
        .method_not_allowed_fallback(move |request: Request| async move { method_not_allowed(&endpoints, &request) })
        .with_state(api.clone());
    HttpService { router, api: Some(api) }
}

/// Handles an unknown path. Redirects if the route exists without the trailing slash, and returns 404 otherwise.
fn redirect_or_not_found(endpoints: &[(Method, &str)], request: &Request) -> Response {
    let uri = request.uri();
    let is_served = |path: &&str| endpoints.iter().any(|(m, p)| m == request.method() && p == path);
    let Some(path) = uri.path().strip_suffix('/').filter(is_served) else {
        return response::not_found();
    };
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    // GET gets a 301. All other methods get a 307, because a client may change the method to GET when it follows a 301.
    let permanent = request.method() == Method::GET;
    let code = if permanent { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    let mut response = response::empty(code);
    if let Ok(location) = HeaderValue::try_from(target) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Handles a known path with the wrong method. Returns 404 like upstream, with the supported methods in the `Allow`
/// header.
fn method_not_allowed(endpoints: &[(Method, &str)], request: &Request) -> Response {
    let methods = endpoints.iter().filter(|(_, path)| *path == request.uri().path()).map(|(method, _)| method.as_str());
    let mut response = response::not_found();
    if let Ok(allow) = HeaderValue::try_from(methods.collect::<Vec<_>>().join(", ")) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

/// Returns the span of a request. The span has the debug level, so by default its fields are not even evaluated. The
/// request ID is the `X-Request-Id` header, or else `number`.
fn request_span(request: &Request, number: u64) -> Span {
    let given_id = || request.headers().get("x-request-id")?.to_str().ok().filter(|id| id.len() <= REQUEST_ID_MAX);
    tracing::debug_span!(
        "request",
        method = %request.method(),
        route = request.uri().path(),
        request_id = given_id().map_or_else(|| number.to_string(), str::to_owned),
        peer = conn_permit(request).map(|permit| tracing::field::display(permit.peer)),
    )
}

/// Counts the request and handles it in its span.
async fn trace_request(api: &Api, request: Request, router: &mut Router) -> Response {
    let span = request_span(&request, api.counters.requests.fetch_add(1, Ordering::Relaxed) + 1);
    let started_at = Instant::now();
    let response = check_access(api, request, router).instrument(span.clone()).await;
    let status = response.status().as_u16();
    tracing::debug!(parent: &span, status, duration_us = started_at.elapsed().as_micros() as u64, "request finished");
    response
}

/// Checks the origin and the token, responds to CORS preflight requests, and adds the CORS headers.
async fn check_access(api: &Api, mut request: Request, router: &mut Router) -> Response {
    let cross_origin_error = check_origin(api, &request).err();
    let has_origin = request.headers().contains_key(header::ORIGIN);
    let mut response = match &cross_origin_error {
        Some(error) => with_connection_close(reject_cross_origin(api, error)),
        None if request.method() == Method::OPTIONS => response::empty(StatusCode::NO_CONTENT),
        None => match authenticate(api, &mut request) {
            Ok(()) => {
                request.extensions_mut().insert(Actor::Backend);
                read_body(api, request, router).await
            }
            Err(rejection) => with_connection_close(*rejection),
        },
    };
    if !response.status().is_success() {
        api.counters.refused.fetch_add(1, Ordering::Relaxed);
    }
    routes::add_restore_epoch(api, &mut response);
    // A rejected origin gets no CORS headers, so that the browser does not let the page read the response.
    if cross_origin_error.is_none() {
        response.headers_mut().extend(CORS_HEADERS);
        if has_origin {
            let exposed = HeaderValue::from_static("X-WK-Content-Epoch, X-WK-Partial, X-WK-Truncated");
            response.headers_mut().insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
    }
    response
}

/// Adds `Connection: close` to a rejection. The client may have pipelined thousands of further requests, and closing
/// the connection discards them.
pub(super) fn with_connection_close(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// If no manager token is configured, rejects cross-origin requests from web pages. Headers that browsers add, such as
/// `Origin`, distinguish these requests from the requests of backends (http-api 2.5).
fn check_origin(api: &Api, request: &Request) -> Result<(), CrossOriginError> {
    let uri = request.uri();
    let headers = request.headers();
    let path = uri.path();
    if api.auth.has(Token::Manager) || is_public(path) || path.strip_suffix('/').unwrap_or(path) == ROUTE_PATH {
        return Ok(());
    }
    api.cross_origin_policy.check(&origin_headers(uri, headers))
}

/// Returns the parts of a request that show which web page, if any, has sent it.
pub(super) fn origin_headers<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> OriginHeaders<'a> {
    let header_values = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or(INVALID_HEADER));
    OriginHeaders {
        hosts: uri.authority().map(Authority::as_str).into_iter().chain(header_values(header::HOST)).collect(),
        origins: header_values(header::ORIGIN).collect(),
        cross_site: headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site"),
    }
}

fn reject_cross_origin(api: &Api, error: &CrossOriginError) -> Response {
    if api.counters.cross_origin_refused.fetch_add(1, Ordering::Relaxed) == 0 {
        tracing::warn!(%error, "HTTP API rejected a cross-origin request; further rejections are not logged");
    }
    HttpError::with_code(StatusCode::FORBIDDEN, error.to_string()).into_response()
}

/// Checks the manager token, if one is configured. Public paths do not require it, and `/metrics` also accepts the
/// metrics token. If a bench token is configured, the bench routes require that token instead.
fn authenticate(api: &Api, request: &mut Request) -> Result<(), Box<Response>> {
    let path = request.uri().path();
    if path.starts_with(BENCH_PREFIX) && api.auth.has(Token::Bench) {
        return authenticate_bench(api, request);
    }
    if !api.auth.has(Token::Manager) || is_public(path) || request.extensions().get::<ConsoleCaller>().is_some() {
        return Ok(());
    }
    let reject = |error: HttpError| Box::new(error.into_response());
    let caller = api.caller(request.extensions(), request.headers());
    let Some(token) = auth::request_token(request.headers()) else {
        api.auth.report_missing_token(caller.source);
        return Err(reject(HttpError::bad_token("is missing")));
    };
    let kind =
        api.auth.verify_token(&caller, token, &[Token::Manager, Token::Metrics]).map_err(|e| reject(e.into()))?;
    if kind == Token::Metrics && path != METRICS_PATH {
        return Err(reject(HttpError::metrics_only()));
    }
    if let Some(permit) = conn_permit(request) {
        permit.mark_authenticated();
    }
    auth::remove_token(request.headers_mut());
    Ok(())
}

fn authenticate_bench(api: &Api, request: &Request) -> Result<(), Box<Response>> {
    let caller = api.caller(request.extensions(), request.headers());
    let token = auth::bearer_token(request.headers()).ok_or(AuthError::Wrong);
    match token.and_then(|token| api.auth.verify_token(&caller, token, &[Token::Bench])) {
        Ok(_) => Ok(()),
        Err(AuthError::Wrong) => {
            let error = "the Authorization header must be `Bearer <value of bench.apiToken>`";
            Err(Box::new(Json::<_, 401>::new(&BenchAuthError { error }).into_response()))
        }
        Err(error) => Err(Box::new(HttpError::from(error).into_response())),
    }
}

/// Returns the permit of the connection on which the request arrived, or `None` if the router was called directly
/// instead of through `serve`.
fn conn_permit(request: &Request) -> Option<&Arc<ConnPermit>> {
    request.extensions().get()
}

/// Reads the complete body, subject to the body budget, and then runs the handler.
async fn read_body(api: &Api, request: Request, router: &mut Router) -> Response {
    let (parts, body) = request.into_parts();
    // No route reads `dry_run` from the query. Ignoring it would make a change that the caller does not expect.
    if form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).any(|(name, _)| is_dry_run(&name)) {
        return HttpError::new("dry_run is not a query parameter; put it in the JSON body").into_response();
    }
    let content_length = parts.headers.get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse().ok());
    match api.body_budget.read(body, content_length).await {
        // The reservation is held until the handler returns.
        Ok((bytes, _reservation)) => {
            let request = Request::from_parts(parts, Body::from(bytes));
            if let Some(permit) = conn_permit(&request) {
                permit.start_request();
            }
            run_handler(router, request).await
        }
        Err(error) => error.into_response(),
    }
}
