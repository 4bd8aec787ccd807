//! Builds the node's metrics from shard and process statistics, and renders them in the Prometheus text format.

use std::fmt::Write;
use std::time::Duration;
use wukong_api::histograms::{BOUNDS_US, Histogram, Histograms};
use wukong_net::inbox::ShardMetrics;
use wukong_proto::ReasonCode;

/// A Prometheus metric family: a name, a help text, a type, and one value per label set.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    name: String,
    help: &'static str,
    /// The Prometheus type: `counter`, `gauge` or `histogram`.
    kind: &'static str,
    /// The suffix and value of each series. The suffix follows the metric name, for example `{shard="0"}` or `_sum`.
    values: Vec<(String, f64)>,
}

impl Metric {
    /// Creates a counter with no values. Appends `_total` to `name`.
    #[must_use]
    pub fn counter(name: impl std::fmt::Display, help: &'static str) -> Self {
        Self { name: format!("{name}_total"), help, kind: "counter", values: Vec::new() }
    }

    /// Creates a gauge with no values.
    #[must_use]
    pub fn gauge(name: impl Into<String>, help: &'static str) -> Self {
        Self { name: name.into(), help, kind: "gauge", values: Vec::new() }
    }

    /// Creates a histogram from cumulative `buckets`, given as `(upper bound, count)`, and the `count` and `sum` of all
    /// observations. Adds the `+Inf` bucket.
    #[must_use]
    pub fn histogram(name: &str, help: &'static str, buckets: &[(f64, u64)], count: u64, sum: f64) -> Self {
        let mut values: Vec<_> = buckets.iter().map(|(le, n)| (format!("_bucket{{le=\"{le}\"}}"), *n as f64)).collect();
        values.push(("_bucket{le=\"+Inf\"}".to_owned(), count as f64));
        values.push(("_sum".to_owned(), sum));
        values.push(("_count".to_owned(), count as f64));
        Self { name: name.to_owned(), help, kind: "histogram", values }
    }

    /// Adds a series. `labels` is empty or has the form `shard="0"`, without braces.
    #[must_use]
    pub fn with_value(mut self, labels: &str, value: f64) -> Self {
        let suffix = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        self.values.push((suffix, value));
        self
    }
}

