//! Supervises the process of one plugin file: starts it, stops it, and restarts it with backoff after a failure
//! (backend-integration 3.1).

use super::conn::{CloseReason, PluginConn};
use super::error::{PluginError, Result};
use super::supervisor::DesiredProcess;
use super::{Plugins, limits, output};
use rustix::process::{Pid, Signal, getpgid, kill_process_group};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use wukong_util::sync::lock;

/// The environment variables that every plugin gets. Any other one can contain a secret, such as the bucket's key or
/// the password of a proxy.
const BASIC_VARIABLES: [&str; 8] = ["PATH", "HOME", "TMPDIR", "TZ", "LANG", "LC_ALL", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// A running plugin process. It leads its own process group, so that its child processes can be identified and are
/// terminated with it.
pub struct Process {
    pub file: String,
    group: Pid,
    /// The most recent connection of the process, or `None` before the first `/plugin/start`.
    conn: watch::Sender<Option<Arc<PluginConn>>>,
    stopping: AtomicBool,
}

/// The reason why a plugin process exited.
enum ExitReason {
    /// The file was changed or removed, or the server is shutting down.
    Stopped,
    /// Another process uses the same plugin number (the string that identifies a plugin). Contains that number.
    DuplicatePluginNo(String),
    /// The process failed to start, exited by itself or was terminated after a fault.
    Failed(String),
}

/// Returns the plugin process whose process group contains `pid`.
pub fn find_by_pid(plugins: &Plugins, pid: i32) -> Option<Arc<Process>> {
    let group = getpgid(Some(Pid::from_raw(pid)?)).ok()?;
    lock(&plugins.state).processes.values().find(|process| process.group == group).cloned()
}

impl Process {
    /// Makes `conn` the current connection of the process and closes the previous one. Called for `/plugin/start`.
    pub fn attach(&self, plugins: &Plugins, conn: &Arc<PluginConn>) -> Result<()> {
        if self.stopping.load(Ordering::SeqCst) || !plugins.dir.join(&self.file).exists() {
            return Err(PluginError::Invalid("the plugin is being stopped".to_owned()));
        }
        if let Some(previous) = self.conn().filter(|previous| !Arc::ptr_eq(previous, conn)) {
            if previous.plugin_no != conn.plugin_no {
                return Err(PluginError::Invalid(format!(
                    "a process cannot change its plugin number; this process already uses {}",
                    previous.plugin_no
                )));
            }
            previous.close(CloseReason::Closed);
        }
        self.conn.send_replace(Some(conn.clone()));
        Ok(())
    }

    fn conn(&self) -> Option<Arc<PluginConn>> {
        self.conn.borrow().clone()
    }

    /// Waits until the process must be terminated. Returns a description of the fault, such as a hang or a protocol
    /// violation. Returns `None` if the server requested a normal stop through the process's connection.
    ///
    /// A connection that closes without a fault does not end the wait: the process has `PROCESS_START_TIMEOUT` to
    /// reconnect.
    async fn wait_for_fault(&self) -> Option<String> {
        let mut conns = self.conn.subscribe();
        loop {
            if timeout(limits::PROCESS_START_TIMEOUT, conns.changed()).await.is_err() {
                return Some(format!(
                    "the plugin did not call /plugin/start within {:?}",
                    limits::PROCESS_START_TIMEOUT
                ));
            }
            let conn = self.conn()?;
            tokio::select! {
                biased;
                close_reason = conn.closed() => if let CloseReason::Fault(reason) = close_reason {
                    return Some(reason);
                },
                () = conn.wait_for_stop_request() => return None,
            }
        }
    }

    /// Stops the process with `/stop`, then SIGTERM, then SIGKILL. Returns the exit status as text.
    async fn stop(&self, plugins: &Plugins, child: &mut Child) -> String {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(conn) = self.conn().filter(|conn| conn.is_open()) {
            conn.request_stop();
            let _ = timeout(plugins.context.stop_timeout, child.wait()).await;
        }
        let _ = kill_process_group(self.group, Signal::TERM);
        let _ = timeout(limits::TERMINATE_TIMEOUT, child.wait()).await;
        let _ = kill_process_group(self.group, Signal::KILL);
        if let Some(conn) = self.conn() {
            conn.close(CloseReason::Closed);
        }
        // Also kill the process directly, in case it left its process group.
        let _ = child.start_kill();
        child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string())
    }
}

