//! The console's port (docs/operations/console.md): its page, logins, and a way to some routes of the API.
//!
//! The console is a guest of the API. This module holds nothing of the node but the API's router, and calls that as a back end would.

mod access;
mod accounts;
pub mod limits;
mod sessions;

pub use accounts::Account;

use crate::api::{ConnPermit, HttpError};
use crate::web::Page;
use access::LoginLimiter;
use accounts::RouteAccess;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde::Deserialize;
use serde_json::json;
use sessions::{Claims, Sessions};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wukong_util::sync::lock;

/// Where it listens unless the operator chose.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5300));

static PAGE: Page = crate::web::page!("console");

/// What the operator chose.
#[derive(Clone)]
pub struct ConsoleOptions {
    /// `None`: [`DEFAULT_ADDR`], if that is free.
    pub addr: Option<SocketAddr>,
    pub accounts: Vec<Account>,
    /// `None`: the one in the data directory.
    pub secret: Option<String>,
    /// How long one lasts.
    pub session_lifetime: Duration,
    pub issuer: String,
}

impl fmt::Debug for ConsoleOptions {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsoleOptions")
            .field("addr", &self.addr)
            .field("accounts", &self.accounts)
            .finish_non_exhaustive()
    }
}

/// Who may use the console of one node.
pub struct Console {
    /// None: whoever sits at this machine needs no login, and nobody else gets in.
    accounts: Vec<Account>,
    manager_uid: String,
    manager_token: Option<HeaderValue>,
    sessions: Sessions,
    login_limiter: Mutex<LoginLimiter>,
}

type HandlerResult = Result<Response, HttpError>;
type PermitExtension = Extension<Arc<ConnPermit>>;

fn forbidden(message: impl Into<String>) -> HttpError {
    HttpError::with_code(StatusCode::FORBIDDEN, message)
}

fn unauthorized(message: &str) -> HttpError {
    HttpError::with_code(StatusCode::UNAUTHORIZED, message)
}