macro_rules! metric_names {
    ($($variant:ident = $name:literal,)*) => {
        /// The name of a metric that the server itself reads, for a health check, the metric history or `/varz`.
        ///
        /// Looking up a misspelled or renamed metric returns `None`, which could silently disable a health check.
        /// Lookups therefore take this type instead of a string, and an end-to-end test checks that a real node serves
        /// all of [`MetricName::ALL`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum MetricName { $(#[doc = $name] $variant,)* }

        impl MetricName {
            /// Every variant.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The full name, as `/metrics` shows it.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

metric_names! {
    AppendedEntries = "wukongim_appended_entries_total",
    ClockJumpSeconds = "wukongim_clock_jump_seconds",
    ClockOffsetSeconds = "wukongim_clock_offset_seconds",
    ClusterSlotsLeaderless = "wukongim_cluster_slots_leaderless",
    Connections = "wukongim_connections",
    ConnectionsLagging = "wukongim_connections_lagging",
    DataBytes = "wukongim_data_bytes",
    FeedFailing = "wukongim_feed_failing",
    FeedWaiting = "wukongim_feed_waiting",
    InterceptorBreakerOpen = "wukongim_interceptor_breaker_open",
    ProcessCpuSeconds = "process_cpu_seconds_total",
    ProcessResidentMemoryBytes = "process_resident_memory_bytes",
    ProcessThreads = "process_threads",
    Recvs = "wukongim_recvs_total",
    Sends = "wukongim_sends_total",
    SocketReadBytes = "wukongim_socket_read_bytes_total",
    SocketWrittenBytes = "wukongim_socket_written_bytes_total",
    StorageCorruptionErrors = "wukongim_storage_corruption_errors_total",
    StorageFreeBytes = "wukongim_storage_free_bytes",
    StorageReserveBytes = "wukongim_storage_reserve_bytes",
    StorageSpaceLow = "wukongim_storage_space_low",
    StorageWritesStopped = "wukongim_storage_writes_stopped",
    UsersOnline = "wukongim_users_online",
}

/// A snapshot of all metrics of a node. `/metrics` renders the whole snapshot. `/varz`, `/stats` and the metric history
/// look up individual metrics in it.
#[derive(Clone, Debug, Default)]
pub struct NodeMetrics {
    /// All metric families.
    pub metrics: Vec<Metric>,
    /// The histograms, summed over all shards. `None` if a shard did not respond, because a partial sum would look like
    /// a counter reset.
    pub histograms: Option<Histograms>,
}

impl NodeMetrics {
    /// Returns the sum of a metric over all label sets, or `None` if the metric was not collected.
    #[must_use]
    pub fn sum(&self, name: MetricName) -> Option<f64> {
        self.sum_by_name(name.as_str())
    }

    /// Returns [`Self::sum`] as an integer.
    #[must_use]
    pub fn sum_u64(&self, name: MetricName) -> Option<u64> {
        self.sum(name).map(|sum| sum as u64)
    }

    /// Sums the metric with the given name. This is private, so that other modules cannot look up a name that is not in
    /// [`MetricName::ALL`].
    fn sum_by_name(&self, name: &str) -> Option<f64> {
        let metric = self.metrics.iter().find(|metric| metric.name == name)?;
        Some(metric.values.iter().map(|(_, value)| value).sum())
    }
}

/// Renders `metrics` in the Prometheus text exposition format.
#[must_use]
pub fn render_prometheus(metrics: &[Metric]) -> String {
    let mut out = String::new();
    for m in metrics {
        // Writing to a `String` cannot fail.
        let _ = writeln!(out, "# HELP {} {}\n# TYPE {} {}", m.name, m.help, m.name, m.kind);
        for (suffix, value) in &m.values {
            let _ = writeln!(out, "{}{suffix} {value}", m.name);
        }
    }
    out
}

/// Converts `(shard index, metrics of that shard)` pairs to one [`Metric`] per name. Each value gets a `shard` label.
#[must_use]
pub fn shard_metrics(shards: &[(usize, ShardMetrics)]) -> Vec<Metric> {
    let mut metrics: Vec<Metric> = Vec::new();
    let mut add = |metric: Metric, labels: &str, value: u64| {
        let index = metrics.iter().position(|m| m.name == metric.name).unwrap_or_else(|| {
            metrics.push(metric);
            metrics.len() - 1
        });
        metrics[index].values.push((format!("{{{labels}}}"), value as f64));
    };
    for (shard, snapshot) in shards {
        let labels = format!("shard=\"{shard}\"");
        for (name, value) in snapshot.state_machine.counters.iter().copied().chain(snapshot.reactor.iter()) {
            let help =
                wukong_net::stats::ReactorStats::help(name).unwrap_or("Per-shard total since the server started.");
            add(Metric::counter(format_args!("wukongim_{name}"), help), &labels, value);
        }
        for (name, value) in snapshot.state_machine.links.iter().copied() {
            add(
                Metric::counter(format_args!("wukongim_link_{name}"), "Per-shard total for the links to other nodes."),
                &labels,
                value,
            );
        }
        let wakes = Metric::counter(
            "wukongim_wakes_by_other_shards",
            "Number of times that a message from another shard woke this shard's thread.",
        );
        add(wakes, &labels, snapshot.wakes_by_other_shards);
        for (name, value) in snapshot.state_machine.gauges.iter().copied() {
            add(Metric::gauge(format!("wukongim_{name}"), "Current per-shard value."), &labels, value);
        }
        let waiting_gauge = |queue: &str| {
            Metric::gauge(format!("wukongim_{queue}_waiting"), "Amount currently queued in the shard's inbox.")
        };
        add(waiting_gauge("shard_msgs"), &labels, snapshot.shard_msgs_waiting);
        add(waiting_gauge("calls"), &labels, snapshot.calls_waiting);
        add(waiting_gauge("peer_bytes"), &labels, snapshot.peer_bytes_waiting);
    }
    metrics
}

/// Returns the name that the protocol specification gives to a reason code. A custom code from a backend has no name
/// and is returned as a number.
#[must_use]
pub fn reason_name(code: u8) -> String {
    ReasonCode(code).name().map_or_else(|| code.to_string(), str::to_owned)
}

/// Converts a latency histogram to a metric. `unit_us` is the metric's unit in microseconds, for example `1e6` for
/// seconds.
fn latency_histogram(name: &str, help: &'static str, histogram: &Histogram, unit_us: f64) -> Metric {
    let cumulative_count = |index: usize| histogram.buckets[..=index].iter().sum();
    let buckets: Vec<_> =
        BOUNDS_US.iter().enumerate().map(|(index, us)| (*us as f64 / unit_us, cumulative_count(index))).collect();
    Metric::histogram(name, help, &buckets, cumulative_count(BOUNDS_US.len()), histogram.sum_us as f64 / unit_us)
}

/// Returns the node-wide latency histograms and the counters of rejected messages and logins.
#[must_use]
pub fn histogram_metrics(histograms: &Histograms) -> [Metric; 5] {
    let with_reason =
        |metric: Metric, reason: &str, count: u64| metric.with_value(&format!("reason=\"{reason}\""), count as f64);
    // Prometheus does not count the first value of a series as an increase. If a series appeared only with the first
    // rejections, an alert would miss them. The series that indicate server problems must therefore exist from the
    // start, with the value 0.
    let mut refused = histograms.sends_refused.clone();
    for reason in [ReasonCode::SYSTEM_ERROR, ReasonCode::RATE_LIMIT] {
        refused.entry(reason.0).or_default();
    }
    let sends = Metric::counter("wukongim_sends_refused", "Rejected messages from clients and backends, by reason.");
    let logins = Metric::counter("wukongim_logins_refused", "Rejected logins, by reason.");
    [
        latency_histogram("wukongim_sendack_seconds", "Latency from a SEND to its SENDACK.", &histograms.sendack, 1e6),
        latency_histogram(
            "wukongim_recv_seconds",
            "Latency from a SEND to each RECV, excluding retries.",
            &histograms.recv,
            1e6,
        ),
        // The same histogram under upstream WuKongIM's name and unit.
        latency_histogram(
            "app_message_latency_milliseconds",
            "Latency from a SEND to each RECV, excluding retries.",
            &histograms.recv,
            1e3,
        ),
        refused.iter().fold(sends, |metric, (code, count)| with_reason(metric, &reason_name(*code), *count)),
        histograms.logins_refused.iter().fold(logins, |metric, (name, count)| with_reason(metric, name, *count)),
    ]
}

/// Maps upstream WuKongIM's metric names (webhooks-and-config 9.1) to this server's metrics. The value of an upstream
/// metric is the sum of the listed metrics, whose names omit the `wukongim_` prefix.
///
/// Upstream exports all of these metrics as counters, even those that are really gauges. This server does the same, so
/// each name gets the suffix `_total`.
const UPSTREAM_METRICS: &[(&str, &[&str])] = &[
    ("app_conn_count", &["sockets"]),
    ("app_online_user_count", &["users_online"]),
    ("app_online_device_count", &["connections"]),
    ("app_send_packet_count", &["sends_total"]),
    ("app_send_packet_bytes", &["send_bytes_total"]),
    ("app_sendack_packet_count", &["sendacks_success_total", "sendacks_refused_total"]),
    ("app_sendack_packet_bytes", &["sendack_bytes_total"]),
    ("app_recv_packet_count", &["recvs_total"]),
    ("app_recv_packet_bytes", &["recv_bytes_total"]),
    ("app_recvack_packet_count", &["recvacks_total"]),
    ("app_recvack_packet_bytes", &["recvack_bytes_total"]),
    ("app_conn_packet_count", &["connects_accepted_total", "connects_refused_total"]),
    ("app_conn_packet_bytes", &["connect_bytes_total"]),
    ("app_connack_packet_count", &["connects_accepted_total", "connects_refused_total"]),
    ("app_connack_packet_bytes", &["connack_bytes_total"]),
    ("app_ping_count", &["pings_total"]),
    ("app_ping_bytes", &["ping_bytes_total"]),
    ("app_pong_count", &["pings_total"]),
    ("app_pong_bytes", &["pong_bytes_total"]),
    ("system_extranet_incoming_bytes", &["socket_read_bytes_total"]),
    ("system_extranet_outgoing_bytes", &["socket_written_bytes_total"]),
    ("system_intranet_incoming_bytes", &["peer_bytes_in_total"]),
    ("system_intranet_outgoing_bytes", &["peer_bytes_out_total"]),
];

/// Returns node-wide totals under upstream's metric names, so that dashboards for upstream WuKongIM keep working. Omits
/// an upstream metric if one of its source metrics was not collected.
#[must_use]
pub fn upstream_metrics(node_metrics: &NodeMetrics) -> Vec<Metric> {
    let to_upstream = |(name, sources): &(&str, &[&str])| {
        let sum: Option<f64> =
            sources.iter().map(|source| node_metrics.sum_by_name(&format!("wukongim_{source}"))).sum();
        Some(
            Metric::counter(name, "Node-wide value under its WuKongIM v2 name, for compatibility.")
                .with_value("", sum?),
        )
    };
    UPSTREAM_METRICS.iter().filter_map(to_upstream).collect()
}

/// The resource usage of this process, read from `/proc`. A field is `None` if the kernel does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    /// The resident set size in bytes.
    pub resident_bytes: Option<u64>,
    /// The number of threads.
    pub threads: Option<u64>,
    /// The sum of user and system CPU time.
    pub cpu_time: Option<Duration>,
}

impl ProcessStats {
    /// Reads the current values from `/proc/self`.
    #[must_use]
    pub fn read() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name: &str| {
            let line = status.lines().find_map(|l| l.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // The command name may contain any character, but it ends at the last `)`. The 12th and 13th fields after it
        // are `utime` and `stime`, in ticks of 10 ms.
        let ticks = stat.rsplit(')').next().map(|rest| rest.split_whitespace().skip(11).take(2));
        let ticks = ticks.and_then(|t| t.map(|t| t.parse::<u64>().ok()).sum::<Option<u64>>());
        Self {
            resident_bytes: field("VmRSS:").map(|kib| kib * 1024),
            threads: field("Threads:"),
            cpu_time: ticks.map(|ticks| Duration::from_millis(10 * ticks)),
        }
    }
}

/// Returns the standard `process_*` metrics and `wukongim_build_info`.
#[must_use]
pub fn process_metrics() -> Vec<Metric> {
    let mut metrics = Vec::new();
    let process = ProcessStats::read();
    if let Some(bytes) = process.resident_bytes {
        metrics.push(
            Metric::gauge("process_resident_memory_bytes", "Resident memory size in bytes.")
                .with_value("", bytes as f64),
        );
    }
    if let Some(threads) = process.threads {
        metrics.push(
            Metric::gauge("process_threads", "Number of OS threads in the process.").with_value("", threads as f64),
        );
    }
    if let Some(cpu_time) = process.cpu_time {
        metrics.push(
            Metric::counter("process_cpu_seconds", "Total user and system CPU time in seconds.")
                .with_value("", cpu_time.as_secs_f64()),
        );
    }
    if let Some(max_fds) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        metrics.push(
            Metric::gauge("process_max_fds", "Maximum number of open file descriptors.").with_value("", max_fds as f64),
        );
    }
    let build = Metric::gauge("wukongim_build_info", "Always 1. The label holds the server version.");
    metrics.push(build.with_value(&format!("version=\"{}\"", env!("CARGO_PKG_VERSION")), 1.0));
    metrics
}

/// Returns the `process_open_fds` gauge, or `None` if `/proc` cannot be read.
///
/// Counting the file descriptors takes time proportional to the number of connections, so only `/metrics` calls this
/// function.
#[must_use]
pub fn open_fds_metric() -> Option<Metric> {
    let files = std::fs::read_dir("/proc/self/fd").ok()?;
    Some(Metric::gauge("process_open_fds", "Number of open file descriptors.").with_value("", files.count() as f64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::state_machine::MetricsSnapshot;

    #[test]
    fn shards_are_labels_of_one_metric() {
        let snapshot = |n| {
            let state_machine = MetricsSnapshot {
                counters: vec![("sends", n)],
                gauges: vec![("channels", 2 * n)],
                ..MetricsSnapshot::default()
            };
            ShardMetrics { state_machine, ..ShardMetrics::default() }
        };
        let text = render_prometheus(&shard_metrics(&[(0, snapshot(1)), (1, snapshot(5))]));
        assert!(text.contains(
            "# TYPE wukongim_sends_total counter\nwukongim_sends_total{shard=\"0\"} 1\n\
             wukongim_sends_total{shard=\"1\"} 5\n"
        ));
        assert!(text.contains("wukongim_channels{shard=\"1\"} 10\n"));
        assert_eq!(text.matches("# TYPE wukongim_sends_total").count(), 1);
    }

    #[test]
    fn histograms_are_cumulative_and_end_with_infinity() {
        let h = Metric::histogram("wukongim_sync_seconds", "Syncs.", &[(0.001, 2), (0.01, 5)], 6, 0.5);
        let text = render_prometheus(&[h]);
        assert!(text.ends_with(
            "wukongim_sync_seconds_bucket{le=\"0.001\"} 2\nwukongim_sync_seconds_bucket{le=\"0.01\"} 5\n\
             wukongim_sync_seconds_bucket{le=\"+Inf\"} 6\nwukongim_sync_seconds_sum 0.5\n\
             wukongim_sync_seconds_count 6\n"
        ));
    }
}
