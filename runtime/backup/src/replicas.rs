//! Reads the state of one replica of a slot, and selects the most up-to-date replica of each channel.
//!
//! An *epoch* is a Raft term, and an *epoch marker* records where an epoch starts in a log. A channel's *head row*
//! ([`ChannelHead`]) is the stored summary of the channel's log.

use crate::markers::rebuild_markers;
use crate::rows::{KeyRange, ReadMode, Row};
use crate::source::{RangeReader, Source};
use crate::{Error, Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::{ChannelKey, ChannelNo, Epoch, Position, SlotId};
use wukong_api::raft::config::Config;
use wukong_api::store::keys::{self, table};
use wukong_api::store::replica::{ConfigRow, ReplicaState, StoredReplica};
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{AppliedIndex, ChannelHead, CommitHint, EpochMarkerRow, Replica, RowFormat, SnapshotRow};
use wukong_api::store::{Family, Record};
use wukong_api::tables::{Command, Outcome};

/// Decodes the last row of the next range, or returns the default value if the range is empty.
pub fn read_single_row<T: RowFormat + Default>(reader: &mut RangeReader<'_>) -> Result<T> {
    reader.last_row()?.map_or_else(|| Ok(T::default()), |row| row.decode())
}

/// The Raft state of one replica of a slot.
#[derive(Clone)]
pub struct SlotReplica {
    pub slot: SlotId,
    pub store: Replica,
    /// The epoch and index of the last log entry.
    pub end: Position,
    /// The index of the last entry that the stored tables reflect.
    pub applied: u64,
    /// Whether the replica is installing a Raft snapshot. Its tables are then the staged rows of that snapshot.
    pub is_staged: bool,
    /// The last configuration in the log, which may be uncommitted.
    pub config: Config,
    /// Whether the replica has everything that its store has ever acknowledged for the slot.
    pub may_vote: bool,
    /// Whether the replica is still being filled by a move, so that it may lack even old channels.
    pub is_partial: bool,
    /// Whether unreadable log entries are left out. Later entries, such as deletions, are still applied.
    pub skips_corrupt_entries: bool,
    /// The `meta` rows that replace the stored ones before the log is applied. `None` removes a row.
    pub repaired_rows: BTreeMap<Bytes, Option<Bytes>>,
}

impl SlotReplica {
    /// Returns the replica of `slot` in `store`, or `None` if there is none or if it is new and still empty.
    pub fn load(source: &Source<'_>, slot: SlotId, store: Replica) -> Result<Option<Self>> {
        let corruption_error = || Error::Corrupt(format!("the state of slot {slot} is corrupt on node {}", store.node));
        let (from, to) = StoredReplica::key_range(slot);
        let last_row = |family, table| KeyRange::table(family, slot, table).with_mode(ReadMode::LastRow);
        let log_ranges =
            [table::COMMIT_HINT, table::SNAPSHOT, table::EPOCH_MARKER, table::ENTRY].map(|t| last_row(Family::Raft, t));
        let ranges = [KeyRange::new(Family::Raft, &from, &to), last_row(Family::Meta, table::APPLIED)];
        let mut reader = source.read(ranges.into_iter().chain(log_ranges).map(|range| (store, range)));
        let mut rows = Vec::new();
        while let Some(row) = reader.next_row()? {
            rows.push((row.key, row.value));
        }
        let initial = &source.layout.initial_targets[usize::from(slot.0)];
        let mut stored = StoredReplica::from_rows(rows, store, initial).map_err(|_| corruption_error())?;
        let applied = read_single_row::<AppliedIndex>(&mut reader)?.index;
        let base = read_single_row::<CommitHint>(&mut reader)?.base;
        let staged_base = read_single_row::<SnapshotRow>(&mut reader)?.base;
        let mut next_key_suffix = || reader.last_row()?.map_or(Ok(0), |row| row.key_suffix());
        let end =
            Position { epoch: Epoch(next_key_suffix()?).max(base.epoch), index: next_key_suffix()?.max(base.index) };
        let is_new = stored.row.state == ReplicaState::New;
        if stored.row.state == ReplicaState::Absent || (is_new && end.index == 0) {
            return Ok(None);
        }
        let is_staged = applied < base.index;
        if is_staged && staged_base != base {
            return Err(corruption_error());
        }
        let (_, ConfigRow { version, voters, voters_out, learners }) = stored.configs.pop().unwrap_or_default();
        Ok(Some(Self {
            slot,
            store,
            end,
            applied: applied.max(base.index),
            is_staged,
            may_vote: !is_new && !source.layout.outdated.contains(&store),
            is_partial: is_new || learners.contains(&store),
            skips_corrupt_entries: false,
            repaired_rows: BTreeMap::new(),
            config: Config { version, voters, voters_out, learners },
        }))
    }

    /// Returns the command of log entry `index`, or `None` if it is unreadable.
    fn readable_command(&self, source: &Source<'_>, index: u64) -> Result<Option<Command>> {
        let key = keys::slot_entry(self.slot, index);
        let mut command = None;
        source.scan_readable(self.store, &KeyRange::new(Family::Raft, &key, &keys::after(&key)), |row| {
            command = Command::from_entry(&row.value).ok().map(|entry| entry.1);
            false
        })?;
        Ok(command)
    }

    /// Returns the range that holds the stored rows with the `meta` keys `from..to`.
    fn stored_range(&self, source: &Source<'_>, from: &[u8], to: &[u8]) -> (Replica, KeyRange) {
        // A staged key contains the `meta` key without its slot id.
        let staged = |key: &[u8]| keys::snapshot_row(self.slot, &key[2..]);
        // A `LossySlot` reads the staged rows in place of the tables.
        if self.is_staged && source.lossy_slot(self.slot).is_none() {
            (self.store, KeyRange::new(Family::Raft, &staged(from), &staged(to)))
        } else {
            (self.store, KeyRange::new(Family::Meta, from, to))
        }
    }

    /// Visits the slot's rows with the `meta` keys `from..to` in key order, as they are after the entire log and then
    /// the commands in `appended` have been applied.
    pub fn scan_tables(
        &self,
        source: &Source<'_>,
        (from, to): (Bytes, Bytes),
        appended: &[Command],
        mut visit: impl FnMut(Row) -> Result<()>,
    ) -> Result<()> {
        let replayed = self.replay(source, appended)?.into_iter();
        let mut replayed = replayed.filter(|(key, _)| from <= *key && *key < to).peekable();
        let mut visit = |(key, value): (Bytes, Option<Bytes>)| {
            value.map_or(Ok(()), |value| visit(Row { family: Family::Meta, key, value }))
        };
        let mut stored = source.read([self.stored_range(source, &from, &to)]);
        while let Some(mut row) = stored.next_row()? {
            if row.family == Family::Raft {
                row.key = keys::parse_snapshot_row(self.slot, &row.key).ok_or_else(|| row.corruption_error())?;
            }
            while let Some(entry) = replayed.next_if(|(key, _)| *key < row.key) {
                visit(entry)?;
            }
            visit(replayed.next_if(|(key, _)| *key == row.key).unwrap_or((row.key, Some(row.value))))?;
        }
        replayed.try_for_each(visit)
    }

    /// Applies the unapplied log entries and then `appended` in memory. Returns the resulting value of each row that
    /// the commands read or write, or `None` if the row does not exist.
    ///
    /// The server writes the tables to disk with a delay, so an acknowledged change may exist only in the log.
    fn replay(&self, source: &Source<'_>, appended: &[Command]) -> Result<BTreeMap<Bytes, Option<Bytes>>> {
        let slot = self.slot;
        let node = self.store.node;
        let corruption_error = |index| {
            Error::Corrupt(format!(
                "entry {index} of slot {slot} is corrupt on node {node}. Run `wukongim check-data` on that node"
            ))
        };
        let from = keys::slot_entry(slot, self.applied + 1);
        let to = keys::table_end(slot, table::ENTRY);
        let mut entries = source.read([(self.store, KeyRange::new(Family::Raft, &from, &to))]);
        let mut rows = self.repaired_rows.clone();
        let last = self.end.index + appended.len() as u64;
        for first in (self.applied + 1..=last).step_by(limits::REPLAY_BATCH_ENTRIES) {
            let mut commands = Vec::new();
            for index in (first..=last).take(limits::REPLAY_BATCH_ENTRIES) {
                let command = if index > self.end.index {
                    appended[(index - self.end.index - 1) as usize].clone()
                } else if self.skips_corrupt_entries {
                    let Some(command) = self.readable_command(source, index)? else { continue };
                    command
                } else {
                    let entry = entries.next_row()?.filter(|row| row.key_suffix().ok() == Some(index));
                    entry.and_then(|row| Command::from_entry(&row.value).ok()).ok_or_else(|| corruption_error(index))?.1
                };
                commands.push((index, command.read_keys(slot), command));
            }
            let uncached_keys =
                Vec::from_iter(commands.iter().flat_map(|c| &c.1).filter(|key| !rows.contains_key(*key)));
            let mut stored =
                source.read(uncached_keys.iter().map(|key| self.stored_range(source, key, &keys::after(key))));
            for key in uncached_keys {
                rows.insert(key.clone(), stored.last_row()?.map(|row| row.value));
            }
            for (index, reads, command) in commands {
                let applied = command.apply(slot, index, &Vec::from_iter(reads.iter().map(|key| rows[key].clone())));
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
    pub store: Replica,
    pub head: ChannelHead,
    /// Whether the channel's dirty flag is set, which means that `head` may be behind the log.
    pub dirty: bool,
    /// The seq of the last message. It can be above the end recorded in `head` if the channel is dirty.
    pub last_seq: u64,
    /// Ranges of deleted seqs that the backup omits, in ascending order.
    pub holes: Vec<RangeInclusive<u64>>,
    /// The IDs of the edited and recalled messages, by seq. The backup omits their original payloads.
    pub replaced: BTreeMap<u64, i64>,
    /// The other stores that have a log of the channel, each with its channel number.
    pub other_logs: Vec<(Replica, ChannelNo)>,
    /// The epoch markers to use instead of the stored ones, if those or the head row are corrupt.
    pub rebuilt_markers: Option<Vec<(Epoch, u64)>>,
}

/// The channels of a slot, keyed by generation.
///
/// A channel's generation is the index of the slot log entry that created the channel, so it is the same on all nodes
/// and unique within the slot.
pub type ChannelReplicas = BTreeMap<u64, ChannelReplica>;

impl ChannelReplica {
    const fn new(key: ChannelKey, store: Replica, head: ChannelHead) -> Self {
        let last_seq = head.end.index;
        Self {
            key,
            store,
            last_seq,
            head,
            dirty: false,
            holes: Vec::new(),
            replaced: BTreeMap::new(),
            other_logs: Vec::new(),
            rebuilt_markers: None,
        }
    }

    /// Returns the most up-to-date replica of each channel of `slot` in `stores`.
    pub fn select_best(
        source: &Source<'_>,
        slot: SlotId,
        stores: impl Iterator<Item = Replica>,
    ) -> Result<ChannelReplicas> {
        // The head row is rewritten whenever an epoch marker is written, so its epoch is current even if the channel is
        // dirty.
        let rank = |c: &Self| {
            (
                c.head.end.epoch,
                c.last_seq,
                c.rebuilt_markers.is_none(),
                c.head.distributed,
                c.store.node.0 == source.info.node_id.0,
            )
        };
        let mut best = ChannelReplicas::new();
        for store in stores {
            for mut channel in Self::load(source, slot, store)? {
                if source.lossy_slot(slot).is_some()
                    && matches!(channel.read_markers(source, slot), Err(Error::Corrupt(_)))
                {
                    channel.rebuilt_markers = Some(rebuild_markers(source, slot, store, &channel.head)?);
                }
                if let Some(mut other) = best.remove(&channel.head.generation) {
                    if rank(&other) >= rank(&channel) {
                        std::mem::swap(&mut other, &mut channel);
                    }
                    if other.key == channel.key && !source.is_running() {
                        channel.other_logs.push((other.store, other.head.channel_no));
                        channel.other_logs.append(&mut other.other_logs);
                    }
                }
                best.insert(channel.head.generation, channel);
            }
        }
        Ok(best)
    }

    /// Returns the epoch markers of the log, each with the last seq before it.
    pub fn read_markers(&self, source: &Source<'_>, slot: SlotId) -> Result<Vec<(Epoch, u64)>> {
        if let Some(markers) = &self.rebuilt_markers {
            return Ok(markers.clone());
        }
        let mut reader = source.read([self.epoch_markers_range(slot)]);
        let mut markers = Vec::new();
        while let Some(row) = reader.next_row()? {
            markers.push((Epoch(row.key_suffix()?), row.decode::<EpochMarkerRow>()?.at));
        }
        Ok(markers)
    }

    fn load(source: &Source<'_>, slot: SlotId, store: Replica) -> Result<Vec<Self>> {
        let mut reader =
            source.read([table::DIRTY, table::HEAD].map(|t| (store, KeyRange::table(Family::Raft, slot, t))));
        let mut dirty = Vec::new();
        let mut channels = Vec::new();
        while let Some(row) = reader.next_row()? {
            dirty.push(row.key);
        }
        while let Some(row) = reader.next_row()? {
            let key = keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?;
            let head = row.decode::<ChannelHead>()?;
            let dirty = dirty.binary_search(&keys::dirty(slot, &key)).is_ok();
            channels.push(Self { dirty, ..Self::new(key, store, head) });
        }
        let rebuilt = source.lossy_slot(slot).into_iter().flat_map(|lossy| &lossy.rebuilt_heads);
        for (_, key, head) in rebuilt.filter(|(owner, ..)| *owner == store) {
            let rebuilt_markers = Some(rebuild_markers(source, slot, store, head)?);
            channels.push(Self { rebuilt_markers, ..Self::new(key.clone(), store, head.clone()) });
        }
        // The log of a dirty channel may extend past the end in its head row, so read the last row of the log. In a
        // slot with corrupt rows, the dirty row may be lost.
        let may_be_dirty = |c: &Self| c.dirty || source.lossy_slot(slot).is_some();
        let tails = channels.iter().filter(|c| may_be_dirty(c));
        let mut tails = source.read(tails.map(|c| c.log_range(slot, c.last_seq..=u64::MAX, ReadMode::LastRow)));
        for channel in channels.iter_mut().filter(|c| may_be_dirty(c)) {
            channel.last_seq = tails.last_row()?.map_or(Ok(channel.last_seq), |row| row.key_suffix())?;
            channel.dirty |= channel.last_seq > channel.head.end.index;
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

    /// Returns `row`, the log row of `seq`, without its replaced payload. Returns `None` if it has no such payload.
    pub fn redact(&self, seq: u64, row: &Bytes) -> Option<Bytes> {
        let message_id = *self.replaced.get(&seq)?;
        Record::decode(seq, row).ok()?.redacted_row(message_id)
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

    /// Returns the store and key range of the rows that hold each sender's last seq.
    ///
    /// These rows remain after the messages are deleted, so a restore cannot rebuild them from the messages.
    pub fn senders_range(&self, slot: SlotId) -> (Replica, KeyRange) {
        let (from, to) = keys::index_range(slot, table::SENDER, self.head.channel_no);
        (self.store, KeyRange::new(Family::Index, &from, &to))
    }

    /// Returns the store and key range of the messages in `seqs`.
    pub fn log_range(&self, slot: SlotId, seqs: RangeInclusive<u64>, mode: ReadMode) -> (Replica, KeyRange) {
        let key = |seq| keys::log(slot, self.head.channel_no, seq);
        (
            self.store,
            KeyRange::new(Family::Log, &key(*seqs.start()), &key(seqs.end().saturating_add(1))).with_mode(mode),
        )
    }

    /// Returns the store and key range of the channel's epoch markers.
    pub fn epoch_markers_range(&self, slot: SlotId) -> (Replica, KeyRange) {
        let key = |epoch| keys::epoch_marker(slot, self.head.channel_no, Epoch(epoch));
        (self.store, KeyRange::new(Family::EpochMarkers, &key(0), &key(u64::MAX)))
    }
}
