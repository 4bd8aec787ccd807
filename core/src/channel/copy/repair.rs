//! Reads or replaces a single row for a row repair (`cluster/bulk_sync/row_repair.rs`).
//!
//! Only a corrupt row is replaced. The copy must have the generation of the log and the epoch that the log has at that
//! seq, so it is the same entry. The entry must be committed or the channel locked, so that it is not truncated.
//!
//! If the head row is corrupt, the identity rows name its log. That log can still provide copies, and `rebuild.rs`
//! computes its head row.

use super::get;
use super::rebuild::{HeadBuilder, StoredLog};
use crate::channel::log::{LogId, SeqRange};
use crate::channel::replica::write_message_rows;
use crate::channel::{Channels, limits};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, ChannelNo, Epoch, Position, SlotId};
use crate::link::bulk_sync::{RowCopy, RowOp, RowResult};
use crate::raft::Log;
use crate::router::Router;
use crate::slot::Slots;
use crate::store::retention::Deletions;
use crate::store::rows::{ChannelHead, EpochMarkerRow, GenerationRow, LogCheckpoint, LogIdentity, RowFormat};
use crate::store::{Family, Page, Query, QueryResult, Record, keys};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use core::ops::ControlFlow;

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
    /// Whether the channel has a dirty row. Unknown during the first load.
    is_dirty: bool,
    stage: RowStage,
}

/// The load that a [`RowJob`] waits for.
#[derive(Clone, Debug)]
enum RowStage {
    /// The head row and the dirty row.
    Head,
    /// A page of identity rows, because the head row is corrupt.
    Identities,
    /// The rows of [`RowJob::load_log`], for the log with this head row.
    Log(ChannelHead),
    /// A page for the new head row.
    Rebuild(Box<HeadBuilder>),
}

/// The next action of a [`RowJob`].
pub(crate) enum RowAction {
    Load(Vec<Query>),
    /// Sync the write batch, and then respond with [`RowResult::Done`].
    Sync,
    Respond(RowResult),
}

/// Decodes a page that has all epoch markers of a log.
fn decode_epochs(markers: QueryResult) -> Option<Log> {
    let (rows, _) = markers.into_page().ok().filter(|(_, more)| !more)?;
    let decode =
        |(key, row): &(Bytes, Bytes)| Some((Epoch(keys::parse_log_seq(key)?), EpochMarkerRow::decode(row).ok()?.at));
    Some(Log::recover(Position::default(), rows.iter().map(decode).collect::<Option<_>>()?, 0))
}

