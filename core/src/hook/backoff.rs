//! Adapts the batch size, concurrency and backoff of a feed's calls to the results of its recent calls. A *feed*
//! delivers one kind of hook event to one hook receiver, such as a webhook.
//!
//! A call carries a batch of *items* (hook events). A *probe* is a call that retries a single item which has already
//! failed as the only item of a call. All other calls are *regular* calls.

use super::limits;
use crate::config::FeedConfig;
use crate::time::Instant;
use core::time::Duration;

/// A retry delay that doubles with each consecutive failure.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExponentialBackoff {
    /// Number of consecutive failures.
    failures: u8,
    failed_at: Instant,
    pub retry_at: Instant,
}

impl ExponentialBackoff {
    /// Records a failed call that started at `started_at`. The failure is ignored if the call started before the
    /// previous failure, so concurrent calls count as one failure.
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

/// Returns `base * 2^doublings`, capped at the feed's `max_backoff` but at least `HOOK_LINGER`.
pub(super) fn exponential_delay(base: Duration, doublings: u8, config: &FeedConfig) -> Duration {
    // The limit of 24 doublings keeps the shift from overflowing.
    base.saturating_mul(1 << doublings.min(24)).min(config.max_backoff).max(limits::HOOK_LINGER)
}

/// The throttling state of one feed.
#[derive(Clone, Debug, Default)]
pub(super) struct CallThrottle {
    /// Backoff for regular calls.
    pub call_backoff: ExponentialBackoff,
    /// Backoff for probes. It is separate from `call_backoff`, so an item that the receiver cannot process does not
    /// delay other items.
    pub probe_backoff: ExponentialBackoff,
    /// Maximum number of items in the next call, or `None` to use the configured batch size.
    reduced_batch_size: Option<usize>,
    /// Whether to send the newest items first. Set after a regular call with a single item has failed, because the
    /// items queued directly behind that item are likely to fail too.
    pub newest_first: bool,
    /// The last time at which the receiver accepted a call from any shard of this process.
    pub accepted_at: Instant,
}

impl CallThrottle {
    /// Returns the maximum number of items in the next call.
    pub fn batch_size(&self, config: &FeedConfig) -> usize {
        self.reduced_batch_size.unwrap_or(usize::MAX).min(config.batch_size as usize).max(1)
    }

    /// Returns the maximum number of regular calls in flight.
    pub fn concurrency(&self, config: &FeedConfig) -> usize {
        if self.call_backoff.is_failing() { 1 } else { config.concurrency.max(1) as usize }
    }

    /// Sets the batch size to half of `item_count`, the number of items in a failed regular call. Called only if one of
    /// the items may have caused the failure. If the call had a single item, also sets `newest_first`.
    pub fn halve_batch_size(&mut self, item_count: usize) {
        self.reduced_batch_size = Some(item_count / 2);
        self.newest_first |= item_count == 1;
    }

    /// Handles a successful call from this shard: doubles the batch size, up to the configured size, and resets the
    /// backoffs.
    pub fn on_accepted(&mut self, config: &FeedConfig, now: Instant) {
        self.reduced_batch_size = Some(2 * self.batch_size(config)).filter(|size| *size < config.batch_size as usize);
        self.newest_first = false;
        self.on_receiver_healthy(now);
    }

    /// Records that the receiver accepted a call at time `at`. Resets each of the two backoffs, unless that backoff has
    /// recorded a failure after `at`.
    pub fn on_receiver_healthy(&mut self, at: Instant) {
        self.accepted_at = self.accepted_at.max(at);
        for backoff in [&mut self.call_backoff, &mut self.probe_backoff] {
            if at >= backoff.failed_at {
                *backoff = ExponentialBackoff::default();
            }
        }
    }
}
