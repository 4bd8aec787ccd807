//! The command `sim-runtime deploy`, which runs the deployments of a range of seeds.

use super::run_deployment;
use crate::cli::seeds::run_seeds;
use crate::runtime::cli::{
    SweepArgs, SweepResult, check_repeatable, print_violations, run_in_madsim, should_run_twice,
};
use crate::runtime::cluster::Outcome;
use std::path::Path;

/// A directory in memory, if the system has one. Syncs cost no time there.
const MEMORY_DIR: &str = "/dev/shm";
/// The number of seeds from which a sweep must reach all of [`REQUIRED`].
const REQUIRED_SEEDS_MIN: u64 = 100;
/// The states that a sweep must reach, as names of counters. The text of an exit or of a status is its own counter.
const REQUIRED: &[&str] = &[
    "crash before a write",
    "crash after a write",
    "erasure interrupted",
    "object deleted",
    "node RPC succeeded",
    "store check failed",
    "waiting for confirmation",
    "wukongim cluster replace",
    "has already promised to join a bootstrap",
    "is already in use at",
    "must be equal on all nodes",
    "is already running on another copy",
    "has bootstrapped a second cluster",
    "was replaced, and cannot return",
    "was removed from the cluster",
];

/// Runs the deployment of `seed`. With `print`, prints the events outside the shards.
#[must_use]
pub fn run(seed: u64, print: bool) -> Outcome {
    let parent = if Path::new(MEMORY_DIR).is_dir() { MEMORY_DIR.into() } else { std::env::temp_dir() };
    let root = tempfile::Builder::new().prefix("wukong-sim-").tempdir_in(parent).expect("the directory is writable");
    let path = root.path().to_owned();
    run_in_madsim(seed, move || run_deployment(seed, path, print))
}

/// Runs `sim-runtime deploy` until a run fails. Returns `true` if none does, and the runs reach all required states.
pub(in crate::runtime) fn main(args: &SweepArgs) -> bool {
    if let Some(seed) = args.print {
        let outcome = run(seed, true);
        print_violations(&format!("deployment of seed {seed}"), &outcome);
        return outcome.violations.is_empty();
    }
    let mut result = SweepResult::default();
    let run_one = |seed| if should_run_twice(seed) { check_repeatable(|| run(seed, false)) } else { run(seed, false) };
    run_seeds(args.from..args.from + args.seeds, args.jobs, run_one, |seed, outcome| {
        if !outcome.violations.is_empty() {
            print_violations(&format!("deployment of seed {seed}"), &outcome);
            println!("  to replay: sim-runtime deploy --print {seed}");
        }
        result.add(seed, outcome);
        result.failed_seeds.is_empty()
    });
    let SweepResult { seeds, repeated_seeds, failed_seeds, sum } = result;
    let failed = failed_seeds.len();
    let simulated_secs = sum.simulated.as_secs();
    println!(
        "{seeds} deployments ({repeated_seeds} run twice), {failed} failed: {} events, {} acked, {simulated_secs} s \
         simulated",
        sum.events, sum.acked
    );
    let exemptions = sum.coverage.hits.iter().filter(|(name, _)| name.starts_with("exemption"));
    exemptions.for_each(|(name, count)| println!("  {count} times {name}"));
    let missing = crate::sometimes::missing(&sum.coverage, if seeds >= REQUIRED_SEEDS_MIN { REQUIRED } else { &[] });
    if !missing.is_empty() {
        println!("FAILED no deployment has reached {missing:?}");
    }
    failed_seeds.is_empty() && missing.is_empty()
}
