//! Tests the Raft simulator, in which a *plan* determines a run. Generated plans must pass, runs
//! must be deterministic, and the exhaustive search must work.

use wukong_sim::raft::cluster::RunOptions;
use wukong_sim::raft::exhaustive::{Bounds, Setup, search};
use wukong_sim::raft::plan::Plan;
use wukong_sim::raft::run::run;

#[test]
fn generated_seeds_pass_and_are_deterministic() {
    for seed in 0..4 {
        let plan = Plan::generate(seed, 4_000);
        let (a, b) = (run(&plan, RunOptions::default()), run(&plan, RunOptions::default()));
        assert!(a.violations.is_empty(), "seed {seed}: {:?}", a.violations);
        assert_eq!((a.trace, a.inputs), (b.trace, b.inputs), "seed {seed}");
    }
}

#[test]
fn run_without_clients_fails_liveness_check() {
    // Without clients nothing is committed, so the safety checks would pass trivially. The liveness check must fail.
    let mut plan = Plan::generate(1, 3_000);
    plan.clients = 0;
    let outcome = run(&plan, RunOptions::default());
    assert_eq!(outcome.violations.first().map(|v| v.invariant), Some("liveness"));
}

#[test]
fn exhaustive_search_finds_no_violation() {
    let appended = Bounds { elections: 0, crashes: 0, ..Setup::Elected.bounds() };
    let boot = Bounds { crashes: 0, ..Setup::Boot.bounds() };
    let appended_twice = Bounds { entries: 2, ..appended };
    for (setup, bounds) in [(Setup::Boot, boot), (Setup::Elected, appended), (Setup::Channel, appended_twice)] {
        let result = search(setup, bounds, 50_000);
        assert!(result.violation.is_none(), "{setup:?}: {:?}", result.violation);
        assert!(result.complete && result.states > 50, "{setup:?}: {} states", result.states);
    }
    // Also check the first 3,000 states of the larger searches that `make exhaustive` runs.
    for setup in [Setup::Elected, Setup::Reads, Setup::Membership, Setup::Channel, Setup::Barrier] {
        let result = search(setup, setup.bounds(), 3_000);
        assert!(result.violation.is_none(), "{setup:?}: {:?}", result.violation);
        assert_eq!(result.states, 3_000, "{setup:?}");
    }
}
