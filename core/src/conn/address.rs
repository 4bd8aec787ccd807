//! Per-IP limits: the connection rate, the number of unauthenticated connections, and the rates of failed logins and
//! token checks (docs/internals/architecture.md). In this file, an *address* is a [`Network`]: one IPv4 address or one
//! IPv6 /64 prefix.
//!
//! The rates are limited by token buckets. Each bucket is stored as the time at which it will be full again.

use super::limits;
use crate::config::AddressLimits;
use crate::map::{Map, hasher};
use crate::time::Instant;
use alloc::collections::VecDeque;
use core::time::Duration;

pub use wukong_base::network::Network;

/// The address has exceeded its connection rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectRateExceeded;

/// The rate limit state of one address.
#[derive(Clone, Copy, Debug)]
struct AddressState {
    /// When the connection bucket is full again. Each connection moves this time forward by `1 / connects_per_second`
    /// seconds. The burst size limits how far this time may be in the future.
    connects_refill_at: Instant,
    /// When the failed login bucket is full again.
    failed_logins_refill_at: Instant,
    /// When the bucket of wrong manager tokens is full again.
    manager_guesses_refill_at: Instant,
    /// When the bucket of token checks is full again.
    token_checks_refill_at: Instant,
    /// Number of unauthenticated connections from this address.
    unauthenticated: u32,
}

impl AddressState {
    /// Returns `true` if the state is equivalent to that of an unknown address, so the entry can be evicted.
    fn is_idle(self, now: Instant) -> bool {
        self.unauthenticated == 0
            && self.connects_refill_at.max(self.token_checks_refill_at) <= now
            && self.failed_logins_refill_at.max(self.manager_guesses_refill_at) <= now
    }
}

/// Enforces the per-IP limits on one shard. Tracks at most `limits::ADDRESSES_MAX` recently seen addresses.
#[derive(Clone, Debug)]
pub(super) struct AddressLimiter {
    limits: AddressLimits,
    /// Minimum average time between failed logins of one address on this shard. If logins from an address fail more
    /// often, and the address has used up its burst allowance, the responses to its failed logins are delayed.
    failed_login_interval: Duration,
    /// Minimum average time between failed logins as the manager of one address on this shard.
    manager_guess_interval: Duration,
    /// Minimum average time between failed token checks of one address on this shard.
    token_check_interval: Duration,
    states: Map<Network, AddressState>,
    /// The keys of `states`, each exactly once, in the order in which they are checked for eviction.
    eviction_queue: VecDeque<Network>,
}

/// Number of addresses checked for eviction per new connection. A connection adds at most one address, so a value above
/// one lets the table shrink faster than it grows.
const EVICT_SCAN_PER_CONNECT: usize = 4;

impl AddressLimiter {
    /// Creates a limiter for one of `shards` shards. The connections of an address are spread over all shards, so each
    /// shard allows only its share of the node's failed login rate.
    pub fn new(limits: AddressLimits, shards: u8, hash_seed: u64) -> Self {
        let failed_login_interval = limits::FAILED_LOGIN_INTERVAL * u32::from(shards.max(1));
        Self {
            limits,
            failed_login_interval,
            manager_guess_interval: limits::MANAGER_GUESS_INTERVAL * u32::from(shards.max(1)),
            token_check_interval: limits::TOKEN_CHECK_INTERVAL * u32::from(shards.max(1)),
            states: Map::with_hasher(hasher(hash_seed)),
            eviction_queue: VecDeque::new(),
        }
    }

    /// Replaces the limits. If they differ from the current ones, the connection bucket of every address is refilled.
    pub fn set_limits(&mut self, now: Instant, limits: AddressLimits) {
        if core::mem::replace(&mut self.limits, limits) != limits {
            for network in &self.eviction_queue {
                self.states.entry(*network).and_modify(|state| state.connects_refill_at = now);
            }
        }
    }

    /// Returns `true` if `network` has reached its limit of unauthenticated connections.
    pub fn is_full(&self, network: Network) -> bool {
        let max = self.limits.unauthenticated;
        max > 0 && self.states.get(&network).is_some_and(|state| state.unauthenticated >= max)
    }

    /// Admits a new connection unless its address exceeds the connection rate. Counts the connection as unauthenticated
    /// until [`Self::release_unauthenticated`] is called with the returned address.
    ///
    /// Returns `Ok(None)` if the connection is admitted but not counted because the address table is full. The
    /// per-shard limits still apply to the connection.
    pub fn try_connect(&mut self, now: Instant, network: Network) -> Result<Option<Network>, ConnectRateExceeded> {
        self.evict_idle(now);
        let fresh = AddressState {
            connects_refill_at: now,
            failed_logins_refill_at: now,
            manager_guesses_refill_at: now,
            token_checks_refill_at: now,
            unauthenticated: 0,
        };
        let existing = self.states.get(&network).copied();
        let mut state = existing.unwrap_or(fresh);
        let AddressLimits { connects_per_second, connect_burst, .. } = self.limits;
        if connects_per_second > 0 {
            let interval = Duration::from_secs(1) / connects_per_second;
            let refill_at = state.connects_refill_at.max(now);
            if refill_at.since(now) > interval * connect_burst.saturating_sub(1) {
                return Err(ConnectRateExceeded);
            }
            state.connects_refill_at = refill_at + interval;
        }
        state.unauthenticated += 1;
        if existing.is_none() {
            if self.states.len() >= limits::ADDRESSES_MAX {
                return Ok(None);
            }
            self.eviction_queue.push_back(network);
        }
        self.states.insert(network, state);
        Ok(Some(network))
    }

