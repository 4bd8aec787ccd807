//! The `wukongim run` command: sets up logging and signal handling, starts the node, and shuts it down.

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
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Instant;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::Layer as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use wukong_api::bootstrap::ClusterJoinError;
use wukong_api::error::StoreFault;

const EXIT_SUCCESS: u8 = 0;
const EXIT_FAILURE: u8 = 1;
/// Exit code after a disk failure, when the node can no longer guarantee durability.
const EXIT_HALTED: u8 = 70;

/// Runs the server until it is stopped, and then exits the process.
pub fn run(args: RunArgs, layers: &ConfigLayers) -> ! {
    exit(run_until_stopped(args, layers))
}

/// Exits the process without running the destructors of C++ static objects.
///
/// RocksDB's threads can still be running, for example after a disk failure or when closing the database timed out.
/// These threads use static mutexes. [`std::process::exit`] would destroy the mutexes, and the process could then abort
/// instead of exiting with `code`.
fn exit(code: u8) -> ! {
    // SAFETY: this is the POSIX signature of `_exit`, which has no preconditions.
    unsafe extern "C" {
        safe fn _exit(status: std::ffi::c_int) -> !;
    }
    _exit(code.into())
}

fn run_until_stopped(args: RunArgs, layers: &ConfigLayers) -> u8 {
    let log = match log_to_stderr(args.log_spec()) {
        Ok(log) => log,
        Err(e) => return fail(&format!("--log {}: {e}. Try --log info.", args.log_spec())),
    };
    abort_on_panic();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return fail(&format!("failed to start the async runtime: {e}")),
    };
    runtime.block_on(serve(&args, layers, log))
}

/// Prints `error` and returns exit code 1.
fn fail(error: &str) -> u8 {
    // If standard error is not writable, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "wukongim: {error}");
    EXIT_FAILURE
}

async fn serve(args: &RunArgs, layers: &ConfigLayers, log: LogFilterHandle) -> u8 {
    let started_at = Instant::now();
    let (reload_trigger, hangups) = sync_channel(1);
    let mut signals = match Signals::new(reload_trigger) {
        Ok(signals) => signals,
        Err(e) => return fail(&format!("failed to install signal handlers: {e}")),
    };
    let config = match args.node_config() {
        Ok(config) => config,
        Err(error) => {
            fail(&error);
            return EXIT_INVALID_CONFIG;
        }
    };
    banner::print_line(&format!("wukongim    {}", env!("CARGO_PKG_VERSION")));
    let files_limit = banner::raise_open_files_limit();
    if let Some(path) = &layers.file {
        banner::print_line(&format!("config      {}", path.display()));
    }
    layers.warnings.iter().chain(&args.webhooks.unused_setting_warnings()).for_each(|warning| banner::warn(warning));
    args.tls.unused_setting_warning().iter().for_each(|warning| banner::warn(warning));
    layers.unknown.iter().for_each(|unknown| tracing::warn!(details = %unknown, "unknown setting"));
    if args.unsafe_no_sync() {
        banner::warn("writes are not synced (--test-unsafe-no-sync): a power loss can lose acknowledged messages.");
    }
    let start_result = tokio::select! {
        biased;
        start_result = Node::start(config.clone(), on_halt()) => start_result,
        () = signals.wait_for_shutdown() => {
            banner::print_line("stopped");
            return EXIT_SUCCESS;
        }
    };
    let node = match start_result {
        Ok(node) => node,
        Err(e) => return fail(&e.to_string()),
    };
    if let Err(e) = reload::spawn(hangups, layers, node.reload_handle(), log) {
        banner::warn(&format!("configuration reload on SIGHUP is unavailable: {e}"));
    }
    banner::print_startup(&config, &node);
    banner::print_self_check(&config, files_limit, node.file_budget);

    let ready = tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => false,
        error = node.wait_for_cluster_mismatch() => return shutdown_on_mismatch(node, &error).await,
        () = node.wait_until_ready() => true,
        // This future only prints progress while the node is not ready. It never completes.
        () = banner::report_missing_peers(&node) => false,
    };
    if ready {
        if let Some(path) = &args.ready_file
            && let Err(e) = write_ready_file(path, node.listen_addrs)
        {
            return fail(&format!("failed to write the ready file {}: {e}", path.display()));
        }
        banner::print_ready(&node, started_at.elapsed(), config.token_auth);
        // These warnings were logged above. Repeat them at the end of the banner, where the operator will see them.
        layers.unknown.iter().for_each(|unknown| banner::warn(unknown));
        tokio::select! {
            () = signals.wait_for_shutdown() => {}
            error = node.wait_for_cluster_mismatch() => return shutdown_on_mismatch(node, &error).await,
        }
    }
    banner::print_line("stopping: finishing accepted work (send the signal again to exit immediately)");
    tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => {
            banner::print_line("exiting immediately");
            // Skip the destructors, which would wait for the work that the user just abandoned.
            exit(EXIT_FAILURE);
        }
        outcome = node.shutdown() => match outcome {
            Ok(ShutdownOutcome::Clean) => banner::print_line("stopped"),
            Ok(ShutdownOutcome::Incomplete) => {
                banner::print_line("stopped; some requests did not finish in time, and their senders will retry");
            }
            Ok(ShutdownOutcome::DiskTimeout) => {
                banner::print_line("exiting because the disk is not responding; acknowledged data is durable");
                exit(EXIT_SUCCESS);
            }
            Err(fault) => {
                tracing::error!(error = %fault, remedy = remedy(fault), "storage failed during shutdown");
                return EXIT_HALTED;
            }
        },
    }
    EXIT_SUCCESS
}

