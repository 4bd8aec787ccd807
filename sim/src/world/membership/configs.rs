//! Derives the Raft configuration of each slot from the disks, and checks each change of it.
//!
//! A configuration is known to be committed when a disk has applied it or has the next one. That knowledge lags by at
//! most one configuration. This causes no false violation: a joint configuration commits only what the previous one
//! would commit too, and it allows everything that the next one allows.

use super::hosts_of;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::timeline::Kind;
use crate::world::triggers::{PhaseSite, slot_of_key};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_check::history::NodeSet;
use wukong_check::scenario::phase::{ProtocolPhase, Role};
use wukong_core::ids::SlotId;
use wukong_core::store::keys::table;
use wukong_core::store::replica::{ConfigRow, ReplicaState, StoredReplica};
use wukong_core::store::rows::RowFormat;
use wukong_core::store::topology::{SlotTarget, Topology};
use wukong_core::store::{Family, Write, WriteBatch};

const INVARIANT: &str = "CONFIG";

/// A Raft configuration of a slot, with hosts in place of stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::world) struct SlotConfig {
    /// The number of changes since the bootstrap.
    pub version: u64,
    /// The voters. In a joint configuration, the incoming voters.
    pub voters: NodeSet,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub voters_out: NodeSet,
    /// The members that do not vote.
    pub learners: NodeSet,
}

impl SlotConfig {
    /// Converts a stored configuration.
    pub fn from_row(row: &ConfigRow) -> Self {
        let [voters, voters_out, learners] = [&row.voters, &row.voters_out, &row.learners].map(|set| hosts_of(set));
        Self { version: row.version, voters, voters_out, learners }
    }

    /// Returns whether the configuration has outgoing voters.
    pub const fn is_joint(self) -> bool {
        !self.voters_out.is_empty()
    }

    /// Returns the incoming and the outgoing voters.
    pub fn all_voters(self) -> NodeSet {
        self.voters | self.voters_out
    }

    /// Returns the voters and the learners.
    pub fn members(self) -> NodeSet {
        self.all_voters() | self.learners
    }

    /// Returns whether `nodes` can elect a leader and commit entries.
    pub const fn is_quorum(self, nodes: NodeSet) -> bool {
        self.voters.has_majority_in(nodes) && (!self.is_joint() || self.voters_out.has_majority_in(nodes))
    }

    /// Returns whether copies on `nodes` make an entry durable: they are a majority of the incoming or of the outgoing
    /// voters, so that every quorum includes one of them.
    pub const fn is_durable_on(self, nodes: NodeSet) -> bool {
        self.voters.has_majority_in(nodes) || self.voters_out.has_majority_in(nodes)
    }

    /// Returns whether `self` may directly follow `previous`. The voters change only through a joint configuration.
    fn may_follow(self, previous: Self) -> bool {
        if self.is_joint() {
            !previous.is_joint() && self.voters_out == previous.voters
        } else {
            self.voters == previous.voters
        }
    }
}

/// The configurations that are in use in one slot.
#[derive(Debug)]
pub(super) struct SlotConfigs {
    /// The newest configuration that is known to be committed.
    pub committed: SlotConfig,
    /// The newer configurations, by the host whose log ends with them.
    pub pending: BTreeMap<usize, SlotConfig>,
    /// The time at which the sets of voters last changed, in nanoseconds.
    changed_at: u64,
}

impl SlotConfigs {
    /// Returns the state of a slot that has the members `initial` at the bootstrap.
    pub fn new(initial: &SlotTarget) -> Self {
        let voters = hosts_of(&initial.voters);
        let learners = hosts_of(&initial.learners);
        let committed = SlotConfig { voters, learners, ..SlotConfig::default() };
        Self { committed, pending: BTreeMap::new(), changed_at: 0 }
    }

