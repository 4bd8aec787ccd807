//! Authentication on the HTTP ports (docs/operations/security.md).
//!
//! Every token and password of a backend or operator is checked by [`Authenticator::verify`]. That function limits and
//! counts wrong guesses, and the limit is shared by the HTTP API and the console.

pub mod limits;
mod permissions;
mod revocations;
mod throttle;

pub(crate) use permissions::{Permission, Resource, parse_grant};
pub(crate) use revocations::StoredState;
pub use revocations::{Revocations, SessionError, SessionId, SessionState};
pub use throttle::{Secret, Source};

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Version, header};
use sha2::{Digest, Sha256};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use subtle::ConstantTimeEq;
use throttle::Throttle;
use wukong_net::reactor::ws::Forwarded;
use wukong_services::metrics::Metric;
use wukong_util::access::{PROXY_HEADERS, TrustedProxies};
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// The request header in which upstream WuKongIM expects the manager token.
pub const TOKEN_HEADER: &str = "token";

/// The SHA-256 hash of a token or password. Comparing hashes takes the same time for secrets of any length.
#[derive(Clone, Copy)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    /// Hashes `secret`.
    pub fn new(secret: impl AsRef<[u8]>) -> Self {
        Self(Sha256::digest(secret).into())
    }

    /// Compares two hashes in constant time.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}

impl fmt::Debug for SecretHash {
    /// Omits the hash, with which an attacker could test guesses.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretHash").finish_non_exhaustive()
    }
}

/// A kind of token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// `managerToken`, which grants full access.
    Manager,
    /// `metricsToken`, which grants access only to `/metrics`.
    Metrics,
    /// `bench.apiToken`, which grants access only to the `/bench/v1` routes.
    Bench,
}

/// The reason why a token or password was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthError {
    /// The secret is wrong.
    Wrong,
    /// The secret was not checked, because the client has made too many wrong guesses.
    Throttled,
}

/// The caller of one request.
pub struct Caller<'a> {
    /// The addresses of the caller.
    pub source: Source,
    /// The state of the caller's connection. `None` if the request did not arrive on a connection.
    pub manager_client: Option<&'a ManagerClient>,
}

/// The address of the client that sent the last token on a connection, or `None` unless that was the manager token.
pub type ManagerClient = Mutex<Option<IpAddr>>;

/// Returns the credentials in the `Authorization` header, or `None` if its scheme is not `Bearer`.
#[must_use]
pub fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii_start())
}

/// Returns the token of a request. The `token` header has precedence, because a gateway may use `Authorization` for its
/// own credentials.
#[must_use]
pub fn request_token(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(TOKEN_HEADER).map(HeaderValue::as_bytes).or_else(|| bearer_token(headers))
}

/// Returns `true` if a request comes from this host and shows no sign of a proxy. HTTP/1.0 counts as such a sign,
/// because nginx uses it by default and adds no header.
#[must_use]
pub fn is_direct_loopback(peer: IpAddr, head: &Parts) -> bool {
    peer.to_canonical().is_loopback()
        && head.version != Version::HTTP_10
        && !PROXY_HEADERS.iter().any(|name| head.headers.contains_key(*name))
}

/// Removes the token from the headers of an authenticated request, so that no handler or plugin sees it.
pub fn remove_token(headers: &mut HeaderMap) {
    let token = headers.remove(TOKEN_HEADER);
    if token.is_none_or(|token| bearer_token(headers) == Some(token.as_bytes())) {
        headers.remove(header::AUTHORIZATION);
    }
}

/// Checks tokens and passwords for all HTTP ports of a node. The default has no tokens.
#[derive(Default)]
pub struct Authenticator {
    tokens: Vec<(Token, SecretHash)>,
    proxies: TrustedProxies,
    throttle: Mutex<Throttle>,
    /// The throttle for users' tokens. It is separate, so that guesses for many uids cannot evict the other counts.
    user_throttle: Mutex<Throttle>,
    /// Hashes wrong guesses for the throttle. The random key prevents an attacker from making two guesses count as one.
    hasher: RandomState,
    /// Limits the log lines by client address and by whether the client is throttled.
    log_limiter: Mutex<LogLimiter<(IpAddr, bool)>>,
    failures: AtomicU64,
    throttled: AtomicU64,
}

impl Authenticator {
    /// Creates an authenticator for the given tokens. A token that is `None` is not configured.
    #[must_use]
    pub fn new(tokens: &[(Token, Option<SecretHash>)], proxies: TrustedProxies) -> Self {
        let tokens = tokens.iter().filter_map(|&(kind, token)| Some((kind, token?))).collect();
        Self { tokens, proxies, ..Self::default() }
    }

    /// Returns `true` if a token of this kind is configured.
    #[must_use]
    pub fn has(&self, kind: Token) -> bool {
        self.tokens.iter().any(|(configured, _)| *configured == kind)
    }

    /// Returns the addresses of a request that arrived from `peer`. The rules are those of the client ports.
    #[must_use]
    pub fn source(&self, peer: Option<IpAddr>, headers: &HeaderMap) -> Source {
        let peer = peer.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).to_canonical();
        let forwarded =
            Forwarded::from_headers(|| headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
        Source { peer, client: forwarded.client_addr(SocketAddr::new(peer, 0), &self.proxies).ip() }
    }

