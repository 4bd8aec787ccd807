//! Reads or replaces a single row for a row repair (`cluster/bulk_sync/row_repair.rs`).
//!
//! Only a corrupt row is replaced. The copy must have the generation of the log and the epoch that the log has at that
//! seq, so it is the same entry. The entry must be committed or the channel locked, so that it is not truncated.
//!
//! A head row is rebuilt only for a log without a dirty row, whose entries are all committed. The new row covers all of
//! them and the log's own epoch markers, so the replica forgets nothing, and one copy is enough.

use super::get;
use crate::channel::log::LogId;
use crate::channel::replica::write_message_rows;
use crate::channel::{Channels, limits};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, ChannelNo, Epoch, Position, SlotId};
use crate::link::bulk_sync::{RowCopy, RowOp, RowResult};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{ChannelHead, EpochMarkerRow, GenerationRow, LogIdentity, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::vec;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// One [`RowOp`] in progress. It must end with [`Channels::finish_row_job`].
#[derive(Clone, Debug)]
pub(crate) struct RowJob {
    slot: SlotId,
    channel: ChannelKey,
    op: RowOp,
    /// Whether the channel was not running at the start, and cannot start until the job ends.
    is_locked: bool,
    /// The last seq that the running channel had committed and stored at the start, or 0.
    committed: u64,
    /// The head row and whether the channel is dirty. `None` during the first load.
    head: Option<(ChannelHead, bool)>,
    /// Whether the job is searching the identity rows for the log of an undecodable head row.
    is_searching: bool,
}

/// The next action of a [`RowJob`].
pub(crate) enum RowAction {
    Load(Vec<Query>),
    /// Sync the write batch, and then respond with [`RowResult::Done`].
    Sync,
    Respond(RowResult),
}

/// Returns the epoch of the entry `seq` according to a complete page of epoch markers.
fn epoch_of(seq: u64, markers: QueryResult) -> Option<Epoch> {
    let (rows, _) = markers.into_page().ok().filter(|(_, more)| !more)?;
    rows.iter().try_fold(Epoch(0), |epoch, (key, row)| {
        Some(if EpochMarkerRow::decode(row).ok()?.at < seq { Epoch(keys::parse_log_seq(key)?) } else { epoch })
    })
}

/// Returns the end of a quiesced log, if its last row and its epoch markers prove that it ends at the last distributed
/// message of `copy`, the head row of another replica.
fn matching_end(copy: &ChannelHead, last_row: QueryResult, markers: QueryResult, deleted: &SeqSet) -> Option<Position> {
    let (rows, _) = last_row.into_page().ok()?;
    let (markers, _) = markers.into_page().ok().filter(|(_, more)| !more)?;
    let (epoch, marker_at) = match markers.last() {
        Some((key, row)) => (Epoch(keys::parse_log_seq(key)?), EpochMarkerRow::decode(row).ok()?.at),
        None => (Epoch(0), 0),
    };
    let last_seq = rows.first().map_or(Some(0), |(key, _)| keys::parse_log_seq(key))?.max(marker_at);
    // Pruned messages have no rows, so the log may extend over the deleted seqs that follow.
    let index = deleted.first_outside(last_seq.checked_add(1)?) - 1;
    let has_all_markers = index == last_seq || epoch == copy.end.epoch;
    let is_same_end = index == copy.distributed;
    (is_same_end && has_all_markers).then_some(Position { epoch, index })
}

/// Deletes a log and the rows that are keyed by its channel number, except for its identity row.
fn delete_log(ctx: &mut Ctx, slot: SlotId, channel_no: ChannelNo) {
    let batch = ctx.batch();
    batch.delete_range(Family::Log, &keys::log(slot, channel_no, 0), &keys::log(slot, channel_no, u64::MAX));
    batch.delete_range(
        Family::EpochMarkers,
        &keys::epoch_marker(slot, channel_no, Epoch(0)),
        &keys::epoch_marker(slot, channel_no, Epoch(u64::MAX)),
    );
    for table in [keys::table::DEDUP, keys::table::SENDER, keys::table::AUDIENCE] {
        let (from, to) = keys::index_range(slot, table, channel_no);
        batch.delete_range(Family::Index, &from, &to);
    }
}

impl RowJob {
    /// Returns whether the job only reads a row.
    pub const fn is_read(&self) -> bool {
        matches!(self.op, RowOp::Read(_) | RowOp::ReadHead)
    }

    /// Returns the keys of the rows that say whether a message is deleted.
    fn deletion_keys(&self, head: &ChannelHead) -> [Bytes; 2] {
        [keys::generation_row(self.slot, &self.channel), keys::deletions(self.slot, head.generation)]
    }

    /// Handles a load. `results` is empty if the job is abandoned. Returns `None` if the operation is rejected.
    pub fn on_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        channels: &mut Channels,
        results: Vec<QueryResult>,
    ) -> Option<RowAction> {
        let mut results = results.into_iter();
        if self.is_searching {
            return self.on_identities(ctx, slots, channels, results.next()?);
        }
        let Some((head, _)) = &self.head else { return self.on_head(slots, results.next()?, results.next()?) };
        // A deletion that was applied during the load counts too, because its rows may already be gone.
        let [generation_row, deletions] = self.deletion_keys(head).map(|key| {
            let loaded = results.next().and_then(|result| result.into_row().ok());
            let applied = slots.finish_read(self.slot, &key, loaded.clone());
            loaded.map(|_| applied)
        });
        let row = results.next()?;
        let markers = results.next()?;
        match &self.op {
            RowOp::Write(seq, copy) => {
                // Tables that lack the generation row may also lack the deletions.
                GenerationRow::decode(&generation_row??).ok()?;
                if !(row == QueryResult::Unreadable(StoreFault::Corrupt) || row.has_wrong_checksum()) {
                    return Some(RowAction::Respond(RowResult::Intact));
                }
                let deletions = deletions?.as_ref().map(Deletions::decode).transpose().ok()?;
                let is_deleted = deletions.is_some_and(|row| row.seqs.contains(*seq));
                let action = self.write(ctx, (*seq, epoch_of(*seq, markers)?), copy.as_ref(), is_deleted)?;
                // The copy may have a payload that this replica has already removed.
                channels.gc.restart_redaction(ctx, (self.slot, head.generation));
                channels.gc.schedule_pruning(ctx, (self.slot, head.generation));
                Some(action)
            }
            RowOp::RebuildHead(_) => {
                let deletions = deletions?.as_ref().map(Deletions::decode).transpose().ok()?;
                let end = matching_end(head, row, markers, &deletions.map(|row| row.seqs).unwrap_or_default())?;
                let mut head = ChannelHead { epoch: end.epoch, end, hw: end.index, ..head.clone() };
                // The other replica may have later messages.
                head.record_silence(end.index + 1, false, end.index);
                ctx.batch().put_with(Family::Raft, &keys::head(self.slot, &self.channel), |out| head.encode(out));
                channels.gc.schedule_pruning(ctx, (self.slot, head.generation));
                Some(RowAction::Sync)
            }
            _ => {
                let copy = RowCopy { generation: head.generation, row: row.into_row().ok()?? };
                Some(RowAction::Respond(RowResult::Copy(copy)))
            }
        }
    }

    /// Handles the first load.
    fn on_head(&mut self, slots: &mut Slots, head: QueryResult, dirty: QueryResult) -> Option<RowAction> {
        let slot = self.slot;
        let row = head.into_row().ok()?;
        let head = row.as_ref().map(ChannelHead::decode).transpose();
        let seq = match self.op {
            RowOp::Read(seq) | RowOp::Write(seq, _) => seq,
            RowOp::ReadHead => {
                let copy = RowCopy { generation: head.ok()??.generation, row: row? };
                return Some(RowAction::Respond(RowResult::Copy(copy)));
            }
            _ if head.is_ok() => return Some(RowAction::Respond(RowResult::Intact)),
            _ if !self.is_locked => return None,
            RowOp::CheckHead => return Some(RowAction::Respond(RowResult::Done)),
            RowOp::RebuildHead(_) if dirty != QueryResult::Point(None) => return None,
            RowOp::DeleteHead | RowOp::RebuildHead(_) => {
                self.is_searching = true;
                return Some(self.load_identities(keys::table_end(slot, keys::table::LOG_IDENTITY)));
            }
        };
        let head = head.ok()??;
        let is_dirty = dirty.into_row().ok()?.is_some();
        let message = get(Family::Log, Bytes::copy_from_slice(&keys::log(slot, head.channel_no, seq)));
        Some(self.load_log(slots, head, is_dirty, message))
    }

    /// Loads the [`Self::deletion_keys`], `message` and the epoch markers of the log of `head`.
    fn load_log(&mut self, slots: &mut Slots, head: ChannelHead, is_dirty: bool, message: Query) -> RowAction {
        let slot = self.slot;
        let mut queries = Vec::from(self.deletion_keys(&head).map(|key| {
            slots.start_read(slot, &key);
            get(Family::Meta, key)
        }));
        let [from, to] =
            [0, u64::MAX].map(|epoch| Bytes::copy_from_slice(&keys::epoch_marker(slot, head.channel_no, Epoch(epoch))));
        let rows_max = limits::LOAD_KEYS_MAX as u32;
        let bytes_max = limits::SYNC_INDEX_PAGE_BYTES;
        queries.push(message);
        queries.push(Query::page(Family::EpochMarkers, (from, to), rows_max, bytes_max));
        self.head = Some((head, is_dirty));
        RowAction::Load(queries)
    }

    /// Loads the identity rows below the key `to`, newest first.
    fn load_identities(&self, to: Bytes) -> RowAction {
        let from = keys::singleton(self.slot, keys::table::LOG_IDENTITY);
        let rows_max = limits::LOAD_KEYS_MAX as u32;
        let bytes_max = limits::SYNC_CHUNK_BYTES as u32;
        RowAction::Load(vec![Query::Range { family: Family::Index, from, to, rows_max, bytes_max, reverse: true }])
    }

    /// Continues with the head row once `page` names its log. Erasure and retention could not find a log without a head
    /// row, so both are deleted together.
    fn on_identities(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        channels: &mut Channels,
        page: QueryResult,
    ) -> Option<RowAction> {
        let slot = self.slot;
        let (mut rows, more) = page.into_page().ok()?;
        let found = rows.iter().find_map(|(key, row)| {
            let identity = LogIdentity::decode(row).ok().filter(|identity| identity.channel == self.channel)?;
            Some((ChannelNo(keys::parse_numbered(key)?), identity.generation))
        });
        let Some((channel_no, generation)) = found else {
            return rows.pop().filter(|_| more).map(|(key, _)| self.load_identities(key));
        };
        if let RowOp::RebuildHead(copy) = &self.op {
            let head = ChannelHead::decode(&copy.row).ok().filter(|head| head.generation == generation)?;
            let [from, to] = [0, u64::MAX].map(|seq| Bytes::copy_from_slice(&keys::log(slot, channel_no, seq)));
            let bytes_max = limits::SYNC_CHUNK_BYTES as u32;
            let last_row = Query::Range { family: Family::Log, from, to, rows_max: 1, bytes_max, reverse: true };
            self.is_searching = false;
            return Some(self.load_log(slots, ChannelHead { channel_no, ..head }, false, last_row));
        }
        // The message id rows remain until the new copy overwrites them.
        delete_log(ctx, slot, channel_no);
        ctx.batch().put(Family::Index, &keys::log_identity(slot, channel_no), &LogIdentity::default().to_bytes());
        ctx.batch().delete(Family::Raft, &keys::head(slot, &self.channel));
        ctx.batch().delete(Family::Raft, &keys::dirty(slot, &self.channel));
        // The new copy may have messages that this replica has already pruned.
        ctx.batch().delete(Family::Raft, &keys::pruned(slot, generation));
        channels.gc.restart_redaction(ctx, (slot, generation));
        channels.on_messages_deleted(ctx, &self.channel, (slot, generation));
        Some(RowAction::Sync)
    }

    /// Replaces the corrupt row of the entry `seq`. In a corrupt block, a row that does not exist is corrupt too.
    fn write(
        &self,
        ctx: &mut Ctx,
        (seq, epoch): (u64, Epoch),
        copy: Option<&RowCopy>,
        is_deleted: bool,
    ) -> Option<RowAction> {
        let (head, is_dirty) = self.head.as_ref()?;
        let log = LogId { slot: self.slot, channel_no: head.channel_no };
        let key = keys::log(log.slot, log.channel_no, seq);
        if !self.is_locked && seq > head.hw.max(self.committed) {
            return None;
        }
        if (is_deleted && seq <= head.distributed) || (self.is_locked && !is_dirty && seq > head.end.index) {
            ctx.batch().delete(Family::Log, &key);
        } else if is_deleted {
            ctx.batch().put_with(Family::Log, &key, |out| Record::tombstone(seq, epoch).encode(out));
        } else {
            let RowCopy { row, .. } = copy.filter(|copy| copy.generation == head.generation)?;
            let record = Record::decode(seq, row).ok().filter(|r| r.epoch == epoch && !r.is_tombstone())?;
            if seq <= head.end.index.max(self.committed) {
                ctx.batch().put(Family::Log, &key, row);
            } else if record.audience().is_empty() || seq <= head.audience_to {
                // The end of a dirty log is unknown, so the entry may have no index rows yet.
                let hash = (!record.client_msg_no.is_empty()).then(|| record.sent_hash());
                write_message_rows(ctx.batch(), &mut BytesMut::new(), log, seq, row, &record, hash);
            } else {
                return None;
            }
        }
        Some(RowAction::Sync)
    }
}

impl Channels {
    /// Starts `op`, and locks the channel unless it is running. Returns the job and the queries of its first load.
    pub(crate) fn start_row_job(&mut self, slot: SlotId, channel: ChannelKey, op: RowOp) -> (RowJob, Vec<Query>) {
        let running = self.find(&channel).filter(|c| !c.lifecycle.is_stopped());
        let committed = running.and_then(|c| c.replica.group()).map_or(0, |g| g.hw().min(g.durable().index));
        let is_locked = running.is_none() && !self.copies.locked.contains_key(&channel);
        if is_locked {
            self.copies.locked.insert(channel.clone(), None);
        }
        let queries =
            vec![get(Family::Raft, keys::head(slot, &channel)), get(Family::Raft, keys::dirty(slot, &channel))];
        (RowJob { slot, channel, op, is_locked, committed, head: None, is_searching: false }, queries)
    }

    /// Unlocks the channel of `job`, whose write must be durable.
    pub(crate) fn finish_row_job(&mut self, ctx: &mut Router, slots: &mut Slots, job: &RowJob) {
        if job.is_locked
            && let Some((load, results)) = self.copies.locked.remove(&job.channel).flatten()
        {
            load.dispatch(ctx, self, slots, results);
        }
    }
}
