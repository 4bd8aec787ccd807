//! `sim raft explain` and `sim raft explore`: the causes of a failure, and other futures of a state.

use super::seeds::save_failure;
use crate::raft::cluster::RunOptions;
use crate::raft::explain::{ExplainTarget, explain};
use crate::raft::explore::explore;
use crate::raft::plan::Plan;
use clap::Args;
use std::path::PathBuf;
use wukong_core::mutants::RaftMutant;

/// Which run.
#[derive(Args)]
pub struct PlanArgs {
    pub file: Option<PathBuf>,
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Length of the part with faults
    #[arg(long, default_value_t = super::raft::DEFAULT_DURATION_MS)]
    ms: u64,
    /// Plant this bug (a build with the feature `mutants`)
    #[arg(long)]
    mutant: Option<String>,
}

impl PlanArgs {
    /// The plan, and how to run it.
    ///
    /// # Errors
    /// The file is no plan; there is no such mutant.
    pub fn load(&self) -> Result<(Plan, RunOptions), String> {
        let plan = match &self.file {
            Some(file) => super::raft::load(file)?,
            None => Plan::generate(self.seed, self.ms),
        };
        let mutant = match &self.mutant {
            Some(_) if !cfg!(feature = "mutants") => return Err("build with --features mutants".into()),
            Some(name) => {
                let found = RaftMutant::ALL.into_iter().find(|m| format!("{m:?}") == *name);
                Some(found.ok_or_else(|| format!("there is no mutant {name}"))?)
            }
            None => None,
        };
        Ok((plan, RunOptions { mutant, ..RunOptions::default() }))
    }
}

#[derive(Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    plan_args: PlanArgs,
    /// The failed check; else the first
    #[arg(long)]
    check: Option<String>,
    /// Not a failure, but how this node's replica came to stand where it does
    #[arg(long)]
    node: Option<usize>,
    #[arg(long, default_value_t = 0)]
    group: usize,
    /// With --node: at this time, ms
    #[arg(long, default_value_t = 10_000)]
    at: u64,
    /// Facts in the table
    #[arg(long, default_value_t = 40)]
    lines: usize,
}

impl ExplainArgs {
    /// Prints the chain.
    ///
    /// # Errors
    /// There is nothing to explain.
    pub fn run(&self) -> Result<(), String> {
        let (plan, options) = self.plan_args.load()?;
        let target = match self.node {
            Some(node) => ExplainTarget::Replica { node, group: self.group, until: self.at },
            None => ExplainTarget::Failure(self.check.as_deref()),
        };
        print!("{}", explain(&plan, options, target, self.lines)?.to_table());
        Ok(())
    }
}

#[derive(Args)]
pub struct ExploreArgs {
    #[command(flatten)]
    plan_args: PlanArgs,
    /// The event whose state is cloned
    #[arg(long)]
    at: u64,
    /// How many futures
    #[arg(long, default_value_t = 20)]
    branches: u64,
    /// Events in each; 0: to the end
    #[arg(long, default_value_t = 5_000)]
    steps: u64,
}

impl ExploreArgs {
    /// True when no future failed. Each that did is kept as a plan.
    ///
    /// # Errors
    /// The state is not reached.
    pub fn run(&self) -> Result<bool, String> {
        let (plan, options) = self.plan_args.load()?;
        let result = explore(&plan, options, self.at, self.branches, self.steps)?;
        let (n, failed) = (result.branches, result.failures.len());
        println!("{n} futures of event {}: {} events, {failed} failed", self.at, result.inputs);
        for failure in &result.failures {
            let branch_seed = failure.plan.branches.last().map_or(0, |b| b.seed);
            let message = failure.violation.to_string();
            let path = save_failure(
                &format!("raft-{}-{}-{branch_seed}", plan.seed, self.at),
                &failure.plan.to_text(),
                &message,
            );
            println!("FAILED future {branch_seed}: {message}\n  sim raft run {}", path.display());
        }
        Ok(failed == 0)
    }
}
