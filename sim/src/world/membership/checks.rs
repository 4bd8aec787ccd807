//! The invariants of membership changes. All of them are checked against the disks and the committed topologies, so no
//! check wakes a channel.
//!
//! | Label | Invariant |
//! |---|---|
//! | `FENCE` | A replica stores no message from an earlier epoch's leader, and keeps its epoch when it is deleted. |
//! | `EMPTY-REPLICA` | A new replica neither votes nor stores messages before it has caught up. |
//! | `DELETION` | A voter keeps its replica, and a store has no rows of a slot of which it has no replica. |
//! | `STORE-IDS` | Two stores share no incarnation of a node ID, and no worker ID. |
//! | `TOPOLOGY` | No node leaves and no setting changes without a request that was not rejected. |
//! | `PROGRESS` | After the faults, every slot reaches its target, and nothing of a former holder is left. |
//!
//! `configs.rs` checks the configurations. `quorums.rs` and `in_sync.rs` in the parent folder check the messages.

use super::{SlotConfig, hosts_of};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::triggers::slot_of_key;
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::history::{ChannelIx, NodeSet};
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::api::ClusterChange;
use wukong_core::ids::{Epoch, NodeId, SlotId};
use wukong_core::shard_msg::SendEvent;
use wukong_core::store::keys::{self, table};
use wukong_core::store::replica::{ReplicaRow, ReplicaState};
use wukong_core::store::rows::{HardState, RowFormat};
use wukong_core::store::topology::{NodeState, RetireReason};
use wukong_core::store::{Family, Record, Write, WriteBatch};

