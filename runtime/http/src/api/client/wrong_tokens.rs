//! Limits the rate of wrong tokens from one address, for all uids together.

use super::limits::KNOWN_CREDENTIALS_MAX;
use super::rate_limiter::RateLimiter;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::time::Instant;
use wukong_api::network::Network;
use wukong_util::sync::lock;

/// A throttle by address. Many users can share an address, so credentials that were correct there before are exempt.
pub struct WrongTokens {
    failures: RateLimiter,
    hasher: RandomState,
    /// The hashes of the address, uid and token of successful requests.
    known: Mutex<BTreeSet<u64>>,
}

impl WrongTokens {
    /// Creates a throttle for `per_second` wrong tokens of each address. 0 means unlimited.
    pub fn new(per_second: u32) -> Self {
        Self { failures: RateLimiter::new(per_second), hasher: RandomState::new(), known: Mutex::default() }
    }

    /// Returns `true` if the token may be verified.
    pub fn allows(&self, address: Network, uid: &str, token: &str) -> bool {
        !self.failures.is_exhausted(address, Instant::now())
            || lock(&self.known).contains(&self.hasher.hash_one((address, uid, token)))
    }

    /// Counts a wrong token.
    pub fn record_failure(&self, address: Network) {
        self.failures.acquire(address, Instant::now());
    }

    /// Remembers a correct token. If the table is full, it replaces an arbitrary entry.
    pub fn record_success(&self, address: Network, uid: &str, token: &str) {
        let (hash, mut known) = (self.hasher.hash_one((address, uid, token)), lock(&self.known));
        if known.insert(hash)
            && known.len() > KNOWN_CREDENTIALS_MAX
            && let Some(&evicted) = known.range(..hash).next_back().or(known.last())
        {
            known.remove(&evicted);
        }
    }
}
