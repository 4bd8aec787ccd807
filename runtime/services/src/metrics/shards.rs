//! Converts the metric snapshots of a node's shards.

use super::{Metric, Value, reason_name};
use std::collections::BTreeMap;
use wukong_api::clock::{ClockState, ClockStatus};
use wukong_api::counters::MetricValue;
use wukong_api::histograms::{BOUNDS_US, Histogram, Histograms};
use wukong_api::pools::{DURATION_BOUNDS_NS, HandlerMetrics};
use wukong_api::state_machine::ActivitySummary;
use wukong_net::inbox::ShardMetrics;
use wukong_net::stats::ReactorStats;
use wukong_proto::ReasonCode;

/// The metrics of a node, summed over the shards that responded.
#[derive(Debug, Default)]
pub struct ShardTotals {
    /// `true` if all shards responded. An incomplete sum of a counter would look like a counter reset.
    pub is_complete: bool,
    /// The main counters and gauges of the core.
    pub core: ActivitySummary,
    /// The counters of the event loops and their sockets.
    pub reactor: ReactorStats,
    /// The number of open client sockets.
    pub sockets: u64,
    /// The latency histograms and rejection counts.
    pub histograms: Histograms,
    /// The status of the node's clock. Its state is `Starting` if no shard responded.
    pub clock: ClockStatus,
    /// All counters and gauges, by name.
    pub by_name: BTreeMap<&'static str, u64>,
    /// The calls, errors and durations of each handler.
    handlers: Vec<HandlerMetrics>,
}

impl ShardTotals {
    /// Sums the snapshots of `shards`. `is_complete` is `true` if these are all shards of the node.
    pub fn new(shards: &[(usize, ShardMetrics)], is_complete: bool) -> Self {
        let clock = shards.first().map(|(_, shard)| shard.state_machine.clock).unwrap_or_default();
        let mut totals = Self { is_complete, clock, ..Self::default() };
        for (_, shard) in shards {
            let core = &shard.state_machine;
            totals.core.add(&core.summary);
            totals.reactor.add(&shard.reactor);
            totals.sockets += shard.gauges.sockets;
            totals.histograms.add(&core.histograms);
            for metric in counters(shard).chain(gauges(shard)) {
                *totals.by_name.entry(metric.name).or_default() += metric.value;
            }
            if totals.handlers.is_empty() {
                totals.handlers.clone_from(&core.handlers);
            } else {
                totals.handlers.iter_mut().zip(&core.handlers).for_each(|(sum, handler)| sum.add(handler));
            }
        }
        totals
    }

    /// Returns the node-wide latency histograms and the counters of rejected messages and logins.
    pub fn traffic_metrics(&self) -> [Metric; 5] {
        let Histograms { sendack, recv, sends_refused, logins_refused } = &self.histograms;
        // `unit_us` is the unit of the metric in microseconds.
        let latency = |name: &str, help, histogram: &Histogram, unit_us: f64| {
            let bounds = BOUNDS_US.map(|us| us as f64 / unit_us);
            let sum = histogram.sum_us as f64 / unit_us;
            Metric::histogram(name, help).with_value(Value::histogram(bounds, &histogram.buckets, sum))
        };
        // Prometheus does not count the first value of a series as an increase. If a series appeared only with the
        // first rejections, an alert would miss them. The series that indicate server problems must therefore exist
        // from the start, with the value 0.
        let mut sends_refused = sends_refused.clone();
        for reason in [ReasonCode::SYSTEM_ERROR, ReasonCode::RATE_LIMIT] {
            sends_refused.entry(reason.0).or_default();
        }
        [
            latency("wukongim_sendack_seconds", "Latency from a SEND to its SENDACK.", sendack, 1e6),
            latency(
                "wukongim_recv_seconds",
                "Latency from a SEND to each RECV, without retries and transit between nodes.",
                recv,
                1e6,
            ),
            latency("app_message_latency_milliseconds", "WuKongIM v2: latency from a SEND to each RECV.", recv, 1e3),
            Metric::counter("wukongim_sends_refused", "Rejected messages from clients and backends, by reason.")
                .with_series(["reason"], sends_refused.iter().map(|(code, count)| ([reason_name(*code)], *count))),
            Metric::counter("wukongim_logins_refused", "Rejected logins, by reason.")
                .with_series(["reason"], logins_refused.iter().map(|(name, count)| ([(*name).to_owned()], *count))),
        ]
    }

