//! The plugins' thread: it watches the directory, and takes connections.

use super::socket::Socket;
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
use wukong_util::sync::lock;
use wukong_util::told::Told;

/// By what a change of a file is noticed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Version {
    inode: u64,
    size: u64,
    mode: u32,
    modified: Option<SystemTime>,
}

/// The version of a file that should run, and the socket for it. `None`: none.
pub type Wanted = Option<(Version, PathBuf)>;

impl Version {
    fn of(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some(Self { inode: file.ino(), size: file.len(), mode: file.mode(), modified: file.modified().ok() })
    }

    pub fn is_at(self, path: &Path) -> bool {
        Self::of(path) == Some(self)
    }

    fn age(self) -> Duration {
        self.modified.and_then(|at| at.elapsed().ok()).unwrap_or_default()
    }
}

/// Hidden files are what editors and copying programs leave.
fn scan(dir: &Path) -> io::Result<BTreeMap<String, Version>> {
    let mut files = BTreeMap::new();
    let entries = match fs::read_dir(dir) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(files),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name().into_string().unwrap_or_default();
        if name.ends_with(".wkp") && !name.starts_with('.') {
            files.extend(Version::of(&dir.join(&name)).map(|version| (name, version)));
        }
    }
    Ok(files)
}

/// Until there is a plugin, it has no event loop, no socket and no open file.
pub fn run(plugins: &Arc<Plugins>, mut stopping: watch::Receiver<bool>) {
    let mut supervisor = Supervisor::new(plugins.clone());
    while !*stopping.borrow() {
        let known = plugins.options.socket.is_some() || !plugins.records().installed.is_empty();
        if !known && supervisor.scan().is_none_or(|files| files.is_empty()) {
            std::thread::park_timeout(limits::SCAN_IDLE);
        } else if plugins.home.core.not_ready().is_some() {
            // Plugins call the server as soon as they start.
            std::thread::park_timeout(limits::READY_POLL);
        } else {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => return runtime.block_on(supervisor.serve(&mut stopping)),
                Err(e) => {
                    supervisor.warn(format!("plugins cannot be run: {e}. Raise the limit of open files (ulimit -n)."))
                }
            }
            plugins.update(|state| state.awaited.clear());
            std::thread::park_timeout(limits::SCAN_IDLE);
        }
    }
}

struct Supervisor {
    plugins: Arc<Plugins>,
    socket: Option<Socket>,
    /// What is in the directory, and from when on it counts as complete.
    files: BTreeMap<String, (Version, Instant)>,
    kept: BTreeMap<String, (watch::Sender<Wanted>, JoinHandle<()>)>,
    told: Told<String>,
}

impl Supervisor {
    fn new(plugins: Arc<Plugins>) -> Self {
        // What lay there before the server started is not waited for.
        let complete = |version: Version| Instant::now() + limits::SETTLE.saturating_sub(version.age());
        let found = scan(&plugins.dir).unwrap_or_default().into_iter();
        let files = found.map(|(name, version)| (name, (version, complete(version)))).collect();
        Self { plugins, socket: None, files, kept: BTreeMap::new(), told: Told::default() }
    }

    fn warn(&mut self, text: String) {
        if self.told.is_due(text.clone(), Instant::now()) {
            tracing::warn!("{text}");
        }
    }

    async fn serve(mut self, stopping: &mut watch::Receiver<bool>) {
        let (begun, mut sessions, mut accepting) = (Instant::now(), JoinSet::new(), true);
        let mut ticks = tokio::time::interval(limits::SCAN);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = stopping.changed() => break,
                _ = ticks.tick() => {
                    self.look();
                    self.listen();
                    self.keep();
                    self.forget(begun);
                    // Only here, which also bounds how often plugins can connect.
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
        self.kept.values().for_each(|(wanted, _)| drop(wanted.send_replace(None)));
        for (_, task) in self.kept.values_mut() {
            let _ = task.await;
        }
        // For their last words.
        tokio::task::yield_now().await;
    }

    async fn accept(&self) -> Option<UnixStream> {
        Some(self.socket.as_ref()?.listener.accept().await.ok()?.0)
    }

    /// `None`: it is not known what is there, which is no reason to stop anything.
    fn scan(&mut self) -> Option<BTreeMap<String, Version>> {
        let dir = self.plugins.dir.clone();
        scan(&dir)
            .map_err(|e| self.warn(format!("cannot look for plugins in {} (plugin.dir): {e}", dir.display())))
            .ok()
    }

    fn look(&mut self) {
        let Some(found) = self.scan() else { return };
        let entry = |(name, version): (String, Version)| {
            let unchanged = self.files.get(&name).copied().filter(|(before, _)| *before == version);
            (name, unchanged.unwrap_or_else(|| (version, Instant::now() + limits::SETTLE)))
        };
        self.files = found.into_iter().map(entry).collect();
    }

    fn listen(&mut self) {
        // Whoever clears away old temporary files may have taken it.
        self.socket.take_if(|socket| !socket.path.exists());
        if self.socket.is_none() {
            match Socket::open(&self.plugins.options, &self.plugins.home.data_dir) {
                Ok(socket) => self.socket = Some(socket),
                Err(e) => self
                    .warn(format!("plugins wait for their socket: {e}. Choose another path with plugin.socketPath.")),
            }
        }
    }

    /// Starts what is new, and stops what is gone. While a file changes, its old version runs on.
    fn keep(&mut self) {
        let want = |wanted: &watch::Sender<Wanted>, new: Wanted| {
            if *wanted.borrow() != new {
                wanted.send_replace(new);
            }
        };
        self.kept.retain(|_, (_, task)| !task.is_finished());
        self.kept
            .iter()
            .filter(|(name, _)| !self.files.contains_key(*name))
            .for_each(|(_, (wanted, _))| want(wanted, None));
        let Some(socket) = &self.socket else { return };
        for (name, (version, _)) in self.files.iter().filter(|(_, (_, complete))| *complete <= Instant::now()) {
            let new = Some((*version, socket.path.clone()));
            if let Some((wanted, _)) = self.kept.get(name) {
                want(wanted, new);
            } else if self.kept.len() < limits::FILES_MAX {
                let (wanted, told) = watch::channel(new);
                let task = tokio::spawn(process::keep(self.plugins.clone(), name.clone(), told));
                self.kept.insert(name.clone(), (wanted, task));
            }
        }
        if self.files.len() > limits::FILES_MAX {
            self.warn(format!("only {} of the {} plugins are run: remove some", limits::FILES_MAX, self.files.len()));
        }
    }

    /// Stops waiting for plugins that do not come.
    fn forget(&self, begun: Instant) {
        let mut guard = lock(&self.plugins.state);
        let state = &mut *guard;
        let before = (state.seen.len(), state.awaited.len(), state.retired.len());
        for (no, seen) in &mut state.seen {
            let file = state.records.installed.get(no).and_then(|plugin| plugin.file.as_ref());
            if state.links.contains_key(no) || file.is_some_and(|file| self.files.contains_key(file)) {
                *seen = Instant::now();
            }
        }
        state.seen.retain(|_, seen| seen.elapsed() < limits::ABSENT_MAX);
        state.retired.retain(|(_, since)| since.elapsed() < limits::ABSENT_MAX);
        if begun.elapsed() >= limits::FIRST_START {
            for no in state.awaited.drain(..) {
                tracing::warn!("the plugin {no} does not run yet, and messages wait for it no longer");
            }
        }
        if before != (state.seen.len(), state.awaited.len(), state.retired.len()) {
            drop(guard);
            self.plugins.update(|_| ());
        }
    }
}
