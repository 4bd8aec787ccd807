//! Checks replication. A message that any replica reports as committed must never be lost or changed. At the end of a
//! run, the replicas must be equal.
//!
//! A message is *distributed* once the leader has pushed it to its recipients.

use super::World;
use super::ground_truth::channel_log;
use super::process::ANTI_ENTROPY_INTERVAL;
use super::quorums::CommittedMessage;
use crate::state_machine::{ChannelStatus, SimStateMachine};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::clock::SEC;
use wukong_check::history::{ChannelIx, ViolationFlags};
use wukong_core::ids::{Epoch, SlotId};
use wukong_core::store::rows::{AppliedIndex, EpochMarkerRow, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch, keys};

/// Time within which all replicas must converge after the last message, in nanoseconds. It allows for client retries,
/// for channels to quiesce, and for three periodic passes of bulk sync.
pub(super) const CONVERGENCE_TIMEOUT: u64 = 60 * SEC + 3 * ANTI_ENTROPY_INTERVAL.as_secs() * SEC;
/// The rows of a slot are compared across nodes whenever the applied index is a multiple of this value.
const SLOT_HASH_INTERVAL: u64 = 16;

/// Tracks what the replicas have committed and applied, so that they can be compared with each other and with the
/// disks.
#[derive(Clone, Debug, Default)]
pub struct ReplicaTracker {
    /// For each node, the replicas that are checked after each turn. A replica stays here until its whole log is
    /// committed and, if it is the leader, distributed. The key is the shard and the channel. The value is the last
    /// observed status.
    watched: Vec<BTreeMap<(u8, ChannelIx), Option<ChannelStatus>>>,
    /// For each node, the highest seq that it has reported as committed in each channel.
    reported_commits: Vec<BTreeMap<ChannelIx, u64>>,
    /// The committed records of each channel, in seq order.
    committed: BTreeMap<ChannelIx, Vec<Record>>,
    /// The channel of each committed message, by message ID.
    channel_by_message: BTreeMap<i64, ChannelIx>,
    /// Hash of the rows of a slot, by slot and applied index.
    slot_hashes: BTreeMap<(u16, u64), u32>,
}

impl ReplicaTracker {
    /// Creates a tracker for `nodes` nodes.
    #[must_use]
    pub fn new(nodes: usize) -> Self {
        Self {
            watched: vec![BTreeMap::new(); nodes],
            reported_commits: vec![BTreeMap::new(); nodes],
            ..Self::default()
        }
    }

    /// Appends `record` to the committed log of a channel.
    fn record_commit(&mut self, channel: ChannelIx, record: Record) {
        self.channel_by_message.insert(record.message_id, channel);
        self.committed.entry(channel).or_default().push(record);
    }

    /// Returns all committed messages.
    pub(super) fn commits(&self) -> impl Iterator<Item = (ChannelIx, CommittedMessage)> {
        let message = |record: &Record| CommittedMessage { seq: record.seq, id: record.message_id };
        self.committed.iter().flat_map(move |(channel, log)| log.iter().map(move |r| (*channel, message(r))))
    }

