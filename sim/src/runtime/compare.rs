//! Differential test of the runtime (`sim-runtime compare`).
//!
//! In a *scripted* scenario, each user sends a fixed sequence of messages that does not depend on timing. Without
//! faults, the clients of such a scenario must observe the same history in `sim` and in `sim-runtime`. Both simulators
//! run the same core, so a difference indicates a bug in the runtime.

use super::cli::run;
use super::plan::Plan;
use crate::cli::load;
use crate::cli::seeds::{parse_seed_count, report_error, run_seeds};
use crate::run::run_catching_panics;
use crate::world::RunOptions;
use anyhow::{Result, anyhow};
use clap::Args;
use std::path::PathBuf;
use wukong_check::external::ExternalView;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::generate::scripted;
use wukong_core::Shard;

const SIMULATOR_NAMES: [&str; 2] = ["sim", "sim-runtime"];

/// Arguments of `sim-runtime compare`.
#[derive(Args)]
pub struct CompareArgs {
    /// Number of seeds to compare
    #[arg(long, value_parser = parse_seed_count, default_value_t = 50)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Scripted scenario to compare instead of generated ones (its faults are ignored)
    file: Option<PathBuf>,
    /// Print the scenario of the first seed and exit
    #[arg(long)]
    text: bool,
}

/// The number of history entries that match, or a description of the first difference or failure.
pub type CompareResult = Result<u64>;

/// Runs `sim-runtime compare`. Returns `true` if no run fails or differs.
#[must_use]
pub fn main(args: &CompareArgs) -> bool {
    if let Some(file) = &args.file {
        return match load(file).and_then(|sc| compare(&Scenario { faults: Vec::new(), ..sc }, |_| {})) {
            Ok(entries) => {
                println!("{}: {entries} history entries match", file.display());
                true
            }
            Err(e) => report_error(&format!("{}: {e}", file.display())),
        };
    }
    if args.text {
        print!("{}", scripted(args.from).to_text());
        return true;
    }
    let mut entries = 0;
    let mut failed = 0;
    run_seeds(
        args.from..args.from + args.seeds,
        args.jobs,
        |seed| compare(&scripted(seed), |_| {}),
        |seed, result| {
            match result {
                Ok(n) => entries += n,
                Err(reason) => {
                    failed += 1;
                    let reason: String = reason.to_string().chars().take(600).collect();
                    println!("DIFFERENT seed {seed}: {reason}\n  scenario: sim-runtime compare --from {seed} --text");
                }
            }
            true
        },
    );
    println!("{} seeds compared: {entries} history entries match, {failed} seeds differ", args.seeds);
    failed == 0
}

/// Runs `scenario` in both simulators and compares the results that clients observe. Returns the number of history
/// entries that match.
///
/// `adjust_plan` can modify the `sim-runtime` plan, for example to enable a mutant (a deliberate bug).
///
/// # Errors
/// Returns an error message if the scenario has no scripted users, if either run has a violation, or if the results
/// differ.
pub fn compare(scenario: &Scenario, adjust_plan: impl FnOnce(&mut Plan)) -> CompareResult {
    if scenario.populations.iter().all(|p| p.scripted_sends == 0) {
        return Err(anyhow!("the scenario has no scripted users: set `scripted_sends` above 0"));
    }
    let sim_outcome = run_catching_panics::<Shard>(scenario, RunOptions::default());
    let mut plan = Plan::from_scenario(scenario.clone());
    adjust_plan(&mut plan);
    let runtime_outcome = run(plan, false);
    // If there is both a difference and a `sim-runtime` violation, the message lists the difference first, because it
    // is usually closer to the cause.
    let difference = ExternalView::first_difference(&sim_outcome.external, &runtime_outcome.external, SIMULATOR_NAMES);
    if let Some(v) = sim_outcome.violations.first() {
        return Err(anyhow!("sim failed: {v}"));
    }
    match (runtime_outcome.violations.first(), difference) {
        (None, None) => Ok(sim_outcome.external.entry_count()),
        (None, Some(difference)) => Err(anyhow!(difference)),
        (Some(v), None) => Err(anyhow!("sim-runtime failed: {v}")),
        (Some(v), Some(difference)) => Err(anyhow!("{difference}; sim-runtime failed: {v}")),
    }
}
