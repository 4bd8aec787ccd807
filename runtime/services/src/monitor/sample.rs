//! Samples of a node's activity during a time interval.
//!
//! A sample holds counts and histograms. A sample that covers the whole time since startup is called the *totals*.
//! Rates and percentiles are calculated only after samples are merged, because an average of percentiles across
//! intervals or nodes is meaningless.

use super::NodeMetrics;
use crate::metrics::{ProcessStats, reason_name};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use wukong_api::histograms::{BOUNDS_US, Histogram};
use wukong_types::stats::{RefusalCount, StatsSummary};

/// The counters and histograms of one node during a time interval, and its gauges at the end of the interval.
///
/// Samples are stored on disk. Increase `FORMAT` in `history.rs` whenever this type changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// The length of the interval in milliseconds.
    pub duration_ms: u64,
    sends: u64,
    /// The number of messages that channel leaders appended to their logs.
    stored: u64,
    recvs: u64,
    /// The number of rejected messages.
    refused: u64,
    cpu_ms: Option<u64>,
    /// The number of rejected messages, by reason code.
    pub(super) refusal_reasons: BTreeMap<u8, u64>,
    /// The latency from a SEND to its SENDACK.
    pub(super) sendack: Histogram,
    /// The latency from a SEND or API call to each RECV that delivers the message.
    recv: Histogram,
    gauges: Gauges,
}

/// The gauge values at the end of a sample's interval. A field is `None` if it was not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Gauges {
    connections: Option<u64>,
    users_online: Option<u64>,
    /// The number of events that are pending for hook receivers, such as webhooks.
    hooks_waiting: Option<u64>,
    disk_used: Option<u64>,
    disk_free: Option<u64>,
    memory: Option<u64>,
}

impl Sample {
    /// Returns the initial totals, for the time before the shards start. All counts are zero, except for the CPU time
    /// that the process has already used.
    pub(super) fn at_start() -> Self {
        Self { cpu_ms: ProcessStats::read().cpu_time.map(|cpu_time| cpu_time.as_millis() as u64), ..Self::default() }
    }

    /// Returns the totals of a node that started `uptime_ms` milliseconds ago. `disk_used` and `disk_free` are in
    /// bytes. Returns `None` if a shard did not respond.
    pub(super) fn from_metrics(
        NodeMetrics { shards, hooks_waiting, .. }: &NodeMetrics,
        uptime_ms: u64,
        disk_used: Option<u64>,
        disk_free: Option<u64>,
    ) -> Option<Self> {
        let histograms = shards.histograms.clone();
        let process = ProcessStats::read();
        shards.is_complete.then(|| Self {
            duration_ms: uptime_ms,
            sends: shards.core.sends,
            stored: shards.core.appended_entries,
            recvs: shards.core.recvs,
            refused: histograms.sends_refused.values().sum(),
            cpu_ms: process.cpu_time.map(|cpu_time| cpu_time.as_millis() as u64),
            refusal_reasons: histograms.sends_refused,
            sendack: histograms.sendack,
            recv: histograms.recv,
            gauges: Gauges {
                connections: Some(shards.core.connections),
                users_online: Some(shards.core.users_online),
                hooks_waiting: *hooks_waiting,
                disk_used,
                disk_free,
                memory: process.resident_bytes,
            },
        })
    }

    /// Returns the activity between the totals `earlier` and these totals. Both must come from the same process.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let earlier_count = |code| earlier.refusal_reasons.get(code).copied().unwrap_or(0);
        let reasons =
            self.refusal_reasons.iter().map(|(code, count)| (*code, count.saturating_sub(earlier_count(code))));
        Self {
            duration_ms: self.duration_ms.saturating_sub(earlier.duration_ms),
            sends: self.sends.saturating_sub(earlier.sends),
            stored: self.stored.saturating_sub(earlier.stored),
            recvs: self.recvs.saturating_sub(earlier.recvs),
            refused: self.refused.saturating_sub(earlier.refused),
            cpu_ms: self.cpu_ms.zip(earlier.cpu_ms).map(|(now, before)| now.saturating_sub(before)),
            refusal_reasons: reasons.filter(|(_, count)| *count > 0).collect(),
            sendack: self.sendack.since(&earlier.sendack),
            recv: self.recv.since(&earlier.recv),
            gauges: self.gauges,
        }
    }

    /// Merges a later sample into this one. Durations, counts and histograms are added. The gauges are replaced by
    /// those of `later`.
    pub(super) fn extend(&mut self, later: &Self) {
        self.duration_ms += later.duration_ms;
        self.sends += later.sends;
        self.stored += later.stored;
        self.recvs += later.recvs;
        self.refused += later.refused;
        self.cpu_ms = self.cpu_ms.zip(later.cpu_ms).map(|(first, second)| first + second);
        later.refusal_reasons.iter().for_each(|(code, count)| *self.refusal_reasons.entry(*code).or_default() += count);
        self.sendack.add(&later.sendack);
        self.recv.add(&later.recv);
        self.gauges = later.gauges;
    }
}

