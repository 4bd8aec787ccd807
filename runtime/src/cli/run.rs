//! `wukongim run`: from the start of a node to its end.

use super::banner;
use super::config::{RunArgs, log_filter};
use super::layers::Layers;
use super::reload::{self, LogFilter};
use super::show::WRONG;
use crate::logging;
use crate::node::{Listening, Node, OnHalt, Stopped};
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
use wukong_api::error::StoreFault;
use wukong_api::founding::Unfit;

/// The disk failed: the node can promise nothing more.
const HALTED: u8 = 70;

pub fn run(args: RunArgs, layers: &Layers) -> ExitCode {
    let log = match log_to_stderr(args.log()) {
        Ok(log) => log,
        Err(e) => return failed(&format!("--log {}: {e}. Try --log info.", args.log())),
    };
    abort_on_panic();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return failed(&format!("cannot start: {e}")),
    };
    runtime.block_on(serve(&args, layers, log))
}

fn failed(why: &str) -> ExitCode {
    // A failure to print changes nothing about the failure.
    let _ = writeln!(io::stderr(), "wukongim: {why}");
    ExitCode::FAILURE
}

async fn serve(args: &RunArgs, layers: &Layers, log: LogFilter) -> ExitCode {
    let begin = Instant::now();
    let (reload, hangups) = sync_channel(1);
    let mut signals = match Signals::new(reload) {
        Ok(signals) => signals,
        Err(e) => return failed(&format!("cannot listen for signals: {e}")),
    };
    let config = match args.node() {
        Ok(config) => config,
        Err(why) => {
            failed(&why);
            return ExitCode::from(WRONG);
        }
    };
    banner::say(&format!("wukongim    {}", env!("CARGO_PKG_VERSION")));
    let files = banner::raise_open_files();
    if let Some(path) = &layers.file {
        banner::say(&format!("config      {}", path.display()));
    }
    layers.warnings.iter().chain(&args.webhooks.ineffective()).for_each(|warning| banner::warn(warning));
    args.tls.ineffective().iter().for_each(|warning| banner::warn(warning));
    layers.unknown.iter().for_each(|unknown| tracing::warn!("{unknown}"));
    if args.unsafe_no_sync() {
        banner::warn("writes are not synced (a test switch): a power failure loses acknowledged messages.");
    }
    let started = tokio::select! {
        biased;
        started = Node::start(config.clone(), on_halt()) => started,
        () = signals.next() => {
            banner::say("stopped");
            return ExitCode::SUCCESS;
        }
    };
    let node = match started {
        Ok(node) => node,
        Err(e) => return failed(&e.to_string()),
    };
    if let Err(e) = reload::spawn(hangups, layers, node.reloadable(), log) {
        banner::warn(&format!("SIGHUP will reload nothing: {e}"));
    }
    banner::started(&config, &node);
    banner::self_check(&config, files, node.files);

    let ready = tokio::select! {
        biased;
        () = signals.next() => false,
        why = node.unfit() => return refused(node, &why).await,
        () = node.ready() => true,
        () = banner::waiting(&node) => false,
    };
    if ready {
        if let Some(path) = &args.ready_file
            && let Err(e) = write_ready_file(path, node.listening)
        {
            return failed(&format!("cannot write the ready file {}: {e}", path.display()));
        }
        banner::ready(&node, begin.elapsed(), config.token_auth);
        // Once more, where it is seen.
        layers.unknown.iter().for_each(|unknown| banner::warn(unknown));
        tokio::select! {
            () = signals.next() => {}
            why = node.unfit() => return refused(node, &why).await,
        }
    }
    banner::say("stopping: finishing what was accepted (a second signal ends at once)");
    tokio::select! {
        biased;
        () = signals.next() => {
            banner::say("ended at once");
            // Not by way of the destructors, which would wait for what the user no longer waits for.
            std::process::exit(1);
        }
        stopped = node.stop() => match stopped {
            Ok(Stopped::Cleanly) => banner::say("stopped"),
            Ok(Stopped::Owing) => banner::say("stopped; some work was not finished in time, and its senders will ask again"),
            Ok(Stopped::WithoutTheDisk) => {
                banner::say("ended without waiting for the disk, which does not answer; what was acknowledged is on it");
                std::process::exit(0);
            }
            Err(fault) => {
                tracing::error!("{fault}. {}", remedy(fault));
                return ExitCode::from(HALTED);
            }
        },
    }
    ExitCode::SUCCESS
}

/// Ends a node that differs from the stored state of its cluster.
async fn refused(node: Node, why: &Unfit) -> ExitCode {
    if let Err(fault) = node.stop().await {
        tracing::error!("{fault}. {}", remedy(fault));
    }
    failed(&why.to_string())
}

/// What asks the server to stop, or to reload.
struct Signals {
    term: Signal,
    int: Signal,
    hangup: Signal,
    reload: SyncSender<()>,
    /// It was started in a terminal, which has not gone yet.
    in_terminal: bool,
}

impl Signals {
    fn new(reload: SyncSender<()>) -> io::Result<Self> {
        let in_terminal = io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            reload,
            in_terminal,
        })
    }

    async fn next(&mut self) {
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
                    let _ = self.reload.try_send(());
                }
            }
        }
    }
}

fn log_to_stderr(filter: &str) -> Result<LogFilter, String> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(log_filter(filter)?);
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(|| logging::Log)
        // They would be printed in a way that panics when nobody can read them.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(lines.with_filter(filter)).init();
    Ok(handle)
}

/// No half-dead node: a panic anywhere ends the process, in builds that unwind too.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}

fn on_halt() -> OnHalt {
    Arc::new(|shard, fault| {
        tracing::error!(shard = shard.0, "the node ends, because its disk failed: {fault}. {}", remedy(fault));
        std::process::exit(i32::from(HALTED));
    })
}

fn remedy(fault: StoreFault) -> &'static str {
    match fault {
        StoreFault::Io => {
            "What was acknowledged is on disk; the newest messages may be unknown to their senders, who send them again. \
             Look at the system log for errors of the disk, then start again."
        }
        StoreFault::Full => "Free some space on the disk of the data directory, or enlarge it, then start again.",
        StoreFault::Limit => {
            "The disk is well; the server ran into a limit, mostly that of open files. Raise it (`ulimit -n` in the shell, LimitNOFILE= in \
             the systemd unit, --ulimit nofile= of a container), then start again."
        }
        StoreFault::Corrupt => {
            "Keep a copy of the data directory and check the disk. If it does not start again, `wukongim check-data` says what to do."
        }
    }
}

/// Appears whole or not at all.
fn write_ready_file(path: &Path, at: Listening) -> io::Result<()> {
    let text = json!({
        "tcp": at.tcp.to_string(),
        "tls_tcp": at.tls_tcp.map(|at| at.to_string()),
        "wss": at.wss.map(|at| at.to_string()),
        "ws": at.websocket.to_string(),
        "http": at.http.to_string(),
        "manager": at.manager.map(|at| at.to_string()),
        "peers": at.peers.map(|at| at.to_string()),
        "demo": at.demo.map(|at| at.to_string()),
        "pid": std::process::id(),
    });
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    fs::write(&part, format!("{text}\n"))?;
    fs::rename(&part, path)
}
