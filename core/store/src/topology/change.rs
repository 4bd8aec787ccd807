//! The changes that an operator or a joining node requests, and their checks.

use super::row::is_valid_node_id;
use super::{Blocker, ChangeError, ClusterConditions, NodeRecord, NodeState, RetireReason, RetiredStore, Topology};
use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Incarnation, NodeId, SlotId, StoreId};
use wukong_base::replica::Replica;
use wukong_base::time::WallTime;

/// A requested change of the cluster. Each change is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterChange {
    /// Admits an empty store, as a new node or as a node that awaits a store.
    Join {
        /// The node id and the empty store.
        replica: Replica,
        /// The address of the node's peer port, as `host:port`.
        addr: String,
        /// The node's failure domain. Empty if the node has none.
        zone: String,
    },
    /// Retires the store of a stopped node, so that an empty store can join with the same node id.
    Replace {
        /// The node whose store is lost.
        node: NodeId,
        /// The only store that may be retired. `None` means the node's current store, unless that store is still taking
        /// over from an earlier one.
        store: Option<StoreId>,
    },
    /// Retires the store of a running node as soon as the other replicas of its slots are in sync.
    Repair {
        /// The node whose store is corrupt.
        node: NodeId,
        /// The only store that may be retired, or `None` as in [`Self::Replace`]. `None` also spares a store that has
        /// come from a repair, unless it reports corruption.
        store: Option<StoreId>,
    },
    /// Moves all replicas off these nodes, which may be running or dead, and then removes the nodes.
    Remove {
        /// The nodes to remove.
        nodes: Vec<NodeId>,
    },
    /// Makes leaving nodes active again.
    CancelRemove {
        /// The nodes to keep.
        nodes: Vec<NodeId>,
    },
    /// Sets the number of voters that each slot should have.
    SetReplicationFactor {
        /// The number of voters: 1, 3 or 5.
        factor: u8,
        /// Whether the operator accepts a lower number than the current one.
        is_confirmed: bool,
    },
    /// Replaces one voter of a slot. The planner then no longer moves that slot only for balance.
    Move {
        /// The slot to move.
        slot: SlotId,
        /// The node that gives up its replica.
        from: NodeId,
        /// The node that gets a replica.
        to: NodeId,
    },
    /// Stops the planner from starting moves (`true`), or lets it continue (`false`), also with moves to the nodes that
    /// it has found too small.
    SetPaused(bool),
    /// Makes a node under repair active again, unless its store is already retired.
    CancelRepair {
        /// The node that keeps its store.
        node: NodeId,
    },
    /// Activates the highest feature level that any node supports, if all nodes support it.
    Upgrade,
}

type ChangeResult = Result<(), ChangeError>;

impl Topology {
    /// Returns the next version with `change` applied, or `None` if the change has already been made. `now` is the
    /// controller's wall clock.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is invalid, would lose a quorum, or could not finish under `conditions`.
    pub fn apply_change(
        &self,
        change: &ClusterChange,
        conditions: &ClusterConditions,
        now: WallTime,
    ) -> Result<Option<Self>, ChangeError> {
        let mut next = self.next_version();
        match change {
            ClusterChange::Join { replica, addr, zone } => next.join(*replica, addr, zone, now)?,
            ClusterChange::Replace { node, store } => next.replace(*node, *store, conditions)?,
            ClusterChange::Repair { node, store } => next.repair(*node, *store, conditions)?,
            ClusterChange::Remove { nodes } => next.remove(nodes, conditions)?,
            ClusterChange::CancelRemove { nodes } => {
                nodes.iter().try_for_each(|node| next.cancel(*node, NodeState::Leaving))?;
            }
            ClusterChange::SetReplicationFactor { factor, is_confirmed } => {
                next.set_replication_factor(*factor, *is_confirmed, conditions)?;
            }
            ClusterChange::Move { slot, from, to } => next.move_replica(*slot, *from, *to, conditions)?,
            ClusterChange::SetPaused(is_paused) => next.set_paused(*is_paused),
            ClusterChange::CancelRepair { node } => next.cancel(*node, NodeState::Repairing)?,
            ClusterChange::Upgrade => {}
        }
        next.update_learners();
        Ok(self.unless_equal(next))
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        if !is_paused {
            self.nodes.iter_mut().for_each(|record| record.space_cancels = 0);
        }
    }

