//! The `wukongim run` command: sets up logging and signal handling, starts the node, and shuts it down.

use super::banner;
use super::defaults::Configuration;
use super::formats::{log_filter, parse_duration};
use super::layers::SettingsArgs;
use super::reload::{self, LogFilterHandle};
use super::settings::Settings;
use super::stop::{self, PidFile};
use super::{heap_trim, huge_pages};
use crate::logging;
use crate::node::{self, ListenAddrs, Node, NodeConfig, ShutdownOutcome, StartError};
use crate::systemd;
use anyhow::{Context as _, Result, anyhow};
use serde_json::json;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
use wukong_api::bootstrap::ClusterJoinError;
use wukong_api::error::StoreFault;
use wukong_net::reactor::HaltCallback;
use wukong_storage::FaultInjection;

const EXIT_SUCCESS: u8 = 0;
const EXIT_FAILURE: u8 = 1;
/// Exit code after a disk failure, when the node can no longer guarantee durability.
const EXIT_HALTED: u8 = 70;
/// Time for which `systemctl start` waits for a listening node to become ready. The node may be waiting for its peers.
const READY_WAIT: Duration = Duration::from_secs(10);

/// Run the server
///
/// No configuration is required. By default, clients connect to port 5100 (TCP) or 5200 (WebSocket),
/// data is stored in ./wukongim-data, and the HTTP API for your backend listens on 127.0.0.1:5001.
///
/// Options can also be set with the environment variable or the YAML key shown below each of them.
/// Flags override variables, and variables override the file. `wukongim config` prints the effective
/// configuration and the source of each value.
///
/// Signals:
///   SIGINT, SIGTERM  Finish and store accepted work, then exit. A second signal exits immediately.
///                    A cluster node first closes its clients gradually (see --drain-time).
///   SIGUSR1          Like SIGTERM, but has no effect if the server is already stopping.
///                    `wukongim stop` sends this signal and waits for the exit.
///   SIGHUP           Reload certificates, the log level and limits. If the server was started in
///                    a terminal, SIGHUP means that the terminal was closed, and the server stops.
///
/// Exit codes: 0 stopped, 1 failed to start or left its cluster, 2 invalid options, 70 disk failure.
#[derive(clap::Args)]
#[command(
    verbatim_doc_comment,
    disable_help_flag = true,
    after_help = "These are the most common options. For all, use --help or see docs/reference/configuration.md.",
    after_long_help = "For the full reference, see docs/reference/configuration.md."
)]
pub struct RunArgs {
    #[command(flatten)]
    pub settings: SettingsArgs,

    // This replaces clap's built-in help flag, which would be listed alone under a heading of its own.
    #[arg(short, long, action = clap::ArgAction::Help, help_heading = "General", help = "Print help",
          long_help = "Print help. -h shows only the most common options.")]
    help: Option<bool>,

    /// Acknowledge writes without syncing them. A power loss then loses acknowledged messages.
    #[arg(long, hide = true)]
    test_unsafe_no_sync: bool,

    /// Let the writer threads write in parallel however few rows are queued.
    #[arg(long, hide = true)]
    test_always_parallel: bool,

    /// Stall disk syncs: no new sync starts while this file exists.
    #[arg(long, hide = true, value_name = "FILE")]
    test_stall_file: Option<PathBuf>,

    /// Delay each sync by this many milliseconds.
    #[arg(long, hide = true, value_name = "MS", default_value_t = 0)]
    test_sync_delay_ms: u64,

    /// Fail every sync while this file exists.
    #[arg(long, hide = true, value_name = "FILE")]
    test_fail_sync_file: Option<PathBuf>,

    /// While this file exists, use the number in it as the free disk space in bytes.
    #[arg(long, hide = true, value_name = "FILE")]
    test_free_space_file: Option<PathBuf>,

    /// Check the settings as if other hosts could reach the HTTP API, which may then stay on loopback.
    #[arg(long, hide = true)]
    test_public_api: bool,

    /// Shorten a timeout, for example kick-close=100ms.
    #[arg(long, hide = true, value_name = "NAME=TIME")]
    test_timeout: Vec<String>,
}

impl RunArgs {
    /// Builds the node's configuration from `settings` and the `--test-*` flags.
    pub fn node_config(&self, settings: &Settings) -> Result<NodeConfig> {
        let mut config = settings.node_config()?;
        config.has_forbidden_api |= self.test_public_api && settings.forbids_public_api(&config.login_jwt);
        config.storage.faults = FaultInjection {
            unsafe_no_sync: self.test_unsafe_no_sync,
            always_parallel: self.test_always_parallel,
            stall: self.test_stall_file.clone(),
            sync_delay: Duration::from_millis(self.test_sync_delay_ms),
            fail_sync: self.test_fail_sync_file.clone(),
            free_space: self.test_free_space_file.clone(),
        };
        for text in &self.test_timeout {
            let (name, time) = text.split_once('=').context("--test-timeout: expected NAME=TIME, such as send=2s")?;
            config.timeouts.shorten(name, parse_duration(time)?).map_err(|e| anyhow!("--test-timeout: {e}"))?;
        }
        Ok(config)
    }
}

