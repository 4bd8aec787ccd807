//! Checks two invariants of a cluster:
//!
//! - MINORITY: a node that reaches neither a majority nor a quorum of any ordinary slot closes its client connections,
//!   so that the clients reconnect to another node.
//! - MAJORITY: nodes that include a quorum of every slot become ready and elect a leader for every slot.

use super::{Cases, Logs, conn_lifetimes, is_open_at, violation};
use crate::clock::SEC;
use crate::history::fault_windows::{outages, stalled_within};
use crate::history::intervals::Intervals;
use crate::history::{Event, History, Violation};

/// Time within which a node without a majority must close its connections. The node waits five seconds for a majority,
/// and then closes its connections within two more seconds (semantics 3.8.8). One more second allows for clock drift
/// and timer delays.
const MINORITY_CLOSE_TIMEOUT: u64 = 8 * SEC;
/// Time for the cluster to stabilize. Covers a shutdown that uses its whole grace period, and several split votes.
const STABILIZE_TIMEOUT: u64 = 15 * SEC;
/// Time after the end of a fault within which a node notices that its impairment has ended.
const IMPAIRMENT_END_TIMEOUT: u64 = 5 * SEC;
/// Additional time for a node that has lost a link. An unreliable link must stay open this long to count as working.
const LINK_PROBATION: u64 = 12 * SEC;
/// The longest recovery period after an impairment, 40 s, plus a margin for timer delays.
const RECOVERY_PERIOD_MAX: u64 = 45 * SEC;

/// Checks MINORITY.
pub fn check_minority_closes_conns(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut cases = Cases::default();
    for (conn, info) in (0..).zip(&h.conns) {
        let Some(connected) = lifetimes.connected[conn as usize] else { continue };
        for (from, to) in h.cluster.nodes.get(&info.node()).into_iter().flat_map(|node| node.minority.since(connected))
        {
            if from + MINORITY_CLOSE_TIMEOUT >= to.min(end) || !is_open_at(&lifetimes, conn, from) {
                continue;
            }
            let stalled = stalled_within(h, info.node(), from, to);
            let deadline = from + MINORITY_CLOSE_TIMEOUT + stalled;
            cases.count(stalled > 0);
            if deadline < to.min(end) && is_open_at(&lifetimes, conn, deadline) {
                return violation(
                    "MINORITY",
                    deadline,
                    format!("{} is still open, but its node has had no majority since {from} ns", h.show_conn(conn)),
                );
            }
        }
    }
    Ok(cases)
}

/// Returns the recovery periods of the impaired nodes, in which they may stay unready. Checks that each period follows
/// one of the `faults` and ends in time. `end` is the end of the run.
fn recovery_periods(h: &History, faults: &Intervals, end: u64) -> Result<Vec<(u64, u64)>, Violation> {
    let mut periods = Vec::new();
    for (node, states) in &h.cluster.nodes {
        for (from, to) in states.recovering.since(0) {
            let has_lost_link = h.cluster.link_drops.iter().any(|(at, n, _)| n == node && *at < from);
            let timeout = IMPAIRMENT_END_TIMEOUT + if has_lost_link { LINK_PROBATION } else { 0 };
            if !faults.overlaps(from.saturating_sub(timeout), from) {
                return violation("MAJORITY", from, format!("no fault explains why n{node} was impaired"));
            }
            let deadline = from + RECOVERY_PERIOD_MAX + stalled_within(h, *node, from, to);
            if deadline < to.min(end) {
                return violation("MAJORITY", deadline, format!("n{node} has been recovering since {from} ns"));
            }
            periods.push((from, to));
        }
    }
    Ok(periods)
}

/// Checks MAJORITY.
///
/// The cluster is *unstable* while a node is not ready or a slot does not have exactly one leader. Other oracles extend
/// their deadlines during such a period, and would miss a cluster that stays unstable. This check ensures that the
/// period ends.
pub fn check_majority_elects_leaders(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let shutdowns = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. } | Event::Stopping { .. }));
    let faults: Intervals = outages(h).chain(shutdowns.map(|(at, _)| (*at, *at))).collect();
    let causes: Intervals = faults.since(0).chain(recovery_periods(h, &faults, end)?).collect();
    let mut cases = Cases::default();
    for (from, to) in h.cluster.unstable.since(0) {
        cases.count(causes.overlaps(from + 1, to));
        let deadline = causes.deadline(from, STABILIZE_TIMEOUT);
        if deadline < to.min(end) {
            return violation(
                "MAJORITY",
                deadline,
                format!("no fault explains an unready node or a slot without exactly one leader since {from} ns"),
            );
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn minority_node_closes_all_clients() {
        let closed = |at| {
            let mut h = history(&[
                (6, Event::ConnBroken { conn: 0 }),
                (at, Event::ConnBroken { conn: 1 }),
                (40, Event::RecoveryStarted),
            ]);
            h.cluster.nodes.entry(0).or_default().minority.push(SEC, 30 * SEC);
            h
        };
        assert_passes(check_minority_closes_conns, &closed(8), &[]);
        assert_violates(check_minority_closes_conns, &closed(10), &[], "MINORITY");
    }

    #[test]
    fn leaderless_slot_is_excused_only_by_fault() {
        let mut h = history(&[(40, Event::RecoveryStarted)]);
        h.cluster.unstable = [(SEC, 30 * SEC)].into_iter().collect();
        assert_violates(check_majority_elects_leaders, &h, &[], "MAJORITY");
        h.cluster.partitioned = [(SEC, 28 * SEC)].into_iter().collect();
        assert_exempts(check_majority_elects_leaders, &h, &[]);
    }

    #[test]
    fn recovery_period_must_follow_fault_and_end() {
        let recovering_until = |to| {
            let mut h = history(&[(90, Event::RecoveryStarted)]);
            h.cluster.unstable = [(SEC, to)].into_iter().collect();
            h.cluster.partitioned = [(SEC, 9 * SEC)].into_iter().collect();
            h.cluster.nodes.entry(0).or_default().recovering.push(10 * SEC, to);
            h
        };
        assert_eq!(
            check_majority_elects_leaders(&recovering_until(50 * SEC), &[]),
            Ok(Cases { checked: 0, exempted: 1 })
        );
        assert_violates(check_majority_elects_leaders, &recovering_until(60 * SEC), &[], "MAJORITY");
        let mut without_fault = recovering_until(12 * SEC);
        without_fault.cluster.partitioned = Intervals::default();
        assert_violates(check_majority_elects_leaders, &without_fault, &[], "MAJORITY");
    }
}
