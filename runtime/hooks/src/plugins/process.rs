//! Keeping one file running: its process, the end of that, and the next start (backend-integration 3.1).

use super::conn::{CloseReason, PluginConn};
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

/// A running file. It leads a process group, so that what it starts is known as its own and ends with it.
pub struct Process {
    pub file: String,
    group: Pid,
    /// Its latest connection.
    conn: watch::Sender<Option<Arc<PluginConn>>>,
    stopping: AtomicBool,
}

/// Why a process is no more.
enum ExitReason {
    /// Its file changed or went, or the server stops.
    Stopped,
    /// Another process has its number.
    DuplicatePluginNo(String),
    Failed(String),
}

/// The plugin that a process belongs to.
pub fn find_by_pid(plugins: &Plugins, pid: i32) -> Option<Arc<Process>> {
    let group = getpgid(Some(Pid::from_raw(pid)?)).ok()?;
    lock(&plugins.state).processes.values().find(|process| process.group == group).cloned()
}

impl Process {
    /// It has said `/plugin/start` on this connection.
    pub fn attach(&self, plugins: &Plugins, conn: &Arc<PluginConn>) -> Result<(), String> {
        if self.stopping.load(Ordering::SeqCst) || !plugins.dir.join(&self.file).exists() {
            return Err("it is being stopped".to_owned());
        }
        if let Some(previous) = self.conn().filter(|previous| !Arc::ptr_eq(previous, conn)) {
            if previous.plugin_no != conn.plugin_no {
                return Err(format!("a process has one number, and this one has {}", previous.plugin_no));
            }
            previous.close(CloseReason::Closed);
        }
        self.conn.send_replace(Some(conn.clone()));
        Ok(())
    }

    fn conn(&self) -> Option<Arc<PluginConn>> {
        self.conn.borrow().clone()
    }

    /// Returns when it should be ended: for this fault, or (`None`) because its connection is dismissed.
    async fn wait_for_fault(&self) -> Option<String> {
        let mut conns = self.conn.subscribe();
        loop {
            if timeout(limits::PROCESS_START_TIMEOUT, conns.changed()).await.is_err() {
                return Some(format!("it has not said /plugin/start within {:?}", limits::PROCESS_START_TIMEOUT));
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

    /// `/stop`, SIGTERM, SIGKILL, as far as needed.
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
        // It may have left its group.
        let _ = child.start_kill();
        child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string())
    }
}

/// Runs a file for as long as it is wanted.
pub async fn supervise(plugins: Arc<Plugins>, file: String, mut desired: watch::Receiver<DesiredProcess>) {
    let mut backoff = limits::RESTART_BACKOFF_MIN;
    loop {
        let Some((version, socket)) = desired.borrow_and_update().clone() else { break };
        let started_at = Instant::now();
        // Somebody is writing it. Linux also knows that of a writer who pauses.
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
            Err(e) => ExitReason::Failed(format!("it cannot be started: {e}; {}", remedy(&e))),
        };
        if started_at.elapsed() >= limits::RESTART_BACKOFF_MAX {
            backoff = limits::RESTART_BACKOFF_MIN;
        }
        match exit_reason {
            ExitReason::Stopped => backoff = limits::RESTART_BACKOFF_MIN,
            ExitReason::DuplicatePluginNo(plugin_no) => {
                tracing::warn!(
                    "the plugin {file} is stopped while another one has its number {plugin_no}: keep only one of them"
                );
                while is_plugin_no_in_use(&plugins, &plugin_no, &file)
                    && timeout(limits::RESTART_BACKOFF_MIN, desired.changed()).await.is_err()
                {}
            }
            ExitReason::Failed(reason) => {
                tracing::warn!("the plugin {file} is started again in {backoff:?}, because {reason}");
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

/// Whether a connection or another file has this number.
fn is_plugin_no_in_use(plugins: &Plugins, plugin_no: &str, file: &str) -> bool {
    let holder = plugins.records().installed.get(plugin_no).and_then(|plugin| plugin.file.clone());
    holder.is_some_and(|holder| holder != file && plugins.dir.join(holder).exists())
        || lock(&plugins.state).conns.get(plugin_no).is_some_and(|conn| conn.is_open())
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => "make it executable (chmod +x), on a file system that is not mounted noexec",
        ErrorKind::NotFound => "install the interpreter or the C library that it needs",
        _ => "see that it is built for this system and this processor",
    }
}

async fn run(
    plugins: &Plugins,
    file: &str,
    mut child: Child,
    group: Pid,
    desired: &mut watch::Receiver<DesiredProcess>,
) -> ExitReason {
    let (conn, stopping) = Default::default();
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
        tracing::info!("the plugin {file} is stopped ({status})");
        return ExitReason::Stopped;
    }
    match process.conn().filter(|conn| is_plugin_no_in_use(plugins, &conn.plugin_no, file)) {
        Some(conn) => ExitReason::DuplicatePluginNo(conn.plugin_no.clone()),
        None => ExitReason::Failed(fault.unwrap_or_else(|| format!("it ended ({status})"))),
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
    // The server's settings hold its secrets.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"WK_")) {
        command.env_remove(name);
    }
    #[cfg(target_os = "linux")]
    kill_on_parent_exit(&mut command);
    let child = command.spawn()?;
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(ErrorKind::Other)?;
    lock(&process_log).starts += 1;
    tokio::spawn(output::log_output(file.to_owned(), output_reader, process_log));
    Ok((child, group))
}

/// Also when the server is killed. The kernel looks at the thread that forked, and the plugins' thread outlives them all.
#[cfg(target_os = "linux")]
fn kill_on_parent_exit(command: &mut Command) {
    use rustix::process::{getpid, getppid, set_parent_process_death_signal};
    let server_pid = getpid();
    let set_death_signal = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // It may have been killed just before.
        if getppid() == Some(server_pid) { Ok(()) } else { Err(ErrorKind::Other.into()) }
    };
    // SAFETY: between fork and exec it makes two system calls; it takes no lock and allocates nothing.
    unsafe { command.pre_exec(set_death_signal) };
}
