//! Converts the statistics of the storage, the peer links and the log writer to Prometheus metrics.

use crate::logging;
use std::sync::LazyLock;
use std::time::Instant;
use wukong_hooks::notifications::Notifier;
use wukong_net::peers::Peers;
use wukong_services::metrics::{Metric, Value};
use wukong_storage::{LatencyHistogram, Storage};
use wukong_types::notifications::PushServiceStatus;

/// Returns the nanoseconds since its first call. The shards use it to measure the run time of their handlers.
pub(super) fn stopwatch() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as u64
}

/// Returns the `wukongim_storage_*` metrics.
pub(super) fn storage_metrics(storage: &Storage) -> Vec<Metric> {
    let stats = storage.stats();
    let gauges = storage.gauges();
    let (low, free) = storage.space_status();
    let counter =
        |name: &str, help, value: u64| Metric::counter(format!("wukongim_storage_{name}"), help).with_value(value);
    let gauge =
        |name: &str, help, value: u64| Metric::gauge(format!("wukongim_storage_{name}"), help).with_value(value);
    vec![
        counter("batches", "RocksDB write batches. Each combines pending writes of the shards.", stats.batches.get()),
        counter(
            "parallel_batches",
            "Write batches that were written while another thread was writing or syncing.",
            stats.parallel_batches.get(),
        ),
        counter("persists", "Write requests from shards that have been written to the database.", stats.persists.get()),
        counter("rows", "Put and delete operations written.", stats.rows.get()),
        counter("bytes", "Bytes of put and delete operations written.", stats.bytes.get()),
        counter("syncs", "Syncs of the write-ahead log.", stats.syncs.get()),
        counter("loads_inline", "Reads served from memory on the shard thread.", stats.loads_inline.get()),
        counter("loads_queued", "Reads served by a reader thread.", stats.loads_queued.get()),
        counter(
            "filter_cache_miss_bytes",
            "Bytes of Bloom filters that reads loaded from files because they were not in the block cache.",
            stats.filter_cache_miss_bytes.get(),
        ),
        gauge("queue_ops", "Write requests waiting for the storage thread.", stats.queue_ops.get()),
        gauge("queue_bytes", "Bytes of write requests waiting for the storage thread.", stats.queue_bytes.get()),
        gauge("failed", "1 after a write or sync failed; no more writes are acknowledged.", stats.failed.get()),
        counter(
            "corruption_errors",
            "Reads, compactions and file checks of the scrub that found corrupt data. The log has the details.",
            storage.corruption_errors(),
        ),
        counter("scrub_bytes", "Bytes of SST and blob files that the scrub has read.", stats.scrub_bytes.get()),
        counter("scrub_passes", "Passes of the scrub over all files that have ended.", stats.scrub_passes.get()),
        gauge(
            "scrub_pending_bytes",
            "Bytes that the current pass of the scrub still has to read; 0 between passes.",
            stats.scrub_pending_bytes.get(),
        ),
        gauge("space_low", "1 while writes are rejected because disk space is low.", u64::from(low)),
        gauge("free_bytes", "Free space on the disk of the data directory.", free),
        gauge("block_cache_bytes", "Memory used by the RocksDB block cache.", gauges.block_cache_bytes),
        gauge("memtable_bytes", "Memory used by RocksDB memtables.", gauges.memtable_bytes),
        gauge("live_bytes", "Size of live SST and blob files.", gauges.live_bytes),
        gauge("compacting_bytes", "Size of the SST files that are being compacted.", gauges.compacting_bytes),
        gauge("level0_files", "SST files in level 0. Reads become slower as this grows.", gauges.level0_files),
        gauge("writes_stopped", "Nonzero while writes are stalled until compaction catches up.", gauges.writes_stopped),
        latency_histogram("wukongim_storage_write_seconds", "Latency of a database write.", &stats.write),
        latency_histogram("wukongim_storage_sync_seconds", "Latency of a write-ahead log sync.", &stats.sync),
    ]
}

/// Returns the counters of the peer links and the state of each link.
pub(super) fn peer_metrics(peers: &Peers) -> Vec<Metric> {
    let links = peers.status().into_iter().map(|peer| ([peer.node.to_string()], u64::from(peer.up.is_some())));
    let up = Metric::gauge("wukongim_peer_link_up", "1 while the link to the given node is up.");
    peers.stats().iter().map(Metric::from).chain([up.with_series(["node"], links)]).collect()
}

/// Returns the counter of the requests to all push services.
pub(super) fn notifications_metric(notifier: Option<&Notifier>) -> Metric {
    let mut total = PushServiceStatus::default();
    notifier.into_iter().flat_map(Notifier::status).for_each(|service| total.merge(service));
    let rows = [("sent", total.sent), ("failed", total.failed), ("expired", total.expired)];
    let help = "Requests to push services: sent, failed, or expired (the service no longer knows the device).";
    Metric::counter("wukongim_notifications", help)
        .with_series(["result"], rows.map(|(name, n)| ([name.to_owned()], n)))
}

/// Returns the gauge of the deleted accounts that wait for their erasure.
pub(super) fn account_deletions_metric(pending: u64) -> Metric {
    let help = "Deleted accounts in the slots that this node leads whose erasure has not finished; up to 256 per slot.";
    Metric::gauge("wukongim_account_deletions_pending", help).with_value(pending)
}

/// Returns the counter of dropped log lines.
pub(super) fn dropped_log_lines_metric() -> Metric {
    let help = "Log lines dropped because the disk was full or the process that reads the log had exited or stalled.";
    Metric::counter("wukongim_log_lines_dropped", help).with_value(logging::dropped_lines())
}

/// Returns the gauge of the restore epoch.
pub(super) fn restore_epoch_metric(epoch: u64) -> Metric {
    let help = "The restore epoch, which increases each time the data is restored from a backup; 0 if it never was.";
    Metric::gauge("wukongim_restore_epoch", help).with_value(epoch)
}

/// Converts `sample` to a Prometheus histogram. The upper bound of bucket n of `sample` is 2^n µs, except that the last
/// bucket has no upper bound.
fn latency_histogram(name: &str, help: &'static str, latency: &LatencyHistogram) -> Metric {
    // Export only every second bound (1 µs, 4 µs, 16 µs and so on), which gives enough resolution.
    let exported = (latency.buckets.len() - 1).div_ceil(2);
    let mut counts = vec![0; exported + 1];
    latency.buckets.iter().enumerate().for_each(|(n, count)| counts[n.div_ceil(2)] += count.get());
    let bounds = (0..exported).map(|n| (1_u64 << (2 * n)) as f64 / 1e6);
    Metric::histogram(name, help).with_value(Value::histogram(bounds, &counts, latency.sum_us.get() as f64 / 1e6))
}
