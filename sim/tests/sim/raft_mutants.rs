//! Tests the Raft simulator's tools against mutants (deliberate bugs). `explain` builds the causal chain that leads to
//! a violation, and the exhaustive search visits all states
//! within given bounds. A *plan* determines a run.
//!
//! Each test passes only with the mutant that lists it under `passes` in `sim/mutants/raft.toml`.

use std::path::Path;
use wukong_sim::cli::raft::load;
use wukong_sim::raft::cluster::RunOptions;
use wukong_sim::raft::exhaustive::{Bounds, Setup, search};
use wukong_sim::raft::explain::{CausalChain, ExplainTarget, explain};
use wukong_sim::raft::plan::Plan;
use wukong_sim::raft::run::run;

/// Returns the handwritten plan for `mutant`, with the first seed that produces a violation.
fn failing_plan(mutant: &str) -> Plan {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/scenarios/raft/mutants");
    let plan = load(&folder.join(format!("{mutant}.scn"))).unwrap();
    let mut plans = (0..24).map(|offset| Plan { seed: plan.seed + offset, ..plan.clone() });
    plans.find(|p| !run(p, RunOptions::default()).violations.is_empty()).expect("no seed detects the mutant")
}

/// Returns `true` if `chain` has a fact (a recorded event) that belongs to `node` and contains all of `words` in its
/// text.
fn has_fact(chain: &CausalChain, node: Option<usize>, words: &[&str]) -> bool {
    let mentions =
        |w: &&str, f: &wukong_sim::raft::recorder::Fact| f.description.contains(*w) || f.changes.contains(*w);
    chain.facts().any(|f| f.node == node && words.iter().all(|w| mentions(w, f)))
}

#[test]
#[ignore = "needs a mutant; `make mutants` runs it"]
fn election_by_index_mutant_is_explained() {
    let plan = failing_plan("ElectionByIndex");
    let chain = explain(&plan, RunOptions::default(), ExplainTarget::Failure(None), 40).unwrap();
    let v = chain.violation.clone().unwrap();
    assert_eq!(v.invariant, "I8");
    // The message starts with the leader's name, such as `n2`.
    let leader = usize::from(v.message.as_bytes()[1] - b'0');
    assert!(chain.links.len() <= 40);
    // The chain must show three things: the leader won with the vote of a node that had a newer entry, this entry was
    // committed, and the voter had restarted.
    assert!(has_fact(&chain, Some(leader), &["VoteResp: true", "Leader"]), "{}", chain.to_table());
    let voter = (0..3).find(|n| has_fact(&chain, Some(*n), &["is durable", "votes for"]) && *n != leader);
    let voter = voter.unwrap_or_else(|| panic!("no vote in\n{}", chain.to_table()));
    assert!(has_fact(&chain, Some(voter), &["boots"]), "{}", chain.to_table());
    assert!((0..3).any(|n| has_fact(&chain, Some(n), &["Fetch", "commits"])), "{}", chain.to_table());
    assert!(chain.to_table().contains("crash-all, for 60 ms"), "{}", chain.to_table());
    // Recording the facts must not change the run.
    assert_eq!(run(&plan, RunOptions::default()).violations.first().map(|f| f.at), Some(v.at));
}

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
