//! Built-in monitoring (docs/operations/monitoring.md): current and historical rates and latencies, health checks,
//! message timelines and traces.
//!
//! - A [`Sample`] describes the node's activity during one interval. A sample that covers the whole time since startup
//!   is called the *totals*.
//! - The *history* is a file that stores one sample per interval.
//! - A *timeline* is a shard's in-memory log of the recent processing *steps* of messages and connections.
//!
//! None of this code runs on a shard's thread.

mod health;
mod history;
pub mod limits;
mod otlp;
mod responses;
mod sample;
mod timeline;
mod traces;

pub use history::TimeRange;
pub use responses::{combine_histories, combine_reports, combine_timelines, describe_trace};
pub use sample::Sample;
pub use timeline::{TimelineQuery, TimelineReader, TimelineResult};
pub use traces::{TraceFilter, Tracer, trace_id};

use crate::metrics::{Metric, ShardTotals};
use history::HistoryFile;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use wukong_hooks::Hub;
use wukong_hooks::webhook::{self, Address};
use wukong_net::concurrent;
use wukong_net::inbox::Inbox;
use wukong_storage::Storage;
use wukong_types::stats::{HealthCode, HealthProblem};
use wukong_util::clock::Clock;
use wukong_util::sync::lock;

/// An error of a monitoring query or of the span exporter.
#[derive(Debug, thiserror::Error)]
pub enum MonitorError {
    /// The span exporter could not be created.
    #[error("failed to create the span exporter: {0}. Check trace.endpoint and the OTEL_* environment variables.")]
    Exporter(Box<dyn std::error::Error + Send + Sync>),
    /// The collector at the given address did not accept the spans.
    #[error("failed to export spans to trace.endpoint {0}: {1}")]
    Export(String, opentelemetry_sdk::error::OTelSdkError),
    /// The history file could not be read.
    #[error("failed to read the file `history` in the data directory: {0}")]
    History(std::io::Error),
    /// The shards record no timelines.
    #[error("the timeline is disabled because timeline.size is 0")]
    TimelineDisabled,
    /// A shard did not return its timeline within [`limits::QUERY_TIMEOUT`].
    #[error("a shard did not respond in time")]
    ShardTimeout,
    /// Earlier queries did not finish within [`limits::QUERY_TIMEOUT`].
    #[error("too many concurrent monitoring queries; try again")]
    Busy,
    /// The runtime cancelled the query.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// The operator's settings for monitoring.
#[derive(Clone, Debug)]
pub struct MonitorSettings {
    /// The total size of the timelines of all shards, in bytes. 0 disables the timelines.
    pub timeline_bytes: usize,
    /// The interval between history samples, in seconds.
    pub history_interval: NonZeroU64,
    /// Selects the messages to trace.
    pub trace_filter: TraceFilter,
    /// The OpenTelemetry collector that receives spans. If `None`, spans are written to the log.
    pub collector: Option<Address>,
    /// The `service.name` resource attribute of exported spans.
    pub service_name: String,
}

/// The parts of a node's configuration that a [`Monitor`] needs.
pub struct MonitorConfig<'a> {
    /// The ID of this node.
    pub node_id: u64,
    /// The data directory. The monitor stores the history file there and measures the directory's disk usage.
    pub data_dir: &'a Path,
    /// The storage engine. The monitor does not keep it open.
    pub storage: Weak<Storage>,
    /// The free disk space, in bytes, below which messages are rejected.
    pub reserve_bytes: u64,
    /// The operator's settings.
    pub settings: &'a MonitorSettings,
    /// The webhook settings. The span exporter trusts the same certificates as webhooks.
    pub webhooks: &'a webhook::Settings,
}

/// The metrics of the shards, the cluster and the hooks that the health checks and the history use.
#[derive(Default)]
pub struct NodeMetrics {
    /// The metrics of the shards.
    pub shards: ShardTotals,
    /// The node's impairments.
    pub health: wukong_api::impairment::HealthStatus,
    /// The state of the node's store in the cluster.
    pub member: wukong_api::status::MemberState,
    /// The number of slots that have no leader reachable from this node.
    pub slots_leaderless: u64,
    /// The number of events that are pending for hook receivers. `None` if a shard did not respond.
    pub hooks_waiting: Option<u64>,
    /// `true` if the last call to any hook receiver failed.
    pub is_hook_failing: bool,
    /// The number of interceptors whose circuit breaker is open.
    pub open_breakers: u64,
    /// The problem of `loginJwt.jwksUrl` and its count, if there is a problem.
    pub jwks_problem: Option<(HealthCode, u64)>,
}

