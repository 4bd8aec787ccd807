//! Helpers shared by the commands that run many seeds.
//!
//! A *sweep* runs a range of seeds. A *plan* is the scenario that is generated from one seed. A *coverage counter*
//! counts how often the runs reached a state of interest.
//!
//! The helpers parse the common options, run worker threads, record progress so that a sweep can resume, save failed
//! plans, and run the simulator as a child process.

use super::failures_dir;
use crate::raft::coverage::Coverage;
use anyhow::{Result, anyhow};
use clap::Args;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use wukong_check::history::Violation;

/// Options common to all sweeps. A sweep runs a range of seeds.
#[derive(Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct SweepOptions {
    /// First seed (decimal or hexadecimal)
    #[arg(long, value_parser = parse_number, default_value = "0")]
    pub from: u64,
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
    /// Returns the maximum number of failures to print.
    #[must_use]
    pub const fn failures_shown_max(&self) -> usize {
        if self.keep_going { 1_000 } else { 1 }
    }
}

/// Arguments of a sweep over generated plans.
#[derive(Args, Clone, Debug)]
pub struct PlanSweepArgs {
    /// Number of seeds to run
    #[arg(long, value_parser = parse_seed_count, default_value_t = 200)]
    pub seeds: u64,
    /// Options common to all sweeps.
    #[command(flatten)]
    pub options: SweepOptions,
    /// Progress file: start after the last seed that it lists, and append the seed range if no seed fails
    #[arg(long)]
    pub resume: Option<PathBuf>,
}

/// Describes a type of plan for the sweep report.
#[derive(Clone, Copy, Debug)]
pub struct PlanKind {
    /// The `sim` subcommand that runs these plans. It is also the file name prefix of saved plans.
    pub name: &'static str,
    /// The plural noun with which the progress file labels the inputs of a run, such as "events".
    pub input_unit: &'static str,
    /// The coverage counters that must be above 0 after a sweep of at least 200 seeds.
    pub required_states: &'static [&'static str],
}

/// The totals of a sweep over generated plans.
#[derive(Clone, Debug, Default)]
pub struct SweepResult {
    /// The first seed of the sweep.
    pub from: u64,
    /// Number of seeds that were run.
    pub runs: u64,
    /// Total number of inputs handled.
    pub inputs: u64,
    /// Total simulated time, in nanoseconds.
    pub simulated_ns: u64,
    /// Coverage counters, summed over all runs.
    pub coverage: Coverage,
    /// Each failed seed with its first violation, sorted by seed.
    failures: Vec<(u64, Violation)>,
    /// Wall-clock duration of the sweep, in seconds.
    pub elapsed_secs: f64,
}

impl PlanSweepArgs {
    /// Calls `run` for each seed and returns the totals. With `--resume`, starts after the last seed in the progress
    /// file.
    ///
    /// `on_outcome` converts the outcome of each run to a tuple: the number of inputs, the simulated time in
    /// nanoseconds, the coverage counters and the violations.
    pub fn sweep<O>(
        &self,
        run: impl Fn(u64) -> O + Sync,
        mut on_outcome: impl FnMut(O) -> (u64, u64, Coverage, Vec<Violation>) + Send,
    ) -> SweepResult {
        let progress = ProgressFile::open(self.resume.as_deref());
        let mut result =
            SweepResult { from: progress.next_seed().unwrap_or(self.options.from), ..SweepResult::default() };
        let started = Instant::now();
        run_seeds(result.from..result.from + self.seeds, self.options.jobs, run, |seed, outcome| {
            let (inputs, simulated_ns, coverage, violations) = on_outcome(outcome);
            result.runs += 1;
            result.inputs += inputs;
            result.simulated_ns += simulated_ns;
            result.coverage.merge(&coverage);
            let first = violations.into_iter().next();
            let passed = first.is_none();
            result.failures.extend(first.map(|v| (seed, v)));
            passed || self.options.keep_going
        });
        result.failures.sort_by_key(|(seed, _)| *seed);
        result.elapsed_secs = started.elapsed().as_secs_f64();
        result
    }

