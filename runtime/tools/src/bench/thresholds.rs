//! Compares benchmark results with the project's performance targets (docs/reference/benchmarks.md).
//!
//! Most targets are defined for certain parameters, such as a rate or a number of receivers, and are checked only in
//! runs with those parameters. Some conditions of a target are not checked, for example the payload size and the CPU
//! count.

use serde_json::json;

use super::args::{Args, Workload};
use super::phase::{Latency, PhaseStats};
use super::report::{Report, Threshold::AtLeast, Threshold::AtMost};

/// The fraction of a target rate that the measured rate must reach. It is below 1 because the last messages of the
/// measurement window are acknowledged and delivered after the window ends.
const RATE_TOLERANCE: f64 = 0.98;

fn p99_ms(latency: &Latency) -> f64 {
    latency.value_at_quantile(0.99) as f64 / 1000.0
}

/// Checks the targets of the constant-rate workloads.
pub fn check_steady(report: &mut Report, args: &Args, phase: &PhaseStats) {
    let acked = phase.acked_in_window as f64 / phase.seconds;
    let delivered = phase.delivered_in_window as f64 / phase.seconds;
    match args.workload {
        // The targets are defined for an open loop, and for pairs that share no users.
        _ if phase.in_flight.is_some() || args.users.is_some() => {}
        Workload::Pairs if args.nodes == 3 && (args.saturate || phase.rate >= 7_000.0) => {
            report.add_target("pairs on three nodes", acked, AtLeast(7_000.0 * RATE_TOLERANCE), "messages/s");
            report.add_target("pairs on three nodes, SENDACK P99", p99_ms(&phase.ack), AtMost(50.0), "ms");
        }
        // No other targets are defined for clusters.
        _ if args.nodes > 1 => {}
        Workload::Pairs => {
            if args.saturate {
                report.add_target("pairs saturation", phase.rate, AtLeast(40_000.0), "messages/s");
            } else if (4_500.0..=5_500.0).contains(&phase.rate) {
                let p50 = phase.ack.value_at_quantile(0.5) as f64 / 1000.0;
                report.add_target("pairs at 5,000/s, SENDACK P50", p50, AtMost(2.0), "ms");
                report.add_target("pairs at 5,000/s, SENDACK P99", p99_ms(&phase.ack), AtMost(10.0), "ms");
            }
            // The CPU target applies only at high rates, where the cost of each thread wake-up and disk sync is shared
            // by many messages.
            let busy = (args.saturate || phase.rate >= 4_500.0) && phase.acked_in_window > 0;
            if let (Some(cpu), true) = (phase.server_cpu, busy) {
                let cost = cpu * 1e6 / phase.acked_in_window as f64;
                report.add_target("pairs cost", cost, AtMost(25.0), "CPU seconds per million messages");
            }
        }
        Workload::HotChannel if args.receivers() == 10 && (args.saturate || phase.rate >= 14_500.0) => {
            report.add_target("hot-channel, 10 receivers", acked, AtLeast(15_000.0 * RATE_TOLERANCE), "sends/s");
            report.add_target(
                "hot-channel, 10 receivers",
                delivered,
                AtLeast(150_000.0 * RATE_TOLERANCE),
                "deliveries/s",
            );
            report.add_target("hot-channel, 10 receivers, SENDACK P99", p99_ms(&phase.ack), AtMost(20.0), "ms");
        }
        Workload::ManyChannels if args.channels() >= 5_000 && (args.saturate || phase.rate >= 29_000.0) => {
            report.add_target("many-channels, 5,000 groups", acked, AtLeast(30_000.0 * RATE_TOLERANCE), "sends/s");
            report.add_target("many-channels, 5,000 groups, RECV P99", p99_ms(&phase.recv), AtMost(50.0), "ms");
        }
        Workload::FanOut if args.receivers() >= 10_000 => {
            report.add_target("fan-out, last of 10,000 deliveries, P99", p99_ms(&phase.last_recv), AtMost(150.0), "ms");
            if args.saturate || phase.rate * args.receivers() as f64 >= 99_000.0 {
                report.add_target(
                    "fan-out, 10,000 receivers",
                    delivered,
                    AtLeast(100_000.0 * RATE_TOLERANCE),
                    "deliveries/s",
                );
            }
        }
        _ => {}
    }
}

/// Checks the login rate and failure targets of the `connect-storm` workload.
pub fn check_storm(report: &mut Report, rate: Option<f64>, logins_per_second: f64, failures: u64, count: usize) {
    if rate.is_none_or(|rate| rate >= 3_000.0) {
        report.add_target("connect-storm", logins_per_second, AtLeast(3_000.0), "logins/s");
    }
    if count >= 10_000 {
        report.add_target("connect-storm, 10,000 logins", failures as f64, AtMost(0.0), "failures");
    }
}

/// Checks the targets of the `offline-sync` workload. `sync` is the latency of conversation syncs, and `paged_seconds`
/// is the time taken to read a long channel page by page.
pub fn check_offline_sync(report: &mut Report, args: &Args, sync: &Latency, paged_seconds: f64) {
    if args.channels() >= 500 {
        report.add_target("offline-sync, 500 conversations, P99", p99_ms(sync), AtMost(50.0), "ms");
    }
    if args.messages() >= 10_000 {
        report.add_target("offline-sync, 10,000 messages paged", paged_seconds, AtMost(1.0), "s");
    }
}

