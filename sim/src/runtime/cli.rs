//! Command line of `sim-runtime`. It runs generated plans or `sim` scenarios on several threads, and repeats some runs
//! to check that they are deterministic.
//!
//! A [`Plan`] describes one run: its cluster and faults. A *sweep* generates and runs one plan for each seed
//! in a range. It is the default command.

use super::cluster::{Outcome, run_plan};
use super::compare::{self, CompareArgs};
use super::deployment;
use super::plan::Plan;
use crate::cli::load;
use crate::cli::seeds::{parse_seed_count, report_error, run_seeds, save_failure};
use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use madsim::Config;
use madsim::runtime::Runtime;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};
use wukong_check::scenario::generate::generate_fixed;

/// Number of seeds between two progress lines.
const PROGRESS_INTERVAL: u64 = 200;

/// One of this many consecutive seeds runs twice. Both runs must produce the same trace hash.
const RUN_TWICE_INTERVAL: u64 = 10;

/// Runs the production runtime (sockets, reactors, links between nodes) in a deterministic simulation with crashing
/// disks
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    sweep: SweepArgs,
}

#[derive(Args)]
pub(super) struct SweepArgs {
    /// Number of seeds to run
    #[arg(long, value_parser = parse_seed_count, default_value_t = 100)]
    pub seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    pub from: u64,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 2)]
    pub jobs: usize,
    /// Run only this seed, and print its plan and its events
    #[arg(long)]
    pub print: Option<u64>,
}

#[derive(Args)]
struct RunArgs {
    /// Scenario files to run
    files: Vec<PathBuf>,
    /// Number of scenarios to generate from seeds
    #[arg(long, default_value_t = 0)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Minimum number of shard inputs in each generated scenario
    #[arg(long, default_value_t = 3_000)]
    events: u64,
    /// Number of nodes in each generated scenario
    #[arg(long, default_value_t = 3)]
    nodes: u8,
    /// Number of scenarios to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Print every event (runs one scenario at a time)
    #[arg(long)]
    print: bool,
    /// Print all coverage counters of the generated scenarios
    #[arg(long)]
    all: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Run `sim` scenarios, from files (each runs twice) or generated from seeds
    Run(RunArgs),
    /// Run fault-free scripted scenarios in both `sim` and `sim-runtime`, and check that clients observe the same
    /// results
    Compare(CompareArgs),
    /// Run whole nodes from their bootstrap on, with an operator who changes the cluster, and with maintenance jobs
    Deploy(SweepArgs),
}

/// Parses the command line and runs the command. Returns a failure code if any run fails.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let passed = match cli.command {
        Some(Command::Run(args)) => run_scenarios(&args),
        Some(Command::Compare(args)) => compare::main(&args),
        Some(Command::Deploy(args)) => deployment::cli::main(&args),
        None => run_sweep_command(&cli.sweep),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_sweep_command(args: &SweepArgs) -> bool {
    if let Some(seed) = args.print {
        let plan = Plan::generate(seed);
        println!("{plan:#?}");
        let outcome = run(plan, true);
        println!("{outcome:#?}");
        return outcome.violations.is_empty();
    }
    let started = Instant::now();
    let result = sweep(args.from, args.seeds, args.jobs);
    println!("{}", result.summary(started.elapsed()));
    result.failed_seeds.is_empty()
}

/// Runs `plan`. With `print`, prints every event.
#[must_use]
pub fn run(plan: Plan, print: bool) -> Outcome {
    run_in_madsim(plan.seed, move || run_plan(plan, print))
}

/// Runs the future that `start` returns in a new madsim runtime. A panic is reported as a violation.
pub(super) fn run_in_madsim<F: Future<Output = Outcome>>(
    seed: u64,
    start: impl FnOnce() -> F + Send + 'static,
) -> Outcome {
    // Use a new thread, so that the iteration order of hash maps is deterministic. The standard library seeds its hash
    // maps once per thread, and inside madsim that seed is derived from the simulation seed.
    let handle = thread::spawn(move || {
        let runtime = Runtime::with_seed_and_config(seed, Config::default());
        runtime.block_on(start())
    });
    handle.join().unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        Outcome { violations: vec![format!("PANIC {}", text.unwrap_or_default())], ..Outcome::default() }
    })
}

