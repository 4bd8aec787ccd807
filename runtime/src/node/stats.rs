//! Figures of the storage, of the links and of the log as metrics.

use crate::logging;
use wukong_http::metrics::Metric;
use wukong_net::peers::{PeerStatus, Peers};
use wukong_storage::{LatencySample, Storage};

pub(super) fn of_storage(storage: &Storage) -> Vec<Metric> {
    let (s, g) = (storage.sample(), storage.gauges());
    let (low, free) = storage.space();
    let counter = |name: &str, help, value: u64| {
        Metric::counter(format_args!("wukongim_storage_{name}"), help).with("", value as f64)
    };
    let gauge =
        |name: &str, help, value: u64| Metric::gauge(format!("wukongim_storage_{name}"), help).with("", value as f64);
    vec![
        counter("batches", "Batches written; each merged what waited of all shards.", s.batches),
        counter("persists", "Writes of the shards.", s.persists),
        counter("rows", "Puts and deletes.", s.rows),
        counter("bytes", "Bytes of puts and deletes.", s.bytes),
        counter("syncs", "Syncs of the log.", s.syncs),
        counter("loads_inline", "Loads answered from memory.", s.loads_inline),
        counter("loads_queued", "Loads answered by a reader thread.", s.loads_queued),
        gauge("queue_ops", "Writes not yet taken by the storage thread.", s.queue_ops),
        gauge("queue_bytes", "Their bytes.", s.queue_bytes),
        gauge("failed", "1 when a write or sync failed: nothing is promised any more.", u64::from(s.failed)),
        counter(
            "damage_met",
            "Reads and compactions that met damage on the disk; the log says where.",
            storage.damage_met(),
        ),
        gauge("space_low", "1 while messages and changes are refused for want of space.", u64::from(low)),
        gauge("free_bytes", "Free on the disk of the data directory.", free),
        gauge("block_cache_bytes", "Memory of cached blocks.", g.block_cache_bytes),
        gauge("memtable_bytes", "Memory of rows not yet in tables.", g.memtable_bytes),
        gauge("live_bytes", "Tables and blobs on disk.", g.live_bytes),
        gauge("merging_bytes", "Size of the tables that are being merged.", g.merging_bytes),
        gauge("writes_stopped", "Not 0: writes wait because compaction is behind.", g.writes_stopped),
        latency("wukongim_storage_write_seconds", "Time of a write into the database.", &s.write),
        latency("wukongim_storage_sync_seconds", "Time of a sync.", &s.sync),
    ]
}

pub(super) fn of_peers(peers: &Peers) -> Vec<Metric> {
    let counter = |(name, value): (&str, u64)| {
        Metric::counter(format_args!("wukongim_{name}"), "Counted by the links to other nodes.").with("", value as f64)
    };
    let mut metrics: Vec<Metric> = peers.sample().iter().map(counter).collect();
    let up = Metric::gauge("wukongim_peer_link_up", "1 while there is a link to that node.");
    let with = |metric: Metric, p: &PeerStatus| metric.with(&format!("node=\"{}\"", p.node), f64::from(p.up.is_some()));
    metrics.push(peers.status().iter().fold(up, with));
    metrics
}

pub(super) fn of_console() -> Metric {
    let help = "Lines of the log that could not be written: its disk is full, or nobody reads it.";
    Metric::counter("wukongim_log_lines_dropped", help).with("", logging::dropped() as f64)
}

/// Bucket n counts what took less than 2^n µs.
fn latency(name: &str, help: &'static str, sample: &LatencySample) -> Metric {
    let mut below = 0;
    let mut buckets = Vec::new();
    for (n, count) in sample.buckets.iter().enumerate() {
        below += count;
        // Every second power is fine enough.
        if n % 2 == 0 && n + 1 < sample.buckets.len() {
            buckets.push(((1_u64 << n) as f64 / 1e6, below));
        }
    }
    Metric::histogram(name, help, &buckets, below, sample.sum.as_secs_f64())
}
