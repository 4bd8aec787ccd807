//! Fetches and caches a JWKS (JSON Web Key Set). One task makes all requests, so clients cannot multiply them.

use super::limits::*;
use axum::http::Request;
use bytes::Bytes;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Notify, Semaphore, watch};
use tonic::codegen::StdError;
use wukong_hooks::webhook::HttpSender;

/// A signature key in a JWKS.
struct PublishedKey {
    id: Option<String>,
    /// The only algorithm that may use the key. `None` allows all algorithms for its type.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl PublishedKey {
    /// Returns `None` for an entry that is not a supported public key for signatures.
    fn parse(entry: serde_json::Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(entry).ok()?;
        // Anyone who can read the JWKS could sign with a symmetric key in it.
        let key = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let algorithm = jwk.common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        is_for_signatures.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }
}

/// The results of the requests so far.
#[derive(Clone, Default)]
pub(super) struct JwksState {
    keys: Arc<[PublishedKey]>,
    /// The start of the last request that has ended. `None` before that.
    requested_at: Option<Instant>,
    /// The start of the last successful request. `None` before that.
    succeeded_at: Option<Instant>,
    pub requests: u64,
    pub failures: u64,
}

impl JwksState {
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub fn has_key(&self, id: &str) -> bool {
        self.keys.iter().any(|key| key.id.as_deref() == Some(id))
    }

    /// Returns the keys that may have signed a token with this header.
    pub fn keys_for(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        let matches = move |key: &&PublishedKey| {
            key.id.as_ref().zip(header.kid.as_ref()).is_none_or(|(a, b)| a == b)
                && key.algorithm.is_none_or(|algorithm| algorithm == header.alg)
        };
        self.keys.iter().filter(matches).map(|key| &key.key).take(KEYS_MAX)
    }

    fn is_failing(&self) -> bool {
        self.requested_at != self.succeeded_at
    }

    /// Records a request that started at `at`. `keys` is `None` if it failed.
    fn record(&mut self, at: Instant, keys: Option<Arc<[PublishedKey]>>) {
        (self.requested_at, self.requests) = (Some(at), self.requests + 1);
        self.failures += u64::from(keys.is_none());
        if let Some(keys) = keys {
            (self.keys, self.succeeded_at) = (keys, Some(at));
        } else if self.succeeded_at.is_some_and(|succeeded_at| at - succeeded_at > JWKS_AGE_MAX) {
            self.keys = Arc::default();
        }
    }
}

/// The cache of one JWKS.
pub(super) struct Jwks {
    sender: HttpSender,
    state: watch::Sender<JwksState>,
    /// Makes [`Self::run`] fetch the JWKS as soon as its rate limit allows.
    pub wake: Notify,
    waiters: Semaphore,
}

impl Jwks {
    pub fn new(sender: HttpSender) -> Self {
        Self { sender, state: watch::Sender::default(), wake: Notify::new(), waiters: Semaphore::new(JWKS_WAITERS_MAX) }
    }

    pub fn cached(&self) -> JwksState {
        self.state.borrow().clone()
    }

    /// Waits until the cache has the key `id`, or is newer than this call. Returns `None` if the JWKS is unavailable.
    pub async fn refresh(&self, id: Option<&str>) -> Option<JwksState> {
        let (_permit, now) = (self.waiters.try_acquire().ok()?, Instant::now());
        self.wake.notify_one();
        let mut states = self.state.subscribe();
        let fresh = states.wait_for(|state| state.requested_at >= Some(now) || id.is_some_and(|id| state.has_key(id)));
        let state = tokio::time::timeout(JWKS_WAIT_MAX, fresh).await.ok()?.ok()?.clone();
        (!state.is_failing()).then_some(state)
    }

    /// Keeps the cache current. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            let (at, before) = (Instant::now(), self.cached());
            let result = self.fetch().await;
            match &result {
                Ok(keys) if before.requests == 0 || before.is_failing() || keys.len() != before.key_count() => {
                    tracing::info!(usable_keys = keys.len(), "fetched loginJwt.jwksUrl");
                }
                Err(error) if !before.is_failing() => {
                    tracing::warn!(%error, cached_keys = before.key_count(), "failed to fetch loginJwt.jwksUrl");
                }
                _ => {}
            }
            let interval = if result.is_ok() { JWKS_INTERVAL } else { JWKS_RETRY_INTERVAL };
            self.state.send_modify(|state| state.record(at, result.ok()));
            tokio::time::sleep(JWKS_INTERVAL_MIN).await;
            let _ = tokio::time::timeout(interval - JWKS_INTERVAL_MIN, self.wake.notified()).await;
        }
    }

    async fn fetch(&self) -> Result<Arc<[PublishedKey]>, StdError> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<serde_json::Value>,
        }
        let response = self.sender.send(Request::get(self.sender.url()).body(Bytes::new())?, JWKS_BYTES_MAX).await?;
        if !response.status().is_success() {
            return Err(format!("HTTP status {}", response.status()).into());
        }
        let set: KeySet = serde_json::from_slice(response.body()).map_err(|error| format!("not a JWKS: {error}"))?;
        Ok(set.keys.into_iter().filter_map(PublishedKey::parse).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_expire_during_a_long_outage() {
        let key = PublishedKey { id: None, algorithm: None, key: DecodingKey::from_ed_der(&[0; 32]) };
        let (mut state, start) = (JwksState::default(), Instant::now());
        state.record(start, Some(Arc::from([key])));
        state.record(start + JWKS_AGE_MAX, None);
        assert_eq!(state.key_count(), 1);
        state.record(start + JWKS_AGE_MAX + JWKS_RETRY_INTERVAL, None);
        assert_eq!(state.key_count(), 0);
    }
}
