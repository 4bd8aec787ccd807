//! Keeping one file running: its process, the end of that, and the next start (backend-integration 3.1).

use super::link::{End, Link};
use super::supervisor::Wanted;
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
    link: watch::Sender<Option<Arc<Link>>>,
    ending: AtomicBool,
}

/// Why a process is no more.
enum Outcome {
    /// Its file changed or went, or the server stops.
    Unwanted,
    /// Another process has its number.
    Displaced(String),
    Failed(String),
}

/// The plugin that a process belongs to.
pub fn find(plugins: &Plugins, pid: i32) -> Option<Arc<Process>> {
    let group = getpgid(Some(Pid::from_raw(pid)?)).ok()?;
    lock(&plugins.state).processes.values().find(|process| process.group == group).cloned()
}

impl Process {
    /// It has said `/plugin/start` on this connection.
    pub fn attach(&self, plugins: &Plugins, link: &Arc<Link>) -> Result<(), String> {
        if self.ending.load(Ordering::SeqCst) || !plugins.dir.join(&self.file).exists() {
            return Err("it is being stopped".to_owned());
        }
        if let Some(before) = self.link().filter(|before| !Arc::ptr_eq(before, link)) {
            if before.no != link.no {
                return Err(format!("a process has one number, and this one has {}", before.no));
            }
            before.close(End::Closed);
        }
        self.link.send_replace(Some(link.clone()));
        Ok(())
    }

    fn link(&self) -> Option<Arc<Link>> {
        self.link.borrow().clone()
    }

    /// Returns when it should be ended: for this fault, or (`None`) because its connection is dismissed.
    async fn fault(&self) -> Option<String> {
        let mut links = self.link.subscribe();
        loop {
            if timeout(limits::PROCESS_START, links.changed()).await.is_err() {
                return Some(format!("it has not said /plugin/start within {:?}", limits::PROCESS_START));
            }
            let link = self.link()?;
            tokio::select! {
                biased;
                end = link.closed() => if let End::Fault(why) = end {
                    return Some(why);
                },
                () = link.dismissed() => return None,
            }
        }
    }

    /// `/stop`, SIGTERM, SIGKILL, as far as needed.
    async fn end(&self, plugins: &Plugins, child: &mut Child) -> String {
        self.ending.store(true, Ordering::SeqCst);
        if let Some(link) = self.link().filter(|link| link.is_open()) {
            link.dismiss();
            let _ = timeout(plugins.home.stop_timeout, child.wait()).await;
        }
        let _ = kill_process_group(self.group, Signal::TERM);
        let _ = timeout(limits::TERMINATE, child.wait()).await;
        let _ = kill_process_group(self.group, Signal::KILL);
        if let Some(link) = self.link() {
            link.close(End::Closed);
        }
        // It may have left its group.
        let _ = child.start_kill();
        child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string())
    }
}

/// Runs a file for as long as it is wanted.
pub async fn keep(plugins: Arc<Plugins>, file: String, mut wanted: watch::Receiver<Wanted>) {
    let mut pause = limits::RESTART_PAUSE;
    loop {
        let Some((version, socket)) = wanted.borrow_and_update().clone() else { break };
        let begun = Instant::now();
        // Somebody is writing it. Linux also knows that of a writer who pauses.
        let started = if version.is_at(&plugins.dir.join(&file)) {
            spawn(&plugins, &file, &socket)
        } else {
            Err(ErrorKind::ExecutableFileBusy.into())
        };
        let outcome = match started {
            Ok((child, group)) => run(&plugins, &file, child, group, &mut wanted).await,
            Err(e) if e.kind() == ErrorKind::ExecutableFileBusy => {
                sleep(limits::SCAN).await;
                continue;
            }
            Err(e) => Outcome::Failed(format!("it cannot be started: {e}; {}", remedy(&e))),
        };
        if begun.elapsed() >= limits::RESTART_PAUSE_MAX {
            pause = limits::RESTART_PAUSE;
        }
        match outcome {
            Outcome::Unwanted => pause = limits::RESTART_PAUSE,
            Outcome::Displaced(no) => {
                tracing::warn!(
                    "the plugin {file} is stopped while another one has its number {no}: keep only one of them"
                );
                while is_taken(&plugins, &no, &file) && timeout(limits::RESTART_PAUSE, wanted.changed()).await.is_err()
                {
                }
            }
            Outcome::Failed(why) => {
                tracing::warn!("the plugin {file} is started again in {pause:?}, because {why}");
                lock(&plugins.state).errors.insert(file.clone(), why);
                let changed = timeout(pause, wanted.changed()).await.is_ok();
                pause = if changed { limits::RESTART_PAUSE } else { limits::RESTART_PAUSE_MAX.min(2 * pause) };
            }
        }
    }
    let mut state = lock(&plugins.state);
    state.errors.remove(&file);
    state.journals.remove(&file);
}

