//! Tests of the topology. [`Model`] stands in for the nodes: it reports their conditions and finishes their moves.

mod changes;
mod planner;
mod row;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use wukong_base::ids::{NodeId, ShardMap, SlotId, StoreId};
use wukong_base::replica::Replica;
use wukong_base::time::WallTime;
use wukong_store::topology::{
    ChangeError, ClusterChange, ClusterConditions, NodeCondition, NodeReport, NodeState, SlotCondition, SlotMove,
    SlotPlacement, Topology, TopologyStatus, VerifyResult,
};

const NOW: WallTime = WallTime(1_700_000_000_000);
/// A time that exceeds all delays of the planner.
const LONG: Duration = Duration::from_secs(3_600);

/// Returns the store with which `node` takes part in a bootstrap.
fn first_store(node: u16) -> Replica {
    Replica { node: NodeId(node), store: StoreId(node.into()) }
}

/// Returns version 0 for the nodes `1..=nodes`.
pub fn bootstrap(nodes: u16, slots: u16, replication_factor: u8) -> Topology {
    let members: Vec<_> = (1..=nodes).map(|node| (first_store(node), format!("n{node}"))).collect();
    Topology::bootstrap(&members, slots, replication_factor)
}

fn ids(stores: &[Replica]) -> Vec<u16> {
    stores.iter().map(|store| store.node.0).collect()
}

fn remove(nodes: &[u16]) -> ClusterChange {
    ClusterChange::Remove { nodes: nodes.iter().copied().map(NodeId).collect() }
}

fn replace(node: u16) -> ClusterChange {
    ClusterChange::Replace { node: NodeId(node), store: None }
}

fn repair(node: u16) -> ClusterChange {
    ClusterChange::Repair { node: NodeId(node), store: None }
}

fn set_factor(factor: u8) -> ClusterChange {
    ClusterChange::SetReplicationFactor { factor, is_confirmed: true }
}

fn move_slot(slot: u16, from: u16, to: u16) -> ClusterChange {
    ClusterChange::Move { slot: SlotId(slot), from: NodeId(from), to: NodeId(to) }
}

fn join_as(replica: Replica) -> ClusterChange {
    ClusterChange::Join { replica, addr: format!("n{}", replica.node), zone: String::new() }
}

/// A cluster whose nodes react at once.
struct Model {
    topology: Topology,
    /// The nodes that are unreachable.
    down: BTreeSet<u16>,
    /// The nodes that are low on disk space.
    full: BTreeSet<u16>,
    /// The time for which the nodes in `down` and `full` have been in that condition.
    elapsed: Duration,
    zones: BTreeMap<u16, String>,
    /// The shard maps of the nodes that have several shards.
    shard_maps: BTreeMap<u16, ShardMap>,
    /// The moves that have finished.
    moves: Vec<SlotMove>,
    /// The number of replicas of ordinary slots that `moves` have copied. A new store of the same node counts too.
    copies: usize,
    last_store: u128,
}

impl Model {
    fn new(nodes: u16, slots: u16, replication_factor: u8) -> Self {
        Self {
            topology: bootstrap(nodes, slots, replication_factor),
            down: BTreeSet::new(),
            full: BTreeSet::new(),
            elapsed: Duration::ZERO,
            zones: BTreeMap::new(),
            shard_maps: BTreeMap::new(),
            moves: Vec::new(),
            copies: 0,
            last_store: 100,
        }
    }

    fn is_live(&self, store: Replica) -> bool {
        self.topology.admits(store) && !self.down.contains(&store.node.0)
    }

    fn shard_map(&self, store: Replica) -> ShardMap {
        self.shard_maps.get(&store.node.0).copied().unwrap_or_default()
    }

    fn has_quorum(&self, voters: &[Replica]) -> bool {
        2 * voters.iter().filter(|voter| self.is_live(**voter)).count() > voters.len()
    }

    fn can_finish(&self, SlotPlacement { target, moving_from, .. }: &SlotPlacement) -> bool {
        let has_copy = |v: &Replica| moving_from.contains(v) || (self.is_live(*v) && !self.full.contains(&v.node.0));
        self.has_quorum(moving_from) && self.has_quorum(&target.voters) && target.voters.iter().all(has_copy)
    }

    fn node_condition(&self, store: Replica) -> NodeCondition {
        if !self.is_live(store) {
            return NodeCondition { unlinked_for: Some(self.elapsed), ..NodeCondition::default() };
        }
        let is_space_low = self.full.contains(&store.node.0);
        let zone = self.zones.get(&store.node.0).cloned().unwrap_or_default();
        let obsolete = self.topology.placements().filter(|(_, placement)| placement.obsolete.contains(&store));
        NodeCondition {
            unlinked_for: None,
            space_low_for: if is_space_low { self.elapsed } else { Duration::ZERO },
            report: Some(NodeReport { zone, is_space_low, has_cluster_state: true, ..NodeReport::default() }),
            shard_map: self.shard_map(store),
            is_drained: true,
            deleted_slots: obsolete.map(|(slot, _)| slot).collect(),
            stopped_slots: Vec::new(),
        }
    }

