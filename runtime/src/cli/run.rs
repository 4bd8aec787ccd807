//! `wukongim run`: from the start of a node to its end.

use super::banner;
use super::config::{RunArgs, log_filter};
use super::layers::ConfigLayers;
use super::reload::{self, LogFilterHandle};
use super::show_config::EXIT_INVALID_CONFIG;
use crate::logging;
use crate::node::{ListenAddrs, Node, OnHalt, ShutdownOutcome};
use serde_json::json;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Instant;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::Layer as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use wukong_api::bootstrap::ClusterJoinError;
use wukong_api::error::StoreFault;

/// The disk failed: the node can promise nothing more.
const EXIT_HALTED: u8 = 70;

pub fn run(args: RunArgs, layers: &ConfigLayers) -> ExitCode {
    let log = match log_to_stderr(args.log_spec()) {
        Ok(log) => log,
        Err(e) => return fail(&format!("--log {}: {e}. Try --log info.", args.log_spec())),
    };
    abort_on_panic();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return fail(&format!("cannot start: {e}")),
    };
    runtime.block_on(serve(&args, layers, log))
}

fn fail(error: &str) -> ExitCode {
    // A failure to print changes nothing about the failure.
    let _ = writeln!(io::stderr(), "wukongim: {error}");
    ExitCode::FAILURE
}

async fn serve(args: &RunArgs, layers: &ConfigLayers, log: LogFilterHandle) -> ExitCode {
    let started_at = Instant::now();
    let (reload_trigger, hangups) = sync_channel(1);
    let mut signals = match Signals::new(reload_trigger) {
        Ok(signals) => signals,
        Err(e) => return fail(&format!("cannot listen for signals: {e}")),
    };
    let config = match args.node_config() {
        Ok(config) => config,
        Err(error) => {
            fail(&error);
            return ExitCode::from(EXIT_INVALID_CONFIG);
        }
    };
    banner::print_line(&format!("wukongim    {}", env!("CARGO_PKG_VERSION")));
    let files_limit = banner::raise_open_files_limit();
    if let Some(path) = &layers.file {
        banner::print_line(&format!("config      {}", path.display()));
    }
    layers.warnings.iter().chain(&args.webhooks.unused_setting_warnings()).for_each(|warning| banner::warn(warning));
    args.tls.unused_setting_warning().iter().for_each(|warning| banner::warn(warning));
    layers.unknown.iter().for_each(|unknown| tracing::warn!("{unknown}"));
    if args.unsafe_no_sync() {
        banner::warn("writes are not synced (a test switch): a power failure loses acknowledged messages.");
    }
    let start_result = tokio::select! {
        biased;
        start_result = Node::start(config.clone(), on_halt()) => start_result,
        () = signals.wait_for_shutdown() => {
            banner::print_line("stopped");
            return ExitCode::SUCCESS;
        }
    };
    let node = match start_result {
        Ok(node) => node,
        Err(e) => return fail(&e.to_string()),
    };
    if let Err(e) = reload::spawn(hangups, layers, node.reload_handle(), log) {
        banner::warn(&format!("SIGHUP will reload nothing: {e}"));
    }
    banner::print_startup(&config, &node);
    banner::print_self_check(&config, files_limit, node.file_budget);

    let ready = tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => false,
        error = node.wait_for_cluster_mismatch() => return shutdown_on_mismatch(node, &error).await,
        () = node.wait_until_ready() => true,
        () = banner::report_missing_peers(&node) => false,
    };
    if ready {
        if let Some(path) = &args.ready_file
            && let Err(e) = write_ready_file(path, node.listen_addrs)
        {
            return fail(&format!("cannot write the ready file {}: {e}", path.display()));
        }
        banner::print_ready(&node, started_at.elapsed(), config.token_auth);
        // Once more, where it is seen.
        layers.unknown.iter().for_each(|unknown| banner::warn(unknown));
        tokio::select! {
            () = signals.wait_for_shutdown() => {}
            error = node.wait_for_cluster_mismatch() => return shutdown_on_mismatch(node, &error).await,
        }
    }
    banner::print_line("stopping: finishing what was accepted (a second signal ends at once)");
    tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => {
            banner::print_line("ended at once");
            // Not by way of the destructors, which would wait for what the user no longer waits for.
            std::process::exit(1);
        }
        outcome = node.shutdown() => match outcome {
            Ok(ShutdownOutcome::Clean) => banner::print_line("stopped"),
            Ok(ShutdownOutcome::Incomplete) => banner::print_line("stopped; some work was not finished in time, and its senders will ask again"),
            Ok(ShutdownOutcome::DiskTimeout) => {
                banner::print_line("ended without waiting for the disk, which does not answer; what was acknowledged is on it");
                std::process::exit(0);
            }
            Err(fault) => {
                tracing::error!("{fault}. {}", remedy(fault));
                return ExitCode::from(EXIT_HALTED);
            }
        },
    }
    ExitCode::SUCCESS
}