/// Returns a quantile in milliseconds, interpolated linearly within its bucket as Prometheus does. Returns `None` if
/// the histogram is empty.
pub(super) fn quantile(histogram: &Histogram, fraction: f64) -> Option<f64> {
    let mut rank = fraction * histogram.buckets.iter().sum::<u64>() as f64;
    let mut lower = 0.0;
    for (index, count) in histogram.buckets.iter().map(|count| *count as f64).enumerate() {
        // The last bucket has no upper bound, so its lower bound is reported.
        let upper = BOUNDS_US.get(index).map_or(lower, |us| *us as f64 / 1e3);
        if count > 0.0 && rank <= count {
            return Some(lower + (upper - lower) * rank / count);
        }
        rank -= count;
        lower = upper;
    }
    None
}

/// Combines one sample per node. All values are `None` if `node_samples` is empty.
pub(super) fn summarize(node_samples: &[&Sample]) -> StatsSummary {
    if node_samples.is_empty() {
        return StatsSummary::default();
    }
    let rounded = |value: Option<f64>| value.map(|value| (value * 1e3).round() / 1e3);
    let rate = |count: fn(&Sample) -> Option<u64>| -> Option<f64> {
        node_samples
            .iter()
            .map(|sample| {
                Some(count(sample).filter(|_| sample.duration_ms > 0)? as f64 * 1e3 / sample.duration_ms as f64)
            })
            .sum()
    };
    let sum = |gauge: fn(&Gauges) -> Option<u64>| node_samples.iter().map(|sample| gauge(&sample.gauges)).sum();
    let mut total = Sample::default();
    node_samples.iter().for_each(|sample| total.extend(sample));
    StatsSummary {
        sends_per_second: rounded(rate(|sample| Some(sample.sends))),
        stored_per_second: rounded(rate(|sample| Some(sample.stored))),
        recvs_per_second: rounded(rate(|sample| Some(sample.recvs))),
        refused_per_second: rounded(rate(|sample| Some(sample.refused))),
        // 1,000 ms of CPU time per second is 100%.
        cpu_percent: rounded(rate(|sample| sample.cpu_ms).map(|ms| ms / 10.0)),
        sendack_p50_ms: rounded(quantile(&total.sendack, 0.5)),
        sendack_p99_ms: rounded(quantile(&total.sendack, 0.99)),
        recv_p50_ms: rounded(quantile(&total.recv, 0.5)),
        recv_p99_ms: rounded(quantile(&total.recv, 0.99)),
        connections: sum(|gauges| gauges.connections),
        users_online: sum(|gauges| gauges.users_online),
        hooks_waiting: sum(|gauges| gauges.hooks_waiting),
        memory_bytes: sum(|gauges| gauges.memory),
        disk_used_bytes: sum(|gauges| gauges.disk_used),
        disk_free_bytes: node_samples.iter().filter_map(|sample| sample.gauges.disk_free).min(),
        nodes: Some(node_samples.len() as u64),
    }
}

/// Returns `(reason code, count)` pairs, the most frequent first.
pub(super) fn sort_by_frequency(reasons: BTreeMap<u8, u64>) -> Vec<(u8, u64)> {
    let mut reasons = Vec::from_iter(reasons);
    reasons.sort_by_key(|(_, count)| Reverse(*count));
    reasons
}

/// Returns the rejection counts of all `samples`, the most frequent first.
pub(super) fn summarize_refusals<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Vec<RefusalCount> {
    let mut total = Sample::default();
    samples.into_iter().for_each(|sample| total.extend(sample));
    let row = |(code, count)| RefusalCount { code, reason: reason_name(code), count };
    sort_by_frequency(total.refusal_reasons).into_iter().map(row).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a sample with `sends` SENDs that each took `us` microseconds.
    pub fn sample(duration_ms: u64, sends: u64, us: u32) -> Sample {
        let mut sample = Sample { duration_ms, sends, ..Sample::default() };
        (0..sends).for_each(|_| sample.sendack.record(us));
        sample
    }

    /// Returns a sample whose values are all larger than any value that a real node can reach in one interval.
    pub fn huge_sample() -> Sample {
        let (n, bytes) = (u64::from(u32::MAX), Some(1 << 48));
        let histogram = Histogram { buckets: [n; BOUNDS_US.len() + 1], sum_us: u64::MAX };
        let gauges = Gauges {
            connections: Some(n),
            users_online: Some(n),
            hooks_waiting: Some(n),
            disk_used: bytes,
            disk_free: bytes,
            memory: bytes,
        };
        let refusal_reasons = (0..=u8::MAX).map(|code| (code, n)).collect();
        Sample {
            duration_ms: n,
            sends: n,
            stored: n,
            recvs: n,
            refused: n,
            cpu_ms: Some(n),
            refusal_reasons,
            sendack: histogram.clone(),
            recv: histogram,
            gauges,
        }
    }

    #[test]
    fn summary_adds_rates_and_merges_histograms_across_nodes() {
        let summary = summarize(&[&sample(10_000, 980, 900), &sample(2_000, 20, 400_000)]);
        assert_eq!(summary.sends_per_second, Some(108.0));
        assert_eq!((summary.sendack_p50_ms, summary.sendack_p99_ms), (Some(0.755), Some(375.0)));
        assert_eq!((summary.recv_p50_ms, summary.connections), (None, None));
        assert_eq!(summarize(&[]), StatsSummary::default());
        assert_eq!(quantile(&sample(1, 1, u32::MAX).sendack, 0.5), Some(10_000.0));
    }
}