/// Runs the server until it is stopped, and then exits the process. `commit` is the git commit of this build.
///
/// # Errors
/// Fails if the configuration is invalid. That is the only case in which this function returns.
pub fn run(args: &RunArgs, commit: &'static str) -> Result<ExitCode> {
    let enable_huge_pages = huge_pages::disable_until_needed();
    let (settings, _) = args.settings.load()?;
    let defaults = settings.defaults_without_data(&args.node_config(&settings)?);
    let log = logging::init(log_filter(settings.log_spec())?, settings.log_format);
    abort_on_panic();
    let files_limit = banner::raise_open_files_limit();
    let defaults = node::defaults::read(&settings.data_dir(), defaults).unwrap_or_else(|e| exit(fail(&e.to_string())));
    // A node that has yet to join does not know the defaults of its cluster, so `Node::start` makes the check.
    let may_join = defaults.known.revision.is_none() && !(settings.peer.is_empty() && settings.join.is_empty());
    let configuration = Configuration::load(args, defaults, commit)?;
    if !may_join {
        configuration.node.check_api_access()?;
    }
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.spawn(enable_huge_pages);
            runtime.spawn(heap_trim::trim_periodically());
            exit(runtime.block_on(serve(args, configuration, files_limit, log)))
        }
        Err(e) => exit(fail(&format!("failed to start the async runtime: {e}"))),
    }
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

/// Prints `error` and returns exit code 1.
fn fail(error: &str) -> u8 {
    logging::print_error(error);
    EXIT_FAILURE
}