fn internal_error(message: impl fmt::Display) -> HttpError {
    HttpError::with_code(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
}

impl Console {
    /// The manager's `uid` and `token` are one more account: an API that the token guards must not be open at another port.
    ///
    /// # Errors
    /// The secret cannot be made or stored.
    pub fn open(
        options: &ConsoleOptions,
        data_dir: &Path,
        manager_uid: &str,
        manager_token: Option<&str>,
    ) -> Result<Self, String> {
        Ok(Self {
            accounts: options
                .accounts
                .iter()
                .cloned()
                .chain(manager_token.map(|manager_token| Account::admin(manager_uid, manager_token)))
                .collect(),
            manager_uid: manager_uid.to_owned(),
            manager_token: manager_token.and_then(|manager_token| manager_token.parse().ok()),
            sessions: Sessions::open(data_dir, options)?,
            login_limiter: Mutex::default(),
        })
    }

    /// Everything at the console's port, for [`crate::api::serve`].
    pub fn router(self, api: Router) -> Router {
        Router::new()
            .route("/manager/login", post(login))
            .route("/manager/logout", post(logout))
            .route("/manager/session", get(session))
            .fallback(move |State(console), Extension(permit), request| forward_to_api(console, api, permit, request))
            .layer(middleware::from_fn(reject_cross_origin))
            .with_state(Arc::new(self))
            .merge(PAGE.router("'self'"))
    }

    fn sign_in(&self, permit: &ConnPermit, name: &str, password: &[u8]) -> Result<&Account, HttpError> {
        let (peer, mut login_limiter) = (permit.peer.to_canonical(), lock(&self.login_limiter));
        if !login_limiter.allows_attempt(peer) {
            return Err(HttpError::with_code(StatusCode::TOO_MANY_REQUESTS, "too many wrong passwords: wait a minute"));
        }
        self.accounts.iter().find(|account| account.has_password(password) && account.name == name).ok_or_else(|| {
            if login_limiter.record_failure(peer) {
                tracing::warn!("the console refused a login from {peer}: wrong name or password");
            }
            unauthorized("the name or the password is wrong")
        })
    }

    fn verify_session(&self, headers: &HeaderMap) -> Result<(&Account, Claims), HttpError> {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let authorization = authorization.ok_or_else(|| unauthorized("sign in first: POST /manager/login"))?;
        let token = authorization.strip_prefix("Bearer ").unwrap_or(authorization);
        self.sessions.verify(token, &self.accounts).ok_or_else(|| unauthorized("the session has ended: sign in again"))
    }

    /// On whose behalf a request is made.
    fn authenticate(&self, permit: &ConnPermit, headers: &HeaderMap) -> Result<Account, HttpError> {
        let account = match (self.accounts.is_empty(), headers.get("token")) {
            (true, _) if access::is_local(permit.peer.to_canonical(), headers) => Account::admin("", ""),
            (true, _) => {
                return Err(forbidden(
                    "without an account the console opens only on the server's own machine, as 127.0.0.1 or localhost: set auth.users",
                ));
            }
            (false, Some(token)) => self.sign_in(permit, &self.manager_uid, token.as_bytes())?.clone(),
            (false, None) => self.verify_session(headers)?.0.clone(),
        };
        permit.mark_authenticated();
        Ok(account)
    }
}

/// No other page may ask, or read an answer, and no browser keeps one.
async fn reject_cross_origin(request: Request, next: Next) -> Response {
    let mut response = match access::is_cross_origin(request.headers()) {
        true => {
            forbidden("other web pages may not use the console; a proxy must pass the header Host on").into_response()
        }
        false => next.run(request).await,
    };
    let headers = response.headers_mut();
    headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response
}

#[derive(Deserialize)]
struct LoginRequest {
    username: String,
    password: String,
}

/// POST /manager/login
async fn login(
    State(console): State<Arc<Console>>,
    Extension(permit): PermitExtension,
    request: Request,
) -> HandlerResult {
    let read_body = axum::body::to_bytes(request.into_body(), limits::LOGIN_BYTES_MAX);
    let body =
        tokio::time::timeout(limits::LOGIN_READ_TIMEOUT, read_body).await.ok().and_then(Result::ok).unwrap_or_default();
    let LoginRequest { username, password } = serde_json::from_slice(&body)
        .map_err(|_| HttpError::new("the body must be JSON with username and password"))?;
    // The reference says 400 to a wrong pair.
    let to_upstream_status =
        |error: HttpError| if error.code == StatusCode::UNAUTHORIZED { HttpError::new(error.msg) } else { error };
    let account = console.sign_in(&permit, &username, password.as_bytes()).map_err(to_upstream_status)?;
    let (token, exp) = console.sessions.issue_token(account).map_err(internal_error)?;
    Ok(Json(json!({"username": username, "token": token, "exp": exp, "permissions": account.permissions}))
        .into_response())
}

/// POST /manager/logout
async fn logout(State(console): State<Arc<Console>>, headers: HeaderMap) -> HandlerResult {
    let (_, claims) = console.verify_session(&headers)?;
    tokio::task::spawn_blocking(move || console.sessions.revoke(claims))
        .await
        .map_err(internal_error)?
        .map_err(internal_error)?;
    Ok(Json(json!({"status": 200})).into_response())
}

/// GET /manager/session
async fn session(
    State(console): State<Arc<Console>>,
    Extension(permit): PermitExtension,
    headers: HeaderMap,
) -> HandlerResult {
    let account = console.authenticate(&permit, &headers)?;
    Ok(Json(json!({"username": account.name, "permissions": account.permissions})).into_response())
}

/// Makes the same request of the API, with the manager token in place of whatever the browser said.
async fn forward_to_api(
    console: Arc<Console>,
    api: Router,
    permit: Arc<ConnPermit>,
    request: Request,
) -> HandlerResult {
    let (head, body) = request.into_parts();
    let (account, path) = (console.authenticate(&permit, &head.headers)?, head.uri.path());
    let not_found =
        || HttpError::with_code(StatusCode::NOT_FOUND, "the console's port has no such route; ask the HTTP API");
    if let RouteAccess::Write(resource) = RouteAccess::for_route(&head.method, path).ok_or_else(not_found)? {
        if !account.can_write(resource) {
            return Err(forbidden(format!("this account lacks the permission {resource}:w in auth.users")));
        }
        tracing::info!("the console calls {path} for {:?} at {}", account.name, permit.peer);
    }
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (head.method, head.uri);
    request.extensions_mut().insert(permit);
    if let Some(manager_token) = &console.manager_token {
        request.headers_mut().insert("token", manager_token.clone());
    }
    let Ok(response) = TowerToHyperService::new(api).call(request).await;
    Ok(response)
}
