//! [`TopologyStatus`]: the unfinished work of a cluster and what blocks it, for operators.

use super::advance::join_blocker;
use super::{ClusterConditions, NodeState, SlotPlacement, Topology};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, SlotId};
use wukong_base::map::BTreeSet;
use wukong_base::replica::Replica;

/// The number of zones with which no zone needs to hold a majority of any slot.
const ZONES_MIN: usize = 3;

/// The unfinished work and the fault tolerance of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopologyStatus {
    /// The unfinished work, each with what it waits for. `None` means that the work is in progress.
    pub pending: Vec<(PendingWork, Option<Blocker>)>,
    /// The weaknesses of the placement.
    pub warnings: Vec<Warning>,
    /// The number of further nodes that may fail before a slot loses its quorum, or `None` if a slot has lost it.
    pub failures_survived: Option<usize>,
}

/// One piece of unfinished work. The `Display` output describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PendingWork {
    /// The node is joining.
    #[error("node {0} is joining")]
    Join(NodeId),
    /// The node is leaving.
    #[error("node {0} is being removed")]
    Remove(NodeId),
    /// The node's store is under repair.
    #[error("node {0} is being repaired")]
    Repair(NodeId),
    /// The node awaits a new store.
    #[error("node {0} is being replaced")]
    Replace(NodeId),
    /// The slot is moving.
    #[error("slot {0} is moving")]
    Move(SlotId),
    /// The slot needs other voters, and its move has not started.
    #[error("slot {0} must move")]
    QueuedMove(SlotId),
    /// The node has yet to delete replicas that have moved away.
    #[error("node {0} is deleting obsolete replicas")]
    Delete(NodeId),
    /// Further moves would spread the replicas more evenly.
    #[error("the replicas are being balanced")]
    Balance,
}

/// The reason why work cannot proceed. The `Display` output describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Blocker {
    /// The operator has paused the planner.
    #[error("the planner is paused; run `wukongim cluster resume`")]
    Paused,
    /// The node is not linked, or has not reported yet.
    #[error("node {0} is unreachable")]
    Unreachable(NodeId),
    /// The node is low on disk space.
    #[error("node {0} is low on disk space")]
    LowSpace(NodeId),
    /// The node is not in the state [`NodeState::Active`].
    #[error("node {0} is joining, leaving or being replaced")]
    NotActive(NodeId),
    /// The joining node has not applied the cluster state.
    #[error("the node has not received the cluster slot yet")]
    NoClusterState,
    /// No empty store has asked to join with the node's id.
    #[error("the node must be started with an empty data directory")]
    NoStore,
    /// The leaving node is still a member of this many slots.
    #[error("the node still has {0} replicas")]
    HoldsReplicas(usize),
    /// The leaving node still has clients.
    #[error("the node is closing its client connections")]
    Draining,
    /// This slot would have no live quorum without the node under repair.
    #[error("slot {0} would have no majority of running replicas without the node")]
    QuorumAtRisk(SlotId),
    /// The replica of this slot on this node is not known to have all data.
    #[error("the replica of slot {0} on node {1} is not in sync")]
    OutOfSync(SlotId, NodeId),
    /// The slot's voters have no live quorum.
    #[error("the slot has no majority of running replicas")]
    NoQuorum,
    /// No node has reported that it leads the slot.
    #[error("the slot has no leader")]
    NoLeader,
    /// The planner finds no node for a new replica.
    #[error("too few nodes are active, are running and have disk space")]
    NoDestination,
    /// The maximum number of slots is moving.
    #[error("other slots are moving")]
    MoveLimit,
    /// The slot is moving, or the destination has not deleted its earlier replica yet.
    #[error("the previous move of the slot has not finished")]
    PreviousMove,
    /// Other unfinished work comes first.
    #[error("other changes must finish first")]
    OtherChanges,
    /// The replica of this slot on this node is not known to have all data, and that node has corrupt data too.
    #[error("the replica of slot {0} on node {1} is not in sync, and that node has corrupt data too")]
    AlsoCorrupt(SlotId, NodeId),
    /// The remaining replicas of this slot have not read all its rows yet.
    #[error("the other replicas of slot {0} are reading their data")]
    Verifying(SlotId),
    /// None of the replicas that would remain can read some rows of this slot.
    #[error("some data of slot {0} is corrupt on all replicas that would remain")]
    RemainingCorrupt(SlotId),
    /// Corrupt data of this slot blocks the work until an operator acts.
    #[error(
        "slot {0} has corrupt data that the running cluster cannot replace; keep all data directories, and follow \
         \"Resolve corruption that blocks a change\" in the runbook"
    )]
    Unrepairable(SlotId),
    /// The move needs messages on voters that cannot store them.
    #[error("too few running replicas have disk space; follow \"Make space on a full majority\" in the runbook")]
    FullMajority,
}

