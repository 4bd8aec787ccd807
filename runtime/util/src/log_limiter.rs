//! Rate limiting for log messages, so that a recurring error is logged only once per minute.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Minimum interval between two log messages with the same key.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of tracked keys. At the limit, messages with new keys are suppressed until an entry expires.
const KEYS_MAX: usize = 1_024;

/// Allows one log message per minute for each key. The caller chooses the key, such as an error text or a peer address.
/// The map holds the time at which each key was last logged.
#[derive(Debug)]
pub struct LogLimiter<K>(HashMap<K, Instant>);

impl<K> Default for LogLimiter<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Hash + Eq> LogLimiter<K> {
    /// Returns `true` if a message with `key` should be logged now, and if so records the time.
    pub fn should_log(&mut self, key: K, now: Instant) -> bool {
        let is_expired = |at: Instant| now.saturating_duration_since(at) >= LOG_INTERVAL;
        if let Some(at) = self.0.get_mut(&key) {
            let due = is_expired(*at);
            if due {
                *at = now;
            }
            return due;
        }
        if self.0.len() >= KEYS_MAX {
            self.0.retain(|_, at| !is_expired(*at));
        }
        let has_capacity = self.0.len() < KEYS_MAX;
        if has_capacity {
            self.0.insert(key, now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiter_logs_once_per_interval_and_bounds_keys() {
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        assert!(
            limiter.should_log(0, start)
                && !limiter.should_log(0, start + LOG_INTERVAL / 2)
                && limiter.should_log(0, start + LOG_INTERVAL)
        );
        let logged = (1..10_000).filter(|n| limiter.should_log(*n, start + LOG_INTERVAL)).count();
        assert_eq!(logged, KEYS_MAX - 1);
        assert!(limiter.should_log(20_000, start + 2 * LOG_INTERVAL), "expired keys must be evicted for a new key");
        assert_eq!(limiter.0.len(), 1);
    }
}
