//! What operators see of a node beyond its counters (docs/operations/monitoring.md): rates and latencies now and through the last day, its health,
//! the trail of a message, and traces. Nothing here runs on a shard's thread.

mod health;
mod history;
pub mod limits;
mod otlp;
mod sample;
mod timeline;
mod traces;

pub use health::{Health, HealthCode, HealthProblem};
pub use history::TimeRange;
pub use sample::{Sample, summarize, summarize_refusals};
pub use timeline::{TimelineQuery, TimelineReader, TimelineResult, TimelineRow};
pub use traces::{TraceFilter, Tracer, trace_id};

use crate::metrics::{Metric, NodeMetrics};
use history::HistoryFile;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use wukong_hooks::Hub;
use wukong_hooks::webhook::{self, Address};
use wukong_net::inbox::Inbox;
use wukong_util::clock::Clock;
use wukong_util::sync::lock;

/// What the operator chose.
#[derive(Clone, Debug)]
pub struct MonitorSettings {
    /// Of all shards together.
    pub timeline_bytes: usize,
    /// Seconds between two points of the history.
    pub history_interval: NonZeroU64,
    pub trace_filter: TraceFilter,
    /// Without one, spans go to the log.
    pub collector: Option<Address>,
    pub service_name: String,
}

/// The parts of a node's configuration that a [`Monitor`] needs.
pub struct MonitorConfig<'a> {
    pub node_id: u64,
    pub data_dir: &'a Path,
    /// Free disk space, in bytes, below which messages are refused.
    pub reserve_bytes: u64,
    pub settings: &'a MonitorSettings,
    /// The trace exporter trusts the same certificates as webhooks.
    pub webhooks: &'a webhook::Settings,
}

/// How one node does now. It has no points while a shard does not answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatsReport {
    pub recent: Option<Sample>,
    pub since_start: Option<Sample>,
    pub problems: Vec<HealthProblem>,
}

/// See the module.
pub struct Monitor {
    pub timelines: TimelineReader,
    pub tracer: Tracer,
    history: HistoryFile,
    clock: Clock,
    node_id: u64,
    data_dir: PathBuf,
    reserve_bytes: u64,
    data_bytes: Mutex<Option<u64>>,
    /// What was counted up to each of the last points, oldest first; never empty.
    totals: Mutex<VecDeque<Sample>>,
    /// One question at a time goes through the history or the trail, so questions take one processor at most.
    query_permit: Arc<Semaphore>,
}

impl Monitor {
    /// `clock` is that of the shards.
    ///
    /// # Errors
    /// Spans cannot be exported, with the remedy.
    pub fn new(
        config: &MonitorConfig<'_>,
        inboxes: Vec<Arc<Inbox>>,
        clock: Clock,
        hub: Arc<Hub>,
    ) -> Result<Self, String> {
        let node_id = config.node_id;
        Ok(Self {
            timelines: TimelineReader { node_id, inboxes, clock, hub },
            tracer: Tracer::new(config.settings, config.webhooks)?,
            history: HistoryFile::new(config.data_dir, config.settings.history_interval),
            clock,
            node_id,
            data_dir: config.data_dir.to_path_buf(),
            reserve_bytes: config.reserve_bytes,
            data_bytes: Mutex::default(),
            totals: Mutex::new([Sample::at_start()].into()),
            query_permit: Arc::new(Semaphore::new(1)),
        })
    }

