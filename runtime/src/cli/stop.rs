//! The `wukongim stop` command, and the PID file with which it finds the server.
//!
//! The server creates the file after it has locked the data directory, and holds a POSIX record lock on the file until
//! the process ends. The command asks the kernel which process holds that lock, and never trusts the number in the
//! file. A file that remains after a crash has no lock, so a process that reuses the PID gets no signal.

use super::formats::parse_duration;
use super::layers::SettingsArgs;
use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Flock, FlockType, Signal, fcntl_getlk, kill_process};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The name of the PID file in the data directory.
const PID_FILE: &str = "wukongim.pid";
/// Exit code if no server uses the data directory.
const EXIT_NOT_RUNNING: u8 = 3;
/// Time that a server gets to exit after its drain time.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the command checks whether the server has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which the command reports that it is still waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Stop the server on this host gracefully, and wait until it has exited
///
/// Finds the data directory as `wukongim run` does, from flags, environment variables and the
/// configuration file. Then sends SIGUSR1 to the server that uses this directory. A cluster node
/// first drains its clients. The server then finishes and stores accepted work. If it is already
/// stopping, the command only waits.
///
/// Exit codes: 0 stopped, 1 failure or timeout, 2 invalid options, 3 no server is running.
#[derive(clap::Args)]
#[command(verbatim_doc_comment, mut_args = adapt_help)]
pub struct Args {
    // The settings that determine the data directory and the drain time.
    #[command(flatten)]
    pub settings: SettingsArgs,

    /// Maximum time to wait for the server to exit [default: drainTime plus 30s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Describes `--data-dir` for `stop`, and hides the flags that `stop` does not use. The hidden flags are still
/// accepted, so that the flags of `run` can be reused.
fn adapt_help(mut arg: clap::Arg) -> clap::Arg {
    if arg.get_id().as_str() == "data_dir" {
        arg = arg.help("Data directory of the server to stop [default: ./wukongim-data]").long_help(
            "Data directory of the server to stop.\n\
             [default: ./wukongim-data, or rootDir/data] [env: WK_DATADIR] [key: dataDir]",
        );
    }
    let is_shown = ["config", "data_dir", "timeout"].contains(&arg.get_id().as_str());
    arg.hide(!is_shown).help_heading(None)
}

/// The PID file of this process. Dropping the value removes the file.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Creates the file in `data_dir`. This process must hold the lock of that directory.
    pub fn create(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(PID_FILE);
        loop {
            let mut file = File::options().write(true).create(true).truncate(false).open(&path)?;
            // The previous server unlocks the directory shortly before it removes the file and exits. Wait for its
            // exit, and start again if it has removed the file that was opened here.
            fcntl_lock(&file, FlockOperation::LockExclusive)?;
            if file.metadata()?.nlink() > 0 {
                // The command needs only the lock, so it also works if the disk is too full for the number.
                let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
                // Closing the file would release the lock.
                std::mem::forget(file);
                return Ok(Self(path));
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A file that cannot be removed is harmless, because it has no lock after the exit.
        let _ = fs::remove_file(&self.0);
    }
}

/// Stops the server that uses `data_dir`.
///
/// # Errors
/// Fails if the server cannot be found or signaled, or does not exit within `timeout`.
pub fn run(data_dir: &Path, timeout: Duration) -> Result<ExitCode> {
    let path = data_dir.join(PID_FILE);
    let dir = data_dir.display();
    let not_running = || {
        super::print_error(&format!("no server is running in {dir}. If it uses another directory, set --data-dir."));
        Ok(ExitCode::from(EXIT_NOT_RUNNING))
    };
    let file = match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return not_running(),
        file => file.map_err(|e| anyhow!("cannot open {}: {e}. Run this as the server's user.", path.display()))?,
    };
    let find_lock = || {
        fcntl_getlk(&file, &Flock::from(FlockType::ReadLock))
            .map_err(|e| anyhow!("cannot check the lock of {}: {e}", path.display()))
    };
    let Some(lock) = find_lock()? else { return not_running() };
    // The kernel reports no valid PID for a process in an unrelated PID namespace or on another host.
    let pid = lock.pid.filter(|pid| pid.as_raw_pid() > 0).with_context(|| {
        format!("the server in {dir} runs in another container or on another host. Run this command there.")
    })?;
    // Unlike SIGTERM, this signal does not make a server that is already stopping abandon its work.
    kill_process(pid, Signal::USR1)
        .map_err(|e| anyhow!("cannot send SIGUSR1 to process {pid}: {e}. Run this as the server's user."))?;
    super::print_line(&format!("Stopping the server in {dir} (process {pid})."));
    let started_at = Instant::now();
    let mut next_report = PROGRESS_INTERVAL;
    while find_lock()?.is_some_and(|lock| lock.pid == Some(pid)) {
        if started_at.elapsed() >= next_report {
            super::print_line(&format!("Still waiting after {next_report:?}."));
            next_report += PROGRESS_INTERVAL;
        }
        ensure!(
            started_at.elapsed() < timeout,
            "process {pid} has not exited after {timeout:?}. Check its log. If it is still draining, run this \
             command again. To make it exit without finishing its work, run `kill {pid}`."
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    super::print_line("Stopped.");
    Ok(ExitCode::SUCCESS)
}