/// Shuts down a node whose configuration conflicts with the stored cluster state, and reports `error`.
async fn shutdown_on_mismatch(node: Node, error: &ClusterJoinError) -> u8 {
    if let Err(fault) = node.shutdown().await {
        tracing::error!(error = %fault, remedy = remedy(fault), "storage failed during shutdown");
    }
    fail(&error.to_string())
}

/// The Unix signals that trigger a shutdown or a reload.
struct Signals {
    term: Signal,
    int: Signal,
    hangup: Signal,
    reload_trigger: SyncSender<()>,
    /// `true` if the process was started in a terminal and has not received SIGHUP yet. The next SIGHUP then means that
    /// the terminal was closed, and triggers a shutdown instead of a reload.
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

    /// Waits for a shutdown signal. Meanwhile, forwards reload requests to the reload thread.
    async fn wait_for_shutdown(&mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.term.recv() => return,
                _ = self.int.recv() => return,
                _ = self.hangup.recv() => {
                    // A closing terminal can send SIGHUP several times. Only the first counts as a shutdown signal,
                    // because a second shutdown signal would make the process exit without finishing its work.
                    if std::mem::take(&mut self.in_terminal) {
                        return;
                    }
                    // If the channel is full, a reload is already queued and will read the same files.
                    let _ = self.reload_trigger.try_send(());
                }
            }
        }
    }
}

/// Installs the global log subscriber and returns a handle for changing its filter.
fn log_to_stderr(filter: &str) -> Result<LogFilterHandle, String> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(log_filter(filter)?);
    let fmt_layer = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .fmt_fields(logging::escaped_fields())
        .with_writer(|| logging::LogWriter)
        // The layer would print its internal errors with `eprintln!`, which panics if standard error is not writable.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(fmt_layer.with_filter(filter)).init();
    Ok(handle)
}

/// Makes a panic on any thread abort the process, even in builds that unwind. Otherwise, the node could keep running
/// with one of its threads dead.
fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
}

/// Returns the callback that logs a fatal storage error and exits the process.
fn on_halt() -> OnHalt {
    Arc::new(|shard, fault| {
        tracing::error!(shard = shard.0, error = %fault, remedy = remedy(fault), "disk failed; exiting");
        exit(EXIT_HALTED);
    })
}

/// Returns advice for the operator on how to recover from `fault`.
fn remedy(fault: StoreFault) -> &'static str {
    match fault {
        StoreFault::Io => {
            "Acknowledged messages are on disk, and clients will resend unacknowledged ones. \
             Check the system log for disk errors, then restart the server."
        }
        StoreFault::Full => "Free or add space on the disk of the data directory, then restart the server.",
        StoreFault::ResourceLimit => {
            "The disk is healthy, but the server reached a resource limit, usually the open file limit. Raise it \
             (`ulimit -n` in a shell, LimitNOFILE= in systemd, --ulimit nofile= in Docker), then restart the server."
        }
        StoreFault::Corrupt => {
            "Keep a copy of the data directory and check the disk. \
             If the server does not restart, run `wukongim check-data` for advice."
        }
    }
}

/// Writes the listen addresses and the PID as JSON. The file is renamed into place, so readers never see a partial
/// file.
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
