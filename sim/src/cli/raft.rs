//! `sim raft`: clusters of replication groups.

use super::seeds::{self, PlanKind, PlanSweepArgs, parse_seed_count, report_error};
use super::shrink::minimize;
use crate::raft::cluster::RunOptions;
use crate::raft::coverage::REQUIRED;
use crate::raft::plan::Plan;
use crate::raft::run::run;
use clap::Subcommand;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Length of the part with faults of a generated plan, ms.
pub const DEFAULT_DURATION_MS: u64 = 16_000;

#[derive(Subcommand)]
pub enum Command {
    /// One run: of a seed, or of a scenario file
    Run {
        file: Option<PathBuf>,
        #[arg(long, default_value_t = 0)]
        seed: u64,
        /// Length of the part with faults
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
        /// Print the scenario instead of running it
        #[arg(long)]
        text: bool,
        /// Print what happens from this many ms on
        #[arg(long)]
        print_from: Option<u64>,
        #[arg(long, default_value_t = u64::MAX)]
        print_to: u64,
    },
    /// Many seeds; stops at the first failure
    Sweep {
        #[command(flatten)]
        args: PlanSweepArgs,
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
    },
    /// Why a check failed: the events that led there
    Explain(super::explain::ExplainArgs),
    /// Other futures of the state at an event
    Explore(super::explain::ExploreArgs),
    /// Small worlds, exhaustively: every order of everything, every state judged
    Exhaustive(super::exhaustive::ExhaustiveArgs),
    /// Make a failing scenario smaller
    Shrink {
        file: PathBuf,
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Events per second: without oracles, and with all
    Speed {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 20)]
        seeds: u64,
        #[arg(long, default_value_t = DEFAULT_DURATION_MS)]
        ms: u64,
    },
    /// Is it deterministic? Compares the traces of two processes
    Determinism {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        #[arg(long, default_value_t = 10_000)]
        ms: u64,
    },
    /// Prints a hash over the traces of some seeds, for `determinism`
    Trace {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[arg(long, default_value_t = 10_000)]
        ms: u64,
    },
    /// Plant known bugs; fails when one survives
    Mutants {
        #[arg(long)]
        only: Option<String>,
        /// Generated seeds per mutant; 0 runs only its handwritten scenarios
        #[arg(long, default_value_t = 400)]
        seeds: u64,
        #[arg(long, default_value_t = 20_000)]
        ms: u64,
    },
}

/// True when nothing is wrong.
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
                None => report_error(&format!("{}: does not fail", file.display())),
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
        Command::Mutants { only, seeds, ms } => run_mutants(only.as_deref(), seeds, ms),
    }
}

/// Reads a plan.
///
/// # Errors
/// It cannot be read, or is none.
pub fn load(path: &Path) -> Result<Plan, String> {
    seeds::load(path, Plan::parse)
}

fn report_result(result: Result<bool, String>) -> bool {
    result.unwrap_or_else(|error| report_error(&error))
}

fn run_and_report(plan: &Plan, options: RunOptions) -> bool {
    let o = run(plan, options);
    println!(
        "{}  seed {}  {} events ({} with entries)  {} acked  {} episodes  {} judged  simulated {} s  trace {:016x}",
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
         median of a seed: {} events, {} episodes, {} acked",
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
            println!("{seeds} seeds: two processes agree ({a})");
            true
        }
        (a, b) => {
            println!("two processes differ: {a:?} and {b:?}");
            false
        }
    }
}

fn measure_speed(seeds: u64, ms: u64) {
    for (name, oracles) in [("machines without oracles", false), ("all oracles", true)] {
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

/// Cuts away what the failure does not need, as long as the same check fails.
#[must_use]
pub fn shrink(plan: &Plan, options: RunOptions, budget: Duration) -> Option<Plan> {
    let started = Instant::now();
    let first_violation = |p: &Plan| run(p, options).violations.first().map(|v| (v.invariant, v.at));
    let (invariant, at) = first_violation(plan)?;
    let mut best = plan.clone();
    let still_fails = |p: &Plan| started.elapsed() < budget && first_violation(p).is_some_and(|(i, _)| i == invariant);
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

/// Runs every mutant (or the one named); true when all were caught.
#[cfg(feature = "mutants")]
fn run_mutants(only: Option<&str>, seeds: u64, ms: u64) -> bool {
    use super::mutants::{find_raft_mutant, mutant_scenarios, test_raft_mutant};
    use wukong_core::mutants::RaftMutant;
    const SCENARIO_SEEDS: u64 = 24;

    let selected = match only.map(find_raft_mutant) {
        None => RaftMutant::ALL.to_vec(),
        Some(Ok(mutant)) => vec![mutant],
        Some(Err(error)) => return report_error(&error),
    };
    let mut all_caught = true;
    let mut timings: Vec<(f64, String)> = Vec::new();
    for mutant in selected {
        let name = format!("{mutant:?}");
        let options = RunOptions { mutant: Some(mutant), ..RunOptions::default() };
        let paths = mutant_scenarios("raft/mutants", &name);
        let handwritten: Vec<Plan> = match paths.iter().map(|path| load(path)).collect() {
            Ok(handwritten) => handwritten,
            Err(error) => {
                println!("UNPROVEN {name:<26} {error}");
                all_caught = false;
                continue;
            }
        };
        // Its schedule is narrow, and moves with every change of the core: so it has some more tries.
        let handwritten = (0..SCENARIO_SEEDS)
            .flat_map(|offset| handwritten.iter().map(move |p| Plan { seed: p.seed + offset, ..p.clone() }));
        let plans = handwritten.map(|p| (p, true)).chain((0..seeds).map(|s| (Plan::generate(s, ms), false)));
        let result = test_raft_mutant(&name, plans, |p| p.seed, |p| run(p, options).violations.into_iter().next());
        all_caught &= result.is_caught;
        timings.push((
            result.elapsed_secs,
            format!("{name} {:.1} s ({} of {seeds} runs)", result.elapsed_secs, result.runs),
        ));
    }
    timings.sort_by(|a, b| b.0.total_cmp(&a.0));
    let slowest: Vec<&str> = timings.iter().take(3).map(|(_, line)| line.as_str()).collect();
    println!("slowest: {}", slowest.join(", "));
    all_caught
}

/// Without the feature there is nothing to plant.
#[cfg(not(feature = "mutants"))]
fn run_mutants(_: Option<&str>, _: u64, _: u64) -> bool {
    report_error("build with --features mutants: `make mutants`")
}
