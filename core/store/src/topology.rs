//! The cluster topology: the nodes of a cluster and the placement of its slots (cluster-and-raft 4.22).
//!
//! The cluster slot stores the topology as one row, and only its leader changes it. Each committed version is also
//! passed from node to node, so that a node without a current replica of the cluster slot learns it too.
//!
//! A placement is only a target. A slot's own Raft log decides which replicas vote.
//!
//! The next version is a pure function of the current one and of the [`ClusterConditions`]:
//! [`Topology::apply_change`] executes an operator's request, and [`Topology::advance`] does the rest.

mod advance;
mod balance;
mod change;
mod conditions;
mod error;
mod members;
mod plan;
mod row;
mod shard_balance;
mod status;

pub use advance::SlotMove;
pub use change::ClusterChange;
pub use conditions::{ClusterConditions, NodeCondition, NodeReport, SlotCondition, VerifyResult};
pub use error::{ChangeError, UpgradeBlocker};
pub use status::{Blocker, PendingWork, TopologyStatus, Warning};

use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Incarnation, NodeId, SlotId};
use wukong_base::replica::Replica;

/// The lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node is admitted, and is not a member of the cluster slot yet. It gets no other slots.
    Joining,
    /// The node serves clients and may hold replicas.
    Active,
    /// The node's replicas are moving to other nodes. The node is then removed.
    Leaving,
    /// The node's store is corrupt. The store is retired as soon as the other replicas of its slots are in sync.
    Repairing,
    /// The node's store is retired. The next empty store that joins with this node id is admitted.
    AwaitingStore,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node id and its current store. In [`NodeState::AwaitingStore`], the store is the retired one.
    pub replica: Replica,
    /// The address of the node's peer port, as `host:port`.
    pub addr: String,
    /// The node's failure domain (`--zone`). Empty if the node has none.
    pub zone: String,
    /// The lifecycle state.
    pub state: NodeState,
    /// A number below `limits::BOOTSTRAP_NODES_MAX` that no other node has. It selects the hook receiver id of the
    /// node's search index. For the nodes of the bootstrap, it is the rank of the node id.
    pub ordinal: u8,
    /// The topology version that admitted the store, or 0 for a store of the bootstrap.
    pub admitted_in: u64,
    /// The lowest incarnation that the store may use. It is above the incarnations of all earlier stores with this
    /// node id, so that shard addresses never repeat.
    pub incarnation_min: Incarnation,
    /// The number that identifies the store in message ids. For a store of the bootstrap, it is the node id.
    pub worker_id: u16,
    /// The number of consecutive times that moves to this store were canceled because it was low on disk space.
    pub space_cancels: u8,
}

impl NodeRecord {
    /// Returns whether moves have filled the node's disk repeatedly. The planner then gives it no more replicas.
    #[must_use]
    pub const fn is_too_small(&self) -> bool {
        self.space_cancels >= limits::SPACE_CANCELS_MAX
    }
}

/// The reason why a store has left the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetireReason {
    /// The operator removed the node.
    Removed,
    /// The operator replaced the store.
    Replaced,
    /// The operator requested a repair. The node keeps its old data and joins again with a new store.
    Repaired,
}

/// A store that is never admitted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredStore {
    /// The store and the node id that it had.
    pub replica: Replica,
    /// The reason why the store was retired.
    pub reason: RetireReason,
}

/// The members that a slot should have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotTarget {
    /// The topology version that last changed the set of voters or learners. A higher version supersedes a lower one.
    pub version: u64,
    /// The voters, starting with the preferred leader. A change of their order does not change `version`.
    pub voters: Vec<Replica>,
    /// The non-voting members. Only the cluster slot has any.
    pub learners: Vec<Replica>,
}

/// The placement of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPlacement {
    /// The members that the slot should have.
    pub target: SlotTarget,
    /// While the slot is moving, the voters of the last target that it is known to have reached. Empty once its leader
    /// has reported that it has reached `target`.
    pub moving_from: Vec<Replica>,
    /// The stores that must have a replica: the members of the last reached target and of all later targets.
    pub holders: Vec<Replica>,
    /// The former holders that have not reported the deletion of their replica yet. They cannot become holders again
    /// before that.
    pub obsolete: Vec<Replica>,
    /// Whether an operator has chosen the voters, so that the planner does not change them only for balance.
    pub is_pinned: bool,
}

impl SlotTarget {
    /// Returns the voters and then the learners.
    pub fn members(&self) -> impl Iterator<Item = Replica> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

impl SlotPlacement {
    /// Returns whether the slot's leader has yet to report that it has reached the target.
    #[must_use]
    pub const fn is_moving(&self) -> bool {
        !self.moving_from.is_empty()
    }

    /// Returns the voters of the last reached target.
    fn reached_voters(&self) -> &[Replica] {
        if self.is_moving() { &self.moving_from } else { &self.target.voters }
    }