/// Runs `plan` twice, and checks that the two traces are equal.
#[must_use]
pub fn run_twice(plan: &Plan) -> Outcome {
    check_repeatable(|| run(plan.clone(), false))
}

/// Calls `run` twice and returns the first outcome, with an additional violation if the two traces differ.
pub(super) fn check_repeatable(run: impl Fn() -> Outcome) -> Outcome {
    let mut outcome = run();
    let second = run();
    if (second.trace_hash, second.events) != (outcome.trace_hash, outcome.events) {
        let message = format!(
            "TRACE two runs of the same plan have different trace hashes: {:016x} and {:016x}",
            outcome.trace_hash, second.trace_hash
        );
        outcome.violations.push(message);
    }
    outcome
}

/// Aggregated results of a range of seeds.
#[derive(Debug, Default)]
pub struct SweepResult {
    /// Number of seeds that were run.
    pub seeds: u64,
    /// Number of seeds that were run twice to check determinism.
    pub repeated_seeds: u64,
    /// Seeds with at least one violation.
    pub failed_seeds: Vec<u64>,
    /// The summed counters and the violations of all runs.
    pub sum: Outcome,
}

/// Runs the generated plans of seeds `from..from + seeds` on `jobs` threads. Prints violations as they are found.
#[must_use]
pub fn sweep(from: u64, seeds: u64, jobs: usize) -> SweepResult {
    let mut result = SweepResult::default();
    let run_one =
        |seed| if should_run_twice(seed) { run_twice(&Plan::generate(seed)) } else { run(Plan::generate(seed), false) };
    run_seeds(from..from + seeds, jobs, run_one, |seed, outcome| {
        if !outcome.violations.is_empty() {
            print_violations(&format!("seed {seed}"), &outcome);
            println!("  to replay with every event: sim-runtime --print {seed}");
        }
        result.add(seed, outcome);
        if result.seeds.is_multiple_of(PROGRESS_INTERVAL) {
            println!("{} seeds", result.seeds);
        }
        true
    });
    result
}

pub(super) const fn should_run_twice(seed: u64) -> bool {
    seed % RUN_TWICE_INTERVAL == 1
}

/// Prints the first five violations of `outcome`, each truncated to 1,000 characters.
pub(super) fn print_violations(label: &str, outcome: &Outcome) {
    for violation in outcome.violations.iter().take(5) {
        println!("FAILED {label}: {}", violation.chars().take(1_000).collect::<String>());
    }
}

/// Runs the scenario in `file` twice, as [`run_twice`] does.
///
/// # Errors
/// Returns an error if the file cannot be read or parsed.
pub fn run_scenario_file(file: &Path) -> Result<Outcome> {
    Ok(run_twice(&Plan::from_scenario(load(file)?)))
}

fn run_scenarios(args: &RunArgs) -> bool {
    if args.files.is_empty() && args.seeds == 0 {
        return report_error(&"nothing to run: pass scenario files or --seeds");
    }
    // When printing, run one scenario at a time so that the events do not interleave.
    let jobs = if args.print { 1 } else { args.jobs };
    // `&` does not short-circuit, so the generated scenarios run even if a file fails.
    run_scenario_files(args, jobs) & run_generated_scenarios(args, jobs)
}

fn run_scenario_files(args: &RunArgs, jobs: usize) -> bool {
    let mut passed = true;
    let run_one = |index: u64| match load(&args.files[index as usize]) {
        Ok(scenario) if args.print => Ok(run(Plan::from_scenario(scenario), true)),
        Ok(scenario) => Ok(run_twice(&Plan::from_scenario(scenario))),
        Err(e) => Err(e),
    };
    run_seeds(0..args.files.len() as u64, jobs, run_one, |index, outcome| {
        let name = args.files[index as usize].display().to_string();
        match outcome {
            Err(e) => passed = report_error(&e),
            Ok(outcome) if outcome.violations.is_empty() => {
                println!("ok  {name}: {}, trace {:016x}", outcome.scenario_summary(), outcome.trace_hash);
            }
            Ok(outcome) => {
                passed = false;
                print_violations(&name, &outcome);
                println!("  to replay with every event: sim-runtime run --print {name}");
            }
        }
        true
    });
    passed
}

