//! A stretch of time at one node. It holds counts and histograms, from which rates and percentiles are made last: an average of
//! percentiles over times or nodes would be a figure that nobody measured.

use crate::metrics::reason_name;
use crate::metrics::{Figures, Process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use wukong_api::meters::{BOUNDS_US, Histogram};

/// See the module. It is stored: raise `FORMAT` in `history.rs` with any change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// How long it lasted.
    pub ms: u64,
    sends: u64,
    stored: u64,
    recvs: u64,
    refused: u64,
    cpu_ms: Option<u64>,
    /// Refusals by reason code.
    pub(super) reasons: BTreeMap<u8, u64>,
    pub(super) sendack: Histogram,
    recv: Histogram,
    gauges: Gauges,
}

/// As they stood at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Gauges {
    connections: Option<u64>,
    users_online: Option<u64>,
    hooks_waiting: Option<u64>,
    disk_used: Option<u64>,
    disk_free: Option<u64>,
    memory: Option<u64>,
}

impl Point {
    /// What is counted before there are shards.
    pub(super) fn at_start() -> Self {
        Self { cpu_ms: Process::now().cpu.map(|used| used.as_millis() as u64), ..Self::default() }
    }

    /// From the start of the node until now, `ms` later. `None`: not all shards answered.
    pub(super) fn of(figures: &Figures, ms: u64) -> Option<Self> {
        let meters = figures.meters.clone()?;
        Some(Self {
            ms,
            sends: figures.count("wukongim_sends_total")?,
            stored: figures.count("wukongim_appended_entries_total")?,
            recvs: figures.count("wukongim_recvs_total")?,
            refused: meters.sends_refused.values().sum(),
            cpu_ms: figures.sum("process_cpu_seconds_total").map(|seconds| (seconds * 1e3).round() as u64),
            reasons: meters.sends_refused,
            sendack: meters.sendack,
            recv: meters.recv,
            gauges: Gauges {
                connections: figures.count("wukongim_connections"),
                users_online: figures.count("wukongim_users_online"),
                hooks_waiting: figures.count("wukongim_feed_waiting"),
                disk_used: figures.count("wukongim_data_bytes"),
                disk_free: figures.count("wukongim_storage_free_bytes"),
                memory: figures.count("process_resident_memory_bytes"),
            },
        })
    }

    /// The part of it that lies behind `earlier`, which began with it.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let before = |code| earlier.reasons.get(code).copied().unwrap_or(0);
        let reasons = self.reasons.iter().map(|(code, count)| (*code, count.saturating_sub(before(code))));
        Self {
            ms: self.ms.saturating_sub(earlier.ms),
            sends: self.sends.saturating_sub(earlier.sends),
            stored: self.stored.saturating_sub(earlier.stored),
            recvs: self.recvs.saturating_sub(earlier.recvs),
            refused: self.refused.saturating_sub(earlier.refused),
            cpu_ms: self.cpu_ms.zip(earlier.cpu_ms).map(|(now, before)| now.saturating_sub(before)),
            reasons: reasons.filter(|(_, count)| *count > 0).collect(),
            sendack: self.sendack.since(&earlier.sendack),
            recv: self.recv.since(&earlier.recv),
            gauges: self.gauges,
        }
    }

    /// It goes on with a later one.
    pub(super) fn extend(&mut self, later: &Self) {
        self.ms += later.ms;
        self.sends += later.sends;
        self.stored += later.stored;
        self.recvs += later.recvs;
        self.refused += later.refused;
        self.cpu_ms = self.cpu_ms.zip(later.cpu_ms).map(|(own, more)| own + more);
        later.reasons.iter().for_each(|(code, count)| *self.reasons.entry(*code).or_default() += count);
        self.sendack.add(&later.sendack);
        self.recv.add(&later.recv);
        self.gauges = later.gauges;
    }
}

/// In milliseconds, interpolated within its bucket as Prometheus does. `None`: nothing was counted.
pub(super) fn quantile(histogram: &Histogram, part: f64) -> Option<f64> {
    let mut rank = part * histogram.buckets.iter().sum::<u64>() as f64;
    let mut lower = 0.0;
    for (at, count) in histogram.buckets.iter().map(|count| *count as f64).enumerate() {
        let upper = BOUNDS_US.get(at).map_or(lower, |us| *us as f64 / 1e3);
        if count > 0.0 && rank <= count {
            return Some(lower + (upper - lower) * rank / count);
        }
        (rank, lower) = (rank - count, upper);
    }
    None
}

