//! The store of each host, and the duties that the runtime has when the topology changes.
//!
//! The runtime caches each topology that shard 0 outputs, a little later. A crash in between leaves the next process
//! with a stale topology. Two nodes connect only if both caches admit both stores. Otherwise, the node with the older
//! topology gets the newer one, as from a node RPC. A process exits soon after it has learned that its store is
//! retired.

use super::{TICK, host_of, state_of, sufficient_sets};
use crate::state_machine::SimStateMachine;
use crate::world::cluster::node_index;
use crate::world::timeline::Kind;
use crate::world::triggers::PhaseSite;
use crate::world::{Event, Phase, World};
use std::sync::Arc;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::NodeSet;
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::change::Failure;
use wukong_check::scenario::fault::{CrashSurvival, FaultKind};
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::Input;
use wukong_core::ids::{Incarnation, NodeId, ShardAddr, SlotId};
use wukong_core::raft::config::Replica;
use wukong_core::store::replica::ReplicaState;
use wukong_core::store::topology::{NodeState, Topology};

/// The stage in the life of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreStage {
    /// The host has never run.
    Unused,
    /// The store is empty, and asks for its admission.
    Joining,
    /// The process runs, and restarts after each exit.
    Started,
    /// The process does not restart.
    Stopped,
}

/// The identity of a host's store, and the state of its runtime. Times are in nanoseconds.
pub(super) struct Store {
    /// The node ID and the store ID. An unused host has the node ID that belongs to its index.
    pub replica: Replica,
    /// Whether the store is in use.
    pub stage: StoreStage,
    /// The topology in the store's identity file, which the links follow and with which the next process starts.
    pub cached: Arc<Topology>,
    /// The newest topology of shard 0 of the current or most recent process.
    known: Arc<Topology>,
    /// The result of [`sufficient_sets`] for `known`.
    sufficient_sets: Vec<NodeSet>,
    /// The first incarnation of the store. `u64::MAX` until the store is admitted.
    pub incarnation_min: u64,
    /// The failure because of which the operator retires the store. It remains set afterwards.
    pub failure: Failure,
    /// Whether the process reaches no other node.
    pub is_isolated: bool,
    /// The entry of `History::faults` that lasts until the isolation ends or the process stops.
    open_fault: Option<usize>,
    /// The time at which the store was retired, or `None` if it is not retired.
    pub retired_at: Option<u64>,
    /// The duration from the retirement until the store returns. `None` if it does not, or has already returned.
    returns_after: Option<u64>,
    /// The time at which the process exits because it knows that its store is retired.
    exit_at: Option<u64>,
}

impl Store {
    /// Creates a store of the bootstrap or an unused one. `topology` is version 0.
    pub fn new(replica: Replica, stage: StoreStage, topology: &Arc<Topology>) -> Self {
        Self {
            replica,
            stage,
            cached: Arc::clone(topology),
            known: Arc::clone(topology),
            sufficient_sets: sufficient_sets(topology),
            incarnation_min: if stage == StoreStage::Started { 0 } else { u64::MAX },
            failure: Failure::None,
            is_isolated: false,
            open_fault: None,
            retired_at: None,
            returns_after: None,
            exit_at: None,
        }
    }

    /// Returns whether the runtime accepts a link to `peer`.
    fn admits_link(&self, peer: &Self) -> bool {
        self.cached.admits(self.replica) && self.cached.admits(peer.replica)
    }