/// The current statistics and health problems of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatsReport {
    /// The activity in about the last [`limits::RATE_WINDOW`]. `None` if a shard did not respond.
    pub recent: Option<Sample>,
    /// The activity since the node started. `None` if a shard did not respond.
    pub since_start: Option<Sample>,
    /// The problems that the node detected. Empty if the node is healthy.
    #[serde(deserialize_with = "wukong_net::rpc::skip_unknown")]
    pub problems: Vec<HealthProblem>,
}

/// The monitoring state of one node: metric history, health checks, timeline queries and tracing.
pub struct Monitor {
    /// Reads the timelines of this node's shards.
    pub timelines: TimelineReader,
    /// Converts timeline steps to spans.
    pub tracer: Tracer,
    history: HistoryFile,
    clock: Clock,
    node_id: u64,
    data_dir: PathBuf,
    storage: Weak<Storage>,
    reserve_bytes: u64,
    /// The last measured disk usage of the data directory, in bytes.
    data_bytes: Mutex<Option<u64>>,
    /// The totals at the end of each recent sampling interval, oldest first. Never empty. Current rates are calculated
    /// from the difference between the current totals and the oldest entry.
    totals: Mutex<VecDeque<Sample>>,
    /// Allows one history or timeline query at a time, so that queries use at most one CPU.
    query_permit: Arc<Semaphore>,
}

impl Monitor {
    /// Creates the monitor. `inboxes` holds the inbox of each local shard, and `clock` must be the clock that the
    /// shards use. `hub` provides the names of hook receivers (such as webhooks) for timeline steps.
    ///
    /// # Errors
    /// Fails if the span exporter cannot be created. The message says what to check.
    pub fn new(
        config: &MonitorConfig<'_>,
        inboxes: Vec<Arc<Inbox>>,
        clock: Clock,
        hub: Arc<Hub>,
    ) -> Result<Self, MonitorError> {
        let node_id = config.node_id;
        Ok(Self {
            timelines: TimelineReader { node_id, inboxes, clock, hub },
            tracer: Tracer::new(config.settings, config.webhooks)?,
            history: HistoryFile::new(config.data_dir, config.settings.history_interval),
            clock,
            node_id,
            data_dir: config.data_dir.to_path_buf(),
            storage: config.storage.clone(),
            reserve_bytes: config.reserve_bytes,
            data_bytes: Mutex::default(),
            totals: Mutex::new([Sample::at_start()].into()),
            query_permit: Arc::new(Semaphore::new(1)),
        })
    }

