//! Limits the rate and the concurrency of requests by key.
//!
//! Too many requests are rejected. Expensive requests only delay the next ones, because their cost depends on what
//! other users have sent.

use super::limits::{
    BURST, COST_DELAY_MAX, COST_TURN_WAIT, LIMITER_SWEEP_MIN, SCAN_COST_MAX, SCAN_TIME_PER_REQUEST, USER_IN_FLIGHT_MAX,
    USER_QUEUE_TIMEOUT, USER_RUNNING_MAX,
};
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use wukong_util::sync::lock;
use wukong_util::token_bucket::TokenBucket;

/// Counts as one request in flight until it is dropped.
pub type InFlight = Arc<RequestQueue>;

/// The queue in which the accepted requests of one key wait until they may run.
pub struct RequestQueue {
    running: Arc<Semaphore>,
    /// Limits the cost of the finished requests.
    cost: Mutex<TokenBucket>,
}

impl RequestQueue {
    fn new(cost: TokenBucket) -> Self {
        Self { running: Arc::new(Semaphore::new(USER_RUNNING_MAX)), cost: Mutex::new(cost) }
    }

    fn delay(&self, now: Instant) -> Duration {
        lock(&self.cost).delay(now)
    }

    /// Waits until a request may run. The request counts as running until the permit is dropped.
    /// Returns `None` if no permit is free within [`USER_QUEUE_TIMEOUT`].
    pub async fn acquire_running(&self) -> Option<OwnedSemaphorePermit> {
        let permit = tokio::time::timeout(USER_QUEUE_TIMEOUT, self.running.clone().acquire_owned()).await.ok()?.ok()?;
        let delay = self.delay(Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Some(permit)
    }
}

/// The usage of one key.
struct Usage {
    requests: TokenBucket,
    /// Each request in flight holds a clone.
    in_flight: InFlight,
}

/// A rate limiter whose memory is proportional to the keys that were active during the last [`BURST`].
#[derive(Default)]
pub struct RateLimiter {
    /// The sustained rate, or 0 if it is unlimited.
    per_second: u32,
    /// Shortens the keys. Its random seed keeps a caller from choosing a key that shares the limit of another one.
    hasher: RandomState,
    table: Mutex<Table>,
    /// Held by the running request of a key that has used more than half of its cost budget.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Table {
    usages: HashMap<u64, Usage>,
    /// The number of entries at which the idle ones are removed.
    sweep_at: usize,
}

impl RateLimiter {
    /// Creates a limiter for `per_second` requests of each key. With 0, it limits only the concurrency.
    pub fn new(per_second: u32) -> Self {
        Self { per_second, ..Self::default() }
    }

    /// Counts a request of `key`. Returns `None`, and counts nothing, if the key is at one of its limits.
    pub fn acquire(&self, key: impl Hash, now: Instant) -> Option<InFlight> {
        let key = self.hasher.hash_one(key);
        let Table { usages, sweep_at } = &mut *lock(&self.table);
        if usages.len() >= *sweep_at {
            usages.retain(|_, usage| {
                !usage.requests.refill_time(now).max(lock(&usage.in_flight.cost).refill_time(now)).is_zero()
                    || Arc::strong_count(&usage.in_flight) > 1
            });
            *sweep_at = LIMITER_SWEEP_MIN.max(2 * usages.len());
        }
        let full = TokenBucket::new(self.per_second, BURST, now);
        let new_usage = || Usage { requests: full, in_flight: Arc::new(RequestQueue::new(full)) };
        let Usage { requests, in_flight } = usages.entry(key).or_insert_with(new_usage);
        (Arc::strong_count(in_flight) <= USER_IN_FLIGHT_MAX && requests.try_acquire(now)).then(|| in_flight.clone())
    }

    /// Counts `extra` more requests for `key`, which has a request in flight. This affects only its later requests.
    pub fn charge(&self, key: impl Hash, extra: u32, now: Instant) {
        if let Some(usage) = lock(&self.table).usages.get_mut(&self.hasher.hash_one(key)) {
            usage.requests.charge(extra, Duration::MAX, now);
        }
    }

    /// Returns the number of ordinary requests that cost as much as a scan of this `duration`.
    pub fn scan_cost(&self, duration: Duration) -> u32 {
        duration.div_duration_f64(SCAN_TIME_PER_REQUEST).min((SCAN_COST_MAX * self.per_second).as_secs_f64()) as u32
    }