    fn join(&mut self, replica: Replica, addr: &str, zone: &str, now: WallTime) -> ChangeResult {
        let node = replica.node;
        if !is_valid_node_id(node) || !(1..=limits::ADDR_MAX).contains(&addr.len()) || zone.len() > limits::ZONE_MAX {
            return Err(ChangeError::InvalidNode(node));
        }
        if let Some(reason) = self.retire_reason(replica) {
            return Err(ChangeError::StoreRetired(RetiredStore { replica, reason }));
        }
        if let Some(record) = self.nodes.iter_mut().find(|record| record.replica.store == replica.store) {
            if record.replica != replica || record.state != NodeState::Joining {
                return Err(ChangeError::AlreadyMember(record.replica.node));
            }
            record.addr = addr.into();
            record.zone = zone.into();
            return Ok(());
        }
        let ordinal = match self.node(node) {
            Some(record) if record.state == NodeState::AwaitingStore => record.ordinal,
            Some(record) => return Err(ChangeError::StoreMismatch(record.replica)),
            None => (0..limits::BOOTSTRAP_NODES_MAX as u8)
                .find(|ordinal| self.nodes.iter().all(|record| record.ordinal != *ordinal))
                .ok_or(ChangeError::NodeLimit)?,
        };
        // A store of the bootstrap counts its incarnations from 1, or from the clock after it has lost the count.
        let incarnation_min = Incarnation(now.0.max(self.incarnation_floor.0.saturating_add(limits::INCARNATION_GAP)));
        let record = NodeRecord {
            replica,
            addr: addr.into(),
            zone: zone.into(),
            state: NodeState::Joining,
            ordinal,
            admitted_in: self.version,
            incarnation_min,
            worker_id: self.next_worker_id(),
            space_cancels: 0,
        };
        self.incarnation_floor = incarnation_min;
        self.nodes.retain(|other| other.replica.node != node);
        self.nodes.push(record);
        self.nodes.sort_unstable_by_key(|record| record.replica);
        Ok(())
    }

    /// Returns the store that a replacement or a repair must retire, or `None` if the request repeats an earlier one.
    fn store_to_retire(
        &self,
        node: NodeId,
        store: Option<StoreId>,
        conditions: &ClusterConditions,
    ) -> Result<Option<Replica>, ChangeError> {
        let NodeRecord { replica, state, .. } = *self.node(node).ok_or(ChangeError::UnknownNode(node))?;
        if let Some(named) = store.map(|store| Replica { node, store }).filter(|named| *named != replica) {
            return self.retire_reason(named).map(|_| None).ok_or(ChangeError::UnknownStore(named));
        }
        let mut holders = self.slots.iter().flat_map(|placement| &placement.holders);
        let is_taking_over = (state == NodeState::Joining || holders.any(|old| old.node == node && *old != replica))
            && !conditions.is_unlinked_for(replica, limits::NEW_STORE_LOST_DELAY);
        match state {
            NodeState::Leaving => Err(ChangeError::NodeLeaving(node)),
            NodeState::AwaitingStore => Ok(None),
            _ if store.is_none() && is_taking_over => Ok(None),
            _ => Ok(Some(replica)),
        }
    }

    fn replace(&mut self, node: NodeId, store: Option<StoreId>, conditions: &ClusterConditions) -> ChangeResult {
        let Some(replica) = self.store_to_retire(node, store, conditions)? else { return Ok(()) };
        if conditions.is_linked(replica) {
            return Err(ChangeError::StoreLinked(node));
        }
        if let Some(slot) = self.slot_that_needs(replica, conditions) {
            return Err(ChangeError::LostQuorum(slot));
        }
        // A stopped store can neither be read nor be admitted again. Only the operator knows whether it is lost.
        let may_be_last_copy =
            |voters: &[Replica]| voters.contains(&replica) && voters.iter().any(|v| conditions.is_corrupt(*v));
        if store.is_none() && self.slots.iter().any(|placement| may_be_last_copy(placement.reached_voters())) {
            return Err(ChangeError::OthersCorrupt(node));
        }
        self.retire(replica, RetireReason::Replaced);
        Ok(())
    }

    fn repair(&mut self, node: NodeId, store: Option<StoreId>, conditions: &ClusterConditions) -> ChangeResult {
        let Some(replica) = self.store_to_retire(node, store, conditions)? else { return Ok(()) };
        if store.is_none() && self.is_repaired(replica, conditions) {
            return Ok(());
        }
        // A canceled repair makes the node active, and a joining node must first get the cluster state.
        if self.state_of(replica) == Some(NodeState::Joining) {
            return Err(ChangeError::NodeJoining(node));
        }
        match self.nodes.iter().find(|record| record.state == NodeState::Repairing) {
            Some(record) if record.replica == replica => return Ok(()),
            Some(record) => return Err(ChangeError::RepairInProgress(record.replica.node)),
            None if !conditions.is_linked(replica) => return Err(ChangeError::RepairUnreachable(node)),
            None => {}
        }
        if let Some(slot) = self.slot_that_needs(replica, conditions) {
            return Err(ChangeError::LostQuorum(slot));
        }
        self.set_state(node, NodeState::Repairing);
        Ok(())
    }

    /// Returns whether `replica` is the result of a repair, is linked, and has reported no corruption.
    fn is_repaired(&self, replica: Replica, conditions: &ClusterConditions) -> bool {
        let predecessor = self.retired.iter().rfind(|retired| retired.replica.node == replica.node);
        predecessor.is_some_and(|retired| retired.reason == RetireReason::Repaired)
            && conditions.is_linked(replica)
            && conditions.report(replica).is_none_or(|report| !report.is_corrupt)
    }