    /// Prints the failures and missing coverage, and saves the plans that failed. If no seed failed, appends the seed
    /// range to the progress file.
    ///
    /// `ms` is the duration of each plan in milliseconds, and is only written to the progress file. `plan_text` returns
    /// the plan of a seed as text.
    ///
    /// Returns `true` if no seed failed and, in a sweep of at least 200 seeds, all required states were reached.
    #[must_use]
    pub fn report(&self, kind: PlanKind, ms: u64, result: &SweepResult, plan_text: impl Fn(u64) -> String) -> bool {
        if self.options.all {
            result.coverage.iter().for_each(|(name, n)| println!("  {n:>10} {name}"));
        }
        for (seed, violation) in result.failures.iter().take(self.options.failures_shown_max()) {
            let path = save_failure(&format!("{}-{seed}", kind.name), &plan_text(*seed), &violation.to_string());
            println!("FAILED seed {seed}: {violation}\n  sim {} run {}", kind.name, path.display());
        }
        let missing = result.coverage.missing(kind.required_states);
        if !missing.is_empty() {
            println!("required states never reached: {}", missing.join(", "));
        }
        if result.failures.is_empty() {
            let (from, to, seconds) = (result.from, result.from + result.runs, result.simulated_ns / 1_000_000_000);
            let header = format!("# from to ms {} simulated_s", kind.input_unit);
            let line = format!("{from} {to} {ms} {} {seconds}", result.inputs);
            ProgressFile::open(self.resume.as_deref()).append(&header, &line);
        }
        result.failures.is_empty() && (result.runs < 200 || missing.is_empty())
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
    let (next, stop, on_outcome) = (AtomicU64::new(seeds.start), AtomicBool::new(false), Mutex::new(on_outcome));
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

/// A file that lists the seed ranges that passed, so that a later sweep can resume after them.
///
/// Each line describes one sweep. The second column is the exclusive end of that sweep's seed range.
#[derive(Debug, Default)]
pub struct ProgressFile {
    /// `None` if progress is not saved.
    path: Option<PathBuf>,
    /// The content of the file, or `None` if it could not be read.
    text: Option<String>,
}

impl ProgressFile {
    /// Reads the progress file at `path`. A missing file is treated as empty. With `None`, nothing is read or written.
    #[must_use]
    pub fn open(path: Option<&Path>) -> Self {
        let text = path.and_then(|p| std::fs::read_to_string(p).ok());
        Self { path: path.map(Path::to_owned), text }
    }

    /// Returns the seed at which to resume, or `None` if the file lists no sweep.
    #[must_use]
    pub fn next_seed(&self) -> Option<u64> {
        let lines = self.text.iter().flat_map(|l| l.lines());
        lines.filter_map(|l| l.split_whitespace().nth(1)?.parse().ok()).max()
    }

    /// Appends `line` to the file. A new file starts with `header`. Write errors are printed to stderr.
    pub fn append(self, header: &str, line: &str) {
        let Some(path) = self.path else { return };
        let text = self.text.unwrap_or_else(|| format!("{header}\n"));
        if let Err(e) = std::fs::write(&path, format!("{text}{line}\n")) {
            eprintln!("{}: {e}", path.display());
        }
    }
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

    #[test]
    fn progress_file_returns_next_seed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress");
        assert_eq!(ProgressFile::open(None).next_seed(), None);
        assert_eq!(ProgressFile::open(Some(&path)).next_seed(), None);
        ProgressFile::open(Some(&path)).append("# from to", "0 20");
        ProgressFile::open(Some(&path)).append("# from to", "20 35");
        assert_eq!(ProgressFile::open(Some(&path)).next_seed(), Some(35));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "# from to\n0 20\n20 35\n");
    }
}
