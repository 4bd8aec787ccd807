//! Checks replication. A message that any replica reports as committed must never be lost or changed. At the end of a
//! run, the replicas must be equal, with the exceptions that `repaired_channels` and `keeps_deleted_log` describe.
//!
//! A channel can be deleted and created again, so commits are tracked per generation of a channel. The rows of a
//! deleted generation's log remain on disk for a while. The log is *obsolete* once the node has marked it for removal.
//! It is *stale* while the channel's head row (the stored summary of its log) still refers to it.
//!
//! A message is *distributed* once the leader has pushed it to its recipients.

use super::World;
use super::ground_truth::{CHANNEL_REPLICAS, channel_head_by_key, channel_log, channels_on_disk};
use super::process::ANTI_ENTROPY_INTERVAL;
use crate::state_machine::{ChannelStatus, SimStateMachine};
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::SEC;
use wukong_check::generations::EndedGeneration;
use wukong_check::history::{ChannelIx, Event as HistoryEvent, ViolationFlags};
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use wukong_core::store::rows::{AppliedIndex, Assignment, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch, keys};
use wukong_core::tables::Command;
use wukong_core::tables::assignment::AssignCommand;

/// Time within which all replicas must converge after the last message, in nanoseconds. It allows for client retries,
/// for channels to quiesce, and for three anti-entropy rounds.
pub(super) const CONVERGENCE_TIMEOUT: u64 = 60 * SEC + 3 * ANTI_ENTROPY_INTERVAL.as_secs() * SEC;
/// The rows of a slot are compared across nodes whenever the applied index is a multiple of this value.
const SLOT_HASH_INTERVAL: u64 = 16;

/// A channel and its generation. A channel that is deleted and created again starts a new log with seq 1.
pub type ChannelGeneration = (ChannelIx, u64);

/// Tracks what the replicas have committed and applied, so that they can be compared with each other and with the
/// disks.
#[derive(Clone, Debug, Default)]
pub struct ReplicaTracker {
    /// For each node, the replicas that are checked after each turn. A replica stays here until its whole log is
    /// committed and, if it is the leader, distributed. The key is the shard and the channel. The value is the last
    /// observed status.
    watched: Vec<BTreeMap<(u8, ChannelIx), Option<ChannelStatus>>>,
    /// For each node, the highest seq that it has reported as committed in each generation.
    reported_commits: Vec<BTreeMap<ChannelGeneration, u64>>,
    /// The committed records of each generation, in seq order.
    committed: BTreeMap<ChannelGeneration, Vec<Record>>,
    /// The generation of each committed message, by message ID.
    generation_by_id: BTreeMap<i64, ChannelGeneration>,
    /// `true` if the scenario deletes channels.
    has_deletes: bool,
    /// The generations whose deletion was proposed, each with the time at which a node first wrote the proposal to its
    /// slot log. The logs of these generations may be gone from the disks.
    ended_at: BTreeMap<ChannelGeneration, u64>,
    /// For each node, the generation that each local log belongs to.
    log_generations: Vec<BTreeMap<(SlotId, ChannelNo), ChannelGeneration>>,
    /// Hash of the rows of a slot, by slot and applied index.
    slot_hashes: BTreeMap<(u16, u64), u32>,
    /// Time of the last snapshot installation, by slot and node. While a node waits for a snapshot of a slot, it does
    /// not replicate the channels of that slot.
    pub(super) restored_at: BTreeMap<(SlotId, usize), u64>,
}

impl ReplicaTracker {
    /// Creates a tracker for `nodes` nodes. `has_deletes` is `true` if the scenario deletes channels.
    #[must_use]
    pub fn new(nodes: usize, has_deletes: bool) -> Self {
        Self {
            has_deletes,
            watched: vec![BTreeMap::new(); nodes],
            reported_commits: vec![BTreeMap::new(); nodes],
            log_generations: vec![BTreeMap::new(); nodes],
            ..Self::default()
        }
    }

