//! What was told in the log lately, so that a fault that is met again and again is one line a minute.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// The same is told again after this.
const AGAIN: Duration = Duration::from_secs(60);
/// Different things that are remembered; beyond them nothing new is told before one is older than a minute.
const KNOWN_MAX: usize = 1_024;

/// See the module.
#[derive(Debug)]
pub struct Told<K>(HashMap<K, Instant>);

impl<K> Default for Told<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Hash + Eq> Told<K> {
    /// Whether to tell it now.
    pub fn is_due(&mut self, what: K, now: Instant) -> bool {
        let old = |at: Instant| now.saturating_duration_since(at) >= AGAIN;
        if let Some(at) = self.0.get_mut(&what) {
            let due = old(*at);
            if due {
                *at = now;
            }
            return due;
        }
        if self.0.len() >= KNOWN_MAX {
            self.0.retain(|_, at| !old(*at));
        }
        let room = self.0.len() < KNOWN_MAX;
        if room {
            self.0.insert(what, now);
        }
        room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn once_a_minute_and_never_without_end() {
        let (mut told, start) = (Told::default(), Instant::now());
        assert!(told.is_due(0, start) && !told.is_due(0, start + AGAIN / 2) && told.is_due(0, start + AGAIN));
        let many = (1..10_000).filter(|n| told.is_due(*n, start + AGAIN)).count();
        assert_eq!(many, KNOWN_MAX - 1);
        assert!(told.is_due(20_000, start + 2 * AGAIN), "room again");
        assert_eq!(told.0.len(), 1);
    }
}