/// Runs a plugin file and restarts it as needed. `desired` holds the version of the file that should run. Returns when
/// `desired` becomes `None`.
pub async fn supervise(plugins: Arc<Plugins>, file: String, mut desired: watch::Receiver<DesiredProcess>) {
    let mut backoff = limits::RESTART_BACKOFF_MIN;
    loop {
        let Some((version, socket)) = desired.borrow_and_update().clone() else { break };
        let started_at = Instant::now();
        // If the file has changed since the directory scan, it is still being written. Treat this like `ETXTBSY`, with
        // which exec fails on Linux while a writer has the file open. In both cases, try again later.
        let spawned = if version.matches_file(&plugins.dir.join(&file)) {
            spawn(&plugins, &file, &socket)
        } else {
            Err(ErrorKind::ExecutableFileBusy.into())
        };
        let exit_reason = match spawned {
            Ok((child, group)) => run(&plugins, &file, child, group, &mut desired).await,
            Err(e) if e.kind() == ErrorKind::ExecutableFileBusy => {
                sleep(limits::SCAN_INTERVAL).await;
                continue;
            }
            Err(e) => ExitReason::Failed(format!("the plugin cannot be started: {e}; {}", remedy(&e))),
        };
        if started_at.elapsed() >= limits::RESTART_BACKOFF_MAX {
            backoff = limits::RESTART_BACKOFF_MIN;
        }
        match exit_reason {
            ExitReason::Stopped => backoff = limits::RESTART_BACKOFF_MIN,
            ExitReason::DuplicatePluginNo(plugin_no) => {
                tracing::warn!(
                    %file,
                    plugin = %plugin_no,
                    "plugin stopped because another plugin has the same number; remove one of them"
                );
                // Wait until the plugin number is free or the file changes.
                while is_plugin_no_in_use(&plugins, &plugin_no, &file)
                    && timeout(limits::RESTART_BACKOFF_MIN, desired.changed()).await.is_err()
                {}
            }
            ExitReason::Failed(reason) => {
                tracing::warn!(%file, ?backoff, error = %reason, "plugin failed; restarting after backoff");
                lock(&plugins.state).last_errors.insert(file.clone(), reason);
                let changed = timeout(backoff, desired.changed()).await.is_ok();
                backoff =
                    if changed { limits::RESTART_BACKOFF_MIN } else { limits::RESTART_BACKOFF_MAX.min(2 * backoff) };
            }
        }
    }
    let mut state = lock(&plugins.state);
    state.last_errors.remove(&file);
    state.process_logs.remove(&file);
}

/// Returns `true` if an open connection, or an existing file other than `file`, uses `plugin_no`.
fn is_plugin_no_in_use(plugins: &Plugins, plugin_no: &str, file: &str) -> bool {
    let recorded_file = plugins.records().installed.get(plugin_no).and_then(|plugin| plugin.file.clone());
    recorded_file.is_some_and(|recorded_file| recorded_file != file && plugins.dir.join(recorded_file).exists())
        || lock(&plugins.state).conns.get(plugin_no).is_some_and(|conn| conn.is_open())
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => "make it executable (chmod +x), on a file system that is not mounted noexec",
        ErrorKind::NotFound => "install the interpreter or the C library that it needs",
        _ => "check that it is built for this operating system and CPU architecture",
    }
}

/// Waits until the process exits or must be stopped, then terminates its process group.
async fn run(
    plugins: &Plugins,
    file: &str,
    mut child: Child,
    group: Pid,
    desired: &mut watch::Receiver<DesiredProcess>,
) -> ExitReason {
    let conn = watch::Sender::default();
    let stopping = AtomicBool::new(false);
    let process = Arc::new(Process { file: file.to_owned(), group, conn, stopping });
    lock(&plugins.state).processes.insert(file.to_owned(), process.clone());
    let (fault, stop_requested) = tokio::select! {
        biased;
        fault = process.wait_for_fault() => (fault, false),
        _ = desired.changed() => (None, true),
        _ = child.wait() => (None, false),
    };
    let status = process.stop(plugins, &mut child).await;
    lock(&plugins.state).processes.remove(file);
    if stop_requested || !plugins.dir.join(file).exists() {
        tracing::info!(%file, %status, "plugin stopped");
        return ExitReason::Stopped;
    }
    match process.conn().filter(|conn| is_plugin_no_in_use(plugins, &conn.plugin_no, file)) {
        Some(conn) => ExitReason::DuplicatePluginNo(conn.plugin_no.clone()),
        None => ExitReason::Failed(fault.unwrap_or_else(|| format!("the plugin exited ({status})"))),
    }
}

fn spawn(plugins: &Plugins, file: &str, socket: &Path) -> io::Result<(Child, Pid)> {
    let process_log = lock(&plugins.state).process_logs.entry(file.to_owned()).or_default().clone();
    let (output_reader, output_writer) = io::pipe()?;
    let output_reader = pipe::Receiver::from_owned_fd(output_reader.into())?;
    let mut command = Command::new(plugins.dir.join(file));
    command.arg("--socket").arg(socket).arg("--sandbox").arg(plugins.sandbox_root()).current_dir(&plugins.dir);
    command
        .stdin(Stdio::null())
        .stdout(output_writer.try_clone()?)
        .stderr(output_writer)
        .process_group(0)
        .kill_on_drop(true);
    let names = BASIC_VARIABLES.into_iter().chain(plugins.options.env.iter().map(String::as_str));
    command.env_clear().envs(names.filter_map(|name| Some((name, std::env::var_os(name)?))));
    // This code runs on the plugin thread, which outlives all plugin processes.
    wukong_util::platform::kill_on_parent_exit(command.as_std_mut());
    let child = command.spawn()?;
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(ErrorKind::Other)?;
    lock(&process_log).starts += 1;
    tokio::spawn(output::log_output(file.to_owned(), output_reader, process_log));
    Ok((child, group))
}