    /// Returns the monitor's own metrics: the disk reserve, the disk usage and the span counters.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let reserve =
            Metric::gauge("wukongim_storage_reserve_bytes", "Free disk space below which messages are rejected.");
        let data = Metric::gauge("wukongim_data_bytes", "Disk space used by the data directory.");
        let mut metrics = vec![reserve.with_value(self.reserve_bytes)];
        metrics.extend(lock(&self.data_bytes).map(|bytes| data.with_value(bytes)));
        metrics.extend(self.tracer.metrics());
        metrics
    }

    /// Returns the current totals, or `None` if a shard did not respond.
    fn sample_totals(&self, node_metrics: &NodeMetrics) -> Option<Sample> {
        let disk_free = self.storage.upgrade().map(|storage| storage.space_status().1);
        Sample::from_metrics(node_metrics, self.clock.now().mono.0 / 1_000_000, *lock(&self.data_bytes), disk_free)
    }

    /// Returns the current statistics and health problems of this node. `not_ready_reason` is `None` if the node is
    /// ready to serve requests.
    #[must_use]
    pub fn report(&self, node_metrics: &NodeMetrics, not_ready_reason: Option<&str>) -> StatsReport {
        let since_start = self.sample_totals(node_metrics);
        let recent =
            since_start.as_ref().zip(lock(&self.totals).front()).map(|(current, oldest)| current.since(oldest));
        let problems = self.detect_problems(node_metrics, recent.as_ref(), not_ready_reason);
        StatsReport { recent, since_start, problems }
    }

    /// Appends `current` to the stored totals, and drops the entries that are no longer needed to cover
    /// [`limits::RATE_WINDOW`]. Returns the activity since the previous entry.
    fn record_totals(&self, current: Sample) -> Option<Sample> {
        let mut totals = lock(&self.totals);
        let sample = current.since(totals.back()?);
        let is_outside_window = |total: &Sample| {
            Duration::from_millis(current.duration_ms.saturating_sub(total.duration_ms)) >= limits::RATE_WINDOW
        };
        while totals.get(1).is_some_and(is_outside_window) {
            totals.pop_front();
        }
        totals.push_back(current);
        Some(sample)
    }

    /// Writes a history sample at the end of each interval, until the runtime shuts down. `measure` collects the node's
    /// metrics.
    ///
    /// Intervals are aligned to wall-clock time, so that they match on all nodes.
    pub async fn record_history<F: Future<Output = NodeMetrics>>(self: Arc<Self>, measure: impl Fn() -> F) {
        let interval = self.history.interval();
        let mut last_write_failed = false;
        loop {
            let dir = self.data_dir.clone();
            let bytes = spawn_blocking(move || disk_usage(&dir, limits::DISK_USAGE_DEPTH_MAX)).await;
            *lock(&self.data_bytes) = bytes.ok().flatten();

            let start = unix_time().as_secs() / interval * interval;
            tokio::time::sleep(Duration::from_secs(start + interval).saturating_sub(unix_time())).await;
            if unix_time().as_secs() < start + interval {
                // The wall clock was set back during the sleep.
                continue;
            }
            // Skip this interval if a shard did not respond. The next sample will include the skipped activity.
            let Some(sample) = self.sample_totals(&measure().await).and_then(|current| self.record_totals(current))
            else {
                continue;
            };
            let monitor = self.clone();
            let Ok(written) = spawn_blocking(move || monitor.history.write(start, sample)).await else { return };
            // Only the first of consecutive failures is logged.
            if let (false, Err(e)) = (std::mem::replace(&mut last_write_failed, written.is_err()), written) {
                tracing::warn!(
                    error = %e,
                    "failed to write the file `history` in the data directory; charts will have a gap"
                );
            }
        }
    }

    /// Returns a time range that covers about the last `seconds` seconds and is divided into at most `steps` equal
    /// parts. The range is not much longer than the history, and each part is at least one sampling interval long.
    #[must_use]
    pub fn history_range(&self, seconds: u64, steps: u64) -> TimeRange {
        self.history.range(unix_time().as_secs(), seconds, steps)
    }

    /// Returns one sample for each part of `range`, or `None` for a part without measurements.
    pub async fn read_history(self: &Arc<Self>, range: TimeRange) -> Result<Vec<Option<Sample>>, MonitorError> {
        let samples = self.run_query(move |monitor| monitor.history.read(range)).await?;
        samples.map_err(MonitorError::History)
    }

    /// Returns the timeline steps on this node that match `query`.
    ///
    /// # Errors
    /// Fails if the timeline is disabled, a shard does not respond, or too many queries are waiting.
    pub async fn query_timeline(self: &Arc<Self>, query: TimelineQuery) -> Result<TimelineResult, MonitorError> {
        let request = |shard| self.timelines.request_snapshot(shard, 0);
        let snapshots = concurrent::try_map(0..self.timelines.inboxes.len(), concurrent::ALL, request).await?;
        self.run_query(move |monitor| monitor.timelines.find(&snapshots, &query)).await
    }

    /// Runs `query` on a blocking thread after earlier queries have finished.
    async fn run_query<T: Send + 'static>(
        self: &Arc<Self>,
        query: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, MonitorError> {
        let permit = tokio::time::timeout(limits::QUERY_TIMEOUT, self.query_permit.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| MonitorError::Busy)?;
        let monitor = self.clone();
        let task = spawn_blocking(move || {
            // The task holds the permit, because the query continues even if the caller is cancelled.
            let _permit = permit;
            query(&monitor)
        });
        task.await.map_err(|_| MonitorError::ShuttingDown)
    }
}

/// Returns the wall-clock time since the Unix epoch.
#[must_use]
pub fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the bytes allocated to the files under `dir`, like `du`. Descends at most `depth` levels of subdirectories.
/// The result is approximate, because files are created and deleted during the scan.
fn disk_usage(dir: &Path, depth: u8) -> Option<u64> {
    let entry_size = |entry: std::fs::DirEntry| match entry.metadata().ok()? {
        metadata if metadata.is_dir() => disk_usage(&entry.path(), depth.checked_sub(1)?),
        // `blocks` always counts in units of 512 bytes.
        metadata => Some(metadata.blocks() * 512),
    };
    Some(std::fs::read_dir(dir).ok()?.flatten().filter_map(entry_size).sum())
}
