use super::*;
use crate::oracle::synthetic::history;

#[test]
fn a_dead_node_troubles_a_cluster_until_its_slots_are_led() {
    let mut h = history(&[(20, Event::Crash { node: 0, kept: 0 })]);
    (h.nodes, h.cluster.changing) = (3, [(20 * SEC, 21 * SEC)].into_iter().collect());
    let t = Troubles::of(&h);
    assert_eq!(t.due(19 * SEC, 5 * SEC), 26 * SEC + SETTLES);
    assert!(t.shaken(0, 20 * SEC) && !t.shaken(24 * SEC, u64::MAX) && !t.unheard(0, u64::MAX));
}

#[test]
fn what_is_due_waits_for_the_end_of_troubles() {
    let mut h = history(&[(1, Event::Ready), (20, Event::Crash { node: 0, kept: 0 }), (22, Event::Ready)]);
    h.faults =
        vec![(Kind::Stall, 5 * SEC, 9 * SEC), (Kind::Jump, 30 * SEC, 40 * SEC), (Kind::Pause, 12 * SEC, 13 * SEC)];
    let t = Troubles::of(&h);
    let due = |at: u64| t.due(at * SEC, 5 * SEC) / SEC;
    assert_eq!((due(0), due(2), due(6), due(14), due(21), due(31)), (18, 18, 18, 19, 27, 36));
    assert_eq!(stood_still(&h, 0, 20 * SEC), SEC);
    assert_eq!(Troubles::of(&history(&[])).due(3, 4), 7);
}
