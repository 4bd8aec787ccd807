//! Runs the scenarios in `tests/scenarios/cluster/membership`.

use wukong_core::Shard;
use wukong_sim::cli::{load, scenarios_in};
use wukong_sim::run::run;
use wukong_sim::sometimes::missing;
use wukong_sim::world::RunOptions;

const FOLDER: &str = "cluster/membership";

/// Asserts that the scenario `name` passes, completes all of its changes, and reaches `states`.
fn check(name: &str, states: &[&str]) {
    let file = scenarios_in(FOLDER).into_iter().find(|file| file.ends_with(format!("{name}.scn")));
    let scenario = load(&file.expect("the scenario file must exist")).unwrap();
    let change_count = scenario.changes.len() as u64;
    let outcome = run::<Shard>(scenario, RunOptions::default());
    assert_eq!(outcome.violations, []);
    assert!(outcome.acked > 20, "only {} acked", outcome.acked);
    assert_eq!(outcome.coverage.count("change ended"), change_count);
    assert_eq!(missing(&outcome.coverage, states), [""; 0]);
}

/// Defines one test for each scenario file, with the states that it must reach.
macro_rules! scenario_tests {
    ($($name:ident: $states:expr,)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name), &$states);
            }
        )*

        #[test]
        fn every_scenario_file_has_a_test() {
            assert_eq!(scenarios_in(FOLDER).len(), [$(stringify!($name)),*].len());
        }
    };
}

scenario_tests! {
    grow_and_shrink: ["sole voter joined by others", "moved to sole voter", "node removed"],
    every_disk_replaced: ["store replaced", "store repaired"],
    one_of_two_copies_replaced: ["store replaced", "move committed"],
    slot_moves_away_and_back: ["replica created again", "moved while a voter was down"],
    paused_leader_misses_move_away_and_back: ["replica created again"],
    parties_crash_during_moves: ["move committed", "replica created again"],
    snapshot_completes_new_replica_of_idle_slot: ["move committed"],
    newcomer_dies: ["node removed", "move committed"],
    newcomer_removed: ["move redirected", "learner removed", "node removed"],
    resend_outlives_timed_out_original: ["move committed"],
    transfer_target_hangs: ["move committed"],
    stopped_channels_reload_during_move: ["move committed"],
    newcomer_fills_up: ["move canceled"],
    removal_canceled_and_paused: ["change rejected", "node removed"],
    old_stores_return: ["old disk returned", "retired process reconnected", "retirement learned"],
    retention_and_hooks_during_moves: ["move committed", "node removed"],
    replication_factor_in_zones: ["moved to five voters", "moved to sole voter"],
    slots_have_different_numbers_of_voters: ["moved to sole voter"],
}
