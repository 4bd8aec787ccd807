//! Tests how fault windows are derived from a history and how they extend deadlines.

use super::*;
use crate::oracle::synthetic::history;

#[test]
fn dead_node_disrupts_cluster_until_its_slots_have_leaders() {
    let mut h = history(&[(20, Event::Crash { node: 0, last_surviving_batch: 0 })]);
    (h.nodes, h.cluster.unstable) = (3, [(20 * SEC, 21 * SEC)].into_iter().collect());
    let t = FaultWindows::whole_run(&h);
    assert_eq!(t.deadline(19 * SEC, 5 * SEC), 26 * SEC + RECOVERY_MARGIN);
    assert!(t.is_disrupted(0, 20 * SEC) && !t.is_disrupted(24 * SEC, u64::MAX) && !t.has_outage(0, u64::MAX));
}

#[test]
fn deadline_counts_from_end_of_fault_window() {
    let mut h =
        history(&[(1, Event::Ready), (20, Event::Crash { node: 0, last_surviving_batch: 0 }), (22, Event::Ready)]);
    h.faults = vec![
        (FaultKind::DiskStall, 5 * SEC, 9 * SEC),
        (FaultKind::ClockJump, 30 * SEC, 40 * SEC),
        (FaultKind::Pause, 12 * SEC, 13 * SEC),
    ];
    let t = FaultWindows::whole_run(&h);
    let deadline = |at: u64| t.deadline(at * SEC, 5 * SEC) / SEC;
    assert_eq!(
        (deadline(0), deadline(2), deadline(6), deadline(14), deadline(21), deadline(31)),
        (18, 18, 18, 19, 27, 36)
    );
    h.set_fault_site(crate::history::cluster::FaultSite::Node(0));
    assert_eq!([0, 1].map(|node| stalled_within(&h, node, 0, 20 * SEC)), [SEC, 0]);
    assert_eq!(FaultWindows::whole_run(&history(&[])).deadline(3, 4), 7);
}

#[test]
fn shutdown_during_startup_lasts_until_next_process_is_ready() {
    let exit = Event::Crash { node: 0, last_surviving_batch: 0 };
    let h = history(&[(1, Event::Stopping { node: 0 }), (2, Event::Ready), (9, exit), (10, Event::Ready)]);
    let t = FaultWindows::whole_run(&h);
    assert!(t.has_cause(8 * SEC, 8 * SEC) && !t.has_cause(11 * SEC, u64::MAX));
}

#[test]
fn only_nearby_stalls_extend_time_limit() {
    let stalls = Intervals::from_iter([(10 * SEC, 14 * SEC), (15 * SEC, 16 * SEC)]);
    assert_eq!([0, 9, 20, 21].map(|at| extend_limit(&stalls, at * SEC, 3 * SEC) / SEC), [3, 8, 7, 3]);
}
