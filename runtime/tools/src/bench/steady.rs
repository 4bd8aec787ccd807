//! Runs the constant-load workloads: `pairs`, `fan-out` and `offline-group`.
//!
//! A phase is a warm-up followed by a measurement window at the same send rate. A receiver is a client connection that
//! receives the messages of a channel.

use anyhow::Result;
use clap::ValueEnum;
use std::ops::ControlFlow;
use std::time::Duration;

use serde_json::json;

use super::args::{Args, Workload};
use super::channels::ChannelLoad;
use super::costs::CostMeter;
use super::message::MessageFactory;
use super::phase::PhaseStats;
use super::plan::Plan;
use super::report::{self, Report};
use super::saturate;
use super::target::Target;
use super::verify::{ExpectedChannel, verify_and_report};

/// Sends messages to the channels of `plan` at `--rate` or with `--in-flight`, and returns the report. With
/// `--saturate`, searches for the highest rate that the server sustains instead.
///
/// # Errors
/// Fails if the run cannot be set up, or if polling the sockets or an API request fails.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory, plan: Plan) -> Result<Report> {
    let mut report = Report::new(&workload_name(args.workload));
    let clients = match args.workload {
        Workload::Pairs if args.users.is_none() => format!("{} pairs of users", plan.channels.len()),
        Workload::OfflineGroup => format!("{} of {} members are connected", plan.uids.len(), args.members()),
        _ => format!("{} connections, {} channels", plan.uids.len(), plan.channels.len()),
    };
    report.add_row("clients", clients);
    let mut channels = start(args, target, messages, plan)?;
    measure(args, target, &mut channels, &mut report)?;
    finish(args, target, messages, channels, &mut report)?;
    Ok(report)
}

/// Applies the load that `args` selects to `channels`, and adds the results to `report`.
///
/// # Errors
/// Fails if polling the sockets fails.
pub fn measure(args: &Args, target: &Target, channels: &mut ChannelLoad, report: &mut Report) -> Result<()> {
    channels.tolerate_violations = args.tolerate;
    let meter = CostMeter::start(target);
    let accepted_before = channels.accepted();
    let mut short_run_rate = None;
    let phase = if args.saturate {
        let confirm_duration = Duration::from_secs(args.seconds);
        let result = saturate::search(channels, args.rate(), confirm_duration, target)?;
        short_run_rate = Some(result.short_run_rate);
        result.confirmed
    } else {
        Some(run_phase(args, target, channels)?)
    };
    let overload = match phase.as_ref().filter(|_| args.saturate) {
        Some(phase) => Some(saturate::run_overload(channels, phase.rate, target.process)?),
        None => None,
    };
    let accepted = channels.accepted() - accepted_before;
    let costs = meter.stop();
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
        let offered = overload.rate;
        let acked = overload.acked_in_window as f64 / overload.seconds;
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
    results["costs"] = costs.report(report, accepted, "message");
    if let Some(deltas) = costs.counter_deltas() {
        results["server_counters"] = report.add_counters(&deltas, accepted);
    }
    results["resident_bytes"] = json!(report.add_memory(target.process));
    report.set("results", results);
    Ok(())
}

pub(super) fn workload_name(workload: Workload) -> String {
    workload.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Logs in the users of `plan`, and prints a summary of the load. Also sends one message to each channel, so that the
/// server has all channels in memory before the measurement.
///
/// # Errors
/// Fails if the server is unreachable, rejects a login or does not respond.
pub fn start(args: &Args, target: &Target, messages: &MessageFactory, plan: Plan) -> Result<ChannelLoad> {
    let connections = plan.uids.len();
    let channel_count = plan.channels.len();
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
/// stored messages, unless a violation was already found. Returns the expected contents of the channels.
///
/// # Errors
/// Fails if an API request fails.
pub fn finish(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    channels: ChannelLoad,
    report: &mut Report,
) -> Result<Vec<ExpectedChannel>> {
    report.set("accepted", json!(channels.accepted()));
    let (mut violations, expected) = channels.finish();
    if args.verify {
        verify_and_report(target, messages, &expected, &mut violations, report)?;
    }
    report.add_violations(&violations);
    Ok(expected)
}

/// Runs one phase, and then waits for late SENDACKs and deliveries. The wait ends when all have arrived,
/// when none arrives for 15 s, or when a connection is lost.
fn run_phase(args: &Args, target: &Target, channels: &mut ChannelLoad) -> Result<PhaseStats> {
    let warmup = Duration::from_secs(args.warmup);
    let measured = Duration::from_secs(args.seconds);
    channels.run(args.pacing(), warmup, measured, target.process, &mut |tick| {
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
