//! How much a receiver is given and how soon, by how its last calls ended.

use crate::config::FeedConfig;
use crate::limits;
use crate::time::Instant;
use core::time::Duration;

/// A pause that doubles with each failure in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pause {
    failures: u8,
    failed_at: Instant,
    pub until: Instant,
}

impl Pause {
    /// A call failed. Calls that were under way together count as one.
    pub fn failed(&mut self, config: &FeedConfig, began: Instant, now: Instant) {
        if began >= self.failed_at {
            let until = now + doubled(limits::HOOK_PAUSE, self.failures, config);
            *self = Self { failures: self.failures.saturating_add(1), failed_at: now, until };
        }
    }

    pub const fn is_failing(self) -> bool {
        self.failures > 0
    }
}

pub(super) fn doubled(pause: Duration, times: u8, config: &FeedConfig) -> Duration {
    pause.saturating_mul(1 << times.min(24)).min(config.pause_max).max(limits::HOOK_LINGER)
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    /// Of ordinary calls, and of those with a suspect: what the receiver cannot digest makes nothing else wait.
    pub calls: Pause,
    pub trials: Pause,
    /// Items of the next call, while that is less than a batch.
    size: Option<usize>,
    /// An item failed alone, and its neighbours are likely to be of its kind.
    pub newest_first: bool,
    /// When the receiver last accepted anything of this process.
    pub accepted_at: Instant,
}

impl Backoff {
    /// Items of the next call.
    pub fn size(&self, config: &FeedConfig) -> usize {
        self.size.unwrap_or(usize::MAX).min(config.batch as usize).max(1)
    }

    /// Ordinary calls that may be under way.
    pub fn at_once(&self, config: &FeedConfig) -> usize {
        if self.calls.is_failing() { 1 } else { config.calls.max(1) as usize }
    }

    /// A call of so many items failed, and they may be to blame.
    pub fn halve(&mut self, items: usize) {
        self.size = Some(items / 2);
        self.newest_first |= items == 1;
    }

    /// A call of this shard succeeded.
    pub fn accepted(&mut self, config: &FeedConfig, now: Instant) {
        self.size = Some(2 * self.size(config)).filter(|size| *size < config.batch as usize);
        self.newest_first = false;
        self.accepting(now);
    }

    /// The receiver was well at this time.
    pub fn accepting(&mut self, at: Instant) {
        self.accepted_at = self.accepted_at.max(at);
        for pause in [&mut self.calls, &mut self.trials] {
            if at >= pause.failed_at {
                *pause = Pause::default();
            }
        }
    }
}
