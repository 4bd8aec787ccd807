//! Tests that the exhaustive search of the Raft simulator detects mutants (deliberate bugs).
//!
//! Each test passes only with the mutant that lists it under `passes` in `sim/mutants/raft.toml`.

use wukong_sim::raft::exhaustive::{Bounds, Setup, search};

fn assert_search_violates(setup: Setup, bounds: Bounds, invariant: &str) {
    let result = search(setup, bounds, 100_000);
    let (violation, path) = result.violation.unwrap_or_else(|| panic!("no violation in {} states", result.states));
    assert_eq!(violation.invariant, invariant, "{}", violation.message);
    assert!(!path.is_empty() && path.len() as u32 <= result.depth + 1);
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_early_vote() {
    assert_search_violates(Setup::Boot, Setup::Boot.bounds(), "I3");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_restart_in_same_epoch() {
    assert_search_violates(Setup::Boot, Setup::Boot.bounds(), "I1");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_commit_by_count() {
    assert_search_violates(Setup::Elected, Setup::Elected.bounds(), "I11");
    assert_search_violates(Setup::Channel, Bounds { elections: 0, ..Setup::Channel.bounds() }, "I11");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_unvalidated_hw() {
    assert_search_violates(Setup::Elected, Setup::Elected.bounds(), "I15");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_early_probe_response() {
    assert_search_violates(Setup::Channel, Bounds { reads: 0, evictions: 0, ..Setup::Channel.bounds() }, "I3");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_incomplete_recovery() {
    assert_search_violates(Setup::Channel, Bounds { reads: 0, evictions: 0, ..Setup::Channel.bounds() }, "I8");
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn exhaustive_search_finds_skipped_barrier() {
    assert_search_violates(Setup::Barrier, Setup::Barrier.bounds(), "I14");
}
