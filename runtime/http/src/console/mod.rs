//! The console's port (docs/console.md): its page, logins, and a way to some routes of the API.
//!
//! The console is a guest of the API. This module holds nothing of the node but the API's router, and calls that as a back end would.

mod accounts;
mod door;
pub mod limits;
mod sessions;

pub use accounts::Account;

use crate::api::{Failed, Seat};
use crate::web::Page;
use accounts::Need;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use door::Guesses;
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
pub struct ManagerOptions {
    /// `None`: [`DEFAULT_ADDR`], if that is free.
    pub addr: Option<SocketAddr>,
    pub accounts: Vec<Account>,
    /// `None`: the one in the data directory.
    pub secret: Option<String>,
    /// How long one lasts.
    pub session: Duration,
    pub issuer: String,
}

impl fmt::Debug for ManagerOptions {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagerOptions")
            .field("addr", &self.addr)
            .field("accounts", &self.accounts)
            .finish_non_exhaustive()
    }
}

/// Who may use the console of one node.
pub struct Manager {
    /// None: whoever sits at this machine needs no login, and nobody else gets in.
    accounts: Vec<Account>,
    uid: String,
    token: Option<HeaderValue>,
    sessions: Sessions,
    guesses: Mutex<Guesses>,
}

type Answer = Result<Response, Failed>;
type Seated = Extension<Arc<Seat>>;

fn forbidden(why: impl Into<String>) -> Failed {
    Failed::with_code(StatusCode::FORBIDDEN, why)
}

fn unauthorized(why: &str) -> Failed {
    Failed::with_code(StatusCode::UNAUTHORIZED, why)
}

fn broken(why: impl fmt::Display) -> Failed {
    Failed::with_code(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
}

impl Manager {
    /// The manager's `uid` and `token` are one more account: an API that the token guards must not be open at another port.
    ///
    /// # Errors
    /// The secret cannot be made or stored.
    pub fn open(options: &ManagerOptions, data_dir: &Path, uid: &str, token: Option<&str>) -> Result<Self, String> {
        Ok(Self {
            accounts: options
                .accounts
                .iter()
                .cloned()
                .chain(token.map(|token| Account::almighty(uid, token)))
                .collect(),
            uid: uid.to_owned(),
            token: token.and_then(|token| token.parse().ok()),
            sessions: Sessions::open(data_dir, options)?,
            guesses: Mutex::default(),
        })
    }

    /// Everything at the console's port, for [`crate::api::serve`].
    pub fn router(self, api: Router) -> Router {
        Router::new()
            .route("/manager/login", post(login))
            .route("/manager/logout", post(logout))
            .route("/manager/session", get(session))
            .fallback(move |State(manager), Extension(seat), request| pass_on(manager, api, seat, request))
            .layer(middleware::from_fn(guard))
            .with_state(Arc::new(self))
            .merge(PAGE.router("'self'"))
    }

    fn sign_in(&self, seat: &Seat, name: &str, password: &[u8]) -> Result<&Account, Failed> {
        let (peer, mut guesses) = (seat.peer.to_canonical(), lock(&self.guesses));
        if !guesses.may_try(peer) {
            return Err(Failed::with_code(StatusCode::TOO_MANY_REQUESTS, "too many wrong passwords: wait a minute"));
        }
        self.accounts.iter().find(|account| account.has_password(password) && account.name == name).ok_or_else(|| {
            if guesses.failed(peer) {
                tracing::warn!("the console refused a login from {peer}: wrong name or password");
            }
            unauthorized("the name or the password is wrong")
        })
    }

    fn session(&self, headers: &HeaderMap) -> Result<(&Account, Claims), Failed> {
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let given = given.ok_or_else(|| unauthorized("sign in first: POST /manager/login"))?;
        let token = given.strip_prefix("Bearer ").unwrap_or(given);
        self.sessions.check(token, &self.accounts).ok_or_else(|| unauthorized("the session has ended: sign in again"))
    }

    /// On whose behalf a request is made.
    fn caller(&self, seat: &Seat, headers: &HeaderMap) -> Result<Account, Failed> {
        let account = match (self.accounts.is_empty(), headers.get("token")) {
            (true, _) if door::is_local(seat.peer.to_canonical(), headers) => Account::almighty("", ""),
            (true, _) => {
                return Err(forbidden(
                    "without an account the console opens only on the server's own machine, as 127.0.0.1 or localhost: set auth.users",
                ));
            }
            (false, Some(token)) => self.sign_in(seat, &self.uid, token.as_bytes())?.clone(),
            (false, None) => self.session(headers)?.0.clone(),
        };
        seat.known();
        Ok(account)
    }
}

/// No other page may ask, or read an answer, and no browser keeps one.
async fn guard(request: Request, next: Next) -> Response {
    let mut response = match door::is_foreign(request.headers()) {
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
struct Login {
    username: String,
    password: String,
}

/// POST /manager/login
async fn login(State(manager): State<Arc<Manager>>, Extension(seat): Seated, request: Request) -> Answer {
    let reading = axum::body::to_bytes(request.into_body(), limits::LOGIN_BYTES_MAX);
    let body = tokio::time::timeout(limits::LOGIN_READ, reading).await.ok().and_then(Result::ok).unwrap_or_default();
    let Login { username, password } =
        serde_json::from_slice(&body).map_err(|_| Failed::new("the body must be JSON with username and password"))?;
    // The reference says 400 to a wrong pair.
    let as_reference = |f: Failed| if f.code == StatusCode::UNAUTHORIZED { Failed::new(f.msg) } else { f };
    let account = manager.sign_in(&seat, &username, password.as_bytes()).map_err(as_reference)?;
    let (token, exp) = manager.sessions.begin(account).map_err(broken)?;
    Ok(Json(json!({"username": username, "token": token, "exp": exp, "permissions": account.permissions}))
        .into_response())
}

/// POST /manager/logout
async fn logout(State(manager): State<Arc<Manager>>, headers: HeaderMap) -> Answer {
    let (_, claims) = manager.session(&headers)?;
    tokio::task::spawn_blocking(move || manager.sessions.end(claims)).await.map_err(broken)?.map_err(broken)?;
    Ok(Json(json!({"status": 200})).into_response())
}

/// GET /manager/session
async fn session(State(manager): State<Arc<Manager>>, Extension(seat): Seated, headers: HeaderMap) -> Answer {
    let account = manager.caller(&seat, &headers)?;
    Ok(Json(json!({"username": account.name, "permissions": account.permissions})).into_response())
}

/// Makes the same request of the API, with the manager token in place of whatever the browser said.
async fn pass_on(manager: Arc<Manager>, api: Router, seat: Arc<Seat>, request: Request) -> Answer {
    let (head, body) = request.into_parts();
    let (account, path) = (manager.caller(&seat, &head.headers)?, head.uri.path());
    let elsewhere =
        || Failed::with_code(StatusCode::NOT_FOUND, "the console's port has no such route; ask the HTTP API");
    if let Need::Write(resource) = Need::of(&head.method, path).ok_or_else(elsewhere)? {
        if !account.may_write(resource) {
            return Err(forbidden(format!("this account lacks the permission {resource}:w in auth.users")));
        }
        tracing::info!("the console calls {path} for {:?} at {}", account.name, seat.peer);
    }
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (head.method, head.uri);
    request.extensions_mut().insert(seat);
    if let Some(token) = &manager.token {
        request.headers_mut().insert("token", token.clone());
    }
    let Ok(response) = TowerToHyperService::new(api).call(request).await;
    Ok(response)
}
