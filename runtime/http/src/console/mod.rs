//! The web console (docs/operations/console.md): serves its page, handles logins, and forwards a fixed set of routes to
//! the HTTP API.
//!
//! The console is a client of the API. It has no access to the node except through the API's router, which it calls
//! like a backend does. If a *manager token* (the secret that protects the HTTP API) is configured, the console
//! authenticates these calls with it.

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

/// The default listen address of the console.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5300));

static PAGE: Page = crate::web::page!("console");

/// The operator's settings for the console.
#[derive(Clone)]
pub struct ConsoleOptions {
    /// The listen address. With `None`, the console listens on [`DEFAULT_ADDR`] if that address is free.
    pub addr: Option<SocketAddr>,
    /// The accounts that may sign in (`auth.users`).
    pub accounts: Vec<Account>,
    /// The secret that signs session tokens (`jwt.secret`). `None` means the generated secret in the data directory.
    pub secret: Option<String>,
    /// How long a session is valid after login.
    pub session_lifetime: Duration,
    /// The `iss` claim of session tokens.
    pub issuer: String,
}

impl fmt::Debug for ConsoleOptions {
    /// Formats the options without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsoleOptions")
            .field("addr", &self.addr)
            .field("accounts", &self.accounts)
            .finish_non_exhaustive()
    }
}

/// The console of one node, with its accounts, sessions and login rate limiter.
pub struct Console {
    /// The accounts that may sign in. If there are none, local clients need no login and all other clients are
    /// rejected.
    accounts: Vec<Account>,
    /// The name of the account whose password is the manager token.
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
    /// Creates the console and loads its session state from `data_dir`.
    ///
    /// If `manager_token` is set, it becomes the password of an additional account named `manager_uid`. This ensures
    /// that the console requires a login. A console without accounts would let any local client use the API without
    /// knowing the token.
    ///
    /// # Errors
    /// Fails if the signing secret cannot be generated or stored.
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

    /// Returns the router for the console's port, to pass to [`crate::api::serve`]. Requests for API routes are
    /// forwarded to `api`.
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

    /// Checks a username and password, subject to the rate limit on failed logins.
    fn sign_in(&self, permit: &ConnPermit, name: &str, password: &[u8]) -> Result<&Account, HttpError> {
        let (peer, mut login_limiter) = (permit.peer.to_canonical(), lock(&self.login_limiter));
        if !login_limiter.allows_attempt(peer) {
            return Err(HttpError::with_code(
                StatusCode::TOO_MANY_REQUESTS,
                "too many failed logins; try again in a minute",
            ));
        }
        self.accounts.iter().find(|account| account.has_password(password) && account.name == name).ok_or_else(|| {
            if login_limiter.record_failure(peer) {
                tracing::warn!(%peer, "console login failed: wrong username or password");
            }
            unauthorized("wrong username or password")
        })
    }

    fn verify_session(&self, headers: &HeaderMap) -> Result<(&Account, Claims), HttpError> {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let authorization =
            authorization.ok_or_else(|| unauthorized("not signed in; get a session token with POST /manager/login"))?;
        let token = authorization.strip_prefix("Bearer ").unwrap_or(authorization);
        self.sessions
            .verify(token, &self.accounts)
            .ok_or_else(|| unauthorized("the session is invalid or has expired; sign in again"))
    }

    /// Returns the account that makes a request. The request identifies it by a session token, or by the manager token
    /// in the `token` header. If no accounts are configured, a local client gets full access.
    fn authenticate(&self, permit: &ConnPermit, headers: &HeaderMap) -> Result<Account, HttpError> {
        let account = match (self.accounts.is_empty(), headers.get("token")) {
            (true, _) if access::is_local(permit.peer.to_canonical(), headers) => Account::admin("", ""),
            (true, _) => {
                return Err(forbidden(
                    "no accounts are configured, so the console accepts only local requests to 127.0.0.1 or \
                     localhost; set auth.users to allow remote access",
                ));
            }
            (false, Some(token)) => self.sign_in(permit, &self.manager_uid, token.as_bytes())?.clone(),
            (false, None) => self.verify_session(headers)?.0.clone(),
        };
        // At the connection limit, the server prefers to close unauthenticated connections.
        permit.mark_authenticated();
        Ok(account)
    }
}

/// Rejects cross-origin requests, and sets response headers so that other origins cannot read the response and browsers
/// do not cache it.
async fn reject_cross_origin(request: Request, next: Next) -> Response {
    let mut response = match access::is_cross_origin(request.headers()) {
        true => {
            forbidden("the console rejects cross-origin requests; if you use a proxy, make it forward the Host header")
                .into_response()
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

/// `POST /manager/login`: checks a username and password and returns a session token.
async fn login(
    State(console): State<Arc<Console>>,
    Extension(permit): PermitExtension,
    request: Request,
) -> HandlerResult {
    let read_body = axum::body::to_bytes(request.into_body(), limits::LOGIN_BYTES_MAX);
    let body =
        tokio::time::timeout(limits::LOGIN_READ_TIMEOUT, read_body).await.ok().and_then(Result::ok).unwrap_or_default();
    let LoginRequest { username, password } = serde_json::from_slice(&body)
        .map_err(|_| HttpError::new("the request body must be a JSON object with username and password"))?;
    // Upstream responds to wrong credentials with 400, not 401.
    let to_upstream_status =
        |error: HttpError| if error.code == StatusCode::UNAUTHORIZED { HttpError::new(error.msg) } else { error };
    let account = console.sign_in(&permit, &username, password.as_bytes()).map_err(to_upstream_status)?;
    let (token, exp) = console.sessions.issue_token(account).map_err(internal_error)?;
    Ok(Json(json!({"username": username, "token": token, "exp": exp, "permissions": account.permissions}))
        .into_response())
}

/// `POST /manager/logout`: revokes the caller's session.
async fn logout(State(console): State<Arc<Console>>, headers: HeaderMap) -> HandlerResult {
    let (_, claims) = console.verify_session(&headers)?;
    tokio::task::spawn_blocking(move || console.sessions.revoke(claims))
        .await
        .map_err(internal_error)?
        .map_err(internal_error)?;
    Ok(Json(json!({"status": 200})).into_response())
}

/// `GET /manager/session`: returns the caller's username and permissions.
async fn session(
    State(console): State<Arc<Console>>,
    Extension(permit): PermitExtension,
    headers: HeaderMap,
) -> HandlerResult {
    let account = console.authenticate(&permit, &headers)?;
    Ok(Json(json!({"username": account.name, "permissions": account.permissions})).into_response())
}

/// Checks the caller's permissions and forwards the request to the API. The browser's headers are dropped, and the
/// manager token is added.
async fn forward_to_api(
    console: Arc<Console>,
    api: Router,
    permit: Arc<ConnPermit>,
    request: Request,
) -> HandlerResult {
    let (head, body) = request.into_parts();
    let (account, path) = (console.authenticate(&permit, &head.headers)?, head.uri.path());
    let not_found =
        || HttpError::with_code(StatusCode::NOT_FOUND, "the console does not serve this route; use the HTTP API port");
    if let RouteAccess::Write(resource) = RouteAccess::for_route(&head.method, path).ok_or_else(not_found)? {
        if !account.can_write(resource) {
            return Err(forbidden(format!(
                "this account does not have the permission {resource}:w; grant it in auth.users"
            )));
        }
        tracing::info!(path, account = ?account.name, peer = %permit.peer, "forwarding console write request");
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
