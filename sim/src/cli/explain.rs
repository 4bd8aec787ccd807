//! `sim raft explain` prints the events that caused a failure.

use crate::raft::cluster::RunOptions;
use crate::raft::explain::{ExplainTarget, explain};
use crate::raft::plan::Plan;
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;

/// Arguments of `sim raft explain`.
#[derive(Args)]
pub struct ExplainArgs {
    /// Scenario file. If omitted, a plan is generated from `--seed`
    pub file: Option<PathBuf>,
    /// Seed of the generated plan
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Duration of the fault phase of the generated plan, in milliseconds
    #[arg(long, default_value_t = super::raft::DEFAULT_DURATION_MS)]
    ms: u64,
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
        let plan = self.file.as_deref().map_or_else(|| Ok(Plan::generate(self.seed, self.ms)), super::raft::load)?;
        let target = match self.node {
            Some(node) => ExplainTarget::Replica { node, group: self.group, until: self.at },
            None => ExplainTarget::Failure(self.check.as_deref()),
        };
        print!("{}", explain(&plan, RunOptions::default(), target, self.lines)?.to_table());
        Ok(())
    }
}
