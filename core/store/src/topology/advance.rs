//! The changes that the controller makes by itself: it records reports, takes nodes through their lifecycle, and runs
//! the planner.

use super::{Blocker, ClusterConditions, NodeState, RetireReason, SlotCondition, Topology, is_same_set};
use crate::limits;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, SlotId};
use wukong_base::replica::Replica;

/// One change of the voters of a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMove {
    /// The slot that moves. It may be the cluster slot.
    pub slot: SlotId,
    /// The voters before the move.
    pub from: Vec<NodeId>,
    /// The voters after the move.
    pub to: Vec<NodeId>,
}

impl Topology {
    /// Returns the next version, or `None` if there is nothing to do under these conditions.
    #[must_use]
    pub fn advance(&self, conditions: &ClusterConditions) -> Option<Self> {
        let mut next = self.next_version();
        next.record_node_reports(conditions);
        next.record_slot_reports(conditions);
        next.advance_nodes(conditions);
        next.plan_necessary_moves(conditions);
        // The placement of the bootstrap is almost even. A cluster that has never changed keeps it.
        if self.version > 0 {
            next.plan_balance(conditions);
        }
        next.plan_shard_balance(conditions);
        next.update_learners();
        self.unless_equal(next)
    }

    /// Returns the moves in progress and all moves that the planner would make afterwards, if it were not paused and no
    /// node failed or returned.
    #[must_use]
    pub fn future_moves(&self, conditions: &ClusterConditions) -> Vec<SlotMove> {
        self.dry_run(conditions).1
    }

    /// Runs the planner until it has nothing left to do. Returns the final topology and [`Self::future_moves`].
    pub(super) fn dry_run(&self, conditions: &ClusterConditions) -> (Self, Vec<SlotMove>) {
        let mut conditions = conditions.clone();
        for node in conditions.nodes.values_mut() {
            node.unlinked_for = node.unlinked_for.map(|_| Duration::MAX);
            node.is_drained = true;
            if let Some(report) = &mut node.report {
                report.has_cluster_state = true;
                node.space_low_for = if report.is_space_low { Duration::MAX } else { Duration::ZERO };
                node.deleted_slots = self.placements().map(|(slot, _)| slot).collect();
            }
        }
        let nodes = |stores: &[Replica]| stores.iter().map(|store| store.node).collect::<Vec<_>>();
        let mut topology = Self { is_paused: false, ..self.clone() };
        let mut moves = Vec::new();
        for _ in 0..limits::DRY_RUN_ROUNDS_PER_SLOT * self.slots.len() {
            conditions.slots.clear();
            for (slot, placement) in topology.placements().filter(|(_, placement)| placement.is_moving()) {
                let from = &placement.moving_from;
                let target = &placement.target;
                if topology.can_finish_move(placement, &conditions) {
                    let reached = SlotCondition { reached_target: Some(target.version), ..SlotCondition::default() };
                    conditions.slots.insert(slot, reached);
                    if !is_same_set(from, &target.voters) {
                        moves.push(SlotMove { slot, from: nodes(from), to: nodes(&target.voters) });
                    }
                }
            }
            let Some(next) = topology.advance(&conditions) else { break };
            topology = next;
        }
        (topology, moves)
    }

    /// Records the addresses and zones that the nodes have reported, unless they exceed their limits.
    fn record_node_reports(&mut self, conditions: &ClusterConditions) {
        for record in self.nodes.iter_mut().filter(|record| record.state != NodeState::AwaitingStore) {
            let Some(report) = conditions.report(record.replica) else { continue };
            if (1..=limits::ADDR_MAX).contains(&report.addr.len()) {
                record.addr.clone_from(&report.addr);
            }
            if report.zone.len() <= limits::ZONE_MAX {
                record.zone.clone_from(&report.zone);
            }
        }
    }

    /// Records the replicas that have been deleted, and the moves that have finished.
    fn record_slot_reports(&mut self, conditions: &ClusterConditions) {
        let admitted: Vec<Replica> = self.admitted_nodes().map(|record| record.replica).collect();
        let cluster_slot = self.cluster_slot();
        for (slot, placement) in (0..=u16::MAX).map(SlotId).zip(&mut self.slots) {
            let has_deleted =
                |store: &Replica| conditions.nodes.get(store).is_some_and(|n| n.deleted_slots.contains(&slot));
            placement.obsolete.retain(|store| !has_deleted(store));
            let reached = conditions.slots.get(&slot).and_then(|condition| condition.reached_target);
            if placement.is_moving() && reached == Some(placement.target.version) {
                let has_received =
                    |store: Replica| slot != cluster_slot && placement.new_voters().any(|voter| voter == store);
                self.nodes.iter_mut().filter(|r| has_received(r.replica)).for_each(|record| record.space_cancels = 0);
                let members: Vec<Replica> = placement.target.members().collect();
                let former = placement.holders.iter().filter(|store| !members.contains(store));
                placement.obsolete.extend(former.filter(|store| admitted.contains(store)));
                placement.holders = members;
                placement.moving_from.clear();
            }
        }
    }

