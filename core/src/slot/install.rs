//! A snapshot of a slot that comes in (cluster-and-raft 4.15, P7): its rows wait aside until it is whole and the log begins after it;
//! then they take the place of what was applied. A crash in between leaves the old state, or is made good at boot.

use super::boot::unless_transient_error;
use super::group::WaiterOutcomes;
use super::slots::{ReadRetry, Slot, SlotPhase, Slots};
use super::snapshot::{SnapshotTask, decode_chunk};
use crate::ctx::{Ctx, LoadWaiter, PersistWaiter};
use crate::ids::{Epoch, Position, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::raft::group::Input;
use crate::raft::message::Snapshot;
use crate::store::rows::{AppliedIndex, CommitHint, RowFormat, SnapshotRow};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// Rows of a whole snapshot are on their way to where they belong.
#[derive(Clone, Debug)]
pub(super) struct SnapshotRestore {
    /// What will be applied then.
    base: u64,
    phase: RestorePhase,
    /// The last row that was taken, as it lies aside.
    after: Option<Bytes>,
    more: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestorePhase {
    /// The log's new beginning is not durable yet.
    PersistingBase,
    /// Something under way still knows rows of before.
    WaitingForIdle,
    Writing,
}

impl Slot {
    /// Puts a chunk aside.
    pub(super) fn stage_chunk(&mut self, ctx: &mut Ctx, snapshot: &Snapshot, offset: u64, chunk: &Bytes, last: bool) {
        let Ok(mut rows) = decode_chunk(chunk) else {
            return self.snapshot_tasks.push_back(SnapshotTask::ChunkHandled { id: snapshot.id, outcome: Err(()) });
        };
        if rows.is_empty() && offset > 0 && !last {
            // All rows of the page are younger than the snapshot. A write of nothing never completes.
            return self.snapshot_tasks.push_back(SnapshotTask::ChunkHandled { id: snapshot.id, outcome: Ok(false) });
        }
        if ctx.mutant(Mutant::SnapshotFirstChunkOnly) && offset > 0 {
            rows.clear();
        }
        if offset == 0 {
            self.delete_staged(ctx);
        }
        for (key, row) in rows {
            ctx.batch().put(Family::Raft, &keys::snapshot_row(self.id, &key), &row);
        }
        if last {
            let snapshot_row = SnapshotRow { base: snapshot.base };
            let key = keys::singleton(self.id, keys::table::SNAPSHOT);
            ctx.batch().put_with(Family::Raft, &key, |out| snapshot_row.encode(out));
        }
        ctx.persist(PersistWaiter::SlotChunk(self.id.0, snapshot.id, last), PersistClass::Sync);
    }

    fn delete_staged(&self, ctx: &mut Ctx) {
        let from = keys::singleton(self.id, keys::table::SNAPSHOT);
        let to = keys::table_end(self.id, keys::table::SNAPSHOT_ROW);
        ctx.batch().delete_range(Family::Raft, &from, &to);
    }

    /// The log begins at the snapshot's base; what continues it may stay.
    pub(super) fn reset_log_to_snapshot(
        &mut self,
        ctx: &mut Ctx,
        outcomes: &mut WaiterOutcomes,
        base: Position,
        keep_log: bool,
    ) {
        let delete_up_to = if keep_log { base } else { Position { epoch: Epoch(u64::MAX), index: u64::MAX - 1 } };
        self.delete_log_up_to(ctx, delete_up_to);
        let hint = CommitHint { hw: base.index, base };
        ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, keys::table::COMMIT_HINT), |out| hint.encode(out));
        // Until its rows are in place nothing is applied; what the log kept is read again then.
        self.truncate_queue(0, outcomes);
        self.phase = SlotPhase::Loading;
        // Whatever this replica was sending when it led is not made of the rows that come now.
        self.outgoing_snapshot = None;
        self.restoring =
            Some(SnapshotRestore { base: base.index, phase: RestorePhase::PersistingBase, after: None, more: true });
    }

    /// The base is durable: the rows follow.
    pub(super) fn schedule_restore(&mut self, base: u64) {
        self.restoring = Some(SnapshotRestore { base, phase: RestorePhase::WaitingForIdle, after: None, more: true });
    }

    /// Begins as soon as nothing is under way that knows rows of before.
    pub(super) fn try_start_restore(&mut self, ctx: &mut Ctx) {
        if self.restoring.as_ref().is_some_and(|restore| restore.phase == RestorePhase::WaitingForIdle)
            && self.is_idle()
        {
            self.read_retries.clear();
            self.overlay.clear();
            let restore = self.restoring.as_mut().expect("just seen");
            restore.phase = RestorePhase::Writing;
            let (from, to) = (keys::singleton(self.id, keys::table::APPLIED), keys::applied_rows_range(self.id).1);
            ctx.batch().delete_range(Family::Meta, &from, &to);
            self.load_staged(ctx);
        }
    }

    pub(super) fn load_staged(&self, ctx: &mut Ctx) {
        let Some(restore) = &self.restoring else { return };
        let page = Query::Range {
            family: Family::Raft,
            from: restore
                .after
                .as_ref()
                .map_or_else(|| keys::singleton(self.id, keys::table::SNAPSHOT_ROW), keys::after),
            to: keys::table_end(self.id, keys::table::SNAPSHOT_ROW),
            rows_max: limits::SNAPSHOT_CHUNK_ROWS.min(ctx.config.page_sizes.snapshot),
            bytes_max: limits::SNAPSHOT_CHUNK_BYTES as u32,
            reverse: false,
        };
        ctx.load(LoadWaiter::SlotStagedRows(self.id.0), [page]);
    }

    fn on_staged_rows(&mut self, ctx: &mut Ctx, rows: Vec<(Bytes, Bytes)>, more: bool) {
        let Some(restore) = self.restoring.as_mut() else { return };
        restore.more = more;
        for (key, row) in rows {
            if let Some(target_key) = keys::parse_snapshot_row(self.id, &key) {
                ctx.batch().put(Family::Meta, &target_key, &row);
            }
            restore.after = Some(key);
        }
        if !more {
            let applied = AppliedIndex { index: restore.base };
            let key = keys::singleton(self.id, keys::table::APPLIED);
            ctx.batch().put_with(Family::Meta, &key, |out| applied.encode(out));
            self.delete_staged(ctx);
        }
        ctx.persist(PersistWaiter::SlotRestored(self.id.0), PersistClass::Sync);
    }
}

