//! Message tracing: converts the processing steps of selected messages to spans.
//!
//! Each shard records these steps in its *timeline* (an in-memory log), whether or not tracing is enabled. The tracer
//! reads the steps later, so tracing adds no work per message to the shards. Nodes do not need to propagate a trace
//! context, because a message's `client_msg_no` determines both its trace ID and whether it is traced.

use super::limits::{TIMELINE_STEPS_MAX, TRACE_POLL_INTERVAL};
use super::otlp::Collector;
use super::timeline::MessageCache;
use super::{Monitor, MonitorError, MonitorSettings};
use crate::metrics::Metric;
use opentelemetry::TraceId;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::task::spawn_blocking;
use wukong_hooks::webhook;
use wukong_types::timeline::TimelineRow;

/// Selects the messages to trace, by their `client_msg_no`.
#[derive(Clone, Debug, Default)]
pub struct TraceFilter {
    /// A message is traced if its `client_msg_no` starts with one of these prefixes.
    pub prefixes: Vec<String>,
    /// Also traces one in every `sample_one_in` messages, chosen by a hash of the `client_msg_no`. 0 disables sampling.
    pub sample_one_in: u32,
}

impl TraceFilter {
    /// Returns `true` if the filter selects no messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.sample_one_in == 0
    }

    fn matches(&self, client_msg_no: &[u8]) -> bool {
        let is_sampled = || self.sample_one_in > 0 && crc32fast::hash(client_msg_no).is_multiple_of(self.sample_one_in);
        let has_prefix = || self.prefixes.iter().any(|prefix| client_msg_no.starts_with(prefix.as_bytes()));
        !client_msg_no.is_empty() && (has_prefix() || is_sampled())
    }
}

/// Returns the trace ID of a message: the first 16 bytes of the SHA-256 hash of its `client_msg_no`.
#[must_use]
pub fn trace_id(client_msg_no: &str) -> TraceId {
    let hash = Sha256::digest(client_msg_no);
    TraceId::from_bytes(std::array::from_fn(|index| hash[index]))
}

/// Converts timeline steps to spans and sends them to a collector or to the log.
pub struct Tracer {
    filter: TraceFilter,
    collector: Option<Collector>,
    /// Whether the last export failed. Only the first of consecutive failures is logged.
    failing: AtomicBool,
    spans: AtomicU64,
    dropped: AtomicU64,
    gaps: AtomicU64,
}

impl Tracer {
    pub(super) fn new(settings: &MonitorSettings, webhooks: &webhook::Settings) -> Result<Self, MonitorError> {
        let collector =
            settings.collector.clone().map(|address| Collector::new(address, &settings.service_name, webhooks));
        Ok(Self {
            filter: settings.trace_filter.clone(),
            collector: collector.transpose()?,
            failing: AtomicBool::new(false),
            spans: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            gaps: AtomicU64::new(0),
        })
    }

    pub(super) fn metrics(&self) -> [Metric; 3] {
        [
            ("wukongim_trace_spans", "Spans that were logged or exported.", &self.spans),
            (
                "wukongim_trace_spans_dropped",
                "Spans dropped because one poll of a timeline found too many steps, or the export failed.",
                &self.dropped,
            ),
            (
                "wukongim_trace_gaps",
                "Number of times that timeline steps were overwritten before the tracer read them.",
                &self.gaps,
            ),
        ]
        .map(|(name, help, count)| Metric::counter(name, help).with_value(count.load(Relaxed)))
    }

    /// Sends one span per step to the collector, or to the log if there is no collector. Does not retry.
    ///
    /// # Errors
    /// Fails if the export fails. The spans are then counted as dropped.
    pub async fn emit(&self, rows: Vec<TimelineRow>) -> Result<(), MonitorError> {
        let count = rows.len() as u64;
        let result = match &self.collector {
            _ if rows.is_empty() => return Ok(()),
            Some(collector) => collector.export(&rows).await,
            None => {
                spawn_blocking(move || rows.iter().for_each(log_span)).await.map_err(|_| MonitorError::ShuttingDown)
            }
        };
        let counter = if result.is_ok() { &self.spans } else { &self.dropped };
        counter.fetch_add(count, Relaxed);
        if let (false, Err(error)) = (self.failing.swap(result.is_err(), Relaxed), &result) {
            tracing::warn!(%error, "dropping trace spans");
        }
        result
    }
}

/// Writes a step to the log. Values that come from clients are quoted, so that they cannot forge log lines.
fn log_span(row: &TimelineRow) {
    let TimelineRow { client_msg_no, message_idstr, node_id, shard, uid, at_us, since_send_us, .. } = row;
    let _message = tracing::info_span!("message", ?client_msg_no, id = %message_idstr).entered();
    let _step = tracing::info_span!("step", node = node_id, shard).entered();
    tracing::info!(step = %row.step, ?uid, at_us, since_send_us, details = %json!(row.details), "timeline step");
}

impl Monitor {
    /// Polls the timelines and emits spans for the selected messages. Returns immediately if the trace filter is empty.
    ///
    /// One task serves all shards, so only one export runs at a time.
    pub async fn run_tracer(self: Arc<Self>) {
        // For each shard: the byte position up to which its timeline has been read, and its message cache.
        let mut cursors: Vec<(u64, MessageCache)> = self.timelines.inboxes.iter().map(|_| Default::default()).collect();
        while !self.tracer.filter.is_empty() {
            tokio::time::sleep(TRACE_POLL_INTERVAL).await;
            for (shard, (cursor, shard_cache)) in cursors.iter_mut().enumerate() {
                // If the shard does not respond, the next poll tries again from the same position.
                let Ok(snapshot) = self.timelines.request_snapshot(shard, *cursor).await else { continue };
                // Skip the shard if it has recorded no new steps.
                if std::mem::replace(cursor, snapshot.end) == snapshot.end {
                    continue;
                }
                self.tracer.gaps.fetch_add(snapshot.truncated.into(), Relaxed);
                let monitor = self.clone();
                let mut cache = std::mem::take(shard_cache);
                let task = spawn_blocking(move || {
                    let Self { timelines, tracer, .. } = &*monitor;
                    let result = timelines.read(shard, &snapshot, &mut cache, TIMELINE_STEPS_MAX, |step| {
                        tracer.filter.matches(step.client_msg_no.0)
                    });
                    (result, cache)
                });
                let Ok((result, cache)) = task.await else { return };
                *shard_cache = cache;
                self.tracer.dropped.fetch_add(result.omitted as u64, Relaxed);
                // `emit` already counts and logs failures.
                let _ = self.tracer.emit(result.rows).await;
            }
        }
    }
}
