//! [`ClusterConditions`], the links and reports on which changes of the topology depend.

use super::{SlotPlacement, Topology, is_same_set};
use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ShardMap, SlotId};
use wukong_base::map::BTreeMap;
use wukong_base::replica::Replica;

/// The information that a running node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node's peer address. If it is empty, the topology keeps the address that it has.
    pub addr: String,
    /// The node's failure domain. Empty if the node has none.
    pub zone: String,
    /// The settings revision that the node was started with.
    pub revision: u64,
    /// The keys of the shared settings in which the node differs from the stored state.
    pub changed_settings: Vec<String>,
    /// Whether the node is low on disk space.
    pub is_space_low: bool,
    /// Whether the node's replica of the cluster slot has applied the cluster state.
    pub has_cluster_state: bool,
    /// Whether the running process has found corrupt data in its store.
    pub is_corrupt: bool,
    /// The highest feature level that the running process supports.
    pub supported_level: u16,
}

/// The current condition of one admitted store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeCondition {
    /// The time for which the observing node has had no link to the store, or `None` if it has one or is that store.
    pub unlinked_for: Option<Duration>,
    /// The time for which the node has been low on disk space. Zero if it is not.
    pub space_low_for: Duration,
    /// The latest report of the linked process, or `None` if there is none.
    pub report: Option<NodeReport>,
    /// The shard map of the linked process. Without a link, it has one shard.
    pub shard_map: ShardMap,
    /// Whether the node is leaving, and has no clients or has had enough time to close their connections.
    pub is_drained: bool,
    /// The slots in which the store is obsolete, and whose replica it has deleted.
    pub deleted_slots: Vec<SlotId>,
    /// The slots whose replica in the store has stopped because of a corrupt row.
    pub stopped_slots: Vec<SlotId>,
}

/// The current condition of one slot, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotCondition {
    /// The version of the target that the slot's committed configuration equals, if any.
    pub reached_target: Option<u64>,
    /// The voters that have all data of the slot. Reported only while the slot is not moving.
    pub in_sync: Vec<Replica>,
    /// The result of the verification that the slot's move or a repair needs. `None` if there is none yet.
    pub verified: Option<VerifyResult>,
    /// Whether a copy or the verification still fails after repeated row repairs that have changed nothing.
    pub is_stuck: bool,
    /// Whether the slot's move waits for a copy that keeps failing, or that the leader has no disk space for.
    pub is_stalled: bool,
}

/// The result of reading all rows of a slot from the replicas that would remain after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyResult {
    /// The replicas that would remain.
    pub replicas: Vec<Replica>,
    /// Whether each row is readable on at least one of them.
    pub is_readable: bool,
}

/// The state of the cluster that the topology does not store, as one node observes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConditions {
    /// The admitted stores. A missing store counts as unlinked just now.
    pub nodes: BTreeMap<Replica, NodeCondition>,
    /// The slots that have a leader, and that are moving or have a voter under repair.
    pub slots: BTreeMap<SlotId, SlotCondition>,
}

impl ClusterConditions {
    /// Returns whether the observing node is `replica` or has a link to it.
    #[must_use]
    pub fn is_linked(&self, replica: Replica) -> bool {
        self.nodes.get(&replica).is_some_and(|node| node.unlinked_for.is_none())
    }

    /// Returns the latest report of `replica`, or `None` if it is not linked or has not reported yet.
    #[must_use]
    pub fn report(&self, replica: Replica) -> Option<&NodeReport> {
        self.nodes.get(&replica).filter(|node| node.unlinked_for.is_none())?.report.as_ref()
    }

    /// Returns whether `replica` is linked and has reported that it has disk space.
    pub(super) fn can_receive(&self, replica: Replica) -> bool {
        self.report(replica).is_some_and(|report| !report.is_space_low)
    }

