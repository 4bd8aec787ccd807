//! Our replica beside an independent one, the `raft` crate, under the same scripts: who leads, every node's log, what it knows
//! to be committed, and what became of each proposal are the same after each round.
//!
//!     cargo test -p wukong-raft compare::                                        a thousand accepted scripts
//!     COMPARE_SCRIPTS=10000 cargo test -p wukong-raft compare:: -- --nocapture
//!     COMPARE_SEED=17 cargo test -p wukong-raft compare:: -- --nocapture         one of them, in full
//!     cargo test -p wukong-raft comparison_detects_mutants                       the comparison itself
//!
//! Votes never race: at most one node campaigns in a round, and time passes only as the script says. What may still depend on
//! when messages arrive is judged by raft-rs: a script is rejected when raft-rs contradicts itself, because it ends differently
//! if links deliver at random speed, or because it too, with some order of messages and beats, does exactly what ours did.
//! Scripts in which it never has a leader are rejected as well. Ours is run in two orders.

#![allow(clippy::disallowed_macros, clippy::disallowed_methods)]

mod ours;
mod raft_rs;
mod script;
mod world;

use ours::OurRaft;
use raft_rs::RaftRs;
use script::{Rng, Round, Script};
use std::panic::catch_unwind;
use world::{DeliveryOrder, ProposalOutcome, Trace, run_script};
use wukong_base::mutants::RaftMutant;

/// How many orders of messages raft-rs is given in which to do what ours did.
const MESSAGE_ORDERS: u64 = 2_000;

#[derive(Debug, Default)]
struct Stats {
    accepted: u64,
    /// raft-rs ends otherwise in another order of messages.
    rejected_by_order: u64,
    /// A campaign met, in raft-rs, the lease of a leader that was gone.
    rejected_by_lease: u64,
    /// A restarted node learned a commit index, in raft-rs, before a leader had confirmed its log.
    rejected_by_unconfirmed_commit: u64,
    /// raft-rs does not come to rest.
    never_idle: u64,
    /// raft-rs never has a leader.
    leaderless: u64,
    /// Some replica cut proposed entries from its log, in both systems.
    with_truncation: u64,
    rounds: usize,
    proposals: usize,
    committed: usize,
    leader_changes: usize,
    two_leaders: usize,
}

impl Stats {
    const fn rejected(&self) -> u64 {
        self.rejected_by_order
            + self.rejected_by_lease
            + self.rejected_by_unconfirmed_commit
            + self.never_idle
            + self.leaderless
    }

    fn record(&mut self, script: &Script, raft_rs: &Trace, ours_truncated: bool) {
        self.accepted += 1;
        self.rounds += script.rounds.len();
        self.with_truncation += u64::from(ours_truncated && raft_rs.truncated > 0);
        let outcomes = &raft_rs.rounds.last().expect("some rounds").outcomes;
        self.proposals += outcomes.len();
        self.committed += outcomes.iter().filter(|f| **f == ProposalOutcome::Committed).count();
        let leaders =
            raft_rs.rounds.iter().map(|r| (0..script.nodes).filter(|n| r.nodes[*n].is_leader).collect::<Vec<_>>());
        let leaders: Vec<Vec<usize>> = leaders.collect();
        self.two_leaders += leaders.iter().filter(|l| l.len() > 1).count();
        let sole_leaders: Vec<usize> = leaders.iter().filter(|l| l.len() == 1).map(|l| l[0]).collect();
        self.leader_changes += sole_leaders.windows(2).filter(|pair| pair[0] != pair[1]).count();
    }
}

/// As the messages were sent, mixed, and then in so many looser ways.
fn order(seed: u64, order_index: u64) -> DeliveryOrder {
    let rng = Rng((seed + 1).wrapping_mul(order_index));
    match order_index {
        0 => DeliveryOrder::Fifo,
        1 => DeliveryOrder::RandomLinks(rng),
        _ => DeliveryOrder::RandomLinksAndHeartbeats(rng),
    }
}