    /// Returns the calls, errors and durations of each handler.
    pub fn handler_metrics(&self) -> [Metric; 3] {
        let per_handler = |metric: Metric, value: fn(&HandlerMetrics) -> Value| {
            let row = |h: &HandlerMetrics| ([h.chain.to_owned(), h.handler.to_owned()], value(h));
            metric.with_series(["chain", "handler"], self.handlers.iter().map(row))
        };
        let durations = "Duration of a handler. A handler whose name ends in _wait waits for the disk, another node or \
            a hook, and each call is measured. For any other handler, a sample of the calls is measured.";
        [
            per_handler(Metric::counter("wukongim_handler_calls", "Calls of a handler."), |h| h.calls.into()),
            per_handler(
                Metric::counter("wukongim_handler_errors", "Events that a handler rejected or failed to process."),
                |h| h.errors.into(),
            ),
            per_handler(Metric::histogram("wukongim_handler_duration_seconds", durations), |h| {
                Value::histogram(DURATION_BOUNDS_NS.map(|ns| ns as f64 / 1e9), &h.buckets, h.sum_ns as f64 / 1e9)
            }),
        ]
    }

    /// Returns the clock gauges. There are none while the node is starting or if no shard has responded.
    pub fn clock_metrics(&self) -> Vec<Metric> {
        let ClockStatus { state, offset_ms, jump_ms, .. } = self.clock;
        if state == ClockState::Starting {
            return Vec::new();
        }
        let gauge = |name: &str, help| Metric::gauge(format!("wukongim_clock_{name}"), help);
        vec![
            gauge("trusted", "1 if the node trusts its clock, and 0 if deletion by age is suspended.")
                .with_value(u64::from(state == ClockState::Trusted)),
            gauge("offset_seconds", "Time by which the system clock is ahead of the other nodes; negative if behind.")
                .with_value(Value::Float(offset_ms as f64 / 1e3)),
            gauge("jump_seconds", "Size of an unconfirmed forward jump of the clock, or 0.")
                .with_value(Value::Float(jump_ms as f64 / 1e3)),
        ]
    }
}

fn counters(shard: &ShardMetrics) -> impl Iterator<Item = MetricValue> {
    shard.state_machine.counters.iter().copied().chain(shard.reactor.iter())
}

fn gauges(shard: &ShardMetrics) -> impl Iterator<Item = MetricValue> {
    shard.state_machine.gauges.iter().copied().chain(shard.gauges.iter())
}

/// Returns the metrics that have the label `shard`. Each snapshot in `shards` is paired with the index of its shard.
pub fn shard_metrics(shards: &[(usize, ShardMetrics)]) -> Vec<Metric> {
    let mut by_name = BTreeMap::new();
    let mut lengths = Vec::new();
    let mut capacities = Vec::new();
    for (index, shard) in shards {
        let mut add = |create: fn(String, &'static str) -> Metric, prefix: &str, metric: MetricValue| {
            let name = format!("wukongim_{prefix}{}", metric.name);
            let family = by_name.entry(name.clone()).or_insert_with(|| create(name, metric.help));
            family.series.push((vec![("shard", index.to_string())], metric.value.into()));
        };
        counters(shard).for_each(|metric| add(Metric::counter, "", metric));
        gauges(shard).for_each(|metric| add(Metric::gauge, "", metric));
        shard.state_machine.links.iter().for_each(|metric| add(Metric::counter, "link_", *metric));
        for queue in &shard.state_machine.queues {
            let labels = [index.to_string(), queue.pool.to_owned(), queue.queue.to_owned()];
            lengths.push((labels.clone(), queue.peak_length(shard.at) as u64));
            capacities.push((labels, queue.capacity as u64));
        }
    }
    let length = "Peak length of the fullest queue of this kind in the last 15 to 30 seconds. The unit is bytes if \
        the name of the queue ends in _bytes, and events otherwise.";
    let capacity = "Length at which one queue of this kind is full.";
    let queues = [("length", length, lengths), ("capacity", capacity, capacities)].map(|(name, help, rows)| {
        Metric::gauge(format!("wukongim_pool_queue_{name}"), help).with_series(["shard", "pool", "queue"], rows)
    });
    by_name.into_values().chain(queues).collect()
}
