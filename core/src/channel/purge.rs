//! Logs that belong to nobody any more. Their rows are looked at a page at a time, because each names a row of `index` that goes with it.
//! The log itself goes at the end, at once: to read past what is deleted already would cost more with every page (docs/storage.md).

use super::Channels;
use crate::ctx::{Ctx, LoadWaiter, PersistWaiter, Timer};
use crate::ids::{ChannelNo, Epoch, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::reclaim::{Job, JobId};
use crate::store::{Family, Found, Query, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// A log that has to go.
#[derive(Clone, Debug)]
pub(super) struct Doomed {
    slot: SlotId,
    no: ChannelNo,
    /// All of it below this seq was looked at.
    seq: u64,
}

impl Doomed {
    pub const fn new(slot: SlotId, no: ChannelNo) -> Self {
        Self { slot, no, seq: 0 }
    }
}

impl Job for Doomed {
    const TIMER: Timer = Timer::Doomed;

    fn id(&self) -> JobId {
        (self.slot, self.no.0)
    }

    fn read(&self, ctx: &mut Ctx) {
        let bound = |seq| Bytes::copy_from_slice(&keys::log(self.slot, self.no, seq));
        let page = page(ctx, Family::Log, bound(self.seq), bound(u64::MAX));
        ctx.load(LoadWaiter::DoomedRows(self.slot.0, self.no.0), [page]);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::doomed(slot, ChannelNo(from)), keys::table_end(slot, keys::table::DOOMED));
        ctx.load(LoadWaiter::Doomed, [page(ctx, Family::Raft, from, to)]);
    }

    fn listed((slot, no): JobId, _: &Bytes) -> Option<Self> {
        Some(Self::new(slot, ChannelNo(no)))
    }
}

fn page(ctx: &Ctx, family: Family, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (ctx.config.pages.purge, limits::APPEND_BYTES_MAX as u32);
    Query::Range { family, from, to, rows_max, bytes_max, reverse: false }
}

/// What finds these rows of a log by their message ids.
fn delete_found(ctx: &mut Ctx, slot: SlotId, rows: &[(Bytes, Bytes)]) {
    let batch = ctx.batch();
    for (key, row) in rows {
        // Of a damaged row the id is not known: what finds it finds nothing.
        if let Some(record) = keys::parse_log_seq(key).and_then(|seq| Record::decode(seq, row).ok()) {
            batch.delete(Family::Index, &keys::message_id(slot, record.message_id));
        }
    }
}

/// A log, and all that is keyed by its number.
fn delete_log(ctx: &mut Ctx, slot: SlotId, no: ChannelNo) {
    let batch = ctx.batch();
    batch.delete_range(Family::Log, &keys::log(slot, no, 0), &keys::log(slot, no, u64::MAX));
    batch.delete_range(Family::Marks, &keys::mark(slot, no, Epoch(0)), &keys::mark(slot, no, Epoch(u64::MAX)));
    for table in [keys::table::DEDUP, keys::table::SENDER, keys::table::AUDIENCE] {
        let (from, to) = keys::index_of(slot, table, no);
        batch.delete_range(Family::Index, &from, &to);
    }
    batch.delete(Family::Raft, &keys::doomed(slot, no));
}

impl Channels {
    /// Looks for what an earlier process left.
    pub fn boot(&mut self, ctx: &mut Ctx) {
        let mine = (0..ctx.config.slots).map(SlotId).filter(|s| ctx.config.hosts(*s));
        let mine: Vec<SlotId> = mine.collect();
        self.doomed.look(ctx, &mine);
        if ctx.mutant(Mutant::PruningEndsWithProcess) {
            return;
        }
        self.pruner.look(ctx, &mine);
    }

    /// The list of a slot was read; `None` = the store could not.
    pub fn on_doomed(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) {
        self.doomed.on_list(ctx, found);
    }

    /// A page of a log was read; `None` = the store could not.
    pub fn on_doomed_rows(&mut self, ctx: &mut Ctx, slot: SlotId, no: ChannelNo, found: Option<Vec<Found>>) {
        let id = (slot, no.0);
        let Some((log, (rows, more), _)) = self.doomed.on_page(ctx, id, found) else { return };
        delete_found(ctx, slot, &rows);
        if !more {
            delete_log(ctx, slot, no);
        }
        ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        log.seq = rows.last().and_then(|(key, _)| keys::parse_log_seq(key)).map_or(0, |last| last + 1);
        self.doomed.gone(ctx, id, !more);
    }

    pub fn on_doomed_timer(&mut self, ctx: &mut Ctx) {
        self.doomed.on_timer(ctx);
    }
}
