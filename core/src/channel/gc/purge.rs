//! *Purges* (deletes) obsolete logs, which no longer belong to any channel, for example because the channel was
//! deleted.
//!
//! Each message also has a row in the `index` column family. That row is keyed by the message ID and must be deleted
//! too. To find these IDs, the log is scanned one page at a time. The log itself is removed at the end with one range
//! delete. Deleting the log page by page would be slower, because each read would have to skip more deleted rows
//! (docs/internals/storage.md).

use super::range_query;
use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange, decode_row};
use crate::channel::{ChannelLoad, ChannelTimer, Channels};
use crate::ctx::{Ctx, PersistWaiter, Timer};
use crate::ids::{ChannelNo, Epoch, SlotId};
use crate::output::PersistClass;
use crate::reclaim::{Job, JobId};
use crate::router::Router;
use crate::store::{Family, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// A job that deletes one obsolete log.
#[derive(Clone, Debug)]
pub(super) struct ObsoleteLog {
    slot: SlotId,
    channel_no: ChannelNo,
    /// The first seq that has not been scanned yet.
    next_seq: u64,
}

impl ObsoleteLog {
    pub const fn new(slot: SlotId, channel_no: ChannelNo) -> Self {
        Self { slot, channel_no, next_seq: 0 }
    }
}

impl Job for ObsoleteLog {
    const TIMER: Timer = Timer::Channel(ChannelTimer::ObsoleteLogs);

    fn id(&self) -> JobId {
        (self.slot, self.channel_no.0)
    }

    fn read(&self, ctx: &mut Ctx) {
        let (log, seqs) =
            (LogId { slot: self.slot, channel_no: self.channel_no }, SeqRange::ascending(self.next_seq, u64::MAX));
        let query = log.scan(seqs, ctx.config.page_sizes.purge, limits::APPEND_BYTES_MAX);
        ctx.load(ChannelLoad::ObsoleteLogRows { slot: self.slot, channel_no: self.channel_no }, [query]);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::obsolete_log(slot, ChannelNo(from)), keys::table_end(slot, keys::table::OBSOLETE_LOG));
        ctx.load(ChannelLoad::ObsoleteLogs, [range_query(ctx, Family::Raft, from, to)]);
    }

    fn from_list_row((slot, channel_no): JobId, _: &Bytes) -> Option<Self> {
        Some(Self::new(slot, ChannelNo(channel_no)))
    }
}

/// Deletes the index rows that map message ids to these log rows.
fn delete_message_id_rows(ctx: &mut Ctx, slot: SlotId, rows: &[(Bytes, Bytes)]) {
    let batch = ctx.batch();
    for row in rows {
        // If the row is corrupt, its message id is unknown, so its row in the message id index is not deleted. This is
        // harmless, because a lookup through that index row finds no message.
        if let Ok(record) = decode_row(row) {
            batch.delete(Family::Index, &keys::message_id(slot, record.message_id));
        }
    }
}

/// Deletes a log and all other rows that are keyed by its channel number.
pub(in crate::channel) fn delete_log(ctx: &mut Ctx, slot: SlotId, channel_no: ChannelNo) {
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
    batch.delete(Family::Index, &keys::log_identity(slot, channel_no));
    batch.delete(Family::Raft, &keys::obsolete_log(slot, channel_no));
}

impl Channels {
    /// Creates purge jobs from a page of the table that lists a slot's obsolete logs.
    ///
    /// `results` is `None` if the load failed. The load is then retried later.
    pub(in crate::channel) fn on_obsolete_list_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.gc.obsolete_logs.on_list(ctx, results);
    }

    /// Deletes the message id rows for one page of an obsolete log. After the last page, also deletes the log.
    ///
    /// `results` is `None` if the load failed. The load is then retried later.
    pub(in crate::channel) fn on_obsolete_rows_loaded(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        channel_no: ChannelNo,
        results: Option<Vec<QueryResult>>,
    ) {
        let id = (slot, channel_no.0);
        let Some((log, (rows, more), _)) = self.gc.obsolete_logs.on_page(ctx, id, results) else { return };
        delete_message_id_rows(ctx, slot, &rows);
        if !more {
            delete_log(ctx, slot, channel_no);
        }
        ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        log.next_seq = rows.last().and_then(|(key, _)| keys::parse_log_seq(key)).map_or(0, |last| last + 1);
        self.gc.obsolete_logs.finish_page(ctx, id, !more);
    }

    /// Retries a failed read of an obsolete log or of a slot's list of obsolete logs.
    pub(in crate::channel) fn on_obsolete_timer(&mut self, ctx: &mut Router) {
        self.gc.obsolete_logs.on_timer(ctx);
    }
}
