//! `sim raft`: the command line of the Raft simulator in [`crate::raft`].
//!
//! A [`Plan`] is the scenario of one run: the cluster size, the workload and the *episodes* (faults with a start time
//! and a duration). A run has a *fault phase*, in which the episodes occur, and then a recovery phase without faults.

use super::seeds::{self, PlanKind, PlanSweepArgs, parse_seed_count, report_error};
use super::shrink::minimize;
use crate::raft::cluster::RunOptions;
use crate::raft::coverage::REQUIRED;
use crate::raft::plan::Plan;
use crate::raft::run::run;
use anyhow::Result;
use clap::Subcommand;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Default duration of the fault phase of a generated plan, in milliseconds.
pub const DEFAULT_DURATION_MS: u64 = 16_000;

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
        /// Seed range and reporting options.
        #[command(flatten)]
        args: PlanSweepArgs,
        /// Duration of the fault phase of each plan, in milliseconds
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
    },
    /// Print the events that led to a violation
    Explain(super::explain::ExplainArgs),
    /// Run branches with different random choices and faults from an intermediate state
    Explore(super::explain::ExploreArgs),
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
    /// Measure events per second, with and without oracles
    Speed {
        /// Number of plans to run (only plans with five voters are used)
        #[arg(long, value_parser = parse_seed_count, default_value_t = 20)]
        seeds: u64,
        /// Duration of the fault phase of each plan, in milliseconds
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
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
        Command::Sweep { args, ms } => sweep(&args, ms),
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
        Command::Explain(command) => report_result(command.run().map(|()| true)),
        Command::Explore(command) => report_result(command.run()),
        Command::Exhaustive(command) => command.run(),
        Command::Speed { seeds, ms } => {
            measure_speed(seeds, ms);
            true
        }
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

fn report_result(result: Result<bool>) -> bool {
    result.unwrap_or_else(|error| report_error(&error))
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

fn median(values: &mut [u64]) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

fn sweep(args: &PlanSweepArgs, ms: u64) -> bool {
    let (mut events, mut episodes, mut acked, mut msgs_with_entries) = (Vec::new(), Vec::new(), Vec::new(), 0);
    let result = args.sweep(
        |seed| run(&Plan::generate(seed, ms), RunOptions::default()),
        |o| {
            events.push(o.inputs);
            episodes.push(o.episodes);
            acked.push(o.acked);
            msgs_with_entries += o.msgs_with_entries;
            (o.inputs, o.simulated_ns, o.coverage, o.violations)
        },
    );
    println!(
        "{} seeds from {}  {} events ({} % messages with entries)  simulated {} h  {:.1} s  {:.0} events/s\n\
         median per seed: {} events, {} episodes, {} acked",
        result.runs,
        result.from,
        result.inputs,
        100 * msgs_with_entries / result.inputs.max(1),
        result.simulated_ns / 3_600_000_000_000,
        result.elapsed_secs,
        result.inputs as f64 / result.elapsed_secs,
        median(&mut events),
        median(&mut episodes),
        median(&mut acked),
    );
    let kind = PlanKind { name: "raft", input_unit: "events", required_states: REQUIRED };
    args.report(kind, ms, &result, |seed| Plan::generate(seed, ms).to_text())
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

fn measure_speed(seeds: u64, ms: u64) {
    for (name, oracles) in [("without oracles", false), ("all oracles", true)] {
        let started = Instant::now();
        let (mut events, mut msgs_with_entries) = (0, 0);
        for plan in (0..).map(|seed| Plan::generate(seed, ms)).filter(|p| p.voters == 5).take(seeds as usize) {
            let o = run(&plan, RunOptions { oracles, trace: oracles, ..RunOptions::default() });
            events += o.inputs;
            msgs_with_entries += o.msgs_with_entries;
        }
        let elapsed_secs = started.elapsed().as_secs_f64();
        let percent = 100 * msgs_with_entries / events.max(1);
        println!("{name:<26} {:>10.0} events/s, {percent} % messages with entries", events as f64 / elapsed_secs);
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
