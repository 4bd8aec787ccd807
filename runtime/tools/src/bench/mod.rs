//! `wukongim bench`: a load generator that measures a server and checks that it handles every message correctly.
//!
//! This module validates the arguments, optionally starts local servers, and runs the selected workload.
//! docs/reference/benchmarks.md explains the results.

mod args;
mod channels;
mod check;
mod corpus;
mod failover;
#[cfg(test)]
pub(crate) mod fake;
mod first_ack;
mod idle;
mod login;
mod message;
mod net;
mod nodes;
mod offline;
mod phase;
mod plan;
mod probe;
mod report;
mod restart;
mod saturate;
mod search;
mod self_host;
mod server;
mod steady;
mod storm;
mod target;
#[cfg(test)]
mod tests;
mod thresholds;
mod verify;
mod webhook;

use anyhow::{Context, Result, anyhow, bail};
use std::num::NonZeroU64;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use wukong_client::sys::random;

pub use args::{Args, Workload};
use message::MessageFactory;
use nodes::Nodes;
use report::Report;
use self_host::{LocalServer, StartOptions, pin_to_cpu, raise_fd_limit};
use server::Process;
use target::Target;

/// The maximum `--payload` in bytes. It equals this server's payload limit, which keeps an encrypted RECV within the 1
/// MiB that clients accept.
const PAYLOAD_MAX: usize = 700 * 1024;

/// Runs a workload and prints the report.
///
/// The exit code is 0 on success, 1 if the run found a violation (incorrect server behavior, such as a lost message),
/// and 2 if the run could not be performed.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    match try_run(args) {
        Ok(report) => {
            print!("{}", report.text());
            ExitCode::from(u8::from(report.has_failed()))
        }
        Err(reason) => {
            eprintln!("bench: {reason:#}");
            ExitCode::from(2)
        }
    }
}

fn try_run(args: &Args) -> Result<Report> {
    check_args(args)?;
    let fd_limit = raise_fd_limit();
    let connections = args.connections();
    // Reserve 50 file descriptors for everything other than client connections.
    if fd_limit < connections as u64 + 50 {
        bail!(
            "{connections} connections need more file descriptors than the limit of {fd_limit}; raise it (ulimit -Hn)"
        );
    }
    // The send schedule needs more precise sleeps than the kernel's default timer slack of 50 µs allows.
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
    let mut host_info = probe::host_info();
    let round_trip = probe::measure_round_trip().context("failed to measure the loopback latency")?;
    host_info["loopback"] = round_trip.json();
    // The CPU to pin the load generator to. With a single local server, the default is CPU 1, because the server's
    // default is CPU 0.
    let pin_cpu = match (args.pin, args.no_pin || args.nodes > 1, args.self_host) {
        (Some(cpu), ..) => Some(cpu),
        (None, false, true) if host_info["cpus"].as_u64().unwrap_or(1) > 1 => Some(1),
        _ => None,
    };

    let webhook_receiver = args.webhook.map(webhook::WebhookReceiver::bind).transpose().context("--webhook")?;
    let server_args: Vec<String> = webhook_receiver
        .iter()
        .flat_map(webhook::WebhookReceiver::server_args)
        .chain(args.server_args.clone())
        .collect();
    let mut servers = Vec::new();
    if args.self_host {
        let parent = args.store.as_ref().or(args.data_dir.as_ref()).cloned().unwrap_or_else(std::env::temp_dir);
        std::fs::create_dir_all(&parent).with_context(|| format!("{}", parent.display()))?;
        let kind = probe::file_system(&parent);
        if kind == "tmpfs" || kind == "ramfs" {
            bail!(
                "{} is on an in-memory file system, where syncs are free; set --data-dir to a real disk",
                parent.display()
            );
        }
        let sync = probe::measure_sync(&parent).with_context(|| format!("{}", parent.display()))?;
        host_info["file_system"] = json!(kind);
        host_info["sync_4k"] = sync.json();
        eprintln!(
            "host: 4 KiB fdatasync P50 {} P99 {} µs; loopback round trip P50 {} µs",
            sync.p50, sync.p99, round_trip.p50
        );
        let options = StartOptions {
            program: args.server_bin.as_deref(),
            args: &server_args,
            parent: &parent,
            store: args.store.as_deref(),
            cpu: server_cpu(args, pin_cpu),
            nodes: args.nodes.into(),
            search: args.workload == Workload::Search,
            token_auth: args.token_auth,
        };
        servers = LocalServer::start(&options)?;
    }
    if let Some(cpu) = pin_cpu {
        pin_to_cpu(cpu)?;
    }
    if let Some(webhook_receiver) = &webhook_receiver {
        webhook_receiver.serve();
    }
    let target = Target { webhook: webhook_receiver.clone(), ..build_target(args, &servers)? };
    let result = run_workload(args, &target, servers.last_mut(), pin_cpu);
    let mut report = result.map_err(|reason| {
        servers.iter().fold(reason, |reason, server| anyhow!("{reason:#}\nServer log:\n{}", server.log_tail()))
    })?;
    if let Some(webhook_receiver) = &webhook_receiver {
        webhook_receiver.report(&mut report);
    }
    if args.self_host {
        stop_servers(&mut servers, &mut report, args);
    }
    report.set("host", host_info);
    if cfg!(debug_assertions) {
        report.add_note("this is a debug build: timings and target checks are not meaningful");
    }
    report.set("parameters", parameters(args, pin_cpu));
    report.tolerate_violations = args.tolerate;
    if let Some(path) = &args.json {
        write_json(path, &report)?;
    }
    if report.has_failed() && args.saturate {
        report.add_note("the violation occurred during the search for the highest rate");
    }
    Ok(report)
}

