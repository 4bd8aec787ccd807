//! How much a receiver is given and how soon, by how its last calls ended.

use crate::config::FeedConfig;
use crate::limits;
use crate::time::Instant;
use core::time::Duration;

/// A pause that doubles with each failure in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExponentialBackoff {
    failures: u8,
    failed_at: Instant,
    pub retry_at: Instant,
}

impl ExponentialBackoff {
    /// A call failed. Calls that were under way together count as one.
    pub fn on_failure(&mut self, config: &FeedConfig, started_at: Instant, now: Instant) {
        if started_at >= self.failed_at {
            let retry_at = now + exponential_delay(limits::HOOK_BACKOFF_MIN, self.failures, config);
            *self = Self { failures: self.failures.saturating_add(1), failed_at: now, retry_at };
        }
    }

    pub const fn is_failing(self) -> bool {
        self.failures > 0
    }
}

pub(super) fn exponential_delay(base: Duration, doublings: u8, config: &FeedConfig) -> Duration {
    base.saturating_mul(1 << doublings.min(24)).min(config.max_backoff).max(limits::HOOK_LINGER)
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct CallThrottle {
    /// Of ordinary calls, and of those with a suspect: what the receiver cannot digest makes nothing else wait.
    pub call_backoff: ExponentialBackoff,
    pub probe_backoff: ExponentialBackoff,
    /// Items of the next call, while that is less than a batch.
    reduced_batch_size: Option<usize>,
    /// An item failed alone, and its neighbours are likely to be of its kind.
    pub newest_first: bool,
    /// When the receiver last accepted anything of this process.
    pub accepted_at: Instant,
}

impl CallThrottle {
    /// Items of the next call.
    pub fn batch_size(&self, config: &FeedConfig) -> usize {
        self.reduced_batch_size.unwrap_or(usize::MAX).min(config.batch_size as usize).max(1)
    }

    /// Ordinary calls that may be under way.
    pub fn concurrency(&self, config: &FeedConfig) -> usize {
        if self.call_backoff.is_failing() { 1 } else { config.concurrency.max(1) as usize }
    }

    /// A call of so many items failed, and they may be to blame.
    pub fn halve_batch_size(&mut self, item_count: usize) {
        self.reduced_batch_size = Some(item_count / 2);
        self.newest_first |= item_count == 1;
    }

    /// A call of this shard succeeded.
    pub fn on_accepted(&mut self, config: &FeedConfig, now: Instant) {
        self.reduced_batch_size = Some(2 * self.batch_size(config)).filter(|size| *size < config.batch_size as usize);
        self.newest_first = false;
        self.on_receiver_healthy(now);
    }

    /// The receiver was well at this time.
    pub fn on_receiver_healthy(&mut self, at: Instant) {
        self.accepted_at = self.accepted_at.max(at);
        for backoff in [&mut self.call_backoff, &mut self.probe_backoff] {
            if at >= backoff.failed_at {
                *backoff = ExponentialBackoff::default();
            }
        }
    }
}
