//! The web console (docs/operations/console.md): serves its page, handles logins, and forwards a fixed set of routes to
//! the HTTP API.
//!
//! The console is a client of the API. It checks the caller's permissions, and then calls the API's router like a
//! backend does.

mod access;
mod accounts;
pub mod limits;
mod redact;
mod sessions;

pub use accounts::{Account, InvalidAccount};

use crate::api::{Api, ConnPermit, ConsoleCaller, ConsoleRoutes, HttpError, HttpService, METRICS_PATH, Status};
use crate::auth::{self, AuthError, Permission, Resource, Revocations, Secret, SessionState, Token};
use crate::web::Page;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sessions::{SessionToken, Sessions};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;
use wukong_net::peers::ClusterSecrets;
use wukong_util::access::Origin;

/// The default listen address of the console.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5300));

static PAGE: Page = crate::web::page!("console");

/// The operator's settings for the console.
#[derive(Clone)]
pub struct ConsoleOptions {
    /// The listen address. With `None`, the console listens on [`DEFAULT_ADDR`] if that address is free.
    pub addr: Option<SocketAddr>,
    /// The origin at which browsers open the console behind a proxy (`external.managerAddr`), if it is configured.
    pub public_origin: Option<Origin>,
    /// The accounts that may sign in (`auth.users`).
    pub accounts: Vec<Account>,
    /// The secret that signs session tokens (`jwt.secret`). `None` means a hash of the cluster secret, or on a
    /// standalone node the generated secret in the data directory.
    pub secret: Option<String>,
    /// A second secret whose session tokens are accepted (`jwt.acceptedSecret`), while the operator replaces `secret`.
    pub accepted_secret: Option<String>,
    /// How long a session is valid after login.
    pub session_lifetime: Duration,
    /// The `iss` claim of session tokens.
    pub issuer: String,
}

impl fmt::Debug for ConsoleOptions {
    /// Formats the options without the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsoleOptions")
            .field("addr", &self.addr)
            .field("accounts", &self.accounts)
            .finish_non_exhaustive()
    }
}

/// The console of one node, with its accounts and sessions.
pub struct Console {
    /// The accounts that may sign in. If there are none, local clients need no login and all other clients are
    /// rejected.
    accounts: Vec<Account>,
    /// The account whose password is the manager token. It is also an entry of `accounts`.
    manager: Option<Account>,
    public_origin: Option<Origin>,
    sessions: Sessions,
}

/// The state of the console's handlers.
struct Port {
    console: Console,
    api: Arc<Api>,
    api_router: HttpService,
    api_routes: ConsoleRoutes,
}

type HandlerResult = Result<Response, HttpError>;
type PermitExtension = Extension<Arc<ConnPermit>>;

fn forbidden(message: impl ToString) -> HttpError {
    HttpError::with_code(StatusCode::FORBIDDEN, message)
}

fn unauthorized(message: &str) -> HttpError {
    HttpError::with_code(StatusCode::UNAUTHORIZED, message)
}

fn internal_error(message: impl fmt::Display) -> HttpError {
    HttpError::with_code(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
}

fn unavailable(message: impl ToString) -> HttpError {
    HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, message)
}

fn invalid_session() -> HttpError {
    unauthorized("the session is invalid or has expired; sign in again")
}

/// Returns the session token of a request. Like upstream, also accepts it without the scheme `Bearer`.
fn session_token(headers: &HeaderMap) -> Option<SessionToken<'_>> {
    SessionToken::parse(auth::bearer_token(headers).or_else(|| Some(headers.get(header::AUTHORIZATION)?.as_bytes()))?)
}

