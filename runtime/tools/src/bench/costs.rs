//! Measures what an operation, such as a message or an API call, costs the server: CPU time in total and per thread,
//! storage work, and traffic between nodes.
//!
//! The sources are `/proc` and `/metrics`. A cost whose source is unavailable is reported as missing.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Map, Value, json};
use wukong_client::blocking::Api;

use super::report::Report;
use super::server::{Counters, Process};
use super::target::Target;

/// The counted costs, as (name in the report, Prometheus counters whose sum is the cost).
const COUNTED_COSTS: [(&str, &[&str]); 12] = [
    ("rows_written", &["wukongim_storage_rows_total"]),
    ("storage_reads", &["wukongim_storage_loads_inline_total", "wukongim_storage_loads_queued_total"]),
    ("fsyncs", &["wukongim_storage_syncs_total"]),
    ("channels_loaded", &["wukongim_channels_activated_total"]),
    ("slot_entries", &["wukongim_slot_entries_total"]),
    ("leader_requests", &["wukongim_leader_requests_total"]),
    ("raft_messages", &["wukongim_link_items_out_total"]),
    ("remote_shard_messages", &["wukongim_remote_msgs_out_total"]),
    ("peer_frames", &["wukongim_peer_frames_out_total"]),
    ("peer_bytes", &["wukongim_peer_bytes_out_total"]),
    ("forwards", &["wukongim_sends_forwarded_total"]),
    ("remote_pushes", &["wukongim_pushes_remote_total"]),
];
/// The index of the first element of `COUNTED_COSTS` that is about the traffic between nodes.
const FIRST_PEER_COST: usize = 6;
/// Threads that use less CPU time per operation are omitted from the report, in microseconds.
const THREAD_MICROS_MIN: f64 = 0.05;

/// The resource usage of one node since its start.
#[derive(Clone, Debug, Default)]
struct NodeSample {
    /// The node's metrics, or `None` if `/metrics` is unreachable.
    counters: Option<Counters>,
    /// The CPU time of the process in seconds, or `None` if its ID is unknown.
    cpu_seconds: Option<f64>,
    /// The name and CPU seconds of each thread. Empty if the process ID is unknown.
    threads: BTreeMap<PathBuf, (String, f64)>,
}

impl NodeSample {
    fn metric(&self, name: &str) -> Option<f64> {
        self.counters.as_ref()?.get(name)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.cpu_seconds.or_else(|| self.metric("process_cpu_seconds_total"))
    }
}

/// A running measurement of the server's resource usage.
pub struct CostMeter {
    /// The metrics client and the process of each node.
    nodes: Vec<(Option<Api>, Option<Process>)>,
    before: Vec<NodeSample>,
}

impl CostMeter {
    /// Starts a measurement. It becomes invalid if the server restarts.
    #[must_use]
    pub fn start(target: &Target) -> CostMeter {
        let mut apis = target.metrics().into_iter().flatten();
        let mut processes = target.process.iter().flat_map(Process::each);
        let count = target.http_addrs().map_or(1, <[String]>::len);
        let mut meter =
            CostMeter { nodes: (0..count).map(|_| (apis.next(), processes.next())).collect(), before: Vec::new() };
        meter.before = meter.sample();
        meter
    }

    fn sample(&self) -> Vec<NodeSample> {
        let sample = |(api, process): &(Option<Api>, Option<Process>)| NodeSample {
            counters: api.as_ref().and_then(|api| Counters::read(std::slice::from_ref(api))),
            cpu_seconds: process.and_then(|process| process.cpu_seconds().ok()),
            threads: process.and_then(|process| process.cpu_by_thread().ok()).unwrap_or_default(),
        };
        self.nodes.iter().map(sample).collect()
    }

    /// Ends the measurement.
    #[must_use]
    pub fn stop(self) -> Costs {
        let after = self.sample();
        Costs { nodes: self.before.into_iter().zip(after).collect() }
    }
}

/// The resources that the server used during a measurement.
pub struct Costs {
    /// The samples of each node, as (before, after).
    nodes: Vec<(NodeSample, NodeSample)>,
}

impl Costs {
    /// Returns the increase of the counter or gauge `name`, summed over the nodes, or `None` if a node lacks it.
    #[must_use]
    pub fn increase(&self, name: &str) -> Option<f64> {
        self.nodes.iter().map(|(before, after)| Some(after.metric(name)? - before.metric(name)?)).sum()
    }

    /// Returns the increase of every counter that changed, summed over the nodes, or `None` without `/metrics`.
    #[must_use]
    pub fn counter_deltas(&self) -> Option<BTreeMap<String, f64>> {
        let mut deltas = BTreeMap::new();
        for (before, after) in &self.nodes {
            for (name, delta) in after.counters.as_ref()?.since(before.counters.as_ref()?) {
                *deltas.entry(name).or_default() += delta;
            }
        }
        Some(deltas)
    }

    /// Returns the CPU microseconds per operation of each thread, as (name, microseconds). Names can repeat.
    fn threads(&self, operations: f64) -> impl Iterator<Item = (&str, f64)> {
        self.nodes.iter().flat_map(move |(before, after)| {
            after.threads.iter().map(move |(path, (name, seconds))| {
                let earlier = before.threads.get(path).map_or(0.0, |(_, seconds)| *seconds);
                (name.as_str(), (seconds - earlier) * 1e6 / operations)
            })
        })
    }

