//! `sim raft`: the command line of the Raft simulator in [`crate::raft`].
//!
//! A [`Plan`] is the scenario of one run: the cluster size, the workload and the *episodes* (faults with a start time
//! and a duration). A run has a *fault phase*, in which the episodes occur, and then a recovery phase without faults.

use super::seeds::{self, SweepOptions, parse_seed_count, report_error};
use super::shrink::minimize;
use crate::raft::cluster::RunOptions;
use crate::raft::coverage::{Coverage, REQUIRED};
use crate::raft::plan::Plan;
use crate::raft::run::run;
use anyhow::Result;
use clap::Subcommand;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Default duration of the fault phase of a generated plan, in milliseconds.
pub const DEFAULT_DURATION_MS: u64 = 30_000;

/// Subcommands of `sim raft`.
#[derive(Subcommand)]
pub enum Command {
    /// Run one generated plan or scenario file
    Run {
        /// Scenario file. If omitted, a plan is generated from `--seed`
        file: Option<PathBuf>,
        /// Seed of the generated plan
        #[arg(long, default_value_t = 0)]
        seed: u64,
        /// Duration of the fault phase of the generated plan, in milliseconds
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
        /// Print the scenario instead of running it
        #[arg(long)]
        text: bool,
        /// Print events starting at this simulated time, in milliseconds
        #[arg(long)]
        print_from: Option<u64>,
        /// With --print-from: stop printing events after this simulated time, in milliseconds
        #[arg(long, default_value_t = u64::MAX)]
        print_to: u64,
    },
    /// Run many seeds, stopping at the first failure
    Sweep {
        /// Number of seeds to run
        #[arg(long, value_parser = parse_seed_count, default_value_t = 200)]
        seeds: u64,
        /// Seed range and reporting options.
        #[command(flatten)]
        options: SweepOptions,
        /// Duration of the fault phase of each plan, in milliseconds
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
    },
    /// Model-check a small slot or channel: try every event order and check every state
    Exhaustive(super::exhaustive::ExhaustiveArgs),
    /// Minimize a failing scenario and print the result
    Shrink {
        /// Scenario file that fails
        file: PathBuf,
        /// Time limit, in seconds
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Check that two processes produce the same traces
    Determinism {
        /// Number of seeds
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        /// Duration of the fault phase of each plan, in milliseconds
        #[arg(long, default_value_t = 10_000)]
        ms: u64,
    },
    /// Print a combined hash of the traces of a seed range (used by `determinism`)
    Trace {
        /// Number of seeds
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        /// First seed
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Duration of the fault phase of each plan, in milliseconds
        #[arg(long, default_value_t = 10_000)]
        ms: u64,
    },
}

/// Runs a `sim raft` subcommand. Returns `true` on success.
#[must_use]
pub fn main(command: Command) -> bool {
    match command {
        Command::Run { file, seed, ms, text, print_from, print_to } => {
            match file.as_deref().map_or_else(|| Ok(Plan::generate(seed, ms)), load) {
                Ok(plan) if text => {
                    print!("{}", plan.to_text());
                    true
                }
                Ok(plan) => run_and_report(
                    &plan,
                    RunOptions { print: print_from.map(|f| (f, print_to)), ..RunOptions::default() },
                ),
                Err(e) => report_error(&e),
            }
        }
        Command::Sweep { seeds, options, ms } => sweep(seeds, options, ms),
        Command::Shrink { file, seconds } => match load(&file) {
            Ok(plan) => match shrink(&plan, RunOptions::default(), Duration::from_secs(seconds)) {
                Some(shrunk) => {
                    print!("{}", shrunk.to_text());
                    true
                }
                None => report_error(&format!(
                    "{}: the scenario does not fail, so there is nothing to shrink",
                    file.display()
                )),
            },
            Err(e) => report_error(&e),
        },
        Command::Exhaustive(command) => command.run(),
        Command::Trace { seeds, from, ms } => {
            let hash = (from..from + seeds).fold(0_u64, |h, seed| {
                let o = run(&Plan::generate(seed, ms), RunOptions::default());
                h.rotate_left(7) ^ o.trace ^ o.inputs
            });
            println!("{hash:016x}");
            true
        }
        Command::Determinism { seeds, ms } => check_determinism(seeds, ms),
    }
}

/// Reads and parses a plan file.
///
/// # Errors
/// Returns an error if the file cannot be read or is not a valid plan.
pub fn load(path: &Path) -> Result<Plan> {
    seeds::load(path, Plan::parse)
}

fn run_and_report(plan: &Plan, options: RunOptions) -> bool {
    let o = run(plan, options);
    println!(
        "{}  seed {}  {} events ({} with entries)  {} acked  {} episodes  {} checks  simulated {} s  trace {:016x}",
        if o.violations.is_empty() { "ok" } else { "FAILED" },
        plan.seed,
        o.inputs,
        o.msgs_with_entries,
        o.acked,
        o.episodes,
        o.checks,
        o.simulated_ns / 1_000_000_000,
        o.trace
    );
    for v in &o.violations {
        println!("  {v}");
    }
    o.violations.is_empty()
}

/// Returns `true` if no seed failed and, in a sweep of at least 200 seeds, all required states were reached.
fn sweep(count: u64, options: SweepOptions, ms: u64) -> bool {
    let started = Instant::now();
    let from = options.from;
    let mut runs = 0;
    let mut failures = 0;
    let mut events = 0;
    let mut coverage = Coverage::default();
    let run_seed = |seed| run(&Plan::generate(seed, ms), RunOptions::default());
    seeds::run_seeds(from..from + options.seed_count(count), options.jobs, run_seed, |seed, outcome| {
        runs += 1;
        events += outcome.inputs;
        coverage.merge(&outcome.coverage);
        if let Some(violation) = outcome.violations.first() {
            let plan = Plan::generate(seed, ms).to_text();
            let path = seeds::save_failure(&format!("raft-{seed}"), &plan, &violation.to_string());
            println!("FAILED seed {seed}: {violation}\n  sim raft run {}", path.display());
            failures += 1;
        }
        (failures == 0 || options.keep_going) && !options.is_out_of_time(started)
    });
    println!("{runs} seeds from {from}  {events} events  {:.1} s", started.elapsed().as_secs_f64());
    coverage.iter().filter(|_| options.all).for_each(|(name, n)| println!("  {n:>10} {name}"));
    let missing = coverage.missing(REQUIRED);
    if !missing.is_empty() {
        println!("required states never reached: {}", missing.join(", "));
    }
    failures == 0 && (runs < 200 || missing.is_empty())
}

fn check_determinism(seeds: u64, ms: u64) -> bool {
    let run_trace = || seeds::run_self(&format!("raft trace --seeds {seeds} --ms {ms}"));
    match (run_trace(), run_trace()) {
        (Ok(a), Ok(b)) if a == b => {
            println!("{seeds} seeds are deterministic: two processes give the same trace hash ({a})");
            true
        }
        (a, b) => {
            println!("two processes gave different results: {a:?} and {b:?}");
            false
        }
    }
}

/// Minimizes a failing plan, keeping each change only if the same invariant is still violated.
///
/// Returns the smallest plan found within `budget`, or `None` if `plan` does not fail.
#[must_use]
pub fn shrink(plan: &Plan, options: RunOptions, budget: Duration) -> Option<Plan> {
    let started = Instant::now();
    let first_violation = |p: &Plan| run(p, options).violations.first().map(|v| (v.invariant, v.at));
    let (invariant, at) = first_violation(plan)?;
    let mut best = plan.clone();
    let still_fails = |p: &Plan| started.elapsed() < budget && first_violation(p).is_some_and(|(i, _)| i == invariant);
    // First try to end the fault phase 100 ms after the violation.
    let shorter = Plan { duration_ms: (at / 1_000_000 + 100).min(best.duration_ms), ..best.clone() };
    if still_fails(&shorter) {
        best = shorter;
    }
    let duration_ms = best.duration_ms;
    best.episodes.retain(|e| e.at_ms <= duration_ms);
    best.episodes =
        minimize(&best.episodes, |episodes| still_fails(&Plan { episodes: episodes.to_vec(), ..best.clone() }));
    for clients in [1, 2, best.clients / 2] {
        let candidate = Plan { clients, ..best.clone() };
        if clients < best.clients && clients > 0 && still_fails(&candidate) {
            best = candidate;
            break;
        }
    }
    for i in 0..best.episodes.len() {
        let mut candidate = best.clone();
        candidate.episodes[i].duration_ms /= 2;
        if still_fails(&candidate) {
            best = candidate;
        }
    }
    Some(best)
}
