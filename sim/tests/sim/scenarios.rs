//! Runs the scenario files and a few generated scenarios against the real core.

use wukong_check::scenario::generate::generate;
use wukong_core::Shard;
use wukong_sim::cli::load;
use wukong_sim::cli::scenarios_in;
use wukong_sim::run::run;
use wukong_sim::sometimes::missing;
use wukong_sim::world::RunOptions;

/// Runs every `parts`-th scenario of a folder, starting at index `part`. The folder must contain at least
/// `min_scenarios` scenarios.
fn check_part(folder: &str, min_scenarios: usize, part: usize, parts: usize) {
    let files = scenarios_in(folder);
    assert!(files.len() >= min_scenarios.max(parts), "only {} scenarios in `{folder}`", files.len());
    for file in files.iter().skip(part).step_by(parts) {
        // The test harness shows this line if the core panics.
        println!("running {}", file.display());
        let outcome = run::<Shard>(load(file).unwrap(), RunOptions::default());
        assert_eq!(outcome.violations, [], "{}", file.display());
        assert!(outcome.acked > 20, "{}: only {} acked", file.display(), outcome.acked);
    }
}

/// Spreads the scenarios of a folder over several tests, so that the test harness runs them in parallel.
macro_rules! scenario_tests {
    ($module:ident, $folder:literal, $at_least:literal) => {
        scenario_tests!($module, $folder, $at_least, [part_0 part_1 part_2 part_3 part_4 part_5 part_6 part_7]);
    };
    ($module:ident, $folder:literal, $at_least:literal, [$($part:ident)*]) => {
        mod $module {
            const PARTS: &[&str] = &[$(stringify!($part)),*];
            $(
                #[test]
                fn $part() {
                    let part = PARTS.iter().position(|name| *name == stringify!($part)).unwrap();
                    super::check_part($folder, $at_least, part, PARTS.len());
                }
            )*
        }
    };
}

scenario_tests!(single_node_scenarios_pass, "", 4);
scenario_tests!(cluster_scenarios_pass, "cluster", 18);

#[test]
#[ignore = "slow: generated scenarios in full; `make test` runs a short form of each"]
fn regression_seeds_pass() {
    check_part("seeds", 1, 0, 1);
}

#[test]
fn every_scenario_file_parses() {
    let files = ["mutants", "cluster/mutants", "cluster/large", "seeds"].map(scenarios_in).concat();
    assert!(!files.is_empty());
    files.iter().for_each(|file| drop(load(file).unwrap()));
}

#[test]
fn generated_seeds_pass_and_are_deterministic() {
    for seed in 1..6 {
        let outcome = run::<Shard>(generate(1, seed, 1_000), RunOptions::default());
        assert_eq!(outcome.violations, [], "seed {seed}");
        let second = run::<Shard>(generate(1, seed, 1_000), RunOptions::default());
        assert_eq!((outcome.trace_hash, outcome.visible_hash), (second.trace_hash, second.visible_hash), "seed {seed}");
    }
}

#[test]
fn slow_readers_are_closed_with_both_close_reasons() {
    let name = "slow_readers_catch_up_or_are_closed.scn";
    let file = scenarios_in("").into_iter().find(|file| file.ends_with(name)).expect("scenario file exists");
    let coverage = run::<Shard>(load(&file).unwrap(), RunOptions::default()).coverage;
    assert_eq!(missing(&coverage, &["core.lagging_too_many_messages", "close.Lagging", "close.SlowReader"]), [""; 0]);
}

#[test]
fn bulk_deletion_resets_update_cursors() {
    let name = "chat_update_feed_overflows.scn";
    let file = scenarios_in("").into_iter().find(|file| file.ends_with(name)).expect("scenario file exists");
    let coverage = run::<Shard>(load(&file).unwrap(), RunOptions::default()).coverage;
    assert!(coverage.count("core.update_feed_resets") > 0);
}
