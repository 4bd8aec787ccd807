//! Figures in the Prometheus text format.

use crate::reactor::inbox::ShardSample;
use std::fmt::Write;
use std::time::Duration;

/// One metric with its values by label set.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    name: String,
    help: &'static str,
    kind: &'static str,
    /// Labels as they stand between the braces, and the value.
    values: Vec<(String, f64)>,
}

impl Metric {
    /// A count that only grows; `_total` is put behind its name.
    #[must_use]
    pub fn counter(name: impl std::fmt::Display, help: &'static str) -> Self {
        Self { name: format!("{name}_total"), help, kind: "counter", values: Vec::new() }
    }

    #[must_use]
    pub fn gauge(name: impl Into<String>, help: &'static str) -> Self {
        Self { name: name.into(), help, kind: "gauge", values: Vec::new() }
    }

    /// Cumulative buckets (upper bound in seconds, count), with the count and the sum of all.
    #[must_use]
    pub fn histogram(name: &str, help: &'static str, buckets: &[(f64, u64)], count: u64, sum: f64) -> Self {
        let mut values: Vec<_> = buckets.iter().map(|(le, n)| (format!("_bucket{{le=\"{le}\"}}"), *n as f64)).collect();
        values.push(("_bucket{le=\"+Inf\"}".to_owned(), count as f64));
        values.push(("_sum".to_owned(), sum));
        values.push(("_count".to_owned(), count as f64));
        Self { name: name.to_owned(), help, kind: "histogram", values }
    }

    /// Adds a value; `labels` is empty or like `shard="0"`.
    #[must_use]
    pub fn with(mut self, labels: &str, value: f64) -> Self {
        let suffix = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        self.values.push((suffix, value));
        self
    }
}

/// The page.
#[must_use]
pub fn exposition(metrics: &[Metric]) -> String {
    let mut out = String::new();
    for m in metrics {
        // Writing to a string does not fail.
        let _ = writeln!(out, "# HELP {} {}\n# TYPE {} {}", m.name, m.help, m.name, m.kind);
        for (suffix, value) in &m.values {
            let _ = writeln!(out, "{}{suffix} {value}", m.name);
        }
    }
    out
}

/// All figures of the shards, one metric per name.
#[must_use]
pub fn of_shards(shards: &[(usize, ShardSample)]) -> Vec<Metric> {
    let mut metrics: Vec<Metric> = Vec::new();
    let mut add = |metric: Metric, labels: &str, value: u64| {
        let at = metrics.iter().position(|m| m.name == metric.name).unwrap_or_else(|| {
            metrics.push(metric);
            metrics.len() - 1
        });
        metrics[at].values.push((format!("{{{labels}}}"), value as f64));
    };
    for (shard, sample) in shards {
        let labels = format!("shard=\"{shard}\"");
        for (name, value) in sample.machine.counters.iter().copied().chain(sample.reactor.iter()) {
            add(
                Metric::counter(format_args!("wukongim_{name}"), "Counted by the shard since it started."),
                &labels,
                value,
            );
        }
        for (name, value) in sample.machine.links.iter().copied() {
            add(
                Metric::counter(format_args!("wukongim_link_{name}"), "Between the shard and other nodes."),
                &labels,
                value,
            );
        }
        let wakes = Metric::counter("wukongim_wakes_by_other_shards", "Times mail woke the shard's thread.");
        add(wakes, &labels, sample.wakes_by_other_shards);
        for (name, value) in sample.machine.gauges.iter().copied() {
            add(Metric::gauge(format!("wukongim_{name}"), "Now, by shard."), &labels, value);
        }
        let waiting = |what: &str| Metric::gauge(format!("wukongim_{what}_waiting"), "Waiting in the shard's inbox.");
        add(waiting("mail"), &labels, sample.mail_waiting);
        add(waiting("calls"), &labels, sample.calls_waiting);
        add(waiting("peer_bytes"), &labels, sample.peer_bytes_waiting);
    }
    metrics
}

/// Names of the reference, with the figures here that add up to each (webhooks-and-config 9.1). It calls current values counters, too.
const OF_THE_REFERENCE: [(&str, &[&str]); 13] = [
    ("app_conn_count", &["sockets"]),
    ("app_online_user_count", &["users_online"]),
    ("app_online_device_count", &["connections"]),
    ("app_send_packet_count", &["sends"]),
    ("app_sendack_packet_count", &["sendacks_success", "sendacks_refused"]),
    ("app_recv_packet_count", &["recvs"]),
    ("app_recvack_packet_count", &["recvacks"]),
    ("app_conn_packet_count", &["connects_accepted", "connects_refused"]),
    ("app_connack_packet_count", &["connects_accepted", "connects_refused"]),
    ("app_ping_count", &["pings"]),
    ("app_pong_count", &["pings"]),
    ("system_extranet_incoming_bytes", &["socket_read_bytes"]),
    ("system_extranet_outgoing_bytes", &["socket_written_bytes"]),
];

