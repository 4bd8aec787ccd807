//! Kept scenarios and a few fresh seeds against the real core.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use wukong_check::scenario::{Scenario, plan};
use wukong_core::Shard;
use wukong_sim::cli::load;
use wukong_sim::cli::scenarios_in;
use wukong_sim::run::run;
use wukong_sim::sometimes::missing;
use wukong_sim::world::Mode;

/// Plays scenarios on two threads.
fn hold(scenarios: &[(PathBuf, Scenario)]) {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((file, scenario)) = scenarios.get(next.fetch_add(1, Relaxed)) {
            let outcome = run::<Shard>(scenario.clone(), Mode::default());
            assert_eq!(outcome.violations, [], "{}", file.display());
            assert!(outcome.acked > 20, "{}: only {} acked", file.display(), outcome.acked);
        }
    };
    std::thread::scope(|s| {
        s.spawn(work);
        work();
    });
}

#[test]
fn kept_scenarios_hold() {
    let all: Vec<_> = scenarios_in("").into_iter().map(|file| (file.clone(), load(&file).unwrap())).collect();
    assert!(all.len() >= 4);
    hold(&all);
}

#[test]
fn those_of_several_nodes_hold() {
    let all: Vec<_> = scenarios_in("cluster").into_iter().map(|file| (file.clone(), load(&file).unwrap())).collect();
    assert!(all.len() >= 18);
    hold(&all);
}

#[test]
fn every_scenario_file_parses() {
    let files = [scenarios_in("mutants"), scenarios_in("cluster/mutants"), scenarios_in("cluster/large")].concat();
    assert!(!files.is_empty());
    files.iter().for_each(|file| drop(load(file).unwrap()));
}

#[test]
fn fresh_seeds_hold_and_repeat() {
    for seed in 1..6 {
        let outcome = run::<Shard>(plan::generate(seed, 1_000), Mode::default());
        assert_eq!(outcome.violations, [], "seed {seed}");
        let again = run::<Shard>(plan::generate(seed, 1_000), Mode::default());
        assert_eq!((outcome.trace, outcome.visible), (again.trace, again.visible), "seed {seed}");
    }
}

#[test]
fn who_does_not_read_is_closed_for_either_reason() {
    let file = scenarios_in("").into_iter().find(|file| file.ends_with("slow_reader.scn")).expect("it is kept");
    let seen = run::<Shard>(load(&file).unwrap(), Mode::default()).seen;
    assert_eq!(missing(&seen, &["core.lagging_too_many_messages", "close.Lagging", "close.SlowReader"]), [""; 0]);
}
