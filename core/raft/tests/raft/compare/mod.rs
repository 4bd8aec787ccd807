//! Differential test against the `raft` crate (raft-rs).
//!
//! Both implementations run the same random scripts. After each round, they must agree on the leader, the log and
//! commit index of every node, and the outcome of every proposal.
//!
//! ```text
//! cargo test -p wukong-raft compare::                                     # 1,000 accepted scripts
//! COMPARE_SCRIPTS=10000 cargo test -p wukong-raft compare:: -- --nocapture
//! COMPARE_SEED=17 cargo test -p wukong-raft compare:: -- --nocapture      # prints and runs one script
//! ```
//!
//! Elections never race: at most one node campaigns per round, and time advances only as the script specifies. A result
//! can still depend on message timing, so a script is rejected (skipped) in these cases:
//!
//! - raft-rs gives a different result when the links deliver at random speeds.
//! - Our result differs, but raft-rs produces exactly our result with some other order of messages and heartbeats.
//! - raft-rs never elects a leader.
//!
//! `Stats` lists all reasons. Our implementation runs each script with two delivery orders.

#![allow(clippy::disallowed_macros, clippy::disallowed_methods)]

mod ours;
mod raft_rs;
mod script;
mod world;

use crate::rng::Rng;
use ours::OurRaft;
use raft_rs::RaftRs;
use script::{Round, Script};
use std::panic::catch_unwind;
use world::{DeliveryOrder, ProposalOutcome, Trace, run_script};

/// The number of delivery orders to try with raft-rs when the results differ. The difference is reported only if none
/// of them reproduces our result.
const MESSAGE_ORDERS: u64 = 2_000;

/// Counts the accepted and rejected scripts, and what the accepted ones exercised.
#[derive(Debug, Default)]
struct Stats {
    accepted: u64,
    /// Scripts for which the raft-rs result depends on the delivery order. This includes the scripts for which only
    /// some other order reproduces our result.
    rejected_by_order: u64,
    /// Scripts in which a raft-rs node campaigned while a connected node still rejected votes, because that node had
    /// recently heard from a former leader (the leader's *lease*).
    rejected_by_lease: u64,
    /// Scripts in which a restarted raft-rs node learned a commit index before a leader had confirmed that the node's
    /// log matches its own.
    rejected_by_unconfirmed_commit: u64,
    /// Scripts in which raft-rs never stops sending messages.
    never_idle: u64,
    /// Scripts in which raft-rs never elects a leader.
    leaderless: u64,
    /// Accepted scripts in which both implementations truncated proposed entries from a log.
    with_truncation: u64,
    rounds: usize,
    proposals: usize,
    committed: usize,
    leader_changes: usize,
    /// Rounds that ended with more than one node acting as leader.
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
        let outcomes = &raft_rs.rounds.last().expect("a script has at least one round").outcomes;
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

/// Returns the delivery order with the number `order_index`. Order 0 is FIFO, and order 1 has random link speeds. All
/// higher orders have random link speeds and also send heartbeats at random times.
fn order(seed: u64, order_index: u64) -> DeliveryOrder {
    let rng = Rng((seed + 1).wrapping_mul(order_index));
    match order_index {
        0 => DeliveryOrder::Fifo,
        1 => DeliveryOrder::RandomLinks(rng),
        _ => DeliveryOrder::RandomLinksAndHeartbeats(rng),
    }
}

/// Runs the script of `seed` on both implementations. If their results differ, tries raft-rs with up to `order_count`
/// delivery orders. Returns a description of the difference as the error if none of them reproduces our result.
fn compare(seed: u64, order_count: u64, stats: &mut Stats) -> Result<(), String> {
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
        let ours = catch_unwind(|| run_script(OurRaft::new(script.nodes), &script, order(seed, order_index)));
        let Ok(Ok(ours)) = ours else {
            return Err(format!(
                "seed {seed}, delivery order {order_index}: our implementation panics or never becomes idle in\n{}",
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
                "seed {seed}, delivery order {order_index}: the results differ after\n{}",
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

/// Formats the rounds up to and including `at`, and the result of round `at` in both implementations.
fn format_difference(script: &Script, ours: &Trace, raft_rs: &Trace, at: usize) -> String {
    let mut text = format_rounds(&script.rounds[..=at]);
    let (our_result, raft_rs_result) = (&ours.rounds[at], &raft_rs.rounds[at]);
    for n in 0..script.nodes {
        text += &format!("node {n} ours    {:?}\n       raft-rs {:?}\n", our_result.nodes[n], raft_rs_result.nodes[n]);
    }
    let outcomes = our_result.outcomes.iter().zip(&raft_rs_result.outcomes).enumerate().filter(|(_, (a, b))| a != b);
    text + &format!("differing outcomes: {:?}", outcomes.collect::<Vec<_>>())
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|n| n.parse().expect("environment variable must be a number"))
}

#[test]
fn behavior_matches_raft_rs() {
    let single_seed = env_number("COMPARE_SEED");
    let script_count = env_number("COMPARE_SCRIPTS").unwrap_or(1_000);
    let mut stats = Stats::default();
    for seed in single_seed.map_or(0..2 * script_count, |seed| seed..seed + 1) {
        if single_seed.is_some() {
            println!("{}", format_rounds(&Script::new(seed).rounds));
        }
        if let Err(difference) = compare(seed, MESSAGE_ORDERS, &mut stats) {
            panic!("{difference}");
        }
        if stats.accepted == script_count {
            break;
        }
    }
    println!("{stats:#?}");
    if single_seed.is_none() {
        assert!(
            stats.accepted == script_count && stats.rejected() * 4 <= script_count,
            "too many scripts were rejected"
        );
        assert!(stats.with_truncation * 10 >= script_count, "too few scripts truncate a log");
    }
}