/// Encodes `head` for another replica, with its last epoch markers if they are known.
fn encode_copy(head: &ChannelHead, epochs: Option<Log>) -> Bytes {
    let markers = epochs.as_ref().map_or(&[][..], Log::markers);
    // A running channel may have added markers since its head row was read.
    let Some(last) = markers.iter().position(|(epoch, _)| *epoch == head.end.epoch) else { return head.to_bytes() };
    let mut row = Vec::new();
    head.encode_with_checkpoint(&markers[(last + 1).saturating_sub(LogCheckpoint::MARKERS_MAX)..=last], 0, &mut row);
    row.into()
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
        let head = match core::mem::replace(&mut self.stage, RowStage::Head) {
            RowStage::Head => return self.on_head(slots, results.next()?, results.next()?),
            RowStage::Identities => return self.on_identities(ctx, slots, channels, results.next()?),
            RowStage::Rebuild(builder) => return self.continue_rebuild(ctx, channels, builder, results.next()?),
            RowStage::Log(head) => head,
        };
        // A deletion that was applied during the load counts too, because its rows may already be gone.
        let [generation_row, deletions] = self.deletion_keys(&head).map(|key| {
            let loaded = results.next().and_then(|result| result.into_row().ok());
            let applied = slots.finish_read(self.slot, &key, loaded.clone());
            loaded.map(|_| applied)
        });
        let row = results.next()?;
        let epochs = decode_epochs(results.next()?);
        // Tables that lack the generation row may also lack the deletions.
        let generation_row = generation_row.flatten().and_then(|row| GenerationRow::decode(&row).ok());
        let deleted = deletions
            .filter(|_| generation_row.is_some_and(|row| row.generation == head.generation))
            .and_then(|row| row.as_ref().map(Deletions::decode).transpose().ok())
            .map(|row| row.map(|row| row.seqs).unwrap_or_default());
        let respond = |row| Some(RowAction::Respond(RowResult::Copy(RowCopy { generation: head.generation, row })));
        match &self.op {
            RowOp::Write(..) if row != QueryResult::Unreadable(StoreFault::Corrupt) && !row.has_wrong_checksum() => {
                Some(RowAction::Respond(RowResult::Intact))
            }
            RowOp::Write(seq, copy) => {
                let entry = Position { epoch: epochs?.epoch_of(*seq), index: *seq };
                let action = self.write(ctx, &head, entry, copy.as_ref(), deleted?.contains(*seq))?;
                // The copy may have a payload that this replica has already removed.
                channels.gc.restart_redaction(ctx, (self.slot, head.generation));
                channels.gc.schedule_pruning(ctx, (self.slot, head.generation));
                Some(action)
            }
            RowOp::RebuildHead(copy) => {
                let last_seq = |(rows, _): Page| rows.first().map_or(Some(0), |(key, _)| keys::parse_log_seq(key));
                let log = StoredLog {
                    id: LogId { slot: self.slot, channel_no: head.channel_no },
                    channel: self.channel.clone(),
                    is_dirty: self.is_dirty,
                    epochs: epochs?,
                    last_row: row.into_page().ok().and_then(last_seq),
                    deleted: deleted?,
                };
                let checkpoint = ChannelHead::decode_with_checkpoint(&copy.row).ok().and_then(|(_, c)| c);
                let (builder, query) = HeadBuilder::start(ctx, log, head, checkpoint);
                self.stage = RowStage::Rebuild(Box::new(builder));
                Some(RowAction::Load(vec![query]))
            }
            RowOp::ReadHead => respond(encode_copy(&head, epochs)),
            _ => respond(row.into_row().ok()??),
        }
    }

    /// Handles the first load.
    fn on_head(&mut self, slots: &mut Slots, head: QueryResult, dirty: QueryResult) -> Option<RowAction> {
        let is_head_readable = head.is_readable();
        self.is_dirty = dirty != QueryResult::Point(None);
        match (&self.op, QueryResult::decode_row::<ChannelHead>(Some(head))) {
            (RowOp::Write(..) | RowOp::RebuildHead(_), _) if !dirty.is_readable() => None,
            (RowOp::Read(_) | RowOp::Write(..) | RowOp::ReadHead, Ok(head)) => Some(self.load_log(slots, head?)),
            (RowOp::Read(_), Err(_)) => Some(self.load_identities(None)),
            (RowOp::Write(..) | RowOp::ReadHead, Err(_)) => None,
            (_, Ok(_)) => Some(RowAction::Respond(RowResult::Intact)),
            _ if !self.is_locked || !is_head_readable => None,
            (RowOp::CheckHead, _) => Some(RowAction::Respond(RowResult::Done)),
            (RowOp::DeleteHead | RowOp::RebuildHead(_), _) => Some(self.load_identities(None)),
        }
    }

    /// Passes `page` to `builder`, and syncs the head row once it is written.
    fn continue_rebuild(
        &mut self,
        ctx: &mut Ctx,
        channels: &mut Channels,
        mut builder: Box<HeadBuilder>,
        page: QueryResult,
    ) -> Option<RowAction> {
        match builder.on_loaded(ctx, page)? {
            ControlFlow::Continue(query) => {
                self.stage = RowStage::Rebuild(builder);
                Some(RowAction::Load(vec![query]))
            }
            ControlFlow::Break(generation) => {
                channels.gc.schedule_pruning(ctx, (self.slot, generation));
                Some(RowAction::Sync)
            }
        }
    }

    /// Loads the [`Self::deletion_keys`], one message and the epoch markers of the log of `head`. The message is the
    /// last one unless the operation names a seq.
    fn load_log(&mut self, slots: &mut Slots, head: ChannelHead) -> RowAction {
        let slot = self.slot;
        let log = LogId { slot, channel_no: head.channel_no };
        let mut queries = Vec::from(self.deletion_keys(&head).map(|key| {
            slots.start_read(slot, &key);
            get(Family::Meta, key)
        }));
        let [from, to] =
            [0, u64::MAX].map(|epoch| Bytes::copy_from_slice(&keys::epoch_marker(slot, head.channel_no, Epoch(epoch))));
        let rows_max = limits::LOAD_KEYS_MAX as u32;
        let bytes_max = limits::SYNC_INDEX_PAGE_BYTES;
        queries.push(match self.op {
            RowOp::Read(seq) | RowOp::Write(seq, _) => log.get(seq),
            _ => log.scan(SeqRange::descending(0, u64::MAX), 1, limits::SYNC_CHUNK_BYTES),
        });
        queries.push(Query::page(Family::EpochMarkers, (from, to), rows_max, bytes_max));
        self.stage = RowStage::Log(head);
        RowAction::Load(queries)
    }

    /// Loads the identity rows below the key `to`, newest first. `None` means no bound.
    fn load_identities(&mut self, to: Option<Bytes>) -> RowAction {
        self.stage = RowStage::Identities;
        let to = to.unwrap_or_else(|| keys::table_end(self.slot, keys::table::LOG_IDENTITY));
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
            return rows.pop().filter(|_| more).map(|(key, _)| self.load_identities(Some(key)));
        };
        if self.op != RowOp::DeleteHead {
            cover!(ctx, "message read despite a corrupt head row", self.is_read());
            let copy = match &self.op {
                // Without a copy, all messages of a dirty log would be delivered again.
                RowOp::RebuildHead(copy) if self.is_dirty || !copy.row.is_empty() => {
                    ChannelHead::decode(&copy.row).ok().filter(|head| head.generation == generation)?
                }
                _ => ChannelHead::default(),
            };
            return Some(self.load_log(slots, ChannelHead { channel_no, generation, ..copy }));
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
        head: &ChannelHead,
        Position { epoch, index: seq }: Position,
        copy: Option<&RowCopy>,
        is_deleted: bool,
    ) -> Option<RowAction> {
        let log = LogId { slot: self.slot, channel_no: head.channel_no };
        let key = keys::log(log.slot, log.channel_no, seq);
        if !self.is_locked && seq > head.hw.max(self.committed) {
            return None;
        }
        if (is_deleted && seq <= head.distributed) || (self.is_locked && !self.is_dirty && seq > head.end.index) {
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
        (RowJob { slot, channel, op, is_locked, committed, is_dirty: false, stage: RowStage::Head }, queries)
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