impl Console {
    /// Creates the console. `cluster_secrets` is `None` on a standalone node.
    ///
    /// Each of `manager_tokens` becomes the password of an additional account named `manager_uid`. This ensures
    /// that the console requires a login. A console without accounts would let any local client use the API without
    /// knowing the token.
    #[must_use]
    pub fn new<'a>(
        options: &ConsoleOptions,
        revocations: Revocations,
        cluster_secrets: Option<&ClusterSecrets>,
        manager_uid: &str,
        manager_tokens: impl Iterator<Item = &'a str>,
    ) -> Self {
        options.accounts.iter().for_each(Account::warn_about_unknown_resources);
        let managers: Vec<Account> = manager_tokens.map(|token| Account::admin(manager_uid, token)).collect();
        Self {
            accounts: options.accounts.iter().chain(&managers).cloned().collect(),
            manager: managers.into_iter().next(),
            public_origin: options.public_origin.clone(),
            sessions: Sessions::new(options, cluster_secrets, revocations),
        }
    }

    /// Returns the router for the console's port, to pass to [`crate::api::serve`]. Requests for API routes are
    /// forwarded to `api_router`.
    pub fn router(self, api: Arc<Api>, api_router: HttpService) -> Router {
        let port = Arc::new(Port { console: self, api_routes: ConsoleRoutes::new(&api), api, api_router });
        Router::new()
            .route("/manager/login", post(login))
            .route("/manager/logout", post(logout))
            .route("/manager/session", get(session))
            .fallback(forward_to_api)
            .layer(middleware::from_fn_with_state(port.clone(), reject_cross_origin))
            .with_state(port)
            // Upstream serves its console at `/web`. The targets are relative, so that they work behind any proxy.
            .route("/web", get(|| async { Redirect::temporary("./") }))
            .route("/web/", get(|| async { Redirect::temporary("../") }))
            .merge(PAGE.router("'self'", "'self'"))
    }
}

impl Port {
    /// Checks a username and password, subject to the limit on wrong guesses.
    fn sign_in(&self, head: &Parts, name: &str, password: &str) -> Result<&Account, AuthError> {
        let Console { accounts, manager, .. } = &self.console;
        let secret = match accounts.iter().position(|account| account.name == name) {
            _ if manager.as_ref().is_some_and(|manager| manager.name == name) => Secret::Token,
            Some(index) => Secret::Password(index),
            None => {
                let group = crc32fast::hash(name.as_bytes()) as usize % limits::UNKNOWN_NAME_GROUPS;
                Secret::Password(accounts.len() + group)
            }
        };
        let source = self.api.caller(&head.extensions, &head.headers).source;
        self.api.auth.verify(secret, source, false, password.as_bytes(), |hash| {
            accounts.iter().find(|account| account.password_hash.matches(hash) && account.name == name)
        })
    }

    /// Returns the account of a session that is valid and was not signed out at any node.
    async fn verify_session(&self, token: &SessionToken<'_>) -> Result<&Account, HttpError> {
        let Console { accounts, sessions, .. } = &self.console;
        let account = sessions.verify(token, accounts).ok_or_else(invalid_session)?;
        match sessions.state(&self.api, token).await {
            SessionState::Active => Ok(account),
            SessionState::Revoked => Err(invalid_session()),
            SessionState::Unknown => Err(unavailable(
                "this node cannot check whether the session was signed out; sign in again to use this node",
            )),
        }
    }

    /// Returns the account for a request that has the manager token, or the metrics token and the path `/metrics`.
    fn verify_token(&self, head: &Parts) -> Result<Account, HttpError> {
        let token = auth::request_token(&head.headers)
            .ok_or_else(|| unauthorized("not signed in; get a session token with POST /manager/login"))?;
        let caller = self.api.caller(&head.extensions, &head.headers);
        match (self.api.auth.verify_token(&caller, token, &[Token::Manager, Token::Metrics])?, &self.console.manager) {
            (Token::Manager, Some(manager)) => Ok(manager.clone()),
            _ if head.uri.path() == METRICS_PATH => Ok(Account::metrics_reader()),
            _ => Err(HttpError::metrics_only()),
        }
    }

    /// Returns the account that makes a request. The request identifies it by a session token or by a configured token.
    /// If no accounts are configured, a local client gets full access.
    async fn authenticate(&self, permit: &ConnPermit, head: &Parts) -> Result<Account, HttpError> {
        let account = match (self.console.accounts.is_empty(), session_token(&head.headers)) {
            (true, _) if access::is_local(permit.peer, head) => Account::admin("", ""),
            (true, _) => {
                return Err(forbidden(
                    "no accounts are configured, so the console accepts only local requests to 127.0.0.1 or \
                     localhost; set auth.users to allow remote access",
                ));
            }
            (false, Some(token)) => self.verify_session(&token).await?.clone(),
            (false, None) => self.verify_token(head)?,
        };
        // At the connection limit, the server prefers to close unauthenticated connections.
        permit.mark_authenticated();
        Ok(account)
    }
}

