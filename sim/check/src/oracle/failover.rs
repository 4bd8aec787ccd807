//! Checks FAILOVER: if a slot has no leader, or its leader is paused or isolated, then a working majority of the slot's
//! replicas serves the slot again within ten seconds, if the same nodes work for that long. Faults of the other nodes
//! do not extend this time.
//!
//! The other liveness oracles exempt an operation while its slot has no working leader. This oracle limits the duration
//! of that exemption.

use super::{Cases, Logs, violation};
use crate::clock::SEC;
use crate::history::cluster::FaultSite;
use crate::history::intervals::Intervals;
use crate::history::scope::{ComponentFaults, Term, terms};
use crate::history::{History, Violation};
use crate::scenario::fault::FaultKind;
use wukong_api::ids::SlotId;

/// Time to detect the failure and to elect a leader, including several split votes, in nanoseconds.
const FAILOVER_TIMEOUT: u64 = 10 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // A node may be unready because slots have no leader, so readiness must not excuse a missing leader.
    let components = ComponentFaults::new(h, false);
    let recent = components.prolonged(FAILOVER_TIMEOUT);
    let mut cases = Cases::default();
    for slot in 0..h.slots.max(1) {
        // A new leader cannot serve the slot while a replica of its quorum is still receiving a snapshot.
        let without_quorum = components.without_quorum(h, slot, None);
        let excuses: Intervals = h.cluster.snapshot_chunks.get(&slot).into_iter().chain([&without_quorum]).collect();
        let delays =
            Intervals::from_iter([&excuses.prolonged(FAILOVER_TIMEOUT), &recent.without_quorum(h, slot, None)]);
        for (from, to) in unserved_periods(h, slot).since(0) {
            cases.count(excuses.overlaps(from, to));
            let deadline = delays.deadline(from + FAILOVER_TIMEOUT, 0);
            if deadline < to.min(end) {
                let message = format!("slot {slot} has a working majority, but no working leader since {from} ns");
                return violation("FAILOVER", deadline, message);
            }
        }
    }
    Ok(cases)
}

/// Returns the periods in which `slot` had no leader, or a leader that was paused or isolated.
fn unserved_periods(h: &History, slot: u16) -> Intervals {
    let mut periods = Vec::new();
    for Term { from, to, leader } in terms(h, slot) {
        let Some(leader) = leader else {
            periods.push((from, to));
            continue;
        };
        let process = h.cluster.shard_maps.iter().rfind(|(started, node, _)| *node == leader && *started <= from);
        let shard = process.map_or(0, |(_, _, map)| map.shard_of(SlotId(slot)).0);
        for (index, site) in &h.cluster.fault_sites {
            let (kind, started, ended) = h.faults[*index];
            let is_at_leader = [FaultSite::Node(leader), FaultSite::Shard(leader, shard)].contains(site);
            if is_at_leader && matches!(kind, FaultKind::Pause | FaultKind::Isolate) && started < to && from < ended {
                periods.push((from.max(started), to.min(ended)));
            }
        }
    }
    Intervals::from_iter(periods)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Event;

    #[test]
    fn majority_replaces_paused_leader_in_time() {
        let history_with = |elected_at: u64| {
            let mut h = cluster_history(1, &[(60, Event::RecoveryStarted)]);
            add_fault(&mut h, FaultKind::Pause, 10, 50, FaultSite::Node(1));
            h.leader_changes.push((elected_at * SEC, 0, 2, true));
            h
        };
        assert_passes(check, &history_with(19), &[]);
        let mut late = history_with(21);
        assert_violates(check, &late, &[], "FAILOVER");
        add_fault(&mut late, FaultKind::Partition, 10, 15, FaultSite::Link(0, 1));
        assert_violates(check, &late, &[], "FAILOVER");
        add_fault(&mut late, FaultKind::Partition, 10, 15, FaultSite::Link(0, 2));
        assert_eq!(check(&late, &[]).unwrap().exempted, 1);
    }

    #[test]
    fn new_process_ends_only_pauses_of_its_node() {
        for (kind, node, ends) in
            [(FaultKind::Pause, 1, true), (FaultKind::Pause, 2, false), (FaultKind::Isolate, 1, false)]
        {
            let mut h = cluster_history(1, &[(60, Event::RecoveryStarted)]);
            add_fault(&mut h, kind, 10, 50, FaultSite::Node(1));
            h.end_pauses(node, 11 * SEC);
            assert_eq!(check(&h, &[]).is_ok(), ends, "{kind:?}, start of n{node}");
        }
    }
}
