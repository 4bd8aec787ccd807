//! Runs a few seeds in `sim-runtime`, the simulator that runs the server's runtime under madsim. Also verifies that the
//! checks of this simulator detect mutants (deliberate bugs).
//!
//! A `Plan` determines a run. It is either generated from a seed, or built from a scenario of the core simulator,
//! `sim`.
//!
//! This file is empty without `--cfg madsim`. `make sim-runtime` runs more seeds.
#![cfg(madsim)]

use wukong_check::scenario::generate::{generate_fixed, scripted};
use wukong_sim::cli::scenarios_in;
use wukong_sim::runtime::cli::{run, run_scenario_file, sweep};
use wukong_sim::runtime::compare::compare;
use wukong_sim::runtime::plan::{Plan, RuntimeMutant};

#[test]
fn generated_plans_pass_and_are_deterministic() {
    let result = sweep(0, 2, 1);
    assert!(result.failed_seeds.is_empty(), "{:?}", result.sum.violations);
    let sum = &result.sum;
    assert_eq!((result.seeds, result.repeated_seeds), (2, 1));
    assert!(sum.link_stats.frames_arrived > 1_000, "{sum:?}");
    assert!(sum.starts > 6 && sum.link_stats.downs > 0, "{sum:?}");
}

#[test]
fn overlapping_faults_on_one_target_are_merged() {
    let mut longest_ms = 0;
    for seed in 0..1_000 {
        let faults = Plan::generate(seed).faults;
        for (i, fault) in faults.iter().enumerate() {
            let end = fault.at + fault.duration;
            assert!(faults[i + 1..].iter().all(|later| later.kind != fault.kind || later.at > end), "seed {seed}");
            longest_ms = fault.duration.as_millis().max(longest_ms);
        }
    }
    assert!(longest_ms > 9_000, "some merged fault must last longer than any single fault");
}

/// Regression: a shard message was dropped because its stream between two nodes had just broken, but the metrics
/// attributed the drop to a full queue.
#[test]
fn broken_shard_msg_stream_is_not_counted_as_full_queue() {
    let result = sweep(1_917_804_368, 1, 1);
    assert!(result.failed_seeds.is_empty(), "{:?}", result.sum.violations);
}

/// Returns the invariant label of a violation: its first word that starts with a capital letter.
/// The formats are `1.500000 s: INV-4: message`, `1.500000 s: LINK message` and `INV-5 at 1.500 s: message`.
fn invariant_label(violation: &str) -> &str {
    let label = violation.split([' ', ':']).find(|word| word.starts_with(|c: char| c.is_ascii_uppercase()));
    label.unwrap_or_else(|| panic!("violation without an invariant label: {violation}"))
}

#[test]
fn link_tester_detects_reordered_frames() {
    let plan = |seed| Plan { mutant: Some(RuntimeMutant::OutOfOrder), ..Plan::generate(seed) };
    let first = (0..20).find_map(|seed| run(plan(seed), false).violations.into_iter().next());
    let order = first.expect("the mutant should be detected");
    assert!(invariant_label(&order) == "LINK" && order.contains("instead of"), "{order}");
}

#[test]
#[ignore = "slow: runs every cluster scenario twice"]
fn cluster_scenarios_pass_and_are_deterministic() {
    let files = scenarios_in("cluster");
    assert!(files.len() >= 9);
    for file in files {
        let outcome = run_scenario_file(&file).unwrap();
        assert_eq!(outcome.violations, Vec::<String>::new(), "{}", file.display());
        assert!(outcome.acked > 20 && outcome.checks > 500, "{}: {outcome:?}", file.display());
    }
}

/// Fault injection in `sim-runtime` must hit the coverage points in `required`, such as crashes that lose writes. The
/// core simulator, `sim`, uses the same coverage points.
#[test]
#[ignore = "slow: 30 generated scenarios"]
fn generated_scenarios_reach_fault_states() {
    let mut coverage = wukong_sim::sometimes::Coverage::default();
    for seed in 0..30 {
        let outcome = run(Plan::from_scenario(generate_fixed(3, seed, 2_000)), false);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        coverage.merge(&outcome.coverage);
    }
    let name = "leader_sync_fails_under_load.scn";
    let failing = scenarios_in("cluster").into_iter().find(|file| file.ends_with(name));
    coverage.merge(&run_scenario_file(&failing.expect("scenario file exists")).unwrap().coverage);
    let required = [
        "crashes",
        "crash_mid_drain",
        "crash_lost_batches",
        "crash_kept_unsynced",
        "sync_failed",
        "halts",
        "shutdowns",
        "read_failed",
        "log truncated",
        "slot leadership gained",
        "resend_acked_by_dedup",
    ];
    assert_eq!(wukong_sim::sometimes::missing(&coverage, &required), Vec::<&str>::new());
}

/// Runs up to 20 generated scenarios with `mutant`. Returns `true` if the first violation of any run has one of the
/// labels in `invariants`.
fn is_detected_in_scenarios(mutant: RuntimeMutant, invariants: &[&str]) -> bool {
    let plan = |seed| Plan { mutant: Some(mutant), ..Plan::from_scenario(generate_fixed(3, seed, 1_000)) };
    let first = |seed| run(plan(seed), false).violations.into_iter().next();
    (0..20).filter_map(first).any(|violation| invariants.iter().any(|label| *label == invariant_label(&violation)))
}

#[test]
fn mutants_are_detected_in_scenarios() {
    assert!(is_detected_in_scenarios(RuntimeMutant::CompleteBeforeSync, &["INV-5", "INV-2"]));
    assert!(is_detected_in_scenarios(RuntimeMutant::LoseWrite, &["STREAM"]));
}

/// The *external view* is the part of a run's result that clients can observe.
#[test]
fn sim_and_sim_runtime_have_same_external_view() {
    // `make sim-runtime` compares the seeds in between.
    for seed in [0, 7] {
        let entries = compare(&scripted(seed), |_| {}).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        assert!(entries > 50, "seed {seed}: only {entries} history entries");
    }
}

/// The mutant `RefuseStored` returns an error SENDACK for a message that was stored. The client resends the message and
/// gets a successful SENDACK. The comparison of the two simulators must still report the error SENDACK as the first
/// difference.
#[test]
#[ignore = "slow: 12 comparisons of the two simulators"]
fn comparison_detects_refusal_of_stored_message() {
    // Use only even seeds, because with an odd seed the users take turns sending. A client disconnects after an error
    // SENDACK, so it could miss a message, and the users would then wait forever for their turns.
    let mut mutated_runs = 0;
    for seed in (0..12).map(|n| 2 * n) {
        let mutant_plan = Plan { mutant: Some(RuntimeMutant::RefuseStored), ..Plan::from_scenario(scripted(seed)) };
        let mutated = run(mutant_plan, false).coverage.hits.contains_key("stored message refused");
        let result = compare(&scripted(seed), |plan| plan.mutant = Some(RuntimeMutant::RefuseStored));
        // The two simulators must differ if and only if the run was long enough to trigger the mutant.
        assert_eq!(result.is_err(), mutated, "seed {seed}: {result:?}");
        mutated_runs += u64::from(mutated);
        let Err(difference) = result else { continue };
        let difference = difference.to_string();
        assert!(
            difference.starts_with("reasons of SENDACKs for") && difference.contains("15 in sim-runtime"),
            "{difference}"
        );
    }
    assert!(mutated_runs >= 4, "{mutated_runs}");
}
