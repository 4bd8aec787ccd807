//! Runs the constant-rate workloads: `pairs`, `hot-channel`, `many-channels`, `fan-out` and `slow-readers`.
//!
//! A phase is a warm-up followed by a measurement window at the same send rate. A receiver is a client connection that
//! receives the messages of a channel.

use anyhow::Result;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::{Args, Workload};
use super::channels::ChannelLoad;
use super::message::MessageFactory;
use super::phase::PhaseStats;
use super::plan::Plan;
use super::report::{self, Report, mib};
use super::saturate;
use super::server::Counters;
use super::target::Target;
use super::{thresholds, verify};

/// Sends messages to the channels of `plan` at `--rate`, and returns the report. With `--saturate`, searches for the
/// highest rate that the server sustains instead.
///
/// # Errors
/// Fails if the run cannot be set up, or if polling the sockets or an API request fails.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory, plan: Plan) -> Result<Report> {
    let clients = match args.workload {
        Workload::Pairs => format!("{} pairs of users", plan.channels.len()),
        _ => format!("{} connections, {} channels", plan.uids.len(), plan.channels.len()),
    };
    let mut channels = start(args, target, messages, plan)?;
    channels.tolerate_violations = args.tolerate;
    let mut report = Report::new(&workload_name(args.workload));
    report.add_row("clients", clients);
    let metrics = target.metrics();
    let counters_before = metrics.as_deref().and_then(Counters::read);
    let threads_before = target.process.and_then(|p| p.cpu_by_thread().ok());
    let accepted_before = channels.accepted();
    let mut short_run_rate = None;
    let phase = if args.saturate {
        let confirm_duration = Duration::from_secs(args.seconds);
        let result = saturate::search(&mut channels, args.rate(), confirm_duration, target)?;
        short_run_rate = Some(result.short_run_rate);
        result.confirmed
    } else {
        Some(run_at_fixed_rate(args, target, &mut channels)?)
    };
    let overload = match phase.as_ref().filter(|_| args.saturate) {
        Some(phase) => Some(saturate::run_overload(&mut channels, phase.rate, target.process)?),
        None => None,
    };
    let accepted = channels.accepted() - accepted_before;
    let mut results = json!({});
    if let Some(short_run_rate) = short_run_rate {
        let text = match &phase {
            Some(phase) => {
                format!("{:.0} messages/s acked and delivered, SENDACK and RECV P99 below 100 ms", phase.rate)
            }
            None => "no rate was sustained; check whether the host is busy with other work".to_owned(),
        };
        report.add_row("saturation", text);
        report.add_row("", format!("{short_run_rate:.0}/s for three seconds"));
    }
    if let Some(phase) = &phase {
        results = report.add_phase(phase);
    }
    if let Some(overload) = overload {
        let (offered, acked) = (overload.rate, overload.acked_in_window as f64 / overload.seconds);
        let text = format!(
            "{acked:.0}/s acked at {offered:.0}/s offered, without a latency limit: {}",
            report::latency_row(&overload.ack)
        );
        report.add_row("bare throughput", text);
        results["bare_throughput"] =
            json!({"rate_offered": offered, "rate_acked": acked, "send_ack": report::latency_json(&overload.ack)});
    }
    if let Some(short_run_rate) = short_run_rate {
        results["highest_rate_for_three_seconds"] = json!(short_run_rate);
    }
    if let (Some(before), Some(after)) = (threads_before, target.process.and_then(|p| p.cpu_by_thread().ok())) {
        results["server_threads"] = report_threads(&mut report, &before, &after, accepted);
    }
    results["resident_bytes"] = json!(report.add_memory(target.process));
    if let (Some(before), Some(after)) = (counters_before, metrics.as_deref().and_then(Counters::read)) {
        if let Some(nodes) = &target.nodes {
            results["cluster"] = nodes.report(&mut report, &after.since(&before), accepted);
        }
        results["server_counters"] = report.add_counters(&after.since(&before), accepted);
    }
    report.set("results", results);
    if let Some(phase) = &phase {
        thresholds::check_steady(&mut report, args, phase);
    }
    finish(args, target, messages, channels, &mut report)?;
    Ok(report)
}

