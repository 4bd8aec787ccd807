//! The Prometheus metrics of a node (docs/reference/metrics.md).
//!
//! The components keep their own counters. Each scrape copies them into [`Metric`]s, which are the collectors of a
//! `prometheus-client` registry.

mod process;
mod shards;
mod upstream;

pub use process::ProcessStats;
pub use process::process_metrics;
pub use shards::{ShardTotals, shard_metrics};
pub use upstream::upstream_metrics;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;
use wukong_api::counters::MetricValue;
use wukong_proto::ReasonCode;

/// The value of one series.
#[derive(Clone, Debug)]
pub enum Value {
    /// An integer counter or gauge.
    Integer(u64),
    /// A counter or gauge that can have a fraction or a sign.
    Float(f64),
    /// A histogram.
    Histogram {
        /// The inclusive upper bound and the count of each bucket, not cumulative. The last bound is infinite.
        buckets: Vec<(f64, u64)>,
        /// The sum of all observations.
        sum: f64,
    },
}

impl Value {
    /// Creates a histogram. `counts` has one element per bound, and one more for the values above the highest bound.
    pub fn histogram(bounds: impl IntoIterator<Item = f64>, counts: &[u64], sum: f64) -> Self {
        Self::Histogram { buckets: bounds.into_iter().chain([f64::INFINITY]).zip(counts.to_vec()).collect(), sum }
    }
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

/// A metric family: a name, a HELP text, a type, and one value per label set.
#[derive(Clone, Debug)]
pub struct Metric {
    /// The name, without the suffix `_total` that the encoder appends to a counter.
    name: String,
    help: &'static str,
    kind: MetricType,
    series: Vec<(Vec<(&'static str, String)>, Value)>,
}

impl Metric {
    /// Creates a counter without series. The exported name is `<name>_total`.
    pub fn counter(name: impl Into<String>, help: &'static str) -> Self {
        Self { name: name.into(), help, kind: MetricType::Counter, series: Vec::new() }
    }

    /// Creates a gauge without series.
    pub fn gauge(name: impl Into<String>, help: &'static str) -> Self {
        Self { kind: MetricType::Gauge, ..Self::counter(name, help) }
    }

    /// Creates a histogram without series.
    pub fn histogram(name: impl Into<String>, help: &'static str) -> Self {
        Self { kind: MetricType::Histogram, ..Self::counter(name, help) }
    }

    /// Adds the series that has no labels.
    #[must_use]
    pub fn with_value(self, value: impl Into<Value>) -> Self {
        self.with_series([], [([], value)])
    }

    /// Adds one series for each row. A row holds a value for each of `labels`, and the value of the series.
    #[must_use]
    pub fn with_series<const N: usize>(
        mut self,
        labels: [&'static str; N],
        rows: impl IntoIterator<Item = ([String; N], impl Into<Value>)>,
    ) -> Self {
        let series = rows.into_iter().map(|(texts, value)| (labels.into_iter().zip(texts).collect(), value.into()));
        self.series.extend(series);
        self
    }
}

impl From<MetricValue> for Metric {
    /// Converts a node-wide counter.
    fn from(MetricValue { name, help, value }: MetricValue) -> Self {
        Self::counter(format!("wukongim_{name}"), help).with_value(value)
    }
}

impl Collector for Metric {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(&self.name, self.help, None, self.kind)?;
        self.series.iter().try_for_each(|(labels, value)| {
            let mut series = family.encode_family(labels)?;
            match (value, self.kind) {
                (Value::Integer(n), MetricType::Counter) => series.encode_counter::<NoLabelSet, _, u64>(n, None),
                (Value::Float(x), MetricType::Counter) => series.encode_counter::<NoLabelSet, _, u64>(x, None),
                (Value::Integer(n), _) => series.encode_gauge(n),
                (Value::Float(x), _) => series.encode_gauge(x),
                (Value::Histogram { buckets, sum }, _) => {
                    series.encode_histogram::<NoLabelSet>(*sum, buckets.iter().map(|(_, n)| n).sum(), buckets, None)
                }
            }
        })
    }
}

/// Encodes `metrics` in the Prometheus text format. Some scrapers and `promtool` cannot read OpenMetrics.
pub fn encode(metrics: Vec<Metric>) -> String {
    let mut registry = Registry::default();
    let mut page = String::new();
    metrics.into_iter().for_each(|metric| registry.register_collector(Box::new(metric)));
    // Writing to a `String` cannot fail.
    let _ = prometheus_text::encode(&mut page, &registry);
    page
}

/// Returns the name that the protocol specification gives to a reason code. A custom code from a backend has no name
/// and is returned as a number.
#[must_use]
pub fn reason_name(code: u8) -> String {
    ReasonCode(code).name().map_or_else(|| code.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_net::inbox::ShardMetrics;

    #[test]
    fn shards_are_labels_of_one_metric() {
        let mut shards = [0, 1, 2].map(|shard| (shard, ShardMetrics::default()));
        for (shard, value) in [(1, 5), (2, 7)] {
            shards[shard].1.state_machine.counters.push(MetricValue { name: "sends", help: "Sends.", value });
        }
        assert!(encode(shard_metrics(&shards)).contains(
            "# HELP wukongim_sends_total Sends.\n# TYPE wukongim_sends_total counter\n\
             wukongim_sends_total{shard=\"1\"} 5\nwukongim_sends_total{shard=\"2\"} 7\n"
        ));
    }

    #[test]
    fn histograms_are_cumulative_and_end_with_infinity() {
        let histogram =
            Metric::histogram("sync", "Syncs.").with_value(Value::histogram([0.001, 0.01], &[2, 3, 1], 0.5));
        assert!(encode(vec![histogram]).ends_with(
            "sync_bucket{le=\"0.001\"} 2\nsync_bucket{le=\"0.01\"} 5\nsync_bucket{le=\"+Inf\"} 6\n\
             sync_sum 0.5\nsync_count 6\n"
        ));
    }
}
