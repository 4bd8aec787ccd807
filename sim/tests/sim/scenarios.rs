//! Runs the scenario files and a few generated scenarios against the real core.

use wukong_check::scenario::generate::generate;
use wukong_core::Shard;
use wukong_sim::cli::{check::check, load, scenarios_in};
use wukong_sim::run::run;
use wukong_sim::world::RunOptions;

/// Checks every `parts`-th regression scenario, starting at index `part`.
fn check_part(part: usize, parts: usize) {
    let folders = ["", "cluster", "cluster/membership", "raft"].map(scenarios_in);
    assert!(folders.iter().all(|files| !files.is_empty()), "a folder has no scenarios");
    let files = folders.iter().flatten().skip(part).step_by(parts);
    let errors: Vec<String> = files.filter_map(|file| Some(check(file).err()?.to_string())).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

/// Spreads the scenarios over several tests, so that the test harness runs them in parallel.
macro_rules! scenario_tests {
    ($($part:ident)*) => {
        mod regression_scenarios_reach_their_cases {
            const PARTS: &[&str] = &[$(stringify!($part)),*];
            $(
                #[test]
                fn $part() {
                    super::check_part(PARTS.iter().position(|name| *name == stringify!($part)).unwrap(), PARTS.len());
                }
            )*
        }
    };
}

scenario_tests!(part_0 part_1 part_2 part_3 part_4 part_5 part_6 part_7);

#[test]
fn scenario_without_reached_counter_fails() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (line, error) in [("", "no `expect` line"), ("expect sends, halts", "seeds reached all of")] {
        let text = format!("wukong-scenario 1\n{line}\nrun length=2s\npopulation users=3 think=100ms");
        std::fs::write(&file, text).unwrap();
        assert!(check(file.path()).unwrap_err().to_string().contains(error), "{line}");
    }
}

#[test]
fn every_scenario_file_parses() {
    let files = ["mutants", "cluster/mutants", "cluster/large"].map(scenarios_in).concat();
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
