//! Figures of the storage, of the links and of the log as metrics.

use crate::logging;
use wukong_http::metrics::Metric;
use wukong_net::peers::{PeerStatus, Peers};
use wukong_storage::{LatencySample, Storage};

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
        counter("batches", "Batches written; each merged what waited of all shards.", stats.batches),
        counter("persists", "Writes of the shards.", stats.persists),
        counter("rows", "Puts and deletes.", stats.rows),
        counter("bytes", "Bytes of puts and deletes.", stats.bytes),
        counter("syncs", "Syncs of the log.", stats.syncs),
        counter("loads_inline", "Loads answered from memory.", stats.loads_inline),
        counter("loads_queued", "Loads answered by a reader thread.", stats.loads_queued),
        gauge("queue_ops", "Writes not yet taken by the storage thread.", stats.queue_ops),
        gauge("queue_bytes", "Their bytes.", stats.queue_bytes),
        gauge("failed", "1 when a write or sync failed: nothing is promised any more.", u64::from(stats.failed)),
        counter(
            "corruption_errors",
            "Reads and compactions that met damage on the disk; the log says where.",
            storage.corruption_errors(),
        ),
        gauge("space_low", "1 while messages and changes are refused for want of space.", u64::from(low)),
        gauge("free_bytes", "Free on the disk of the data directory.", free),
        gauge("block_cache_bytes", "Memory of cached blocks.", gauges.block_cache_bytes),
        gauge("memtable_bytes", "Memory of rows not yet in tables.", gauges.memtable_bytes),
        gauge("live_bytes", "Tables and blobs on disk.", gauges.live_bytes),
        gauge("compacting_bytes", "Size of the tables that are being merged.", gauges.compacting_bytes),
        gauge("writes_stopped", "Not 0: writes wait because compaction is behind.", gauges.writes_stopped),
        latency_histogram("wukongim_storage_write_seconds", "Time of a write into the database.", &stats.write),
        latency_histogram("wukongim_storage_sync_seconds", "Time of a sync.", &stats.sync),
    ]
}

pub(super) fn peer_metrics(peers: &Peers) -> Vec<Metric> {
    let counter = |(name, value): (&str, u64)| {
        Metric::counter(format_args!("wukongim_{name}"), "Counted by the links to other nodes.")
            .with_value("", value as f64)
    };
    let mut metrics: Vec<Metric> = peers.stats().iter().map(counter).collect();
    let up = Metric::gauge("wukongim_peer_link_up", "1 while there is a link to that node.");
    let add_peer =
        |metric: Metric, p: &PeerStatus| metric.with_value(&format!("node=\"{}\"", p.node), f64::from(p.up.is_some()));
    metrics.push(peers.status().iter().fold(up, add_peer));
    metrics
}

pub(super) fn dropped_log_lines_metric() -> Metric {
    let help = "Lines of the log that could not be written: its disk is full, or nobody reads it.";
    Metric::counter("wukongim_log_lines_dropped", help).with_value("", logging::dropped_lines() as f64)
}

/// Bucket n counts what took less than 2^n µs.
fn latency_histogram(name: &str, help: &'static str, sample: &LatencySample) -> Metric {
    let mut cumulative = 0;
    let mut buckets = Vec::new();
    for (n, count) in sample.buckets.iter().enumerate() {
        cumulative += count;
        // Every second power is fine enough.
        if n % 2 == 0 && n + 1 < sample.buckets.len() {
            buckets.push(((1_u64 << n) as f64 / 1e6, cumulative));
        }
    }
    Metric::histogram(name, help, &buckets, cumulative, sample.sum.as_secs_f64())
}
