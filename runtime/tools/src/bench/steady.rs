//! Workloads that keep a rate: `pairs`, `hot-channel`, `many-channels`, `fan-out` and `slow-readers`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::{Args, Workload};
use super::channels::Channels;
use super::message::Messages;
use super::phase::{Phase, Tick};
use super::plan::Plan;
use super::report::{self, Report, mib};
use super::saturate::{self, Say};
use super::server::Counters;
use super::target::Target;
use super::{targets, verify};

/// Keeps the rate that was asked for, or searches the highest, in the channels of `plan`.
///
/// # Errors
/// No run took place.
pub fn run(args: &Args, target: &Target, messages: &Messages, plan: Plan) -> Result<Report, String> {
    let clients = match args.workload {
        Workload::Pairs => format!("{} pairs of users", plan.rooms.len()),
        _ => format!("{} connections, {} channels", plan.uids.len(), plan.rooms.len()),
    };
    let mut channels = start(args, target, messages, plan)?;
    channels.tolerates = args.tolerate;
    let mut report = Report::new(&name(args.workload));
    report.row("clients", clients);
    let metrics = target.metrics();
    let before = metrics.as_deref().and_then(Counters::read);
    let threads_before = target.process.and_then(|p| p.cpu_by_thread().ok());
    let accepted_before = channels.accepted();
    let mut briefly = None;
    let phase = if args.saturate {
        let confirm = Duration::from_secs(args.seconds);
        let found = saturate::search(&mut channels, args.rate(), confirm, target, &mut Progress)?;
        briefly = Some(found.briefly);
        found.confirmed
    } else {
        Some(steady(args, target, &mut channels)?)
    };
    let most = match phase.as_ref().filter(|_| args.saturate) {
        Some(phase) => Some(saturate::overload(&mut channels, phase.rate, target.process)?),
        None => None,
    };
    let accepted = channels.accepted() - accepted_before;
    let mut figures = json!({});
    if let Some(briefly) = briefly {
        let text = match &phase {
            Some(phase) => format!("{:.0} messages/s, acked and delivered, both P99 below 100 ms", phase.rate),
            None => "no rate was sustained: is the machine busy with other work?".to_owned(),
        };
        report.row("saturation", text);
        report.row("", format!("{briefly:.0}/s for three seconds"));
    }
    if let Some(phase) = &phase {
        figures = report.phase(phase);
    }
    if let Some(most) = most {
        let (due, acked) = (most.rate, most.acked_in_time as f64 / most.seconds);
        let text =
            format!("{acked:.0}/s acked while {due:.0}/s were due, however late: {}", report::latency_row(&most.ack));
        report.row("bare throughput", text);
        figures["bare_throughput"] =
            json!({"rate_due": due, "rate_acked": acked, "send_ack": report::latency_json(&most.ack)});
    }
    if let Some(briefly) = briefly {
        figures["highest_rate_for_three_seconds"] = json!(briefly);
    }
    if let (Some(before), Some(after)) = (threads_before, target.process.and_then(|p| p.cpu_by_thread().ok())) {
        figures["server_threads"] = threads(&mut report, &before, &after, accepted);
    }
    figures["resident_bytes"] = json!(report.memory(target.process));
    if let (Some(before), Some(after)) = (before, metrics.as_deref().and_then(Counters::read)) {
        if let Some(nodes) = &target.nodes {
            figures["cluster"] = nodes.report(&mut report, &after.since(&before), accepted);
        }
        figures["server_counters"] = report.counters(&after.since(&before), accepted);
    }
    report.set("figures", figures);
    if let Some(phase) = &phase {
        targets::steady(&mut report, args, phase);
    }
    finish(args, target, messages, channels, &mut report)?;
    Ok(report)
}

/// `slow-readers`: the same rate twice, and between the two some receivers stop to read.
///
/// # Errors
/// No run took place.
pub fn with_slow_readers(args: &Args, target: &Target, messages: &Messages, plan: Plan) -> Result<Report, String> {
    let receivers = plan.rooms[0].receivers.clone();
    let slow = ((receivers.len() as f64 * args.stalled / 100.0).ceil() as usize).clamp(1, receivers.len() - 1);
    let mut channels = start(args, target, messages, plan)?;
    let mut report = Report::new(&name(args.workload));
    let resident = || target.process.and_then(|p| p.resident_bytes().ok());
    let mut memory = vec![resident()];
    let all = steady(args, target, &mut channels)?;
    if channels.outstanding() > 0 {
        // Without this phase there is nothing to compare with.
        finish(args, target, messages, channels, &mut report)?;
        return Ok(report);
    }
    memory.push(resident());
    let metrics = target.metrics();
    let counted = metrics.as_deref().and_then(Counters::read);
    // Spread over the group, and so over whatever the server keeps them in.
    channels.stall((0..slow).map(|i| receivers[i * receivers.len() / slow]));
    eprintln!("{slow} of {} receivers read no more", receivers.len());
    let others = steady(args, target, &mut channels)?;
    memory.push(resident());
    let (stalled, closed) = channels.stalled();
    report.row("all read", "");
    let before = report.phase(&all);
    report.row("some do not", format!("{stalled} of {}; the server closed {closed} of them", receivers.len()));
    let after = report.phase(&others);
    let mut lagged = BTreeMap::new();
    if let (Some(before), Some(after)) = (counted, metrics.as_deref().and_then(Counters::read)) {
        let added = after.since(&before);
        lagged = ["connections_lagged", "connections_caught_up", "recvs_missed", "recvs_caught_up"]
            .map(|name| (name, added.get(&format!("wukongim_{name}_total")).copied().unwrap_or(0.0)))
            .into();
        let [times, caught_up] = [lagged["connections_lagged"], lagged["connections_caught_up"]];
        report.row("", format!("{times} times one lagged, {caught_up} times one caught up"));
    }
    let grown = |what: fn(&Phase) -> &super::phase::Latency| {
        let [before, after] = [&all, &others].map(|phase| what(phase).value_at_quantile(0.99) as f64);
        (after / before.max(1.0) - 1.0) * 100.0
    };
    let (recv, last) = (grown(|phase| &phase.recv), grown(|phase| &phase.last));
    report.row("others' P99", format!("RECV {recv:+.0} %, last RECV {last:+.0} %"));
    if let [Some(start), Some(middle), Some(end)] = memory[..] {
        let text =
            format!("{:.1} MiB, {:.1} after all read, {:.1} after some did not", mib(start), mib(middle), mib(end));
        report.row("server memory", text);
    }
    report.set(
        "figures",
        json!({
            "all_read": before, "some_stalled": after, "stalled": stalled, "closed_by_the_server": closed,
            "lagged": lagged,
            "recv_p99_growth_percent": recv, "last_recv_p99_growth_percent": last, "resident_bytes": memory,
        }),
    );
    targets::slow_readers(&mut report, recv);
    finish(args, target, messages, channels, &mut report)?;
    Ok(report)
}

