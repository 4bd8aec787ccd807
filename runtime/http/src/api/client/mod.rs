//! The client API: the routes that an app calls with its user's own token (http-api 22).
//!
//! Except for downloads, the client API has no handlers of its own. It authenticates the user, checks the request, and
//! passes it with an [`Actor::User`] to the handler of the declared operation. The handlers run on a second [`Api`], so
//! users do not share memory budgets with the backend.

mod cors;
mod credentials;
mod document;
mod downloads;
pub mod limits;
mod rate_limiter;
mod routes;
mod wrong_tokens;

pub(super) use credentials::{LoginScope, ProfileClaims};
pub use document::openapi_document;
pub(super) use routes::check_channel;
pub use wukong_types::operation::ClientFeature;

use super::body_budget::BodyBudget;
use super::error_codes::add_error_code;
use super::middleware::{run_handler, with_connection_close};
use super::route::TokenData;
use super::routes::{add_restore_epoch, for_users};
use super::streaming::{ReservedBytes, ResponseBudget};
use super::{Api, ConnPermit, HttpError, response};
use crate::auth::Authenticator;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use credentials::rate_limited;
use downloads::DownloadLimiter;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use rate_limiter::{InFlight, RateLimiter};
use routes::ClientRoute;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wrong_tokens::WrongTokens;
use wukong_api::error::Refusal;
use wukong_proto::Actor;
use wukong_services::metrics::Metric;
use wukong_types::files::LINK_PREFIX;
use wukong_types::operation::Cost;

/// The address on which the chat page enables the client API.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5400);

/// The operator's settings for the client API.
#[derive(Clone, Debug)]
pub struct ClientApiOptions {
    /// The listen address. With `None`, the API is served on a loopback address, and only if the chat page is served.
    pub addr: Option<SocketAddr>,
    /// Whether the server verifies users' tokens. If `false`, it accepts any token.
    pub token_auth: bool,
    /// The sustained rate limit of each user. 0 means unlimited.
    pub requests_per_second: u32,
    /// The reactions that users may set.
    pub reactions: Vec<String>,
    /// The optional features that users may use.
    pub features: Vec<ClientFeature>,
    /// Whether a user's name and avatar come from the JWT instead of the request.
    pub jwt_profiles: bool,
    /// Whether users may delete their own account.
    pub account_deletion: bool,
    /// The time limits for changes of messages.
    pub windows: ChangeWindows,
}

/// The times after sending for which users may change their own messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChangeWindows {
    /// The time for edits.
    pub edit: Duration,
    /// The time for a recall.
    pub recall: Duration,
}

/// The values of the label `result` in the metric of the requests.
const RESULTS: [&str; 5] = ["ok", "unauthenticated", "rate_limited", "rejected", "failed"];

/// The number of responses for each of [`RESULTS`].
#[derive(Default)]
pub(super) struct ClientCounters([AtomicU64; RESULTS.len()]);

