//! The rate limit of plugins and of the client API.

use std::time::{Duration, Instant};

/// A token bucket that stores only the time at which it is full again (the generic cell rate algorithm).
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// The time in which one token is refilled.
    interval: Duration,
    burst: Duration,
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket that holds the tokens for the time `burst`. A rate of 0 means unlimited.
    pub fn new(per_second: u32, burst: Duration, now: Instant) -> Self {
        Self { interval: Duration::from_secs(1).checked_div(per_second).unwrap_or_default(), burst, full_at: now }
    }

    /// Returns the time until the bucket is full.
    pub fn refill_time(&self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now)
    }

    /// Takes one token. Returns `false` if there is none.
    pub fn try_acquire(&mut self, now: Instant) -> bool {
        let has_token = self.refill_time(now) + self.interval <= self.burst;
        self.charge(has_token.into(), Duration::MAX, now);
        has_token
    }

    /// Takes `tokens` even if the bucket lacks them. Limits the resulting [`Self::delay`] to `delay_max`.
    pub fn charge(&mut self, tokens: u32, delay_max: Duration, now: Instant) {
        self.full_at = now + (self.refill_time(now) + self.interval * tokens).min(self.burst.saturating_add(delay_max));
    }

    /// Returns the time until the tokens that the bucket lacked are refilled.
    pub fn delay(&self, now: Instant) -> Duration {
        self.refill_time(now).saturating_sub(self.burst)
    }
}
