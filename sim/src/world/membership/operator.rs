//! The simulated operator, who makes the changes of the scenario one after the other.
//!
//! The operator uses only `ChangeCluster` requests, and starts and stops processes. A node fails only if every slot
//! keeps a quorum without it. When the recovery phase starts, the operator finishes the current change, omits the
//! others, resumes a paused planner, and repairs the corrupt nodes one at a time.

use super::stores::StoreStage;
use super::{host_of, hosts_of};
use crate::state_machine::SimStateMachine;
use crate::world::cluster::node_index;
use crate::world::timeline::Kind;
use crate::world::{Phase, World};
use wukong_check::history::NodeSet;
use wukong_check::scenario::change::{Change, ChangeFields, ChangeKind, Failure};
use wukong_core::api::ClusterChange;
use wukong_core::ids::{NodeId, SlotId};
use wukong_core::store::topology::{ClusterConditions, NodeRecord, NodeState, PendingWork, RetireReason};

/// The operator's position in `Scenario::changes`.
#[derive(Debug, Default)]
pub(super) struct ChangeOperator {
    /// Index of the next change.
    next: usize,
    /// Whether the previous change has started and not ended.
    is_busy: bool,
    /// The time at which the previous change ended, in nanoseconds.
    idle_since: u64,
}

impl<M: SimStateMachine> World<M> {
    /// Returns whether the operator has changes left, including the current one.
    pub(in crate::world) fn has_unfinished_changes(&self) -> bool {
        self.membership.operator.is_busy || self.membership.operator.next < self.scenario.changes.len()
    }

    /// Returns the work that `cluster status` would list, except for the work that waits for the end of a pause.
    pub(super) fn pending_work(&self) -> Vec<PendingWork> {
        let topology = &self.membership.newest;
        let needs_planner = |work: &PendingWork| {
            matches!(work, PendingWork::Remove(_) | PendingWork::QueuedMove(_) | PendingWork::Balance)
        };
        let pending = topology.status(&ClusterConditions::default()).pending.into_iter().map(|(work, _)| work);
        pending.filter(|work| !(topology.is_paused && needs_planner(work))).collect()
    }

    /// Ends the current change if it is complete, and starts the next one if that is due.
    pub(super) fn continue_changes(&mut self) {
        if !self.membership.requests.is_empty() {
            return;
        }
        if self.phase != Phase::Active {
            let topology = &self.membership.newest;
            if topology.is_paused || topology.nodes.iter().any(NodeRecord::is_too_small) {
                self.add_request(ClusterChange::SetPaused(false), u64::MAX);
            } else if let Some(n) = self.corrupt_member()
                // Balancing may be waiting for that node.
                && self.pending_work().iter().all(|work| matches!(work, PendingWork::Balance))
            {
                self.repair_corrupt_node(n);
            }
            return;
        }
        let now = self.now;
        let next = self.membership.operator.next;
        if self.membership.operator.is_busy {
            if self.scenario.changes[next - 1].fields.wait && !self.pending_work().is_empty() {
                return;
            }
            self.coverage.hit("change ended");
            self.membership.operator = ChangeOperator { next, is_busy: false, idle_since: now };
        }
        let Some(change) = self.scenario.changes.get(next).cloned() else { return };
        let due_at = change.fields.at.0.max(self.membership.operator.idle_since + change.fields.after.0);
        if now < due_at {
            return;
        }
        let is_started = self.try_start_change(&change);
        if is_started || now >= due_at + change.fields.timeout.0 {
            let verb = if is_started { "starts" } else { "is skipped" };
            self.log_notable(Kind::Fault, None, format_args!("{} {verb}", change.line()));
            self.coverage.hit(if is_started { "change started" } else { "change skipped" });
            self.membership.operator = ChangeOperator { next: next + 1, is_busy: is_started, idle_since: now };
        }
    }

