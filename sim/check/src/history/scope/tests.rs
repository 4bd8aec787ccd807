//! Tests which faults touch a scope.

use super::*;
use crate::clock::SEC;
use crate::oracle::synthetic::{add_fault, cluster_history};
use crate::scenario::fault::FaultKind;

/// Returns whether a client of n0 that needs the only slot is in a fault window at second `at`.
fn is_disrupted(h: &History, at: u64) -> bool {
    ScopedFaults::new(h).of(Scope::node(0) | Scope::slot(0)).is_disrupted(at * SEC, at * SEC)
}

#[test]
fn fault_touches_only_operations_that_need_its_site() {
    let touches = |sites: &[FaultSite]| {
        let mut h = cluster_history(1, &[]);
        sites.iter().for_each(|site| add_fault(&mut h, FaultKind::Delay, 10, 20, *site));
        is_disrupted(&h, 15)
    };
    for site in [FaultSite::Node(0), FaultSite::Shard(1, 0), FaultSite::Link(1, 0)] {
        assert!(touches(&[site]), "{site:?}");
    }
    assert!(!touches(&[FaultSite::Node(2), FaultSite::Link(0, 2), FaultSite::Link(1, 2)]));
}

#[test]
fn leader_without_quorum_touches_its_slot() {
    let mut h = cluster_history(0, &[]);
    add_fault(&mut h, FaultKind::DiskStall, 10, 30, FaultSite::Node(1));
    add_fault(&mut h, FaultKind::Partition, 20, 40, FaultSite::Link(0, 2));
    assert_eq!([15, 25, 31, 35].map(|at| is_disrupted(&h, at)), [false, true, true, false]);
}

#[test]
fn window_of_hung_leader_ends_after_failover() {
    let mut h = cluster_history(1, &[]);
    add_fault(&mut h, FaultKind::Pause, 10, 40, FaultSite::Node(1));
    h.leader_changes.extend([(13 * SEC, 0, 2, true), (40 * SEC, 0, 1, false)]);
    assert_eq!([9, 11, 14, 16, 40].map(|at| is_disrupted(&h, at)), [false, true, true, false, false]);
}

#[test]
fn fault_without_site_touches_every_scope() {
    let mut h = cluster_history(0, &[]);
    h.faults.push((FaultKind::SlowNet, 10 * SEC, 20 * SEC));
    assert!(is_disrupted(&h, 15));
}

#[test]
fn quorum_follows_the_voters_of_each_period() {
    let mut h = History { nodes: 4, ..cluster_history(0, &[]) };
    let (old, new) = (NodeSet::from_iter([0, 1, 2]), NodeSet::from_iter([0, 1, 3]));
    h.cluster.voters.insert(0, vec![(0, vec![old]), (20 * SEC, vec![old, new]), (30 * SEC, vec![old])]);
    for node in [1, 3] {
        add_fault(&mut h, FaultKind::DiskStall, 10, 50, FaultSite::Node(node));
    }
    assert_eq!([15, 25, 35].map(|at| is_disrupted(&h, at)), [false, true, false]);
}
