//! `sim raft explain` prints the events that caused a failure. `sim raft explore` stops a run at a given event and
//! continues it in several *branches*, each with different random choices and faults.
//!
//! Both commands run a [`Plan`], which is the scenario of a Raft simulation run.

use super::seeds::save_failure;
use crate::raft::cluster::RunOptions;
use crate::raft::explain::{ExplainTarget, explain};
use crate::raft::explore::explore;
use crate::raft::plan::Plan;
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;

/// Arguments that select a plan.
#[derive(Args)]
pub struct PlanArgs {
    /// Scenario file. If omitted, a plan is generated from `--seed`
    pub file: Option<PathBuf>,
    /// Seed of the generated plan
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Duration of the fault phase of the generated plan, in milliseconds
    #[arg(long, default_value_t = super::raft::DEFAULT_DURATION_MS)]
    ms: u64,
}

impl PlanArgs {
    /// Loads or generates the plan, and returns it with its run options.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or parsed.
    pub fn load(&self) -> Result<(Plan, RunOptions)> {
        let plan = match &self.file {
            Some(file) => super::raft::load(file)?,
            None => Plan::generate(self.seed, self.ms),
        };
        Ok((plan, RunOptions::default()))
    }
}

/// Arguments of `sim raft explain`.
#[derive(Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    plan_args: PlanArgs,
    /// Invariant whose violation to explain, such as I8 (default: the first violation)
    #[arg(long)]
    check: Option<String>,
    /// Explain the state of this node's replica instead of a violation
    #[arg(long)]
    node: Option<usize>,
    /// With --node: the group of the replica (0 is the slot)
    #[arg(long, default_value_t = 0)]
    group: usize,
    /// With --node: the simulated time to explain, in milliseconds
    #[arg(long, default_value_t = 10_000)]
    at: u64,
    /// Maximum number of facts (recorded events) to print
    #[arg(long, default_value_t = 40)]
    lines: usize,
}

impl ExplainArgs {
    /// Runs the plan and prints a table of the events that led to the violation, or to the state of the selected
    /// replica.
    ///
    /// # Errors
    /// Returns an error if the plan cannot be loaded, or if the run does not contain the requested violation or
    /// replica.
    pub fn run(&self) -> Result<()> {
        let (plan, options) = self.plan_args.load()?;
        let target = match self.node {
            Some(node) => ExplainTarget::Replica { node, group: self.group, until: self.at },
            None => ExplainTarget::Failure(self.check.as_deref()),
        };
        print!("{}", explain(&plan, options, target, self.lines)?.to_table());
        Ok(())
    }
}

/// Arguments of `sim raft explore`.
#[derive(Args)]
pub struct ExploreArgs {
    #[command(flatten)]
    plan_args: PlanArgs,
    /// Start the branches after this many events
    #[arg(long)]
    at: u64,
    /// Number of branches
    #[arg(long, default_value_t = 20)]
    branches: u64,
    /// Maximum number of events per branch; 0 runs each branch to the end
    #[arg(long, default_value_t = 5_000)]
    steps: u64,
}

impl ExploreArgs {
    /// Runs the branches and saves the plan of each one that fails. Returns `true` if none failed.
    ///
    /// # Errors
    /// Returns an error if the plan cannot be loaded, or if the run fails or ends before the branch point.
    pub fn run(&self) -> Result<bool> {
        let (plan, options) = self.plan_args.load()?;
        let result = explore(&plan, options, self.at, self.branches, self.steps)?;
        let (n, failed) = (result.branches, result.failures.len());
        println!("{n} branches from event {}: {} events, {failed} failed", self.at, result.inputs);
        for failure in &result.failures {
            let branch_seed = failure.plan.branches.last().map_or(0, |b| b.seed);
            let message = failure.violation.to_string();
            let path = save_failure(
                &format!("raft-{}-{}-{branch_seed}", plan.seed, self.at),
                &failure.plan.to_text(),
                &message,
            );
            println!("FAILED branch {branch_seed}: {message}\n  sim raft run {}", path.display());
        }
        Ok(failed == 0)
    }
}
