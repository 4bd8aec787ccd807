//! Counting what a plugin does in a second.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// So much in each second.
pub struct Rate {
    most: usize,
    used: usize,
    until: Instant,
}

impl Rate {
    pub fn per_second(most: usize) -> Self {
        Self { most, used: 0, until: Instant::now() }
    }

    /// Counts `amount`. False: that is too much for this second.
    pub fn take(&mut self, amount: usize) -> bool {
        let now = Instant::now();
        if now >= self.until {
            (self.used, self.until) = (0, now + Duration::from_secs(1));
        }
        self.used = self.used.saturating_add(amount);
        self.used <= self.most
    }

    /// Counts `amount`, and waits for the next second if that is too much.
    pub async fn pace(&mut self, amount: usize) {
        if !self.take(amount) {
            sleep_until(self.until).await;
        }
    }
}