impl ClientCounters {
    fn count(&self, status: StatusCode) {
        let index = match status.as_u16() {
            ..=399 => 0,
            401 => 1,
            429 => 2,
            500.. => 4,
            _ => 3,
        };
        self.0[index].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counters for `/metrics`.
    pub fn metric(&self) -> Metric {
        let help =
            "Client API requests: ok, unauthenticated (401), rate_limited (429), rejected (4xx) or failed (5xx).";
        let rows = RESULTS.into_iter().zip(&self.0).map(|(name, n)| ([name.to_owned()], n.load(Ordering::Relaxed)));
        Metric::counter("wukongim_client_api_requests", help).with_series(["result"], rows)
    }
}

/// The state of the client API's port.
struct ClientApi {
    /// The state of the HTTP API, which verifies tokens and holds the metrics.
    manager: Arc<Api>,
    /// The state of `handlers`.
    api: Arc<Api>,
    /// The routes by path.
    routes: BTreeMap<&'static str, Arc<ClientRoute>>,
    /// The handlers of `routes`, and no others.
    handlers: Router,
    token_auth: bool,
    jwt_profiles: bool,
    /// The limits by verified uid.
    users: RateLimiter,
    /// The limits by unverified credentials.
    verifications: RateLimiter,
    wrong_tokens: WrongTokens,
    downloads: DownloadLimiter,
    /// Enforces [`limits::SHARD_CALLS_MAX`].
    shard_calls: Arc<Semaphore>,
}

/// Builds the service of the client API. `manager` is the state of the node's HTTP API.
pub fn router(manager: Arc<Api>, options: &ClientApiOptions) -> Router {
    let core = manager.core.clone();
    let addresses = manager.addresses.clone();
    let api = Arc::new(Api {
        settings: manager.settings.clone(),
        files: manager.files.clone(),
        cluster: manager.cluster.clone(),
        search: manager.search.clone(),
        user_auth: manager.user_auth.clone(),
        notifier: manager.notifier.clone(),
        change_windows: options.windows,
        allowed_reactions: options.reactions.clone(),
        client_features: options.features.clone(),
        allows_account_deletion: options.account_deletion,
        body_budget: BodyBudget::with_sizes(limits::BODY_BYTES_MAX, limits::BODIES_BYTES_MAX),
        response_budget: ResponseBudget::for_client_api(),
        ..Api::new(core, Authenticator::default(), manager.node_id, addresses, Box::new(Vec::new))
    });
    let mut routes = BTreeMap::new();
    let mut handlers = Router::new();
    for route in for_users() {
        routes.extend(ClientRoute::new(&route).map(|route| (route.operation.path, Arc::new(route))));
        handlers = route.add_to(handlers);
    }
    let client = Arc::new(ClientApi {
        routes,
        handlers: handlers.with_state(api.clone()),
        manager,
        api,
        token_auth: options.token_auth,
        jwt_profiles: options.jwt_profiles,
        users: RateLimiter::new(options.requests_per_second),
        verifications: RateLimiter::new(options.requests_per_second),
        wrong_tokens: WrongTokens::new(options.requests_per_second),
        downloads: DownloadLimiter::new(),
        shard_calls: Arc::new(Semaphore::new(limits::SHARD_CALLS_MAX)),
    });
    Router::new().fallback(move |request: Request| async move { client.handle(request).await })
}

/// Runs `work` in its own task. The shards finish a call even if its client disconnects, so the call must keep its
/// permits until then. `work` must not own the [`ConnPermit`], because the accept loop may be waiting for it.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, HttpError>> + Send + 'static,
) -> Result<T, HttpError> {
    tokio::spawn(work).await.map_err(|_| HttpError::from(Refusal::Timeout))?
}

/// Returns the output of `future`, and `true` if it was not ready at once.
async fn detect_wait<T>(future: impl Future<Output = T>) -> (T, bool) {
    let mut future = pin!(future);
    if let Some(output) = future.as_mut().now_or_never() {
        return (output, false);
    }
    (future.await, true)
}

impl ClientApi {
    async fn handle(self: &Arc<Self>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let mut response = match self.check_origin(&head) {
            Ok(()) => {
                let mut response = add_error_code(self.dispatch(&head, body).await.into_response());
                cors::allow(response.headers_mut());
                response
            }
            Err(error) => with_connection_close(error.into_response()),
        };
        add_restore_epoch(&self.api, &mut response);
        add_standard_headers(&mut response);
        self.manager.counters.client.count(response.status());
        // The path of a link grants access to its file.
        let route = if head.uri.path().starts_with(LINK_PREFIX) { LINK_PREFIX } else { head.uri.path() };
        tracing::debug!(route, status = response.status().as_u16(), "client API request finished");
        response
    }

    async fn dispatch(self: &Arc<Self>, head: &Parts, body: Body) -> Result<Response, HttpError> {
        match (&head.method, self.routes.get(head.uri.path())) {
            (&Method::POST, Some(route)) => self.call(Arc::clone(route), head, body).await,
            (&Method::OPTIONS, _) => Ok(response::empty(StatusCode::NO_CONTENT)),
            (&Method::GET, None) if head.uri.path().starts_with(LINK_PREFIX) => self.download(head).await,
            (&Method::GET, _) if head.uri.path() == "/openapi.json" => {
                Ok(response::json_text(self.api.openapi.get_or_init(|| openapi_document().into()).clone()))
            }
            _ => Err(error(StatusCode::NOT_FOUND, "not_found", "unknown client API path or method; see /openapi.json")),
        }
    }

