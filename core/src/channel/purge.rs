//! Logs that belong to nobody any more. Their rows are looked at a page at a time, because each names a row of `index` that goes with it.
//! The log itself goes at the end, at once: to read past what is deleted already would cost more with every page (docs/internals/storage.md).

use super::Channels;
use crate::ctx::{Ctx, LoadWaiter, PersistWaiter, Timer};
use crate::ids::{ChannelNo, Epoch, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::reclaim::{Job, JobId};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// A log that has to go.
#[derive(Clone, Debug)]
pub(super) struct ObsoleteLog {
    slot: SlotId,
    channel_no: ChannelNo,
    /// All of it below this seq was looked at.
    next_seq: u64,
}

impl ObsoleteLog {
    pub const fn new(slot: SlotId, channel_no: ChannelNo) -> Self {
        Self { slot, channel_no, next_seq: 0 }
    }
}

impl Job for ObsoleteLog {
    const TIMER: Timer = Timer::ObsoleteLogs;

    fn id(&self) -> JobId {
        (self.slot, self.channel_no.0)
    }

    fn read(&self, ctx: &mut Ctx) {
        let bound = |seq| Bytes::copy_from_slice(&keys::log(self.slot, self.channel_no, seq));
        let query = range_query(ctx, Family::Log, bound(self.next_seq), bound(u64::MAX));
        ctx.load(LoadWaiter::ObsoleteLogRows(self.slot.0, self.channel_no.0), [query]);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::obsolete_log(slot, ChannelNo(from)), keys::table_end(slot, keys::table::OBSOLETE_LOG));
        ctx.load(LoadWaiter::ObsoleteLogs, [range_query(ctx, Family::Raft, from, to)]);
    }

    fn from_list_row((slot, channel_no): JobId, _: &Bytes) -> Option<Self> {
        Some(Self::new(slot, ChannelNo(channel_no)))
    }
}

fn range_query(ctx: &Ctx, family: Family, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (ctx.config.page_sizes.purge, limits::APPEND_BYTES_MAX as u32);
    Query::Range { family, from, to, rows_max, bytes_max, reverse: false }
}

/// What finds these rows of a log by their message ids.
fn delete_message_id_rows(ctx: &mut Ctx, slot: SlotId, rows: &[(Bytes, Bytes)]) {
    let batch = ctx.batch();
    for (key, row) in rows {
        // Of a damaged row the id is not known: what finds it finds nothing.
        if let Some(record) = keys::parse_log_seq(key).and_then(|seq| Record::decode(seq, row).ok()) {
            batch.delete(Family::Index, &keys::message_id(slot, record.message_id));
        }
    }
}

/// A log, and all that is keyed by its number.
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
    batch.delete(Family::Raft, &keys::obsolete_log(slot, channel_no));
}

impl Channels {
    /// Looks for what an earlier process left.
    pub fn boot(&mut self, ctx: &mut Ctx) {
        let hosted_slots = (0..ctx.config.slots).map(SlotId).filter(|s| ctx.config.hosts(*s));
        let hosted_slots: Vec<SlotId> = hosted_slots.collect();
        self.obsolete_logs.scan_lists(ctx, &hosted_slots);
        if ctx.mutant(Mutant::PruneNotResumedAfterRestart) {
            return;
        }
        self.pruner.scan(ctx, &hosted_slots);
    }

    /// The list of a slot was read; `None` = the store could not.
    pub fn on_obsolete_list_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.obsolete_logs.on_list(ctx, results);
    }

    /// A page of a log was read; `None` = the store could not.
    pub fn on_obsolete_rows_loaded(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        channel_no: ChannelNo,
        results: Option<Vec<QueryResult>>,
    ) {
        let id = (slot, channel_no.0);
        let Some((log, (rows, more), _)) = self.obsolete_logs.on_page(ctx, id, results) else { return };
        delete_message_id_rows(ctx, slot, &rows);
        if !more {
            delete_log(ctx, slot, channel_no);
        }
        ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        log.next_seq = rows.last().and_then(|(key, _)| keys::parse_log_seq(key)).map_or(0, |last| last + 1);
        self.obsolete_logs.finish_page(ctx, id, !more);
    }

    pub fn on_obsolete_timer(&mut self, ctx: &mut Ctx) {
        self.obsolete_logs.on_timer(ctx);
    }
}
