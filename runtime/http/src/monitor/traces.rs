//! Traces: the steps of chosen messages become spans. They are read from the trail afterwards, so no shard does anything for them, and
//! nodes need not tell each other: whether a message is followed, and the id of its trace, follow from its `client_msg_no`.

use super::limits::{FOLLOW_EVERY, STEPS_MAX};
use super::otlp::Collector;
use super::trail::{Remembered, Row};
use super::{Monitor, Settings};
use crate::metrics::Metric;
use opentelemetry::TraceId;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::task::spawn_blocking;
use wukong_hooks::webhook;

/// The messages that are traced.
#[derive(Clone, Debug, Default)]
pub struct Followed {
    /// Those whose `client_msg_no` begins with one of these.
    pub prefixes: Vec<String>,
    /// And one in so many; 0: no others.
    pub one_in: u32,
}

impl Followed {
    /// Nothing is.
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.prefixes.is_empty() && self.one_in == 0
    }

    fn has(&self, client_msg_no: &[u8]) -> bool {
        let sampled = || self.one_in > 0 && crc32fast::hash(client_msg_no).is_multiple_of(self.one_in);
        let named = || self.prefixes.iter().any(|prefix| client_msg_no.starts_with(prefix.as_bytes()));
        !client_msg_no.is_empty() && (named() || sampled())
    }
}

/// The first half of the SHA-256 of a `client_msg_no`.
#[must_use]
pub fn trace_id(client_msg_no: &str) -> TraceId {
    let hash = Sha256::digest(client_msg_no);
    TraceId::from_bytes(std::array::from_fn(|at| hash[at]))
}

/// Makes spans of steps.
pub struct Tracer {
    followed: Followed,
    collector: Option<Collector>,
    failing: AtomicBool,
    spans: AtomicU64,
    dropped: AtomicU64,
    gaps: AtomicU64,
}

impl Tracer {
    pub(super) fn new(settings: &Settings, webhooks: &webhook::Settings) -> Result<Self, String> {
        let collector = settings.collector.clone().map(|at| Collector::new(at, &settings.service_name, webhooks));
        let (failing, spans, dropped, gaps) = Default::default();
        Ok(Self {
            followed: settings.followed.clone(),
            collector: collector.transpose()?,
            failing,
            spans,
            dropped,
            gaps,
        })
    }

    pub(super) fn metrics(&self) -> [Metric; 3] {
        [
            ("wukongim_trace_spans", "Spans that were logged or exported.", &self.spans),
            (
                "wukongim_trace_spans_dropped",
                "Spans that were too many, or that the collector did not take.",
                &self.dropped,
            ),
            ("wukongim_trace_gaps", "Times that steps were overwritten before they were looked at.", &self.gaps),
        ]
        .map(|(name, help, count)| Metric::counter(name, help).with("", count.load(Relaxed) as f64))
    }

    /// Gives a span for each step to the collector, or else to the log. It is tried once.
    ///
    /// # Errors
    /// The collector did not take them.
    pub async fn emit(&self, rows: Vec<Row>) -> Result<(), String> {
        let count = rows.len() as u64;
        let result = match &self.collector {
            _ if rows.is_empty() => return Ok(()),
            Some(collector) => collector.export(&rows).await,
            None => spawn_blocking(move || rows.iter().for_each(log)).await.map_err(|e| e.to_string()),
        };
        let counter = if result.is_ok() { &self.spans } else { &self.dropped };
        counter.fetch_add(count, Relaxed);
        if let (false, Err(why)) = (self.failing.swap(result.is_err(), Relaxed), &result) {
            tracing::warn!("spans are dropped: {why}");
        }
        result
    }
}

/// What clients chose is quoted, so that it cannot forge a line.
fn log(row: &Row) {
    let Row { client_msg_no, message_idstr, node_id, shard, uid, at_us, after_us, .. } = row;
    let _message = tracing::info_span!("message", ?client_msg_no, id = %message_idstr).entered();
    let _step = tracing::info_span!("step", node = node_id, shard).entered();
    tracing::info!(?uid, at_us, after_us, details = %json!(row.details), "{}", row.step);
}

impl Monitor {
    /// Begins to trace the followed messages, if there are any. One task serves all shards, so there is one export at a time.
    pub async fn follow(self: Arc<Self>) {
        let mut readers: Vec<(u64, Remembered)> = self.trails.inboxes.iter().map(|_| Default::default()).collect();
        while !self.tracer.followed.is_none() {
            tokio::time::sleep(FOLLOW_EVERY).await;
            for (shard, (from, remembered)) in readers.iter_mut().enumerate() {
                let Ok(excerpt) = self.trails.excerpt(shard, *from).await else { continue };
                if std::mem::replace(from, excerpt.end) == excerpt.end {
                    continue;
                }
                self.tracer.gaps.fetch_add(excerpt.overtaken.into(), Relaxed);
                let (monitor, mut known) = (self.clone(), std::mem::take(remembered));
                let reading = spawn_blocking(move || {
                    let Self { trails, tracer, .. } = &*monitor;
                    let found = trails
                        .read(shard, &excerpt, &mut known, STEPS_MAX, |step| tracer.followed.has(step.client_msg_no.0));
                    (found, known)
                });
                let Ok((found, known)) = reading.await else { return };
                *remembered = known;
                self.tracer.dropped.fetch_add(found.left_out as u64, Relaxed);
                // A failure is counted and logged.
                let _ = self.tracer.emit(found.rows).await;
            }
        }
    }
}
