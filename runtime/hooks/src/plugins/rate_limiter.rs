//! Counting what a plugin does in a second.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// So much in each second.
pub struct RateLimiter {
    limit: usize,
    used: usize,
    window_end: Instant,
}

impl RateLimiter {
    pub fn per_second(limit: usize) -> Self {
        Self { limit, used: 0, window_end: Instant::now() }
    }

    /// Counts `amount`. False: that is too much for this second.
    pub fn try_acquire(&mut self, amount: usize) -> bool {
        let now = Instant::now();
        if now >= self.window_end {
            (self.used, self.window_end) = (0, now + Duration::from_secs(1));
        }
        self.used = self.used.saturating_add(amount);
        self.used <= self.limit
    }

    /// Counts `amount`, and waits for the next second if that is too much.
    pub async fn throttle(&mut self, amount: usize) {
        if !self.try_acquire(amount) {
            sleep_until(self.window_end).await;
        }
    }
}