    /// Combines the threads of the same name with `combine`. Returns the names in descending order of their result.
    fn threads_by_name(&self, operations: f64, combine: fn(f64, f64) -> f64) -> Vec<(&str, f64)> {
        let mut by_name = BTreeMap::new();
        for (name, micros) in self.threads(operations) {
            by_name.entry(name).and_modify(|sum| *sum = combine(*sum, micros)).or_insert(micros);
        }
        let mut threads: Vec<_> = by_name.into_iter().filter(|(_, micros)| *micros >= THREAD_MICROS_MIN).collect();
        threads.sort_by(|a, b| b.1.total_cmp(&a.1));
        threads
    }

    /// Returns all costs per operation, summed over the nodes. A missing cost is `null`.
    fn per_operation(&self, operations: f64) -> Map<String, Value> {
        let cpu = |(before, after): &(NodeSample, NodeSample)| Some(after.cpu_seconds()? - before.cpu_seconds()?);
        let cpu_seconds: Option<f64> = self.nodes.iter().map(cpu).sum();
        let mut costs = Map::from_iter([("cpu_us".to_owned(), json!(cpu_seconds.map(|s| s * 1e6 / operations)))]);
        for (name, counters) in COUNTED_COSTS {
            let total: Option<f64> = counters.iter().map(|counter| self.increase(counter)).sum();
            costs.insert(name.to_owned(), json!(total.map(|total| total / operations)));
        }
        for (name, combine) in [("threads_us", std::ops::Add::add as fn(f64, f64) -> f64), ("serial_us", f64::max)] {
            let threads = BTreeMap::from_iter(self.threads_by_name(operations, combine));
            costs.insert(name.to_owned(), json!(Some(threads).filter(|threads| !threads.is_empty())));
        }
        costs
    }

    /// Like [`report`](Self::report), but without rows for the threads, and without the costs of each node.
    pub fn report_counts(&self, report: &mut Report, operations: u64, unit: &str) -> Map<String, Value> {
        let costs = self.per_operation(operations.max(1) as f64);
        let describe = |(name, _): &(&str, &[&str])| match costs[*name].as_f64() {
            Some(cost) => format!("{cost:.3} {}", name.replace('_', " ")),
            None => format!("{} missing", name.replace('_', " ")),
        };
        let row = |counted: &[(&str, &[&str])]| counted.iter().map(describe).collect::<Vec<_>>().join(", ");
        let cpu = costs["cpu_us"].as_f64().map_or_else(|| "CPU missing".to_owned(), |cpu| format!("{cpu:.1} µs CPU"));
        let (local, peer) = COUNTED_COSTS.split_at(FIRST_PEER_COST);
        report.add_row(&format!("per {unit}"), format!("{cpu}, {}", row(local)));
        // A standalone node has no peers and does not export these metrics.
        if self.nodes.len() > 1 || costs["peer_frames"].is_number() {
            report.add_row("between nodes", row(peer));
        }
        costs
    }

    /// Adds the costs per operation to `report`, and returns them as JSON. The server performed `operations`
    /// operations during the measurement. `unit` names one operation, such as "message".
    pub fn report(&self, report: &mut Report, operations: u64, unit: &str) -> Value {
        let divisor = operations.max(1) as f64;
        let mut costs = self.report_counts(report, operations, unit);
        let mut add_threads = |label: &str, meaning: &str, combine: fn(f64, f64) -> f64| {
            let threads = self.threads_by_name(divisor, combine);
            let entries: Vec<String> = threads.iter().map(|(name, micros)| format!("{name} {micros:.1}")).collect();
            if !entries.is_empty() {
                report.add_row(label, format!("µs per {unit}, {meaning}: {}", entries.join(", ")));
            }
        };
        add_threads("server threads", "all threads of each name", std::ops::Add::add);
        add_threads("serial cost", "busiest thread of each name", f64::max);
        let of_node = |node: &(NodeSample, NodeSample)| Costs { nodes: vec![node.clone()] }.per_operation(divisor);
        costs.insert("nodes".to_owned(), self.nodes.iter().map(of_node).collect());
        costs.insert("operations".to_owned(), json!(operations));
        costs.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(metrics: &str, threads: &[(&str, f64)]) -> NodeSample {
        let thread = |(no, (name, seconds)): (usize, &(&str, f64))| (no.to_string().into(), ((*name).into(), *seconds));
        let threads = threads.iter().enumerate().map(thread).collect();
        NodeSample { counters: Some(Counters::parse(metrics)), cpu_seconds: None, threads }
    }

    #[test]
    fn costs_are_summed_over_nodes_and_missing_metrics_are_reported() {
        let node = |rows: u32, http_seconds: f64| {
            let before = "process_cpu_seconds_total 1\nwukongim_storage_rows_total 10\nwukongim_storage_syncs_total 5";
            let after = format!(
                "process_cpu_seconds_total 2\nwukongim_storage_rows_total {rows}\nwukongim_storage_syncs_total 5"
            );
            (sample(before, &[("http", 1.0)]), sample(&after, &[("http", 1.0 + http_seconds), ("http", 0.25)]))
        };
        let mut report = Report::new("pairs");
        let json = Costs { nodes: vec![node(1010, 0.5), node(3010, 0.25)] }.report(&mut report, 1000, "message");
        assert_eq!([&json["cpu_us"], &json["rows_written"], &json["fsyncs"]], [2000.0, 4.0, 0.0]);
        assert_eq!([&json["threads_us"]["http"], &json["serial_us"]["http"]], [1250.0, 500.0]);
        assert_eq!(json["nodes"][1]["rows_written"], 3.0);
        assert!(json["storage_reads"].is_null());
        assert!(report.text().contains("4.000 rows written, storage reads missing, 0.000 fsyncs"), "{}", report.text());
    }
}
