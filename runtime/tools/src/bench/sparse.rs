//! The `sparse` workload: sends one message to each of many person channels, and repeats this for each selected
//! `ChannelState`, such as new or evicted.
//!
//! A server defers part of the work for such a message until the channel quiesces. The costs of each state therefore
//! include an idle period after the last message.

use anyhow::Result;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::args::Args;
use super::channels::ChannelLoad;
use super::costs::{CostMeter, Costs};
use super::message::MessageFactory;
use super::report::Report;
use super::self_host::LocalServer;
use super::server::Counters;
use super::target::Target;
use super::{plan, steady};

/// The gauge of the channels that a node has in memory.
const RESIDENT_CHANNELS: &str = "wukongim_channels";
/// The channels count as evicted when the server has at most this share of them in memory.
const RESIDENT_SHARE_MAX: f64 = 0.01;
/// How often the number of channels in memory is read while waiting for the eviction.
const EVICTION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a channel when its message arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ChannelState {
    /// The channel does not exist yet
    New,
    /// The channel is in memory, but has been idle for --idle seconds
    Quiesced,
    /// The server has removed the idle channel from memory
    Evicted,
    /// The channel is unused since all nodes restarted (--self-host only)
    Restarted,
}

/// Measures each of `--states`. `servers` are the local nodes, and is empty for a running server.
///
/// # Errors
/// Fails if a login or a restart fails, or if a connection is lost while it is idle.
pub fn run(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    servers: &mut [LocalServer],
    pin_cpu: Option<usize>,
) -> Result<Report> {
    let mut target = target.clone();
    let mut report = Report::new("sparse");
    let mut results = json!({});
    report.add_row("clients", format!("{} connections, {} channels", args.users(), args.channels()));
    let plan = plan::shared_pairs(&messages.run_id(), args.users(), args.channels());
    let mut channels = ChannelLoad::connect(&target, messages.clone(), plan, args.payload)?;
    let resident_at_start = resident_channels(&target);
    for state in args.states() {
        match state {
            ChannelState::New | ChannelState::Quiesced => {}
            ChannelState::Evicted => wait_for_eviction(args, &target, &mut channels, resident_at_start, &mut report)?,
            ChannelState::Restarted => {
                eprintln!("restarting the server");
                LocalServer::restart(servers, args.kill, pin_cpu)?;
                target.attach(servers, args)?;
                channels.reconnect(&target)?;
                let resident_max = RESIDENT_SHARE_MAX * args.channels() as f64;
                if let Some(count) = resident_channels(&target).filter(|count| *count > resident_max) {
                    report.add_note(format!("the restart loaded {count} channels that had not quiesced; raise --idle"));
                }
            }
        }
        let name = format!("{state:?}").to_lowercase();
        eprintln!("sending to {} {name} channels", args.channels());
        report.add_row(&name, format!("one message to each channel; the costs include {} s of idle time", args.idle));
        let Some(measured) = measure(args, &target, &mut channels, state, &mut report)? else { break };
        results[&name] = measured;
    }
    report.set("results", results);
    steady::finish(args, &target, messages, channels, &mut report)?;
    Ok(report)
}

/// Sends one message to each channel, and adds the results to `report`. Returns them as JSON, or `None` if
/// responses are missing or a connection was lost. Both are violations.
fn measure(
    args: &Args,
    target: &Target,
    channels: &mut ChannelLoad,
    state: ChannelState,
    report: &mut Report,
) -> Result<Option<Value>> {
    let meter = CostMeter::start(target);
    let phase = channels.send_batch(args.channels() as u64, args.pacing(), &mut |sent| eprintln!("{sent} sent"))?;
    if phase.abort_reason.is_some() {
        return Ok(None);
    }
    channels.idle(Duration::from_secs(args.idle))?;
    let costs = meter.stop();
    let mut results = report.add_phase(&phase);
    if state == ChannelState::New && phase.accepted < phase.sent {
        let count = phase.sent - phase.accepted;
        report.add_note(format!("up to {count} channels are still new in the next state; lower --in-flight or --rate"));
    }
    results["costs"] = costs.report(report, phase.accepted, "message");
    results["server_counters"] =
        json!(costs.counter_deltas().map(|deltas| json!({ "messages": phase.accepted, "deltas": deltas })));
    // In the other states, the process reuses the memory that the channels had before.
    if matches!(state, ChannelState::New | ChannelState::Restarted) {
        results["channel_memory"] = report_channel_memory(&costs, report);
    }
    Ok(Some(results))
}

/// Adds the growth of the server's resident memory per channel that it loaded to `report`, and returns it as JSON. In a
/// cluster, each replica in memory counts as one channel.
fn report_channel_memory(costs: &Costs, report: &mut Report) -> Value {
    let channels = costs.increase(RESIDENT_CHANNELS).filter(|channels| *channels > 0.0);
    let per_channel = |gauge: &str| Some(costs.increase(gauge)? / channels?);
    let total = per_channel("process_resident_memory_bytes");
    let storage_caches: Option<f64> =
        ["wukongim_storage_memtable_bytes", "wukongim_storage_block_cache_bytes"].map(per_channel).into_iter().sum();
    let without_storage = total.zip(storage_caches).map(|(total, storage_caches)| total - storage_caches);
    if without_storage.is_some_and(|bytes| bytes <= 0.0) {
        report.add_note("too few channels to measure their memory; raise --channels".to_owned());
    }
    let show = |value: Option<f64>| value.map_or_else(|| "missing".to_owned(), |value| format!("{value:.0}"));
    report.add_row(
        "channel memory",
        format!(
            "resident bytes per channel: {}; without memtables and block cache: {}; channels in memory: {}",
            show(total),
            show(without_storage),
            show(channels)
        ),
    );
    json!({ "channels": channels, "bytes_per_channel": total, "bytes_per_channel_without_storage": without_storage })
}

/// Returns the number of channels in the memory of all nodes, or `None` if the server does not export it.
fn resident_channels(target: &Target) -> Option<f64> {
    Counters::read(&target.metrics()?)?.get(RESIDENT_CHANNELS)
}

/// Waits until at most `RESIDENT_SHARE_MAX` of the run's channels are in memory, or until `--evict-timeout` has passed.
/// `at_start` is the number of channels that the server had in memory before the run. Adds a note if the eviction could
/// not be confirmed.
fn wait_for_eviction(
    args: &Args,
    target: &Target,
    channels: &mut ChannelLoad,
    at_start: Option<f64>,
    report: &mut Report,
) -> Result<()> {
    let start = Instant::now();
    let timeout = Duration::from_secs(args.evict_timeout);
    eprintln!("waiting up to {timeout:?} until the server has evicted the channels");
    loop {
        let remaining = resident_channels(target).zip(at_start).map(|(now, at_start)| now - at_start);
        if remaining.is_some_and(|remaining| remaining <= RESIDENT_SHARE_MAX * args.channels() as f64) {
            return Ok(());
        }
        if start.elapsed() >= timeout {
            report.add_note(match remaining {
                Some(count) => format!("{count} channels were not evicted within {timeout:?}; raise --evict-timeout"),
                None => format!("the metric {RESIDENT_CHANNELS} is missing, so the eviction was not confirmed"),
            });
            return Ok(());
        }
        channels.idle(EVICTION_POLL_INTERVAL)?;
    }
}
