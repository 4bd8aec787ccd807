//! Produces the rows that a backup stores for one slot, other than the messages, and groups them into objects.
//!
//! Node ids, store ids (the ids of data directories) and node-local channel numbers are removed from the rows, so a
//! backup can be restored into a cluster of any size.

use crate::generations::repair_generations;
use crate::lossy::BACKUP_STORE;
use crate::markers::rebuild_senders;
use crate::quorum::ReplicaSet;
use crate::replicas::{ChannelReplica, ChannelReplicas};
use crate::repository::{BackupWriter, Object};
use crate::rows::{self, Row};
use crate::source::Source;
use crate::{Error, Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelNo, Epoch, Position, Receiver, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{ChannelHead, Counter, EpochMarkerRow, GenerationRow, RowFormat};
use wukong_api::store::updates::UpdateRow;
use wukong_api::tables::hook_batches::HookBatch;
use wukong_api::tables::{Command, Table};

const _: () = assert!(
    table::GENERATION < table::DELETIONS,
    "`scan_slot` must scan a channel's generation row before its deletions"
);

/// Visits the `meta` rows of a slot in key order, and then the rows that describe its channel logs. Returns the end of
/// the slot's log, and the best replica of each channel. The commands in `appended` are applied after that log.
pub fn scan_slot(
    source: &Source<'_>,
    replicas: &ReplicaSet,
    appended: &[Command],
    mut visit: impl FnMut(Row) -> Result<()>,
) -> Result<(Position, ChannelReplicas)> {
    let slot = replicas.slot;
    let best = replicas.best().ok_or_else(|| Error::Corrupt(format!("slot {slot} has no usable replica")))?;
    let lossy = source.lossy_slot(slot);
    // A store whose Raft state is corrupt is not in `replicas`, but may have intact channels.
    let stores =
        lossy.map_or_else(|| replicas.stores().collect(), |_| [&source.layout.stores[..], &[BACKUP_STORE]].concat());
    let mut candidates = ChannelReplica::select_best(source, slot, stores.into_iter())?;
    let is_complete = replicas.has_quorum() && lossy.is_none();
    let mut best = best.clone();
    let last_index = if is_complete { best.end.index } else { repair_generations(source, &mut best, &mut candidates)? };
    let mut channels = ChannelReplicas::new();
    best.scan_tables(source, keys::applied_rows_range(slot), appended, |mut row| {
        let known_table =
            Table::for_key(row.family, &row.key).filter(|table| (table.reencode)(&row.key, &row.value).is_some());
        let table_id = known_table.ok_or_else(|| row.corruption_error())?.table_id;
        if table_id == Some(table::GENERATION) {
            let generation_row: GenerationRow = row.decode()?;
            // Back up a channel log only if it has a generation row. Without a quorum, the row can come from an entry
            // that was never committed, and its generation can then be that of another channel.
            let key = keys::parse_channel(&row.key);
            let log = candidates.remove_entry(&generation_row.generation);
            channels.extend(log.filter(|(_, channel)| key.as_ref() == Some(&channel.key)));
            row.value = GenerationRow { is_from_backup: true, ..generation_row }.to_bytes();
        } else if table_id == Some(table::DELETIONS)
            && let Some(channel) = channels.get_mut(&row.key_suffix()?)
        {
            channel.exclude_deleted(&row.decode()?);
        } else if table_id == Some(table::MESSAGE_UPDATE)
            && let Some(channel) = keys::parse_numbered(&row.key).and_then(|generation| channels.get_mut(&generation))
        {
            // The row of an ended stream replaces nothing, so an incremental backup need not read its message again.
            let message_id = row.decode::<UpdateRow>()?.message_id;
            if message_id != 0 {
                channel.replaced.insert(row.key_suffix()?, message_id);
            }
        }
        if table_id == Some(table::HOOK_BATCH) {
            return without_search_tasks(row)?.map_or(Ok(()), &mut visit);
        }
        // The target row names the stores that the slot should have in this cluster.
        if table_id == Some(table::TARGET) || is_search_index_row(&row) { Ok(()) } else { visit(row) }
    })?;
    scan_channels(source, slot, &channels, visit)?;
    Ok((Position { index: last_index + appended.len() as u64, ..best.end }, channels))
}

/// Returns whether `row` is a hook task or feed cursor that belongs to the search index. The search index receives
/// messages in the same way as a webhook, and these rows track which messages still have to be indexed.
///
/// These rows are not backed up, because the index is rebuilt after a restore. They also refer to the index of a
/// specific node, which may not exist in the restored cluster.
fn is_search_index_row(row: &Row) -> bool {
    // The key starts with the slot (2 bytes), the table (1 byte) and the id of the hook receiver (2 bytes).
    let [_, _, table::HOOK_TASK | table::FEED_CURSOR, high, low, ..] = row.key[..] else { return false };
    Receiver(u16::from_be_bytes([high, low])).is_search()
}

/// Removes the tasks of the search index from a hook batch. Returns `None` if no task remains.
fn without_search_tasks(row: Row) -> Result<Option<Row>> {
    let mut batch = row.decode::<HookBatch>()?;
    batch.retain(|_, (feed, _)| !feed.to.is_search());
    Ok((!batch.ranges.is_empty()).then(|| Row { value: batch.to_bytes(), ..row }))
}

/// Visits these rows of each channel: the head row (the summary of the log), the dirty flag (set if the head row may be
/// behind the log), the epoch markers and the sender rows (the last seq of each sender).
///
/// A channel number differs between nodes, so it is replaced by the channel's generation, which is the same on all
/// nodes and unique within the slot.
fn scan_channels(
    source: &Source<'_>,
    slot: SlotId,
    channels: &ChannelReplicas,
    mut visit: impl FnMut(Row) -> Result<()>,
) -> Result<()> {
    let mut visit = |family: Family, key: Bytes, value: Bytes| visit(Row { family, key, value });
    let mut reader = source.read(channels.values().flat_map(|channel| {
        let markers = channel.rebuilt_markers.is_none().then(|| channel.epoch_markers_range(slot));
        markers.into_iter().chain([channel.senders_range(slot)])
    }));
    for (&generation, ChannelReplica { key, store, head, dirty, rebuilt_markers, .. }) in channels {
        let channel_no = ChannelNo(generation);
        visit(Family::Raft, keys::head(slot, key), ChannelHead { channel_no, ..head.clone() }.to_bytes())?;
        if *dirty {
            visit(Family::Raft, keys::dirty(slot, key), Bytes::new())?;
        }
        let mut markers = rebuilt_markers.clone().unwrap_or_default();
        // `next_row` returns `None` at the end of each range, so this loop reads the epoch markers and the next loop
        // reads the sender rows.
        while rebuilt_markers.is_none()
            && let Some(row) = reader.next_row()?
        {
            markers.push((Epoch(row.key_suffix()?), row.decode::<EpochMarkerRow>()?.at));
        }
        for (epoch, at) in markers {
            let marker_key = keys::epoch_marker(slot, channel_no, epoch);
            visit(Family::EpochMarkers, Bytes::copy_from_slice(&marker_key), EpochMarkerRow { at }.to_bytes())?;
        }
        let (senders_prefix, _) = keys::index_range(slot, table::SENDER, channel_no);
        let mut senders =
            if rebuilt_markers.is_some() { rebuild_senders(source, slot, *store, head)? } else { BTreeMap::new() };
        while let Some(row) = reader.next_row()? {
            let uid = row.key.get(senders_prefix.len()..).ok_or_else(|| row.corruption_error())?;
            let value = row.decode::<Counter>()?.value.max(senders.remove(uid).unwrap_or(0));
            visit(Family::Index, [&senders_prefix[..], uid].concat().into(), Counter { value }.to_bytes())?;
        }
        for (uid, value) in senders {
            visit(Family::Index, [&senders_prefix[..], &uid].concat().into(), Counter { value }.to_bytes())?;
        }
    }
    Ok(())
}

/// Splits a stream of rows into objects (content-defined chunking).
///
/// Boundaries are chosen by key hash, so inserting or deleting a row usually changes only the object that contains it.
/// The other objects can be shared with the previous backup.
pub struct TableChunker<'a> {
    writer: &'a BackupWriter<'a>,
    /// The encoded rows of the current object.
    rows: Vec<u8>,
    /// The objects written so far.
    objects: Vec<Object>,
}

impl<'a> TableChunker<'a> {
    pub const fn new(writer: &'a BackupWriter<'a>) -> Self {
        Self { writer, rows: Vec::new(), objects: Vec::new() }
    }

    pub fn add(&mut self, row: &Row) -> Result<()> {
        rows::encode_row(&mut self.rows, row.family, &row.key, &row.value);
        let is_boundary =
            crc32fast::hash(&row.key) < u32::MAX / limits::OBJECT_ROWS_AVG || self.rows.len() >= limits::OBJECT_BYTES;
        if is_boundary { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.rows.is_empty() {
            self.objects.push(self.writer.put(&self.rows)?);
            self.rows.clear();
        }
        Ok(())
    }

    /// Writes the remaining rows, and returns all objects in row order.
    pub fn finish(mut self) -> Result<Vec<Object>> {
        self.flush()?;
        Ok(self.objects)
    }
}