/// The figures of some nodes together, from one point of each. What was not measured is null.
#[must_use]
pub fn summary(nodes: &[&Point]) -> BTreeMap<&'static str, Value> {
    let rounded = |value: Option<f64>| json!(value.map(|value| (value * 1e3).round() / 1e3));
    let rate = |count: fn(&Point) -> Option<u64>| -> Option<f64> {
        nodes.iter().map(|point| Some(count(point).filter(|_| point.ms > 0)? as f64 * 1e3 / point.ms as f64)).sum()
    };
    let sum = |gauge: fn(&Gauges) -> Option<u64>| json!(nodes.iter().map(|p| gauge(&p.gauges)).sum::<Option<u64>>());
    let mut all = Point::default();
    nodes.iter().for_each(|point| all.extend(point));
    let figures = [
        ("sends_per_second", rounded(rate(|point| Some(point.sends)))),
        ("stored_per_second", rounded(rate(|point| Some(point.stored)))),
        ("recvs_per_second", rounded(rate(|point| Some(point.recvs)))),
        ("refused_per_second", rounded(rate(|point| Some(point.refused)))),
        ("cpu_percent", rounded(rate(|point| point.cpu_ms).map(|ms| ms / 10.0))),
        ("sendack_p50_ms", rounded(quantile(&all.sendack, 0.5))),
        ("sendack_p99_ms", rounded(quantile(&all.sendack, 0.99))),
        ("recv_p50_ms", rounded(quantile(&all.recv, 0.5))),
        ("recv_p99_ms", rounded(quantile(&all.recv, 0.99))),
        ("connections", sum(|gauges| gauges.connections)),
        ("users_online", sum(|gauges| gauges.users_online)),
        ("hooks_waiting", sum(|gauges| gauges.hooks_waiting)),
        ("memory_bytes", sum(|gauges| gauges.memory)),
        ("disk_used_bytes", sum(|gauges| gauges.disk_used)),
        ("disk_free_bytes", json!(nodes.iter().filter_map(|point| point.gauges.disk_free).min())),
        ("nodes", json!(nodes.len())),
    ];
    figures.into_iter().map(|(name, value)| (name, if nodes.is_empty() { Value::Null } else { value })).collect()
}

/// Reason codes with their counts, the most frequent first.
pub(super) fn by_frequency(reasons: BTreeMap<u8, u64>) -> Vec<(u8, u64)> {
    let mut reasons = Vec::from_iter(reasons);
    reasons.sort_by_key(|(_, count)| Reverse(*count));
    reasons
}

/// The refusals of all these points, as routes show them.
pub fn refusals<'a>(points: impl IntoIterator<Item = &'a Point>) -> Value {
    let mut all = Point::default();
    points.into_iter().for_each(|point| all.extend(point));
    let row = |(code, count)| json!({"code": code, "reason": reason_name(code), "count": count});
    by_frequency(all.reasons).into_iter().map(row).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// So many SENDs, which all took the same time.
    pub fn point(ms: u64, sends: u64, us: u32) -> Point {
        let mut point = Point { ms, sends, ..Point::default() };
        (0..sends).for_each(|_| point.sendack.record(us));
        point
    }

    /// More of everything than a node can count in an interval.
    pub fn huge() -> Point {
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
        let reasons = (0..=u8::MAX).map(|code| (code, n)).collect();
        Point {
            ms: n,
            sends: n,
            stored: n,
            recvs: n,
            refused: n,
            cpu_ms: Some(n),
            reasons,
            sendack: histogram.clone(),
            recv: histogram,
            gauges,
        }
    }

    #[test]
    fn rates_of_nodes_add_up_and_percentiles_are_of_all_their_messages() {
        let all = summary(&[&point(10_000, 980, 900), &point(2_000, 20, 400_000)]);
        assert_eq!(all["sends_per_second"], 108.0);
        assert_eq!((&all["sendack_p50_ms"], &all["sendack_p99_ms"]), (&json!(0.755), &json!(375.0)));
        assert!(all["recv_p50_ms"].is_null() && all["connections"].is_null());
        assert!(summary(&[]).values().all(Value::is_null));
        assert_eq!(quantile(&point(1, 1, u32::MAX).sendack, 0.5), Some(10_000.0));
    }
}
