//! Fetches and caches a JWKS (JSON Web Key Set). One task makes all requests, so clients cannot multiply them.

use super::jwks_file::JwksFile;
use super::limits::*;
use axum::http::Request;
use bytes::Bytes;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tonic::codegen::StdError;
use wukong_hooks::webhook::HttpSender;
use wukong_types::stats::HealthCode;
use wukong_util::clock::wall_ms;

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

/// The usable keys of one response.
#[derive(Clone)]
struct KeySet {
    keys: Arc<[PublishedKey]>,
    /// The keys are dropped if a request fails after this time.
    expires_at: Instant,
}

impl KeySet {
    fn parse(body: &str, expires_at: Instant) -> Result<Self, StdError> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<serde_json::Value>,
        }
        let document: Document = serde_json::from_str(body).map_err(|error| format!("not a JWKS: {error}"))?;
        Ok(Self { keys: document.keys.into_iter().filter_map(PublishedKey::parse).collect(), expires_at })
    }

    fn load(file: &JwksFile) -> Result<Option<Self>, StdError> {
        file.read(wall_ms())?.map(|(body, lifetime)| Self::parse(&body, Instant::now() + lifetime)).transpose()
    }
}

/// The results of the requests so far.
#[derive(Clone, Default)]
pub(super) struct JwksState {
    /// `None` before the first keys are known, and after they have expired.
    set: Option<KeySet>,
    /// The start of the last request that has ended. `None` before that.
    requested_at: Option<Instant>,
    /// Whether the last request has failed.
    is_failing: bool,
    pub requests: u64,
    pub failures: u64,
}

impl JwksState {
    fn keys(&self) -> &[PublishedKey] {
        self.set.as_ref().map_or(&[], |set| &set.keys)
    }

    pub fn key_count(&self) -> usize {
        self.keys().len()
    }

    pub fn has_key(&self, id: &str) -> bool {
        self.keys().iter().any(|key| key.id.as_deref() == Some(id))
    }

    /// Returns the keys that may have signed a token with this header.
    pub fn keys_for(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        let matches = move |key: &&PublishedKey| {
            key.id.as_ref().zip(header.kid.as_ref()).is_none_or(|(a, b)| a == b)
                && key.algorithm.is_none_or(|algorithm| algorithm == header.alg)
        };
        self.keys().iter().filter(matches).map(|key| &key.key).take(KEYS_MAX)
    }

    /// Returns the health problem and its count. There is none before the first request has ended.
    pub fn problem(&self) -> Option<(HealthCode, u64)> {
        let requested_at = self.requested_at?;
        match self.set.as_ref().filter(|set| !set.keys.is_empty()) {
            None => Some((HealthCode::JwksKeysMissing, 0)),
            Some(set) => {
                self.is_failing.then(|| (HealthCode::JwksFailing, (set.expires_at - requested_at).as_secs() / 60))
            }
        }
    }

    /// Records a request that started at `at`. `set` is `None` if it failed.
    fn record(&mut self, at: Instant, set: Option<KeySet>) {
        self.requested_at = Some(at);
        self.requests += 1;
        self.is_failing = set.is_none();
        self.failures += u64::from(self.is_failing);
        self.set = set.or(self.set.take()).filter(|set| at <= set.expires_at);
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
        let _permit = self.waiters.try_acquire().ok()?;
        let now = Instant::now();
        self.wake.notify_one();
        let mut states = self.state.subscribe();
        let fresh = states.wait_for(|state| state.requested_at >= Some(now) || id.is_some_and(|id| state.has_key(id)));
        let state = tokio::time::timeout(JWKS_WAIT_MAX, fresh).await.ok()?.ok()?.clone();
        (!state.is_failing || id.is_some_and(|id| state.has_key(id))).then_some(state)
    }

    /// Reads the stored JWKS, and starts the tasks that keep the cache and the file current.
    pub fn start(self: Arc<Self>, runtime: &Handle, data_dir: &Path) {
        let file = JwksFile::new(data_dir, &self.sender.url());
        let stored = KeySet::load(&file).inspect_err(|error| tracing::warn!(%error, "ignoring the stored JWKS"));
        let (sender, receiver) = watch::channel(Default::default());
        runtime.spawn(store_responses(file, receiver));
        runtime.spawn(self.run(stored.ok().flatten(), sender));
    }

    /// Keeps the cache current. Uses `stored` only if the first request fails or is slow, because the issuer may have
    /// removed a key while the node was down.
    async fn run(self: Arc<Self>, mut stored: Option<KeySet>, responses: watch::Sender<(String, u64)>) {
        loop {
            let at = Instant::now();
            let before = self.cached();
            let mut fetch = std::pin::pin!(self.fetch());
            let response = match tokio::time::timeout(JWKS_STORED_DELAY, &mut fetch).await {
                Ok(response) => response,
                Err(_) => {
                    self.state.send_modify(|state| state.set = stored.take().or(state.set.take()));
                    fetch.await
                }
            };
            let result = response.and_then(|body| {
                let set = KeySet::parse(&body, at + JWKS_AGE_MAX)?;
                responses.send_replace((body, wall_ms()));
                Ok(set)
            });
            self.state.send_modify(|state| {
                state.set = stored.take().or(state.set.take());
                state.record(at, result.as_ref().ok().cloned());
            });
            let usable_keys = self.cached().key_count();
            match &result {
                Ok(_) if before.requests == 0 || before.is_failing || usable_keys != before.key_count() => {
                    tracing::info!(usable_keys, "fetched loginJwt.jwksUrl");
                }
                Err(error) if !before.is_failing => {
                    tracing::warn!(%error, cached_keys = usable_keys, "failed to fetch loginJwt.jwksUrl");
                }
                _ => {}
            }
            let interval = if result.is_ok() { JWKS_INTERVAL } else { JWKS_RETRY_INTERVAL };
            tokio::time::sleep(JWKS_INTERVAL_MIN).await;
            let _ = tokio::time::timeout(interval - JWKS_INTERVAL_MIN, self.wake.notified()).await;
        }
    }

    async fn fetch(&self) -> Result<String, StdError> {
        let response = self.sender.send(Request::get(self.sender.url()).body(Bytes::new())?, JWKS_BYTES_MAX).await?;
        if !response.status().is_success() {
            return Err(format!("HTTP status {}", response.status()).into());
        }
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }
}

/// Writes the latest response and its time in Unix milliseconds. This is a separate task, so that a slow disk does not
/// delay a key rotation.
async fn store_responses(file: JwksFile, mut responses: watch::Receiver<(String, u64)>) {
    while responses.changed().await.is_ok() {
        let file = file.clone();
        let (body, fetched_ms) = responses.borrow_and_update().clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || file.write(body, fetched_ms)).await {
            tracing::warn!(%error, "failed to store the JWKS; after a restart, logins will need loginJwt.jwksUrl");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_expire_during_a_long_outage() {
        let key = PublishedKey { id: None, algorithm: None, key: DecodingKey::from_ed_der(&[0; 32]) };
        let (mut state, start) = (JwksState::default(), Instant::now());
        state.record(start, Some(KeySet { keys: Arc::from([key]), expires_at: start + JWKS_AGE_MAX }));
        state.record(start + JWKS_AGE_MAX, None);
        assert_eq!(state.key_count(), 1);
        state.record(start + JWKS_AGE_MAX + JWKS_RETRY_INTERVAL, None);
        assert_eq!(state.key_count(), 0);
    }
}
