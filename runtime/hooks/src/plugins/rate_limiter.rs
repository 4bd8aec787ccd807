//! A rate limiter for the requests, frames and output of a plugin.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A fixed-window rate limiter with a window of one second.
pub struct RateLimiter {
    limit: usize,
    used: usize,
    window_end: Instant,
}

impl RateLimiter {
    pub fn per_second(limit: usize) -> Self {
        Self { limit, used: 0, window_end: Instant::now() }
    }

    /// Adds `amount` to the usage of the current window. Returns `false` if the usage then exceeds the limit.
    pub fn try_acquire(&mut self, amount: usize) -> bool {
        let now = Instant::now();
        if now >= self.window_end {
            (self.used, self.window_end) = (0, now + Duration::from_secs(1));
        }
        self.used = self.used.saturating_add(amount);
        self.used <= self.limit
    }

    /// Adds `amount` to the usage of the current window. If the usage then exceeds the limit, waits until the window
    /// ends.
    pub async fn throttle(&mut self, amount: usize) {
        if !self.try_acquire(amount) {
            sleep_until(self.window_end).await;
        }
    }
}