/// Rejects cross-origin requests, and sets response headers so that other origins cannot read the response and browsers
/// do not cache it.
async fn reject_cross_origin(State(port): State<Arc<Port>>, request: Request, next: Next) -> Response {
    let Console { accounts, public_origin, .. } = &port.console;
    // Without accounts, these checks are the only protection, so they make no exception for proxies.
    let is_allowed = !access::is_cross_origin(request.headers())
        || (!accounts.is_empty() && access::is_proxied_page(request.headers(), public_origin.as_ref()));
    let mut response = match is_allowed {
        true => next.run(request).await,
        false => forbidden(
            "the console rejects cross-origin requests; behind a proxy, set auth.users and external.managerAddr",
        )
        .into_response(),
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

#[derive(Serialize)]
struct LoginResponse<'a> {
    username: String,
    token: String,
    /// The time at which the token expires, in Unix seconds.
    exp: u64,
    permissions: &'a str,
}

#[derive(Serialize)]
struct SessionResponse {
    username: String,
    permissions: String,
    granted: Vec<String>,
}

/// `POST /manager/login`: checks a username and password and returns a session token.
async fn login(State(port): State<Arc<Port>>, request: Request) -> HandlerResult {
    let (head, body) = request.into_parts();
    let read_body = to_bytes(body, limits::LOGIN_BYTES_MAX);
    let body =
        tokio::time::timeout(limits::LOGIN_READ_TIMEOUT, read_body).await.ok().and_then(Result::ok).unwrap_or_default();
    let LoginRequest { username, password } = serde_json::from_slice(&body)
        .map_err(|_| HttpError::new("the request body must be a JSON object with username and password"))?;
    let account = port.sign_in(&head, &username, &password).map_err(|error| match error {
        // Upstream responds to wrong credentials with 400, not 401.
        AuthError::Wrong => HttpError::new("wrong username or password"),
        AuthError::Throttled => HttpError::from(error),
    })?;
    let (token, exp) = port.console.sessions.issue_token(&port.api, account).await.map_err(internal_error)?;
    Ok(Json(LoginResponse { username, token, exp, permissions: &account.permissions }).into_response())
}

/// `POST /manager/logout`: revokes the caller's session on all nodes. A caller can repeat a sign-out that failed.
async fn logout(State(port): State<Arc<Port>>, headers: HeaderMap) -> HandlerResult {
    let Console { accounts, sessions, .. } = &port.console;
    let token = session_token(&headers).filter(|token| sessions.verify(token, accounts).is_some());
    let token = token.ok_or_else(invalid_session)?;
    sessions.revoke(&port.api, &token).await.map_err(unavailable)?;
    Ok(Json(Status { status: 200 }).into_response())
}

/// `GET /manager/session`: returns the caller's username, the permissions as configured, and the permissions that they
/// grant.
async fn session(State(port): State<Arc<Port>>, Extension(permit): PermitExtension, head: Parts) -> HandlerResult {
    let account = port.authenticate(&permit, &head).await?;
    let granted: Vec<String> = account.granted().iter().map(Permission::to_string).collect();
    Ok(Json(SessionResponse { username: account.name, permissions: account.permissions, granted }).into_response())
}

/// Checks the caller's permissions and forwards the request to the API, without the browser's headers.
async fn forward_to_api(
    State(port): State<Arc<Port>>,
    Extension(permit): PermitExtension,
    request: Request,
) -> HandlerResult {
    let (head, body) = request.into_parts();
    let account = port.authenticate(&permit, &head).await?;
    let granted = account.granted();
    let path = head.uri.path();
    let required = port.api_routes.required_for(&head.method, path).ok_or_else(|| {
        HttpError::with_code(StatusCode::NOT_FOUND, "the console does not serve this route; use the HTTP API port")
    })?;
    if let Some(missing) = required.iter().find(|permission| !granted.contains(*permission)) {
        return Err(forbidden(format!("this account does not have the permission {missing}; grant it in auth.users")));
    }
    let client = port.api.caller(&head.extensions, &head.headers).source.client;
    let caller = ConsoleCaller { account: (!port.console.accounts.is_empty()).then_some(account.name), client };
    let mut request = Request::new(body);
    *request.method_mut() = head.method;
    *request.uri_mut() = head.uri;
    request.extensions_mut().insert(permit);
    request.extensions_mut().insert(caller);
    let response = port.api_router.clone().handle(request).await;
    let must_redact = !granted.contains(&Permission::Read(Resource::Messages))
        && required.iter().any(|permission| permission.shows_receiver_text());
    if must_redact && response.status().is_success() { redact(response).await } else { Ok(response) }
}

/// Removes the text that a backend or a plugin wrote from a JSON response.
async fn redact(response: Response) -> HandlerResult {
    let body = to_bytes(response.into_body(), limits::REDACTED_BYTES_MAX).await.map_err(internal_error)?;
    let mut json: Value = serde_json::from_slice(&body).map_err(internal_error)?;
    redact::redact_receiver_text(&mut json);
    Ok(Json(json).into_response())
}
