//! Explores alternative continuations of a run.
//!
//! The cluster is cloned at the *branch point*, after it has handled a given number of inputs (called events on the
//! command line). Each clone is a *branch*, which continues with different random choices and additional faults.

use super::MS;
use super::cluster::{Cluster, RunOptions};
use super::plan::Plan;
use super::run::panic_violation;
use anyhow::{Result, anyhow};
use std::panic::{AssertUnwindSafe, catch_unwind};
use wukong_check::history::Violation;

/// A branch that violated an invariant.
#[derive(Clone, Debug)]
pub struct BranchFailure {
    /// A plan that reproduces the violation from the start of the run.
    pub plan: Plan,
    /// The first violation in the branch.
    pub violation: Violation,
}

/// The combined result of all branches.
#[derive(Clone, Debug, Default)]
pub struct ExploreResult {
    /// Number of branches that were run.
    pub branches: u64,
    /// Total number of inputs handled in all branches, not counting those before the branch point.
    pub inputs: u64,
    /// The branches that failed.
    pub failures: Vec<BranchFailure>,
}

/// Runs `plan` until it has handled `event` inputs, and then starts the given number of branches from that state.
///
/// Each branch stops after about `steps` inputs. If `steps` is 0, or if the branch reaches the plan's duration first,
/// the branch also runs the fault-free recovery phase that ends every run. The oracles check every branch.
///
/// # Errors
/// Returns an error if the run fails or ends before the branch point.
pub fn explore(plan: &Plan, options: RunOptions, event: u64, branches: u64, steps: u64) -> Result<ExploreResult> {
    let mut base = Cluster::new(plan.clone(), options);
    let ended = base.run_until(plan.duration_ms * MS, event);
    if let Some(v) = base.violations.first() {
        return Err(anyhow!("the run fails before event {event}: {}: {}", v.invariant, v.message));
    }
    if ended {
        return Err(anyhow!("the run ends at event {}, before the branch point {event}", base.inputs));
    }
    let (event, now) = (base.inputs, base.now / MS);
    let mut result = ExploreResult { branches, ..ExploreResult::default() };
    for seed in 1..=branches {
        let mut cluster = base.clone();
        cluster.plan.branches.truncate(cluster.branches_taken);
        cluster.plan.branches.push(plan.generate_branch(event, now, seed));
        let plan = cluster.plan.clone();
        let run = AssertUnwindSafe(|| {
            let limit = if steps == 0 { u64::MAX } else { event + steps };
            if cluster.run_until(plan.duration_ms * MS, limit) && cluster.violations.is_empty() {
                cluster.now = cluster.now.max(plan.duration_ms * MS);
                cluster.run_recovery();
            }
            (cluster.inputs - event, cluster.violations.first().cloned())
        });
        let (inputs, violation) = catch_unwind(run).unwrap_or_else(|panic| (0, Some(panic_violation(&*panic))));
        result.inputs += inputs;
        if let Some(violation) = violation {
            result.failures.push(BranchFailure { plan, violation });
        }
    }
    Ok(result)
}
