//! Storage counters and latency histograms. The storage threads update them, and `/metrics` exports them.
//!
//! A *persist* is a write request from a shard, and a *load* is a read request.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Number of buckets in a latency histogram.
///
/// Bucket 0 counts latencies below 1 µs, and bucket n counts those from 2^(n-1) µs to below 2^n µs. The last bucket has
/// no upper bound.
pub const LATENCY_BUCKETS: usize = 24;

/// An atomic counter or gauge with relaxed ordering.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A latency histogram whose bucket bounds are powers of two in microseconds.
#[derive(Debug, Default)]
pub struct LatencyHistogram {
    /// The count in each bucket (not cumulative). See [`LATENCY_BUCKETS`] for the bounds.
    pub buckets: [Counter; LATENCY_BUCKETS],
    /// The sum of all recorded latencies in microseconds.
    pub sum_us: Counter,
}

impl LatencyHistogram {
    pub(crate) fn record(&self, time: Duration) {
        let us = time.as_micros() as u64;
        let bucket = (u64::BITS - us.leading_zeros()) as usize;
        self.buckets[bucket.min(LATENCY_BUCKETS - 1)].add(1);
        self.sum_us.add(us);
    }
}

/// The storage metrics. Counters start at 0 when the storage is opened.
#[derive(Debug, Default)]
pub struct Stats {
    /// Number of RocksDB write batches. Each batch combines queued persists.
    pub batches: Counter,
    /// Number of those `batches` that were written during the round of another thread.
    pub parallel_batches: Counter,
    /// Number of persists written.
    pub persists: Counter,
    /// Number of puts, deletes and range deletes written.
    pub rows: Counter,
    /// Total size of the write batches.
    pub bytes: Counter,
    /// Number of successful WAL syncs.
    pub syncs: Counter,
    /// Number of loads served from memory on the shard's own thread.
    pub loads_inline: Counter,
    /// Number of loads queued for a reader thread.
    pub loads_queued: Counter,
    /// Total size of the Bloom filter partitions that the reader threads did not find in the block cache.
    pub filter_cache_miss_bytes: Counter,
    /// Current number of persists in the write queue.
    pub queue_ops: Counter,
    /// Current total size of the persists in the write queue.
    pub queue_bytes: Counter,
    /// 1 if a write or sync has failed, and otherwise 0. After a failure, all further persists fail.
    pub failed: Counter,
    /// Number of bytes that the scrub (the background check of all files) has read.
    pub scrub_bytes: Counter,
    /// Number of completed passes of the scrub.
    pub scrub_passes: Counter,
    /// Number of bytes that the current pass of the scrub still has to read, or 0 between passes.
    pub scrub_pending_bytes: Counter,
    /// Latency of writing a batch to the WAL and the memtables, without the sync.
    pub write: LatencyHistogram,
    /// Latency of a WAL sync.
    pub sync: LatencyHistogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_counted_in_power_of_two_bucket() {
        let l = LatencyHistogram::default();
        for us in [0, 1, 2, 3, 4, 1 << 40] {
            l.record(Duration::from_micros(us));
        }
        let counts = l.buckets.each_ref().map(Counter::get);
        assert_eq!(counts[..4], [1, 1, 2, 1]);
        assert_eq!(counts[LATENCY_BUCKETS - 1], 1);
        assert_eq!(l.sum_us.get(), 10 + (1 << 40));
    }
}