fn check_args(args: &Args) -> Result<()> {
    let rate = args.rate();
    if !(rate.is_finite() && (0.01..=10_000_000.0).contains(&rate)) {
        bail!("--rate {rate}: expected 0.01 to 10,000,000 messages per second");
    }
    if args.pairs == 0 || args.conns == 0 || args.seconds == 0 || args.senders == 0 || args.repeat() == 0 {
        bail!("--pairs, --conns, --seconds, --senders and --repeat must be above 0");
    }
    if args.channels() == 0 || args.receivers() == 0 {
        bail!("--channels and --receivers must be above 0");
    }
    if args.workload == Workload::SlowReaders && args.receivers() < 2 {
        bail!("--receivers 1: the slow-readers workload needs at least 2, one stalled and one reading");
    }
    if args.payload == 0 || args.payload > PAYLOAD_MAX {
        bail!("--payload {}: expected 1 to {PAYLOAD_MAX} bytes", args.payload);
    }
    if !(0.0..100.0).contains(&args.stalled) {
        bail!("--stalled {}: expected a percentage of at least 0 and below 100", args.stalled);
    }
    if args.messages() < args.channels() as u64
        && matches!(args.workload, Workload::OfflineSync | Workload::Restart | Workload::Search)
    {
        bail!("--messages must be at least --channels, so that each channel has a message");
    }
    if args.workload == Workload::Restart && !args.self_host {
        bail!("the restart workload restarts the server: add --self-host");
    }
    if args.workload == Workload::Search && !args.self_host {
        bail!("the search workload rebuilds the server's index: add --self-host");
    }
    if args.nodes > 1 && matches!(args.workload, Workload::Restart | Workload::Search) {
        bail!("the restart and search workloads measure a single node: remove --nodes");
    }
    if args.nodes < 3 && args.workload == Workload::Failover {
        bail!("the failover workload kills a node of a local cluster: add --self-host --nodes 3");
    }
    if args.store.is_some() && args.workload != Workload::Restart {
        bail!("--store requires --workload restart");
    }
    let creates_groups = matches!(
        args.workload,
        Workload::HotChannel
            | Workload::ManyChannels
            | Workload::FanOut
            | Workload::OfflineSync
            | Workload::SlowReaders
    );
    let api_uses = [
        (creates_groups, "this workload creates groups"),
        (args.verify, "--verify reads the channels back"),
        (args.token_auth, "--token-auth stores tokens"),
    ];
    match api_uses.iter().find(|(needed, _)| *needed && !args.self_host && args.http.is_none()) {
        Some((_, purpose)) => Err(anyhow!("{purpose} through the HTTP API: add --http host:port")),
        None => Ok(()),
    }
}

fn build_target(args: &Args, servers: &[LocalServer]) -> Result<Target> {
    let process = |pid: u32| Process::from_pid(pid).with_context(|| format!("--server-pid {pid}"));
    let base = Target {
        webhook: None,
        nodes: None,
        addr: ([127, 0, 0, 1], 0).into(),
        http: args.http.clone(),
        metrics: args.metrics.clone(),
        http_token: args.http_token.clone(),
        token_auth: args.token_auth,
        ws: args.ws,
        version: args.protocol,
        process: None,
    };
    Ok(match servers.first() {
        Some(server) => Target {
            addr: if args.ws { server.ws } else { server.tcp },
            http: Some(server.http.to_string()),
            process: Some(Process::from_pids(servers.iter().map(LocalServer::pid))),
            nodes: (servers.len() > 1).then(|| Nodes::wait_until_balanced(servers, args)).transpose()?,
            ..base
        },
        None => {
            let addr = match (&args.addr, &args.http) {
                (Some(addr), _) => Target::resolve(addr)?,
                (None, Some(http)) => Target::route(http, &args.http_token, args.ws)?,
                (None, None) => ([127, 0, 0, 1], 5100).into(),
            };
            Target { addr, process: args.server_pid.map(process).transpose()?, ..base }
        }
    })
}