/// Figures of all shards together, under the names that dashboards for the reference use.
pub fn of_the_reference(shards: &[(usize, ShardSample)]) -> impl Iterator<Item = Metric> {
    OF_THE_REFERENCE.into_iter().map(|(name, parts)| {
        let all = shards
            .iter()
            .flat_map(|(_, s)| s.machine.counters.iter().chain(&s.machine.gauges).copied().chain(s.reactor.iter()));
        let sum: u64 = all.filter(|(figure, _)| parts.contains(figure)).map(|(_, value)| value).sum();
        Metric::counter(name, "Of the whole node, as WuKongIM v2 names it.").with("", sum as f64)
    })
}

/// The process as the kernel sees it, where it says so.
#[derive(Clone, Copy, Debug, Default)]
pub struct Process {
    pub resident_bytes: Option<u64>,
    pub threads: Option<u64>,
    /// Processor time, user and system.
    pub cpu: Option<Duration>,
}

impl Process {
    #[must_use]
    pub fn now() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name: &str| {
            let line = status.lines().find_map(|l| l.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // Behind the name, which may hold anything but ends with the last bracket: fields 12 and 13, in ticks of 10 ms.
        let ticks = stat.rsplit(')').next().map(|rest| rest.split_whitespace().skip(11).take(2));
        let ticks = ticks.and_then(|t| t.map(|t| t.parse::<u64>().ok()).sum::<Option<u64>>());
        Self {
            resident_bytes: field("VmRSS:").map(|kib| kib * 1024),
            threads: field("Threads:"),
            cpu: ticks.map(|ticks| Duration::from_millis(10 * ticks)),
        }
    }
}

/// The same as metrics.
#[must_use]
pub fn of_process() -> Vec<Metric> {
    let mut metrics = Vec::new();
    let process = Process::now();
    if let Some(bytes) = process.resident_bytes {
        metrics.push(Metric::gauge("process_resident_memory_bytes", "Resident memory.").with("", bytes as f64));
    }
    if let Some(threads) = process.threads {
        metrics.push(Metric::gauge("process_threads", "Threads.").with("", threads as f64));
    }
    if let Some(cpu) = process.cpu {
        metrics.push(Metric::counter("process_cpu_seconds", "Processor time.").with("", cpu.as_secs_f64()));
    }
    if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
        metrics.push(Metric::gauge("process_open_fds", "Open files and sockets.").with("", files.count() as f64));
    }
    let build = Metric::gauge("wukongim_build_info", "Always 1.");
    metrics.push(build.with(&format!("version=\"{}\"", env!("CARGO_PKG_VERSION")), 1.0));
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::machine::Sample;

    #[test]
    fn shards_share_a_metric() {
        let sample = |n| {
            let machine = Sample { counters: vec![("sends", n)], gauges: vec![("channels", 2 * n)], links: Vec::new() };
            ShardSample { machine, ..ShardSample::default() }
        };
        let page = exposition(&of_shards(&[(0, sample(1)), (1, sample(5))]));
        assert!(page.contains(
            "# TYPE wukongim_sends_total counter\nwukongim_sends_total{shard=\"0\"} 1\nwukongim_sends_total{shard=\"1\"} 5\n"
        ));
        assert!(page.contains("wukongim_channels{shard=\"1\"} 10\n"));
        assert_eq!(page.matches("# TYPE wukongim_sends_total").count(), 1);
    }

    #[test]
    fn histograms_are_cumulative_and_end_with_infinity() {
        let h = Metric::histogram("wukongim_sync_seconds", "Syncs.", &[(0.001, 2), (0.01, 5)], 6, 0.5);
        let page = exposition(&[h]);
        assert!(page.ends_with(
            "wukongim_sync_seconds_bucket{le=\"0.001\"} 2\nwukongim_sync_seconds_bucket{le=\"0.01\"} 5\n\
             wukongim_sync_seconds_bucket{le=\"+Inf\"} 6\nwukongim_sync_seconds_sum 0.5\nwukongim_sync_seconds_count 6\n"
        ));
    }
}