    /// Returns the conditions in which the moves of the slots that `finishes` accepts are done, if they can be.
    fn conditions(&self, finishes: impl Fn(SlotId) -> bool) -> ClusterConditions {
        let stores = self.topology.admitted_nodes().map(|record| record.replica);
        let led = self.topology.placements().filter(|(_, placement)| {
            self.has_quorum(if placement.is_moving() { &placement.moving_from } else { &placement.target.voters })
        });
        let slots = led.map(|(slot, placement)| {
            let reached_target = (finishes(slot) && self.can_finish(placement)).then_some(placement.target.version);
            let in_sync = placement.target.voters.iter().copied().filter(|voter| self.is_live(*voter)).collect();
            let remains = |v: &Replica| self.topology.admits(*v) && Some(*v) != self.topology.store_under_repair();
            let replicas = placement.target.voters.iter().copied().filter(remains).collect();
            (
                slot,
                SlotCondition {
                    reached_target,
                    in_sync,
                    verified: Some(VerifyResult { replicas, is_readable: true }),
                    is_stuck: false,
                    is_stalled: false,
                },
            )
        });
        let nodes = stores.map(|store| (store, self.node_condition(store))).collect();
        ClusterConditions { nodes, slots: slots.collect() }
    }

    fn status(&self) -> TopologyStatus {
        self.topology.status(&self.conditions(|_| false))
    }

    /// Stores the next version, and checks the rules that hold between any two versions.
    fn commit(&mut self, next: Topology) {
        let previous = &self.topology;
        assert!(next.is_valid() && next.version == previous.version + 1, "{next:?}");
        assert!(previous.retired.iter().all(|retired| !next.admits(retired.replica)), "a retired store returned");
        let members: BTreeSet<Replica> = next.slots.last().unwrap().target.members().collect();
        assert!(next.admitted_nodes().all(|record| members.contains(&record.replica)), "{next:?}");
        for (old, new) in previous.slots.iter().zip(&next.slots) {
            let set = |stores: &[Replica]| stores.iter().copied().collect::<BTreeSet<_>>();
            let is_same = set(&old.target.voters) == set(&new.target.voters);
            assert!(is_same || (new.target.version == next.version && new.is_moving()), "{old:?} {new:?}");
            for voters in [&new.target.voters, &new.moving_from].into_iter().filter(|voters| !voters.is_empty()) {
                let admitted = voters.iter().filter(|voter| next.admits(**voter)).count();
                assert!(2 * admitted > voters.len(), "a slot has lost its quorum permanently: {new:?}");
            }
            let mut dropped = old.holders.iter().filter(|store| !new.holders.contains(store) && next.admits(**store));
            assert!(dropped.all(|store| new.obsolete.contains(store) && !old.target.voters.contains(store)));
        }
        self.topology = next;
    }

    /// Requests a change. Returns whether it changed anything, and checks that repeating it changes nothing.
    fn change(&mut self, change: &ClusterChange) -> Result<bool, ChangeError> {
        let Some(next) = self.topology.apply_change(change, &self.conditions(|_| false), NOW)? else {
            return Ok(false);
        };
        self.commit(next);
        assert_eq!(self.topology.apply_change(change, &self.conditions(|_| false), NOW), Ok(None), "{change:?}");
        Ok(true)
    }

    /// Requests that `node` joins with a new store.
    fn join(&mut self, node: u16) -> Result<bool, ChangeError> {
        self.last_store += 1;
        self.change(&join_as(Replica { node: NodeId(node), store: StoreId(self.last_store) }))
    }

    /// Runs the controller once. Returns `false` if it had nothing to do.
    fn step(&mut self, finishes: impl Fn(SlotId) -> bool) -> bool {
        let conditions = self.conditions(finishes);
        for (slot, placement) in self.topology.placements().filter(|(_, placement)| placement.is_moving()) {
            let (from, to) = (&placement.moving_from, &placement.target.voters);
            let is_reached = conditions.slots.get(&slot).is_some_and(|condition| condition.reached_target.is_some());
            if is_reached && (from.len() != to.len() || to.iter().any(|voter| !from.contains(voter))) {
                let nodes = |stores: &[Replica]| stores.iter().map(|store| store.node).collect::<Vec<_>>();
                self.moves.push(SlotMove { slot, from: nodes(from), to: nodes(to) });
                if slot != self.topology.cluster_slot() {
                    self.copies += to.iter().filter(|voter| !from.contains(voter)).count();
                }
            }
        }
        self.topology.advance(&conditions).map(|next| self.commit(next)).is_some()
    }

    /// Runs the controller until it has nothing to do. Returns the number of replicas of ordinary slots that it copied.
    fn converge(&mut self) -> usize {
        (self.moves, self.copies) = (Vec::new(), 0);
        assert!((0..1_000).any(|_| !self.step(|_| true)), "the planner does not converge");
        self.copies
    }

    fn state(&self, node: u16) -> Option<NodeState> {
        self.topology.node(NodeId(node)).map(|record| record.state)
    }

    fn voters(&self, slot: u16) -> Vec<u16> {
        ids(&self.topology.slots[usize::from(slot)].target.voters)
    }

    fn ordinary_slots(&self) -> &[SlotPlacement] {
        self.topology.slots.split_last().unwrap().1
    }
}