    /// Returns the record of message `id` if it was committed in a generation whose deletion was proposed.
    pub(super) fn ended_record(&self, id: i64) -> Option<&Record> {
        let channel_gen =
            self.generation_by_id.get(&id).filter(|channel_gen| self.ended_at.contains_key(channel_gen))?;
        self.committed[channel_gen].iter().find(|r| r.message_id == id)
    }

    /// Returns the generations whose deletion was proposed, each with its committed log.
    #[must_use]
    pub fn ended_generations(&self) -> Vec<EndedGeneration> {
        let log = |channel_gen| self.committed.get(channel_gen).cloned().unwrap_or_default();
        self.ended_at
            .iter()
            .map(|(channel_gen, at)| EndedGeneration { channel: channel_gen.0, at: *at, log: log(channel_gen) })
            .collect()
    }

    /// Records that `log` on node `n` belongs to `channel_gen`, as stated by the channel's head row on that node.
    pub(super) fn record_log_generation(&mut self, n: usize, log: (SlotId, ChannelNo), channel_gen: ChannelGeneration) {
        self.log_generations[n].insert(log, channel_gen);
    }

    /// Appends `record` to the committed log of a generation.
    fn record_commit(&mut self, channel_gen: ChannelGeneration, record: Record) {
        self.generation_by_id.insert(record.message_id, channel_gen);
        self.committed.entry(channel_gen).or_default().push(record);
    }

    /// Returns `true` if the replica of `channel` on node `n` is checked after each turn of `shard`.
    pub(super) fn is_watched(&self, n: usize, shard: u8, channel: ChannelIx) -> bool {
        self.watched[n].contains_key(&(shard, channel))
    }

    /// Starts checking a replica after each turn of its shard. Called when a row is written to the replica's log.
    pub(super) fn watch(&mut self, n: usize, shard: u8, channel: ChannelIx) {
        self.watched[n].insert((shard, channel), None);
    }
}

impl<M: SimStateMachine> World<M> {
    fn should_check_replicas(&self) -> bool {
        (self.nodes.len() > 1 || self.replicas.has_deletes) && self.options.oracles
    }

    /// Runs after a turn of a shard. Checks that each message that the shard reports as committed is durable on a
    /// majority and is the same on all nodes (INV-2). Also checks that only committed messages are distributed
    /// (INV-14).
    pub(super) fn check_replicas(&mut self, n: usize, shard: u8) {
        // After a failed write, the node's memory can be ahead of its disk. The node never exposes that state, so do
        // not check it.
        if !self.should_check_replicas() || self.nodes[n].storage.has_failed() {
            return;
        }
        let Some(sim_shard) = self.nodes[n].process.shards.get(usize::from(shard)) else { return };
        let watched = self.replicas.watched[n].range_mut((shard, 0)..=(shard, ChannelIx::MAX));
        let changed = watched.filter_map(|((_, channel), last_status)| {
            let status = sim_shard.machine.channel_status(&self.history.channels[*channel as usize].key)?;
            (last_status.replace(status) != Some(status)).then_some((*channel, status))
        });
        for (channel, status) in changed.collect::<Vec<_>>() {
            if status.distributed > status.committed {
                let name = self.history.show_channel(channel);
                let message = format!(
                    "n{n} {name}: distributed up to {}, but committed only up to {}",
                    status.distributed, status.committed
                );
                self.report_violation("INV-14", message);
            }
            let channel_gen = (channel, status.generation);
            let last_committed = self.replicas.reported_commits[n].get(&channel_gen).copied().unwrap_or(0);
            for seq in last_committed + 1..=status.committed {
                self.check_commit(n, channel_gen, seq);
            }
            self.replicas.reported_commits[n].insert(channel_gen, status.committed.max(last_committed));
            let done = !status.is_leader || status.distributed == status.committed;
            if done && self.log_row(n, channel, status.committed + 1).is_none() {
                self.replicas.watched[n].remove(&(shard, channel));
            }
        }
    }