    /// Repairs node `n`. If it has no corrupt row left, a restart ends its impairment, even on a sole voter.
    fn repair_corrupt_node(&mut self, n: usize) {
        let replica = self.node_replica(n);
        if !self.nodes[n].storage.disk.has_corrupt_rows() {
            self.crash(n, wukong_check::scenario::fault::CrashSurvival::Prefix, super::TICK);
        } else if !self.try_add_third_node() {
            self.add_request(ClusterChange::Repair { node: replica.node, store: Some(replica.store) }, self.now);
        }
    }

    /// Adds a node if a slot has two voters, because such a slot cannot give one up. Returns whether it did.
    fn try_add_third_node(&mut self) -> bool {
        let topology = &self.membership.newest;
        let is_needed = topology.nodes.len() == 2 && topology.slots.iter().any(|slot| slot.target.voters.len() == 2);
        let mut nodes = (0..self.nodes.len()).map(|n| self.node_replica(n).node);
        let third = nodes.find(|node| is_needed && topology.node(*node).is_none());
        third.is_some_and(|node| self.try_join(&[node]))
    }

    /// Starts `change`. Returns `false` and does nothing if a careful operator would not make it now.
    fn try_start_change(&mut self, change: &Change) -> bool {
        let f = &change.fields;
        let id = |index: u8| self.node_replica(usize::from(index)).node;
        let node: NodeId = id(f.node);
        let nodes: Vec<NodeId> = (f.node..f.node + f.count).map(id).collect();
        let store = self.membership.newest.node(node).map(|record| record.replica.store);
        let command = match change.kind {
            ChangeKind::Join => return self.try_join(&nodes),
            ChangeKind::Replace | ChangeKind::Repair if store.is_none() || self.spare_host_count() == 0 => {
                return false;
            }
            ChangeKind::CancelRemove | ChangeKind::CancelRepair if nodes.iter().any(|n| self.has_failed(*n)) => {
                return false;
            }
            ChangeKind::Remove if f.failure != Failure::None && !self.can_remove(&nodes) => return false,
            ChangeKind::Remove => ClusterChange::Remove { nodes },
            ChangeKind::CancelRemove => ClusterChange::CancelRemove { nodes },
            ChangeKind::Replace => ClusterChange::Replace { node, store },
            ChangeKind::Repair => ClusterChange::Repair { node, store },
            ChangeKind::CancelRepair => ClusterChange::CancelRepair { node },
            ChangeKind::Replicas => ClusterChange::SetReplicationFactor { factor: f.factor, is_confirmed: true },
            ChangeKind::Move => ClusterChange::Move { slot: SlotId(f.slot), from: node, to: id(f.to) },
            ChangeKind::Pause | ChangeKind::Resume => ClusterChange::SetPaused(change.kind == ChangeKind::Pause),
        };
        if f.failure == Failure::None {
            self.add_request(command, self.now + f.timeout.0);
            return true;
        }
        store.is_some_and(|store| self.try_fail(host_of(store), command, f))
    }

    /// Starts the failure of node `n` and the request `command` that remedies it, if the cluster tolerates the failure.
    fn try_fail(&mut self, n: usize, command: ClusterChange, f: &ChangeFields) -> bool {
        if !self.tolerates_loss_of(n) || (f.failure == Failure::Corrupt && !self.is_up(n)) {
            return false;
        }
        self.fail_store(n, f.failure, f.duration.0);
        if f.early && matches!(command, ClusterChange::Replace { .. }) {
            self.start_empty_store(self.node_replica(n).node);
        }
        self.add_request(command, u64::MAX);
        true
    }

    /// Starts an empty store for each of `nodes`, unless one of them is in the cluster or too few hosts are unused.
    fn try_join(&mut self, nodes: &[NodeId]) -> bool {
        let are_new = nodes.iter().all(|node| self.membership.newest.node(*node).is_none());
        let can_join = are_new && nodes.len() <= self.spare_host_count();
        nodes.iter().filter(|_| can_join).for_each(|node| self.start_empty_store(*node));
        can_join
    }