/// A violated invariant, and a description of what a node has done.
type Problem = (&'static str, String);

/// Returns the reason for which `change` lets `node` leave the cluster, or `None` if it does not.
fn requested_retirement(change: &ClusterChange, node: NodeId) -> Option<RetireReason> {
    match change {
        ClusterChange::Remove { nodes } if nodes.contains(&node) => Some(RetireReason::Removed),
        ClusterChange::Replace { node: named, .. } if *named == node => Some(RetireReason::Replaced),
        ClusterChange::Repair { node: named, .. } if *named == node => Some(RetireReason::Repaired),
        _ => None,
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the epoch of `slot` on the disk of node `n`, and the number of the batch that wrote it.
    fn stored_epoch(&self, n: usize, slot: SlotId) -> Option<(Epoch, u64)> {
        let row = self.nodes[n].storage.disk.row(Family::Raft, &keys::singleton(slot, table::HARD_STATE))?;
        Some((HardState::decode(&row.value).ok()?.epoch, row.batch_no))
    }

    /// Returns whether node `n` has deleted its replica of `slot` in an epoch that node `observer` has not reached.
    pub(in crate::world) fn is_deletion_unknown_to(&self, n: usize, slot: SlotId, observer: usize) -> bool {
        let row = self.nodes[n].storage.disk.row(Family::Raft, &keys::singleton(slot, table::REPLICA));
        let deleted_in = row.and_then(|row| ReplicaRow::decode(&row.value).ok()).map(|row| row.last_epoch);
        deleted_in.zip(self.stored_epoch(observer, slot)).is_some_and(|(deleted_in, (epoch, _))| epoch < deleted_in)
    }

    /// Checks a message that node `n` has written in batch `batch_no`. If the message is from an earlier epoch than the
    /// slot had before that batch, only the slot's current leader may have sent it.
    pub(in crate::world) fn check_fence(
        &mut self,
        n: usize,
        channel: ChannelIx,
        slot: SlotId,
        record: &Record,
        batch_no: u64,
    ) {
        // Under the production runtime, a leader's disk may lack the rows that it has sent.
        let Some((epoch, written_in)) = self.stored_epoch(n, slot).filter(|_| self.runtime.is_none()) else { return };
        if record.epoch >= epoch || written_in >= batch_no {
            return;
        }
        let is_leader = |other: &usize| {
            self.nodes[*other].serves(slot)
                && !self.nodes[*other].storage.has_failed()
                && self.stored_epoch(*other, slot).is_some_and(|(other_epoch, _)| other_epoch == epoch)
        };
        let Some(leader) = (0..self.nodes.len()).find(is_leader).filter(|leader| *leader != n) else { return };
        self.coverage.hit("copies from earlier epochs checked");
        let copy = self.log_row(leader, channel, record.seq).map(|row| Record::decode(record.seq, &row.value));
        if !copy.is_some_and(|copy| copy.is_ok_and(|copy| copy.message_id == record.message_id)) {
            let name = self.history.show_channel(channel);
            let seq = record.seq;
            let message = format!("n{n} in {epoch:?} stored seq {seq} of {name}, which its leader n{leader} lacks");
            self.report_violation("FENCE", message);
        }
    }

    /// Checks each row of `batch` against the state of its slot's replica on node `n`, and starts the faults that wait
    /// for such rows. Must be called before the batch is written.
    pub(in crate::world) fn check_replica_writes(&mut self, n: usize, batch: &WriteBatch) {
        if self.scenario.changes.is_empty() {
            return;
        }
        let mut replicas: BTreeMap<SlotId, ReplicaRow> = BTreeMap::new();
        for write in batch {
            let Write::Put { family, key, value } = write else { continue };
            let slot = slot_of_key(key);
            if slot == keys::NODE_SLOT {
                continue;
            }
            let replica = replicas.entry(slot).or_insert_with(|| self.stored_replica(n, slot).row);
            let result = match (family, key[2], replica.state) {
                (Family::Raft, table::REPLICA, _) => match ReplicaRow::decode(&Bytes::copy_from_slice(value)) {
                    Ok(next) => self.check_replica_row(n, slot, std::mem::replace(replica, next), next),
                    Err(_) => Err(("DELETION", "writes an invalid replica row".to_owned())),
                },
                (.., ReplicaState::Absent) => Err(("DELETION", format!("writes the row {key:?} without a replica"))),
                (Family::Raft, table::HARD_STATE, _) => self.check_hard_state(*replica, value),
                (Family::Log | Family::EpochMarkers, _, ReplicaState::New) => {
                    Err(("EMPTY-REPLICA", "writes the log of a channel before it has caught up".to_owned()))
                }
                (Family::Log, ..) if self.slot_config(slot).learners.contains(n) => {
                    self.on_move_phase(ProtocolPhase::LearnerCopy, n, slot);
                    Ok(())
                }
                (Family::Meta, table::TARGET, _) => {
                    self.on_move_phase(ProtocolPhase::MoveTarget, n, slot);
                    Ok(())
                }
                _ => Ok(()),
            };
            if let Err((invariant, problem)) = result {
                self.report_violation(invariant, format!("in slot {slot}, n{n} {problem}"));
            }
        }
    }

    /// Starts the faults that wait for `phase`, unless `slot` is the cluster slot. That slot changes first at each
    /// join, and would take the faults that are meant for a move of messages.
    fn on_move_phase(&mut self, phase: ProtocolPhase, n: usize, slot: SlotId) {
        if slot != self.membership.newest.cluster_slot() {
            self.start_move_faults(phase, n, slot, None);
        }
    }

    /// Checks the encoded hard state `value` of a replica whose state is `replica`.
    fn check_hard_state(&mut self, replica: ReplicaRow, value: &[u8]) -> Result<(), Problem> {
        self.coverage.hit("votes checked");
        let state = HardState::decode(&Bytes::copy_from_slice(value)).unwrap_or_default();
        if state.epoch < replica.last_epoch {
            Err(("FENCE", format!("enters {:?} after {:?}", state.epoch, replica.last_epoch)))
        } else if replica.state == ReplicaState::New && state.voted_for.node != NodeId(0) {
            Err(("EMPTY-REPLICA", format!("votes for {:?} before it has caught up", state.voted_for)))
        } else {
            Ok(())
        }
    }

    /// Checks the change of the replica of `slot` on node `n` from `previous` to `next`.
    fn check_replica_row(
        &mut self,
        n: usize,
        slot: SlotId,
        previous: ReplicaRow,
        next: ReplicaRow,
    ) -> Result<(), Problem> {
        let epoch = self.stored_epoch(n, slot).map_or(previous.last_epoch, |(epoch, _)| epoch.max(previous.last_epoch));
        match (previous.state, next.state) {
            (_, ReplicaState::Absent | ReplicaState::New) if next.last_epoch < epoch => {
                return Err(("FENCE", format!("forgets {epoch:?}: {next:?}")));
            }
            (ReplicaState::Absent, ReplicaState::Absent) => {}
            (ReplicaState::Absent, ReplicaState::New) => {
                self.coverage.hit(if epoch > Epoch(0) { "replica created again" } else { "replica created" });
                self.on_move_phase(ProtocolPhase::ReplicaCreated, n, slot);
            }
            // A replica that has caught up has the configuration that added it, or a later one.
            (ReplicaState::New, ReplicaState::Active) if self.last_config(n, slot).version > 0 => {
                self.on_move_phase(ProtocolPhase::ReplicaActivated, n, slot);
            }
            (_, ReplicaState::Absent) => return self.check_deletion(n, slot),
            _ => {
                return Err(("EMPTY-REPLICA", format!("changes from {previous:?} to {next:?} without the slot's log")));
            }
        }
        Ok(())
    }

    /// Returns the active configuration of `slot` on the disk of node `n`.
    fn last_config(&self, n: usize, slot: SlotId) -> SlotConfig {
        self.stored_replica(n, slot).configs.last().map(|(_, row)| SlotConfig::from_row(row)).unwrap_or_default()
    }

    /// Checks that node `n`, which is about to delete its replica of `slot`, is no voter. Schedules the check of the
    /// messages on the remaining disks.
    fn check_deletion(&mut self, n: usize, slot: SlotId) -> Result<(), Problem> {
        self.coverage.hit("replica deletions checked");
        self.nodes[n].log_locations.clear();
        self.schedule_quorum_checks(slot);
        self.on_move_phase(ProtocolPhase::ReplicaDeleted, n, slot);
        // A configuration that a quorum has stored may be committed although no disk has applied it yet.
        let configs = &self.membership.slots[usize::from(slot.0)];
        let is_removed_by = |config: &SlotConfig| {
            let copies: NodeSet =
                configs.pending.iter().filter(|(_, other)| *other == config).map(|(n, _)| *n).collect();
            !config.all_voters().contains(n) && config.is_quorum(copies)
        };
        if configs.committed.all_voters().contains(n) && !configs.pending.values().any(is_removed_by) {
            return Err(("DELETION", format!("deletes its replica, but is a voter of {:?}", configs.committed)));
        }
        Ok(())
    }

    /// Checks that no other store with the node ID of the empty store `n` has reached the incarnation `first`.
    pub(super) fn check_incarnation_is_new(&mut self, n: usize, first: u64) {
        self.coverage.hit("admissions checked");
        let has_same_id = |other: &usize| *other != n && self.node_replica(*other).node == self.node_replica(n).node;
        if let Some(old) = (0..self.nodes.len()).filter(has_same_id).find(|old| self.incarnation(*old) >= first) {
            let message = format!("n{n} starts at incarnation {first}, but n{old} has used it with the same node ID");
            self.report_violation("STORE-IDS", message);
        }
    }

    /// Checks that only one store uses the worker ID in the message ID of a forwarded SEND.
    pub(in crate::world) fn check_worker_id(&mut self, send: &SendEvent) {
        if self.scenario.changes.is_empty() || send.message_id == 0 {
            return;
        }
        // The worker ID is in the 10 bits above the shard ID and the counter.
        let n = self.host_at(send.conn.shard);
        let worker = (send.message_id >> 12) & 1_023;
        self.coverage.hit("worker IDs checked");
        let first = *self.membership.worker_ids.entry(worker).or_insert(n);
        if first != n {
            self.report_violation("STORE-IDS", format!("n{first} and n{n} both use the worker ID {worker}"));
        }
    }

    /// Checks that the newest topology has only changes that were requested and not rejected.
    pub(super) fn check_changes_were_requested(&mut self) {
        self.coverage.hit("topologies checked");
        if let Some(change) = self.find_unrequested_change() {
            let version = self.membership.newest.version;
            self.report_violation("TOPOLOGY", format!("version {version} has a change without a request: {change}"));
        }
    }

    fn find_unrequested_change(&self) -> Option<String> {
        let topology = &self.membership.newest;
        let effective = &self.membership.requests.effective;
        let factor = topology.replication_factor;
        let set_factor = ClusterChange::SetReplicationFactor { factor, is_confirmed: true };
        if factor != self.scenario.node.replicas && !effective.values().any(|change| *change == set_factor) {
            return Some(format!("the replication factor is {factor}"));
        }
        if topology.is_paused && !effective.values().any(|change| *change == ClusterChange::SetPaused(true)) {
            return Some("the planner is paused".to_owned());
        }
        let departing = topology.nodes.iter().filter_map(|record| match record.state {
            NodeState::Leaving => Some((record.replica.node, RetireReason::Removed)),
            NodeState::Repairing => Some((record.replica.node, RetireReason::Repaired)),
            _ => None,
        });
        let mut all = departing.chain(topology.retired.iter().map(|retired| (retired.replica.node, retired.reason)));
        all.find(|(node, reason)| {
            !effective.values().any(|change| requested_retirement(change, *node) == Some(*reason))
        })
        .map(|(node, reason)| format!("node {node} is {reason:?}"))
    }

    /// Describes the first unfinished part of the membership changes, or returns `None` if there is none.
    pub(in crate::world) fn pending_membership_work(&self) -> Option<String> {
        if self.scenario.changes.is_empty() {
            return None;
        }
        let membership = &self.membership;
        let work = self.pending_work();
        if !membership.requests.is_empty() || !work.is_empty() || membership.newest.is_paused {
            let requests = &membership.requests.active;
            let topology = &membership.newest;
            return Some(format!("{requests:?} and {work:?} are pending in {topology:?}"));
        }
        let is_stale = |n: &usize| self.cached_topology(*n).version < membership.newest.version;
        let stale = membership.members.iter().find(is_stale).map(|n| format!("n{n} lacks the newest topology"));
        let pending = stale.or_else(|| self.corrupt_member().map(|n| format!("n{n} is still corrupt")));
        pending.or_else(|| (0..membership.slots.len() as u16).find_map(|slot| self.find_misplacement(SlotId(slot))))
    }

    /// Describes how the members of `slot` or the rows on the disks differ from its target, if they do.
    fn find_misplacement(&self, slot: SlotId) -> Option<String> {
        let topology = &self.membership.newest;
        let config = self.slot_config(slot);
        let target = &topology.placement(slot)?.target;
        let voters = hosts_of(&target.voters);
        let learners = hosts_of(&target.learners);
        if config != (SlotConfig { version: config.version, voters, voters_out: NodeSet::default(), learners }) {
            return Some(format!(
                "slot {slot} has {config:?} instead of the voters {voters:?} and learners {learners:?}"
            ));
        }
        let members = self.membership.members;
        let factor = usize::from(topology.replication_factor);
        let is_complete = if slot == topology.cluster_slot() {
            config.members() == members
        } else {
            // The lower limit is the largest odd number of voters that the nodes allow.
            (factor.min((members.len() - 1) | 1)..=factor).contains(&voters.len()) && voters.except(members).is_empty()
        };
        if !is_complete {
            return Some(format!(
                "slot {slot} has {config:?}, but the nodes are {members:?} and the factor is {factor}"
            ));
        }
        let (from, to) = keys::slot_range(slot);
        let kept = keys::singleton(slot, table::REPLICA);
        members.except(config.members()).iter().find_map(|n| {
            let disk = &self.nodes[n].storage.disk;
            let (family, key) = Family::ALL.into_iter().find_map(|family| {
                let mut keys = disk.rows(family, &from, &to).map(|(key, _)| key);
                Some((family, keys.find(|key| family != Family::Raft || **key != kept)?.clone()))
            })?;
            Some(format!("n{n} is no member of slot {slot}, but has the row {key:?} in {family:?}"))
        })
    }
}
