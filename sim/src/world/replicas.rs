//! What several nodes hold of the same thing: what one of them calls committed stays, and in the end they are equal.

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

/// After the last word all replicas are equal within this: clients hear that something failed and send it again, channels settle, and
/// settled ones are compared three times.
pub(super) const CONVERGENCE_TIMEOUT: u64 = 60 * SEC + 3 * ANTI_ENTROPY_INTERVAL.as_secs() * SEC;
/// A slot's rows are compared whenever so many more entries are applied.
const SLOT_HASH_INTERVAL: u64 = 16;

/// A channel that is deleted and made anew begins another log, with seqs from 1.
pub type ChannelGeneration = (ChannelIx, u64);

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct ReplicaTracker {
    /// By node: channels whose log has grown there, and is not known to be committed to its end; each behind its shard, and with what
    /// was last seen of it.
    watched: Vec<BTreeMap<(u8, ChannelIx), Option<ChannelStatus>>>,
    /// The same: up to where it has called each generation committed.
    reported_commits: Vec<BTreeMap<ChannelGeneration, u64>>,
    /// What was committed, in order.
    committed: BTreeMap<ChannelGeneration, Vec<Record>>,
    /// Where each committed message is, by its id.
    generation_by_id: BTreeMap<i64, ChannelGeneration>,
    /// Channels are deleted in this run.
    has_deletes: bool,
    /// Generations that somebody proposed to end: perhaps nothing is left of them. Each with the time of that.
    ended_at: BTreeMap<ChannelGeneration, u64>,
    /// By node: which generation a log of this number is.
    log_generations: Vec<BTreeMap<(SlotId, ChannelNo), ChannelGeneration>>,
    /// What a slot's rows are once so much is applied.
    slot_hashes: BTreeMap<(u16, u64), u32>,
    /// By slot and node: when a snapshot was last put in place. Until then the node takes no part in the slot's channels.
    pub(super) restored_at: BTreeMap<(SlotId, usize), u64>,
}

impl ReplicaTracker {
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

    /// A message of a generation that may be gone, if it was committed.
    pub(super) fn ended_record(&self, id: i64) -> Option<&Record> {
        let channel_gen =
            self.generation_by_id.get(&id).filter(|channel_gen| self.ended_at.contains_key(channel_gen))?;
        self.committed[channel_gen].iter().find(|r| r.message_id == id)
    }

    /// The generations that may be over.
    #[must_use]
    pub fn ended_generations(&self) -> Vec<EndedGeneration> {
        let log = |channel_gen| self.committed.get(channel_gen).cloned().unwrap_or_default();
        self.ended_at
            .iter()
            .map(|(channel_gen, at)| EndedGeneration { channel: channel_gen.0, at: *at, log: log(channel_gen) })
            .collect()
    }

    /// A head row names the log of a generation.
    pub(super) fn record_log_generation(&mut self, n: usize, log: (SlotId, ChannelNo), channel_gen: ChannelGeneration) {
        self.log_generations[n].insert(log, channel_gen);
    }

    /// The next message of a generation is committed.
    fn record_commit(&mut self, channel_gen: ChannelGeneration, record: Record) {
        self.generation_by_id.insert(record.message_id, channel_gen);
        self.committed.entry(channel_gen).or_default().push(record);
    }

    /// Whether the replica at this shard is looked at after each turn.
    pub(super) fn is_watched(&self, n: usize, shard: u8, channel: ChannelIx) -> bool {
        self.watched[n].contains_key(&(shard, channel))
    }

    /// A row of a log was written.
    pub(super) fn watch(&mut self, n: usize, shard: u8, channel: ChannelIx) {
        self.watched[n].insert((shard, channel), None);
    }
}

impl<M: SimStateMachine> World<M> {
    fn should_check_replicas(&self) -> bool {
        (self.nodes.len() > 1 || self.replicas.has_deletes) && self.options.oracles
    }

