//! `sim search`: runs scenarios until one violates an invariant.
//!
//! `make mutants` uses this command to check that the oracles detect a mutant, which is a deliberate bug.

use super::seeds::report_error;
use super::{EVENTS_DEFAULT, shrink};
use crate::raft;
use crate::run::{Outcome, finish, run_guarded};
use crate::world::{Phase, RunOptions, World};
use anyhow::Result;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;
use wukong_check::history::Violation;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::generate::{generate, generate_requests};
use wukong_core::Shard;

/// Number of seeds with which each scenario file is run. Any change to the core shifts the timing that a handwritten
/// scenario depends on, so one seed is not enough.
const SEEDS_PER_FILE: u64 = 60;

/// The kind of scenarios to run.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// One node
    SingleNode,
    /// One node that gets only API requests
    Requests,
    /// Three nodes
    Cluster,
    /// The Raft layer only
    Raft,
}

/// Arguments of `sim search`.
#[derive(Args, Debug)]
pub struct SearchArgs {
    /// The kind of scenarios to generate
    workload: Workload,
    /// Scenario files to run first, each with several seeds
    files: Vec<PathBuf>,
    /// Maximum number of generated scenarios
    #[arg(long, default_value_t = 600)]
    seeds: u64,
    /// Run only the run with this number, as printed by an earlier search
    #[arg(long)]
    run: Option<u64>,
    /// Minimize the failing run of `sim`, and write its page
    #[arg(long)]
    shrink: bool,
}

impl SearchArgs {
    /// Prints the first run that violates an invariant, as `run NUMBER: DETAILS`. Returns `true` if there is none.
    #[must_use]
    pub fn run(&self) -> bool {
        let file_count = self.files.len() as u64;
        let file_runs = file_count * SEEDS_PER_FILE;
        for number in self.run.map_or(0..file_runs + self.seeds, |number| number..number + 1) {
            let (file, seed) = match number.checked_sub(file_runs) {
                Some(seed) => (None, seed),
                None => (Some(&self.files[(number % file_count) as usize]), number / file_count),
            };
            let violations = match self.simulate(file, seed) {
                Ok(violations) => violations,
                Err(error) => return report_error(&error),
            };
            if let Some(first) = violations.first() {
                let source = if file.is_some() { "scenario file, seed offset" } else { "seed" };
                println!("run {number}: {source} {seed}: {}: {}", first.invariant, first.message);
                if self.shrink {
                    let budget = Duration::from_secs(shrink::SECONDS);
                    let result = self.scenario(file, seed).and_then(|s| shrink::shrink_and_report(&s, budget));
                    result.unwrap_or_else(|error| eprintln!("{error:#}"));
                }
                return false;
            }
        }
        true
    }

    fn simulate(&self, file: Option<&PathBuf>, seed: u64) -> Result<Vec<Violation>> {
        if matches!(self.workload, Workload::Raft) {
            return simulate_raft(file, seed);
        }
        // The first violation decides the search, so the rest of the run is skipped.
        let run = |world: &mut World<Shard>| {
            while world.violations.is_empty() && world.phase != Phase::Finished && world.step() {}
            if world.violations.is_empty() { finish(world) } else { Outcome::unfinished(world) }
        };
        Ok(run_guarded(&self.scenario(file, seed)?, RunOptions::default(), run).0.violations)
    }

    /// Returns `file` with `seed` added to its own seed, or else the scenario that `seed` generates.
    fn scenario(&self, file: Option<&PathBuf>, seed: u64) -> Result<Scenario> {
        Ok(match (self.workload, file) {
            (_, Some(file)) => super::load(file).map(|s| Scenario { seed: s.seed.wrapping_add(seed), ..s })?,
            (Workload::SingleNode, None) => generate(1, seed, EVENTS_DEFAULT),
            (Workload::Requests, None) => generate_requests(1, seed),
            (_, None) => generate(3, seed, EVENTS_DEFAULT),
        })
    }
}

fn simulate_raft(file: Option<&PathBuf>, seed: u64) -> Result<Vec<Violation>> {
    use raft::plan::Plan;
    let plan = match file {
        Some(file) => super::raft::load(file).map(|p| Plan { seed: p.seed.wrapping_add(seed), ..p })?,
        None => Plan::generate(seed, super::raft::DEFAULT_DURATION_MS),
    };
    Ok(raft::run::run(&plan, raft::cluster::RunOptions::default()).violations)
}
