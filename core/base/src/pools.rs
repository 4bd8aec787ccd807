//! Metrics of the user, channel and pusher pools (semantics 2): their queues and the handlers that process the events.

use crate::time::Instant;
use core::time::Duration;

/// The length of the windows in which [`QueueMetrics`] tracks the peak length of a queue.
const PEAK_WINDOW: Duration = Duration::from_secs(15);
/// The fill level of a queue, in percent of its capacity, at which a warning is logged.
const WARNING_PERCENT: usize = 80;
/// The minimum time between two warnings about one kind of queue on one shard.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Inclusive upper bounds of the buckets of [`HandlerMetrics::buckets`], in nanoseconds.
pub const DURATION_BOUNDS_NS: [u64; 12] = [
    250,
    1_000,
    5_000,
    25_000,
    100_000,
    1_000_000,
    5_000_000,
    25_000_000,
    100_000_000,
    250_000_000,
    1_000_000_000,
    5_000_000_000,
];

/// The fill level of one kind of queue on one shard. A shard can have many queues of a kind, such as one per channel.
///
/// The length is recorded whenever an event arrives, and the recent peak is reported. This needs no scan of the queues,
/// and shows bursts that end between two scrapes.
#[derive(Clone, Debug)]
pub struct QueueMetrics {
    /// The name of the pool: `user`, `channel` or `pusher`.
    pub pool: &'static str,
    /// The name of this kind of queue. A name that ends in `_bytes` means that length and capacity are in bytes.
    pub queue: &'static str,
    /// The length at which one queue is full.
    pub capacity: usize,
    /// The peak length in the current window and in the window before it.
    peaks: [usize; 2],
    window_end: Instant,
    next_warning_at: Instant,
}

impl QueueMetrics {
    /// Creates the metrics of an empty queue.
    #[must_use]
    pub const fn new(pool: &'static str, queue: &'static str, capacity: usize) -> Self {
        Self { pool, queue, capacity, peaks: [0; 2], window_end: Instant(0), next_warning_at: Instant(0) }
    }

    /// Records the length of a queue. Returns `true` if the caller must log a warning that the queue is nearly full.
    #[inline]
    pub fn record(&mut self, now: Instant, length: usize) -> bool {
        if now >= self.window_end {
            let is_next_window = now < self.window_end + PEAK_WINDOW;
            self.peaks = [0, if is_next_window { self.peaks[0] } else { 0 }];
            self.window_end = (if is_next_window { self.window_end } else { now }) + PEAK_WINDOW;
        }
        self.peaks[0] = self.peaks[0].max(length);
        let must_warn = length * 100 >= self.capacity * WARNING_PERCENT && now >= self.next_warning_at;
        if must_warn {
            self.next_warning_at = now + WARNING_INTERVAL;
        }
        must_warn
    }

    /// Returns the greatest length that was recorded in the last 15 to 30 seconds before `now`.
    #[must_use]
    pub fn peak_length(&self, now: Instant) -> usize {
        let mut current = self.clone();
        current.record(now, 0);
        current.peaks[0].max(current.peaks[1])
    }
}

/// The calls, errors and durations of one handler since the shard started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandlerMetrics {
    /// The name of the handler chain.
    pub chain: &'static str,
    /// The name of the handler.
    pub handler: &'static str,
    /// The number of calls.
    pub calls: u64,
    /// The number of events that the handler rejected or failed to process.
    pub errors: u64,
    /// The number of measured durations per bucket of [`DURATION_BOUNDS_NS`], not cumulative. The last element counts
    /// the durations above the highest bound.
    pub buckets: [u64; DURATION_BOUNDS_NS.len() + 1],
    /// The sum of the measured durations, in nanoseconds.
    pub sum_ns: u128,
}

impl HandlerMetrics {
    /// Records a duration of `ns` nanoseconds.
    pub fn record_duration(&mut self, ns: u64) {
        self.buckets[DURATION_BOUNDS_NS.partition_point(|bound| *bound < ns)] += 1;
        self.sum_ns += u128::from(ns);
    }

    /// Adds the counts of the same handler on another shard.
    pub fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.errors += other.errors;
        self.buckets.iter_mut().zip(other.buckets).for_each(|(count, n)| *count += n);
        self.sum_ns += other.sum_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn peak_length_expires_after_two_windows() {
        let mut queue = QueueMetrics::new("channel", "sends", 1_000);
        queue.record(at(100), 7);
        queue.record(at(116), 3);
        assert_eq!([116, 129, 130, 144, 145].map(|seconds| queue.peak_length(at(seconds))), [7, 7, 3, 3, 0]);
    }

    #[test]
    fn warning_starts_at_80_percent_and_repeats_once_per_minute() {
        let mut queue = QueueMetrics::new("channel", "sends", 1_000);
        let lengths = [(1, 799), (2, 800), (61, 1_000), (62, 799), (63, 900)];
        let warnings = lengths.map(|(seconds, length)| queue.record(at(seconds), length));
        assert_eq!(warnings, [false, true, false, false, true]);
    }
}
