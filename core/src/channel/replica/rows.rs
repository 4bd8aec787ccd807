//! Translates the writes of a channel's Raft replica into store rows (docs/internals/storage.md):
//!
//! - A *log row* holds one message, as an encoded [`Record`].
//! - *Index rows* locate a message by its id or by the users in its audience. The *dedup row* is the index row that
//!   locates it by sender and `client_msg_no`, to detect duplicate SENDs.
//! - An *epoch marker* is the first log item of each leader, like Raft's no-op entry.
//! - The *head row* summarizes the log.
//! - The *dirty row* exists while the head row may be out of date.

use crate::channel::limits;
use crate::channel::log::LogId;
use crate::channel::{Channel, Channels};
use crate::ctx::Ctx;
use crate::ids::{Epoch, Position};
use crate::raft::group::Op;
use crate::raft::message::{Body, Entry, Item};
use crate::router::Router;
use crate::store::rows::{CorruptRow, DedupRow, EpochMarkerRow, MessageLocation, RowFormat};
use crate::store::{Family, Record, WriteBatch, keys};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// Encodes log rows into slices of shared chunks, to avoid one allocation per row.
#[derive(Clone, Debug, Default)]
pub(super) struct RowEncoder {
    scratch: Vec<u8>,
    chunk: BytesMut,
}

impl RowEncoder {
    pub fn encode(&mut self, record: &Record) -> Bytes {
        self.scratch.clear();
        record.encode(&mut self.scratch);
        if self.chunk.capacity() < self.scratch.len() {
            self.chunk = BytesMut::with_capacity(limits::FRAME_CHUNK_BYTES.max(self.scratch.len()));
        }
        self.chunk.extend_from_slice(&self.scratch);
        self.chunk.split().freeze()
    }
}

impl Channels {
    /// Adds the rows for one Raft write operation to the current write batch.
    ///
    /// # Errors
    ///
    /// Fails if the leader sent an entry that is not a valid message of this channel, or if the operation is a hard
    /// state, a snapshot or a log compaction, which channel logs do not support.
    pub(super) fn write_op(&mut self, ctx: &mut Router, index: u32, op: Op) -> Result<(), CorruptRow> {
        let channel = &mut self.slab[index as usize];
        match op {
            Op::Append(items) => {
                for item in items {
                    self.append_item(ctx, index, item)?;
                }
            }
            Op::Truncate(last_kept) => {
                let truncated = channel.replica.group.as_mut().map(|g| g.take_truncated()).unwrap_or_default();
                for entry in &truncated {
                    channel.delete_index_rows(ctx, &mut self.replicas.scratch, entry)?;
                }
                channel.replica.head.truncate(last_kept.index);
                let slot = channel.slot;
                let channel_no = channel.channel_no();
                let from = keys::log(slot, channel_no, last_kept.index + 1);
                let to = keys::log(slot, channel_no, u64::MAX);
                ctx.batch().delete_range(Family::Log, &from, &to);
                let from = keys::epoch_marker(slot, channel_no, Epoch(last_kept.epoch.0 + 1));
                let to = keys::epoch_marker(slot, channel_no, Epoch(u64::MAX));
                ctx.batch().delete_range(Family::EpochMarkers, &from, &to);
                channel.replica.head.request_write();
            }
            Op::CommitHint { .. } => {
                // A channel's Raft group emits this operation when it quiesces (becomes idle). The log then stops
                // changing, so the head row stays up to date and the dirty row can be deleted.
                channel.replica.head.request_write();
                channel.replica.head.clear_dirty(ctx, channel.slot, &channel.key);
                channel.write.release_buffers();
                channel.fanout.release_buffers();
            }
            Op::HardState { .. } | Op::ApplySnapshot { .. } | Op::Compact { .. } => return Err(CorruptRow),
        }
        Ok(())
    }

    /// Writes one epoch marker or entry.
    fn append_item(&mut self, ctx: &mut Router, index: u32, item: Item) -> Result<(), CorruptRow> {
        let channel = &mut self.slab[index as usize];
        let entry = match item {
            Item::EpochMarker { epoch, at } => {
                let key = keys::epoch_marker(channel.slot, channel.channel_no(), epoch);
                ctx.batch().put_with(Family::EpochMarkers, &key, |out| EpochMarkerRow { at }.encode(out));
                channel.replica.head.request_write();
                return Ok(());
            }
            Item::Entry(entry) => entry,
        };
        let row = &match entry.body {
            Body::Data(row) => row,
            // Only the last seq of the range gets a row.
            Body::Pruned { .. } => self.replicas.row_encoder.encode(&Record::tombstone(entry.index, entry.epoch)),
            Body::Config(_) => return Err(CorruptRow),
        };
        self.append_row(ctx, index, Position { epoch: entry.epoch, index: entry.index }, row)
    }