/// Compares one script; a difference is the error.
fn compare(seed: u64, mutant: Option<RaftMutant>, order_count: u64, stats: &mut Stats) -> Result<(), String> {
    let script = Script::new(seed);
    let run_raft_rs = |order_index| run_script(RaftRs::new(script.nodes), &script, order(seed, order_index));
    let (Ok(first), Ok(second)) = (run_raft_rs(0), run_raft_rs(1)) else {
        stats.never_idle += 1;
        return Ok(());
    };
    let rejected = if first.rounds.iter().all(|r| r.nodes.iter().all(|n| !n.is_leader)) {
        Some(&mut stats.leaderless)
    } else if first.stale_lease || second.stale_lease {
        Some(&mut stats.rejected_by_lease)
    } else if first.unconfirmed_commit || second.unconfirmed_commit {
        Some(&mut stats.rejected_by_unconfirmed_commit)
    } else {
        (first.rounds != second.rounds).then_some(&mut stats.rejected_by_order)
    };
    if let Some(count) = rejected {
        *count += 1;
        return Ok(());
    }
    let mut truncated = true;
    for order_index in 0..2 {
        let ours = catch_unwind(|| run_script(OurRaft::new(script.nodes, mutant), &script, order(seed, order_index)));
        let Ok(Ok(ours)) = ours else {
            return Err(format!(
                "seed {seed}, mix {order_index}: ours fails, or never rests, in\n{}",
                format_rounds(&script.rounds)
            ));
        };
        if let Some(at) = (0..script.rounds.len()).find(|i| ours.rounds[*i] != first.rounds[*i]) {
            let same = |t: &Trace| t.rounds[..=at] == ours.rounds[..=at];
            if (2..order_count).any(|order_index| run_raft_rs(order_index).is_ok_and(|t| same(&t))) {
                stats.rejected_by_order += 1;
                return Ok(());
            }
            return Err(format!(
                "seed {seed}, mix {order_index}: different after\n{}",
                format_difference(&script, &ours, &first, at)
            ));
        }
        truncated &= ours.truncated > 0;
    }
    stats.record(&script, &first, truncated);
    Ok(())
}

fn format_rounds(rounds: &[Round]) -> String {
    rounds.iter().map(|r| format!("{r:?}\n")).collect()
}

/// The rounds up to `at`, and what each system made of the last of them.
fn format_difference(script: &Script, ours: &Trace, raft_rs: &Trace, at: usize) -> String {
    let mut text = format_rounds(&script.rounds[..=at]);
    let (our_result, raft_rs_result) = (&ours.rounds[at], &raft_rs.rounds[at]);
    for n in 0..script.nodes {
        text += &format!("node {n} ours    {:?}\n       raft-rs {:?}\n", our_result.nodes[n], raft_rs_result.nodes[n]);
    }
    let outcomes = our_result.outcomes.iter().zip(&raft_rs_result.outcomes).enumerate().filter(|(_, (a, b))| a != b);
    text + &format!("fates: {:?}", outcomes.collect::<Vec<_>>())
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|n| n.parse().expect("a number"))
}

#[test]
fn behavior_matches_raft_rs() {
    let single_seed = env_number("COMPARE_SEED");
    let script_count = env_number("COMPARE_SCRIPTS").unwrap_or(1_000);
    let (mut stats, mut differences) = (Stats::default(), Vec::new());
    for seed in single_seed.map_or(0..2 * script_count, |seed| seed..seed + 1) {
        if single_seed.is_some() {
            println!("{}", format_rounds(&Script::new(seed).rounds));
        }
        if let Err(difference) = compare(seed, None, MESSAGE_ORDERS, &mut stats) {
            differences.push(difference);
        }
        if stats.accepted == script_count || differences.len() == 10 {
            break;
        }
    }
    println!("{stats:#?}");
    assert!(differences.is_empty(), "{} scripts differ\n{}", differences.len(), differences.join("\n\n"));
    if single_seed.is_none() {
        assert!(
            stats.accepted == script_count && stats.rejected() * 4 <= script_count,
            "too many scripts were rejected"
        );
        assert!(stats.with_truncation * 10 >= script_count, "too few scripts cut a log");
    }
}

/// The comparison is worth something: each of these is noticed. Missing are bugs that only show while messages or writes are
/// under way, and those that pre-vote hides from a lone campaigner.
#[cfg(feature = "mutants")]
#[test]
fn comparison_detects_mutants() {
    use RaftMutant::*;
    let mutants = [
        AckBeforeLogMatch,
        CommitByCount,
        ElectionByIndex,
        EpochStale,
        HwUnvalidated,
        LostEpoch,
        NoCheckQuorum,
        PreVoteRefusalIgnored,
        SameEpochRestart,
        SingleRoundRepair,
        WaiterByIndex,
    ];
    let survives = |mutant: &RaftMutant| {
        let first = (0..3_000).find(|seed| compare(*seed, Some(*mutant), 50, &mut Stats::default()).is_err());
        println!("{mutant:?}: {first:?}");
        first.is_none()
    };
    let survivors: Vec<RaftMutant> = mutants.into_iter().filter(survives).collect();
    assert!(survivors.is_empty(), "not noticed: {survivors:?}");
}
