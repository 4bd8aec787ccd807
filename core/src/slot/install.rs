//! Installs a slot snapshot on a follower (cluster-and-raft 4.15, P7).
//!
//! A snapshot holds the slot's rows as of one log position, its *base*. It is installed in three steps:
//!
//! 1. The received rows are written to a staging table.
//! 2. Once the snapshot is complete, the base is made durable as the new start of the log.
//! 3. The staged rows replace the rows in the slot's tables. This step is the *restore*.
//!
//! A crash before the base is durable leaves the old state intact. If the process crashes after that and before the
//! restore is complete, the restore starts again at boot.

use super::boot::unless_transient_error;
use super::group::WaiterOutcomes;
use super::limits;
use super::slots::{ReadRetry, Slot, SlotPhase, Slots};
use super::snapshot::{SnapshotTask, decode_chunk};
use super::{SlotLoad, SlotPersist};
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::{Epoch, Position, SlotId};
use crate::instrument::DiskFact;
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::raft::group::Input;
use crate::raft::message::Snapshot;
use crate::router::Router;
use crate::store::rows::{AppliedIndex, CommitHint, RowFormat, SnapshotRow};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// The progress of copying a complete snapshot from the staging table to the slot's tables.
#[derive(Clone, Debug)]
pub(super) struct SnapshotRestore {
    /// The index of the snapshot's base, which becomes the applied index after the restore.
    base: u64,
    phase: RestorePhase,
    /// The staging key of the last copied row, or `None` before the first page.
    after: Option<Bytes>,
    /// Whether staged rows remain to be copied.
    more: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestorePhase {
    /// The new base of the log is not durable yet.
    PersistingBase,
    /// The restore waits until no load, write or pinned row in the row cache refers to the old state.
    WaitingForIdle,
    /// The old state is deleted, and the staged rows are being copied.
    Writing,
}

impl Slot {
    /// Writes the rows of a received chunk to the staging table.
    pub(super) fn stage_chunk(&mut self, ctx: &mut Ctx, snapshot: &Snapshot, offset: u64, chunk: &Bytes, last: bool) {
        let Ok(rows) = decode_chunk(chunk) else {
            return self.snapshot_tasks.push_back(SnapshotTask::ChunkHandled { id: snapshot.id, outcome: Err(()) });
        };
        if rows.is_empty() && offset > 0 && !last {
            // The chunk is empty because the leader read only rows that were created after the snapshot's base. Skip
            // the write, because an empty write batch never reports completion.
            return self.snapshot_tasks.push_back(SnapshotTask::ChunkHandled { id: snapshot.id, outcome: Ok(false) });
        }
        if offset == 0 {
            self.delete_staged(ctx);
        }
        self.has_staged_rows = true;
        for (key, row) in rows {
            ctx.batch().put(Family::Raft, &keys::snapshot_row(self.id, &key), &row);
        }
        if last {
            let snapshot_row = SnapshotRow { base: snapshot.base };
            let key = keys::singleton(self.id, keys::table::SNAPSHOT);
            ctx.batch().put_with(Family::Raft, &key, |out| snapshot_row.encode(out));
        }
        ctx.persist(SlotPersist::Chunk { slot: self.id, snapshot_id: snapshot.id, last }, PersistClass::Sync);
    }

    /// Deletes the staged rows and the `SNAPSHOT` row that marks them as complete. Their tables have adjacent ids.
    fn delete_staged(&mut self, ctx: &mut Ctx) {
        self.has_staged_rows = false;
        let from = keys::singleton(self.id, keys::table::SNAPSHOT);
        let to = keys::table_end(self.id, keys::table::SNAPSHOT_ROW);
        ctx.batch().delete_range(Family::Raft, &from, &to);
    }

    /// Deletes the staged rows if their snapshot is neither being received nor restored. That is the case after a
    /// restart during the download, or if a new leader still has the log entries that this replica needs.
    pub(super) fn delete_abandoned_snapshot(&mut self, ctx: &mut Ctx) {
        if self.has_staged_rows
            && self.restoring.is_none()
            && self.group.as_ref().is_some_and(|group| !group.is_installing_snapshot())
        {
            self.delete_staged(ctx);
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
    }

    /// Makes the log start at the snapshot's base. With `keep_log`, the entries after the base are kept.
    pub(super) fn reset_log_to_snapshot(
        &mut self,
        ctx: &mut Ctx,
        outcomes: &mut WaiterOutcomes,
        snapshot: &Snapshot,
        keep_log: bool,
    ) {
        let base = snapshot.base;
        self.reset_configs_to_snapshot(ctx, snapshot, keep_log);
        // The index is `u64::MAX - 1` because `delete_log_up_to` adds 1 to it.
        let delete_up_to = if keep_log { base } else { Position { epoch: Epoch(u64::MAX), index: u64::MAX - 1 } };
        self.delete_log_up_to(ctx, delete_up_to);
        let hint = CommitHint { hw: base.index, base };
        ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, keys::table::COMMIT_HINT), |out| hint.encode(out));
        // Nothing may be applied until the restore completes, so clear the queue. The entries that stay in the log are
        // loaded again after the restore.
        self.truncate_queue(0, outcomes);
        self.phase = SlotPhase::Loading;
        self.restoring =
            Some(SnapshotRestore { base: base.index, phase: RestorePhase::PersistingBase, after: None, more: true });
    }