    fn check_commit(&mut self, n: usize, channel_gen: ChannelGeneration, seq: u64) {
        let channel = channel_gen.0;
        let name = self.history.show_channel(channel);
        let row = self.log_row(n, channel, seq).map(|row| Record::decode(seq, &row.value));
        let Some(Ok(record)) = row else {
            return self
                .report_violation("INV-1", format!("n{n} {name}: committed seq {seq}, which is not in its log"));
        };
        let id = record.message_id;
        let committed = self.replicas.committed.entry(channel_gen).or_default();
        match committed.get(seq as usize - 1).map(|r| r.message_id) {
            Some(committed_id) if committed_id != id => {
                self.report_violation(
                    "INV-2",
                    format!("n{n} {name}: seq {seq} is message {id} here, but was committed as {committed_id}"),
                );
            }
            // Another node has already reported the same message at this seq.
            Some(_) => {}
            None => {
                self.replicas.record_commit(channel_gen, record);
                let mut violations = ViolationFlags::default();
                self.check_message_durable(channel, seq, id, &mut violations);
                // The log of a deleted generation may already be gone from other disks.
                if violations != ViolationFlags::default() && !self.replicas.ended_at.contains_key(&channel_gen) {
                    self.report_violation(
                        "INV-2",
                        format!("n{n} {name}: committed seq {seq}, but the disks disagree: {}", violations.names()),
                    );
                }
            }
        }
    }

    /// Checks that `batch` truncates no committed message (INV-3). Must be called before the batch is written.
    pub(super) fn check_truncations(&mut self, n: usize, batch: &WriteBatch) {
        if !self.should_check_replicas() {
            return;
        }
        for write in batch {
            if let Write::Put { family: Family::Raft, key, .. } = write
                && key.get(2) == Some(&keys::table::OBSOLETE_LOG)
            {
                self.record_final_commits(n, key);
            }
            let Write::DeleteRange { family: Family::Log, from, to } = write else { continue };
            let rows = self.nodes[n].storage.disk.rows(Family::Log, from, to);
            let records: Vec<Record> =
                rows.filter_map(|(key, row)| Record::decode(keys::parse_log_seq(key)?, &row.value).ok()).collect();
            if records.is_empty() {
                continue;
            }
            if self.is_obsolete_log(n, from) {
                self.coverage.hit("obsolete log rows removed");
                continue;
            }
            self.coverage.hit("log truncated");
            // Compare whole records, not only message IDs. If a SEND is retried at the next leader, the old leader's
            // uncommitted row and the committed row have the same message ID. Truncating the uncommitted row is
            // correct.
            let find_committed = |r: &Record| {
                let channel_gen = self.replicas.generation_by_id.get(&r.message_id)?;
                (self.replicas.committed[channel_gen].get(r.seq as usize - 1) == Some(r))
                    .then_some((*channel_gen, r.message_id))
            };
            let lost = records
                .iter()
                .filter_map(find_committed)
                .find(|(channel_gen, _)| !self.replicas.ended_at.contains_key(channel_gen));
            if let Some(((channel, _), id)) = lost {
                let name = self.history.show_channel(channel);
                self.report_violation("INV-3", format!("n{n} {name}: truncated committed message {id}"));
            }
        }
    }

    /// Records the last commits of a log that is being marked as obsolete. The leader may have committed and
    /// acknowledged messages in the current turn, which `check_replicas` has not seen yet. This function therefore
    /// treats every record that is durable on a majority as committed.
    fn record_final_commits(&mut self, n: usize, obsolete_key: &[u8]) {
        let slot = SlotId(u16::from_be_bytes([obsolete_key[0], obsolete_key[1]]));
        let Some(channel_no) = keys::parse_obsolete_log(&Bytes::copy_from_slice(obsolete_key)) else { return };
        let Some(channel_gen) = self.replicas.log_generations[n].get(&(slot, channel_no)).copied() else { return };
        let mut seq = self.replicas.committed.get(&channel_gen).map_or(0, Vec::len) as u64;
        loop {
            seq += 1;
            let row = self.nodes[n].storage.disk.row(Family::Log, &keys::log(slot, channel_no, seq));
            match row.map(|row| Record::decode(seq, &row.value)) {
                Some(Ok(record)) if self.durable_copies(channel_gen, &record) >= self.majority() => {
                    self.replicas.record_commit(channel_gen, record)
                }
                _ => return,
            }
        }
    }