impl Blocker {
    /// Returns why `store` cannot receive a replica.
    pub(super) fn for_destination(store: Replica, conditions: &ClusterConditions) -> Option<Self> {
        match conditions.report(store) {
            None => Some(Self::Unreachable(store.node)),
            Some(report) => report.is_space_low.then_some(Self::LowSpace(store.node)),
        }
    }
}

/// A weakness of the placement. The `Display` output gives the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    /// The cluster has fewer nodes than its replication factor.
    #[error("each slot should have {replication_factor} replicas, but there are only {nodes} nodes. Add nodes.")]
    TooFewNodes {
        /// The replication factor.
        replication_factor: u8,
        /// The number of nodes that are not leaving.
        nodes: usize,
    },
    /// This many slots have corrupt voters, and no running majority without them.
    #[error(
        "{0} slots have no running majority without corrupt data, so reads can fail. Keep all data directories, start \
         any stopped node, and follow \"Repair several corrupt nodes\" in the runbook."
    )]
    CorruptMajority(usize),
    /// Moves have filled the disk of this node repeatedly.
    #[error(
        "node {0} gets no more replicas, because moves have filled its disk repeatedly. Free space or enlarge the \
         disk, and then run `wukongim cluster resume`."
    )]
    NodeTooSmall(NodeId),
    /// The nodes are in this many zones, which is fewer than three.
    #[error("the nodes are in only {0} zones, so the failure of one zone can stop slots. Use at least three zones.")]
    TooFewZones(usize),
    /// This node has no zone, although other nodes have one.
    #[error("node {0} has no zone, although other nodes have one. Restart it with --zone.")]
    NoZone(NodeId),
    /// One zone holds a majority of the voters of some slots, although there are enough zones.
    #[error("the failure of zone {zone} would stop {slots} slots. If this persists, add nodes in the other zones.")]
    ZoneMajority {
        /// The name of the zone.
        zone: String,
        /// The number of such slots.
        slots: usize,
    },
}

/// Returns whether full disks keep `voters` from having a majority that can store messages.
fn lacks_majority_with_space(voters: &[Replica], conditions: &ClusterConditions) -> bool {
    voters.iter().any(|voter| conditions.report(*voter).is_some_and(|report| report.is_space_low))
        && 2 * voters.iter().filter(|voter| conditions.can_receive(**voter)).count() <= voters.len()
}

impl Topology {
    /// Returns the unfinished work and the fault tolerance under `conditions`.
    #[must_use]
    pub fn status(&self, conditions: &ClusterConditions) -> TopologyStatus {
        let mut pending = self.pending_node_work(conditions);
        for (slot, placement) in self.placements() {
            if placement.is_moving() {
                pending.push((PendingWork::Move(slot), self.move_blocker(slot, placement, conditions)));
            } else if self.needs_other_voters(slot, &placement.target.voters) {
                pending.push((PendingWork::QueuedMove(slot), self.start_blocker(slot, placement, conditions)));
            }
        }
        if let Some(swap) = self.best_swap(conditions, |_| true).filter(|_| self.version > 0) {
            let is_possible = self.best_swap(conditions, |store| conditions.can_receive(store)).is_some();
            let no_space = Blocker::for_destination(swap.to, conditions).filter(|_| !is_possible);
            pending.push((PendingWork::Balance, self.balance_blocker(conditions).or(no_space)));
        }
        let voter_sets = self.slots.iter().flat_map(|p| [p.reached_voters(), p.target.voters.as_slice()]);
        let failures_survived = voter_sets.map(|voters| self.spare_voters(voters, conditions)).min().flatten();
        TopologyStatus { pending, warnings: self.warnings(conditions), failures_survived }
    }

    fn pending_node_work(&self, conditions: &ClusterConditions) -> Vec<(PendingWork, Option<Blocker>)> {
        let mut pending = Vec::new();
        for record in &self.nodes {
            let replica = record.replica;
            let node = record.replica.node;
            pending.extend(match record.state {
                NodeState::Active => None,
                NodeState::Joining => Some((PendingWork::Join(node), join_blocker(replica, conditions))),
                NodeState::Leaving => Some((PendingWork::Remove(node), self.removal_blocker(replica, conditions))),
                NodeState::Repairing => {
                    let blocker = self.repair_blocker(replica, conditions);
                    Some((PendingWork::Repair(node), blocker.map(|blocker| self.escalate(blocker, conditions))))
                }
                NodeState::AwaitingStore => Some((PendingWork::Replace(node), Some(Blocker::NoStore))),
            });
            if self.slots.iter().any(|placement| placement.obsolete.contains(&replica)) {
                let blocker = (!conditions.is_linked(replica)).then_some(Blocker::Unreachable(node));
                pending.push((PendingWork::Delete(node), blocker));
            }
        }
        pending
    }

