//! Converts the statistics of the storage, the peer links and the log writer to Prometheus metrics.

use crate::logging;
use wukong_http::metrics::Metric;
use wukong_net::peers::{PeerStatus, Peers};
use wukong_storage::{LatencySample, Storage};

/// Returns the `wukongim_storage_*` metrics.
pub(super) fn storage_metrics(storage: &Storage) -> Vec<Metric> {
    let (stats, gauges) = (storage.sample(), storage.gauges());
    let (low, free) = storage.space_status();
    let counter = |name: &str, help, value: u64| {
        Metric::counter(format_args!("wukongim_storage_{name}"), help).with_value("", value as f64)
    };
    let gauge = |name: &str, help, value: u64| {
        Metric::gauge(format!("wukongim_storage_{name}"), help).with_value("", value as f64)
    };
    vec![
        counter("batches", "RocksDB write batches. Each combines the pending writes of all shards.", stats.batches),
        counter("persists", "Write requests from shards that have been written to the database.", stats.persists),
        counter("rows", "Put and delete operations written.", stats.rows),
        counter("bytes", "Bytes of put and delete operations written.", stats.bytes),
        counter("syncs", "Syncs of the write-ahead log.", stats.syncs),
        counter("loads_inline", "Reads served from memory on the shard thread.", stats.loads_inline),
        counter("loads_queued", "Reads served by a reader thread.", stats.loads_queued),
        gauge("queue_ops", "Write requests waiting for the storage thread.", stats.queue_ops),
        gauge("queue_bytes", "Bytes of write requests waiting for the storage thread.", stats.queue_bytes),
        gauge("failed", "1 after a write or sync failed; no more writes are acknowledged.", u64::from(stats.failed)),
        counter(
            "corruption_errors",
            "Reads and compactions that found corrupt data. The log has the details.",
            storage.corruption_errors(),
        ),
        gauge("space_low", "1 while writes are rejected because disk space is low.", u64::from(low)),
        gauge("free_bytes", "Free space on the disk of the data directory.", free),
        gauge("block_cache_bytes", "Memory used by the RocksDB block cache.", gauges.block_cache_bytes),
        gauge("memtable_bytes", "Memory used by RocksDB memtables.", gauges.memtable_bytes),
        gauge("live_bytes", "Size of live SST and blob files.", gauges.live_bytes),
        gauge("compacting_bytes", "Size of the SST files that are being compacted.", gauges.compacting_bytes),
        gauge("writes_stopped", "Nonzero while writes are stalled until compaction catches up.", gauges.writes_stopped),
        latency_histogram("wukongim_storage_write_seconds", "Latency of a database write.", &stats.write),
        latency_histogram("wukongim_storage_sync_seconds", "Latency of a write-ahead log sync.", &stats.sync),
    ]
}

/// Returns the counters of the peer links and the state of each link.
pub(super) fn peer_metrics(peers: &Peers) -> Vec<Metric> {
    let counter = |(name, value): (&str, u64)| {
        Metric::counter(format_args!("wukongim_{name}"), "Counter of the links to other nodes.")
            .with_value("", value as f64)
    };
    let mut metrics: Vec<Metric> = peers.stats().iter().map(counter).collect();
    let up = Metric::gauge("wukongim_peer_link_up", "1 while the link to the given node is up.");
    let add_peer =
        |metric: Metric, p: &PeerStatus| metric.with_value(&format!("node=\"{}\"", p.node), f64::from(p.up.is_some()));
    metrics.push(peers.status().iter().fold(up, add_peer));
    metrics
}

/// Returns the counter of dropped log lines.
pub(super) fn dropped_log_lines_metric() -> Metric {
    let help = "Log lines dropped because the disk was full or the process that reads the log had exited or stalled.";
    Metric::counter("wukongim_log_lines_dropped", help).with_value("", logging::dropped_lines() as f64)
}

/// Returns the gauge of the restore epoch.
pub(super) fn restore_epoch_metric(epoch: u64) -> Metric {
    let help = "The restore epoch, which increases each time the data is restored from a backup; 0 if it never was.";
    Metric::gauge("wukongim_restore_epoch", help).with_value("", epoch as f64)
}

/// Converts `sample` to a Prometheus histogram. The upper bound of bucket n of `sample` is 2^n µs, except that the last
/// bucket has no upper bound.
fn latency_histogram(name: &str, help: &'static str, sample: &LatencySample) -> Metric {
    let mut cumulative = 0;
    let mut buckets = Vec::new();
    for (n, count) in sample.buckets.iter().enumerate() {
        cumulative += count;
        // Export only every second bucket bound (1 µs, 4 µs, 16 µs and so on), which gives enough resolution.
        if n % 2 == 0 && n + 1 < sample.buckets.len() {
            buckets.push(((1_u64 << n) as f64 / 1e6, cumulative));
        }
    }
    Metric::histogram(name, help, &buckets, cumulative, sample.sum.as_secs_f64())
}
