//! Checks on the disks that a replica has the data if its slot leader reports it as *in sync* (`IN-SYNC`).
//!
//! The check wakes no channel, so it cannot repair what it should find. It verifies two things:
//!
//! - Every message that was acknowledged before the leader took over the slot or linked to the replica is on both
//!   disks, and is durable on the replica. This applies once the leader and the confirmed replicas are a quorum.
//! - If a channel is quiesced on the leader, the replica has the same records. If it is quiesced on both, they also
//!   have the same index rows and sender rows, and the replica would push nothing again.
//!
//! Deleted messages are exempt, because each replica prunes them on its own schedule. A replica must not have a row
//! that it has already pruned. A row may be redacted on only one of the two.

use super::World;
use super::ground_truth::channel_head;
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_check::clock::SEC;
use wukong_check::history::NodeSet;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::limits::UNCOUNTED_RUNS_MAX;
use wukong_core::store::retention::SeqSet;
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Record};

/// Minimum time between two checks, in nanoseconds.
const CHECK_INTERVAL: u64 = SEC / 4;

/// The state of the check for one slot, one node as its leader, and one other replica.
#[derive(Clone, Debug, Default)]
struct PairState {
    /// The last acknowledged seq of each channel, at a time before the leader's current pass can have started.
    acked_before: Arc<[u64]>,
    /// The channels that passed since the replica came into sync. The value is the leader's log end and whether the
    /// replica was quiesced, or `None` if the channel was not quiesced on the leader.
    checked: BTreeMap<ChannelKey, Option<(u64, bool)>>,
}

/// The state of the `IN-SYNC` check.
#[derive(Clone, Debug, Default)]
pub struct InSyncTracker {
    next_check_at: u64,
    /// The state by slot, leader node and replica node.
    pairs: BTreeMap<(SlotId, usize, usize), PairState>,
}

/// One replica of a channel on a disk.
struct StoredLog<'a> {
    disk: &'a Disk,
    slot: SlotId,
    head: ChannelHead,
    is_quiesced: bool,
}

impl<'a> StoredLog<'a> {
    fn open(disk: &'a Disk, slots: u16, key: &ChannelKey) -> Self {
        let slot = slot_of(&key.id, slots);
        let head = channel_head(disk, slots, key);
        let is_quiesced = head.is_some() && disk.row(Family::Raft, &keys::dirty(slot, key)).is_none();
        // No log has the channel number 0, so a missing log has no rows.
        Self { disk, slot, head: head.unwrap_or_default(), is_quiesced }
    }

    fn row(&self, seq: u64) -> Option<&'a Bytes> {
        self.disk.row(Family::Log, &keys::log(self.slot, self.head.channel_no, seq)).map(|row| &row.value)
    }

    /// Returns whether the row of `seq` is exactly the redacted form of the row in `other`.
    fn has_redacted(&self, other: &Self, seq: u64) -> bool {
        let Some(record) = other.row(seq).and_then(|row| Record::decode(seq, row).ok()) else { return false };
        let message_id = record.message_id;
        record.redacted_row(message_id).is_some_and(|row| self.row(seq) == Some(&row))
    }

    fn has_durable_row(&self, seq: u64) -> bool {
        self.disk.durable_row(Family::Log, &keys::log(self.slot, self.head.channel_no, seq)).is_some()
    }

    /// Returns the rows of an index table, without the node-local prefix of their keys.
    fn index_rows(&self, table: u8) -> Vec<(Bytes, Bytes)> {
        let (from, to) = keys::index_range(self.slot, table, self.head.channel_no);
        let rows = self.disk.rows(Family::Index, &from, &to);
        rows.map(|(key, row)| (key.slice(from.len()..), row.value.clone())).collect()
    }

    /// Returns a seq that has a row although this replica has pruned it.
    fn find_unpruned(&self) -> Option<u64> {
        let row = self.disk.row(Family::Raft, &keys::pruned(self.slot, self.head.generation))?;
        let pruned = SeqSet::decode(&row.value).ok()?;
        pruned.runs().iter().cloned().flatten().find(|seq| self.row(*seq).is_some())
    }
}

/// Compares a replica with the leader's log, which is quiesced.
fn compare_quiesced(leader: &StoredLog, replica: &StoredLog, deleted: &SeqSet) -> Result<(), String> {
    let last_seq = leader.head.end.index;
    let head = &replica.head;
    for seq in (1..=last_seq).filter(|seq| !deleted.contains(*seq)) {
        if replica.row(seq) != leader.row(seq)
            && !replica.has_redacted(leader, seq)
            && !leader.has_redacted(replica, seq)
        {
            return Err(format!("seq {seq} of {last_seq} is missing or differs"));
        }
        let row = replica.row(seq).filter(|_| replica.is_quiesced);
        let Some(record) = row.and_then(|row| Record::decode(seq, row).ok()) else { continue };
        if record.expire > 0 && head.expiring_to < seq {
            return Err(format!("the head row does not record that seq {seq} expires"));
        }
        let is_forgotten = head.silent.runs().len() >= UNCOUNTED_RUNS_MAX && seq < head.silent.first_inside(1);
        if record.is_silent != head.silent.contains(seq) && !is_forgotten {
            return Err(format!("the head row is wrong about whether seq {seq} is silent"));
        }
        if !record.audience().is_empty() && head.audience_to < seq {
            return Err(format!("the head row does not record that seq {seq} has an audience"));
        }
    }
    if let Some(seq) = replica.find_unpruned() {
        return Err(format!("seq {seq} was pruned, but has a row again"));
    }
    if !replica.is_quiesced || head.end.index != last_seq {
        return Ok(());
    }
    if head.distributed < leader.head.distributed {
        return Err(format!("only {} of {last_seq} messages count as distributed", head.distributed));
    }
    let differs = |table: &u8| deleted.last() == 0 && leader.index_rows(*table) != replica.index_rows(*table);
    let table = [table::DEDUP, table::SENDER, table::AUDIENCE].into_iter().find(differs);
    table.map_or(Ok(()), |table| Err(format!("the rows of index table {table} differ")))
}

