//! Other futures of one state: the cluster is cloned at an event, and each copy goes on with other draws and other faults.

use super::MS;
use super::cluster::{Cluster, RunOptions};
use super::plan::Plan;
use std::panic::{AssertUnwindSafe, catch_unwind};
use wukong_check::history::Violation;

/// A future that failed.
#[derive(Clone, Debug)]
pub struct BranchFailure {
    /// Reproduces it from the start.
    pub plan: Plan,
    pub violation: Violation,
}

/// What came of the futures.
#[derive(Clone, Debug, Default)]
pub struct ExploreResult {
    pub branches: u64,
    /// Inputs handled in all futures together, without those before the branch.
    pub inputs: u64,
    pub failures: Vec<BranchFailure>,
}

/// Runs `plan` up to `event`, and from there `branches` futures of at most `steps` inputs each (0: to their end, with the part
/// without faults). All oracles judge.
///
/// # Errors
/// The run fails, or ends, before that event.
pub fn explore(
    plan: &Plan,
    options: RunOptions,
    event: u64,
    branches: u64,
    steps: u64,
) -> Result<ExploreResult, String> {
    let mut base = Cluster::new(plan.clone(), options);
    let ended = base.run_until(plan.duration_ms * MS, event);
    if let Some(v) = base.violations.first() {
        return Err(format!("fails before event {event}: {}: {}", v.invariant, v.message));
    }
    if ended {
        return Err(format!("ends at event {}, before {event}", base.inputs));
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
        let (inputs, violation) = catch_unwind(run).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "a panic".to_owned());
            (0, Some(Violation { at: 0, invariant: "panic", message: text }))
        });
        result.inputs += inputs;
        if let Some(violation) = violation {
            result.failures.push(BranchFailure { plan, violation });
        }
    }
    Ok(result)
}
