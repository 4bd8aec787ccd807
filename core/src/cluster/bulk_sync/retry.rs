//! The retries of a pass: the backoff, and the channels that must be compared again.

use super::heads::key_order;
use super::limits;
use crate::ids::ChannelKey;
use crate::map::BTreeSet;
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;

/// The delay before a retry, which doubles with each consecutive failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(limits::SYNC_RETRY_DELAY_MIN)
    }
}

impl Backoff {
    /// Records a failure and returns the delay before its retry.
    pub fn on_failure(&mut self) -> Duration {
        let delay = self.0;
        self.0 = (2 * delay).min(limits::SYNC_RETRY_DELAY_MAX);
        delay
    }

    /// Returns whether the failures have lasted too long to be a brief overload.
    pub fn is_persistent(self) -> bool {
        self.0 >= limits::SYNC_RETRY_DELAY_PERSISTENT
    }
}

/// The channels that a pass must compare again. A *round* compares all channels that were deferred before it started.
#[derive(Clone, Debug, Default)]
pub(super) struct Rechecks {
    /// The channels of the current or last round, in key order.
    round: Vec<ChannelKey>,
    /// The number of channels of `round` that have been compared.
    compared: usize,
    /// The channels of the next round.
    deferred: BTreeSet<ChannelKey>,
    /// The earliest start of the next round.
    next_round_at: Instant,
    /// The delay between rounds. It grows while they resolve no channel.
    backoff: Backoff,
}

impl Rechecks {
    /// Returns whether no channel waits to be compared again.
    pub fn is_empty(&self) -> bool {
        self.due().is_empty() && self.deferred.is_empty()
    }

    /// Returns the channels of the next round.
    pub const fn deferred(&self) -> &BTreeSet<ChannelKey> {
        &self.deferred
    }

    /// Returns whether several rounds in a row have resolved no channel.
    pub fn is_stuck(&self) -> bool {
        self.backoff.is_persistent()
    }

    /// Returns whether the scan must wait, because its next page could exceed `limits::SYNC_DEFERRED_MAX`. Channels
    /// that cannot be resolved do not block the scan permanently.
    pub fn blocks_scan(&self) -> bool {
        self.deferred.len() >= limits::SYNC_DEFERRED_MAX / 2 && self.backoff.0 < limits::SYNC_RETRY_DELAY_MAX
    }

    /// Adds `channel` to the next round. Returns `false` if there is no capacity for it.
    pub fn defer(&mut self, now: Instant, channel: ChannelKey) -> bool {
        if self.deferred.len() >= limits::SYNC_DEFERRED_MAX {
            return self.deferred.contains(&channel);
        }
        if self.deferred.is_empty() {
            self.next_round_at = now + self.backoff.0;
        }
        self.deferred.insert(channel);
        true
    }

    /// Returns the earliest start of the next round, or `Instant::NEVER` if no channel needs one.
    pub fn next_round_at(&self) -> Instant {
        if self.deferred.is_empty() { Instant::NEVER } else { self.next_round_at }
    }

    /// Starts the next round if it is due. `is_delegated` returns whether a channel is waiting for its Raft group.
    pub fn start_round_if_due(&mut self, now: Instant, is_delegated: impl Fn(&ChannelKey) -> bool) {
        if !self.due().is_empty() || now < self.next_round_at() {
            return;
        }
        if self.round.iter().all(|channel| self.deferred.contains(channel) || is_delegated(channel)) {
            self.backoff.on_failure();
        } else {
            self.backoff = Backoff::default();
        }
        self.round = core::mem::take(&mut self.deferred).into_iter().collect();
        self.compared = 0;
        self.round.sort_unstable_by(|a, b| key_order(a).cmp(&key_order(b)));
    }

    /// Returns the channels of the current round that have not been compared yet.
    pub fn due(&self) -> &[ChannelKey] {
        &self.round[self.compared..]
    }

    /// Records that the first `count` channels of [`Self::due`] have been compared.
    pub const fn on_compared(&mut self, count: usize) {
        self.compared += count;
    }
}
