//! Implements `wukongim backup`: copies the rows of each slot from a running server into a repository.
//!
//! The rows are stored in *objects* (compressed files), and a [`Catalog`] lists the objects of one slot. Node ids,
//! store ids (the ids of data directories) and node-local channel numbers are removed from the rows, so a backup can be
//! restored into a cluster of any size.

use crate::packs::Packer;
use crate::replicas::{ChannelReplica, ChannelReplicas, SlotReplica, with_intact_majority};
use crate::repository::{BackupWriter, Catalog, FORMAT, Manifest, Object, Recipients, Repository, Reuse};
use crate::rows::{self, KeyRange, Row};
use crate::source::{ServerClient, Source};
use crate::workers::for_each_slot;
use crate::{Error, Result, limits, lower_thread_priority};
use wukong_api::ids::{ChannelNo, Epoch, NodeId, Receiver, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::rows::{ChannelHead, Counter, EpochMarkerRow, GenerationRow, RowFormat};
use wukong_api::tables::Table;

const _: () = assert!(
    table::GENERATION < table::DELETIONS,
    "`build_catalog` must scan a channel's generation row before its deletions"
);

/// Creates a backup. Returns its manifest and the total size in bytes of the objects that were written.
///
/// If there are `recipients`, the backup is encrypted. This function lowers the priority of the calling thread.
///
/// # Errors
/// Fails if the server is unreachable or has a different version, if a slot has no intact majority, if the repository
/// cannot be written, or if another backup or prune starts in the same repository.
pub fn create_backup(
    server: &ServerClient<'_>,
    repository: &Repository,
    reuse: Reuse,
    recipients: Option<Recipients>,
) -> Result<(Manifest, u64)> {
    lower_thread_priority();
    let source = Source::open(server)?;
    let writer = BackupWriter::start(repository, reuse, recipients, &source.info.cluster)?;
    let slots = for_each_slot("backup", |slot| {
        let (catalog, last_seq) =
            with_intact_majority(&source, slot, |nodes| build_catalog(&source, &writer, slot, nodes))?;
        Ok((writer.put_catalog(slot, &catalog)?, catalog, last_seq))
    })?;
    let (slots, catalogs, last_seqs): (Vec<_>, Vec<_>, Vec<_>) = slots.into_iter().collect();
    let plugins = source.info.plugins.as_ref().map(postcard::to_allocvec).transpose()?;
    let manifest = Manifest {
        format: FORMAT,
        name: repository.next_name(source.info.taken_ms)?,
        version: source.info.version.clone(),
        cluster: source.info.cluster.clone(),
        taken_ms: source.info.taken_ms,
        reserved_ms: read_reserved_ms(&source)?,
        restore_history: source.info.restore_history,
        messages: catalogs.iter().map(|catalog| catalog.messages).sum(),
        bytes: catalogs.iter().flat_map(Catalog::objects).chain(&slots).map(|object| object.bytes).sum(),
        plugins: plugins.map(|encoded| writer.put(&encoded)).transpose()?,
        slots,
        last_seqs,
        key_check: None,
    };
    writer.finish(manifest, &catalogs)
}

/// Returns the highest message id reservation of all nodes in the snapshot, in milliseconds since the Unix epoch. A
/// message id contains a timestamp, so a node reserves ids by storing the time up to which it may generate them.
///
/// One node of three or more may have corrupt rows. It is skipped, like a node that is not in the snapshot.
fn read_reserved_ms(source: &Source<'_>) -> Result<u64> {
    let (mut reserved_ms, mut can_skip) = (0, source.info.nodes.len() > 2);
    for &node in &source.info.nodes {
        let mut blocks = source.read([(node, KeyRange::table(Family::Raft, NODE_SLOT, table::ID_BLOCK))]);
        let mut read_blocks = || -> Result<()> {
            while let Some(row) = blocks.next_row()? {
                reserved_ms = reserved_ms.max(row.decode::<Counter>()?.value);
            }
            Ok(())
        };
        match read_blocks() {
            Err(Error::Corrupt(_)) if can_skip => can_skip = false,
            result => result?,
        }
    }
    Ok(reserved_ms)
}

/// Writes the rows and messages of `slot` from its replicas on `nodes` to the repository. Returns the catalog that
/// lists them, and the highest seq of any channel in the slot.
fn build_catalog(
    source: &Source<'_>,
    writer: &BackupWriter<'_>,
    slot: SlotId,
    nodes: &[NodeId],
) -> Result<(Catalog, u64)> {
    let (replica, mut candidates) =
        (SlotReplica::select_best(source, slot, nodes)?, ChannelReplica::select_best(source, slot, nodes)?);
    let (mut chunker, mut channels) =
        (TableChunker { writer, rows: Vec::new(), objects: Vec::new() }, ChannelReplicas::new());
    replica.scan_tables(source, |mut row| {
        let known_table =
            Table::for_key(row.family, &row.key).filter(|table| (table.reencode)(&row.key, &row.value).is_some());
        let table_id = known_table.ok_or_else(|| row.corruption_error())?.table_id;
        if table_id == Some(table::GENERATION) {
            let generation_row: GenerationRow = row.decode()?;
            // Back up a channel log only if it has a generation row that is not deleted. The other logs in `candidates`
            // belong to deleted channels and are waiting to be removed.
            channels.extend(candidates.remove_entry(&generation_row.generation).filter(|_| !generation_row.deleted));
            row.value = GenerationRow { is_from_backup: true, ..generation_row }.to_bytes();
        } else if table_id == Some(table::DELETIONS)
            && let Some(channel) = channels.get_mut(&row.key_suffix()?)
        {
            channel.exclude_deleted(&row.decode()?);
        }
        if is_search_index_row(&row) { Ok(()) } else { chunker.add(row.family, &row.key, &row.value) }
    })?;
    chunker.add_channels(source, slot, &channels)?;
    chunker.flush()?;
    let catalog = Catalog {
        epoch: replica.end.epoch,
        applied: replica.end.index,
        messages: channels.values().map(ChannelReplica::message_count).sum(),
        tables: chunker.objects,
        packs: Packer { source, writer, slot, channels: &channels }.build_packs(writer.previous_packs(slot)?)?,
    };
    Ok((catalog, channels.values().map(|channel| channel.last_seq).max().unwrap_or(0)))
}

/// Returns whether `row` is a hook task or feed cursor that belongs to the search index. The search index receives
/// messages in the same way as a webhook, and these rows track which messages still have to be indexed.
///
/// These rows are not backed up, because the index is rebuilt after a restore. They also refer to the index of a
/// specific node, which may not exist in the restored cluster.
fn is_search_index_row(row: &Row) -> bool {
    // The key starts with the slot (2 bytes), the table (1 byte) and the id of the hook receiver (2 bytes).
    let [_, _, table::HOOK_TASK | table::FEED_CURSOR, high, low, ..] = row.key[..] else { return false };
    (Receiver::SEARCH..Receiver::FIRST_PLUGIN).contains(&Receiver(u16::from_be_bytes([high, low])))
}

/// Splits a stream of rows into objects (content-defined chunking).
///
/// Boundaries are chosen by key hash, so inserting or deleting a row usually changes only the object that contains it.
/// The other objects can be shared with the previous backup.
struct TableChunker<'a> {
    writer: &'a BackupWriter<'a>,
    /// The encoded rows of the current object.
    rows: Vec<u8>,
    /// The objects written so far.
    objects: Vec<Object>,
}

