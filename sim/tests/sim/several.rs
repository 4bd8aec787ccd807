//! Several nodes: fresh worlds hold and repeat, scripts look the same whatever the timing, and a cluster that cannot serve fails.

use wukong_check::clock::{MS, SEC, US};
use wukong_check::scenario::fault::{Fault, Fields, Kind, Where};
use wukong_check::scenario::line::Span;
use wukong_check::scenario::plan::{generate_on, scripted};
use wukong_check::scenario::{Node, Scenario};
use wukong_core::Shard;
use wukong_sim::run::{Outcome, run};
use wukong_sim::world::Mode;

fn play(scenario: &Scenario) -> Outcome {
    run::<Shard>(scenario.clone(), Mode::default())
}

#[test]
fn fresh_seeds_hold_and_repeat() {
    for seed in 0..3 {
        let scenario = generate_on(3, seed, 1_000);
        let (a, b) = (play(&scenario), play(&scenario));
        assert_eq!(a.violations, [], "seed {seed}");
        assert_eq!((a.trace, a.handled), (b.trace, b.handled), "seed {seed}");
        let node = Node { hash: 0xDEC0_DE00, ..scenario.node };
        let rehashed = play(&Scenario { node, ..scenario });
        assert_eq!(a.visible, rehashed.visible, "seed {seed}: another hash seed changes what clients see");
    }
}

/// What users do and see by a script does not depend on timing; what differs is said.
#[test]
fn scripts_look_the_same_from_outside() {
    for seed in 0..4 {
        let mut plan = scripted(seed);
        plan.node.nodes = 3;
        plan.node.slots = 4;
        let mut slower = plan.clone();
        slower.time.wire = Span(3 * plan.time.wire.0 + 400 * US);
        slower.time.sync = (2 * MS, 9 * MS);
        slower.populations[0].think = Span(45 * MS);
        let [one, two] = [&plan, &slower].map(play);
        assert_eq!((one.violations, two.violations), (Vec::new(), Vec::new()), "seed {seed}");
        assert_ne!(one.trace, two.trace, "seed {seed}");
        assert_eq!(one.external.difference(&two.external, ["one", "two"]), None, "seed {seed}");
        assert!(one.external.facts() > 50, "seed {seed}: {}", one.external.facts());
        plan.populations[0].sends -= 1;
        let said = one.external.difference(&play(&plan).external, ["one", "less"]).unwrap();
        assert!(said.contains("in one, ") && said.ends_with("in less"), "{said}");
    }
}

#[test]
fn a_cluster_without_a_majority_fails() {
    // A run in which nothing can be stored must not pass: two of three nodes never come back.
    let dies = |n| {
        let fields = Fields { at: Span(SEC), node: Where::Node(n), down: Span(100_000 * SEC), ..Fields::default() };
        Fault { kind: Kind::Crash, fields }
    };
    let scenario = Scenario { faults: vec![dies(1), dies(2)], ..generate_on(3, 1, 1_000) };
    assert_eq!(play(&scenario).violations.first().map(|v| v.invariant), Some("INV-50"));
}