    fn advance_nodes(&mut self, conditions: &ClusterConditions) {
        let nodes: Vec<_> = self.nodes.iter().map(|record| (record.replica, record.state)).collect();
        for (replica, state) in nodes {
            match state {
                NodeState::Joining if join_blocker(replica, conditions).is_none() => {
                    self.set_state(replica.node, NodeState::Active);
                }
                NodeState::Leaving if self.removal_blocker(replica, conditions).is_none() => {
                    self.retire(replica, RetireReason::Removed);
                }
                NodeState::Repairing if self.repair_blocker(replica, conditions).is_none() => {
                    self.retire(replica, RetireReason::Repaired);
                }
                _ => {}
            }
        }
    }

    /// Returns why the leaving store `replica` cannot be retired yet.
    pub(super) fn removal_blocker(&self, replica: Replica, conditions: &ClusterConditions) -> Option<Blocker> {
        let held = self.ordinary_placements().filter(|(_, placement)| placement.holders.contains(&replica)).count();
        // The node stays a learner of the cluster slot to the end. While that slot moves, the node may still vote.
        let may_vote = self.slots.last().is_some_and(|p| p.is_moving() || p.target.voters.contains(&replica));
        let is_drained = conditions.nodes.get(&replica).is_some_and(|node| node.is_drained);
        if held > 0 || may_vote {
            Some(Blocker::HoldsReplicas(held + usize::from(may_vote)))
        } else if !is_drained && !conditions.is_unlinked_for(replica, limits::NODE_STOPPED_DELAY) {
            Some(Blocker::Draining)
        } else {
            None
        }
    }

    /// Returns why the store `replica`, which is under repair, cannot be retired yet.
    pub(super) fn repair_blocker(&self, replica: Replica, conditions: &ClusterConditions) -> Option<Blocker> {
        if let Some(slot) = self.slot_that_needs(replica, conditions) {
            return Some(Blocker::QuorumAtRisk(slot));
        }
        let mut held = self.placements().filter(|(_, placement)| placement.holders.contains(&replica));
        held.find_map(|(slot, placement)| {
            if placement.is_moving() {
                return Some(Blocker::OtherChanges);
            }
            // The cluster slot has no channels, so a quorum of its voters has all its data.
            let others = placement.target.voters.iter().filter(|v| **v != replica && slot != self.cluster_slot());
            let in_sync = conditions.slots.get(&slot).map_or(&[][..], |condition| &condition.in_sync);
            let mut behind = others.filter(|voter| !in_sync.contains(voter) || !self.is_live(**voter, conditions));
            let corrupt = behind.clone().find(|voter| conditions.is_corrupt(**voter));
            match corrupt {
                // A corrupt voter may never get in sync, so two of them would wait for each other.
                Some(_) if self.has_intact_majority(slot, conditions) => None,
                Some(voter) => Some(Blocker::AlsoCorrupt(slot, voter.node)),
                None => behind.next().map(|voter| Blocker::OutOfSync(slot, voter.node)),
            }
        })
        .or_else(|| self.verification_blocker(replica, conditions))
    }

    /// Returns whether a majority of the voters of `slot` is active and in sync, and has reported no corrupt data.
    pub(super) fn has_intact_majority(&self, slot: SlotId, conditions: &ClusterConditions) -> bool {
        let (Some(placement), Some(led)) = (self.placement(slot), conditions.slots.get(&slot)) else { return false };
        let intact = placement.target.voters.iter().copied().filter(|voter| {
            led.in_sync.contains(voter)
                && self.state_of(*voter) == Some(NodeState::Active)
                && conditions.report(*voter).is_some_and(|report| !report.is_corrupt)
        });
        2 * intact.count() > placement.target.voters.len()
    }

    /// Returns a blocker until the other voters have read all rows of the slots in which `replica` votes.
    fn verification_blocker(&self, replica: Replica, conditions: &ClusterConditions) -> Option<Blocker> {
        let find = |result| {
            let mut slots = self.placements().filter(|(_, p)| p.target.voters.contains(&replica)).map(|(slot, _)| slot);
            slots.find(|slot| self.is_readable(*slot, Some(replica), conditions) == result)
        };
        find(Some(false)).map(Blocker::RemainingCorrupt).or_else(|| find(None).map(Blocker::Verifying))
    }
}

/// Returns why the joining store `replica` cannot become active yet.
///
/// Only the node's own report proves that it has stored its admission. Until then, it may repeat its request to join.
pub(super) fn join_blocker(replica: Replica, conditions: &ClusterConditions) -> Option<Blocker> {
    match conditions.report(replica) {
        None => Some(Blocker::Unreachable(replica.node)),
        Some(report) => (!report.has_cluster_state).then_some(Blocker::NoClusterState),
    }
}
