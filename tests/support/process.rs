//! Helpers for child processes and for the resource limits of the test process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

/// Returns the standard output of a process, followed by its standard error.
#[must_use]
pub fn combined_output(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

/// Runs `command` and returns its [`combined_output`].
///
/// # Panics
/// Panics if the command fails.
pub fn run_ok(command: &mut Command) -> String {
    let out = command.output().expect("failed to run the command");
    assert!(out.status.success(), "{command:?}: {}", combined_output(&out));
    combined_output(&out)
}

/// Creates an executable file.
pub fn write_script(path: &Path, text: &str) {
    // Let a child process write the file. If this process had the file open, a process started by another test could
    // briefly inherit the descriptor. Executing the file would then fail with ETXTBSY.
    run_ok(Command::new("sh").args(["-c", r#"printf %s "$1" >"$0" && chmod 755 "$0""#]).arg(path).arg(text));
}

/// Checks a prerequisite of a test by running `command`, which is a program and its arguments.
///
/// # Panics
/// Panics if the command cannot be started or fails. The message ends with `remedy`.
pub fn require(command: &[&str], remedy: &str) {
    let failure = match Command::new(command[0]).args(&command[1..]).output() {
        Ok(out) if out.status.success() => return,
        Ok(out) => combined_output(&out),
        Err(error) => error.to_string(),
    };
    panic!("missing prerequisite: `{}` failed ({}): {remedy}", command.join(" "), failure.trim());
}

/// Returns `true` if the process exists and is not a zombie.
#[must_use]
pub fn is_alive(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the program name, which is in parentheses.
    stat.rsplit_once(") ").is_some_and(|(_, fields)| !fields.starts_with('Z'))
}

/// Raises the soft limit on open files to the hard limit. The usual soft limit of 1,024 is too low, because concurrent
/// tests share one process.
pub(super) fn raise_open_file_limit() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        let hard = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard })
            .expect("failed to raise the open file limit");
    });
}

/// Takes the lock that a test must hold while it has 500 or more sockets open. Such tests then run one at a time, which
/// keeps the test process within a hard limit of 4,096 open files.
pub fn lock_many_sockets() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
