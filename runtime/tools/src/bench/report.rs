//! The report of a benchmark run, as text and as JSON.
//!
//! A violation is a failed correctness check, such as a lost message. If the run found one, the performance results are
//! omitted unless `--tolerate` is set.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde_json::{Map, Value, json};

use super::check::Violations;
use super::phase::PhaseStats;
use super::server::Process;

/// The CPU usage of the load generator (1.0 is one CPU) above which the generator, not the server, may be the
/// bottleneck.
pub const GENERATOR_CPU_SHARE_MAX: f64 = 0.8;

/// The text report shows a server counter only if its name contains one of these strings. The JSON report has all
/// counters.
const SHOWN_COUNTERS: [&str; 7] = ["_sync", "append", "wake", "persist", "socket", "_msgs_", "load"];

/// The results, notes and violations of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    json: Map<String, Value>,
    /// The rows of the text report, as (label, text).
    rows: Vec<(String, String)>,
    notes: Vec<String>,
    /// The number of violations of each kind.
    violations: BTreeMap<String, u64>,
    /// Descriptions of a few individual violations.
    examples: Vec<String>,
    /// If `true`, results are shown even if there are violations.
    pub tolerate_violations: bool,
}

impl Report {
    /// Creates an empty report for `workload`.
    #[must_use]
    pub fn new(workload: &str) -> Report {
        let mut report = Report::default();
        report.set("workload", json!(workload));
        report
    }

    /// Sets a top-level field of the JSON report.
    pub fn set(&mut self, name: &str, value: Value) {
        self.json.insert(name.to_owned(), value);
    }

    /// Removes a field from the JSON report, and returns its value or `null`.
    pub fn take(&mut self, name: &str) -> Value {
        self.json.remove(name).unwrap_or_default()
    }

    /// Adds a row to the text report. An empty `label` continues the previous row.
    pub fn add_row(&mut self, label: &str, text: impl Into<String>) {
        self.rows.push((label.to_owned(), text.into()));
    }

    /// Adds a caveat that should be quoted together with the results.
    pub fn add_note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Names the builds of the server and of the load generator. `server` is `None` if its build is unknown.
    pub fn add_builds(&mut self, server: Option<&str>, generator: &str) {
        self.add_row("server build", server.unwrap_or("unknown"));
        self.add_row("generator build", generator);
        self.set("builds", json!({ "server": server, "generator": generator }));
        if server.into_iter().chain([generator]).any(|build| !build.starts_with("dist ")) {
            self.add_note("only the dist build has production speed; `make bench` uses it");
        }
    }

    /// Adds a row with the server's resident memory. Returns the memory size in bytes, or `None` if it cannot be read.
    pub fn add_memory(&mut self, process: Option<Process>) -> Option<u64> {
        let bytes = process?.resident_bytes().ok()?;
        self.add_row("server memory", format!("{:.1} MiB resident at the end", mib(bytes)));
        Some(bytes)
    }

    /// Reports the disk usage and the write amplification of `messages` messages, which must not be 0. `bytes` is the
    /// size of the data after shutdown, and `written` the bytes written to disk, if known. Both are per node.
    pub fn add_disk_usage(&mut self, messages: u64, bytes: u64, written: Option<u64>) {
        self.add_row("disk", format!("{} bytes per message after shutdown ({bytes} in total)", bytes / messages));
        self.set("disk_bytes_per_message", json!(bytes / messages));
        if let Some(written) = written {
            let factor = written as f64 / bytes.max(1) as f64;
            self.add_row("", format!("{} bytes written per message, {factor:.2} per stored byte", written / messages));
            self.set("written_bytes", json!(written));
            self.set("written_bytes_per_stored", json!(factor));
        }
    }

    /// Adds `count` violations of one kind and marks the run as failed.
    pub fn add_violation(&mut self, kind: &str, count: u64, example: String) {
        *self.violations.entry(kind.to_owned()).or_default() += count;
        // Limit the number of examples to keep the report short.
        if self.examples.len() < 12 {
            self.examples.push(format!("{kind}: {example}"));
        }
    }

    /// Adds all counts and examples from `violations`.
    pub fn add_violations(&mut self, violations: &Violations) {
        for (kind, count) in violations.counts() {
            *self.violations.entry((*kind).to_owned()).or_default() += count;
        }
        self.examples.extend(violations.examples().iter().cloned());
    }

