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
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    pub fn set(&self, n: u64) {
        self.0.store(n, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Default)]
pub struct LatencyHistogram {
    buckets: [Counter; LATENCY_BUCKETS],
    sum_us: Counter,
    max_us: AtomicU64,
}

impl LatencyHistogram {
    pub fn record(&self, time: Duration) {
        let us = time.as_micros() as u64;
        let bucket = (u64::BITS - us.leading_zeros()) as usize;
        self.buckets[bucket.min(LATENCY_BUCKETS - 1)].add(1);
        self.sum_us.add(us);
        self.max_us.fetch_max(us, Relaxed);
    }

    fn sample(&self) -> LatencySample {
        LatencySample {
            buckets: std::array::from_fn(|n| self.buckets[n].get()),
            sum: Duration::from_micros(self.sum_us.get()),
            max: Duration::from_micros(self.max_us.load(Relaxed)),
        }
    }
}

/// The live storage metrics. [`StorageSample`] documents each field.
#[derive(Debug, Default)]
pub struct Stats {
    pub batches: Counter,
    pub persists: Counter,
    pub rows: Counter,
    pub bytes: Counter,
    pub syncs: Counter,
    pub loads_inline: Counter,
    pub loads_queued: Counter,
    pub queue_ops: Counter,
    pub queue_bytes: Counter,
    pub failed: Counter,
    pub write: LatencyHistogram,
    pub sync: LatencyHistogram,
}

impl Stats {
    pub fn sample(&self) -> StorageSample {
        StorageSample {
            batches: self.batches.get(),
            persists: self.persists.get(),
            rows: self.rows.get(),
            bytes: self.bytes.get(),
            syncs: self.syncs.get(),
            loads_inline: self.loads_inline.get(),
            loads_queued: self.loads_queued.get(),
            queue_ops: self.queue_ops.get(),
            queue_bytes: self.queue_bytes.get(),
            failed: self.failed.get() != 0,
            write: self.write.sample(),
            sync: self.sync.sample(),
        }
    }
}

/// A copy of the storage metrics. Counters start at 0 when the storage is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageSample {
    /// Number of RocksDB write batches. Each batch combines the queued persists of all shards.
    pub batches: u64,
    /// Number of persists written.
    pub persists: u64,
    /// Number of puts, deletes and range deletes written.
    pub rows: u64,
    /// Total size of the write batches.
    pub bytes: u64,
    /// Number of successful WAL syncs.
    pub syncs: u64,
    /// Number of loads served from memory on the shard's own thread.
    pub loads_inline: u64,
    /// Number of loads queued for a reader thread.
    pub loads_queued: u64,
    /// Current number of persists in the write queue.
    pub queue_ops: u64,
    /// Current total size of the persists in the write queue.
    pub queue_bytes: u64,
    /// Whether a write or sync has failed. If true, all further persists fail.
    pub failed: bool,
    /// Latency of writing a batch to the WAL and the memtables, without the sync.
    pub write: LatencySample,
    /// Latency of a WAL sync.
    pub sync: LatencySample,
}

/// A copy of a latency histogram whose bucket bounds are powers of two in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencySample {
    /// The count in each bucket (not cumulative). See [`LATENCY_BUCKETS`] for the bounds.
    pub buckets: [u64; LATENCY_BUCKETS],
    /// The sum of all recorded latencies.
    pub sum: Duration,
    /// The highest recorded latency.
    pub max: Duration,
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
        let s = l.sample();
        assert_eq!(s.buckets[..4], [1, 1, 2, 1]);
        assert_eq!(s.buckets[LATENCY_BUCKETS - 1], 1);
        assert_eq!(s.max, Duration::from_micros(1 << 40));
    }
}
