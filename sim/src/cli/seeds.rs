//! What all commands over many seeds share: options, threads, a ledger of what was swept, kept plans, and runs in another process.

use super::failures_dir;
use crate::raft::coverage::Coverage;
use clap::Args;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use wukong_check::history::Violation;

/// How a sweep goes over its seeds.
#[derive(Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct SweepOptions {
    #[arg(long, value_parser = parse_number, default_value = "0")]
    pub from: u64,
    #[arg(long, default_value_t = 1)]
    pub jobs: usize,
    /// Go on after failures, and list them
    #[arg(long)]
    pub keep_going: bool,
    /// Print every counter
    #[arg(long)]
    pub all: bool,
}

impl SweepOptions {
    /// Failures that are shown.
    #[must_use]
    pub const fn failures_shown_max(&self) -> usize {
        if self.keep_going { 1_000 } else { 1 }
    }
}

/// Which seeds a sweep of plans takes, and where it says so.
#[derive(Args, Clone, Debug)]
pub struct PlanSweepArgs {
    #[arg(long, value_parser = parse_seed_count, default_value_t = 200)]
    pub seeds: u64,
    #[command(flatten)]
    pub options: SweepOptions,
    /// Add what was swept to this file, and go on behind the last seed in it
    #[arg(long)]
    pub resume: Option<PathBuf>,
}

/// What a kind of plans is called.
#[derive(Clone, Copy, Debug)]
pub struct PlanKind {
    /// The command under `sim`, and how files of plans begin.
    pub name: &'static str,
    /// What a run handles.
    pub input_unit: &'static str,
    /// States that a batch of 200 must have seen.
    pub required_states: &'static [&'static str],
}

/// What a batch of plans came to.
#[derive(Clone, Debug, Default)]
pub struct SweepResult {
    pub from: u64,
    pub runs: u64,
    pub inputs: u64,
    /// ns.
    pub simulated_ns: u64,
    pub coverage: Coverage,
    failures: Vec<(u64, Violation)>,
    /// Real seconds.
    pub elapsed_secs: f64,
}

impl PlanSweepArgs {
    /// Runs the plans of all seeds, behind those that the ledger has; `add` takes from an outcome what it wants, and gives what
    /// every batch has: inputs handled, ns simulated, what was seen, what is violated.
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

    /// Says what is wrong, keeps the plans that failed, and adds a batch without failures to the ledger. True when nothing is wrong.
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
            println!("never reached: {}", missing.join(", "));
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

/// Reads a number as scenarios write it, also in hexadecimal.
///
/// # Errors
/// It is none.
pub fn parse_number(word: &str) -> Result<u64, String> {
    wukong_check::scenario::line::Value::parse(word)
}

/// Parses the value of `--seeds`.
///
/// # Errors
/// The value is not a number, or it is 0.
pub fn parse_seed_count(word: &str) -> Result<u64, String> {
    match parse_number(word)? {
        0 => Err("the number of seeds must be at least 1".to_owned()),
        count => Ok(count),
    }
}

/// Runs each seed once, on so many threads. `add` is given what came of it, in any order; when it says false, no other seed is begun.
///
/// # Panics
/// A run panicked.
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
            if !on_outcome.lock().expect("a run panicked")(seed, outcome) {
                stop.store(true, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| (0..jobs.max(1)).for_each(|_| drop(scope.spawn(worker))));
}

/// What was swept without a failure: a line each, whose second word is the first seed that was not.
#[derive(Debug, Default)]
pub struct ProgressFile {
    path: Option<PathBuf>,
    text: Option<String>,
}

impl ProgressFile {
    /// A file that is not there yet is an empty one.
    #[must_use]
    pub fn open(path: Option<&Path>) -> Self {
        let text = path.and_then(|p| std::fs::read_to_string(p).ok());
        Self { path: path.map(Path::to_owned), text }
    }

    /// Where to go on.
    #[must_use]
    pub fn next_seed(&self) -> Option<u64> {
        let lines = self.text.iter().flat_map(|l| l.lines());
        lines.filter_map(|l| l.split_whitespace().nth(1)?.parse().ok()).max()
    }

    /// Adds a line; a new file begins with `head`.
    pub fn append(self, header: &str, line: &str) {
        let Some(path) = self.path else { return };
        let text = self.text.unwrap_or_else(|| format!("{header}\n"));
        if let Err(e) = std::fs::write(&path, format!("{text}{line}\n")) {
            eprintln!("{}: {e}", path.display());
        }
    }
}

/// Keeps the plan of a failure, with the reason as its last line.
#[must_use]
pub fn save_failure(name: &str, plan: &str, reason: &str) -> PathBuf {
    let path = failures_dir().join(format!("{name}.scn"));
    let text = format!("{plan}# {}\n", reason.replace('\n', " "));
    if let Err(e) = std::fs::create_dir_all(failures_dir()).and_then(|()| std::fs::write(&path, text)) {
        eprintln!("cannot keep the scenario: {e}");
    }
    path
}

/// Reads a plan.
///
/// # Errors
/// It cannot be read, or is none; with the path.
pub fn load<P>(path: &Path, parse: impl Fn(&str) -> Result<P, String>) -> Result<P, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
    parse(&text).map_err(|e| format!("{}: {e}", path.display()))
}

/// What another process prints.
///
/// # Errors
/// It cannot be started, or fails.
pub fn run_process(binary: &Path, args: &[String]) -> Result<String, String> {
    let output = Command::new(binary).args(args).output().map_err(|e| format!("{}: {e}", binary.display()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{} ended with {}: {stderr}", binary.display(), output.status))
}

/// What this program prints in another process, given a line of arguments.
///
/// # Errors
/// It fails.
pub fn run_self(command_line: &str) -> Result<String, String> {
    let current_exe = std::env::current_exe().map_err(|e| format!("where am I: {e}"))?;
    run_process(&current_exe, &command_line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

/// Says an error; false.
#[must_use]
pub fn report_error(error: &str) -> bool {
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
        assert_eq!(parse_seed_count("1"), Ok(1));
        assert!(parse_seed_count("0").unwrap_err().contains("at least 1"));
    }

    #[test]
    fn progress_file_returns_next_seed() {
        let path = std::env::temp_dir().join(format!("wukong-ledger-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        assert_eq!(ProgressFile::open(None).next_seed(), None);
        assert_eq!(ProgressFile::open(Some(&path)).next_seed(), None);
        ProgressFile::open(Some(&path)).append("# from to", "0 20");
        ProgressFile::open(Some(&path)).append("# from to", "20 35");
        assert_eq!(ProgressFile::open(Some(&path)).next_seed(), Some(35));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "# from to\n0 20\n20 35\n");
        std::fs::remove_file(&path).unwrap();
    }
}