    /// Returns the number of nodes that have synced `record`.
    fn durable_copies(&self, channel_gen: ChannelGeneration, record: &Record) -> usize {
        let has_copy = |n: &usize| {
            let disk = &self.nodes[*n].storage.disk;
            let log = self.replicas.log_generations[*n].iter().find(|(_, other)| **other == channel_gen);
            let row = log
                .and_then(|((slot, channel_no), _)| disk.row(Family::Log, &keys::log(*slot, *channel_no, record.seq)));
            row.is_some_and(|row| {
                let stored = Record::decode(record.seq, &row.value);
                row.batch_no <= disk.synced() && stored.is_ok_and(|stored| stored.message_id == record.message_id)
            })
        };
        (0..self.nodes.len()).filter(has_copy).count()
    }

    /// Returns `true` if `log_key` belongs to an obsolete log, which is being deleted.
    pub(super) fn is_obsolete_log(&self, n: usize, log_key: &[u8]) -> bool {
        let slot = SlotId(u16::from_be_bytes([log_key[0], log_key[1]]));
        let channel_no = keys::parse_log_channel_no(log_key).unwrap_or_default();
        self.nodes[n].storage.disk.row(Family::Raft, &keys::obsolete_log(slot, channel_no)).is_some()
    }

    /// Records the end of a channel generation if `value` deletes a channel. `value` is a slot log entry that is being
    /// written.
    pub(super) fn record_generation_end(&mut self, value: &[u8]) {
        let Ok((_, Command::Assign { channel, command })) = Command::from_entry(&Bytes::copy_from_slice(value)) else {
            return;
        };
        if let (AssignCommand::Delete { generation, .. }, Some(channel)) =
            (command, self.history.channel_by_id.get(&channel.id))
            && let Entry::Vacant(entry) = self.replicas.ended_at.entry((*channel, generation))
        {
            entry.insert(self.now);
            self.coverage.hit("channel generation ended");
        }
    }

    /// Checks, after `batch` is written, that all nodes have the same rows for a slot at the same applied index.
    pub(super) fn check_applied_rows(&mut self, n: usize, batch: &WriteBatch) {
        if !self.should_check_replicas() {
            return;
        }
        let applied_index = |write: Write| match write {
            Write::Put { family: Family::Meta, key, value } if key.get(2) == Some(&keys::table::APPLIED) => {
                let slot = SlotId(u16::from_be_bytes([key[0], key[1]]));
                Some((slot, AppliedIndex::decode(&Bytes::copy_from_slice(value)).ok()?.index))
            }
            _ => None,
        };
        // If a batch sets the applied index of a slot several times, the last value counts.
        let last: BTreeMap<SlotId, u64> = batch.iter().filter_map(applied_index).collect();
        // The slot after the last regular slot stores the cluster state.
        if last.contains_key(&SlotId(self.scenario.node.slots)) {
            self.check_cluster_state(n);
        }
        for (slot, index) in last.into_iter().filter(|(_, index)| index.is_multiple_of(SLOT_HASH_INTERVAL)) {
            let hash = self.slot_hash(n, slot);
            if *self.replicas.slot_hashes.entry((slot.0, index)).or_insert(hash) != hash {
                let message =
                    format!("n{n} slot {}: rows at applied index {index} differ from those of other nodes", slot.0);
                self.report_violation("STATE-MACHINE", message);
            }
        }
    }

    fn slot_hash(&self, n: usize, slot: SlotId) -> u32 {
        let (from, to) = keys::applied_rows_range(slot);
        let mut hash = crc32fast::Hasher::new();
        for (key, row) in self.nodes[n].storage.disk.rows(Family::Meta, &from, &to) {
            hash.update(key);
            hash.update(&row.value);
        }
        hash.finalize()
    }

