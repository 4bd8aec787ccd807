//! Simulates and checks changes of the cluster's members (docs/internals/simulation.md, "Membership changes").
//!
//! Each element of `World::nodes` is a *host* that has one store for the whole run. A replaced disk is therefore a
//! second host with the same node ID. The old host keeps its disk, and its process may continue to run or start again.
//!
//! | File | Task |
//! |---|---|
//! | `stores.rs` | The duties of the runtime: the cached topology, the links, and the exit when retired |
//! | `configs.rs` | The Raft configuration of each slot, as the disks show it |
//! | `operator.rs` | The `change` lines of the scenario |
//! | `requests.rs` | The `ChangeCluster` requests of the operator and of empty stores |
//! | `random_changes.rs` | The decisions on changes that the operator does not make |
//! | `checks.rs` | The invariants of replicas, stores and topologies, and the final placement |

mod checks;
mod configs;
mod operator;
mod random_changes;
mod requests;
mod stores;

pub(super) use configs::SlotConfig;

use super::cluster::FIRST_NODE_ID;
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use configs::SlotConfigs;
use operator::ChangeOperator;
use requests::Requests;
use std::collections::BTreeMap;
use std::sync::Arc;
use stores::{Store, StoreStage};
use wukong_check::clock::MS;
use wukong_check::history::NodeSet;
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_core::ids::{NodeId, SlotId, StoreId};
use wukong_core::raft::config::Replica;
use wukong_core::store::topology::{NodeState, RetireReason, SlotTarget, Topology};

/// Interval at which the operator and the empty stores act, in nanoseconds.
const TICK: u64 = 50 * MS;

/// Returns the index of the host that has `store`.
const fn host_of(store: StoreId) -> usize {
    (store.0 >> 64) as usize - 1
}

/// Returns the hosts of `replicas`.
fn hosts_of(replicas: &[Replica]) -> NodeSet {
    replicas.iter().map(|replica| host_of(replica.store)).collect()
}

/// Returns the sets of hosts of which any majority keeps a node from being isolated: the counted nodes, and the old and
/// new voters of each ordinary slot.
fn sufficient_sets(topology: &Topology) -> Vec<NodeSet> {
    let counted = topology.counted_nodes().map(|record| host_of(record.replica.store)).collect();
    let slots = topology.slots.iter().take(topology.cluster_slot().0.into());
    slots.flat_map(|slot| [hosts_of(&slot.target.voters), hosts_of(&slot.moving_from)]).chain([counted]).collect()
}

/// Returns the state of the node whose record has the store `replica`, or `None` if there is no such node.
fn state_of(topology: &Topology, replica: Replica) -> Option<NodeState> {
    topology.node(replica.node).filter(|record| record.replica == replica).map(|record| record.state)
}

/// The stores, the topologies and the slot configurations of a run. A standalone node is the only member.
pub(super) struct Membership {
    rng: Rng,
    /// The store of each host, indexed like `World::nodes`.
    stores: Vec<Store>,
    /// The newest committed topology.
    newest: Arc<Topology>,
    /// The committed topologies that have appeared on a disk, in an output or in a response, by version.
    versions: BTreeMap<u64, Arc<Topology>>,
    /// The hosts whose stores the newest topology admits.
    pub members: NodeSet,
    /// The configurations of each slot. The last one is that of the cluster slot, if the run has one.
    slots: Vec<SlotConfigs>,
    operator: ChangeOperator,
    requests: Requests,
    /// The host that has used each worker ID in a message ID.
    worker_ids: BTreeMap<i64, usize>,
}

impl Membership {
    /// Returns the state after the bootstrap.
    pub fn new(scenario: &Scenario) -> Self {
        let node = &scenario.node;
        let initial = usize::from(scenario.initial_nodes());
        let replica = |n: usize| Replica {
            node: NodeId(FIRST_NODE_ID + n as u16),
            store: StoreId(u128::from(scenario.seed) | (n as u128 + 1) << 64),
        };
        let members: Vec<_> = (0..initial).map(|n| (replica(n), peer_addr(n))).collect();
        let topology = Arc::new(Topology::bootstrap(&members, node.slots, node.replicas));
        let stage = |n: usize| if n < initial { StoreStage::Started } else { StoreStage::Unused };
        let slots = (0..node.slots + u16::from(node.nodes > 1)).map(SlotId);
        Self {
            rng: Rng::fork(scenario.seed, "members", 0),
            stores: (0..usize::from(node.nodes)).map(|n| Store::new(replica(n), stage(n), &topology)).collect(),
            versions: BTreeMap::new(),
            members: (0..initial).collect(),
            slots: slots.map(|slot| SlotConfigs::new(&topology.initial_target(slot))).collect(),
            newest: topology,
            operator: ChangeOperator::default(),
            requests: Requests::default(),
            worker_ids: BTreeMap::new(),
        }
    }
}