    /// Replaces the `blocker` of a repair with one that needs an operator, if waiting does not help.
    fn escalate(&self, blocker: Blocker, conditions: &ClusterConditions) -> Blocker {
        let lasting = match blocker {
            Blocker::AlsoCorrupt(slot, node)
                if self.node(node).is_some_and(|record| conditions.has_stopped(record.replica, slot)) =>
            {
                Some(Blocker::Unrepairable(slot))
            }
            Blocker::Verifying(slot) if self.has_intact_majority(slot, conditions) => None,
            Blocker::AlsoCorrupt(slot, _)
            | Blocker::RemainingCorrupt(slot)
            | Blocker::OutOfSync(slot, _)
            | Blocker::Verifying(slot) => self.corruption_blocker(slot, conditions),
            _ => None,
        };
        lasting.unwrap_or(blocker)
    }

    /// Returns why corrupt data of `slot` is not replaced, or `None` if the cluster may still succeed by itself.
    fn corruption_blocker(&self, slot: SlotId, conditions: &ClusterConditions) -> Option<Blocker> {
        let placement = self.placement(slot)?;
        let voters = placement.reached_voters();
        let running = voters.iter().filter(|voter| self.admits(**voter) && !conditions.has_stopped(**voter, slot));
        let is_stuck = conditions.slots.get(&slot).map_or(2 * running.count() <= voters.len(), |led| led.is_stuck);
        if !is_stuck || !placement.holders.iter().any(|holder| conditions.is_corrupt(*holder)) {
            return None;
        }
        // An unreachable replica may have an intact copy, and a full one replaces no row.
        let mut active = placement.holders.iter().filter(|holder| self.state_of(**holder) == Some(NodeState::Active));
        active.find_map(|holder| Blocker::for_destination(*holder, conditions)).or(Some(Blocker::Unrepairable(slot)))
    }

    /// Returns why a moving slot makes no progress. The slot's leader knows further reasons.
    fn move_blocker(&self, slot: SlotId, placement: &SlotPlacement, conditions: &ClusterConditions) -> Option<Blocker> {
        let destination = placement.new_voters().find_map(|voter| Blocker::for_destination(voter, conditions));
        if destination.is_some() {
            destination
        } else if !self.can_finish_move(placement, conditions) {
            Some(Blocker::NoQuorum)
        } else if let Some(blocker) = self.corruption_blocker(slot, conditions) {
            Some(blocker)
        } else if conditions.slots.get(&slot).is_some_and(|led| led.is_stalled)
            && lacks_majority_with_space(placement.reached_voters(), conditions)
        {
            Some(Blocker::FullMajority)
        } else if self.is_readable(slot, None, conditions) == Some(false) {
            Some(Blocker::RemainingCorrupt(slot))
        } else {
            (!conditions.slots.contains_key(&slot)).then_some(Blocker::NoLeader)
        }
    }

    /// Returns why the planner does not start a necessary move.
    fn start_blocker(
        &self,
        slot: SlotId,
        placement: &SlotPlacement,
        conditions: &ClusterConditions,
    ) -> Option<Blocker> {
        if !self.has_quorum(&placement.target.voters, conditions) {
            Some(Blocker::NoQuorum)
        } else if self.is_paused {
            Some(Blocker::Paused)
        } else if self.choose_voters(slot, &placement.target.voters, conditions).is_none() {
            Some(Blocker::NoDestination)
        } else {
            (slot != self.cluster_slot() && !self.can_start_move(conditions)).then_some(Blocker::MoveLimit)
        }
    }

    fn warnings(&self, conditions: &ClusterConditions) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let replication_factor = self.replication_factor;
        let nodes = self.staying_count();
        if nodes < usize::from(replication_factor) {
            warnings.push(Warning::TooFewNodes { replication_factor, nodes });
        }
        let corrupt = self.slots.iter().map(SlotPlacement::reached_voters).filter(|voters| {
            let intact = voters.iter().filter(|v| self.is_live(**v, conditions) && !conditions.is_corrupt(**v));
            voters.iter().any(|voter| conditions.is_corrupt(*voter)) && 2 * intact.count() <= voters.len()
        });
        warnings.extend(Some(corrupt.count()).filter(|slots| *slots > 0).map(Warning::CorruptMajority));
        let staying = || self.nodes.iter().filter(|record| record.state != NodeState::Leaving);
        warnings.extend(staying().filter(|r| r.is_too_small()).map(|r| Warning::NodeTooSmall(r.replica.node)));
        let zones: BTreeSet<&str> = staying().map(|record| record.zone.as_str()).filter(|z| !z.is_empty()).collect();
        if zones.is_empty() {
            return warnings;
        }
        warnings.extend(staying().filter(|record| record.zone.is_empty()).map(|r| Warning::NoZone(r.replica.node)));
        if zones.len() < ZONES_MIN {
            warnings.push(Warning::TooFewZones(zones.len()));
            return warnings;
        }
        for zone in zones {
            let needs_zone = |voters: &[Replica]| {
                2 * voters.iter().filter(|voter| self.zone_of(**voter) == Some(zone)).count() >= voters.len()
            };
            let slots = self.slots.iter().filter(|placement| needs_zone(placement.reached_voters())).count();
            warnings.extend((slots > 0).then(|| Warning::ZoneMajority { zone: zone.into(), slots }));
        }
        warnings
    }
}