impl TableChunker<'_> {
    /// Adds these rows of each channel: the head row (the summary of the log), the dirty flag (set if the head row may
    /// be behind the log), the epoch markers and the sender rows (the last seq of each sender).
    ///
    /// A channel number differs between nodes, so it is replaced by the channel's generation, which is the same on all
    /// nodes and unique within the slot.
    fn add_channels(&mut self, source: &Source<'_>, slot: SlotId, channels: &ChannelReplicas) -> Result<()> {
        let mut reader = source.read(
            channels.values().flat_map(|channel| [channel.epoch_markers_range(slot), channel.senders_range(slot)]),
        );
        for (&generation, ChannelReplica { key, head, dirty, .. }) in channels {
            let channel_no = ChannelNo(generation);
            self.add(Family::Raft, &keys::head(slot, key), &ChannelHead { channel_no, ..head.clone() }.to_bytes())?;
            if *dirty {
                self.add(Family::Raft, &keys::dirty(slot, key), &[])?;
            }
            // `next_row` returns `None` at the end of each range, so this loop reads the epoch markers and the next
            // loop reads the sender rows.
            while let Some(row) = reader.next_row()? {
                // The rows are decoded only to detect corruption.
                row.decode::<EpochMarkerRow>()?;
                self.add(
                    Family::EpochMarkers,
                    &keys::epoch_marker(slot, channel_no, Epoch(row.key_suffix()?)),
                    &row.value,
                )?;
            }
            let (senders_prefix, _) = keys::index_range(slot, table::SENDER, channel_no);
            while let Some(row) = reader.next_row()? {
                row.decode::<Counter>()?;
                let uid = row.key.get(senders_prefix.len()..).ok_or_else(|| row.corruption_error())?;
                self.add(Family::Index, &[&senders_prefix[..], uid].concat(), &row.value)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
        rows::encode_row(&mut self.rows, family, key, value);
        let is_boundary =
            crc32fast::hash(key) < u32::MAX / limits::OBJECT_ROWS_AVG || self.rows.len() >= limits::OBJECT_BYTES;
        if is_boundary { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.rows.is_empty() {
            self.objects.push(self.writer.put(&self.rows)?);
            self.rows.clear();
        }
        Ok(())
    }
}