    /// Returns `true` if the run found a violation.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        !self.violations.is_empty()
    }

    /// Adds the rows and notes for a phase (a period of load at one constant rate). Returns the phase's results as
    /// JSON.
    pub fn add_phase(&mut self, phase: &PhaseStats) -> Value {
        if phase.sent == 0 {
            self.add_note(
                "no message was measured, so the latencies are invalid; raise --rate or --seconds".to_owned(),
            );
        }
        let per_second = |count: u64| count as f64 / phase.seconds;
        let offered = phase.in_flight.map_or_else(
            || format!("{:.0}/s offered", phase.rate),
            |in_flight| format!("{in_flight} in flight (closed loop)"),
        );
        self.add_row(
            "rate",
            format!(
                "{offered}, {:.0}/s acked, {:.0}/s delivered, over {:.1} s",
                per_second(phase.acked_in_window),
                per_second(phase.delivered_in_window),
                phase.seconds
            ),
        );
        self.add_row("SENDACK", latency_row(&phase.ack));
        self.add_row("RECV", latency_row(&phase.recv));
        let fan_out = phase.fan_out();
        // The rows about fan-out are useful only if a message typically has more than one receiver.
        if fan_out > 1.5 {
            self.add_row(
                "last RECV",
                format!("{} ({fan_out:.0} receivers per message)", latency_row(&phase.last_recv)),
            );
        }
        let millions = phase.acked_in_window as f64 / 1e6;
        let cost = phase.server_cpu.filter(|_| millions > 0.0).map(|cpu| cpu / millions);
        if let (Some(cpu), Some(cost)) = (phase.server_cpu, cost) {
            let share = cpu * 100.0 / phase.seconds;
            self.add_row("server CPU", format!("{cost:.1} s per million messages, {share:.0} % of one CPU"));
            if fan_out > 1.5 {
                self.add_row("", format!("{:.1} s per million deliveries", cost / fan_out));
            }
        }
        let generator_share = phase.generator_cpu_share();
        self.add_row(
            "generator",
            format!("{:.0} % of one CPU; send delay {}", generator_share * 100.0, latency_row(&phase.send_lag)),
        );
        self.warn_if_generator_is_busy(generator_share);
        let refused: u64 = phase.refused.values().sum();
        if refused > 0 {
            let by_reason: Vec<String> = phase.refused.iter().map(|(reason, n)| format!("{n} × {reason}")).collect();
            self.add_note(format!(
                "{refused} messages were rejected ({}) and are excluded from the latencies",
                by_reason.join(", ")
            ));
        }
        if phase.retries > 0 {
            self.add_note(format!("{} deliveries were retransmitted with the DUP flag", phase.retries));
        }
        json!({
            "rate_offered": phase.rate, "in_flight": phase.in_flight, "seconds": phase.seconds,
            "rate_acked": per_second(phase.acked_in_window), "rate_delivered": per_second(phase.delivered_in_window),
            "sent": phase.sent, "accepted": phase.accepted, "delivered": phase.delivered,
            "refused": refused, "retries": phase.retries,
            "send_ack": latency_json(&phase.ack), "recv": latency_json(&phase.recv),
            "last_recv": latency_json(&phase.last_recv), "deliveries_per_message": fan_out,
            "send_lag": latency_json(&phase.send_lag),
            "server_cpu_seconds": phase.server_cpu, "server_cpu_seconds_per_million": cost,
            "generator_cpu_share": generator_share,
        })
    }

    /// Adds a note if the generator may have limited the results. `share` is its CPU usage, where 1.0 is one CPU.
    pub fn warn_if_generator_is_busy(&mut self, share: f64) {
        if share > GENERATOR_CPU_SHARE_MAX {
            self.add_note(format!(
                "the generator used {:.0} % of one CPU (more than {:.0} %): latencies include its own queueing, and \
                 the highest rate is a lower bound",
                share * 100.0,
                GENERATOR_CPU_SHARE_MAX * 100.0
            ));
        }
    }

    /// Reports the increase per message of each `_total` counter that matches `SHOWN_COUNTERS`. `deltas` holds the
    /// increase of each counter during the run. Returns all `deltas` as JSON.
    pub fn add_counters(&mut self, deltas: &BTreeMap<String, f64>, messages: u64) -> Value {
        let divisor = messages.max(1) as f64;
        for (name, count) in deltas {
            let is_shown = SHOWN_COUNTERS.iter().any(|part| name.contains(part));
            if is_shown && name.ends_with("_total") {
                let per_message = count / divisor;
                let per_message = if per_message < 0.5 {
                    format!("{:.1} per 1,000 messages", per_message * 1e3)
                } else {
                    format!("{per_message:.2} per message")
                };
                self.add_row("", format!("{name}: {per_message}"));
            }
        }
        json!({ "messages": messages, "deltas": deltas })
    }

    /// Renders the report as text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        if self.has_failed() {
            text += if self.tolerate_violations {
                "WRONG: the server failed correctness checks. The results below are shown because of --tolerate.\n"
            } else {
                "FAILED: the server failed correctness checks, so no results are shown (use --tolerate to see them).\n"
            };
            for (kind, count) in &self.violations {
                text += &format!("  {kind}: {count}\n");
            }
            text += "Examples:\n";
            for example in &self.examples {
                text += &format!("  {example}\n");
            }
            if !self.tolerate_violations {
                return text;
            }
        }
        for (label, line) in &self.rows {
            text += &format!("{label:<17} {line}\n");
        }
        for note in &self.notes {
            text += &format!("note: {note}\n");
        }
        text
    }

    /// Renders the report as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        let mut json = self.json.clone();
        json.insert("verdict".into(), json!(if self.has_failed() { "failed" } else { "ok" }));
        json.insert("violations".into(), json!(self.violations));
        json.insert("violation_examples".into(), json!(self.examples));
        json.insert("notes".into(), json!(self.notes));
        if self.has_failed() && !self.tolerate_violations {
            json.remove("results");
        }
        Value::Object(json)
    }
}