impl Slots {
    /// A chunk is durable.
    pub fn on_chunk_persisted(&mut self, ctx: &mut Ctx, id: u16, snapshot: u64, last: bool) {
        self.step(ctx, id, Input::SnapshotWritten { id: snapshot, outcome: Ok(last) });
    }

    /// Rows of a snapshot to put in place.
    pub fn on_staged_rows(&mut self, ctx: &mut Ctx, id: u16, results: Option<Vec<QueryResult>>) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        let Some(results) = unless_transient_error(results) else {
            return slot.schedule_retry(ctx, ReadRetry::StagedRows);
        };
        match QueryResult::page(Some(results)) {
            Ok((rows, more)) => slot.on_staged_rows(ctx, rows, more),
            Err(_) => self.fail_boot(ctx, id),
        }
    }

    /// They are durable.
    pub fn on_restore_page_persisted(&mut self, ctx: &mut Ctx, id: u16) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        if slot.restoring.as_ref().is_some_and(|restore| restore.more) {
            return slot.load_staged(ctx);
        }
        let Some(restored) = slot.restoring.take() else { return };
        let at_boot = slot.group.is_none();
        ctx.observe(Observation::SlotRestored { slot: SlotId(id), applied: restored.base, at_boot });
        ctx.counters.snapshots_restored += 1;
        self.restored.push(SlotId(id));
        if at_boot {
            return slot.start_boot(ctx);
        }
        slot.applied = restored.base;
        self.step(ctx, id, Input::Restored);
        self.continue_loading(ctx, id);
    }
}
