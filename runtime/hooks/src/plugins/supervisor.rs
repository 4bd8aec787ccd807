//! The main loop of the plugin thread. It scans the plugin directory, starts and stops processes so that one runs for
//! each plugin file, and accepts connections.

use super::socket::PluginSocket;
use super::{Plugins, limits, process, session};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::MissedTickBehavior;
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// The file metadata that is compared to detect a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    inode: u64,
    size: u64,
    mode: u32,
    modified: Option<SystemTime>,
}

/// The version of a plugin file that should run, and the socket path to pass to its process. `None` means that the
/// process should stop.
pub type DesiredProcess = Option<(FileVersion, PathBuf)>;

impl FileVersion {
    fn read(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some(Self {
            inode: metadata.ino(),
            size: metadata.len(),
            mode: metadata.mode(),
            modified: metadata.modified().ok(),
        })
    }

    pub fn matches_file(self, path: &Path) -> bool {
        Self::read(path) == Some(self)
    }

    fn age(self) -> Duration {
        self.modified.and_then(|at| at.elapsed().ok()).unwrap_or_default()
    }
}

/// Lists the `*.wkp` files in `dir`. Hidden files are skipped, because editors and copy tools use them as temporary
/// files.
fn scan_dir(dir: &Path) -> io::Result<BTreeMap<String, FileVersion>> {
    let mut files = BTreeMap::new();
    let entries = match fs::read_dir(dir) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(files),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name().into_string().unwrap_or_default();
        if name.ends_with(".wkp") && !name.starts_with('.') {
            files.extend(FileVersion::read(&dir.join(&name)).map(|version| (name, version)));
        }
    }
    Ok(files)
}

/// Runs the plugin thread until shutdown. The event loop and the socket are not created until a plugin exists or a
/// socket path is configured.
pub fn run(plugins: &Arc<Plugins>, mut stopping: watch::Receiver<bool>) {
    let mut supervisor = Supervisor::new(plugins.clone());
    while !*stopping.borrow() {
        let expects_plugins = plugins.options.socket.is_some() || !plugins.records().installed.is_empty();
        if !expects_plugins && supervisor.scan().is_none_or(|files| files.is_empty()) {
            std::thread::park_timeout(limits::IDLE_SCAN_INTERVAL);
        } else if plugins.context.core.not_ready_reason().is_some() {
            // Wait for the shards, because plugins call the server as soon as they start.
            std::thread::park_timeout(limits::READY_POLL_INTERVAL);
        } else {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => return runtime.block_on(supervisor.serve(&mut stopping)),
                Err(error) if supervisor.should_warn(&error) => {
                    tracing::warn!(%error, "failed to create the plugin event loop; raise the open file limit");
                }
                Err(_) => {}
            }
            plugins.update(|state| state.pending_startup.clear());
            std::thread::park_timeout(limits::IDLE_SCAN_INTERVAL);
        }
    }
}

struct Supervisor {
    plugins: Arc<Plugins>,
    socket: Option<PluginSocket>,
    /// The plugin files, by name. Each value holds the file's version, and the time at which the file will count as
    /// completely written if it does not change again.
    files: BTreeMap<String, (FileVersion, Instant)>,
    /// The desired state and the supervising task of each file, by name.
    supervised: BTreeMap<String, (watch::Sender<DesiredProcess>, JoinHandle<()>)>,
    log_limiter: LogLimiter<String>,
}

impl Supervisor {
    fn new(plugins: Arc<Plugins>) -> Self {
        // At startup, the time since a file's last modification counts toward `FILE_STABLE_DELAY`. A plugin whose file
        // is older than that delay therefore starts immediately.
        let stable_at = |version: FileVersion| Instant::now() + limits::FILE_STABLE_DELAY.saturating_sub(version.age());
        let scanned = scan_dir(&plugins.dir).unwrap_or_default().into_iter();
        let files = scanned.map(|(name, version)| (name, (version, stable_at(version)))).collect();
        Self { plugins, socket: None, files, supervised: BTreeMap::new(), log_limiter: LogLimiter::default() }
    }

    /// Returns `true` unless a warning about the same `problem` was logged recently.
    fn should_warn(&mut self, problem: impl ToString) -> bool {
        self.log_limiter.should_log(problem.to_string(), Instant::now())
    }

