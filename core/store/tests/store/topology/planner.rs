//! Tests that the planner converges, balances, respects zones and moves as little as possible.

use super::*;
use proptest::prelude::*;
use proptest::sample::select;
use wukong_store::limits::{MOVES_MAX, SPACE_CANCELS_MAX};
use wukong_store::topology::{Blocker, PendingWork, Warning};

/// Returns the difference between the highest and the lowest number of slots per node, counting the first `positions`
/// voters of each slot.
fn spread(m: &Model, positions: usize) -> usize {
    let voters = || m.ordinary_slots().iter().flat_map(|placement| placement.target.voters.iter().take(positions));
    let counts = || m.topology.nodes.iter().map(|record| voters().filter(|voter| **voter == record.replica).count());
    counts().max().unwrap() - counts().min().unwrap()
}

fn moving_count(m: &Model) -> usize {
    m.ordinary_slots().iter().filter(|placement| placement.is_moving()).count()
}

/// Checks that the cluster ends balanced after `copies` copies, with the moves that a dry run has predicted.
#[track_caller]
fn assert_converges(m: &mut Model, nodes: usize, copies: usize) {
    let predicted = m.topology.future_moves(&m.conditions(|_| false));
    assert_eq!((m.converge(), m.topology.nodes.len()), (copies, nodes));
    assert_eq!(m.moves, predicted);
    assert!(spread(m, 5) <= 1 && spread(m, 1) <= 1, "{:?}", m.topology);
    assert_eq!(m.status().pending, []);
}

#[test]
fn growing_to_five_nodes_and_shrinking_to_one_copies_only_what_is_needed() {
    let mut m = Model::new(1, 64, 3);
    m.join(2).unwrap();
    assert_eq!((m.converge(), m.moves.len()), (0, 0), "two nodes must keep one voter");
    m.join(3).unwrap();
    assert_converges(&mut m, 3, 2 * 64);
    assert_eq!((m.moves.len(), m.status().failures_survived), (65, Some(1)), "each slot must grow in one move");
    m.join(4).unwrap();
    m.join(5).unwrap();
    assert_converges(&mut m, 5, 2 * (3 * 64 / 5));
    assert_eq!(m.voters(64).len(), 5);
    m.change(&remove(&[4, 5])).unwrap();
    assert_converges(&mut m, 3, 2 * (3 * 64 / 5));
    for change in [ClusterChange::SetPaused(true), set_factor(1), remove(&[2, 3]), ClusterChange::SetPaused(false)] {
        m.change(&change).unwrap();
    }
    assert_converges(&mut m, 1, 0);
}

#[test]
fn five_replicas_survive_two_failures() {
    let mut m = Model::new(5, 64, 3);
    m.change(&set_factor(5)).unwrap();
    assert_converges(&mut m, 5, 2 * 64);
    for (node, survived) in [(1, Some(2)), (2, Some(1)), (3, Some(0)), (4, None)] {
        assert_eq!(m.status().failures_survived, survived);
        m.down.insert(node);
    }
}

#[test]
fn unchanged_cluster_keeps_the_placement_of_its_bootstrap() {
    for nodes in 1..=7 {
        let mut m = Model::new(nodes, 64, 3);
        assert!(!m.step(|_| true) && m.status().pending.is_empty(), "{nodes} nodes");
    }
}

#[test]
fn dead_node_keeps_its_replicas_and_stops_balancing() {
    let mut m = Model::new(3, 8, 3);
    (m.down, m.elapsed) = ([3].into(), LONG);
    m.join(4).unwrap();
    assert_eq!(m.converge(), 0);
    assert_eq!(m.status().pending, [(PendingWork::Balance, Some(Blocker::Unreachable(NodeId(3))))]);
    m.down.clear();
    m.full.insert(4);
    assert_eq!(m.converge(), 0);
    assert_eq!(m.status().pending, [(PendingWork::Balance, Some(Blocker::LowSpace(NodeId(4))))]);
    m.full = [1].into();
    assert_converges(&mut m, 4, 6);
}

#[test]
fn lost_replicas_are_restored_first_and_only_a_few_at_a_time() {
    let mut m = Model::new(6, 24, 3);
    m.down.insert(4);
    m.change(&remove(&[1])).unwrap();
    m.change(&replace(4)).unwrap();
    m.step(|_| false);
    let moving: Vec<_> = m.ordinary_slots().iter().filter(|placement| placement.is_moving()).collect();
    assert_eq!(moving.len(), MOVES_MAX);
    assert!(moving.iter().all(|placement| placement.moving_from.contains(&first_store(4))));
    assert!(m.status().pending.contains(&(PendingWork::QueuedMove(SlotId(0)), Some(Blocker::MoveLimit))));
}

