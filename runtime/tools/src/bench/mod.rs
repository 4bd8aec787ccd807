//! `wukongim bench`: a load generator that measures a server and checks that it handles every message correctly.
//!
//! This module validates the arguments, optionally starts local servers, and runs the selected workload.
//! docs/reference/benchmarks.md explains the results.

mod aged;
mod args;
mod callers;
mod channels;
mod check;
mod corpus;
mod costs;
mod failover;
#[cfg(test)]
pub(crate) mod fake;
mod http_send;
mod idle;
mod login;
mod message;
mod messenger;
mod net;
mod nodes;
mod offline;
mod phase;
mod plan;
mod probe;
mod report;
mod rng;
mod saturate;
mod search;
mod self_host;
mod server;
mod sparse;
mod steady;
mod sync;
mod target;
#[cfg(test)]
mod tests;
mod validate;
mod verify;

use anyhow::{Context, Result, anyhow, bail};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use wukong_util::platform;

use serde_json::json;
use wukong_client::sys::random;

pub use args::{Args, Workload};
use message::MessageFactory;
use messenger::Backend;
use report::Report;
use self_host::{LocalServer, StartOptions, pin_to_cpu, raise_fd_limit};
use server::Process;
use target::Target;

/// Runs a workload and prints the report. `build` describes the build of this program, as in `--version`.
///
/// The exit code is 0 on success, 1 if the run found a violation (incorrect server behavior, such as a lost message),
/// and 2 if the run could not be performed.
#[must_use]
pub fn run(args: &Args, build: &str) -> ExitCode {
    match try_run(args, build) {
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

fn try_run(args: &Args, build: &str) -> Result<Report> {
    validate::check_args(args)?;
    let fd_limit = raise_fd_limit();
    let connections = args.connections();
    // Reserve 50 file descriptors for everything other than client connections.
    if fd_limit < connections as u64 + 50 {
        bail!(
            "{connections} connections need more file descriptors than the limit of {fd_limit}; raise it (ulimit -Hn)"
        );
    }
    // A late wakeup would count as latency of the server.
    platform::request_precise_timers();
    let mut host_info = probe::host_info();
    let round_trip = probe::measure_round_trip().context("failed to measure the loopback latency")?;
    host_info["loopback"] = round_trip.json();
    // The CPU to pin the load generator to. With a single local server, the default is CPU 1, because the server's
    // default is CPU 0.
    let pin_cpu = match (args.pin, args.no_pin || args.nodes > 1 || !platform::HAS_CPU_AFFINITY, args.self_host) {
        (Some(cpu), ..) => Some(cpu),
        (None, false, true) if host_info["cpus"].as_u64().unwrap_or(1) > 1 => Some(1),
        _ => None,
    };

    let shards = args.shards.map(|shards| format!("--shards={shards}"));
    let backend = (args.workload == Workload::Messenger).then(Backend::start).transpose()?;
    let server_args: Vec<String> =
        backend.iter().flat_map(Backend::server_args).chain(shards).chain(args.server_args.clone()).collect();
    let mut servers = Vec::new();
    if args.self_host {
        let parent = args.data_dir.clone().unwrap_or_else(std::env::temp_dir);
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
            cpu: server_cpu(args, pin_cpu),
            nodes: args.nodes.into(),
            search: args.workload == Workload::Search,
            client_api: backend.is_some(),
            token_auth: args.token_auth || backend.is_some(),
        };
        servers = LocalServer::start(&options)?;
    }
    if let Some(cpu) = pin_cpu {
        pin_to_cpu(cpu)?;
    }
    let target = build_target(args, &servers)?;
    let server_build = target.server_build();
    let result = run_workload(args, &target, backend.as_ref(), &mut servers, pin_cpu);
    let mut report = result.map_err(|reason| {
        servers.iter().fold(reason, |reason, server| anyhow!("{reason:#}\nServer log:\n{}", server.log_tail()))
    })?;
    if let Some(nodes) = &target.nodes {
        nodes.report(&mut report);
    }
    if args.self_host {
        stop_servers(&mut servers, &mut report, args);
    }
    report.set("host", host_info);
    report.add_builds(server_build.as_deref(), build);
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

fn build_target(args: &Args, servers: &[LocalServer]) -> Result<Target> {
    let process = |pid: u32| Process::from_pid(pid).with_context(|| format!("--server-pid {pid}"));
    let mut target = Target {
        nodes: None,
        addr: ([127, 0, 0, 1], 0).into(),
        http: args.http.clone(),
        metrics: args.metrics.clone(),
        http_token: args.http_token.clone(),
        token_auth: args.token_auth,
        jwt_secret: None,
        ws: args.ws,
        version: args.protocol,
        process: None,
    };
    if args.self_host {
        target.attach(servers, args)?;
        return Ok(target);
    }
    let addr = match (&args.addr, &args.http) {
        (Some(addr), _) => Target::resolve(addr)?,
        (None, Some(http)) => Target::route(http, &args.http_token, args.ws)?,
        (None, None) => ([127, 0, 0, 1], 5100).into(),
    };
    Ok(Target { addr, process: args.server_pid.map(process).transpose()?, ..target })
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
        "channels": args.channels(), "members": args.members(), "senders": args.senders, "receivers": args.receivers(),
        "messages": args.messages(), "repeat": args.repeat(), "kill": args.kill,
        "payload": args.payload, "seconds": args.seconds, "warmup": args.warmup,
        "verify": args.verify, "pin": pin_cpu, "server_cpu": server_cpu(args, pin_cpu), "nodes": args.nodes,
        "shards": args.shards, "in_flight": args.in_flight, "callers": args.callers, "users": args.users,
        "idle": args.idle, "conversations": args.conversations, "groups": args.groups,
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
    // In these workloads, much of the data describes channels, so the size per message would be misleading.
    let has_few_messages_per_channel =
        matches!(args.workload, Workload::Sparse | Workload::Sync | Workload::OfflineGroup | Workload::Messenger);
    if let Some(accepted) = report.json()["accepted"].as_u64().filter(|n| *n > 0 && !has_few_messages_per_channel) {
        // In `aged`, the process that wrote the messages has exited, so its count of written bytes is unavailable.
        report.add_disk_usage(accepted, bytes, written.filter(|_| args.workload != Workload::Aged));
    }
    if args.keep || report.has_failed() {
        servers.iter_mut().for_each(|server| eprintln!("server data and log kept in {}", server.keep().display()));
    }
}

fn run_workload(
    args: &Args,
    target: &Target,
    backend: Option<&Backend>,
    servers: &mut [LocalServer],
    pin_cpu: Option<usize>,
) -> Result<Report> {
    let messages = MessageFactory::new(random());
    let run_id = messages.run_id();
    let receivers = args.receivers();
    let idle_time = Duration::from_secs(args.seconds);
    match args.workload {
        Workload::Messenger => {
            messenger::run(args, target, &messages, backend.context("messenger needs a backend")?, servers, pin_cpu)
        }
        Workload::Pairs => {
            let shared = args.users.map(|users| plan::shared_pairs(&run_id, users, args.pairs));
            steady::run(args, target, &messages, shared.unwrap_or_else(|| plan::pairs(&run_id, args.pairs)))
        }
        Workload::FanOut => steady::run(args, target, &messages, plan::fan_out(target, &run_id, receivers, 0)?),
        Workload::OfflineGroup => {
            let plan = plan::fan_out(target, &run_id, receivers, args.members() - receivers - 1)?;
            // The server writes the members' own rows after it has created the group.
            std::thread::sleep(Duration::from_secs(args.idle));
            steady::run(args, target, &messages, plan)
        }
        Workload::Aged => aged::run(args, target, &messages, servers, pin_cpu),
        Workload::Idle => idle::run(target, &messages, args.conns, idle_time),
        Workload::OfflineSync => offline::run(args, target, &messages),
        Workload::Failover => {
            failover::run(args, target, &messages, servers.last_mut().context("failover needs --self-host")?)
        }
        Workload::Search => search::run(args, target),
        Workload::Sparse => sparse::run(args, target, &messages, servers, pin_cpu),
        Workload::HttpSend => http_send::run(args, target, &messages),
        Workload::Sync => sync::run(args, target, &messages),
    }
}
