//! Runs the simulators and the tests, and measures their CPU time.

use anyhow::{Context, Result, ensure};
use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use wukong_mutants::SELECTOR;

/// The limit for one simulation or test process. A mutant can cause an endless loop.
const PROCESS_TIMEOUT: &str = "600s";
/// The exit code of `timeout` when the limit is reached.
const TIMED_OUT: i32 = 124;
/// Runs its arguments, and then prints the user and system times of the shell and of its children to the error output.
/// The standard library cannot measure the CPU time of a child.
const TIMING_SCRIPT: &str = r#""$@"; status=$?; echo >&2; times >&2; exit $status"#;

thread_local! {
    /// The CPU time of the processes that this thread has run since the last [`take_cpu_time`].
    static CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Returns the command that runs `program` with the mutant of this number, or with none.
pub fn command(program: &Path, mutant: Option<usize>) -> Command {
    let mut command = Command::new("timeout");
    command.arg(PROCESS_TIMEOUT).arg(program).env(SELECTOR, mutant.map(|n| n.to_string()).unwrap_or_default());
    command.env("RUST_BACKTRACE", "0");
    command
}

/// Returns whether `command` succeeded, and its output.
pub fn run(command: &Command) -> Result<(bool, String)> {
    let mut shell = Command::new("sh");
    shell.args(["-c", TIMING_SCRIPT, "sh"]).arg(command.get_program()).args(command.get_args());
    shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.current_dir(command.get_current_dir().unwrap_or_else(|| Path::new(".")));
    let output = shell.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.code() != Some(TIMED_OUT), "timed out: {command:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    let (errors, cpu_time) = split_times(&errors).with_context(|| format!("the shell printed no times: {errors}"))?;
    CPU_TIME.set(CPU_TIME.get() + cpu_time);
    Ok((output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned() + errors))
}

/// Returns the CPU time of the processes that this thread has run since its previous call.
pub fn take_cpu_time() -> Duration {
    CPU_TIME.take()
}

/// Splits `text` into the output of a process and the sum of the four times at its end, such as `1m2.5s`.
fn split_times(text: &str) -> Option<(&str, Duration)> {
    let mut words = text.trim_end().rsplitn(5, char::is_whitespace);
    let parse = |word: &str| {
        let (minutes, seconds) = word.strip_suffix('s')?.split_once('m')?;
        Some(60.0 * minutes.parse::<f64>().ok()? + seconds.replace(',', ".").parse::<f64>().ok()?)
    };
    let seconds = words.by_ref().take(4).map(parse).sum::<Option<f64>>()?;
    Some((words.next().unwrap_or_default(), Duration::from_secs_f64(seconds)))
}
