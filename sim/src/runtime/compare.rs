//! `sim` is the reference: the same scripts without faults give the same history outside, whoever runs the shards. A difference
//! is a bug of the shell.

use super::cli::run;
use super::plan::Plan;
use crate::cli::load;
use crate::cli::seeds::{parse_seed_count, report_error, run_seeds};
use crate::run::run_catching_panics;
use crate::world::RunOptions;
use clap::Args;
use std::path::PathBuf;
use wukong_check::external::ExternalView;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::plan::scripted;
use wukong_core::Shard;

const SIMULATOR_NAMES: [&str; 2] = ["sim", "sim-runtime"];

#[derive(Args)]
pub struct CompareArgs {
    #[arg(long, value_parser = parse_seed_count, default_value_t = 50)]
    seeds: u64,
    #[arg(long, default_value_t = 0)]
    from: u64,
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Instead of seeds: a scenario with scripts; its faults are left out
    file: Option<PathBuf>,
    /// Print the scenario of the first seed
    #[arg(long)]
    text: bool,
}

/// What a comparison came to: how many facts agree, or what differs.
pub type CompareResult = Result<u64, String>;

/// True when nothing differs.
#[must_use]
pub fn main(args: &CompareArgs) -> bool {
    if let Some(file) = &args.file {
        return match load(file).and_then(|sc| compare(&Scenario { faults: Vec::new(), ..sc }, |_| {})) {
            Ok(entries) => {
                println!("{}: {entries} facts agree", file.display());
                true
            }
            Err(e) => report_error(&format!("{}: {e}", file.display())),
        };
    }
    if args.text {
        print!("{}", scripted(args.from).to_text());
        return true;
    }
    let (mut entries, mut failed) = (0, 0);
    run_seeds(
        args.from..args.from + args.seeds,
        args.jobs,
        |seed| compare(&scripted(seed), |_| {}),
        |seed, result| {
            match result {
                Ok(n) => entries += n,
                Err(reason) => {
                    failed += 1;
                    let reason: String = reason.chars().take(600).collect();
                    println!(
                        "DIFFERENT seed {seed}: {reason}\n  sim-runtime compare --from {seed} --text prints its scenario"
                    );
                }
            }
            true
        },
    );
    println!("{} seeds in both kinds of world: {entries} facts agree, {failed} seeds differ", args.seeds);
    failed == 0
}

/// Plays a scenario in both kinds of world; `change` may plant something in that of `sim-runtime`.
///
/// # Errors
/// One of the runs failed, or they differ: the first difference.
pub fn compare(scenario: &Scenario, adjust_plan: impl FnOnce(&mut Plan)) -> CompareResult {
    if scenario.populations.iter().all(|p| p.scripted_sends == 0) {
        return Err("its users have no scripts: `scripted_sends` is 0".into());
    }
    let sim_outcome = run_catching_panics::<Shard>(scenario, RunOptions::default());
    let mut plan = Plan::from_scenario(scenario.clone());
    adjust_plan(&mut plan);
    let runtime_outcome = run(plan, false);
    // What differs says more than what a run missed later on.
    let difference = ExternalView::first_difference(&sim_outcome.external, &runtime_outcome.external, SIMULATOR_NAMES);
    if let Some(v) = sim_outcome.violations.first() {
        return Err(format!("sim failed: {v}"));
    }
    match (runtime_outcome.violations.first(), difference) {
        (None, None) => Ok(sim_outcome.external.entry_count()),
        (None, Some(difference)) => Err(difference),
        (Some(v), None) => Err(format!("sim-runtime failed: {v}")),
        (Some(v), Some(difference)) => Err(format!("{difference}; sim-runtime failed: {v}")),
    }
}