fn name(workload: Workload) -> String {
    format!("{workload:?}").to_lowercase()
}

fn start(args: &Args, target: &Target, messages: &Messages, plan: Plan) -> Result<Channels, String> {
    let (connections, rooms) = (plan.uids.len(), plan.rooms.len());
    let channels = Channels::start(target, messages.clone(), plan, args.payload)?;
    eprintln!(
        "{connections} connections, {rooms} channels of {:.0} receivers, {} byte payloads, encrypted, persisted",
        channels.fan_out(),
        args.payload
    );
    Ok(channels)
}

/// What was not acked and delivered by now is lost; what was, must be stored.
fn finish(
    args: &Args,
    target: &Target,
    messages: &Messages,
    channels: Channels,
    report: &mut Report,
) -> Result<(), String> {
    report.set("accepted", json!(channels.accepted()));
    let (mut flaws, expected) = channels.finish();
    if args.verify && flaws.is_empty() {
        eprintln!("reading {} channels back", expected.len());
        let found = verify::verify(target, messages, &expected, &mut flaws)?;
        report.row("stored", format!("{found} messages read back, each accepted one once, no gap"));
    }
    report.flaws(&flaws);
    Ok(())
}

/// Keeps the rate. What is late is waited for as long as anything still comes; what is missing then is lost.
fn steady(args: &Args, target: &Target, channels: &mut Channels) -> Result<Phase, String> {
    let (warm_up, measured) = (Duration::from_secs(args.warmup), Duration::from_secs(args.seconds));
    channels.run(args.rate(), warm_up, measured, target.process, &mut |tick| {
        Progress.tick(tick);
        ControlFlow::Continue(())
    })?;
    let mut before = channels.outstanding();
    // Beyond the server's own deadline for owed acks.
    while !channels.drain(Duration::from_secs(15))? && channels.outstanding() < before {
        before = channels.outstanding();
        eprintln!("{before} acks and deliveries are late");
    }
    Ok(channels.settled())
}

/// Where the server's time went, by thread.
fn threads(report: &mut Report, before: &BTreeMap<String, f64>, after: &BTreeMap<String, f64>, messages: u64) -> Value {
    let spent = |name: &String, after: f64| after - before.get(name).unwrap_or(&0.0);
    let mut spent: Vec<(&String, f64)> = after.iter().map(|(name, after)| (name, spent(name, *after))).collect();
    spent.sort_by(|a, b| b.1.total_cmp(&a.1));
    let per_message = 1e6 / messages.max(1) as f64;
    let told: Vec<String> = spent
        .iter()
        .filter(|(_, s)| s * per_message >= 0.05)
        .map(|(name, s)| format!("{name} {:.1}", s * per_message))
        .collect();
    report.row("server threads", format!("µs per message over the whole run: {}", told.join(", ")));
    spent.iter().map(|(name, s)| ((*name).clone(), json!(s))).collect()
}

/// Says on stderr how a run goes.
struct Progress;

impl Say for Progress {
    fn tick(&mut self, tick: &Tick) {
        let ms = |us: u64| us as f64 / 1000.0;
        eprintln!(
            "{:3} s {} {:.0}/s  sent {}  acked {}  delivered {}  waiting {}  P99 so far: SENDACK {:.1} RECV {:.1} ms",
            tick.second,
            if tick.warming { "warm-up" } else { "measure" },
            tick.rate,
            tick.sent,
            tick.acked,
            tick.delivered,
            tick.unacked,
            ms(tick.ack_p99_us),
            ms(tick.recv_p99_us),
        );
    }

    fn tried(&mut self, phase: &Phase, why_not: Option<&str>) {
        let busy = if phase.own_share() > report::OWN_SHARE_MAX { ", generator busy" } else { "" };
        match why_not {
            None => eprintln!("==> {:.0}/s: sustained{busy}", phase.rate),
            Some(why) => eprintln!("==> {:.0}/s: not sustained ({why}){busy}", phase.rate),
        }
    }
}