#[test]
fn move_to_unavailable_node_is_canceled_after_a_delay() {
    for is_down in [false, true] {
        let mut m = Model::new(4, 1, 3);
        m.change(&move_slot(0, 3, 4)).unwrap();
        (if is_down { &mut m.down } else { &mut m.full }).insert(4);
        assert!(!m.step(|_| true), "a short failure must not cancel the move");
        let blocker = if is_down { Blocker::Unreachable(NodeId(4)) } else { Blocker::LowSpace(NodeId(4)) };
        assert_eq!(m.status().pending, [(PendingWork::Move(SlotId(0)), Some(blocker))]);
        m.elapsed = LONG;
        m.step(|_| false);
        let placement = &m.topology.slots[0];
        assert_eq!((m.voters(0), placement.is_moving(), placement.holders.len()), (vec![1, 2, 3], true, 4));
        m.step(|_| true);
        assert_eq!(m.topology.slots[0].obsolete, [first_store(4)]);
    }
}

#[test]
fn moves_that_keep_filling_their_destination_stop_until_the_planner_is_resumed() {
    let mut m = Model::new(3, 8, 3);
    m.elapsed = LONG;
    m.join(4).unwrap();
    for _ in 0..SPACE_CANCELS_MAX {
        m.step(|_| false);
        assert_eq!(moving_count(&m), MOVES_MAX);
        m.full.insert(4);
        assert_eq!(m.converge(), 0);
        // The deletion of the incomplete copies frees the space.
        m.full.clear();
    }
    assert_eq!((m.converge(), m.status().warnings), (0, vec![Warning::NodeTooSmall(NodeId(4))]));
    assert_eq!(m.change(&ClusterChange::SetPaused(false)), Ok(true));
    assert_converges(&mut m, 4, 6);
}

#[test]
fn slot_does_not_return_to_a_node_that_has_not_deleted_it() {
    let mut m = Model::new(4, 1, 3);
    m.change(&move_slot(0, 3, 4)).unwrap();
    m.step(|_| true);
    assert_eq!(m.change(&move_slot(0, 4, 3)), Err(ChangeError::MoveBlocked(SlotId(0), Blocker::PreviousMove)));
    m.change(&remove(&[4])).unwrap();
    let mut conditions = m.conditions(|_| false);
    conditions.nodes.values_mut().for_each(|node| node.deleted_slots.clear());
    assert_eq!(m.topology.advance(&conditions), None);
    m.step(|_| false);
    assert_eq!(m.voters(0), [1, 2, 3]);
}

#[test]
fn report_of_a_superseded_target_does_not_end_the_move() {
    let mut m = Model::new(5, 1, 3);
    m.change(&move_slot(0, 3, 4)).unwrap();
    let late_report = m.conditions(|_| true);
    m.change(&remove(&[4])).unwrap();
    m.step(|_| false);
    assert_eq!(m.voters(0), [1, 2, 3]);
    let next = m.topology.advance(&late_report).unwrap_or(m.topology.clone());
    assert!(next.slots[0].is_moving() && next.slots[0].obsolete.is_empty());
}

#[test]
fn paused_planner_starts_no_moves_but_admits_nodes() {
    let mut m = Model::new(1, 2, 3);
    m.change(&ClusterChange::SetPaused(true)).unwrap();
    m.join(2).unwrap();
    m.join(3).unwrap();
    assert_eq!((m.converge(), m.state(3)), (0, Some(NodeState::Active)));
    let queued = [0, 1, 2].map(|slot| (PendingWork::QueuedMove(SlotId(slot)), Some(Blocker::Paused)));
    assert_eq!(m.status().pending, queued);
}

#[test]
fn planner_does_not_undo_a_requested_move() {
    let mut m = Model::new(4, 4, 3);
    m.change(&move_slot(0, 1, 4)).unwrap();
    assert_eq!(m.converge(), 2, "another slot must restore the balance");
    assert!(!m.voters(0).contains(&1) && spread(&m, 5) == 0);
}

#[test]
fn status_warns_of_zones_that_cannot_protect_the_slots() {
    let warnings = |zones: [&str; 5]| {
        let mut m = Model::new(5, 4, 5);
        m.zones = (1..).zip(zones.map(String::from)).collect();
        m.converge();
        m.status().warnings
    };
    assert_eq!(warnings([""; 5]), []);
    assert_eq!(warnings(["a", "a", "b", "b", "c"]), []);
    assert_eq!(warnings(["a", "a", "b", "b", ""]), [Warning::NoZone(NodeId(5)), Warning::TooFewZones(2)]);
    assert_eq!(warnings(["a", "a", "a", "b", "c"]), [Warning::ZoneMajority { zone: "a".into(), slots: 5 }]);
    assert_eq!(Model::new(2, 4, 3).status().warnings, [Warning::TooFewNodes { replication_factor: 3, nodes: 2 }]);
}