    /// Records a failed login and returns how long to delay the response.
    pub fn on_failed_login(&mut self, now: Instant, network: Network) -> Duration {
        let Some(state) = self.states.get_mut(&network) else { return Duration::ZERO };
        let burst_window = limits::FAILED_LOGIN_BURST_WINDOW;
        let delay_max = limits::FAILED_LOGIN_DELAY_MAX;
        let refill_at = state.failed_logins_refill_at.max(now);
        // Cap the refill time, so that an address whose logins have failed for hours recovers as quickly as any other.
        state.failed_logins_refill_at = (refill_at + self.failed_login_interval).min(now + burst_window + delay_max);
        refill_at.since(now).saturating_sub(burst_window)
    }

    /// Returns `false` if the address has sent too many wrong manager tokens, so that its login as the manager must be
    /// rejected even if the token is correct. Otherwise, counts the login if its token is wrong.
    ///
    /// Delaying only the failures, as for other users, would not slow an attacker who treats a delay as a failure.
    pub fn try_manager_login(&mut self, now: Instant, network: Network, is_correct: bool) -> bool {
        let Some(state) = self.states.get_mut(&network) else { return true };
        let refill_at = state.manager_guesses_refill_at.max(now) + self.manager_guess_interval;
        let is_allowed = refill_at.since(now) <= self.manager_guess_interval * limits::MANAGER_GUESS_BURST;
        if is_allowed && !is_correct {
            state.manager_guesses_refill_at = refill_at;
        }
        is_allowed
    }

    /// Counts a login whose token the backend must check. Returns `false` instead if the address has caused too many
    /// checks that did not succeed.
    ///
    /// A check is counted in advance, so that a client cannot avoid the limit by disconnecting. The burst size is the
    /// limit of unauthenticated connections, so valid logins alone never reach the limit.
    pub fn try_token_check(&mut self, now: Instant, network: Network) -> bool {
        let burst = self.limits.unauthenticated;
        let Some(state) = self.states.get_mut(&network).filter(|_| burst > 0) else { return true };
        let refill_at = state.token_checks_refill_at.max(now) + self.token_check_interval;
        let is_allowed = refill_at.since(now) <= self.token_check_interval * burst;
        if is_allowed {
            state.token_checks_refill_at = refill_at;
        }
        is_allowed
    }

    /// Reverts [`Self::try_token_check`] for a login that succeeded, or that failed through no fault of the client.
    pub fn refund_token_check(&mut self, network: Network) {
        if let Some(state) = self.states.get_mut(&network) {
            state.token_checks_refill_at = state.token_checks_refill_at - self.token_check_interval;
        }
    }

    /// Stops counting a connection that has logged in or closed.
    pub fn release_unauthenticated(&mut self, network: Network) {
        if let Some(state) = self.states.get_mut(&network) {
            state.unauthenticated -= 1;
        }
    }

    /// Returns the number of counted unauthenticated connections, summed over all addresses.
    #[expect(clippy::disallowed_methods, reason = "the sum does not depend on the iteration order")]
    pub fn unauthenticated(&self) -> usize {
        self.states.values().map(|state| state.unauthenticated as usize).sum()
    }

