//! What operators see of a node beyond its counters (docs/monitoring.md): rates and latencies now and through the last day, its health,
//! the trail of a message, and traces. Nothing here runs on a shard's thread.

mod health;
mod history;
pub mod limits;
mod otlp;
mod point;
mod traces;
mod trail;

pub use health::{Code, Health, Problem};
pub use history::Range;
pub use point::{Point, refusals, summary};
pub use traces::{Followed, Tracer, trace_id};
pub use trail::{Found, Row, Trails, Wanted};

use crate::metrics::{Figures, Metric};
use history::History;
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
pub struct Settings {
    /// Of all shards together.
    pub trail_bytes: usize,
    /// Seconds between two points of the history.
    pub interval: NonZeroU64,
    pub followed: Followed,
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
    pub settings: &'a Settings,
    /// The trace exporter trusts the same certificates as webhooks.
    pub webhooks: &'a webhook::Settings,
}

/// How one node does now. It has no points while a shard does not answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub lately: Option<Point>,
    pub since_start: Option<Point>,
    pub problems: Vec<Problem>,
}

/// See the module.
pub struct Monitor {
    pub trails: Trails,
    pub tracer: Tracer,
    history: History,
    clock: Clock,
    node_id: u64,
    data_dir: PathBuf,
    reserve_bytes: u64,
    data_bytes: Mutex<Option<u64>>,
    /// What was counted up to each of the last points, oldest first; never empty.
    readings: Mutex<VecDeque<Point>>,
    /// One question at a time goes through the history or the trail, so questions take one processor at most.
    turn: Arc<Semaphore>,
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
            trails: Trails { node_id, inboxes, clock, hub },
            tracer: Tracer::new(config.settings, config.webhooks)?,
            history: History::new(config.data_dir, config.settings.interval),
            clock,
            node_id,
            data_dir: config.data_dir.to_path_buf(),
            reserve_bytes: config.reserve_bytes,
            data_bytes: Mutex::default(),
            readings: Mutex::new([Point::at_start()].into()),
            turn: Arc::new(Semaphore::new(1)),
        })
    }

    /// What it measures itself.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let reserve = Metric::gauge("wukongim_storage_reserve_bytes", "With less free space messages are refused.");
        let data = Metric::gauge("wukongim_data_bytes", "Space that the data directory takes on its disk.");
        let mut metrics = vec![reserve.with("", self.reserve_bytes as f64)];
        metrics.extend(lock(&self.data_bytes).map(|bytes| data.with("", bytes as f64)));
        metrics.extend(self.tracer.metrics());
        metrics
    }

    fn reading(&self, figures: &Figures) -> Option<Point> {
        Point::of(figures, self.clock.now().mono.0 / 1_000_000)
    }

    /// `trouble`: why the node does not serve.
    #[must_use]
    pub fn report(&self, figures: &Figures, trouble: Option<&str>) -> Report {
        let since_start = self.reading(figures);
        let lately = since_start.as_ref().zip(lock(&self.readings).front()).map(|(now, before)| now.since(before));
        let problems = health::problems(self.node_id, figures, lately.as_ref(), trouble);
        Report { lately, since_start, problems }
    }

    /// Remembers a reading, and returns what happened since the one before.
    fn advance(&self, now: Point) -> Option<Point> {
        let mut readings = lock(&self.readings);
        let point = now.since(readings.back()?);
        let old = |reading: &Point| Duration::from_millis(now.ms.saturating_sub(reading.ms)) >= limits::WINDOW;
        while readings.get(1).is_some_and(old) {
            readings.pop_front();
        }
        readings.push_back(now);
        Some(point)
    }

    /// Writes a point at the end of each interval, for ever. Intervals go by the calendar, so that those of all nodes match.
    pub async fn keep_history<F: Future<Output = Figures>>(self: Arc<Self>, measure: impl Fn() -> F) {
        let (interval, mut failed) = (self.history.interval(), false);
        loop {
            let folder = self.data_dir.clone();
            let bytes = spawn_blocking(move || space_taken(&folder, limits::FOLDER_DEPTH)).await;
            *lock(&self.data_bytes) = bytes.ok().flatten();

            let start = unix_time().as_secs() / interval * interval;
            tokio::time::sleep(Duration::from_secs(start + interval).saturating_sub(unix_time())).await;
            if unix_time().as_secs() < start + interval {
                // The clock was put back meanwhile.
                continue;
            }
            let Some(point) = self.reading(&measure().await).and_then(|now| self.advance(now)) else { continue };
            let monitor = self.clone();
            let Ok(written) = spawn_blocking(move || monitor.history.write(start, point)).await else { return };
            if let (false, Err(e)) = (std::mem::replace(&mut failed, written.is_err()), written) {
                tracing::warn!(
                    "charts will have a gap, since the file `history` in the data directory cannot be written: {e}"
                );
            }
        }
    }

    /// The last so many seconds in about so many steps, as far as the history reaches and is that fine.
    #[must_use]
    pub fn range(&self, seconds: u64, steps: u64) -> Range {
        self.history.range(unix_time().as_secs(), seconds, steps)
    }

    /// A point for each step of the range in which something was measured.
    ///
    /// # Errors
    /// The file cannot be read, or too many ask.
    pub async fn history(self: &Arc<Self>, range: Range) -> Result<Vec<Option<Point>>, String> {
        let points = self.in_turn(move |monitor| monitor.history.read(range)).await?;
        points.map_err(|e| format!("the file `history` in the data directory cannot be read: {e}"))
    }

    /// The steps of this node that are wanted.
    ///
    /// # Errors
    /// There is no trail, a shard does not answer, or too many ask.
    pub async fn find(self: &Arc<Self>, wanted: Wanted) -> Result<Found, String> {
        let mut excerpts = Vec::new();
        for shard in 0..self.trails.inboxes.len() {
            excerpts.push(self.trails.excerpt(shard, 0).await?);
        }
        self.in_turn(move |monitor| monitor.trails.find(&excerpts, &wanted)).await
    }

    async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, String> {
        let turn = tokio::time::timeout(limits::READ_WAIT, self.turn.clone().acquire_owned()).await;
        let (turn, monitor) = (turn.map_err(|_| "too many ask at once; try again")?, self.clone());
        let working = spawn_blocking(move || {
            // Held here, since the work goes on when its caller has gone.
            let _turn = turn;
            work(&monitor)
        });
        working.await.map_err(|_| "the node is stopping".to_owned())
    }
}

/// Since 1970.
#[must_use]
pub fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// As `du` counts it. Files come and go meanwhile.
fn space_taken(folder: &Path, depth: u8) -> Option<u64> {
    let of = |entry: std::fs::DirEntry| match entry.metadata().ok()? {
        inner if inner.is_dir() => space_taken(&entry.path(), depth.checked_sub(1)?),
        file => Some(file.blocks() * 512),
    };
    Some(std::fs::read_dir(folder).ok()?.flatten().filter_map(of).sum())
}