    /// Records that `request` has cost as much as `requests` ordinary ones.
    pub fn add_cost(&self, request: &InFlight, requests: u32, now: Instant) {
        lock(&request.cost).charge(requests, COST_DELAY_MAX, now);
    }

    /// Makes the keys with expensive requests take turns, so that together they delay others as little as one does.
    /// Returns `None` if `request` needs no turn, or has waited for [`COST_TURN_WAIT`]. It may run in either case.
    pub async fn wait_for_turn(&self, request: &InFlight) -> Option<OwnedMutexGuard<()>> {
        if lock(&request.cost).refill_time(Instant::now()) <= BURST / 2 {
            return None;
        }
        tokio::time::timeout(COST_TURN_WAIT, self.turn.clone().lock_owned()).await.ok()
    }

    /// Returns the permits for the running requests of `key`, if the key has used more than half of its burst. A full
    /// burst would not do as the threshold, because the key falls below it after every interval.
    pub fn permits_if_over_rate(&self, key: impl Hash, now: Instant) -> Option<Arc<Semaphore>> {
        let table = lock(&self.table);
        let usage = table.usages.get(&self.hasher.hash_one(key))?;
        (usage.requests.refill_time(now) > BURST / 2).then(|| usage.in_flight.running.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn only_keys_with_expensive_requests_take_turns() {
        let (limiter, now) = (RateLimiter::new(20), Instant::now());
        let [eve, mallory, ann] = [("eve", 200), ("mallory", 200), ("ann", 40)].map(|(key, cost)| {
            let request = limiter.acquire(key, now).unwrap();
            limiter.add_cost(&request, cost, now);
            request
        });
        let may_run = |request: &InFlight| limiter.wait_for_turn(request).now_or_never().is_some();
        let turn = limiter.wait_for_turn(&eve).await;
        assert_eq!([may_run(&mallory), may_run(&ann)], [false, true]);
        drop(turn);
        assert!(may_run(&mallory));
    }

    #[test]
    fn each_key_gets_burst_and_then_sustained_rate() {
        let (limiter, now) = (RateLimiter::new(20), Instant::now());
        let accepted = |key: &str, now| (0..500).filter_map(|_| limiter.acquire(key, now)).count();
        let later = now + Duration::from_secs(1);
        assert_eq!([accepted("ann", now), accepted("ann", later), accepted("bob", later)], [100, 20, 100]);
        limiter.charge("ann", 15, later);
        assert_eq!(accepted("ann", later + Duration::from_secs(1)), 5);
    }

    #[test]
    fn cost_delays_only_its_key_and_rejects_nothing() {
        let (limiter, now) = (RateLimiter::new(20), Instant::now());
        let request = |key| limiter.acquire(key, now).unwrap();
        let delays = [100, 40, u32::MAX].map(|cost| {
            limiter.add_cost(&request("ann"), cost, now);
            request("ann").delay(now)
        });
        assert_eq!(delays, [Duration::ZERO, Duration::from_secs(2), COST_DELAY_MAX]);
        assert_eq!(request("bob").delay(now), Duration::ZERO);
    }

    #[test]
    fn stalled_scan_costs_a_fifth_of_the_burst() {
        let cost = |per_second, ms| RateLimiter::new(per_second).scan_cost(Duration::from_millis(ms));
        assert_eq!([cost(20, 50), cost(20, 10_000), cost(1, 10_000)], [10, 20, 1]);
    }

    #[test]
    fn sweep_removes_idle_keys_and_keeps_requests_in_flight() {
        let (limiter, now) = (RateLimiter::new(0), Instant::now());
        let mut in_flight: Vec<_> = (0..500).filter_map(|_| limiter.acquire("ann", now)).collect();
        assert_eq!(in_flight.len(), USER_IN_FLIGHT_MAX);
        assert!((0..10 * LIMITER_SWEEP_MIN).all(|key| limiter.acquire(key, now).is_some()));
        assert!(lock(&limiter.table).usages.len() <= LIMITER_SWEEP_MIN && limiter.acquire("ann", now).is_none());
        in_flight.pop();
        assert!(limiter.acquire("ann", now).is_some());
    }
}