    /// Returns the sets of voters of which a leader may need a majority. A set may occur several times.
    pub fn voter_sets(&self) -> impl Iterator<Item = NodeSet> {
        let configs = [&self.committed].into_iter().chain(self.pending.values());
        configs.flat_map(|config| [config.voters, config.voters_out]).filter(|set| !set.is_empty())
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the committed configuration of `slot`.
    pub(in crate::world) fn slot_config(&self, slot: SlotId) -> SlotConfig {
        self.membership.slots[usize::from(slot.0)].committed
    }

    /// Returns whether `nodes` include a quorum of each configuration that `slot` may be using.
    pub(in crate::world) fn has_slot_quorum(&self, slot: SlotId, nodes: NodeSet) -> bool {
        self.membership.slots[usize::from(slot.0)].voter_sets().all(|voters| voters.has_majority_in(nodes))
    }

    /// Returns whether `nodes` include a quorum of every slot, including the cluster slot.
    pub(in crate::world) fn has_all_quorums(&self, nodes: NodeSet) -> bool {
        (0..self.membership.slots.len() as u16).all(|slot| self.has_slot_quorum(SlotId(slot), nodes))
    }

    /// Returns whether no single node has been a quorum of `slot` since the time `since`.
    pub(in crate::world) fn has_needed_peers(&self, slot: SlotId, since: u64) -> bool {
        let configs = &self.membership.slots[usize::from(slot.0)];
        configs.changed_at <= since && configs.voter_sets().all(|voters| voters.len() > 1)
    }

    /// Returns the host that has `role` in the move of `slot`, according to the newest topology.
    pub(in crate::world) fn move_party(&self, slot: SlotId, role: Role) -> Option<usize> {
        let placement = self.membership.newest.placement(slot)?;
        let old = hosts_of(&placement.moving_from);
        let new = hosts_of(&placement.target.voters);
        let leader: NodeSet = self.newest_leader(slot).into_iter().collect();
        let hosts = match role {
            Role::Newcomer => new.except(old),
            Role::Outgoing => (old | hosts_of(&placement.obsolete)).except(new),
            _ => new.except(new.except(old)).except(leader),
        };
        hosts.iter().next()
    }

    /// Reads the state and the configurations of the replica of `slot` from the disk of node `n`.
    pub(in crate::world) fn stored_replica(&self, n: usize, slot: SlotId) -> StoredReplica {
        let (from, to) = StoredReplica::key_range(slot);
        let rows = self.nodes[n].storage.disk.rows(Family::Raft, &from, &to);
        let rows = rows.map(|(key, row)| (key.clone(), row.value.clone()));
        StoredReplica::from_rows(rows, self.node_replica(n), &self.membership.newest.initial_target(slot))
            .expect("the core writes only valid rows, and the simulated disk does not corrupt them")
    }

    /// Records the current sets of voters of `slot` in the history, unless they are unchanged.
    pub(super) fn record_voters(&mut self, slot: SlotId) {
        let configs = &mut self.membership.slots[usize::from(slot.0)];
        let mut sets = Vec::new();
        for set in configs.voter_sets() {
            if !sets.contains(&set) {
                sets.push(set);
            }
        }
        let changes = self.history.cluster.voters.entry(slot.0).or_default();
        if changes.last().is_none_or(|(_, previous)| *previous != sets) {
            changes.push((self.now, sets));
            configs.changed_at = self.now;
        }
    }

    /// Reads the topologies and the configurations in a batch that node `n` has written.
    pub(in crate::world) fn track_membership(&mut self, n: usize, batch: &WriteBatch) {
        if !self.scenario.may_move_replicas() {
            return;
        }
        let mut slots = BTreeSet::new();
        for write in batch {
            let Write::Put { family, key, value } = write else { continue };
            match (family, key[2]) {
                (Family::Raft, table::CONFIG) | (Family::Meta, table::APPLIED) => _ = slots.insert(slot_of_key(key)),
                (Family::Meta, table::TOPOLOGY) => match Topology::decode(&Bytes::copy_from_slice(value)) {
                    Ok(topology) => self.observe_topology(&Arc::new(topology)),
                    Err(_) => self.report_violation("TOPOLOGY", format!("n{n} stored an invalid topology")),
                },
                _ => {}
            }
        }
        slots.into_iter().for_each(|slot| self.read_configs(n, slot));
    }

    /// Updates the configurations of `slot` from the disk of node `n`.
    fn read_configs(&mut self, n: usize, slot: SlotId) {
        let stored = self.stored_replica(n, slot).configs;
        let applied = self.applied_index(n, slot);
        let mut newest_first = stored.iter().rev().map(|(index, row)| (*index, SlotConfig::from_row(row)));
        let Some((index, last)) = newest_first.next() else { return };
        // A leader appends a configuration only after the previous one is committed.
        let committed = newest_first.next().filter(|_| index > applied).map_or(last, |(_, config)| config);
        let configs = &mut self.membership.slots[usize::from(slot.0)];
        let previous = configs.committed;
        let is_first_copy = last.version > previous.version && configs.pending.values().all(|other| *other != last);
        configs.committed = if committed.version > previous.version { committed } else { previous };
        configs.pending.insert(n, last);
        configs.pending.retain(|_, config| config.version > committed.version.max(previous.version));
        self.record_voters(slot);
        if committed.version > previous.version {
            self.on_config_committed(n, slot, previous);
        } else if committed.version == previous.version && committed != previous {
            let message = format!("slot {slot} has committed {previous:?}, but n{n} has {committed:?} instead");
            self.report_violation(INVARIANT, message);
        }
        if is_first_copy && last != committed {
            self.on_config_appended(n, slot, committed, last);
        }
    }

    /// Handles the first copy of the configuration `next`, which node `n` has appended after `previous`.
    fn on_config_appended(&mut self, n: usize, slot: SlotId, previous: SlotConfig, next: SlotConfig) {
        self.log_event(format_args!("n{n} appends to slot {slot}: {next:?}"));
        self.record_cluster_status();
        let newcomers = next.voters.except(previous.voters);
        if let Some(empty) = newcomers.iter().find(|v| self.stored_replica(*v, slot).row.state != ReplicaState::Active)
        {
            let message = format!("n{n} makes n{empty} a voter of slot {slot} before its replica has caught up");
            self.report_violation("EMPTY-REPLICA", message);
        }
        let added = next.members().except(previous.members());
        let (phase, peers) = match (previous.is_joint(), next.is_joint()) {
            _ if slot == self.membership.newest.cluster_slot() => (ProtocolPhase::ClusterConfig, added | newcomers),
            (_, true) => (ProtocolPhase::JointEntered, newcomers),
            (true, _) => (ProtocolPhase::JointLeft, previous.voters_out.except(next.voters)),
            _ if added.is_empty() => return self.coverage.hit("learner removed"),
            _ => (ProtocolPhase::LearnerAdded, added),
        };
        self.start_move_faults(phase, n, slot, peers.iter().next());
    }

    /// Checks the slot's newly committed configuration, which the disk of node `n` has shown.
    fn on_config_committed(&mut self, n: usize, slot: SlotId, previous: SlotConfig) {
        let config = self.slot_config(slot);
        self.log_notable(Kind::Status, None, format_args!("slot {slot} has committed {config:?}"));
        self.coverage.hit("configurations checked");
        self.record_cluster_status();
        if config.version != previous.version + 1 || !config.may_follow(previous) {
            self.report_violation(INVARIANT, format!("slot {slot} has committed {config:?} after {previous:?}"));
        }
        if slot == self.membership.newest.cluster_slot() {
            return;
        }
        self.check_quorums(slot);
        let newcomers = config.voters.except(config.voters_out);
        if config.is_joint() {
            self.start_move_faults(ProtocolPhase::Barrier, n, slot, newcomers.iter().next());
        } else if previous.is_joint() {
            self.count_move(n, previous);
            self.start_move_faults(ProtocolPhase::MoveCommitted, n, slot, None);
        }
    }

    /// Updates the coverage counters for a move that has left the configuration `joint`, as node `n` has shown.
    fn count_move(&mut self, n: usize, joint: SlotConfig) {
        let states = [
            ("move committed", true),
            ("sole voter joined by others", joint.voters_out.len() == 1 && joint.voters.len() > 1),
            ("moved to sole voter", joint.voters.len() == 1),
            ("moved to five voters", joint.voters.len() == 5),
            ("moved while a voter was down", joint.all_voters().iter().any(|voter| !self.is_up(voter))),
            ("leader removed by move", !joint.voters.contains(n)),
        ];
        states.into_iter().filter(|(_, is_reached)| *is_reached).for_each(|(name, _)| self.coverage.hit(name));
    }

    /// Starts the faults that wait for `phase`, which node `n` enters in `slot`.
    pub(super) fn start_move_faults(&mut self, phase: ProtocolPhase, n: usize, slot: SlotId, peer: Option<usize>) {
        let shard = self.nodes[n].shard_map.shard_of(slot).0;
        self.start_waiting_faults(
            phase,
            PhaseSite { node: n, shard, slot: Some(slot), peer: peer.filter(|p| *p != n) },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(voters: &[usize], voters_out: &[usize]) -> SlotConfig {
        let [voters, voters_out] = [voters, voters_out].map(|set| set.iter().copied().collect::<NodeSet>());
        SlotConfig { voters, voters_out, ..SlotConfig::default() }
    }

    #[test]
    fn every_quorum_has_a_copy_of_a_durable_entry() {
        let all = NodeSet::from_iter(0..5);
        for config in [config(&[0, 1, 2], &[]), config(&[0, 1, 3], &[0, 1, 2]), config(&[2, 3, 4], &[0])] {
            for copies in all.subsets() {
                assert_eq!(
                    config.is_durable_on(copies),
                    !config.is_quorum(all.except(copies)),
                    "{config:?} {copies:?}"
                );
            }
        }
    }

    #[test]
    fn voters_change_only_through_a_joint_configuration() {
        let (old, joint, new) = (config(&[0, 1, 2], &[]), config(&[0, 1, 3], &[0, 1, 2]), config(&[0, 1, 3], &[]));
        assert!(joint.may_follow(old) && new.may_follow(joint) && old.may_follow(old));
        assert!(!new.may_follow(old) && !old.may_follow(joint) && !joint.may_follow(new));
    }
}
