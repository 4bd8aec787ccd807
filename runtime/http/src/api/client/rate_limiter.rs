//! Limits the rate and the concurrency of requests by key, with the generic cell rate algorithm.
//!
//! Too many requests are rejected. Expensive requests only delay the next ones, because their cost depends on what
//! other users have sent.

use super::limits::{
    BURST, COST_DELAY_MAX, LIMITER_SWEEP_MIN, SCAN_COST_MAX, SCAN_TIME_PER_REQUEST, USER_IN_FLIGHT_MAX,
    USER_QUEUE_TIMEOUT, USER_RUNNING_MAX,
};
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wukong_util::sync::lock;

/// Counts as one request in flight until it is dropped.
pub type InFlight = Arc<RequestQueue>;

/// The queue in which the accepted requests of one key wait until they may run.
pub struct RequestQueue {
    running: Arc<Semaphore>,
    /// The time at which the key may cause the cost of a full burst again.
    cost_refilled_at: Mutex<Instant>,
}

impl RequestQueue {
    fn new(now: Instant) -> Self {
        Self { running: Arc::new(Semaphore::new(USER_RUNNING_MAX)), cost_refilled_at: Mutex::new(now) }
    }

    fn delay(&self, now: Instant) -> Duration {
        lock(&self.cost_refilled_at).saturating_duration_since(now + BURST)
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
    /// The time at which the key may make a full burst again.
    refilled_at: Instant,
    /// Each request in flight holds a clone.
    in_flight: InFlight,
}

/// A rate limiter whose memory is proportional to the keys that were active during the last [`BURST`].
#[derive(Default)]
pub struct RateLimiter {
    /// The time between two requests at the sustained rate. Zero if the rate is unlimited.
    interval: Duration,
    /// Shortens the keys. Its random seed keeps a caller from choosing a key that shares the limit of another one.
    hasher: RandomState,
    table: Mutex<Table>,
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
        Self { interval: Duration::from_secs(1).checked_div(per_second).unwrap_or_default(), ..Self::default() }
    }

    /// Counts a request of `key`. Returns `None`, and counts nothing, if the key is at one of its limits.
    pub fn acquire(&self, key: impl Hash, now: Instant) -> Option<InFlight> {
        let key = self.hasher.hash_one(key);
        let Table { usages, sweep_at } = &mut *lock(&self.table);
        if usages.len() >= *sweep_at {
            usages.retain(|_, usage| {
                usage.refilled_at.max(*lock(&usage.in_flight.cost_refilled_at)) > now
                    || Arc::strong_count(&usage.in_flight) > 1
            });
            *sweep_at = LIMITER_SWEEP_MIN.max(2 * usages.len());
        }
        let usage = usages
            .entry(key)
            .or_insert_with(|| Usage { refilled_at: now, in_flight: Arc::new(RequestQueue::new(now)) });
        let refilled_at = usage.refilled_at.max(now) + self.interval;
        if refilled_at > now + BURST || Arc::strong_count(&usage.in_flight) > USER_IN_FLIGHT_MAX {
            return None;
        }
        usage.refilled_at = refilled_at;
        Some(usage.in_flight.clone())
    }

    /// Counts `extra` more requests for `key`, which has a request in flight. This affects only its later requests.
    pub fn charge(&self, key: impl Hash, extra: u32) {
        if let Some(usage) = lock(&self.table).usages.get_mut(&self.hasher.hash_one(key)) {
            usage.refilled_at += self.interval * extra;
        }
    }

    /// Returns the number of ordinary requests that cost as much as a scan of this `duration`.
    pub fn scan_cost(&self, duration: Duration) -> u32 {
        duration.div_duration_f64(SCAN_TIME_PER_REQUEST).min(SCAN_COST_MAX.div_duration_f64(self.interval)) as u32
    }

    /// Records that `request` has cost as much as `requests` ordinary ones.
    pub fn add_cost(&self, request: &InFlight, requests: u32, now: Instant) {
        let mut refilled_at = lock(&request.cost_refilled_at);
        *refilled_at =
            now + (refilled_at.saturating_duration_since(now) + self.interval * requests).min(BURST + COST_DELAY_MAX);
    }

    /// Returns the permits for the running requests of `key`, if the key has used more than half of its burst. A full
    /// burst would not do as the threshold, because the key falls below it after every interval.
    pub fn permits_if_over_rate(&self, key: impl Hash, now: Instant) -> Option<Arc<Semaphore>> {
        let table = lock(&self.table);
        let usage = table.usages.get(&self.hasher.hash_one(key))?;
        (usage.refilled_at > now + BURST / 2).then(|| usage.in_flight.running.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_gets_burst_and_then_sustained_rate() {
        let (limiter, now) = (RateLimiter::new(20), Instant::now());
        let accepted = |key: &str, now| (0..500).filter_map(|_| limiter.acquire(key, now)).count();
        let later = now + Duration::from_secs(1);
        assert_eq!([accepted("ann", now), accepted("ann", later), accepted("bob", later)], [100, 20, 100]);
        limiter.charge("ann", 15);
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