/// Returns the CPU to pin the server to, or `None` to leave it unpinned. The server is pinned only if it is a single
/// local node and the load generator is pinned too (`pin_cpu` is set).
fn server_cpu(args: &Args, pin_cpu: Option<usize>) -> Option<usize> {
    pin_cpu.filter(|_| args.self_host && args.nodes == 1).map(|_| args.server_cpu)
}

fn parameters(args: &Args, pin_cpu: Option<usize>) -> serde_json::Value {
    json!({
        "addr": if args.self_host { Some("self-host") } else { args.addr.as_deref() },
        "token_auth": args.token_auth, "ws": args.ws,
        "protocol": args.protocol, "encrypted": true, "persisted": true, "server_args": args.server_args,
        "rate": args.rate, "saturate": args.saturate, "pairs": args.pairs, "conns": args.conns,
        "channels": args.channels(), "members": args.members, "senders": args.senders, "receivers": args.receivers(),
        "stalled_percent": args.stalled, "messages": args.messages(), "repeat": args.repeat(), "kill": args.kill,
        "payload": args.payload, "seconds": args.seconds, "warmup": args.warmup,
        "verify": args.verify, "pin": pin_cpu, "server_cpu": server_cpu(args, pin_cpu), "nodes": args.nodes,
    })
}

fn write_json(path: &Path, report: &Report) -> Result<()> {
    let text = format!("{:#}\n", report.json());
    std::fs::write(path, text).with_context(|| format!("--json {}", path.display()))
}

/// Stops the local servers and reports their disk usage, averaged over the nodes. An unclean shutdown is a violation.
fn stop_servers(servers: &mut [LocalServer], report: &mut Report, args: &Args) {
    let nodes = servers.len() as u64;
    let written =
        Process::from_pids(servers.iter().map(LocalServer::pid)).written_bytes().ok().map(|bytes| bytes / nodes);
    for reason in servers.iter_mut().filter_map(|server| server.stop().err()) {
        report.add_violation("server", 1, format!("{reason:#}"));
    }
    let bytes = servers.iter().map(LocalServer::disk_bytes).sum::<u64>() / nodes;
    report.set("disk_bytes", json!(bytes));
    if let Some(accepted) = report.json()["accepted"].as_u64().filter(|n| *n > 0) {
        // In the `restart` workload, the server process that wrote the messages has exited, so its count of written
        // bytes is no longer available.
        let written = written.filter(|_| args.workload != Workload::Restart);
        thresholds::check_disk(report, accepted, bytes, written, args.payload);
    }
    if args.keep || args.store.is_some() || report.has_failed() {
        servers.iter_mut().for_each(|server| eprintln!("server data and log kept in {}", server.keep().display()));
    }
}

fn run_workload(
    args: &Args,
    target: &Target,
    server: Option<&mut LocalServer>,
    pin_cpu: Option<usize>,
) -> Result<Report> {
    let messages = MessageFactory::new(random());
    let run_id = messages.run_id();
    let (senders, receivers) = (args.senders, args.receivers());
    let idle_time = Duration::from_secs(args.seconds);
    match args.workload {
        Workload::Pairs => steady::run(args, target, &messages, plan::pairs(&run_id, args.pairs)),
        Workload::HotChannel => {
            let plan = plan::hot_channel(target, &run_id, senders, receivers)?;
            steady::run(args, target, &messages, plan)
        }
        Workload::ManyChannels => {
            let (groups, members) = (args.channels(), usize::from(args.members));
            let plan = plan::many_channels(target, &run_id, groups, members, senders.min(groups))?;
            steady::run(args, target, &messages, plan)
        }
        Workload::FanOut => steady::run(args, target, &messages, plan::fan_out(target, &run_id, receivers)?),
        Workload::SlowReaders => {
            steady::run_slow_readers(args, target, &messages, plan::fan_out(target, &run_id, receivers)?)
        }
        Workload::Idle => idle::run(target, &messages, args.conns, idle_time),
        Workload::ConnectStorm => storm::run(target, &messages, args.conns, args.rate),
        Workload::OfflineSync => offline::run(args, target, &messages),
        Workload::Restart => restart::run(args, target, server.context("restart needs --self-host")?, pin_cpu),
        Workload::Failover => failover::run(args, target, &messages, server.context("failover needs --self-host")?),
        Workload::Search => search::run(args, target),
        Workload::FirstAck => first_ack::run(target, &messages, args.channels(), args.payload),
    }
}