/// One event in the life of a cluster.
#[derive(Clone, Debug)]
enum Event {
    Change(ClusterChange),
    Join(u16),
    SetDown(u16, bool),
    SetFull(u16, bool),
    SetZone(u16, &'static str),
    SetElapsed(Duration),
    /// Runs the controller. The moves of the slots in this bitmap finish.
    Step(u16),
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 1..=8_u16;
    let change = prop_oneof![
        node().prop_map(replace),
        node().prop_map(repair),
        prop::collection::vec(node(), 1..3).prop_map(|nodes| remove(&nodes)),
        node().prop_map(|node| ClusterChange::CancelRemove { nodes: vec![NodeId(node)] }),
        select(vec![1_u8, 3, 5]).prop_map(set_factor),
        (0..8_u16, node(), node()).prop_map(|(slot, from, to)| move_slot(slot, from, to)),
        prop::bool::weighted(0.2).prop_map(ClusterChange::SetPaused),
    ];
    prop_oneof![
        6 => change.prop_map(Event::Change),
        2 => node().prop_map(Event::Join),
        3 => (node(), prop::bool::weighted(0.3)).prop_map(|(node, is_down)| Event::SetDown(node, is_down)),
        1 => (node(), prop::bool::weighted(0.3)).prop_map(|(node, is_full)| Event::SetFull(node, is_full)),
        1 => (node(), select(vec!["", "a", "b", "c"])).prop_map(|(node, zone)| Event::SetZone(node, zone)),
        1 => select(vec![Duration::ZERO, LONG]).prop_map(Event::SetElapsed),
        6 => any::<u16>().prop_map(Event::Step),
    ]
}

fn apply(m: &mut Model, event: Event) {
    let set = |nodes: &mut BTreeSet<u16>, node: u16, is_in: bool| {
        _ = if is_in { nodes.insert(node) } else { nodes.remove(&node) };
    };
    match event {
        // Many of the generated requests are rejected.
        Event::Change(change) => _ = m.change(&change),
        Event::Join(node) => _ = m.join(node),
        Event::SetDown(node, is_down) => set(&mut m.down, node, is_down),
        Event::SetFull(node, is_full) => set(&mut m.full, node, is_full),
        Event::SetZone(node, zone) => _ = m.zones.insert(node, zone.into()),
        Event::SetElapsed(elapsed) => m.elapsed = elapsed,
        Event::Step(slots) => _ = m.step(|slot| (slots >> slot.0) & 1 == 1),
    }
}

/// Ends all faults, starts the nodes that await a store, and lets the planner finish.
fn recover(m: &mut Model) {
    m.down.clear();
    m.full.clear();
    m.change(&ClusterChange::SetPaused(false)).unwrap();
    // A repair may need other replacements first, and is then followed by its own.
    for _ in 0..3 {
        m.converge();
        for node in 1..=8 {
            if m.state(node) == Some(NodeState::AwaitingStore) {
                m.join(node).unwrap();
            }
        }
    }
    // A repair cannot finish if later requests have left the store as the only voter of a slot.
    for work in m.status().pending {
        if let (PendingWork::Repair(node), Some(Blocker::QuorumAtRisk(_))) = work {
            m.change(&ClusterChange::CancelRepair { node }).unwrap();
        }
    }
    m.converge();
}

proptest! {
    #[test]
    fn every_history_ends_with_all_work_done(
        nodes in 1..=7_u16,
        slots in 1..=7_u16,
        factor in select(vec![1_u8, 3, 5]),
        events in prop::collection::vec(event(), 0..80),
    ) {
        let mut m = Model::new(nodes, slots, factor);
        events.into_iter().for_each(|event| apply(&mut m, event));
        // The planner must also come to an end while the faults last.
        m.converge();
        recover(&mut m);
        prop_assert_eq!(m.status().pending, []);
        let (topology, factor) = (&m.topology, usize::from(m.topology.replication_factor));
        let odd_count = (topology.nodes.len() - 1) | 1;
        for placement in m.ordinary_slots() {
            prop_assert!((factor.min(odd_count)..=factor).contains(&placement.target.voters.len()));
        }
        prop_assert_eq!(topology.slots.last().unwrap().target.voters.len(), odd_count.min(5));
        for placement in &topology.slots {
            prop_assert!(placement.holders.iter().all(|holder| topology.admits(*holder)));
            prop_assert_eq!(placement.holders.len(), placement.target.members().count());
        }
    }

    #[test]
    fn replicas_and_preferred_leaders_end_even(
        nodes in 2..=6_u16,
        slots in 1..=24_u16,
        factor in select(vec![1_u8, 3, 5]),
        added in 1..=5_u16,
    ) {
        let mut m = Model::new(nodes, slots, factor);
        for node in nodes + 1..=(nodes + added).min(7) {
            m.join(node).unwrap();
            m.step(|_| true);
            prop_assert!(moving_count(&m) <= MOVES_MAX);
        }
        m.converge();
        prop_assert!(spread(&m, 5) <= 1 && spread(&m, 1) <= 1, "{:?}", m.topology);
    }

    #[test]
    fn no_zone_holds_a_majority(nodes in 3..=7_u16, slots in 1..=24_u16, factor in select(vec![3_u8, 5])) {
        let mut m = Model::new(nodes, slots, factor);
        // Neighbors in the ring of the bootstrap share a zone.
        m.zones = (1..=nodes).map(|node| (node, format!("zone{}", (node - 1) * 3 / nodes))).collect();
        m.converge();
        for voters in (0..=slots).map(|slot| m.voters(slot)) {
            for zone in m.zones.values() {
                prop_assert!(2 * voters.iter().filter(|node| m.zones[*node] == *zone).count() < voters.len());
            }
        }
    }
}
