//! Selects the replica to back up, separately for each slot and for each channel.
//!
//! The snapshot of a backup includes a majority of each slot's nodes. As in a Raft election, the replica with the most
//! up-to-date log in this majority has all committed entries.
//!
//! An *epoch* is a Raft term, and an *epoch marker* records where an epoch starts in a log. A channel's *head row*
//! ([`ChannelHead`]) is the stored summary of the channel's log.

use crate::rows::{KeyRange, ReadMode, Row};
use crate::source::{RangeReader, Source};
use crate::workers::print_notice;
use crate::{Error, Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::config::limits::REPLICAS;
use wukong_api::ids::{ChannelKey, Epoch, NodeId, Position, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{AppliedIndex, ChannelHead, CommitHint, RowFormat};
use wukong_api::tables::{Command, Outcome};

/// Calls `read` with all nodes that have a replica of `slot` in the snapshot. If it meets corrupt data, calls it again
/// with each majority that omits one node, until one call succeeds. Every majority has all committed entries.
pub fn with_intact_majority<T>(source: &Source<'_>, slot: SlotId, read: impl Fn(&[NodeId]) -> Result<T>) -> Result<T> {
    let nodes = source.info.replicas.get(usize::from(slot.0)).map_or(&[][..], Vec::as_slice);
    let error = match read(nodes) {
        Err(error @ Error::Corrupt(_)) if nodes.len() > REPLICAS / 2 + 1 => error,
        result => return result,
    };
    for omitted in nodes {
        match read(&Vec::from_iter(nodes.iter().copied().filter(|node| node != omitted))) {
            Err(Error::Corrupt(_)) => {}
            result => {
                print_notice(&format!("slot {slot}: not using the replica on node {omitted}: {error}"));
                return result;
            }
        }
    }
    Err(error)
}

/// Decodes the last row of the next range, or returns the default value if the range is empty.
fn read_single_row<T: RowFormat + Default>(reader: &mut RangeReader<'_>) -> Result<T> {
    reader.last_row()?.map_or_else(|| Ok(T::default()), |row| row.decode())
}

/// The Raft log state of one replica of a slot.
pub struct SlotReplica {
    id: SlotId,
    node: NodeId,
    /// The epoch and index of the last log entry.
    pub end: Position,
    /// The index of the last entry that was compacted away. The log starts after this index.
    base: u64,
    /// The index of the last entry that was applied to the stored tables.
    applied: u64,
}

impl SlotReplica {
    /// Returns the most up-to-date replica of slot `id` on `nodes`. On a tie, prefers the node that the backup command
    /// is connected to.
    pub fn select_best(source: &Source<'_>, id: SlotId, nodes: &[NodeId]) -> Result<Self> {
        let replicas = nodes.iter().map(|node| Self::load(source, id, *node)).collect::<Result<Vec<_>>>()?;
        let best = replicas.into_iter().max_by_key(|slot| (slot.end, slot.applied, slot.node == source.info.node_id));
        // If `applied` is below `base`, the replica is still installing a Raft snapshot.
        best.filter(|slot| slot.applied >= slot.base).ok_or_else(|| {
            Error::Unavailable(format!(
                "slot {id} was being copied between nodes when the backup started. Run the command again"
            ))
        })
    }

    fn load(source: &Source<'_>, id: SlotId, node: NodeId) -> Result<Self> {
        let last_row_range = |family, table| (node, KeyRange::table(family, id, table).with_mode(ReadMode::LastRow));
        let log_ranges =
            [table::COMMIT_HINT, table::EPOCH_MARKER, table::ENTRY].map(|table| last_row_range(Family::Raft, table));
        let mut reader = source.read([last_row_range(Family::Meta, table::APPLIED)].into_iter().chain(log_ranges));
        let (applied, base) =
            (read_single_row::<AppliedIndex>(&mut reader)?.index, read_single_row::<CommitHint>(&mut reader)?.base);
        let mut next_key_suffix = || reader.last_row()?.map_or(Ok(0), |row| row.key_suffix());
        let end =
            Position { epoch: Epoch(next_key_suffix()?).max(base.epoch), index: next_key_suffix()?.max(base.index) };
        Ok(Self { id, node, end, base: base.index, applied })
    }

    /// Visits the rows of the slot's tables in key order, as they are after the entire log has been applied.
    pub fn scan_tables(&self, source: &Source<'_>, mut visit: impl FnMut(Row) -> Result<()>) -> Result<()> {
        let mut replayed = self.replay(source)?.into_iter().peekable();
        let mut visit = |(key, value): (Bytes, Option<Bytes>)| {
            value.map_or(Ok(()), |value| visit(Row { family: Family::Meta, key, value }))
        };
        let (from, to) = keys::applied_rows_range(self.id);
        let mut stored = source.read([(self.node, KeyRange::new(Family::Meta, &from, &to))]);
        while let Some(row) = stored.next_row()? {
            while let Some(entry) = replayed.next_if(|(key, _)| *key < row.key) {
                visit(entry)?;
            }
            visit(replayed.next_if(|(key, _)| *key == row.key).unwrap_or((row.key, Some(row.value))))?;
        }
        replayed.try_for_each(visit)
    }

    /// Applies the unapplied log entries in memory. Returns the resulting value of each row that the entries read or
    /// write, or `None` if the row does not exist.
    ///
    /// The server writes the tables to disk with a delay, so an acknowledged change may exist only in the log.
    fn replay(&self, source: &Source<'_>) -> Result<BTreeMap<Bytes, Option<Bytes>>> {
        let Self { id, node, .. } = *self;
        let corruption_error = |index| {
            Error::Corrupt(format!(
                "entry {index} of slot {id} is corrupt on node {node}. Run `wukongim check-data` on that node"
            ))
        };
        let (from, to) = (keys::slot_entry(id, self.applied + 1), keys::table_end(id, table::ENTRY));
        let mut entries = source.read([(node, KeyRange::new(Family::Raft, &from, &to))]);
        let mut rows = BTreeMap::new();
        for first in (self.applied + 1..=self.end.index).step_by(limits::REPLAY_BATCH_ENTRIES) {
            let mut commands = Vec::new();
            for index in (first..=self.end.index).take(limits::REPLAY_BATCH_ENTRIES) {
                let entry = entries.next_row()?.filter(|row| row.key_suffix().ok() == Some(index));
                let (_, command) = entry
                    .and_then(|row| Command::from_entry(&row.value).ok())
                    .ok_or_else(|| corruption_error(index))?;
                commands.push((index, command.read_keys(id), command));
            }
            let uncached_keys =
                Vec::from_iter(commands.iter().flat_map(|c| &c.1).filter(|key| !rows.contains_key(*key)));
            let mut stored = source
                .read(uncached_keys.iter().map(|key| (node, KeyRange::new(Family::Meta, key, &keys::after(key)))));
            for key in uncached_keys {
                rows.insert(key.clone(), stored.last_row()?.map(|row| row.value));
            }
            for (index, reads, command) in commands {
                let applied = command.apply(id, index, &Vec::from_iter(reads.iter().map(|key| rows[key].clone())));
                if applied.outcome == Outcome::Corrupt {
                    return Err(corruption_error(index));
                }
                rows.extend(applied.written);
            }
        }
        Ok(rows)
    }
}

/// The log state of one replica of a channel.
pub struct ChannelReplica {
    pub key: ChannelKey,
    pub node: NodeId,
    pub head: ChannelHead,
    /// Whether the channel's dirty flag is set, which means that `head` may be behind the log.
    pub dirty: bool,
    /// The seq of the last message. It can be above the end recorded in `head` if the channel is dirty.
    pub last_seq: u64,
    /// Ranges of deleted seqs that the backup omits, in ascending order.
    pub holes: Vec<RangeInclusive<u64>>,
}

/// The channels of a slot, keyed by generation.
///
/// A channel's generation is the index of the slot log entry that created the channel, so it is the same on all nodes
/// and unique within the slot.
pub type ChannelReplicas = BTreeMap<u64, ChannelReplica>;

impl ChannelReplica {
    /// Returns the most up-to-date replica of each channel in `slot` on `nodes`.
    pub fn select_best(source: &Source<'_>, slot: SlotId, nodes: &[NodeId]) -> Result<ChannelReplicas> {
        // The head row is rewritten whenever an epoch marker is written, so its epoch is current even if the channel is
        // dirty.
        let rank = |c: &Self| (c.head.end.epoch, c.last_seq, c.head.distributed, c.node == source.info.node_id);
        let mut best = ChannelReplicas::new();
        for &node in nodes {
            for channel in Self::load(source, slot, node)? {
                if best.get(&channel.head.generation).is_none_or(|other| rank(other) < rank(&channel)) {
                    best.insert(channel.head.generation, channel);
                }
            }
        }
        Ok(best)
    }

    fn load(source: &Source<'_>, slot: SlotId, node: NodeId) -> Result<Vec<Self>> {
        let mut reader =
            source.read([table::DIRTY, table::HEAD].map(|t| (node, KeyRange::table(Family::Raft, slot, t))));
        let (mut dirty, mut channels) = (Vec::new(), Vec::new());
        while let Some(row) = reader.next_row()? {
            dirty.push(row.key);
        }
        while let Some(row) = reader.next_row()? {
            let (key, head) =
                (keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?, row.decode::<ChannelHead>()?);
            let dirty = dirty.binary_search(&keys::dirty(slot, &key)).is_ok();
            channels.push(Self { key, node, last_seq: head.end.index, head, dirty, holes: Vec::new() });
        }
        // The log of a dirty channel may extend past the end in its head row, so read the last row of the log.
        let tails =
            channels.iter().filter(|c| c.dirty).map(|c| c.log_range(slot, c.last_seq..=u64::MAX, ReadMode::LastRow));
        let mut tails = source.read(tails);
        for channel in channels.iter_mut().filter(|c| c.dirty) {
            channel.last_seq = tails.last_row()?.map_or(Ok(channel.last_seq), |row| row.key_suffix())?;
        }
        Ok(channels)
    }

    /// Excludes deleted messages from the backup, even if their rows are still on disk.
    ///
    /// Only committed messages are excluded, because a log must not have holes above its high watermark. The message at
    /// the high watermark is kept unless it was distributed (accepted for delivery to all recipients), because the
    /// redelivery after a restore must end at a row. The seqs that a restore skipped satisfy both conditions.
    pub fn exclude_deleted(&mut self, deleted: &Deletions) {
        let last_excluded = self.head.distributed.max(self.head.hw.saturating_sub(1)).min(self.last_seq);
        let excluded = deleted.seqs.difference(&SeqSet::default(), last_excluded);
        self.holes = excluded.runs().iter().map(|run| run.start..=run.end - 1).collect();
    }

    /// Returns the number of this channel's messages that the backup contains.
    pub fn message_count(&self) -> u64 {
        self.holes.iter().fold(self.last_seq, |count, hole| count.saturating_sub(hole.end() + 1 - hole.start()))
    }

    /// Returns whether the backup contains every message in `seqs`.
    pub fn contains(&self, seqs: &RangeInclusive<u64>) -> bool {
        let next = self.holes.get(self.holes.partition_point(|hole| hole.end() < seqs.start()));
        *seqs.end() <= self.last_seq && next.is_none_or(|hole| hole.start() > seqs.end())
    }

    /// Returns the node and key range of the rows that hold each sender's last seq.
    ///
    /// These rows remain after the messages are deleted, so a restore cannot rebuild them from the messages.
    pub fn senders_range(&self, slot: SlotId) -> (NodeId, KeyRange) {
        let (from, to) = keys::index_range(slot, table::SENDER, self.head.channel_no);
        (self.node, KeyRange::new(Family::Index, &from, &to))
    }

    /// Returns the node and key range of the messages in `seqs`.
    pub fn log_range(&self, slot: SlotId, seqs: RangeInclusive<u64>, mode: ReadMode) -> (NodeId, KeyRange) {
        let key = |seq| keys::log(slot, self.head.channel_no, seq);
        (self.node, KeyRange::new(Family::Log, &key(*seqs.start()), &key(seqs.end().saturating_add(1))).with_mode(mode))
    }

    /// Returns the node and key range of the channel's epoch markers.
    pub fn epoch_markers_range(&self, slot: SlotId) -> (NodeId, KeyRange) {
        let key = |epoch| keys::epoch_marker(slot, self.head.channel_no, Epoch(epoch));
        (self.node, KeyRange::new(Family::EpochMarkers, &key(0), &key(u64::MAX)))
    }
}