/// Returns the peer address of host `n`.
pub(super) fn peer_addr(n: usize) -> String {
    format!("n{n}")
}

impl<M: SimStateMachine> World<M> {
    /// Records the initial voters, starts the nodes of the bootstrap, and starts the operator if it has work.
    pub(super) fn bootstrap(&mut self) {
        self.history.cluster.changes_from = self.scenario.changes.first().map(|change| change.fields.at.0);
        (0..self.membership.slots.len() as u16).for_each(|slot| self.record_voters(SlotId(slot)));
        self.membership.members.iter().for_each(|n| self.boot(n));
        if !self.scenario.changes.is_empty() {
            self.schedule(TICK, Event::MembershipTick);
        }
    }

    /// Lets the stores, the requests and the operator act, until the cluster has recovered.
    pub(super) fn on_membership_tick(&mut self) {
        if self.recovery.recovered {
            return self.coverage.hit("final placements checked");
        }
        (0..self.nodes.len()).for_each(|n| self.update_store(n));
        self.start_awaited_stores();
        self.poll_requests();
        self.continue_changes();
        let is_changing = !self.membership.requests.is_empty() || !self.pending_work().is_empty();
        self.history.cluster.changing.set(self.now, is_changing);
        self.schedule(TICK, Event::MembershipTick);
    }

    /// Records a committed topology, and checks it.
    fn observe_topology(&mut self, topology: &Arc<Topology>) {
        let first = self.membership.versions.entry(topology.version).or_insert_with(|| Arc::clone(topology));
        if **first != **topology {
            let message = format!("version {} is both {first:?} and {topology:?}", topology.version);
            return self.report_violation("TOPOLOGY", message);
        }
        if topology.version <= self.membership.newest.version {
            return;
        }
        self.log_event(format_args!("new topology: {topology:?}"));
        let now = self.now;
        let membership = &mut self.membership;
        let members: NodeSet = topology.admitted_nodes().map(|record| host_of(record.replica.store)).collect();
        for n in membership.members.except(members).iter() {
            membership.stores[n].retired_at = Some(now);
        }
        membership.members = members;
        let previous = std::mem::replace(&mut membership.newest, Arc::clone(topology));
        self.count_topology_changes(&previous, topology);
        self.check_changes_were_requested();
        self.check_last_copies();
        self.record_cluster_status();
    }

    /// Updates the coverage counters for the differences between two topologies.
    fn count_topology_changes(&mut self, previous: &Topology, next: &Topology) {
        for retired in next.retired.iter().filter(|retired| !previous.retired.contains(retired)) {
            self.coverage.hit(match retired.reason {
                RetireReason::Removed => "node removed",
                RetireReason::Replaced => "store replaced",
                RetireReason::Repaired => "store repaired",
            });
        }
        let is_reordered = |a: &SlotTarget, b: &SlotTarget| a.version == b.version && a.voters != b.voters;
        if previous.slots.iter().zip(&next.slots).any(|(a, b)| is_reordered(&a.target, &b.target)) {
            self.coverage.hit("preferred leader changed");
        }
        let changed = previous.slots.iter().zip(&next.slots).take(usize::from(next.cluster_slot().0));
        let same_origin = changed.filter(|(a, b)| a.is_moving() && a.moving_from == b.moving_from);
        for (_, after) in same_origin.filter(|(a, b)| a.target.version < b.target.version) {
            let is_canceled = hosts_of(&after.target.voters) == hosts_of(&after.moving_from);
            self.coverage.hit(if is_canceled { "move canceled" } else { "move redirected" });
        }
    }
}