    /// Returns whether the store of `node` has failed, so that the node must not stay in the cluster.
    fn has_failed(&self, node: NodeId) -> bool {
        let record = self.membership.newest.node(node);
        record.is_some_and(|record| self.membership.stores[host_of(record.replica.store)].failure != Failure::None)
    }

    /// Returns whether all `nodes` are in the cluster, and enough others stay for the replication factor.
    fn can_remove(&self, nodes: &[NodeId]) -> bool {
        let topology = &self.membership.newest;
        let staying =
            topology.nodes.iter().filter(|r| r.state != NodeState::Leaving && !nodes.contains(&r.replica.node));
        nodes.iter().all(|node| topology.node(*node).is_some())
            && staying.count() >= usize::from(topology.replication_factor)
    }

    /// Returns whether node `n` is a joining or active member without which all current and planned sets of voters
    /// keep a majority.
    fn tolerates_loss_of(&self, n: usize) -> bool {
        let membership = &self.membership;
        let topology = &self.membership.newest;
        let is_intact = |other: &usize| *other != n && membership.stores[*other].failure == Failure::None;
        let intact: NodeSet = membership.members.iter().filter(is_intact).collect();
        let planned = topology.slots.iter().flat_map(|p| [hosts_of(&p.target.voters), hosts_of(&p.moving_from)]);
        matches!(super::state_of(topology, self.node_replica(n)), Some(NodeState::Joining | NodeState::Active))
            // The controller may retire a store under repair before it notices the failure.
            && topology.nodes.iter().all(|record| record.state != NodeState::Repairing)
            // With fewer replicas or nodes, the planner may be about to make the node a sole voter.
            && topology.replication_factor >= 3
            && intact.len() >= 2
            && !self.has_needed_copy(n)
            && self.has_all_quorums(intact)
            && planned.filter(|voters| !voters.is_empty()).all(|voters| voters.has_majority_in(intact))
    }

    /// Returns the number of unused hosts that no replacement or repair in progress needs.
    fn spare_host_count(&self) -> usize {
        let unused = self.membership.stores.iter().filter(|store| store.stage == StoreStage::Unused).count();
        let records = self.membership.newest.nodes.iter();
        unused.saturating_sub(
            records.filter(|r| matches!(r.state, NodeState::Repairing | NodeState::AwaitingStore)).count(),
        )
    }

    /// Starts an empty store for each node that awaits one. After a repair, the old process must have exited, because
    /// the real node restarts itself with the empty store.
    pub(super) fn start_awaited_stores(&mut self) {
        let topology = &self.membership.newest;
        let stores = &self.membership.stores;
        let awaiting = topology.nodes.iter().filter(|record| record.state == NodeState::AwaitingStore);
        let due = awaiting.map(|record| record.replica).filter(|old| {
            let has_exited = stores[host_of(old.store)].stage == StoreStage::Stopped;
            (has_exited || topology.retire_reason(*old) != Some(RetireReason::Repaired))
                && !stores.iter().any(|store| store.stage == StoreStage::Joining && store.replica.node == old.node)
        });
        let nodes: Vec<NodeId> = due.map(|old| old.node).collect();
        nodes.into_iter().for_each(|node| self.start_empty_store(node));
    }

    /// Lets an unused host ask to join as `node`: the host of that ID if it is unused, and otherwise the last one.
    fn start_empty_store(&mut self, node: NodeId) {
        let stores = &mut self.membership.stores;
        let mut hosts = [node_index(node)].into_iter().chain((0..stores.len()).rev());
        let Some(n) = hosts.find(|n| stores[*n].stage == StoreStage::Unused) else { return };
        stores[n].replica.node = node;
        stores[n].stage = StoreStage::Joining;
        // The numbers of the links between two node IDs must increase, also across stores.
        for link in self.node_links.iter_mut().filter(|link| link.endpoints.contains(&n)) {
            link.session = self.now;
        }
        let replica = self.node_replica(n);
        let addr = super::peer_addr(n);
        let zone = String::from_iter(self.zone(n));
        self.add_request(ClusterChange::Join { replica, addr, zone }, u64::MAX);
    }
}