    /// Describes the first row of `slot` that differs between node `base` and node `n`, if any.
    fn first_row_difference(&self, base: usize, n: usize, slot: SlotId) -> Option<String> {
        let (from, to) = keys::applied_rows_range(slot);
        let rows = |n: usize| self.nodes[n].storage.disk.rows(Family::Meta, &from, &to).map(|(k, row)| (k, &row.value));
        if rows(base).eq(rows(n)) {
            return None;
        }
        let (base_rows, other_rows): (BTreeMap<_, _>, BTreeMap<_, _>) = (rows(base).collect(), rows(n).collect());
        let key = base_rows
            .keys()
            .chain(other_rows.keys())
            .filter(|key| base_rows.get(*key) != other_rows.get(*key))
            .min()?;
        let applied_index = |n: usize| {
            let row = self.nodes[n].storage.disk.row(Family::Meta, &keys::singleton(slot, keys::table::APPLIED));
            row.and_then(|row| AppliedIndex::decode(&row.value).ok()).map_or(0, |a| a.index)
        };
        let show = |n: usize, rows: &BTreeMap<_, _>| {
            format!("{:?} at n{n} (applied index {})", rows.get(key), applied_index(n))
        };
        Some(format!("row {key:?} of slot {} is {} and {}", slot.0, show(base, &base_rows), show(n, &other_rows)))
    }

    /// Describes a deleted log whose rows are still on the disk of node `n`, if any.
    fn orphaned_log(&self, n: usize) -> Option<String> {
        if !self.replicas.has_deletes {
            return None;
        }
        let (disk, slots) = (&self.nodes[n].storage.disk, self.scenario.node.slots);
        let log_of_channel =
            |key: ChannelKey| Some((slot_of(&key.id, slots).0, channel_head_by_key(disk, slots, &key)?.channel_no));
        let live_logs: BTreeSet<(u16, ChannelNo)> =
            channels_on_disk(disk, slots).into_iter().filter_map(log_of_channel).collect();
        let log_of_row =
            |key: &Bytes| (u16::from_be_bytes([key[0], key[1]]), keys::parse_log_channel_no(key).unwrap_or_default());
        let find_orphan =
            |family| disk.all_rows(family).map(|(key, _)| log_of_row(key)).find(|log| !live_logs.contains(log));
        let orphan = find_orphan(Family::Log).or_else(|| find_orphan(Family::EpochMarkers))?;
        Some(format!("n{n} has rows of log {orphan:?}, which belongs to no channel"))
    }

    /// Returns `true` if node `n` holds a log of `channel` from a generation that is deleted according to the node's
    /// own `Assignment` row. If the node learned of the deletion from a snapshot, the log remains until anti-entropy
    /// finds it.
    fn holds_stale_log(&self, n: usize, channel: ChannelIx) -> bool {
        let (disk, slots) = (&self.nodes[n].storage.disk, self.scenario.node.slots);
        let key = &self.history.channels[channel as usize].key;
        let row = disk.row(Family::Meta, &keys::assignment(slot_of(&key.id, slots), key));
        let assignment = row.and_then(|row| Assignment::decode(&row.value).ok());
        channel_head_by_key(disk, slots, key)
            .zip(assignment)
            .is_some_and(|(head, assignment)| head.generation <= assignment.last_stale_generation())
    }

    /// Returns `true` if node `n` holds a deleted log of `channel` and is allowed to keep it. This is allowed only if
    /// anti-entropy is disabled and the node has installed a snapshot of the slot. A node that applies the deletion
    /// from the slot's log must always remove the channel's log.
    pub(super) fn keeps_deleted_log(&self, n: usize, channel: ChannelIx) -> bool {
        !self.scenario.node.anti_entropy && self.restored_after(n, channel, 0) && self.holds_stale_log(n, channel)
    }

    /// Returns the channels for which every replica must have all entries at the end of the run.
    ///
    /// With anti-entropy, or on a standalone node, these are all channels. Otherwise, a channel that quiesced while a
    /// node was unreachable is repaired only by a new message. Such a message must have been stored after the faults
    /// ended, and after the last snapshot installation for the channel's slot.
    pub(super) fn repaired_channels(&self) -> BTreeSet<ChannelIx> {
        if self.scenario.node.anti_entropy || self.nodes.len() == 1 {
            return (0..self.history.channels.len() as ChannelIx).collect();
        }
        let events = self.history.events.iter().rev().take_while(|(_, event)| *event != HistoryEvent::RecoveryStarted);
        let stored = events.filter_map(|(at, event)| match *event {
            HistoryEvent::Stored { channel, .. } => Some((*at, channel)),
            _ => None,
        });
        let no_later_snapshot = |at, channel| !(0..self.nodes.len()).any(|n| self.restored_after(n, channel, at));
        stored.filter(|(at, channel)| no_later_snapshot(*at, *channel)).map(|(_, channel)| channel).collect()
    }

