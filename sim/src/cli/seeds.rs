//! Helpers shared by the commands that run many seeds.
//!
//! A *sweep* runs a range of seeds. A *plan* is the scenario that is generated from one seed.

use super::failures_dir;
use anyhow::{Result, anyhow};
use clap::Args;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// Options common to all sweeps. A sweep runs a range of seeds.
#[derive(Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct SweepOptions {
    /// First seed (decimal or hexadecimal)
    #[arg(long, value_parser = parse_number, default_value = "0")]
    pub from: u64,
    /// Start new seeds for this many seconds, instead of a fixed number of seeds
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Number of worker threads
    #[arg(long, default_value_t = 1)]
    pub jobs: usize,
    /// Continue after a failure, and list the failures at the end
    #[arg(long)]
    pub keep_going: bool,
    /// Print all coverage counters
    #[arg(long)]
    pub all: bool,
}

impl SweepOptions {
    /// Returns the maximum number of seeds to run: `seeds`, unless the sweep has a time budget.
    #[must_use]
    pub fn seed_count(&self, seeds: u64) -> u64 {
        self.seconds.map_or(seeds, |_| u32::MAX.into())
    }

    /// Returns whether a sweep that began at `started` has used up its time budget.
    #[must_use]
    pub fn is_out_of_time(&self, started: Instant) -> bool {
        self.seconds.is_some_and(|seconds| started.elapsed().as_secs() >= seconds)
    }

    /// Returns the maximum number of failures to print.
    #[must_use]
    pub const fn failures_shown_max(&self) -> usize {
        if self.keep_going { 1_000 } else { 1 }
    }
}

/// Parses a decimal or hexadecimal number, using the syntax of scenario files.
///
/// # Errors
/// Returns an error if `word` is not a number.
pub fn parse_number(word: &str) -> Result<u64> {
    wukong_check::scenario::line::Value::parse(word)
}

/// Parses the value of `--seeds`.
///
/// # Errors
/// Returns an error if `word` is not a number or is 0.
pub fn parse_seed_count(word: &str) -> Result<u64> {
    match parse_number(word)? {
        0 => Err(anyhow!("the number of seeds must be at least 1")),
        count => Ok(count),
    }
}

/// Calls `run` once for each seed, on `jobs` threads.
///
/// `on_outcome` receives the outcomes in any order. After `on_outcome` returns `false`, no more seeds are started.
///
/// # Panics
/// Panics if `run` or `on_outcome` panics.
pub fn run_seeds<O>(
    seeds: Range<u64>,
    jobs: usize,
    run: impl Fn(u64) -> O + Sync,
    on_outcome: impl FnMut(u64, O) -> bool + Send,
) {
    let next = AtomicU64::new(seeds.start);
    let stop = AtomicBool::new(false);
    let on_outcome = Mutex::new(on_outcome);
    let worker = || {
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let outcome = run(seed);
            if !on_outcome.lock().expect("another worker thread panicked")(seed, outcome) {
                stop.store(true, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| (0..jobs.max(1)).for_each(|_| drop(scope.spawn(worker))));
}

/// Saves a failed plan as `<name>.scn` in the failures directory and returns its path. `reason` is appended as a
/// comment.
#[must_use]
pub fn save_failure(name: &str, plan: &str, reason: &str) -> PathBuf {
    let path = failures_dir().join(format!("{name}.scn"));
    let text = format!("{plan}# {}\n", reason.replace('\n', " "));
    if let Err(e) = std::fs::create_dir_all(failures_dir()).and_then(|()| std::fs::write(&path, text)) {
        eprintln!("failed to save the scenario: {e}");
    }
    path
}

/// Reads a file and parses it with `parse`.
///
/// # Errors
/// Returns an error if the file cannot be read or parsed. The error includes the path.
pub fn load<P>(path: &Path, parse: impl Fn(&str) -> Result<P>) -> Result<P> {
    let text = std::fs::read_to_string(path).map_err(|e| anyhow!("{}: {e}", path.display()))?;
    parse(&text).map_err(|e| anyhow!("{}: {e}", path.display()))
}

/// Runs `binary` as a child process and returns its stdout, without trailing whitespace.
///
/// # Errors
/// Returns an error if the process cannot be started or exits unsuccessfully.
pub fn run_process(binary: &Path, args: &[String]) -> Result<String> {
    let output = Command::new(binary).args(args).output().map_err(|e| anyhow!("{}: {e}", binary.display()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(anyhow!("{} failed with {}: {stderr}", binary.display(), output.status))
}

/// Runs the current executable as a child process and returns its stdout. `command_line` holds the arguments, separated
/// by whitespace.
///
/// # Errors
/// Returns an error if the process cannot be started or exits unsuccessfully.
pub fn run_self(command_line: &str) -> Result<String> {
    let current_exe =
        std::env::current_exe().map_err(|e| anyhow!("failed to find the path of the current executable: {e}"))?;
    run_process(&current_exe, &command_line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

/// Prints `error` to stderr and returns `false`, the result of a failed command.
#[must_use]
pub fn report_error(error: &dyn std::fmt::Display) -> bool {
    eprintln!("{error}");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_seed_runs_once_until_callback_returns_false() {
        let mut sum = 0;
        run_seeds(
            3..10,
            2,
            |seed| seed * 2,
            |seed, doubled| {
                sum += doubled - seed;
                true
            },
        );
        assert_eq!(sum, (3..10).sum::<u64>());
        let mut seen = Vec::new();
        run_seeds(
            0..10,
            1,
            |seed| seed,
            |seed, _| {
                seen.push(seed);
                seed < 4
            },
        );
        assert_eq!(seen, [0, 1, 2, 3, 4]);
    }

    #[test]
    fn zero_seeds_are_rejected() {
        assert_eq!(parse_seed_count("1").ok(), Some(1));
        assert!(parse_seed_count("0").unwrap_err().to_string().contains("at least 1"));
    }
}