    /// Returns whether `replica` is linked and has reported corrupt data.
    pub(super) fn is_corrupt(&self, replica: Replica) -> bool {
        self.report(replica).is_some_and(|report| report.is_corrupt)
    }

    /// Returns whether `replica` has reported that a corrupt row has stopped its replica of `slot`.
    pub(super) fn has_stopped(&self, replica: Replica, slot: SlotId) -> bool {
        self.nodes.get(&replica).is_some_and(|node| node.stopped_slots.contains(&slot))
    }

    pub(super) fn is_unlinked_for(&self, replica: Replica, time: Duration) -> bool {
        self.nodes.get(&replica).is_some_and(|node| node.unlinked_for >= Some(time))
    }

    /// Returns whether a move has waited too long for `replica` to be linked or to have disk space.
    pub(super) fn is_overdue(&self, replica: Replica) -> bool {
        self.is_unlinked_for(replica, limits::MOVE_CANCEL_DELAY) || self.stays_full(replica)
    }

    /// Returns whether a move has waited too long for `replica` to have disk space.
    pub(super) fn stays_full(&self, replica: Replica) -> bool {
        self.nodes.get(&replica).is_some_and(|node| node.space_low_for >= limits::MOVE_CANCEL_DELAY)
    }
}

impl Topology {
    /// Returns whether each row of `slot` is readable on a voter of its target other than `without`, or `None` if the
    /// slot's leader has not reported that.
    pub(super) fn is_readable(
        &self,
        slot: SlotId,
        without: Option<Replica>,
        conditions: &ClusterConditions,
    ) -> Option<bool> {
        let result = conditions.slots.get(&slot)?.verified.as_ref()?;
        let voters = &self.placement(slot)?.target.voters;
        let remaining = Vec::from_iter(voters.iter().copied().filter(|v| self.admits(*v) && Some(*v) != without));
        is_same_set(&result.replicas, &remaining).then_some(result.is_readable)
    }

    /// Returns whether `replica` is admitted and linked.
    pub(super) fn is_live(&self, replica: Replica, conditions: &ClusterConditions) -> bool {
        self.admits(replica) && conditions.is_linked(replica)
    }

    /// Returns how many more of `voters` may fail before they lose their quorum, or `None` if they have lost it.
    pub(super) fn spare_voters(&self, voters: &[Replica], conditions: &ClusterConditions) -> Option<usize> {
        voters.iter().filter(|voter| self.is_live(**voter, conditions)).count().checked_sub(voters.len() / 2 + 1)
    }

    pub(super) fn has_quorum(&self, voters: &[Replica], conditions: &ClusterConditions) -> bool {
        self.spare_voters(voters, conditions).is_some()
    }

    /// Returns a slot that `replica` holds and that may have no live quorum without it.
    pub(super) fn slot_that_needs(&self, replica: Replica, conditions: &ClusterConditions) -> Option<SlotId> {
        let has_quorum = |voters: &[Replica]| {
            let others = voters.iter().filter(|voter| **voter != replica && self.is_live(**voter, conditions));
            2 * others.count() > voters.len()
        };
        let is_safe = |slot: SlotId, placement: &SlotPlacement| {
            // After a move was canceled or changed, the slot may have the voters of a target that is no longer listed.
            // Only a leader then proves that the slot has a quorum.
            let mut listed: Vec<Replica> = placement.target.members().collect();
            listed.extend(placement.moving_from.iter().filter(|voter| !placement.target.voters.contains(voter)));
            let are_voters_listed = slot == self.cluster_slot() || is_same_set(&listed, &placement.holders);
            has_quorum(placement.reached_voters())
                && has_quorum(&placement.target.voters)
                && (are_voters_listed || conditions.slots.contains_key(&slot))
        };
        let mut held = self.placements().filter(|(_, placement)| placement.holders.contains(&replica));
        held.find(|(slot, placement)| !is_safe(*slot, placement)).map(|(slot, _)| slot)
    }
}