    /// Schedules the restore of the staged rows. The snapshot's base must already be durable.
    pub(super) fn schedule_restore(&mut self, base: u64) {
        self.restoring = Some(SnapshotRestore { base, phase: RestorePhase::WaitingForIdle, after: None, more: true });
    }

    /// Starts a scheduled restore if no operation in flight refers to the old state.
    pub(super) fn try_start_restore(&mut self, ctx: &mut Ctx) {
        if self.restoring.as_ref().is_some_and(|restore| restore.phase == RestorePhase::WaitingForIdle)
            && self.is_idle()
        {
            self.read_retries.clear();
            self.overlay.clear();
            let restore = self.restoring.as_mut().expect("restoring was checked above");
            restore.phase = RestorePhase::Writing;
            // Delete all `meta` rows of the slot, including the applied index.
            let from = keys::singleton(self.id, keys::table::APPLIED);
            let to = keys::applied_rows_range(self.id).1;
            ctx.batch().delete_range(Family::Meta, &from, &to);
            self.load_staged(ctx);
        }
    }

    pub(super) fn load_staged(&self, ctx: &mut Ctx) {
        let Some(restore) = &self.restoring else { return };
        let range = keys::table_after(self.id, keys::table::SNAPSHOT_ROW, restore.after.as_ref());
        let rows_max = limits::SNAPSHOT_CHUNK_ROWS.min(ctx.config.page_sizes.snapshot);
        let page = Query::page(Family::Raft, range, rows_max, ctx.config.page_sizes.snapshot_bytes);
        ctx.load(SlotLoad::StagedRows(self.id), [page]);
    }

    /// Copies a page of staged rows to the slot's tables. With the last page, also writes the applied index and clears
    /// the staging table.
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
        ctx.persist(SlotPersist::Restored(self.id), PersistClass::Sync);
    }
}

impl Slots {
    /// Notifies the Raft group that a staged chunk is durable. `last` is `true` for the snapshot's final chunk.
    pub fn on_chunk_persisted(&mut self, ctx: &mut Router, id: u16, snapshot: u64, last: bool) {
        ctx.instruments.claim("accepts a snapshot chunk", SlotId(id), || DiskFact::SingleDownload);
        self.step(ctx, id, Input::SnapshotWritten { id: snapshot, outcome: Ok(last) });
    }

    /// Copies a loaded page of staged rows to the slot's tables. A transient read error is retried, and corruption
    /// stops the slot.
    pub fn on_staged_rows(&mut self, ctx: &mut Router, id: u16, results: Option<Vec<QueryResult>>) {
        let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.has_replica()) else { return };
        let Some(results) = unless_transient_error(results) else {
            return slot.schedule_retry(ctx, ReadRetry::StagedRows);
        };
        match QueryResult::page(Some(results)) {
            Ok((rows, more)) => slot.on_staged_rows(ctx, rows, more),
            Err(_) => self.fail_boot(ctx, id),
        }
    }

    /// Continues a restore after a page of copied rows is durable: loads the next page, or completes the restore.
    pub fn on_restore_page_persisted(&mut self, ctx: &mut Router, id: u16) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        if slot.restoring.as_ref().is_some_and(|restore| restore.more) {
            return slot.load_staged(ctx);
        }
        let Some(restored) = slot.restoring.take() else { return };
        let at_boot = slot.group.is_none();
        ctx.observe(Observation::SlotRestored { slot: SlotId(id), applied: restored.base, at_boot });
        ctx.counters.slot.snapshots_restored += 1;
        self.restored.push(SlotId(id));
        if at_boot {
            return slot.start_boot(ctx);
        }
        slot.applied = restored.base;
        self.step(ctx, id, Input::Restored);
        self.continue_loading(ctx, id);
    }
}