    async fn serve(mut self, stopping: &mut watch::Receiver<bool>) {
        let started_at = Instant::now();
        let mut sessions = JoinSet::new();
        let mut accepting = true;
        let mut ticks = tokio::time::interval(limits::SCAN_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = stopping.changed() => break,
                _ = ticks.tick() => {
                    self.refresh_files();
                    self.ensure_listening();
                    self.reconcile_processes();
                    self.expire_absent_plugins(started_at);
                    // Ended sessions count against `CONNECTIONS_MAX` until they are removed here. Removing them only
                    // once per tick also limits the rate of new connections.
                    while sessions.try_join_next().is_some() {}
                    accepting = true;
                }
                stream = self.accept(), if accepting => {
                    accepting = stream.is_some() && sessions.len() < limits::CONNECTIONS_MAX;
                    if let Some(stream) = stream.filter(|_| accepting) {
                        sessions.spawn(session::serve(self.plugins.clone(), stream));
                    }
                }
            }
        }
        self.supervised.values().for_each(|(desired, _)| drop(desired.send_replace(None)));
        for (_, task) in self.supervised.values_mut() {
            let _ = task.await;
        }
        // Let the output tasks log the last lines of the stopped plugins.
        tokio::task::yield_now().await;
    }

    async fn accept(&self) -> Option<UnixStream> {
        Some(self.socket.as_ref()?.listener.accept().await.ok()?.0)
    }

    /// Scans the plugin directory. Returns `None` if the scan fails; running plugins must not be stopped in that case.
    fn scan(&mut self) -> Option<BTreeMap<String, FileVersion>> {
        let scanned = scan_dir(&self.plugins.dir);
        if let Err(error) = &scanned
            && self.should_warn(error)
        {
            let dir = self.plugins.dir.display();
            tracing::warn!(%dir, %error, "failed to scan the plugin directory (plugin.dir)");
        }
        scanned.ok()
    }

    fn refresh_files(&mut self) {
        let Some(scanned) = self.scan() else { return };
        let entry = |(name, version): (String, FileVersion)| {
            let unchanged = self.files.get(&name).copied().filter(|(previous, _)| *previous == version);
            (name, unchanged.unwrap_or_else(|| (version, Instant::now() + limits::FILE_STABLE_DELAY)))
        };
        self.files = scanned.into_iter().map(entry).collect();
    }

    fn ensure_listening(&mut self) {
        // A cleaner of old temporary files may have deleted the socket file.
        self.socket.take_if(|socket| !socket.path.exists());
        if self.socket.is_none() {
            match PluginSocket::open(&self.plugins.options, &self.plugins.context.data_dir) {
                Ok(socket) => self.socket = Some(socket),
                Err(error) if self.should_warn(&error) => {
                    tracing::warn!(%error, "failed to open the plugin socket; set another plugin.socketPath");
                }
                Err(_) => {}
            }
        }
    }

    /// Starts processes for new files, restarts the processes of changed files and stops the processes of removed
    /// files. While a file is still being written, the process of its old version keeps running.
    fn reconcile_processes(&mut self) {
        let set_desired = |desired: &watch::Sender<DesiredProcess>, target: DesiredProcess| {
            if *desired.borrow() != target {
                desired.send_replace(target);
            }
        };
        self.supervised.retain(|_, (_, task)| !task.is_finished());
        self.supervised
            .iter()
            .filter(|(name, _)| !self.files.contains_key(*name))
            .for_each(|(_, (desired, _))| set_desired(desired, None));
        let Some(socket) = &self.socket else { return };
        for (name, (version, _)) in self.files.iter().filter(|(_, (_, stable_at))| *stable_at <= Instant::now()) {
            let target = Some((*version, socket.path.clone()));
            if let Some((desired, _)) = self.supervised.get(name) {
                set_desired(desired, target);
            } else if self.supervised.len() < limits::PROCESSES_MAX {
                let (desired, desired_rx) = watch::channel(target);
                let task = tokio::spawn(process::supervise(self.plugins.clone(), name.clone(), desired_rx));
                self.supervised.insert(name.clone(), (desired, task));
            }
        }
        let files = self.files.len();
        let max = limits::PROCESSES_MAX;
        if files > max && self.should_warn(files) {
            tracing::warn!(files, max, "too many plugin files to run them all; remove some");
        }
    }

    /// Applies three timeouts: for plugins that have neither a file nor a connection, for the remaining hook tasks of
    /// uninstalled plugins, and for plugins that have not connected since the server started.
    fn expire_absent_plugins(&self, started_at: Instant) {
        let mut guard = lock(&self.plugins.state);
        let state = &mut *guard;
        let previous_counts = (state.last_seen.len(), state.pending_startup.len(), state.uninstalled.len());
        for (plugin_no, last_seen) in &mut state.last_seen {
            let file = state.records.installed.get(plugin_no).and_then(|plugin| plugin.file.as_ref());
            if state.conns.contains_key(plugin_no) || file.is_some_and(|file| self.files.contains_key(file)) {
                *last_seen = Instant::now();
            }
        }
        state.last_seen.retain(|_, last_seen| last_seen.elapsed() < limits::ABSENCE_TIMEOUT);
        state.uninstalled.retain(|(_, since)| since.elapsed() < limits::ABSENCE_TIMEOUT);
        if started_at.elapsed() >= limits::STARTUP_WAIT_TIMEOUT {
            for plugin_no in state.pending_startup.drain(..) {
                tracing::warn!(plugin = %plugin_no, "plugin did not start in time; messages no longer wait for it");
            }
        }
        if previous_counts != (state.last_seen.len(), state.pending_startup.len(), state.uninstalled.len()) {
            drop(guard);
            // Publish the hook configuration again, and wake the calls that wait for a plugin to start.
            self.plugins.update(|_| ());
        }
    }
}
