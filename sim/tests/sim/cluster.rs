//! Simulation tests with several nodes. They check that generated scenarios pass and are deterministic, that the
//! results of users with fixed scripts do not depend on timing, and that a run without a majority of nodes fails.

use wukong_check::clock::{MS, US};
use wukong_check::scenario::generate::{generate, scripted};
use wukong_check::scenario::line::Nanos;
use wukong_check::scenario::{Node, Scenario};
use wukong_core::Shard;
use wukong_sim::run::{Outcome, run};
use wukong_sim::world::RunOptions;

fn run_scenario(scenario: &Scenario) -> Outcome {
    run::<Shard>(scenario.clone(), RunOptions::default())
}

#[test]
fn generated_seeds_pass_and_are_deterministic() {
    let with_changes = (3..).filter(|seed| !generate(3, *seed, 1_000).changes.is_empty());
    for seed in (0..3).chain(with_changes.take(2)) {
        let scenario = generate(3, seed, 1_000);
        let (a, b) = (run_scenario(&scenario), run_scenario(&scenario));
        assert_eq!(a.violations, [], "seed {seed}");
        assert_eq!((a.trace_hash, a.inputs), (b.trace_hash, b.inputs), "seed {seed}");
        let node = Node { hash_seed: 0xDEC0_DE00, ..scenario.node };
        let rehashed = run_scenario(&Scenario { node, ..scenario });
        assert_eq!(
            a.visible_hash, rehashed.visible_hash,
            "seed {seed}: the results that clients observe depend on the hash seed"
        );
    }
}

/// The *external view* is the part of a run's result that clients can observe. It must not change when links, disks and
/// users are slower. The comparison must still detect a real difference, such as one message fewer per user.
#[test]
fn scripted_external_view_does_not_depend_on_timing() {
    for seed in 0..4 {
        let mut scenario = scripted(seed);
        scenario.node.nodes = 3;
        scenario.node.slots = 4;
        let mut slower = scenario.clone();
        slower.time.link = Nanos(3 * scenario.time.link.0 + 400 * US);
        slower.time.sync = (2 * MS, 9 * MS);
        slower.populations[0].think = Nanos(45 * MS);
        let [baseline, slow] = [&scenario, &slower].map(run_scenario);
        assert_eq!((baseline.violations, slow.violations), (Vec::new(), Vec::new()), "seed {seed}");
        assert_ne!(baseline.trace_hash, slow.trace_hash, "seed {seed}");
        assert_eq!(baseline.external.first_difference(&slow.external, ["one", "two"]), None, "seed {seed}");
        assert!(baseline.external.entry_count() > 50, "seed {seed}: {}", baseline.external.entry_count());
        scenario.populations[0].scripted_sends -= 1;
        let difference =
            baseline.external.first_difference(&run_scenario(&scenario).external, ["one", "less"]).unwrap();
        assert!(difference.contains("in one, ") && difference.ends_with("in less"), "{difference}");
    }
}

#[test]
fn run_without_majority_fails() {
    // Two of the three nodes never restart, so nothing can be stored. Such a run must not pass.
    let text = "wukong-scenario 1\nnode nodes=3 slots=1\nrun length=5s\npopulation users=3\n\
                fault crash at=1s node=1 down=100000s\nfault crash at=1s node=2 down=100000s";
    let scenario = Scenario::parse(text).unwrap();
    assert_eq!(run_scenario(&scenario).violations.first().map(|v| v.invariant), Some("INV-50"));
}
