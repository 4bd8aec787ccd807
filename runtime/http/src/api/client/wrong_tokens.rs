//! Limits the concurrent token checks of an address that sends many wrong tokens, for all uids together.

use super::limits::KNOWN_CREDENTIALS_MAX;
use super::rate_limiter::RateLimiter;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::Semaphore;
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

    /// Returns the semaphore at which the check of this token must wait, or `None` if it may start at once.
    pub fn throttle(&self, address: Network, uid: &str, token: &str, now: Instant) -> Option<Arc<Semaphore>> {
        let permits = self.failures.permits_if_over_rate(address, now);
        permits.filter(|_| !lock(&self.known).contains(&self.hasher.hash_one((address, uid, token))))
    }

    /// Counts a wrong token.
    pub fn record_failure(&self, address: Network, now: Instant) {
        self.failures.acquire(address, now);
    }

    /// Remembers a correct token. If the table is full, it replaces an arbitrary entry.
    pub fn record_success(&self, address: Network, uid: &str, token: &str) {
        let hash = self.hasher.hash_one((address, uid, token));
        let mut known = lock(&self.known);
        if known.insert(hash)
            && known.len() > KNOWN_CREDENTIALS_MAX
            && let Some(&evicted) = known.range(..hash).next_back().or(known.last())
        {
            known.remove(&evicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::client::limits::{BURST, USER_RUNNING_MAX};
    use std::net::IpAddr;

    #[test]
    fn wrong_tokens_limit_concurrent_checks_of_new_tokens_from_their_address() {
        let (tokens, now) = (WrongTokens::new(20), Instant::now());
        let [shared, other] = [1_u8, 2].map(|n| Network::from_ip(IpAddr::from([203, 0, 113, n])));
        tokens.record_success(shared, "ann", "token");
        (0..200).for_each(|_| tokens.record_failure(shared, now));
        let start = |n: u32| tokens.throttle(shared, &n.to_string(), "token", now).unwrap().try_acquire_owned().ok();
        let running: Vec<_> = (0..50).filter_map(start).collect();
        assert_eq!(running.len(), USER_RUNNING_MAX);
        for (address, uid, at) in [(shared, "ann", now), (other, "bob", now), (shared, "bob", now + BURST)] {
            assert!(tokens.throttle(address, uid, "token", at).is_none());
        }
    }
}