    /// Authenticates the user and runs the handler of `route` on that user's behalf.
    async fn call(self: &Arc<Self>, route: Arc<ClientRoute>, head: &Parts, body: Body) -> Result<Response, HttpError> {
        let (uid, in_flight) = match self.authenticate(head).await {
            Ok(user) => user,
            // The body stays unread, so the connection cannot be used again.
            Err(error) => return Ok(with_connection_close(error.into_response())),
        };
        let permit = head.extensions.get::<Arc<ConnPermit>>();
        permit.inspect(|permit| permit.mark_user(&uid));
        let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
        let is_small = length.is_some_and(|length| length <= limits::SMALL_BODY_BYTES);
        let (ready, has_waited) = detect_wait(async {
            let running =
                if is_small { None } else { Some(in_flight.acquire_running().await.ok_or_else(rate_limited)?) };
            let (body, reservation) = self.api.body_budget.read(body, length).await?;
            self.users.charge(uid.as_str(), (body.len() / limits::BODY_BYTES_PER_REQUEST) as u32, Instant::now());
            permit.inspect(|permit| permit.start_request());
            let running = if is_small { in_flight.acquire_running().await } else { running };
            let running = running.ok_or_else(rate_limited)?;
            Ok::<_, HttpError>((body, reservation, running, self.users.wait_for_turn(&in_flight).await))
        })
        .await;
        let (body, _reservation, running, turn) = ready?;
        let mut request = Request::post(route.operation.path).body(body.clone().into()).map_err(HttpError::new)?;
        request.extensions_mut().insert(Actor::User(uid.clone()));
        let needs_login_scope = route.token_data == Some(TokenData::LoginScope);
        if needs_login_scope {
            request.extensions_mut().insert(self.login_scope(head, &uid).await?);
        }
        // The client controls these waits, so it could extend them past a logout, a ban or the token's expiry.
        if has_waited || needs_login_scope {
            self.authenticate_again(head).await?;
        }
        let has_claims = self.jwt_profiles && route.token_data == Some(TokenData::ProfileClaims);
        if has_claims {
            request.extensions_mut().insert(ProfileClaims(self.jwt_claims(head, &uid).await.unwrap_or_default()));
        }
        let client = Arc::clone(self);
        let shard_call = self.acquire_shard_call().await?;
        run_to_completion(async move {
            let _permits = (shard_call, turn);
            let checked = route.authorize(&client.api, &uid, body, has_claims).await?;
            request.extensions_mut().insert(checked.replaced);
            let response = client.run_and_charge(route.cost, checked.item_count, request, &in_flight).await;
            // The body holds the permits, so a user who reads slowly cannot occupy the memory of all users.
            let hold_permit = move |error: axum::Error| {
                let _permits = (&in_flight, &running);
                error
            };
            Ok(response.map(|body| Body::new(body.map_err(hold_permit))))
        })
        .await
    }

    /// Runs the handler, and charges its cost to the user. `item_count` is the length of a [`Cost::PerItem`] list.
    async fn run_and_charge(&self, cost: Cost, item_count: usize, request: Request, in_flight: &InFlight) -> Response {
        let started_at = Instant::now();
        let list_cost = item_count / limits::ITEMS_PER_REQUEST;
        let response = run_handler(&mut self.handlers.clone(), request).await;
        let scan_time = if cost == Cost::Scan { started_at.elapsed() } else { Duration::ZERO };
        let bytes =
            response.extensions().get().map_or(response.body().size_hint().lower() as usize, |ReservedBytes(n)| *n);
        let cost = (list_cost + bytes / limits::RESPONSE_BYTES_PER_REQUEST) as u32 + self.users.scan_cost(scan_time);
        self.users.add_cost(in_flight, cost, Instant::now());
        response
    }

    async fn acquire_shard_call(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        let permit = tokio::time::timeout(limits::QUEUE_TIMEOUT, self.shard_calls.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(Refusal::Busy)
    }
}

fn error(status: StatusCode, code: &'static str, msg: &str) -> HttpError {
    HttpError::with_code(status, msg).with_error_code(code)
}

/// Adds the headers that tell a client or a cache what to do with the response.
fn add_standard_headers(response: &mut Response) {
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let (name, value) = match response.status() {
        // A `Basic` challenge would make browsers ask for a password.
        StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
        _ => return,
    };
    response.headers_mut().insert(name, HeaderValue::from_static(value));
}