    /// Returns the last committed message of each channel that has one.
    pub(super) fn last_commits(&self) -> impl Iterator<Item = (ChannelIx, CommittedMessage)> {
        let last = |record: &Record| CommittedMessage { seq: record.seq, id: record.message_id };
        self.committed.iter().filter_map(move |(channel, log)| Some((*channel, last(log.last()?))))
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
        self.nodes.len() > 1 && self.options.oracles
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
            let last_committed = self.replicas.reported_commits[n].get(&channel).copied().unwrap_or(0);
            for seq in last_committed + 1..=status.committed {
                self.check_commit(n, channel, seq);
            }
            self.replicas.reported_commits[n].insert(channel, status.committed.max(last_committed));
            let done = !status.is_leader || status.distributed == status.committed;
            if done && self.log_row(n, channel, status.committed + 1).is_none() {
                self.replicas.watched[n].remove(&(shard, channel));
            }
        }
    }

    fn check_commit(&mut self, n: usize, channel: ChannelIx, seq: u64) {
        let name = self.history.show_channel(channel);
        let row = self.log_row(n, channel, seq).map(|row| Record::decode(seq, &row.value));
        let Some(Ok(record)) = row else {
            return self
                .report_violation("INV-1", format!("n{n} {name}: committed seq {seq}, which is not in its log"));
        };
        let id = record.message_id;
        let committed = self.replicas.committed.entry(channel).or_default();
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
                self.replicas.record_commit(channel, record);
                let mut violations = ViolationFlags::default();
                self.check_message_durable(channel, seq, id, &mut violations);
                if violations != ViolationFlags::default() {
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
            let Write::DeleteRange { family: Family::Log, from, to } = write else { continue };
            // A range without a channel number deletes the whole replica of a slot that has moved away.
            if keys::parse_log_channel_no(from).is_none() {
                continue;
            }
            let rows = self.nodes[n].storage.disk.rows(Family::Log, from, to);
            let records: Vec<Record> =
                rows.filter_map(|(key, row)| Record::decode(keys::parse_log_seq(key)?, &row.value).ok()).collect();
            if records.is_empty() {
                continue;
            }
            self.coverage.hit("log truncated");
            // Compare whole records, not only message IDs. If a SEND is retried at the next leader, the old leader's
            // uncommitted row and the committed row have the same message ID. Truncating the uncommitted row is
            // correct.
            let find_committed = |r: &Record| {
                let channel = self.replicas.channel_by_message.get(&r.message_id)?;
                (self.replicas.committed[channel].get(r.seq as usize - 1) == Some(r))
                    .then_some((*channel, r.message_id))
            };
            if let Some((channel, id)) = records.iter().find_map(find_committed) {
                let name = self.history.show_channel(channel);
                self.report_violation("INV-3", format!("n{n} {name}: truncated committed message {id}"));
            }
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

    /// Checks that node `n`, which has started to serve `slot` in its last turn, has applied all entries of earlier
    /// epochs. The last epoch marker on its disk says where they end.
    pub(super) fn check_applied_before_serving(&mut self, n: usize, slot: SlotId) {
        // After a failed write, and under the production runtime, the disk may lack the writes of that turn.
        let storage = &self.nodes[n].storage;
        if !self.should_check_replicas() || storage.has_failed() || self.runtime.is_some() {
            return;
        }
        let from = keys::slot_epoch_marker(slot, Epoch(0));
        let to = keys::table_end(slot, keys::table::EPOCH_MARKER);
        let marker = storage.disk.rows(Family::Raft, &from, &to).next_back();
        let end = marker.and_then(|(_, row)| EpochMarkerRow::decode(&row.value).ok()).map_or(0, |marker| marker.at);
        let applied = self.applied_index(n, slot);
        if applied < end {
            let message =
                format!("n{n} serves slot {slot} at applied index {applied}, but earlier epochs end at {end}");
            self.report_violation("STATE-MACHINE", message);
        }
    }

    /// Returns the applied index of `slot` on the disk of node `n`.
    pub(super) fn applied_index(&self, n: usize, slot: SlotId) -> u64 {
        let row = self.nodes[n].storage.disk.row(Family::Meta, &keys::singleton(slot, keys::table::APPLIED));
        row.and_then(|row| AppliedIndex::decode(&row.value).ok()).map_or(0, |applied| applied.index)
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
        let base_rows: BTreeMap<_, _> = rows(base).collect();
        let other_rows: BTreeMap<_, _> = rows(n).collect();
        let key = base_rows
            .keys()
            .chain(other_rows.keys())
            .filter(|key| base_rows.get(*key) != other_rows.get(*key))
            .min()?;
        let show = |n: usize, rows: &BTreeMap<_, _>| {
            format!("{:?} at n{n} (applied index {})", rows.get(key), self.applied_index(n, slot))
        };
        Some(format!("row {key:?} of slot {} is {} and {}", slot.0, show(base, &base_rows), show(n, &other_rows)))
    }

    /// Describes the first difference between the nodes, or unfinished work of the retention workload or the registers.
    /// Returns `None` if the nodes have converged.
    pub(super) fn find_divergence(&self) -> Option<String> {
        if let Some(difference) = self.pending_retention_work().or_else(|| self.pending_register_work()) {
            return Some(difference);
        }
        if !self.should_check_replicas() {
            return None;
        }
        let find_difference = |slot: SlotId| {
            let mut voters = self.slot_config(slot).voters.iter();
            let first = voters.next()?;
            voters.find_map(|n| self.first_row_difference(first, n, slot))
        };
        let row = (0..self.scenario.node.slots).map(SlotId).find_map(find_difference);
        let row = row.or_else(|| self.find_missing_cluster_state());
        if row.is_some() {
            return row;
        }
        (0..self.history.channels.len() as ChannelIx).find_map(|channel| {
            let ids = |n: usize| {
                let key = &self.history.channels[channel as usize].key;
                let log = channel_log(&self.nodes[n].storage.disk, self.scenario.node.slots, key);
                log.unwrap_or_default().into_iter().map(|r| r.message_id).collect::<Vec<_>>()
            };
            let voters = self.config_for(&self.history.channels[channel as usize].key.id).voters;
            let logs: Vec<Vec<i64>> = voters.iter().map(ids).collect();
            let lengths: Vec<usize> = logs.iter().map(Vec::len).collect();
            logs.iter().any(|log| *log != logs[0]).then(|| {
                format!(
                    "the logs of {} differ between the nodes {voters:?}; their lengths are {lengths:?}",
                    self.history.show_channel(channel)
                )
            })
        })
    }
}
