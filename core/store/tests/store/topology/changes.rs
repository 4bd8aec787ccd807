//! Tests each requested change and its rejections.

use super::*;
use wukong_store::limits::{ADDR_MAX, INCARNATION_GAP, RETIRED_STORES_MAX, ZONE_MAX};
use wukong_store::topology::{Blocker, PendingWork, RetireReason, RetiredStore};

fn store_of(m: &Model, node: u16) -> Replica {
    m.topology.node(NodeId(node)).unwrap().replica
}

#[test]
fn join_admits_a_new_node_as_a_learner_until_it_reports() {
    let mut m = Model::new(3, 2, 3);
    m.down.insert(9);
    assert_eq!(m.join(9), Ok(true));
    m.converge();
    let record = m.topology.node(NodeId(9)).unwrap().clone();
    assert_eq!((record.state, record.ordinal, record.incarnation_min.0), (NodeState::Joining, 3, NOW.0));
    assert_eq!(m.topology.slots[2].target.learners, [record.replica]);
    assert_eq!(m.status().pending, [(PendingWork::Join(NodeId(9)), Some(Blocker::Unreachable(NodeId(9))))]);
    assert_eq!(m.change(&join_as(record.replica)), Ok(false));
    m.down.clear();
    m.converge();
    assert_eq!(m.change(&join_as(record.replica)), Err(ChangeError::AlreadyMember(NodeId(9))));
    m.join(8).unwrap();
    assert_eq!(m.topology.node(NodeId(8)).unwrap().incarnation_min.0, NOW.0 + INCARNATION_GAP);
}

#[test]
fn join_rejects_invalid_duplicate_and_surplus_nodes() {
    let mut m = Model::new(7, 1, 3);
    for (node, addr, zone) in [(0, 1, 0), (1_024, 1, 0), (8, 0, 0), (8, ADDR_MAX + 1, 0), (8, 1, ZONE_MAX + 1)] {
        let join = ClusterChange::Join { replica: first_store(node), addr: "a".repeat(addr), zone: "z".repeat(zone) };
        assert_eq!(m.change(&join), Err(ChangeError::InvalidNode(NodeId(node))));
    }
    assert_eq!(m.join(2), Err(ChangeError::StoreMismatch(first_store(2))));
    let copy = Replica { node: NodeId(8), ..first_store(2) };
    assert_eq!(m.change(&join_as(copy)), Err(ChangeError::AlreadyMember(NodeId(2))));
    assert_eq!(m.join(8), Err(ChangeError::NodeLimit));
}

#[test]
fn replaced_store_never_returns_and_its_successor_gets_its_replicas() {
    let mut m = Model::new(3, 8, 3);
    assert_eq!(m.change(&replace(3)), Err(ChangeError::StoreLinked(NodeId(3))));
    assert_eq!(m.change(&replace(4)), Err(ChangeError::UnknownNode(NodeId(4))));
    m.down = [2, 3].into();
    assert_eq!(m.change(&replace(3)), Err(ChangeError::LostQuorum(SlotId(0))));
    m.down = [3].into();
    assert_eq!((m.change(&replace(3)), m.converge(), m.voters(8).len()), (Ok(true), 0, 3));
    assert!(m.status().pending.contains(&(PendingWork::Replace(NodeId(3)), Some(Blocker::NoStore))));
    let retired = RetiredStore { replica: first_store(3), reason: RetireReason::Replaced };
    assert_eq!(m.change(&join_as(first_store(3))), Err(ChangeError::StoreRetired(retired)));
    m.down.clear();
    m.join(3).unwrap();
    assert_eq!((m.converge(), m.topology.node(NodeId(3)).unwrap().ordinal), (8, 2));
    assert!(m.topology.slots.iter().all(|placement| placement.target.voters.contains(&store_of(&m, 3))));
}

#[test]
fn repeated_replace_does_not_retire_the_new_store_unless_it_is_lost() {
    let mut m = Model::new(3, 8, 3);
    m.down.insert(3);
    m.change(&replace(3)).unwrap();
    m.join(3).unwrap();
    assert_eq!(m.change(&replace(3)), Ok(false), "the new store has not started yet");
    m.down.clear();
    m.step(|_| false);
    assert_eq!((m.change(&replace(3)), m.change(&repair(3))), (Ok(false), Ok(false)), "the slots are moving to it");
    (m.down, m.elapsed) = ([3].into(), LONG);
    let named = |store: Replica| ClusterChange::Replace { node: NodeId(3), store: Some(store.store) };
    assert_eq!(m.change(&named(first_store(3))), Ok(false));
    assert!(matches!(m.change(&named(first_store(9))), Err(ChangeError::UnknownStore(_))));
    assert_eq!(m.change(&replace(3)), Ok(true));
    m.elapsed = Duration::ZERO;
    m.join(3).unwrap();
    let newest = store_of(&m, 3);
    assert_eq!(m.change(&named(newest)), Ok(true), "a request that names the store needs no delay");
}

