//! `sim` is the reference: the same scripts without faults give the same history outside, whoever runs the shards. A difference
//! is a bug of the shell.

use super::plan::Plan;
use super::runs::run;
use crate::cli::load;
use crate::cli::seeds::{each, said};
use crate::run::run_caught;
use crate::world::Mode;
use clap::Args;
use std::path::PathBuf;
use wukong_check::external::External;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::plan::scripted;
use wukong_core::Shard;

const NAMES: [&str; 2] = ["sim", "sim-runtime"];

#[derive(Args)]
pub struct Compare {
    #[arg(long, default_value_t = 50)]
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
pub type Verdict = Result<u64, String>;

/// True when nothing differs.
#[must_use]
pub fn main(what: &Compare) -> bool {
    if let Some(file) = &what.file {
        return match load(file).and_then(|sc| compare(&Scenario { faults: Vec::new(), ..sc }, |_| {})) {
            Ok(facts) => {
                println!("{}: {facts} facts agree", file.display());
                true
            }
            Err(e) => said(&format!("{}: {e}", file.display())),
        };
    }
    if what.text {
        print!("{}", scripted(what.from).text());
        return true;
    }
    let (mut facts, mut failed) = (0, 0);
    each(
        what.from..what.from + what.seeds,
        what.jobs,
        |seed| compare(&scripted(seed), |_| {}),
        |seed, verdict| {
            match verdict {
                Ok(n) => facts += n,
                Err(why) => {
                    failed += 1;
                    let why: String = why.chars().take(600).collect();
                    println!(
                        "DIFFERENT seed {seed}: {why}\n  sim-runtime compare --from {seed} --text prints its scenario"
                    );
                }
            }
            true
        },
    );
    println!("{} seeds in both kinds of world: {facts} facts agree, {failed} seeds differ", what.seeds);
    failed == 0
}

/// Plays a scenario in both kinds of world; `change` may plant something in that of `sim-runtime`.
///
/// # Errors
/// One of the runs failed, or they differ: the first difference.
pub fn compare(scenario: &Scenario, change: impl FnOnce(&mut Plan)) -> Verdict {
    if scenario.populations.iter().all(|p| p.sends == 0) {
        return Err("its users have no scripts: `sends` is 0".into());
    }
    let a = run_caught::<Shard>(scenario, Mode::default());
    let mut of_b = Plan::of_scenario(scenario.clone());
    change(&mut of_b);
    let b = run(of_b, false);
    // What differs says more than what a run missed later on.
    let different = External::difference(&a.external, &b.external, NAMES);
    if let Some(v) = a.violations.first() {
        return Err(format!("sim failed: {v}"));
    }
    match (b.violations.first(), different) {
        (None, None) => Ok(a.external.facts()),
        (None, Some(what)) => Err(what),
        (Some(v), None) => Err(format!("sim-runtime failed: {v}")),
        (Some(v), Some(what)) => Err(format!("{what}; sim-runtime failed: {v}")),
    }
}