async fn serve(args: &RunArgs, mut configuration: Configuration, files_limit: Option<u64>, log: LogFilterHandle) -> u8 {
    let started_at = Instant::now();
    let (reload_trigger, hangups) = sync_channel(1);
    let mut signals = match Signals::new(reload_trigger) {
        Ok(signals) => signals,
        Err(e) => return fail(&format!("failed to install signal handlers: {e}")),
    };
    let advice = if cfg!(debug_assertions) { "; for production, use `make dist`" } else { "" };
    banner::print_line(&format!("wukongim    {} ({}{advice})", env!("CARGO_PKG_VERSION"), wukong_storage::BUILD));
    let Configuration { settings, layers, .. } = &configuration;
    if let Some(path) = &layers.file {
        banner::print_line(&format!("config      {}", path.display()));
    }
    layers.warnings.iter().chain(&settings.warnings()).for_each(|warning| banner::warn(warning));
    layers.unknown.iter().for_each(|unknown| tracing::warn!(details = %unknown, "unknown setting"));
    if args.test_unsafe_no_sync {
        banner::warn("writes are not synced (--test-unsafe-no-sync): a power loss can lose acknowledged messages.");
    }
    // The PID file is removed when this function returns. A call of `exit` leaves it, because the disk may hang.
    let mut pid_file = None;
    let start_result = tokio::select! {
        biased;
        start_result = start_node(args, &mut configuration, &mut pid_file) => start_result,
        () = signals.wait_for_shutdown() => {
            banner::print_line("stopped");
            return EXIT_SUCCESS;
        }
    };
    let node = match start_result {
        Ok(node) => node,
        Err(e) => return fail(&e.to_string()),
    };
    let Configuration { args: settings_args, settings, layers, node: config } = configuration;
    if let Err(e) = reload::spawn(hangups, &settings_args, &layers, node.reload_handle(), log) {
        banner::warn(&format!("configuration reload on SIGHUP is unavailable: {e}"));
    }
    banner::print_startup(&config, &node);
    config.http_settings.status.kept_defaults.iter().for_each(|warning| banner::warn(warning));
    banner::print_self_check(&config, files_limit, node.file_budget);

    let report_not_ready = async {
        tokio::time::sleep(READY_WAIT).await;
        systemd::notify_started("listening, but not ready yet; see /readyz");
        std::future::pending::<()>().await;
    };
    let ready = tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => false,
        error = node.wait_for_cluster_error() => return leave_cluster(node, &error, &mut signals).await,
        () = node.wait_until_ready() => true,
        // These futures only report progress while the node is not ready. They never complete.
        () = report_not_ready => false,
        () = banner::report_missing_peers(&node) => false,
    };
    if ready {
        if let Some(path) = &settings.ready_file
            && let Err(e) = write_ready_file(path, node.listen_addrs)
        {
            return fail(&format!("failed to write the ready file {}: {e}", path.display()));
        }
        // packaging/debian/postinst reads this text to decide whether an upgrade may restart the server.
        let role = if config.peers.is_some() { "cluster node" } else { "standalone server" };
        systemd::notify_started(&format!("started as a {role}"));
        banner::print_ready(&node, started_at.elapsed(), config.token_auth);
        // These warnings were logged above. Repeat them at the end of the banner, where the operator will see them.
        layers.unknown.iter().for_each(|unknown| banner::warn(unknown));
        tokio::select! {
            () = signals.wait_for_shutdown() => {}
            error = node.wait_for_cluster_error() => return leave_cluster(node, &error, &mut signals).await,
        }
    }
    // tokio keeps its handler installed, so SIGUSR1 is ignored from here on.
    signals.stop = None;
    banner::print_line("stopping: finishing accepted work (send SIGINT or SIGTERM to exit immediately)");
    systemd::notify_stopping(config.drain_time + stop::EXIT_TIMEOUT);
    let shutdown = async {
        tokio::select! {
            () = node.drain(config.drain_time) => {}
            // A node that must leave its cluster may serve no client any longer.
            error = node.wait_for_cluster_error() => tracing::warn!(%error, "ending the drain"),
        }
        node.shutdown().await
    };
    tokio::select! {
        biased;
        () = signals.wait_for_shutdown() => {
            banner::print_line("exiting immediately");
            // Skip the destructors, which would wait for the work that the user just abandoned.
            exit(EXIT_FAILURE);
        }
        outcome = shutdown => match outcome {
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

/// Starts the node. If its cluster keeps other defaults, replaces `configuration` and starts again.
async fn start_node(args: &RunArgs, configuration: &mut Configuration, pid_file: &mut Option<PidFile>) -> Result<Node> {
    loop {
        let config = &configuration.node;
        let create_pid_file = || match PidFile::create(&config.data_dir) {
            Ok(file) => *pid_file = Some(file),
            Err(e) => banner::warn(&format!("failed to write the PID file, so `wukongim stop` will not work: {e}")),
        };
        match Node::start(config.clone(), on_halt(), create_pid_file).await {
            Err(StartError::OtherDefaults(defaults)) => {
                *pid_file = None;
                *configuration = Configuration::load(args, *defaults, config.http_settings.commit)?;
            }
            result => return Ok(result?),
        }
    }
}

/// Shuts down a node that must leave its cluster because of `error`. After a repair, and after yielding to a clone,
/// starts the server again.
async fn leave_cluster(node: Node, error: &ClusterJoinError, signals: &mut Signals) -> u8 {
    if let Err(fault) = node.shutdown().await {
        tracing::error!(error = %fault, remedy = remedy(fault), "storage failed during shutdown");
    }
    if !matches!(error, ClusterJoinError::Repaired(_) | ClusterJoinError::CloneLinked(_)) {
        return fail(&error.to_string());
    }
    // The new program would not see a signal that has arrived during the shutdown.
    if tokio::time::timeout(Duration::ZERO, signals.wait_for_shutdown()).await.is_ok() {
        banner::print_line("stopped");
        return EXIT_SUCCESS;
    }
    banner::print_line(&format!("restarting: {error}"));
    fail(&format!("failed to restart: {}. Start the node again with the same options.", restart_in_place()))
}

/// Replaces this process with a new run of the same command, which releases all threads, files and ports. The process
/// ID stays the same, so a service manager sees no exit. Returns only if that fails.
fn restart_in_place() -> io::Error {
    let mut args = std::env::args_os();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(args.next().unwrap_or_default()).args(args).exec(),
        Err(error) => error,
    }
}

/// The Unix signals that trigger a shutdown or a reload.
struct Signals {
    term: Signal,
    int: Signal,
    hangup: Signal,
    /// The signal of `wukongim stop`. `None` once the shutdown has begun, so that the command never interrupts it.
    stop: Option<Signal>,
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
            stop: Some(signal(SignalKind::user_defined1())?),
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
                Some(()) = async { self.stop.as_mut()?.recv().await } => return,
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
fn on_halt() -> HaltCallback {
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
        "client_api": addrs.client_api.map(|addr| addr.to_string()),
        "demo": addrs.demo.map(|addr| addr.to_string()),
        "pid": std::process::id(),
    });
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".part");
    fs::write(&temp_path, format!("{text}\n"))?;
    fs::rename(&temp_path, path)
}