#[test]
fn replace_needs_a_leader_if_a_canceled_move_may_have_changed_the_voters() {
    let mut m = Model::new(4, 1, 3);
    m.change(&move_slot(0, 3, 4)).unwrap();
    (m.down, m.elapsed) = ([4].into(), LONG);
    m.step(|_| false);
    m.down.insert(1);
    // The voters may be the nodes 1, 2 and 4 by now.
    let mut conditions = m.conditions(|_| false);
    assert!(m.topology.apply_change(&replace(1), &conditions, NOW).is_ok());
    conditions.slots.clear();
    assert_eq!(m.topology.apply_change(&replace(1), &conditions, NOW), Err(ChangeError::LostQuorum(SlotId(0))));
}

#[test]
fn repair_retires_the_store_only_when_the_other_replicas_are_in_sync() {
    assert_eq!(Model::new(2, 1, 3).change(&repair(2)), Err(ChangeError::LostQuorum(SlotId(0))));
    let mut m = Model::new(3, 2, 3);
    m.down.insert(3);
    assert_eq!(m.change(&repair(3)), Err(ChangeError::RepairUnreachable(NodeId(3))));
    m.down.clear();
    m.change(&repair(2)).unwrap();
    assert_eq!(m.change(&repair(3)), Err(ChangeError::RepairInProgress(NodeId(2))));
    m.change(&ClusterChange::CancelRepair { node: NodeId(2) }).unwrap();
    m.change(&repair(3)).unwrap();
    let mut conditions = m.conditions(|_| false);
    conditions.slots.get_mut(&SlotId(1)).unwrap().in_sync = vec![first_store(1), first_store(3)];
    assert_eq!(m.topology.advance(&conditions), None);
    let blocked = (PendingWork::Repair(NodeId(3)), Some(Blocker::OutOfSync(SlotId(1), NodeId(2))));
    assert_eq!(m.topology.status(&conditions).pending, [blocked]);
    m.converge();
    assert_eq!(m.state(3), Some(NodeState::AwaitingStore));
    assert_eq!(m.topology.retire_reason(first_store(3)), Some(RetireReason::Repaired));
}

#[test]
fn store_with_a_corrupt_peer_is_replaced_only_if_it_is_named() {
    let m = Model::new(3, 2, 3);
    let mut conditions = m.conditions(|_| false);
    conditions.nodes.remove(&first_store(3));
    conditions.nodes.get_mut(&first_store(1)).unwrap().report.as_mut().unwrap().is_corrupt = true;
    let apply = |store| m.topology.apply_change(&ClusterChange::Replace { node: NodeId(3), store }, &conditions, NOW);
    assert_eq!(apply(None), Err(ChangeError::OthersCorrupt(NodeId(3))));
    assert!(matches!(apply(Some(first_store(3).store)), Ok(Some(_))));
}

#[test]
fn joining_node_cannot_be_repaired() {
    let mut m = Model::new(3, 2, 3);
    m.join(4).unwrap();
    let named = ClusterChange::Repair { node: NodeId(4), store: Some(store_of(&m, 4).store) };
    assert_eq!(m.change(&named), Err(ChangeError::NodeJoining(NodeId(4))));
}

#[test]
fn finished_repair_is_repeated_only_if_the_new_store_is_corrupt_or_is_named() {
    let mut m = Model::new(3, 2, 3);
    m.change(&repair(3)).unwrap();
    m.converge();
    m.join(3).unwrap();
    m.converge();
    assert_eq!((m.status().pending, m.change(&repair(3))), (Vec::new(), Ok(false)));
    let (store, mut conditions) = (store_of(&m, 3), m.conditions(|_| false));
    conditions.nodes.get_mut(&store).unwrap().report.as_mut().unwrap().is_corrupt = true;
    assert!(matches!(m.topology.apply_change(&repair(3), &conditions, NOW), Ok(Some(_))));
    assert_eq!(m.change(&ClusterChange::Repair { node: NodeId(3), store: Some(store.store) }), Ok(true));
}

#[test]
fn remove_is_rejected_if_it_cannot_finish() {
    let mut m = Model::new(4, 4, 3);
    assert_eq!(m.change(&remove(&[4, 5])), Err(ChangeError::UnknownNode(NodeId(5))));
    assert_eq!(m.change(&remove(&[3, 4])), Err(ChangeError::TooFewNodes { needed: 3, remaining: 2 }));
    m.full.insert(4);
    assert_eq!(m.change(&remove(&[3])), Err(ChangeError::NoDestination(SlotId(0))));
    (m.full, m.down) = (BTreeSet::new(), [2, 3].into());
    assert_eq!(m.change(&remove(&[3])), Err(ChangeError::LostQuorum(SlotId(0))));
    let only_node = Model::new(1, 1, 1).change(&remove(&[1]));
    assert_eq!(only_node, Err(ChangeError::TooFewNodes { needed: 1, remaining: 0 }));
}

