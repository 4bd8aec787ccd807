//! Checks two invariants of a cluster:
//!
//! - MINORITY: a node that cannot reach a majority closes its client connections, so that the clients reconnect to
//!   another node.
//! - MAJORITY: nodes that form a majority become ready and elect a leader for every slot.

use super::{Logs, conn_lifetimes, is_open_at, violation};
use crate::clock::SEC;
use crate::history::cluster::Intervals;
use crate::history::fault_windows::{outages, stalled_within};
use crate::history::{Event, History, Violation};

/// Time within which a node without a majority must close its connections. The node waits five seconds for a majority,
/// and then closes its connections within two more seconds (semantics 3.8.8). One more second allows for clock drift
/// and timer delays.
const MINORITY_CLOSE_TIMEOUT: u64 = 8 * SEC;
/// Time for the cluster to stabilize. Covers a shutdown that uses its whole grace period, and several split votes.
const STABILIZE_TIMEOUT: u64 = 15 * SEC;

/// Checks MINORITY.
pub fn check_minority_closes_conns(h: &History, _: &Logs) -> Result<u64, Violation> {
    let lifetimes = conn_lifetimes(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut checked = 0;
    for (conn, info) in (0..).zip(&h.conns) {
        let Some(connected) = lifetimes.connected[conn as usize] else { continue };
        for (from, to) in h.cluster.minority[usize::from(info.node())].since(connected) {
            let deadline = from + MINORITY_CLOSE_TIMEOUT + stalled_within(h, from, to);
            if deadline >= to.min(end) || !is_open_at(&lifetimes, conn, from) {
                continue;
            }
            checked += 1;
            if is_open_at(&lifetimes, conn, deadline) {
                return violation(
                    "MINORITY",
                    deadline,
                    format!("{} is still open, but its node has had no majority since {from} ns", h.show_conn(conn)),
                );
            }
        }
    }
    Ok(checked)
}

/// Checks MAJORITY.
///
/// The cluster is *unstable* while a node is not ready or a slot does not have exactly one leader. Other oracles extend
/// their deadlines during such a period, and would miss a cluster that stays unstable. This check ensures that the
/// period ends.
pub fn check_majority_elects_leaders(h: &History, _: &Logs) -> Result<u64, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let shutdowns = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. } | Event::Stopping { .. }));
    let causes: Intervals = outages(h).chain(shutdowns.map(|(at, _)| (*at, *at))).collect();
    let mut checked = 0;
    for (from, to) in h.cluster.unstable.since(0) {
        checked += 1;
        let deadline = causes.deadline(from, STABILIZE_TIMEOUT);
        if deadline < to.min(end) {
            return violation(
                "MAJORITY",
                deadline,
                format!("no fault explains an unready node or a slot without exactly one leader since {from} ns"),
            );
        }
    }
    Ok(checked)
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
            h.cluster.minority = vec![[(SEC, 30 * SEC)].into_iter().collect()];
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
        assert_passes(check_majority_elects_leaders, &h, &[]);
    }
}