/// Whether a connection or another file has this number.
fn is_taken(plugins: &Plugins, no: &str, file: &str) -> bool {
    let holder = plugins.records().installed.get(no).and_then(|plugin| plugin.file.clone());
    holder.is_some_and(|holder| holder != file && plugins.dir.join(holder).exists())
        || lock(&plugins.state).links.get(no).is_some_and(|link| link.is_open())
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
    wanted: &mut watch::Receiver<Wanted>,
) -> Outcome {
    let (link, ending) = Default::default();
    let process = Arc::new(Process { file: file.to_owned(), group, link, ending });
    lock(&plugins.state).processes.insert(file.to_owned(), process.clone());
    let (fault, unwanted) = tokio::select! {
        biased;
        fault = process.fault() => (fault, false),
        _ = wanted.changed() => (None, true),
        _ = child.wait() => (None, false),
    };
    let status = process.end(plugins, &mut child).await;
    lock(&plugins.state).processes.remove(file);
    if unwanted || !plugins.dir.join(file).exists() {
        tracing::info!("the plugin {file} is stopped ({status})");
        return Outcome::Unwanted;
    }
    match process.link().filter(|link| is_taken(plugins, &link.no, file)) {
        Some(link) => Outcome::Displaced(link.no.clone()),
        None => Outcome::Failed(fault.unwrap_or_else(|| format!("it ended ({status})"))),
    }
}

fn spawn(plugins: &Plugins, file: &str, socket: &Path) -> io::Result<(Child, Pid)> {
    let journal = lock(&plugins.state).journals.entry(file.to_owned()).or_default().clone();
    let (printed, prints) = io::pipe()?;
    let printed = pipe::Receiver::from_owned_fd(printed.into())?;
    let mut command = Command::new(plugins.dir.join(file));
    command.arg("--socket").arg(socket).arg("--sandbox").arg(plugins.sandboxes()).current_dir(&plugins.dir);
    command.stdin(Stdio::null()).stdout(prints.try_clone()?).stderr(prints).process_group(0).kill_on_drop(true);
    // The server's settings hold its secrets.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"WK_")) {
        command.env_remove(name);
    }
    #[cfg(target_os = "linux")]
    end_with_this_thread(&mut command);
    let child = command.spawn()?;
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(ErrorKind::Other)?;
    lock(&journal).starts += 1;
    tokio::spawn(output::log(file.to_owned(), printed, journal));
    Ok((child, group))
}

/// Also when the server is killed. The kernel looks at the thread that forked, and the plugins' thread outlives them all.
#[cfg(target_os = "linux")]
fn end_with_this_thread(command: &mut Command) {
    use rustix::process::{getpid, getppid, set_parent_process_death_signal};
    let server = getpid();
    let ask = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // It may have been killed just before.
        if getppid() == Some(server) { Ok(()) } else { Err(ErrorKind::Other.into()) }
    };
    // SAFETY: between fork and exec it makes two system calls; it takes no lock and allocates nothing.
    unsafe { command.pre_exec(ask) };
}