    /// After a turn of a shard: what its replicas call committed is on enough disks for good, and the same everywhere (INV-2).
    pub(super) fn check_replicas(&mut self, n: usize, shard: u8) {
        // What a node whose disk failed has in memory reaches nobody.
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
                let message = format!("n{n} {name}: handed on {}, committed {}", status.distributed, status.committed);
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
            return self.report_violation("INV-1", format!("n{n} {name}: commits {seq} without having it"));
        };
        let id = record.message_id;
        let committed = self.replicas.committed.entry(channel_gen).or_default();
        match committed.get(seq as usize - 1).map(|r| r.message_id) {
            Some(committed_id) if committed_id != id => {
                self.report_violation(
                    "INV-2",
                    format!("n{n} {name}: seq {seq} is {id} here, committed as {committed_id}"),
                );
            }
            Some(_) => {}
            None => {
                self.replicas.record_commit(channel_gen, record);
                let mut violations = ViolationFlags::default();
                self.check_row(channel, seq, id, &mut violations);
                // Of a generation that is over it was on enough disks when that was asked.
                if violations != ViolationFlags::default() && !self.replicas.ended_at.contains_key(&channel_gen) {
                    self.report_violation("INV-2", format!("n{n} {name}: commits {seq}: {}", violations.names()));
                }
            }
        }
    }

    /// A batch is about to be written: it cuts nothing that was committed (INV-3).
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
            // A SEND that was repeated to the next leader has the same id in a row that is cut and in one that is committed.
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
                self.report_violation("INV-3", format!("n{n} {name}: cuts {id}, which is committed"));
            }
        }
    }

    /// A log is over. What its leader committed in this very turn was not seen there, and may have been promised.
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

    /// Disks that have this row for good.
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

    /// The log of this key's number is on its way out.
    pub(super) fn is_obsolete_log(&self, n: usize, log_key: &[u8]) -> bool {
        let slot = SlotId(u16::from_be_bytes([log_key[0], log_key[1]]));
        let channel_no = keys::parse_log_channel_no(log_key).unwrap_or_default();
        self.nodes[n].storage.disk.row(Family::Raft, &keys::obsolete_log(slot, channel_no)).is_some()
    }

    /// An entry of a slot's log is written that ends a generation.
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

    /// A batch is written: where as much of a slot's log is applied its rows are the same on every node.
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
        // Of several in one batch the last one counts.
        let last: BTreeMap<SlotId, u64> = batch.iter().filter_map(applied_index).collect();
        if last.contains_key(&SlotId(self.scenario.node.slots)) {
            self.check_cluster_state(n);
        }
        for (slot, index) in last.into_iter().filter(|(_, index)| index.is_multiple_of(SLOT_HASH_INTERVAL)) {
            let hash = self.slot_hash(n, slot);
            if *self.replicas.slot_hashes.entry((slot.0, index)).or_insert(hash) != hash {
                let message = format!("n{n} slot {}: applied {index}, and has other rows than others had", slot.0);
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

    /// The first row of a slot that node `n` has otherwise than node `one`.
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
            format!("{:?} at n{n}, which applied {}", rows.get(key), applied_index(n))
        };
        Some(format!("row {key:?} of slot {} is {} and {}", slot.0, show(base, &base_rows), show(n, &other_rows)))
    }

    /// Rows of a deleted log that a disk still holds.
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
        Some(format!("n{n} has rows of log {orphan:?}, which is nobody's"))
    }

    /// Whether the node's own record says that its log is deleted. If that came in a snapshot, the log stays until anti-entropy finds it.
    fn holds_stale_log(&self, n: usize, channel: ChannelIx) -> bool {
        let (disk, slots) = (&self.nodes[n].storage.disk, self.scenario.node.slots);
        let key = &self.history.channels[channel as usize].key;
        let row = disk.row(Family::Meta, &keys::assignment(slot_of(&key.id, slots), key));
        let assignment = row.and_then(|row| Assignment::decode(&row.value).ok());
        channel_head_by_key(disk, slots, key)
            .zip(assignment)
            .is_some_and(|(head, assignment)| head.generation <= assignment.last_stale_generation())
    }

    /// Whether node `n` installed a snapshot and still holds a deleted log, in a cluster without anti-entropy. A node
    /// that applies the deletion from the slot's log must remove the channel's log by itself.
    pub(super) fn keeps_deleted_log(&self, n: usize, channel: ChannelIx) -> bool {
        !self.scenario.node.anti_entropy && self.restored_after(n, channel, 0) && self.holds_stale_log(n, channel)
    }

    /// The channels of which every replica must get all entries. Without anti-entropy, nothing but a new message wakes one that
    /// settled while somebody was away.
    pub(super) fn repaired_channels(&self) -> BTreeSet<ChannelIx> {
        if self.scenario.node.anti_entropy || self.nodes.len() == 1 {
            return (0..self.history.channels.len() as ChannelIx).collect();
        }
        let events = self.history.events.iter().rev().take_while(|(_, event)| *event != HistoryEvent::RecoveryStarted);
        let stored = events.filter_map(|(at, event)| match *event {
            HistoryEvent::Stored { channel, .. } => Some((*at, channel)),
            _ => None,
        });
        let all_restored = |at, channel| !(0..self.nodes.len()).any(|n| self.restored_after(n, channel, at));
        stored.filter(|(at, channel)| all_restored(*at, *channel)).map(|(_, channel)| channel).collect()
    }

    fn restored_after(&self, n: usize, channel: ChannelIx, at: u64) -> bool {
        let slot = slot_of(&self.history.channels[channel as usize].key.id, self.scenario.node.slots);
        self.replicas.restored_at.get(&(slot, n)).is_some_and(|restored_at| *restored_at > at)
    }

    /// Another node has crashed since this message was stored, or this one was still busy with a snapshot when the faults were over. A leader
    /// calls who lacks it only as long as it remembers that.
    pub(super) fn may_miss_repair(&self, n: usize, target: ChannelIx, missing_seq: u64) -> bool {
        let is_missing_message = |event: &HistoryEvent| matches!(*event, HistoryEvent::Stored { channel, seq, .. } if channel == target && seq == missing_seq);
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

    /// Something that the nodes do not have in common yet.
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
            let ends: Vec<usize> = logs.iter().map(Vec::len).collect();
            let longest = logs.iter().max_by_key(|log| log.len())?;
            let equal_count = logs.iter().filter(|log| *log == longest).count();
            let enough = longest.is_empty() || equal_count >= self.nodes.len().min(CHANNEL_REPLICAS);
            (!enough).then(|| format!("the logs of {} end at {ends:?}", self.history.show_channel(channel)))
        })
    }
}