    /// Writes the entry whose body is `row`. If this replica proposed the entry, its [`Record`] is still staged.
    /// Otherwise the record is decoded from `row`.
    pub(super) fn append_row(
        &mut self,
        ctx: &mut Router,
        index: u32,
        entry: Position,
        row: &Bytes,
    ) -> Result<(), CorruptRow> {
        let channel = &mut self.slab[index as usize];
        channel.replica.head.on_append(ctx, channel.slot, &channel.key, entry.index);
        match self.writes.take_staged() {
            Some(staged) => {
                channel.replica.head.advance_flush(ctx.now.mono);
                let hash = staged.dedup_hash();
                channel.write_entry_rows(ctx, &mut self.replicas.scratch, entry.index, row, &staged.record, hash);
                if hash.is_some() {
                    // The message may reuse the dedup key of an erased message that is being pruned.
                    self.gc.preserve_dedup_key(&self.replicas.scratch);
                }
                self.reads.cache_row(ctx, &mut channel.fanout, entry.index, row);
                channel.write.await_commit(channel.key.clone(), entry.index, staged);
            }
            None => {
                let record = Record::decode(entry.index, row)?;
                if record.epoch != entry.epoch {
                    return Err(CorruptRow);
                }
                if record.is_tombstone() {
                    ctx.batch().put(Family::Log, &keys::log(channel.slot, channel.channel_no(), entry.index), row);
                    // The tombstone of a pruned message shows that it was committed and distributed. Write the head row
                    // in the same batch, so that the replica still knows both facts after a restart.
                    channel.replica.head.request_write();
                    channel.last_active = ctx.now.mono;
                    return Ok(());
                }
                let has_dedup_key = !record.client_msg_no.is_empty();
                let hash = has_dedup_key.then(|| record.sent_hash());
                channel.write_entry_rows(ctx, &mut self.replicas.scratch, entry.index, row, &record, hash);
                if has_dedup_key {
                    // `write_entry_rows` left the key of the new dedup row in `scratch`. The pruner, which removes the
                    // rows of deleted messages, must not delete this row.
                    self.gc.preserve_dedup_key(&self.replicas.scratch);
                }
                channel.write.on_entry_replicated();
                channel.last_active = ctx.now.mono;
            }
        }
        Ok(())
    }
}

/// Writes the log row of a message and its index rows. Leaves the key of the dedup row in `scratch`.
///
/// `hash` is the payload hash to store in the dedup row. If the message has no `client_msg_no`, `hash` is `None` and no
/// dedup row is written.
#[inline]
pub(in crate::channel) fn write_message_rows(
    batch: &mut WriteBatch,
    scratch: &mut BytesMut,
    LogId { slot, channel_no }: LogId,
    seq: u64,
    row: &Bytes,
    record: &Record,
    hash: Option<u64>,
) {
    batch.put(Family::Log, &keys::log(slot, channel_no, seq), row);
    if let Some(payload_hash) = hash {
        keys::dedup_into(scratch, slot, channel_no, &record.from_uid, &record.client_msg_no);
        let row = DedupRow { seq, message_id: record.message_id, payload_hash };
        batch.put_with(Family::Index, scratch, |out| row.encode(out));
    }
    let location = MessageLocation { channel_no, seq };
    batch.put_with(Family::Index, &keys::message_id(slot, record.message_id), |out| location.encode(out));
    if !record.audience().is_empty() {
        keys::audience_keys(slot, channel_no, record).for_each(|key| batch.put(Family::Index, &key, &[]));
    }
}

impl Channel {
    /// Writes the rows of an entry with [`write_message_rows`], and updates the head state.
    fn write_entry_rows(
        &mut self,
        ctx: &mut Ctx,
        scratch: &mut BytesMut,
        seq: u64,
        row: &Bytes,
        record: &Record,
        hash: Option<u64>,
    ) {
        write_message_rows(ctx.batch(), scratch, self.log_id(), seq, row, record, hash);
        if !record.audience().is_empty() {
            self.replica.head.record_audience(seq);
        }
        self.write.set_last_timestamp(record.timestamp_ms);
        self.replica.head.record_message(seq, record, self.hw());
    }

    /// Deletes the index rows that [`Self::write_entry_rows`] wrote for an entry that was truncated.
    fn delete_index_rows(&self, ctx: &mut Ctx, scratch: &mut BytesMut, entry: &Entry) -> Result<(), CorruptRow> {
        let Body::Data(row) = &entry.body else { return Err(CorruptRow) };
        let record = Record::decode(entry.index, row)?;
        self.delete_dedup_row(ctx, scratch, &record);
        ctx.batch().delete(Family::Index, &keys::message_id(self.slot, record.message_id));
        keys::audience_keys(self.slot, self.channel_no(), &record)
            .for_each(|key| ctx.batch().delete(Family::Index, &key));
        Ok(())
    }

    fn delete_dedup_row(&self, ctx: &mut Ctx, scratch: &mut BytesMut, record: &Record) {
        keys::dedup_into(scratch, self.slot, self.channel_no(), &record.from_uid, &record.client_msg_no);
        ctx.batch().delete(Family::Index, scratch);
    }

    /// Adds the current head row to the write batch.
    pub(super) fn write_head(&mut self, ctx: &mut Ctx) {
        self.replica.head.write(
            ctx,
            self.slot,
            &self.key,
            self.replica.group.as_deref(),
            self.write.last_timestamp_ms(),
        );
    }
}