/// Ends a node that differs from the stored state of its cluster.
async fn shutdown_on_mismatch(node: Node, error: &ClusterJoinError) -> ExitCode {
    if let Err(fault) = node.shutdown().await {
        tracing::error!("{fault}. {}", remedy(fault));
    }
    fail(&error.to_string())
}

/// What asks the server to stop, or to reload.
struct Signals {
    term: Signal,
    int: Signal,
    hangup: Signal,
    reload_trigger: SyncSender<()>,
    /// It was started in a terminal, which has not gone yet.
    in_terminal: bool,
}

impl Signals {
    fn new(reload_trigger: SyncSender<()>) -> io::Result<Self> {
        let in_terminal = io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            reload_trigger,
            in_terminal,
        })
    }

    async fn wait_for_shutdown(&mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.term.recv() => return,
                _ = self.int.recv() => return,
                _ = self.hangup.recv() => {
                    // A terminal that goes says so more than once, and only the first time means a stop.
                    if std::mem::take(&mut self.in_terminal) {
                        return;
                    }
                    // One that waits already will read the same files.
                    let _ = self.reload_trigger.try_send(());
                }
            }
        }
    }
}

fn log_to_stderr(filter: &str) -> Result<LogFilterHandle, String> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(log_filter(filter)?);
    let fmt_layer = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(|| logging::LogWriter)
        // They would be printed in a way that panics when nobody can read them.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(fmt_layer.with_filter(filter)).init();
    Ok(handle)
}

/// No half-dead node: a panic anywhere ends the process, in builds that unwind too.
fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
}

fn on_halt() -> OnHalt {
    Arc::new(|shard, fault| {
        tracing::error!(shard = shard.0, "the node ends, because its disk failed: {fault}. {}", remedy(fault));
        std::process::exit(i32::from(EXIT_HALTED));
    })
}

fn remedy(fault: StoreFault) -> &'static str {
    match fault {
        StoreFault::Io => {
            "What was acknowledged is on disk; the newest messages may be unknown to their senders, who send them again. \
             Look at the system log for errors of the disk, then start again."
        }
        StoreFault::Full => "Free some space on the disk of the data directory, or enlarge it, then start again.",
        StoreFault::ResourceLimit => {
            "The disk is well; the server ran into a limit, mostly that of open files. Raise it (`ulimit -n` in the shell, LimitNOFILE= in \
             the systemd unit, --ulimit nofile= of a container), then start again."
        }
        StoreFault::Corrupt => {
            "Keep a copy of the data directory and check the disk. If it does not start again, `wukongim check-data` says what to do."
        }
    }
}

/// Appears whole or not at all.
fn write_ready_file(path: &Path, addrs: ListenAddrs) -> io::Result<()> {
    let text = json!({
        "tcp": addrs.tcp.to_string(),
        "tls_tcp": addrs.tls_tcp.map(|addr| addr.to_string()),
        "wss": addrs.wss.map(|addr| addr.to_string()),
        "ws": addrs.websocket.to_string(),
        "http": addrs.http.to_string(),
        "manager": addrs.console.map(|addr| addr.to_string()),
        "peers": addrs.peers.map(|addr| addr.to_string()),
        "demo": addrs.demo.map(|addr| addr.to_string()),
        "pid": std::process::id(),
    });
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".part");
    fs::write(&temp_path, format!("{text}\n"))?;
    fs::rename(&temp_path, path)
}