    /// Returns `true` if node `n` installed a snapshot of the channel's slot after time `at`.
    fn restored_after(&self, n: usize, channel: ChannelIx, at: u64) -> bool {
        let slot = slot_of(&self.history.channels[channel as usize].key.id, self.scenario.node.slots);
        self.replicas.restored_at.get(&(slot, n)).is_some_and(|restored_at| *restored_at > at)
    }

    /// Returns `true` if node `n` is allowed to miss message `missing_seq` of channel `target`. There are two such
    /// cases:
    ///
    /// - Another node crashed after the message was stored. That node may have been the leader, and a leader repairs a
    ///   lagging follower only while it has the follower's progress in memory.
    /// - Node `n` installed a snapshot of the slot after the message was stored and after the faults ended.
    pub(super) fn may_miss_repair(&self, n: usize, target: ChannelIx, missing_seq: u64) -> bool {
        let is_missing_message = |event: &HistoryEvent| {
            matches!(
                *event,
                HistoryEvent::Stored { channel, seq, .. } if channel == target && seq == missing_seq
            )
        };
        let mut later_events =
            self.history.events.iter().skip_while(|(_, event)| !is_missing_message(event)).peekable();
        let recovery_start = self
            .history
            .events
            .iter()
            .rfind(|(_, event)| *event == HistoryEvent::RecoveryStarted)
            .map_or(0, |(at, _)| *at);
        later_events.peek().is_some_and(|(at, _)| self.restored_after(n, target, recovery_start.max(*at)))
            || later_events
                .any(|(_, event)| matches!(*event, HistoryEvent::Crash { node, .. } if usize::from(node) != n))
    }

    /// Describes the first difference between the nodes, or unfinished retention work. Returns `None` if the nodes have
    /// converged.
    pub(super) fn find_divergence(&self) -> Option<String> {
        if let Some(difference) = self.pending_retention_work() {
            return Some(difference);
        }
        if !self.should_check_replicas() {
            return None;
        }
        if let Some(difference) = (0..self.nodes.len()).find_map(|n| self.orphaned_log(n)) {
            return Some(difference);
        }
        let find_difference = |(slot, hosts): (u16, &Vec<usize>)| {
            hosts.iter().skip(1).find_map(|n| self.first_row_difference(hosts[0], *n, SlotId(slot)))
        };
        let row = (0..).zip(&self.placement).find_map(find_difference).or_else(|| self.find_missing_cluster_state());
        if row.is_some() {
            return row;
        }
        self.repaired_channels().into_iter().find_map(|channel| {
            let ids = |n: usize| {
                if !self.scenario.node.anti_entropy && self.holds_stale_log(n, channel) {
                    return Vec::new();
                }
                let log = channel_log(&self.nodes[n].storage.disk, &self.history, self.scenario.node.slots, channel);
                log.unwrap_or_default().into_iter().map(|r| r.message_id).collect::<Vec<_>>()
            };
            let logs: Vec<Vec<i64>> = (0..self.nodes.len()).map(ids).collect();
            let lengths: Vec<usize> = logs.iter().map(Vec::len).collect();
            let longest = logs.iter().max_by_key(|log| log.len())?;
            let equal_count = logs.iter().filter(|log| *log == longest).count();
            let enough = longest.is_empty() || equal_count >= self.nodes.len().min(CHANNEL_REPLICAS);
            (!enough).then(|| {
                format!(
                    "the logs of {} differ between nodes; their lengths are {lengths:?}",
                    self.history.show_channel(channel)
                )
            })
        })
    }
}