    fn evict_idle(&mut self, now: Instant) {
        for _ in 0..EVICT_SCAN_PER_CONNECT.min(self.eviction_queue.len()) {
            let Some(network) = self.eviction_queue.pop_front() else { return };
            if self.states.get(&network).is_some_and(|state| state.is_idle(now)) {
                self.states.remove(&network);
            } else {
                self.eviction_queue.push_back(network);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use core::net::IpAddr;

    const LIMITS: AddressLimits = AddressLimits { connects_per_second: 10, connect_burst: 3, unauthenticated: 0 };

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn ip(text: &str) -> Network {
        Network::from_ip(text.parse().unwrap())
    }

    #[test]
    fn connects_are_limited_to_rate_after_burst() {
        let mut limiter = AddressLimiter::new(LIMITS, 1, 1);
        let mut accepted =
            |ms, count| (0..count).filter(|_| limiter.try_connect(at(ms), ip("10.0.0.1")).is_ok()).count();
        assert_eq!(accepted(1_000, 5), 3);
        assert_eq!(accepted(1_050, 5), 0);
        assert_eq!(accepted(1_100, 5), 1);
        assert_eq!(accepted(1_250, 5), 1);
        assert_eq!(accepted(9_000, 5), 3, "an idle period refills the bucket only up to the burst size");
        assert_eq!(limiter.try_connect(at(9_000), ip("10.0.0.1")), Err(ConnectRateExceeded));
        assert!(limiter.try_connect(at(9_000), ip("10.0.0.2")).is_ok(), "each address has its own limit");
    }

    #[test]
    fn unauthenticated_conns_are_limited_and_released() {
        let mut limiter =
            AddressLimiter::new(AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 2 }, 1, 1);
        let first = limiter.try_connect(at(1), ip("10.0.0.1")).unwrap().unwrap();
        assert!(limiter.try_connect(at(1), ip("10.0.0.1")).is_ok());
        assert!(limiter.is_full(ip("::ffff:10.0.0.1")), "an IPv4-mapped address counts as the IPv4 address");
        assert!(!limiter.is_full(ip("10.0.0.2")));
        limiter.release_unauthenticated(first);
        assert!(!limiter.is_full(ip("10.0.0.1")));
    }

    #[test]
    fn ipv6_addresses_share_limit_per_64_prefix() {
        let mut limiter = AddressLimiter::new(LIMITS, 1, 1);
        let mut ok = |text: &str| limiter.try_connect(at(0), ip(text)).is_ok();
        assert!(ok("2001:db8::1") && ok("2001:db8::2") && ok("2001:db8:0:0:ffff::3"));
        assert!(!ok("2001:db8::4"));
        assert!(ok("2001:db8:0:1::1"));
    }

    #[test]
    fn table_is_bounded_and_evicts_only_idle_addresses() {
        let mut limiter = AddressLimiter::new(AddressLimits { unauthenticated: 1, ..LIMITS }, 1, 1);
        let total = limits::ADDRESSES_MAX as u32 + 100;
        let address = |n: u32| Network::from_ip(IpAddr::from(n.to_be_bytes()));
        let counted = (0..total).filter(|n| limiter.try_connect(at(0), address(*n)).unwrap().is_some()).count();
        assert_eq!((counted, limiter.states.len()), (limits::ADDRESSES_MAX, limits::ADDRESSES_MAX));
        assert!(limiter.is_full(address(5)) && !limiter.is_full(address(total)));
        for n in 0..limits::ADDRESSES_MAX as u32 {
            limiter.release_unauthenticated(address(n));
        }
        // All connections have logged in. Later, one address stays unauthenticated while new connections evict the idle
        // entries.
        let retained = limiter.try_connect(at(10_000), address(7)).unwrap();
        assert!(retained.is_some());
        for n in 0..total {
            if let Some(network) = limiter.try_connect(at(20_000 + u64::from(n)), address(!n)).unwrap() {
                limiter.release_unauthenticated(network);
            }
        }
        assert!(limiter.states.len() < 1_000, "{}", limiter.states.len());
        assert!(limiter.is_full(address(7)));
    }

    #[test]
    fn failed_login_delay_grows_and_decays() {
        let mut limiter = AddressLimiter::new(LIMITS, 1, 1);
        limiter.try_connect(at(0), ip("10.0.0.1")).unwrap();
        let mut delays = |ms, count| {
            (0..count).map(|_| limiter.on_failed_login(at(ms), ip("10.0.0.1")).as_secs()).collect::<Vec<_>>()
        };
        assert_eq!(delays(0, 17), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 4, 4, 4]);
        assert_eq!(delays(2_000, 3), [2, 3, 4]);
        assert_eq!(delays(15_000, 3), [0, 0, 0], "the bucket has refilled");
        // A single misconfigured client that retries every 1.5 s is never delayed.
        assert!((20..500).all(|s| delays(s * 1_500, 1) == [0]));
        assert_eq!(limiter.on_failed_login(at(0), ip("10.0.0.2")), Duration::ZERO, "an unknown address is not delayed");
        // With many shards, each shard allows only its share of the failed logins.
        let mut limiter = AddressLimiter::new(LIMITS, 16, 1);
        limiter.try_connect(at(0), ip("10.0.0.1")).unwrap();
        assert_eq!([0; 3].map(|_| limiter.on_failed_login(at(0), ip("10.0.0.1")).as_secs()), [0, 4, 4]);
    }

    #[test]
    fn zero_disables_limits_and_limits_are_split_per_shard() {
        let unlimited = AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 0 };
        let mut limiter = AddressLimiter::new(unlimited, 1, 1);
        assert!((0..100_000).all(|_| limiter.try_connect(at(0), ip("10.0.0.1")).is_ok()));
        assert_eq!(unlimited.per_shard(8), unlimited);
        let per_shard = AddressLimits { connects_per_second: 10, connect_burst: 3, unauthenticated: 1 }.per_shard(4);
        assert_eq!(per_shard, AddressLimits { connects_per_second: 3, connect_burst: 1, unauthenticated: 1 });
    }
}
