//! Writes a chunk at the replica that misses the data.
//!
//! The whole chunk is one write batch: log rows, index rows, epoch markers and head rows. A crash therefore leaves each
//! log valid and quiesced, and its head row says where the copy continues. The head row counts all copied messages as
//! distributed, so the copy causes no push and no hook event.

use super::{get, head_status, needs_deletions, summarize_message};
use crate::channel::log::LogId;
use crate::channel::replica::write_message_rows;
use crate::channel::{Channels, limits};
use crate::ctx::Ctx;
use crate::ids::{ChannelNo, Position, SlotId};
use crate::instrument::{DiskFact, Site};
use crate::link::bulk_sync::{CopyError, HeadStatus, LogPart};
use crate::map::BTreeMap;
use crate::raft::Log;
use crate::router::Router;
use crate::slot::Slots;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{ChannelHead, Counter, EpochMarkerRow, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::vec::Vec;
use bytes::BytesMut;
use wukong_proto::Text;

/// The write of one chunk. It must end with [`Channels::finish_copy`], which unlocks its channels.
#[derive(Clone, Debug)]
pub(crate) struct ChunkWriter {
    slot: SlotId,
    /// The parts whose channels this writer has locked, each with its position in the chunk.
    parts: Vec<(usize, LogPart)>,
    /// The result for each part of the chunk. A part counts as failed until it is written.
    results: Vec<Result<(), CopyError>>,
}

/// The target's stored state of one channel.
#[derive(Clone, Debug)]
struct TargetLog {
    /// `None` if the target has no log.
    head: Option<ChannelHead>,
    /// The seqs whose deletion the target has applied. Empty if the part does not depend on them.
    deleted: SeqSet,
}

impl TargetLog {
    /// Consumes the load results of `part`, and checks that the part continues the stored log.
    fn load(part: &LogPart, results: &mut impl Iterator<Item = QueryResult>) -> Result<Self, CopyError> {
        let head = QueryResult::decode_row::<ChannelHead>(results.next());
        let dirty = results.next().map(QueryResult::into_row);
        let generation_row = QueryResult::decode_row::<GenerationRow>(results.next());
        let deletions =
            if needs_deletions(part) { QueryResult::decode_row::<Deletions>(results.next()) } else { Ok(None) };
        let (Ok(head), Some(Ok(dirty)), Ok(Some(generation_row)), Ok(deletions)) =
            (head, dirty, generation_row, deletions)
        else {
            return Err(CopyError::Retry);
        };
        if head.as_ref().is_some_and(|head| head_status(head, dirty.is_some()) != HeadStatus::Quiesced) {
            return Err(CopyError::NeedsRaft);
        }
        let stored = head.as_ref().map_or((part.generation, Position::default()), |head| (head.generation, head.end));
        if generation_row.generation != part.generation || stored != (part.generation, part.prev) {
            return Err(CopyError::Retry);
        }
        Ok(Self { head, deleted: deletions.map(|row| row.seqs).unwrap_or_default() })
    }

    /// Decodes the rows of `part`. Fails if a row is corrupt, or if a seq has no row and is not known to be deleted.
    fn decode_rows(&self, part: &LogPart) -> Result<Vec<Record>, CopyError> {
        let log = Log::recover(part.prev, part.markers.clone(), part.last_seq);
        let mut records = Vec::with_capacity(part.rows.len());
        let mut next_seq = part.prev.index + 1;
        for (seq, row) in &part.rows {
            let record = Record::decode(*seq, row).map_err(|_| CopyError::Retry)?;
            if self.deleted.first_outside(next_seq) < *seq || record.epoch != log.epoch_of(*seq) {
                return Err(CopyError::Retry);
            }
            next_seq = seq + 1;
            records.push(record);
        }
        if self.deleted.first_outside(next_seq) <= part.last_seq { Err(CopyError::Retry) } else { Ok(records) }
    }
}

impl Channels {
    /// Starts writing a chunk: evicts its idle channels and locks them against activation. Returns the writer and the
    /// queries of the load whose results [`Self::write_copy`] needs.
    pub(crate) fn start_copy(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        slot: SlotId,
        chunk: Vec<LogPart>,
    ) -> (ChunkWriter, Vec<Query>) {
        let results = alloc::vec![Err(CopyError::Retry); chunk.len()];
        let mut writer = ChunkWriter { slot, parts: Vec::new(), results };
        let mut queries = Vec::new();
        let mut parts_with_deletions = 0;
        for (at, part) in chunk.into_iter().enumerate() {
            // A correct source ends its chunk at this limit.
            parts_with_deletions += usize::from(needs_deletions(&part));
            if parts_with_deletions > limits::SYNC_LOAD_LOGS_MAX {
                break;
            }
            let key = &part.channel;
            self.evict_if_idle(ctx, slots, key);
            if self.by_key.contains_key(key) {
                writer.results[at] = Err(CopyError::NeedsRaft);
            } else if !self.copies.locked.contains_key(key) {
                self.copies.locked.insert(key.clone(), None);
                queries.extend([
                    get(Family::Raft, keys::head(slot, key)),
                    get(Family::Raft, keys::dirty(slot, key)),
                    get(Family::Meta, keys::generation_row(slot, key)),
                ]);
                let deletions = || get(Family::Meta, keys::deletions(slot, part.generation));
                queries.extend(needs_deletions(&part).then(deletions));
                writer.parts.push((at, part));
            }
        }
        (writer, queries)
    }

    /// Adds the parts that continue their stored logs to the write batch. Returns whether there was such a part.
    pub(crate) fn write_copy(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        writer: &mut ChunkWriter,
        results: Vec<QueryResult>,
    ) -> bool {
        let slot = writer.slot;
        let mut results = results.into_iter();
        let mut scratch = BytesMut::new();
        for (at, part) in &writer.parts {
            writer.results[*at] = TargetLog::load(part, &mut results).and_then(|target| {
                // An activation has started since the channel was locked, and may have read the old head row.
                if self.by_key.contains_key(&part.channel) {
                    return Err(CopyError::NeedsRaft);
                }
                let records = target.decode_rows(part)?;
                if ctx.instruments.inject(Site::CopyRejected, slot) {
                    return Err(CopyError::Retry);
                }
                self.check_target(ctx, slot, part);
                let mut head = target.head.unwrap_or_else(|| {
                    let channel_no = ChannelNo(slots.allocate_channel_no(ctx, slot));
                    ChannelHead { channel_no, generation: part.generation, ..ChannelHead::default() }
                });
                self.write_messages(ctx, &mut scratch, slot, &mut head, part, &records);
                write_senders(ctx, LogId { slot, channel_no: head.channel_no }, &records);
                write_head(ctx, slot, head, part);
                Ok(())
            });
        }
        writer.results.iter().any(Result::is_ok)
    }

    /// Writes the log rows of `part` with their index rows, and summarizes them in `head`.
    fn write_messages(
        &mut self,
        ctx: &mut Ctx,
        scratch: &mut BytesMut,
        slot: SlotId,
        head: &mut ChannelHead,
        part: &LogPart,
        records: &[Record],
    ) {
        let log = LogId { slot, channel_no: head.channel_no };
        for ((seq, row), record) in part.rows.iter().zip(records) {
            if record.is_tombstone() {
                ctx.batch().put(Family::Log, &keys::log(slot, log.channel_no, *seq), row);
                continue;
            }
            let hash = (!record.client_msg_no.is_empty()).then(|| record.sent_hash());
            write_message_rows(ctx.batch(), scratch, log, *seq, row, record, hash);
            if hash.is_some() {
                // The message may reuse the dedup key of a deleted message that is being pruned.
                self.gc.preserve_dedup_key(scratch);
            }
            summarize_message(head, record, *seq);
        }
    }

    /// Unlocks the channels of a chunk, and continues the activations that waited for them. Anything that
    /// [`Self::write_copy`] has written must be durable. Returns the result for each part.
    pub(crate) fn finish_copy(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        writer: ChunkWriter,
    ) -> Vec<Result<(), CopyError>> {
        for (_, part) in writer.parts.iter().filter(|(at, _)| writer.results[*at].is_ok()) {
            let fact = || DiskFact::ChannelLog(part.channel.clone(), part.generation, part.end());
            ctx.instruments.claim("confirms a copy", writer.slot, fact);
        }
        for (_, part) in &writer.parts {
            if let Some((load, results)) = self.copies.locked.remove(&part.channel).flatten() {
                load.dispatch(ctx, self, slots, results);
            }
        }
        writer.results
    }
}

/// Writes the last seq of each sender of `records`, which are in ascending order.
pub(super) fn write_senders(ctx: &mut Ctx, log: LogId, records: &[Record]) {
    let mut last_seqs: BTreeMap<&Text, u64> = BTreeMap::new();
    for record in records.iter().filter(|record| !record.is_tombstone()) {
        last_seqs.insert(&record.from_uid, record.seq);
    }
    for (uid, value) in last_seqs {
        let key = keys::sender(log.slot, log.channel_no, uid);
        ctx.batch().put_with(Family::Index, &key, |out| Counter { value }.encode(out));
    }
}

/// Writes the epoch markers of `part`, and the head row of the log that ends with it.
fn write_head(ctx: &mut Ctx, slot: SlotId, head: ChannelHead, part: &LogPart) {
    for (epoch, at) in part.markers.iter().copied() {
        let key = keys::epoch_marker(slot, head.channel_no, epoch);
        ctx.batch().put_with(Family::EpochMarkers, &key, |out| EpochMarkerRow { at }.encode(out));
    }
    let end = part.end();
    let head = ChannelHead { epoch: end.epoch, end, hw: end.index, distributed: end.index, ..head };
    ctx.batch().put_with(Family::Raft, &keys::head(slot, &part.channel), |out| head.encode(out));
    let identity = head.identity(&part.channel);
    ctx.batch().put_with(Family::Index, &keys::log_identity(slot, head.channel_no), |out| identity.encode(out));
}