    /// Returns whether `node` has no record because it was removed recently.
    fn was_removed(&self, node: NodeId) -> bool {
        self.node(node).is_none() && self.retired.iter().any(|retired| retired.replica.node == node)
    }

    fn remove(&mut self, nodes: &[NodeId], conditions: &ClusterConditions) -> ChangeResult {
        let staying_before = self.staying_count();
        for node in nodes.iter().copied() {
            match self.node(node).map(|record| (record.replica, record.state)) {
                None if self.was_removed(node) => {}
                None => return Err(ChangeError::UnknownNode(node)),
                // Such a node has no store that votes or serves clients.
                Some((replica, NodeState::Joining | NodeState::AwaitingStore)) => {
                    self.retire(replica, RetireReason::Removed);
                }
                Some(_) => self.set_state(node, NodeState::Leaving),
            }
        }
        let remaining = self.staying_count();
        if remaining == staying_before {
            return Ok(());
        }
        let voter_counts = self.ordinary_placements().map(|(_, p)| p.target.voters.len().max(p.moving_from.len()));
        let needed = voter_counts.max().unwrap_or(1).min(usize::from(self.replication_factor));
        if remaining < needed {
            return Err(ChangeError::TooFewNodes { needed, remaining });
        }
        self.check_finishes(conditions, |_, voters| voters.iter().all(|voter| !nodes.contains(&voter.node)))
    }

    /// Makes `node` active if it is in the state `canceled`.
    fn cancel(&mut self, node: NodeId, canceled: NodeState) -> ChangeResult {
        match self.node(node).map(|record| record.state) {
            None if self.was_removed(node) => return Err(ChangeError::AlreadyRemoved(node)),
            None => return Err(ChangeError::UnknownNode(node)),
            Some(state) if state == canceled => self.set_state(node, NodeState::Active),
            Some(_) => {}
        }
        Ok(())
    }

    fn set_replication_factor(&mut self, to: u8, is_confirmed: bool, conditions: &ClusterConditions) -> ChangeResult {
        let from = self.replication_factor;
        let remaining = self.staying_count();
        if !limits::REPLICATION_FACTORS.contains(&to) {
            return Err(ChangeError::InvalidReplicationFactor(to));
        } else if to == from {
            return Ok(());
        } else if to < from && !is_confirmed {
            return Err(ChangeError::NotConfirmed { from, to });
        } else if to > from && remaining < usize::from(to) {
            return Err(ChangeError::TooFewNodes { needed: usize::from(to), remaining });
        }
        self.replication_factor = to;
        self.check_finishes(conditions, |slot, voters| {
            slot == self.cluster_slot() || voters.len() == self.voter_count(slot, voters.len(), remaining)
        })
    }

    /// Checks in a dry run that each slot ends with voters that `is_done` accepts.
    fn check_finishes(
        &self,
        conditions: &ClusterConditions,
        is_done: impl Fn(SlotId, &[Replica]) -> bool,
    ) -> ChangeResult {
        let (last, _) = self.dry_run(conditions);
        match last.placements().find(|(slot, placement)| !is_done(*slot, placement.reached_voters())) {
            None => Ok(()),
            Some((slot, p)) if last.has_quorum(p.reached_voters(), conditions) => Err(ChangeError::NoDestination(slot)),
            Some((slot, _)) => Err(ChangeError::LostQuorum(slot)),
        }
    }

    fn move_replica(&mut self, slot: SlotId, from: NodeId, to: NodeId, conditions: &ClusterConditions) -> ChangeResult {
        let placement = self.placement(slot).ok_or(ChangeError::UnknownSlot { slot, last: self.cluster_slot() })?;
        let NodeRecord { replica: store, state, .. } = *self.node(to).ok_or(ChangeError::UnknownNode(to))?;
        let mut voters = placement.target.voters.clone();
        let position_of = |node| voters.iter().position(|voter| voter.node == node);
        let position = match (position_of(from), position_of(to)) {
            (Some(position), None) => position,
            (None, Some(_)) if placement.is_pinned => return Ok(()),
            _ => return Err(ChangeError::InvalidMove { slot, from, to }),
        };
        voters[position] = store;
        let blocker = if placement.is_moving() || placement.obsolete.contains(&store) {
            Some(Blocker::PreviousMove)
        } else if state != NodeState::Active {
            Some(Blocker::NotActive(to))
        } else {
            Blocker::for_destination(store, conditions)
        };
        if let Some(blocker) = blocker {
            return Err(ChangeError::MoveBlocked(slot, blocker));
        }
        if !self.has_quorum(&placement.target.voters, conditions) {
            return Err(ChangeError::LostQuorum(slot));
        }
        self.set_voters(slot, voters);
        self.slots[usize::from(slot.0)].is_pinned = true;
        Ok(())
    }
}