    /// Returns the kind of `token`, which must be one of `accepted`.
    ///
    /// # Errors
    /// Fails if the token is wrong or the caller is throttled.
    pub fn verify_token(&self, caller: &Caller<'_>, token: &[u8], accepted: &[Token]) -> Result<Token, AuthError> {
        // A connection that has presented the manager token keeps working while its address is throttled. It loses this
        // exemption with its first wrong token, and cannot regain it while the address is throttled. The exemption
        // is only for the same client, because a proxy sends the requests of many clients over one connection.
        let client = caller.source.client;
        let is_exempt = caller.manager_client.is_some_and(|last| *lock(last) == Some(client));
        let result = self.verify(Secret::Token, caller.source, is_exempt, token, |hash| {
            let mut tokens = self.tokens.iter();
            tokens.find(|(kind, expected)| expected.matches(hash) && accepted.contains(kind)).map(|(kind, _)| *kind)
        });
        if let Some(last) = caller.manager_client {
            *lock(last) = (result == Ok(Token::Manager)).then_some(client);
        }
        result
    }

    /// Checks `guess` with `find`, unless the source is throttled and `is_exempt` is `false`. `find` gets the hash of
    /// the guess and returns `None` if the guess is wrong.
    ///
    /// # Errors
    /// Fails if the guess is wrong or the source is throttled.
    pub fn verify<T>(
        &self,
        secret: Secret,
        source: Source,
        is_exempt: bool,
        guess: &[u8],
        find: impl FnOnce(&SecretHash) -> Option<T>,
    ) -> Result<T, AuthError> {
        // All HTTP threads share the lock, so the hash is computed first. The lock then covers both the check and the
        // count, so that concurrent guesses cannot exceed the limit.
        let hash = SecretHash::new(guess);
        let mut throttle = lock(&self.throttle);
        let now = Instant::now();
        if !throttle.allows(secret, source, now) && !is_exempt {
            return Err(self.report(AuthError::Throttled, secret, source, now));
        }
        let Some(found) = find(&hash) else {
            throttle.record_failure(secret, source, self.hasher.hash_one(guess), now);
            return Err(self.report(AuthError::Wrong, secret, source, now));
        };
        throttle.record_success(secret, source);
        Ok(found)
    }

    /// Returns `true` unless `source` has sent too many wrong tokens for `uid` to the client API.
    pub fn allows_user_token(&self, uid: &str, source: Source) -> bool {
        let (secret, client) = self.user_token_key(uid, source);
        let now = Instant::now();
        let is_allowed = lock(&self.user_throttle).allows(secret, client, now);
        if !is_allowed {
            self.report(AuthError::Throttled, secret, source, now);
        }
        is_allowed
    }

    /// Counts and logs a wrong token for `uid` at the client API.
    pub fn record_wrong_user_token(&self, uid: &str, token: &str, source: Source) {
        let (secret, client) = self.user_token_key(uid, source);
        let now = Instant::now();
        lock(&self.user_throttle).record_failure(secret, client, self.hasher.hash_one(token), now);
        self.report(AuthError::Wrong, secret, source, now);
    }

    /// Returns the throttle's key without the proxy. A limit for the whole proxy would let any host lock a user out.
    fn user_token_key(&self, uid: &str, source: Source) -> (Secret, Source) {
        (Secret::UserToken(self.hasher.hash_one(uid)), Source { peer: source.client, ..source })
    }

    fn report(&self, error: AuthError, secret: Secret, Source { peer, client }: Source, now: Instant) -> AuthError {
        let is_throttled = error == AuthError::Throttled;
        let counter = if is_throttled { &self.throttled } else { &self.failures };
        counter.fetch_add(1, Ordering::Relaxed);
        if lock(&self.log_limiter).should_log((client, is_throttled), now) {
            let secret = match secret {
                Secret::Token => "token",
                Secret::Password(_) => "console password",
                Secret::UserToken(_) => "user token",
            };
            match error {
                AuthError::Wrong => tracing::warn!(%client, %peer, secret, "HTTP authentication failed"),
                AuthError::Throttled => {
                    tracing::warn!(%client, %peer, secret, "HTTP client is throttled after too many wrong guesses");
                }
            }
        }
        error
    }

    /// Logs a request that needs a token but has none. Such a request is not a guess.
    pub fn report_missing_token(&self, Source { peer, client }: Source) {
        if lock(&self.log_limiter).should_log((client, false), Instant::now()) {
            tracing::warn!(%client, %peer, "HTTP API rejected a request without the manager token");
        }
    }

    /// Returns the counters of wrong and throttled guesses.
    #[must_use]
    pub fn metrics(&self) -> [Metric; 2] {
        let counter =
            |name, help, value: &AtomicU64| Metric::counter(name, help).with_value(value.load(Ordering::Relaxed));
        [
            counter(
                "wukongim_http_auth_failures",
                "Requests to the HTTP API, the client API or the console with a wrong token or password.",
                &self.failures,
            ),
            counter(
                "wukongim_http_auth_throttled",
                "Requests rejected with status 429 because the client sent too many wrong tokens or passwords.",
                &self.throttled,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_client_gets_no_guess_from_sharing_a_proxy_connection_with_the_backend() {
        let auth = Authenticator::new(&[(Token::Manager, Some(SecretHash::new("boss")))], TrustedProxies::default());
        let connection = ManagerClient::default();
        let send = |client: u8, token: &str| {
            let source = Source { peer: Ipv4Addr::LOCALHOST.into(), client: Ipv4Addr::new(203, 0, 113, client).into() };
            let caller = Caller { source, manager_client: Some(&connection) };
            auth.verify_token(&caller, token.as_bytes(), &[Token::Manager])
        };
        for n in 0..2 * limits::CLIENT_GUESSES_MAX {
            assert_eq!(send(1, "boss"), Ok(Token::Manager));
            let expected = if n < limits::CLIENT_GUESSES_MAX { AuthError::Wrong } else { AuthError::Throttled };
            assert_eq!(send(2, &format!("guess {n}")), Err(expected));
        }
    }
}
