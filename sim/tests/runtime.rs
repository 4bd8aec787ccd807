//! A handful of the seeds of `sim-runtime`, and planted bugs that its checks notice. Empty without `--cfg madsim` (`make sim-runtime` runs more).
#![cfg(madsim)]

use std::time::Duration;
use wukong_check::scenario::plan::{generate_on, scripted};
use wukong_sim::cli::scenarios_in;
use wukong_sim::runtime::compare::compare;
use wukong_sim::runtime::plan::{Bug, Drives, Fault, Keep, Kind, Plan};
use wukong_sim::runtime::runs::{play, run, sweep};

#[test]
fn a_handful_of_seeds_hold_and_repeat() {
    let total = sweep(0, 6, 2);
    assert!(total.failed.is_empty(), "{:?}", total.sum.violations);
    let sum = &total.sum;
    assert_eq!((total.seeds, total.twice), (6, 5));
    assert!(sum.acked > 100 && sum.received > 100 && sum.counts.frames_arrived > 1_000, "{sum:?}");
    assert!(sum.starts > 12 && sum.counts.downs > 0, "{sum:?}");
}

/// A stopped channel asked for a deadline that had passed: no time went by any more.
#[test]
fn nothing_spins() {
    let total = sweep(1159, 1, 1);
    assert!(total.failed.is_empty(), "{:?}", total.sum.violations);
}

/// Mail for a stream that had just broken was counted as dropped for want of room.
#[test]
fn a_broken_mail_stream_is_no_full_queue() {
    let total = sweep(1_917_804_368, 1, 1);
    assert!(total.failed.is_empty(), "{:?}", total.sum.violations);
}

/// A SEND ran out of time after its connection had ended, a later one was stored, and the client's resend of the first came behind it.
#[test]
fn resends_after_a_long_outage_keep_their_order() {
    for seed in [94, 199, 241] {
        assert_eq!(run(Plan::draw(seed), false).violations, Vec::<String>::new(), "seed {seed}");
    }
}

/// The first violation that a planted bug leads to within the first seeds of its kind.
fn noticed(drives: Drives, bug: Bug) -> String {
    for seed in 0..60 {
        let mut plan = Plan { bug: Some(bug), ..Plan::draw(seed) };
        if bug == Bug::CompleteBeforeSync {
            // It shows when the power fails during a sync, which drawn faults seldom hit.
            let fault = |at, kind| Fault { at: Duration::from_secs(at), span: Duration::from_secs(3), kind };
            plan.faults =
                vec![fault(2, Kind::Slow { node: 0, ms: 200 }), fault(4, Kind::Kill { node: 0, keep: Keep::Synced })];
            plan.nodes.truncate(1);
        }
        if plan.drives == drives
            && let Some(first) = run(plan, false).violations.into_iter().next()
        {
            return first;
        }
    }
    panic!("{bug:?} was not noticed");
}

#[test]
fn planted_bugs_are_noticed() {
    let lost = noticed(Drives::Shard, Bug::CompleteBeforeSync);
    assert!(lost.contains("INV-4") || lost.contains("INV-9"), "{lost}");
    let order = noticed(Drives::Counter, Bug::OutOfOrder);
    assert!(order.contains("LINK") && order.contains("instead of"), "{order}");
}

/// The kept scenarios of several nodes.
#[test]
#[ignore = "slow: runs every cluster scenario twice"]
fn kept_scenarios_hold_and_repeat() {
    let files = scenarios_in("cluster");
    assert!(files.len() >= 9);
    for file in files {
        let outcome = play(&file).unwrap();
        assert_eq!(outcome.violations, Vec::<String>::new(), "{}", file.display());
        assert!(outcome.acked > 20 && outcome.judged > 500, "{}: {outcome:?}", file.display());
    }
}

/// What episodes do in `sim` they do here.
#[test]
#[ignore = "slow: 30 generated scenarios"]
fn episodes_happen() {
    let mut seen = wukong_sim::sometimes::Seen::default();
    for seed in 0..30 {
        let outcome = run(Plan::of_scenario(generate_on(3, seed, 2_000)), false);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        seen.add(&outcome.seen);
    }
    let failing = scenarios_in("cluster").into_iter().find(|file| file.ends_with("failed_sync.scn"));
    seen.add(&play(&failing.expect("it is kept")).unwrap().seen);
    let happened = [
        "crashes",
        "crash_mid_drain",
        "crash_lost_batches",
        "crash_kept_unsynced",
        "sync_failed",
        "halts",
        "stops",
        "read_failed",
        "truncated",
        "began to serve",
        "resend_answered_by_dedup",
    ];
    assert_eq!(wukong_sim::sometimes::missing(&seen, &happened), Vec::<&str>::new());
}

/// Whether scenarios drawn from seeds notice a planted bug by one of these oracles first.
fn is_noticed_in_scenarios(bug: Bug, by: &[&str]) -> bool {
    let plan = |seed| Plan { bug: Some(bug), ..Plan::of_scenario(generate_on(3, seed, 1_000)) };
    let first = |seed| run(plan(seed), false).violations.into_iter().next();
    (0..20).filter_map(first).any(|what| by.iter().any(|name| what.contains(name)))
}

#[test]
fn planted_bugs_are_noticed_in_scenarios() {
    assert!(is_noticed_in_scenarios(Bug::CompleteBeforeSync, &["INV-5", "INV-2"]));
    assert!(is_noticed_in_scenarios(Bug::LoseWrite, &["STREAM"]));
}

#[test]
fn both_kinds_of_world_look_the_same_from_outside() {
    for seed in 0..8 {
        let facts = compare(&scripted(seed), |_| {}).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert!(facts > 50, "seed {seed}: only {facts} facts");
    }
}

/// The client repeats what was refused, and is acknowledged: the comparison says first what was different.
#[test]
#[ignore = "slow: 12 comparisons of the two simulators"]
fn a_refusal_of_what_is_stored_differs_from_sim() {
    // Without turns: whoever is refused hangs up, and misses what the others wait for.
    let mut struck = 0;
    for seed in (0..12).map(|n| 2 * n) {
        let planted = Plan { bug: Some(Bug::RefuseStored), ..Plan::of_scenario(scripted(seed)) };
        let happened = run(planted, false).seen.hits.contains_key("refused what is stored");
        let verdict = compare(&scripted(seed), |plan| plan.bug = Some(Bug::RefuseStored));
        // A run that is too short for it must agree, every other one differ.
        assert_eq!(verdict.is_err(), happened, "seed {seed}: {verdict:?}");
        struck += u64::from(happened);
        let Err(what) = verdict else { continue };
        assert!(what.starts_with("reasons of SENDACKs for") && what.contains("15 in sim-runtime"), "{what}");
    }
    assert!(struck >= 4, "{struck}");
}