impl<M: SimStateMachine> World<M> {
    /// Checks all replicas that are reported as in sync, unless the last check was recent. Runs after a turn.
    pub(super) fn check_in_sync(&mut self) {
        if self.nodes.len() == 1 || !self.options.oracles || self.now < self.in_sync.next_check_at {
            return;
        }
        self.in_sync.next_check_at = self.now + CHECK_INTERVAL;
        let acked: Arc<[u64]> = self.acked_seqs.as_slice().into();
        for slot in (0..self.scenario.node.slots).map(SlotId) {
            let hosts = self.slot_config(slot).members();
            for (n, other) in hosts.iter().flat_map(|n| hosts.iter().map(move |other| (n, other))) {
                if self.nodes[n].serves(slot) && self.is_deletion_unknown_to(other, slot, n) {
                    self.coverage.hit("leader missed the deletion of a replica");
                }
                let mut pair = self.in_sync.pairs.remove(&(slot, n, other)).unwrap_or_default();
                match self.is_reported_in_sync(slot, n, other) {
                    None => pair = PairState { acked_before: Arc::clone(&acked), ..PairState::default() },
                    Some(false) => pair.checked.clear(),
                    Some(true) => self.check_pair(slot, n, other, &mut pair),
                }
                self.in_sync.pairs.insert((slot, n, other), pair);
            }
        }
    }

    /// Returns whether node `n` has confirmed that `other` is in sync. Returns `None` unless `n` leads `slot` and is
    /// linked to the running process of `other`.
    fn is_reported_in_sync(&self, slot: SlotId, n: usize, other: usize) -> Option<bool> {
        let shard = self.nodes[n].process.shards.get(usize::from(self.nodes[n].shard_map.shard_of(slot).0))?;
        let is_linked = self.is_up(other) && shard.linked_peers.contains(&(other, self.incarnation(other)));
        // A paused leader does not know that its successor has moved the replica away and back.
        let is_informed = !self.is_deletion_unknown_to(other, slot, n);
        (is_linked && is_informed && self.nodes[n].serves(slot)).then(|| self.confirmed_hosts(slot, n).contains(other))
    }

    /// Returns the nodes that node `n`, the leader of `slot`, has confirmed to be in sync.
    fn confirmed_hosts(&self, slot: SlotId, n: usize) -> NodeSet {
        let shard = &self.nodes[n].process.shards[usize::from(self.nodes[n].shard_map.shard_of(slot).0)];
        let confirmed = shard.machine.confirmed_in_sync(slot);
        let linked = shard.linked_peers.iter().map(|(host, _)| *host);
        linked.filter(|host| confirmed.contains(&self.node_replica(*host).node)).collect()
    }

    fn check_pair(&mut self, slot: SlotId, n: usize, other: usize, pair: &mut PairState) {
        let slots = self.scenario.node.slots;
        let mut checks = 0;
        let mut violation = None;
        // A learner, or one of five voters, may match a leader that still lacks a message.
        let has_quorum = self.has_slot_quorum(slot, self.confirmed_hosts(slot, n).with(n));
        let [leader_disk, replica_disk] = [n, other].map(|node| &self.nodes[node].storage.disk);
        let from = keys::singleton(slot, table::HEAD);
        let to = keys::table_end(slot, table::HEAD);
        let heads = [leader_disk, replica_disk].into_iter().flat_map(|disk| disk.rows(Family::Raft, &from, &to));
        for key in heads.filter_map(|(key, _)| keys::parse_channel(key)) {
            let [leader, replica] = [leader_disk, replica_disk].map(|disk| StoredLog::open(disk, slots, &key));
            let state = leader.is_quiesced.then_some((leader.head.end.index, replica.is_quiesced));
            if pair.checked.insert(key.clone(), state) == Some(state) {
                continue;
            }
            checks += 1;
            let channel = self.history.channel_by_id.get(&key.id);
            let deleted = self.deleted_seqs(&key);
            let channel = channel.filter(|c| self.history.channels[**c as usize].key == key);
            let acked = channel.and_then(|c| pair.acked_before.get(*c as usize)).copied().unwrap_or(0);
            let has_acked = replica.has_durable_row(acked) && replica.row(acked) == leader.row(acked);
            let result = if has_quorum && acked > 0 && !has_acked && !deleted.contains(acked) {
                Err(format!("the acknowledged seq {acked} is missing on one of them"))
            } else if leader.is_quiesced {
                compare_quiesced(&leader, &replica, &deleted)
            } else {
                Ok(())
            };
            violation = violation.or(result.err().map(|problem| format!("{}: {problem}", key.id)));
        }
        *self.coverage.hits.entry("in-sync channels checked").or_default() += checks;
        if let Some(problem) = violation {
            self.report_violation("IN-SYNC", format!("n{n} reports n{other} as in sync in slot {slot}; {problem}"));
        }
    }
}