    /// What it measures itself.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let reserve = Metric::gauge("wukongim_storage_reserve_bytes", "With less free space messages are refused.");
        let data = Metric::gauge("wukongim_data_bytes", "Space that the data directory takes on its disk.");
        let mut metrics = vec![reserve.with_value("", self.reserve_bytes as f64)];
        metrics.extend(lock(&self.data_bytes).map(|bytes| data.with_value("", bytes as f64)));
        metrics.extend(self.tracer.metrics());
        metrics
    }

    fn sample_totals(&self, node_metrics: &NodeMetrics) -> Option<Sample> {
        Sample::from_metrics(node_metrics, self.clock.now().mono.0 / 1_000_000)
    }

    /// `trouble`: why the node does not serve.
    #[must_use]
    pub fn report(&self, node_metrics: &NodeMetrics, not_ready_reason: Option<&str>) -> StatsReport {
        let since_start = self.sample_totals(node_metrics);
        let recent =
            since_start.as_ref().zip(lock(&self.totals).front()).map(|(current, oldest)| current.since(oldest));
        let problems = health::detect_problems(self.node_id, node_metrics, recent.as_ref(), not_ready_reason);
        StatsReport { recent, since_start, problems }
    }

    /// Remembers a reading, and returns what happened since the one before.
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

    /// Writes a point at the end of each interval, for ever. Intervals go by the calendar, so that those of all nodes match.
    pub async fn record_history<F: Future<Output = NodeMetrics>>(self: Arc<Self>, measure: impl Fn() -> F) {
        let (interval, mut failed) = (self.history.interval(), false);
        loop {
            let dir = self.data_dir.clone();
            let bytes = spawn_blocking(move || disk_usage(&dir, limits::DISK_USAGE_DEPTH_MAX)).await;
            *lock(&self.data_bytes) = bytes.ok().flatten();

            let start = unix_time().as_secs() / interval * interval;
            tokio::time::sleep(Duration::from_secs(start + interval).saturating_sub(unix_time())).await;
            if unix_time().as_secs() < start + interval {
                // The clock was put back meanwhile.
                continue;
            }
            let Some(sample) = self.sample_totals(&measure().await).and_then(|current| self.record_totals(current))
            else {
                continue;
            };
            let monitor = self.clone();
            let Ok(written) = spawn_blocking(move || monitor.history.write(start, sample)).await else { return };
            if let (false, Err(e)) = (std::mem::replace(&mut failed, written.is_err()), written) {
                tracing::warn!(
                    "charts will have a gap, since the file `history` in the data directory cannot be written: {e}"
                );
            }
        }
    }

    /// The last so many seconds in about so many steps, as far as the history reaches and is that fine.
    #[must_use]
    pub fn history_range(&self, seconds: u64, steps: u64) -> TimeRange {
        self.history.range(unix_time().as_secs(), seconds, steps)
    }

    /// A point for each step of the range in which something was measured.
    ///
    /// # Errors
    /// The file cannot be read, or too many ask.
    pub async fn read_history(self: &Arc<Self>, range: TimeRange) -> Result<Vec<Option<Sample>>, String> {
        let samples = self.run_query(move |monitor| monitor.history.read(range)).await?;
        samples.map_err(|e| format!("the file `history` in the data directory cannot be read: {e}"))
    }

    /// The steps of this node that are wanted.
    ///
    /// # Errors
    /// There is no trail, a shard does not answer, or too many ask.
    pub async fn query_timeline(self: &Arc<Self>, query: TimelineQuery) -> Result<TimelineResult, String> {
        let mut snapshots = Vec::new();
        for shard in 0..self.timelines.inboxes.len() {
            snapshots.push(self.timelines.request_snapshot(shard, 0).await?);
        }
        self.run_query(move |monitor| monitor.timelines.find(&snapshots, &query)).await
    }

    async fn run_query<T: Send + 'static>(
        self: &Arc<Self>,
        query: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, String> {
        let permit = tokio::time::timeout(limits::QUERY_TIMEOUT, self.query_permit.clone().acquire_owned()).await;
        let (permit, monitor) = (permit.map_err(|_| "too many ask at once; try again")?, self.clone());
        let task = spawn_blocking(move || {
            // Held here, since the work goes on when its caller has gone.
            let _permit = permit;
            query(&monitor)
        });
        task.await.map_err(|_| "the node is stopping".to_owned())
    }
}

/// Since 1970.
#[must_use]
pub fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// As `du` counts it. Files come and go meanwhile.
fn disk_usage(dir: &Path, depth: u8) -> Option<u64> {
    let entry_size = |entry: std::fs::DirEntry| match entry.metadata().ok()? {
        metadata if metadata.is_dir() => disk_usage(&entry.path(), depth.checked_sub(1)?),
        metadata => Some(metadata.blocks() * 512),
    };
    Some(std::fs::read_dir(dir).ok()?.flatten().filter_map(entry_size).sum())
}