/// Converts bytes to MiB.
#[must_use]
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / (1024.0 * 1024.0)
}

/// Formats the P50, P99, P99.9 and maximum of `latency` in milliseconds. The histogram holds microseconds.
#[must_use]
pub fn latency_row(latency: &Histogram<u64>) -> String {
    let ms = |us: u64| us as f64 / 1000.0;
    let at = |quantile: f64| ms(latency.value_at_quantile(quantile));
    format!("P50 {:.2}  P99 {:.2}  P99.9 {:.2}  max {:.2} ms", at(0.5), at(0.99), at(0.999), ms(latency.max()))
}

/// Returns the count, mean, percentiles and maximum of a latency histogram as JSON, in microseconds.
#[must_use]
pub fn latency_json(latency: &Histogram<u64>) -> Value {
    let at = |quantile: f64| latency.value_at_quantile(quantile);
    json!({
        "count": latency.len(), "mean_us": latency.mean(),
        "p50_us": at(0.5), "p90_us": at(0.9), "p99_us": at(0.99), "p999_us": at(0.999), "max_us": latency.max(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_run_reports_no_results() {
        let mut report = Report::new("pairs");
        report.add_row("rate", "1000000/s");
        report.set("results", json!({ "rate": 1_000_000 }));
        assert!(report.text().contains("1000000/s") && report.json()["verdict"] == "ok");
        report.add_violation("gap", 2, "a to b: seq 3 after 1".into());
        assert!(report.has_failed() && report.text().starts_with("FAILED") && !report.text().contains("1000000"));
        assert!(report.text().contains("  gap: 2\n"));
        let json = report.json();
        assert!(json["results"].is_null() && json["verdict"] == "failed" && json["violations"]["gap"] == 2);
        report.tolerate_violations = true;
        assert!(report.text().contains("  gap: 2\n") && report.text().contains("1000000/s"));
        assert!(report.json()["results"].is_object() && report.json()["verdict"] == "failed");
    }

    #[test]
    fn counters_are_reported_per_message() {
        let mut report = Report::new("pairs");
        let deltas = BTreeMap::from([
            ("wukongim_wal_syncs_total".to_owned(), 5.0),
            ("wukongim_appends_total".to_owned(), 1000.0),
            ("wukongim_other_total".to_owned(), 1000.0),
        ]);
        assert_eq!(report.add_counters(&deltas, 1000)["deltas"]["wukongim_other_total"], 1000.0);
        let text = report.text();
        assert!(text.contains("wukongim_wal_syncs_total: 5.0 per 1,000 messages"));
        assert!(text.contains("wukongim_appends_total: 1.00 per message") && !text.contains("other"));
    }
}