fn run_generated_scenarios(args: &RunArgs, jobs: usize) -> bool {
    let mut result = SweepResult::default();
    let started = Instant::now();
    let scenario = |seed| generate_fixed(args.nodes, seed, args.events);
    let run_one = |seed| match Plan::from_scenario(scenario(seed)) {
        plan if should_run_twice(seed) && !args.print => run_twice(&plan),
        plan => run(plan, args.print),
    };
    run_seeds(args.from..args.from + args.seeds, jobs, run_one, |seed, outcome| {
        if !outcome.violations.is_empty() {
            print_violations(&format!("scenario of seed {seed}"), &outcome);
            let path = save_failure(&format!("runtime-{seed}"), &scenario(seed).to_text(), &outcome.violations[0]);
            println!("  sim-runtime run {}", path.display());
        }
        result.add(seed, outcome);
        true
    });
    if args.seeds > 0 {
        let SweepResult { seeds, repeated_seeds, ref failed_seeds, ref sum } = result;
        let failed = failed_seeds.len();
        let elapsed_secs = started.elapsed().as_secs_f64();
        let summary = sum.scenario_summary();
        println!(
            "{seeds} generated scenarios ({repeated_seeds} run twice), {failed} failed, {elapsed_secs:.1} s: {summary}"
        );
    }
    if args.all {
        result.sum.coverage.all_counts().iter().for_each(|(name, n)| println!("  {n:>10} {name}"));
    }
    result.failed_seeds.is_empty()
}

impl Outcome {
    fn merge(&mut self, other: Self) {
        self.events += other.events;
        self.simulated += other.simulated;
        self.starts += other.starts;
        self.acked += other.acked;
        self.checks += other.checks;
        self.coverage.merge(&other.coverage);
        self.link_stats.merge(&other.link_stats);
        self.violations.extend(other.violations);
    }

    fn scenario_summary(&self) -> String {
        format!(
            "{} events, {} acked, {} checks, {} process starts, {} log truncations, {} s simulated",
            self.events,
            self.acked,
            self.checks,
            self.starts,
            self.coverage.hits.get("log truncated").copied().unwrap_or_default(),
            self.simulated.as_secs()
        )
    }
}

impl SweepResult {
    pub(super) fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        self.repeated_seeds += u64::from(should_run_twice(seed));
        if !outcome.violations.is_empty() {
            self.failed_seeds.push(seed);
        }
        self.sum.merge(outcome);
    }

    fn summary(&self, elapsed: Duration) -> String {
        let Outcome { events, simulated, violations, link_stats, starts, .. } = &self.sum;
        format!(
            "{} seeds ({} run twice), {:.2} simulated hours, {events} events, {} violations in {} seeds, {:.1} s\n  \
             {starts} process starts\n  \
             links: {} up, {} down, {} frames sent, {} arrived, {} addressed to an earlier incarnation",
            self.seeds,
            self.repeated_seeds,
            simulated.as_secs_f64() / 3_600.0,
            violations.len(),
            self.failed_seeds.len(),
            elapsed.as_secs_f64(),
            link_stats.ups,
            link_stats.downs,
            link_stats.frames_sent,
            link_stats.frames_arrived,
            link_stats.stale_frames,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
        let cli = Cli::parse_from(["sim-runtime", "--seeds", "6", "--from", "900"]);
        assert!(cli.command.is_none() && (cli.sweep.seeds, cli.sweep.from) == (6, 900));
        let cli = Cli::parse_from(["sim-runtime", "run", "a.scn", "b.scn", "--seeds", "6"]);
        assert!(matches!(cli.command, Some(Command::Run(run)) if run.files.len() == 2 && run.seeds == 6));
    }

    #[test]
    fn every_tenth_seed_runs_twice() {
        assert_eq!((900..1_000).filter(|seed| should_run_twice(*seed)).count(), 10);
    }
}