/// Runs the `slow-readers` workload: a baseline phase, then a phase at the same rate in which some receivers are
/// stalled (have stopped reading from their sockets).
///
/// # Errors
/// Fails if the run cannot be set up, or if polling the sockets or an API request fails.
pub fn run_slow_readers(args: &Args, target: &Target, messages: &MessageFactory, plan: Plan) -> Result<Report> {
    let receivers = plan.channels[0].receivers.clone();
    let slow_count = ((receivers.len() as f64 * args.stalled / 100.0).ceil() as usize).clamp(1, receivers.len() - 1);
    let mut channels = start(args, target, messages, plan)?;
    let mut report = Report::new(&workload_name(args.workload));
    let resident = || target.process.and_then(|p| p.resident_bytes().ok());
    let mut memory = vec![resident()];
    let baseline = run_at_fixed_rate(args, target, &mut channels)?;
    if channels.outstanding() > 0 {
        // Some SENDACKs or deliveries of the baseline phase never arrived, so there is no valid baseline to compare
        // with.
        finish(args, target, messages, channels, &mut report)?;
        return Ok(report);
    }
    memory.push(resident());
    let metrics = target.metrics();
    let counters_before = metrics.as_deref().and_then(Counters::read);
    // Choose receivers evenly across the group, so that they are also spread over the server's data structures.
    channels.stall((0..slow_count).map(|i| receivers[i * receivers.len() / slow_count]));
    eprintln!("{slow_count} of {} receivers stopped reading", receivers.len());
    let with_stalled = run_at_fixed_rate(args, target, &mut channels)?;
    memory.push(resident());
    let (stalled, closed) = channels.stalled_counts();
    report.add_row("all reading", "");
    let before = report.add_phase(&baseline);
    report.add_row(
        "some stalled",
        format!("{stalled} of {} receivers; the server closed {closed} of them", receivers.len()),
    );
    let after = report.add_phase(&with_stalled);
    let mut lagged = BTreeMap::new();
    if let (Some(before), Some(after)) = (counters_before, metrics.as_deref().and_then(Counters::read)) {
        let deltas = after.since(&before);
        lagged = ["connections_lagged", "connections_caught_up", "recvs_missed", "recvs_caught_up"]
            .map(|name| (name, deltas.get(&format!("wukongim_{name}_total")).copied().unwrap_or(0.0)))
            .into();
        let [lag_count, caught_up] = [lagged["connections_lagged"], lagged["connections_caught_up"]];
        report.add_row("", format!("connections started lagging {lag_count} times and caught up {caught_up} times"));
    }
    let p99_growth = |select: fn(&PhaseStats) -> &super::phase::Latency| {
        let [before, after] = [&baseline, &with_stalled].map(|phase| select(phase).value_at_quantile(0.99) as f64);
        (after / before.max(1.0) - 1.0) * 100.0
    };
    let (recv, last) = (p99_growth(|phase| &phase.recv), p99_growth(|phase| &phase.last_recv));
    report.add_row("P99 change", format!("RECV {recv:+.0} %, last RECV {last:+.0} % (receivers that kept reading)"));
    if let [Some(start), Some(middle), Some(end)] = memory[..] {
        let text = format!(
            "{:.1} MiB at the start, {:.1} after the baseline, {:.1} with stalled receivers",
            mib(start),
            mib(middle),
            mib(end)
        );
        report.add_row("server memory", text);
    }
    report.set(
        "results",
        json!({
            "all_read": before, "some_stalled": after, "stalled": stalled, "closed_by_server": closed,
            "lagged": lagged,
            "recv_p99_growth_percent": recv, "last_recv_p99_growth_percent": last, "resident_bytes": memory,
        }),
    );
    thresholds::check_slow_readers(&mut report, recv);
    finish(args, target, messages, channels, &mut report)?;
    Ok(report)
}

fn workload_name(workload: Workload) -> String {
    format!("{workload:?}").to_lowercase()
}

/// Logs in the users of `plan`, and prints a summary of the load. Also sends one message to each channel, so that the
/// server has all channels in memory before the measurement.
fn start(args: &Args, target: &Target, messages: &MessageFactory, plan: Plan) -> Result<ChannelLoad> {
    let (connections, channel_count) = (plan.uids.len(), plan.channels.len());
    let channels = ChannelLoad::start(target, messages.clone(), plan, args.payload)?;
    eprintln!(
        "{connections} connections, {channel_count} channels of {:.0} receivers, {} byte payloads, encrypted, \
         persisted",
        channels.average_fan_out(),
        args.payload
    );
    Ok(channels)
}

/// Ends the run and reports all violations, including missing SENDACKs and deliveries. With `--verify`, also checks the
/// stored messages, unless a violation was already found.
fn finish(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    channels: ChannelLoad,
    report: &mut Report,
) -> Result<()> {
    report.set("accepted", json!(channels.accepted()));
    let (mut violations, expected) = channels.finish();
    if args.verify && violations.is_empty() {
        eprintln!("reading {} channels back", expected.len());
        let message_count = verify::verify(target, messages, &expected, &mut violations)?;
        report.add_row(
            "stored",
            format!("{message_count} messages read back, each accepted message stored once, no gaps"),
        );
    }
    report.add_violations(&violations);
    Ok(())
}

/// Runs one phase at `--rate`, and then waits for late SENDACKs and deliveries. The wait ends when all have arrived,
/// when none arrives for 15 s, or when a connection is lost.
fn run_at_fixed_rate(args: &Args, target: &Target, channels: &mut ChannelLoad) -> Result<PhaseStats> {
    let (warmup, measured) = (Duration::from_secs(args.warmup), Duration::from_secs(args.seconds));
    channels.run(args.rate(), warmup, measured, target.process, &mut |tick| {
        tick.print();
        ControlFlow::Continue(())
    })?;
    let mut before = channels.outstanding();
    // 15 s is longer than the server's `SEND_TIMEOUT`, after which the server responds to a pending SEND with an error.
    while !channels.drain(Duration::from_secs(15))? && channels.outstanding() < before {
        before = channels.outstanding();
        eprintln!("waiting for {before} late SENDACKs and deliveries");
    }
    Ok(channels.last_phase())
}

/// Adds a row that shows, for each thread name, the server's CPU time per message. Returns the CPU seconds of each
/// thread name as JSON.
fn report_threads(
    report: &mut Report,
    before: &BTreeMap<String, f64>,
    after: &BTreeMap<String, f64>,
    messages: u64,
) -> Value {
    let cpu_used = |name: &String, after: f64| after - before.get(name).unwrap_or(&0.0);
    let mut cpu_used: Vec<(&String, f64)> = after.iter().map(|(name, after)| (name, cpu_used(name, *after))).collect();
    cpu_used.sort_by(|a, b| b.1.total_cmp(&a.1));
    let micros_per_message_factor = 1e6 / messages.max(1) as f64;
    let entries: Vec<String> = cpu_used
        .iter()
        // Omit threads whose value would be printed as 0.0.
        .filter(|(_, s)| s * micros_per_message_factor >= 0.05)
        .map(|(name, s)| format!("{name} {:.1}", s * micros_per_message_factor))
        .collect();
    report.add_row("server threads", format!("µs per message over the whole run: {}", entries.join(", ")));
    cpu_used.iter().map(|(name, s)| ((*name).clone(), json!(s))).collect()
}