#[test]
fn leaving_node_is_removed_when_it_is_drained_or_has_stopped() {
    let mut m = Model::new(4, 4, 3);
    m.change(&remove(&[3])).unwrap();
    assert_eq!(m.change(&replace(3)), Err(ChangeError::NodeLeaving(NodeId(3))));
    assert_eq!(m.status().pending[0], (PendingWork::Remove(NodeId(3)), Some(Blocker::HoldsReplicas(4))));
    m.down.insert(3);
    assert_eq!(m.converge(), 3);
    assert_eq!(m.status().pending[0], (PendingWork::Remove(NodeId(3)), Some(Blocker::Draining)));
    m.elapsed = LONG;
    m.converge();
    assert_eq!((m.state(3), m.status().pending), (None, Vec::new()));
    assert_eq!(m.change(&remove(&[3])), Ok(false));
    let cancel = ClusterChange::CancelRemove { nodes: vec![NodeId(3)] };
    assert_eq!(m.change(&cancel), Err(ChangeError::AlreadyRemoved(NodeId(3))));
}

#[test]
fn canceled_removal_restores_the_balance() {
    let mut m = Model::new(4, 8, 3);
    m.change(&remove(&[4])).unwrap();
    m.step(|_| true);
    m.step(|_| true);
    m.change(&ClusterChange::CancelRemove { nodes: vec![NodeId(4)] }).unwrap();
    m.converge();
    assert_eq!((0..8).filter(|slot| m.voters(*slot).contains(&4)).count(), 6);
}

#[test]
fn list_of_retired_stores_is_bounded() {
    let mut m = Model::new(1, 1, 1);
    for _ in 0..RETIRED_STORES_MAX + 10 {
        m.join(2).unwrap();
        m.change(&remove(&[2])).unwrap();
    }
    assert_eq!(m.topology.retired.len(), RETIRED_STORES_MAX);
}

#[test]
fn replication_factor_needs_nodes_to_rise_and_confirmation_to_fall() {
    let mut m = Model::new(3, 2, 3);
    assert_eq!(m.change(&set_factor(2)), Err(ChangeError::InvalidReplicationFactor(2)));
    assert_eq!(m.change(&set_factor(5)), Err(ChangeError::TooFewNodes { needed: 5, remaining: 3 }));
    let unconfirmed = ClusterChange::SetReplicationFactor { factor: 1, is_confirmed: false };
    assert_eq!(m.change(&unconfirmed), Err(ChangeError::NotConfirmed { from: 3, to: 1 }));
    m.down.insert(1);
    m.change(&set_factor(1)).unwrap();
    assert_eq!(m.converge(), 0);
    assert_eq!([m.voters(0), m.voters(1)], [[2], [3]], "the remaining voter must be running");
    assert_eq!(m.change(&set_factor(3)), Err(ChangeError::NoDestination(SlotId(0))));
}

#[test]
fn move_needs_a_voter_and_an_available_destination() {
    let mut m = Model::new(4, 1, 3);
    assert_eq!(m.change(&move_slot(2, 1, 4)), Err(ChangeError::UnknownSlot { slot: SlotId(2), last: SlotId(1) }));
    assert_eq!(m.change(&move_slot(0, 1, 5)), Err(ChangeError::UnknownNode(NodeId(5))));
    for (from, to) in [(1, 2), (4, 2), (1, 1), (5, 4)] {
        assert!(matches!(m.change(&move_slot(0, from, to)), Err(ChangeError::InvalidMove { .. })), "{from} {to}");
    }
    m.full.insert(4);
    assert_eq!(m.change(&move_slot(0, 1, 4)), Err(ChangeError::MoveBlocked(SlotId(0), Blocker::LowSpace(NodeId(4)))));
    (m.full, m.down) = (BTreeSet::new(), [1, 2].into());
    assert_eq!(m.change(&move_slot(0, 1, 4)), Err(ChangeError::LostQuorum(SlotId(0))));
}

#[test]
fn balancing_moves_no_single_replica_to_a_corrupt_store() {
    let mut m = Model::new(3, 6, 3);
    m.change(&set_factor(1)).unwrap();
    for _ in 0..50 {
        let mut conditions = m.conditions(|_| true);
        conditions.nodes.get_mut(&first_store(1)).unwrap().report.as_mut().unwrap().is_corrupt = true;
        let Some(next) = m.topology.advance(&conditions) else { break };
        m.commit(next);
    }
    assert!(m.topology.slots[..6].iter().all(|placement| !placement.target.voters.contains(&first_store(1))));
}