/// Checks the startup time target of the `restart` workload.
pub fn check_restart(report: &mut Report, messages: u64, slowest_seconds: f64) {
    if messages >= 10_000_000 {
        report.add_target("restart, 10,000,000 messages, ready", slowest_seconds, AtMost(5.0), "s");
    }
}

/// Checks the target of the `slow-readers` workload. `growth_percent` is the increase in P99 RECV latency for the
/// clients that kept reading while others stopped.
pub fn check_slow_readers(report: &mut Report, growth_percent: f64) {
    report.add_target("slow-readers, RECV P99 increase for other receivers", growth_percent, AtMost(20.0), "%");
}

/// Reports disk usage and write amplification, and checks their targets.
///
/// `messages` is the number of accepted messages, and must not be 0. `bytes` is the size of the server's data on disk
/// after shutdown. `written` is the total number of bytes that the server wrote to disk, measured just before shutdown,
/// or `None` if unknown. `bytes` and `written` are averages per node. `payload` is the payload size of one message in
/// bytes.
pub fn check_disk(report: &mut Report, messages: u64, bytes: u64, written: Option<u64>, payload: usize) {
    let per_message = bytes as f64 / messages as f64;
    report.add_row("disk", format!("{per_message:.0} bytes per message after shutdown ({bytes} in total)"));
    report.set("disk_bytes_per_message", json!(bytes / messages));
    if let Some(written) = written {
        let write_amplification = written as f64 / bytes.max(1) as f64;
        let written_per_message = written / messages;
        report.add_row(
            "",
            format!("{written_per_message} bytes written per message, {write_amplification:.2} per stored byte"),
        );
        report.set("written_bytes", json!(written));
        report.set("written_bytes_per_stored", json!(write_amplification));
    }
    // With fewer messages, the fixed overhead of the store dominates.
    if messages < 100_000 {
        return;
    }
    // The target allows 20% more than the payload, plus 160 bytes of overhead per message.
    let bytes_max = 1.2 * payload as f64 + 160.0;
    report.add_target("disk, bytes per message", per_message, AtMost(bytes_max.round()), "bytes");
    if let Some(written) = written {
        let write_amplification = written as f64 / bytes.max(1) as f64;
        report.add_target("disk, written per byte stored", write_amplification, AtMost(3.0), "bytes");
    }
}

#[cfg(test)]
mod tests {
    use clap::{FromArgMatches, Parser};
    use serde_json::Value;

    use super::super::phase::Pacing;
    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: Args,
    }

    /// Returns the name of each target that applies to a phase at `rate`, and whether the target was met.
    fn checked_targets(flags: &str, rate: f64, ack_ms: u64) -> Vec<(String, bool)> {
        let matches = <CommandLine as clap::CommandFactory>::command()
            .get_matches_from(["bench"].into_iter().chain(flags.split(' ')));
        let args = CommandLine::from_arg_matches(&matches).unwrap().args;
        let mut phase = PhaseStats::new(Pacing::Rate(rate), 1.0);
        let receivers = if args.workload == Workload::HotChannel || args.workload == Workload::FanOut {
            args.receivers()
        } else {
            1
        };
        phase.acked_in_window = rate as u64;
        phase.delivered_in_window = rate as u64 * receivers as u64;
        for latency in [&mut phase.ack, &mut phase.recv, &mut phase.last_recv] {
            latency.saturating_record(ack_ms * 1000);
        }
        let mut report = Report::new("w");
        check_steady(&mut report, &args, &phase);
        let summarize = |target: &Value| (target["name"].as_str().unwrap().to_owned(), target["met"] == true);
        report.json()["targets"].as_array().map(|list| list.iter().map(summarize).collect()).unwrap_or_default()
    }

    #[test]
    fn target_applies_only_to_runs_with_its_parameters() {
        assert_eq!(checked_targets("--workload pairs", 1000.0, 5), []);
        let at_5k = checked_targets("--workload pairs --rate 5000", 5000.0, 5);
        assert_eq!(at_5k.iter().map(|(_, met)| *met).collect::<Vec<_>>(), [false, true]);
        assert_eq!(checked_targets("--workload hot-channel --rate 15000 --receivers 200", 15_000.0, 5), []);
        let hot = checked_targets("--workload hot-channel --rate 15000", 15_000.0, 30);
        assert_eq!(hot.iter().map(|(_, met)| *met).collect::<Vec<_>>(), [true, true, false]);
        assert_eq!(checked_targets("--workload many-channels --channels 1000 --rate 30000", 30_000.0, 5), []);
        let many = checked_targets("--workload many-channels --channels 5000 --rate 30000", 30_000.0, 5);
        assert!(many.len() == 2 && many.iter().all(|(_, met)| *met), "{many:?}");
        assert_eq!(checked_targets("--workload fan-out --receivers 10000 --rate 2", 2.0, 149).len(), 1);
        let fan = checked_targets("--workload fan-out --receivers 10000 --rate 10", 10.0, 151);
        assert_eq!(fan.iter().map(|(_, met)| *met).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn disk_targets_do_not_apply_to_small_store() {
        let disk = |messages: u64| {
            let mut report = Report::new("pairs");
            super::check_disk(&mut report, messages, messages * 400, Some(messages * 1300), 256);
            report.json()["targets"].as_array().map(|t| t.iter().map(|t| t["met"] == true).collect::<Vec<_>>())
        };
        assert_eq!(disk(1000), None);
        assert_eq!(disk(100_000), Some(vec![true, false]));
    }
}