    /// Returns whether `topology` lets the store's node serve clients.
    fn is_active_in(&self, topology: &Topology) -> bool {
        matches!(state_of(topology, self.replica), Some(NodeState::Active | NodeState::Repairing))
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the replica identity (node ID and store ID) of node `n`.
    #[must_use]
    pub fn node_replica(&self, n: usize) -> Replica {
        self.membership.stores[n].replica
    }

    /// Returns the topology with which the next process of node `n` starts.
    pub(in crate::world) fn cached_topology(&self, n: usize) -> &Topology {
        &self.membership.stores[n].cached
    }

    /// Returns whether node `n` is isolated if it reaches the nodes `reached`, according to its own topology.
    pub(in crate::world) fn is_isolated_with(&self, n: usize, reached: NodeSet) -> bool {
        !self.membership.stores[n].sufficient_sets.iter().any(|set| set.has_majority_in(reached))
    }

    /// Returns whether node `n` reports that it accepts clients. Its topology may be stale.
    pub(in crate::world) fn reports_active(&self, n: usize) -> bool {
        let store = &self.membership.stores[n];
        store.is_active_in(&store.known)
    }

    /// Returns whether the newest topology lets node `n` serve clients.
    pub(in crate::world) fn is_active_member(&self, n: usize) -> bool {
        self.membership.stores[n].is_active_in(&self.membership.newest)
    }

    /// Returns a running node that does not accept clients, for a tenth of the connections. A client reaches such a
    /// node if its route is out of date.
    pub(in crate::world) fn pick_inactive_node(&mut self) -> Option<usize> {
        let n = (0..self.nodes.len()).find(|n| self.is_up(*n) && !self.reports_active(*n))?;
        (self.phase == Phase::Active && self.membership.rng.chance(100)).then_some(n)
    }

    /// Returns whether node `n` has a replica of `slot` that it has not started to delete.
    pub(in crate::world) fn has_replica(&self, n: usize, slot: SlotId) -> bool {
        self.stored_replica(n, slot).row.state == ReplicaState::Active
    }

    /// Returns the current and the planned sets of voters of `slot`, without the stores that have failed or will leave.
    pub(in crate::world) fn lasting_voters(&self, slot: SlotId) -> Vec<NodeSet> {
        let super::Membership { stores, newest, slots, .. } = &self.membership;
        let lasts = |s: &Store| s.failure == Failure::None && state_of(newest, s.replica) == Some(NodeState::Active);
        let planned = newest.placement(slot).map(|placement| super::hosts_of(&placement.target.voters));
        let sets = slots[usize::from(slot.0)].voter_sets().chain(planned);
        sets.map(|set| set.iter().filter(|n| lasts(&stores[*n])).collect()).collect()
    }

    /// Returns whether a `change` line has made the store of node `n` fail.
    pub(in crate::world) fn has_failed_store(&self, n: usize) -> bool {
        self.membership.stores[n].failure != Failure::None
    }

    /// Returns whether node `n` starts a new process after an exit.
    pub(in crate::world) fn restarts(&self, n: usize) -> bool {
        self.membership.stores[n].stage == StoreStage::Started
    }

    /// Returns the host that has or had the process `incarnation` of `node`.
    pub(in crate::world) fn host_of_process(&self, node: NodeId, incarnation: Incarnation) -> usize {
        let stores = self.membership.stores.iter().enumerate();
        let earlier = stores.filter(|(_, store)| store.replica.node == node && store.incarnation_min <= incarnation.0);
        earlier.max_by_key(|(_, store)| store.incarnation_min).map_or_else(|| node_index(node), |(n, _)| n)
    }

    /// Returns the host of the shard `addr`.
    pub(in crate::world) fn host_at(&self, addr: ShardAddr) -> usize {
        self.host_of_process(addr.node(), addr.incarnation())
    }

    /// Returns the host that the runtime of node `n` regards as `node`, or `None` if it knows no such node.
    pub(in crate::world) fn peer_host(&self, n: usize, node: NodeId) -> Option<usize> {
        self.cached_topology(n).node(node).map(|record| host_of(record.replica.store))
    }

    /// Forgets the topologies that the previous process of node `n` did not cache. Called before a process starts.
    pub(in crate::world) fn load_cached_topology(&mut self, n: usize) {
        let Store { cached, known, .. } = &self.membership.stores[n];
        if cached.version < known.version {
            self.coverage.hit("start with stale topology");
        }
        self.set_known_topology(n, Arc::clone(cached));
    }

    fn set_known_topology(&mut self, n: usize, topology: Arc<Topology>) {
        let store = &mut self.membership.stores[n];
        let rng = &mut self.membership.rng;
        if !topology.admits(store.replica) && store.exit_at.is_none() {
            // A process that is slow to exit shows that it serves nothing in the meantime.
            store.exit_at = Some(self.now + if rng.chance(300) { rng.below(4 * SEC) } else { 0 });
            self.coverage.hit("retirement learned");
        }
        store.sufficient_sets = sufficient_sets(&topology);
        store.known = topology;
    }

    /// Handles `Output::Topology` of node `n`.
    pub(in crate::world) fn on_topology_output(&mut self, n: usize, topology: Topology) {
        let topology = Arc::new(topology);
        self.observe_topology(&topology);
        self.set_known_topology(n, topology);
        self.record_cluster_status();
        self.start_waiting_faults(ProtocolPhase::NewTopology, PhaseSite { node: n, shard: 0, slot: None, peer: None });
        let delay_max = if self.membership.rng.chance(50) { 500 * MS } else { 5 * MS };
        let delay = self.membership.rng.below(delay_max);
        let incarnation = self.incarnation(n);
        self.schedule(delay, Event::CacheTopology { node: n, incarnation });
    }

    /// Stores the newest topology of node `n`, and then makes its links follow that topology.
    pub(in crate::world) fn cache_topology(&mut self, n: usize) {
        let store = &mut self.membership.stores[n];
        store.cached = Arc::clone(&store.known);
        for other in (0..self.nodes.len()).filter(|other| *other != n) {
            if !self.membership.stores[n].admits_link(&self.membership.stores[other]) {
                let link = self.link_between(n, other).0;
                self.break_link(link, 5 * MS, false);
            }
        }
        self.dial_all(n);
    }

    /// Returns whether two running nodes accept a link. If they do not, but one of them has dialed the other, the node
    /// with the older topology gets the newer one.
    pub(in crate::world) fn run_handshake(&mut self, [a, b]: [usize; 2]) -> bool {
        let first = &self.membership.stores[a];
        let second = &self.membership.stores[b];
        if first.is_isolated || second.is_isolated || first.replica.node == second.replica.node {
            return false;
        }
        if first.admits_link(second) && second.admits_link(first) {
            return true;
        }
        let dials = |from: &Store, to: &Store| from.cached.node(to.replica.node).is_some();
        if (dials(first, second) || dials(second, first)) && first.known.version != second.known.version {
            let (n, newer) = if first.known.version < second.known.version { (a, second) } else { (b, first) };
            let input = Input::Topology(Box::new(Topology::clone(&newer.known)));
            let shard = self.membership.rng.below(u64::from(self.scenario.node.shards)) as u8;
            self.deliver_input(n, shard, input);
        }
        false
    }

    /// Starts the `failure` of node `n`. For the failures that end, `duration` is the time from the store's retirement
    /// to its return.
    pub(super) fn fail_store(&mut self, n: usize, failure: Failure, duration: u64) {
        self.log_notable(Kind::Fault, Some(n), format_args!("fails: {failure:?}"));
        let store = &mut self.membership.stores[n];
        store.failure = failure;
        store.returns_after = matches!(failure, Failure::Returns | Failure::Isolated).then_some(duration);
        match failure {
            Failure::None => {}
            Failure::Lost | Failure::Returns => self.stop_store(n),
            Failure::Isolated => {
                store.is_isolated = true;
                self.start_open_fault(n, FaultKind::Isolate);
                self.break_all_links(n);
            }
            Failure::Corrupt => {
                self.corrupt_messages(n, 100, crate::disk::Corruption::Unreadable);
                self.start_open_fault(n, FaultKind::BitRot);
                (0..self.running_shard_count(n)).for_each(|shard| self.deliver_input(n, shard, Input::DataCorrupt));
            }
        }
    }

    /// Records a fault of node `n` whose end is not known yet. [`Self::update_store`] extends it.
    fn start_open_fault(&mut self, n: usize, kind: FaultKind) {
        self.membership.stores[n].open_fault = Some(self.history.faults.len());
        self.history.faults.push((kind, self.now, self.now + TICK));
        self.history.set_fault_site(FaultSite::Node(n as u8));
    }

    /// Kills the process of node `n`, which then does not restart.
    fn stop_store(&mut self, n: usize) {
        let store = &mut self.membership.stores[n];
        store.stage = StoreStage::Stopped;
        store.open_fault = None;
        self.crash(n, CrashSurvival::Prefix, 0);
    }

    /// Stops the process of node `n` if its store is retired, or lets a retired store return when that is due.
    pub(super) fn update_store(&mut self, n: usize) {
        let now = self.now;
        let is_active = self.phase == Phase::Active;
        let store = &mut self.membership.stores[n];
        if let Some(fault) = store.open_fault {
            self.history.faults[fault].2 = now + TICK;
        }
        // When the faults end, the operator stops the processes that are cut off or that have not exited by themselves.
        let is_unwanted = !is_active && (store.is_isolated || store.retired_at.is_some());
        if store.stage == StoreStage::Started && (is_unwanted || store.exit_at.is_some_and(|at| at <= now)) {
            return self.stop_store(n);
        }
        if is_active && store.retired_at.zip(store.returns_after).is_some_and(|(at, delay)| at + delay <= now) {
            store.stage = StoreStage::Started;
            store.is_isolated = false;
            store.returns_after = None;
            store.open_fault = None;
            self.coverage.hit(if self.nodes[n].process.up {
                "retired process reconnected"
            } else {
                "old disk returned"
            });
            if self.is_up(n) { self.dial_all(n) } else { self.boot(n) }
        }
    }
}