    /// Returns the voters that the current move adds.
    fn new_voters(&self) -> impl Iterator<Item = Replica> {
        self.target.voters.iter().copied().filter(|voter| !self.reached_voters().contains(voter))
    }
}

/// Returns the largest odd number that does not exceed `count`, or 1 if `count` is 0.
const fn round_down_to_odd(count: usize) -> usize {
    count.saturating_sub(1) | 1
}

fn is_same_set(a: &[Replica], b: &[Replica]) -> bool {
    a.len() == b.len() && a.iter().all(|replica| b.contains(replica))
}

/// The nodes of a cluster and the placement of its slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Increases by 1 with each change. Version 0 is the result of [`Self::bootstrap`], and is not stored.
    pub version: u64,
    /// The number of voters that each slot should have: 1, 3 or 5.
    pub replication_factor: u8,
    /// Whether the planner starts no new moves.
    pub is_paused: bool,
    /// The stores that bootstrapped the cluster, in ascending order of node id.
    pub bootstrap_members: Vec<Replica>,
    /// The replication factor at the bootstrap.
    pub bootstrap_replication_factor: u8,
    /// The nodes, in ascending order of node id. A removed node has no record.
    pub nodes: Vec<NodeRecord>,
    /// The most recently retired stores, oldest first.
    pub retired: Vec<RetiredStore>,
    /// The highest `incarnation_min` that any store has been given.
    pub incarnation_floor: Incarnation,
    /// The placements, indexed by slot id. The last one is that of the cluster slot.
    pub slots: Vec<SlotPlacement>,
    /// The `worker_id` of the store that has joined last, or 0 if none has joined.
    pub last_worker_id: u16,
}

impl Topology {
    /// Returns version 0 for a cluster of `slots` slots that `members` have bootstrapped. Each member is a store and
    /// its peer address.
    #[must_use]
    pub fn bootstrap(members: &[(Replica, String)], slots: u16, replication_factor: u8) -> Self {
        let mut members = members.to_vec();
        members.sort_unstable();
        let bootstrap_members: Vec<Replica> = members.iter().map(|(replica, _)| *replica).collect();
        let nodes = members.into_iter().zip(0..=u8::MAX).map(|((replica, addr), ordinal)| NodeRecord {
            replica,
            addr,
            zone: String::new(),
            state: NodeState::Active,
            ordinal,
            admitted_in: 0,
            incarnation_min: Incarnation(0),
            worker_id: replica.node.0,
            space_cancels: 0,
        });
        let placements = (0..=slots).map(|slot| {
            let target = ring_target(&bootstrap_members, SlotId(slot), SlotId(slots), replication_factor);
            SlotPlacement { holders: target.members().collect(), target, ..SlotPlacement::default() }
        });
        Self {
            version: 0,
            replication_factor,
            is_paused: false,
            slots: placements.collect(),
            bootstrap_members,
            bootstrap_replication_factor: replication_factor,
            nodes: nodes.collect(),
            retired: Vec::new(),
            incarnation_floor: Incarnation(0),
            last_worker_id: 0,
        }
    }

    /// Returns the members of `slot` at index 0 of its log.
    #[must_use]
    pub fn initial_target(&self, slot: SlotId) -> SlotTarget {
        ring_target(&self.bootstrap_members, slot, self.cluster_slot(), self.bootstrap_replication_factor)
    }

    /// Returns the id of the cluster slot, which is also the number of ordinary slots.
    #[must_use]
    pub const fn cluster_slot(&self) -> SlotId {
        SlotId(self.slots.len().saturating_sub(1) as u16)
    }

    /// Returns all slots with their placements. The cluster slot is the last one.
    pub fn placements(&self) -> impl Iterator<Item = (SlotId, &SlotPlacement)> {
        (0..=u16::MAX).map(SlotId).zip(&self.slots)
    }

    /// Returns the slots other than the cluster slot, with their placements.
    fn ordinary_placements(&self) -> impl Iterator<Item = (SlotId, &SlotPlacement)> {
        self.placements().take(usize::from(self.cluster_slot().0))
    }

    /// Returns the placement of `slot`, or `None` if the slot is out of range.
    #[must_use]
    pub fn placement(&self, slot: SlotId) -> Option<&SlotPlacement> {
        self.slots.get(usize::from(slot.0))
    }

    /// Returns the record of `node`, or `None` if it is not a node of the cluster.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.iter().find(|record| record.replica.node == node)
    }

    /// Returns the nodes whose store may open links, which are all except those that await a new store.
    pub fn admitted_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.iter().filter(|record| record.state != NodeState::AwaitingStore)
    }

    /// Returns whether `replica` is the store of one of the [`Self::admitted_nodes`].
    #[must_use]
    pub fn admits(&self, replica: Replica) -> bool {
        self.admitted_nodes().any(|record| record.replica == replica)
    }

    /// Returns the store that is being repaired, if any. One store is repaired at a time.
    #[must_use]
    pub fn store_under_repair(&self) -> Option<Replica> {
        self.nodes.iter().find(|record| record.state == NodeState::Repairing).map(|record| record.replica)
    }

    /// Returns why `replica` was retired, or `None` if it is not one of the most recently retired stores.
    #[must_use]
    pub fn retire_reason(&self, replica: Replica) -> Option<RetireReason> {
        self.retired.iter().find(|retired| retired.replica == replica).map(|retired| retired.reason)
    }

    /// Returns whether a node is not active, a slot is moving, or a replica waits for its deletion.
    #[must_use]
    pub fn has_unfinished_work(&self) -> bool {
        self.nodes.iter().any(|record| record.state != NodeState::Active)
            || self.slots.iter().any(|placement| placement.is_moving() || !placement.obsolete.is_empty())
    }

    /// Returns the state of the node whose admitted store is `replica`, or `None` if the store is not admitted.
    fn state_of(&self, replica: Replica) -> Option<NodeState> {
        self.admitted_nodes().find(|record| record.replica == replica).map(|record| record.state)
    }

    /// Returns whether `replica` must give up its votes, because it is retired or its node is leaving.
    fn is_departing(&self, replica: Replica) -> bool {
        matches!(self.state_of(replica), None | Some(NodeState::Leaving))
    }

    /// Returns the number of nodes that are not leaving. It includes those that await a new store.
    fn staying_count(&self) -> usize {
        self.nodes.iter().filter(|record| record.state != NodeState::Leaving).count()
    }

    /// Returns a copy with the next version number.
    fn next_version(&self) -> Self {
        Self { version: self.version.saturating_add(1), ..self.clone() }
    }

    /// Returns `next`, or `None` if it differs from `self` only in its version.
    fn unless_equal(&self, mut next: Self) -> Option<Self> {
        let version = core::mem::replace(&mut next.version, self.version);
        (next != *self).then_some(Self { version, ..next })
    }

    fn set_state(&mut self, node: NodeId, state: NodeState) {
        self.nodes.iter_mut().filter(|record| record.replica.node == node).for_each(|record| record.state = state);
    }

    /// Retires the store of a node. A removed node loses its record, and any other node awaits a new store.
    fn retire(&mut self, replica: Replica, reason: RetireReason) {
        if self.admits(replica) {
            self.retired.push(RetiredStore { replica, reason });
            self.retired.drain(..self.retired.len().saturating_sub(limits::RETIRED_STORES_MAX));
        }
        match reason {
            RetireReason::Removed => self.nodes.retain(|record| record.replica != replica),
            RetireReason::Replaced | RetireReason::Repaired => self.set_state(replica.node, NodeState::AwaitingStore),
        }
        // A retired store never reports a deletion.
        self.slots.iter_mut().for_each(|placement| placement.obsolete.retain(|store| *store != replica));
    }

    /// Gives `slot` these voters, and starts a move if its members change. In the cluster slot, all other admitted
    /// nodes become learners.
    fn set_voters(&mut self, slot: SlotId, voters: Vec<Replica>) {
        let admitted: Vec<Replica> = self.admitted_nodes().map(|record| record.replica).collect();
        let has_learners = slot == self.cluster_slot();
        let learners: Vec<Replica> = admitted.iter().copied().filter(|r| has_learners && !voters.contains(r)).collect();
        let Some(placement) = self.slots.get_mut(usize::from(slot.0)) else { return };
        let has_same_voters = is_same_set(&voters, &placement.target.voters);
        if has_same_voters && is_same_set(&learners, &placement.target.learners) {
            return;
        }
        placement.is_pinned &= has_same_voters;
        placement.moving_from = placement.reached_voters().to_vec();
        placement.target = SlotTarget { version: self.version, voters, learners };
        // Forget the stores that were retired long ago, which limits the number of holders.
        placement.holders.retain(|store| admitted.contains(store) || self.retired.iter().any(|r| r.replica == *store));
        placement.holders.extend(placement.target.members().chain(placement.moving_from.iter().copied()));
        placement.holders.sort_unstable();
        placement.holders.dedup();
    }

    /// Makes the learners of the cluster slot match the admitted nodes.
    fn update_learners(&mut self) {
        let voters = self.slots.last().map(|placement| placement.target.voters.clone());
        self.set_voters(self.cluster_slot(), voters.unwrap_or_default());
    }
}

/// Returns the members of `slot` in a cluster that `members` have just bootstrapped.
///
/// Slot `s` is placed on the members `s`, `s + 1` and so on, modulo their number. The voters of the cluster slot are
/// the first 1, 3 or 5 members, and the other members are its learners.
fn ring_target(members: &[Replica], slot: SlotId, cluster_slot: SlotId, replication_factor: u8) -> SlotTarget {
    let mut voters = members.to_vec();
    let odd_count = round_down_to_odd(members.len());
    if slot == cluster_slot {
        let learners = voters.split_off(odd_count.min(limits::VOTERS_MAX).min(members.len()));
        return SlotTarget { version: 0, voters, learners };
    }
    voters.rotate_left(usize::from(slot.0) % members.len().max(1));
    // Two nodes both get a replica, although the cluster then survives no failure.
    voters.truncate(odd_count.max(2).min(usize::from(replication_factor)));
    SlotTarget { version: 0, voters, learners: Vec::new() }
}
