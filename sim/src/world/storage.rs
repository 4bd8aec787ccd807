//! Simulates the storage thread of a node, including disk faults.
//!
//! A *persist* is a shard's request to write a batch, and a *load* is a request to read. All shards of a node share one
//! queue of persists. Queued batches are synced together (group commit), and successful persists complete in order.

use super::bad_stores::StoreState;
use super::net::global_shard_id;
use super::{Event, Phase, World};
use crate::disk::{Disk, SyncedView};
use crate::state_machine::SimStateMachine;
use wukong_check::clock::MS;
use wukong_check::history::Event as HistoryEvent;
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::{CrashSurvival, FaultKind, RowKind, Trigger};
use wukong_check::scenario::line::Value as _;
use wukong_core::error::StoreFault;
use wukong_core::ids::OpId;
use wukong_core::store::{Load, QueryResult, Write, WriteBatch, execute_load};
use wukong_core::{Completion, PersistClass};

/// The time by which a slow load may exceed the latency of the others, in nanoseconds.
const SLOW_LOAD_DELAY_MAX: u64 = 60 * MS;
/// Time after which the core retries a failed load, in nanoseconds.
const LOAD_RETRY_INTERVAL: u64 = wukong_core::limits::READ_RETRY_INTERVAL.as_nanos() as u64;

/// A persist whose batch is written but not synced yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingPersist {
    shard: u8,
    op: OpId,
    batch_no: u64,
}

/// The disk of a node, its pending persists and its active faults. Times are in nanoseconds.
#[derive(Debug, Default)]
pub struct Storage {
    /// The stored data, which survives restarts.
    pub disk: Disk,
    /// The state of a `rollback` fault.
    pub state: StoreState,
    /// The entry of `History::faults` for the corruption that the current process has found, if any.
    pub corruption_fault: Option<usize>,
    /// Persists that are written but not yet part of a sync.
    queue: Vec<PendingPersist>,
    /// `true` if a persist in `queue` needs a sync as soon as possible.
    sync_requested: bool,
    /// The persists that the sync in progress covers. `None` if no sync is in progress.
    pub(super) syncing: Option<Vec<PendingPersist>>,
    /// The error of the first failed write or sync. Once this is set, all writes of this process fail.
    pub(super) failed: Option<StoreFault>,
    /// No sync completes before this time.
    pub stall_until: u64,
    /// No load completes before this time.
    pub read_stall_until: u64,
    /// `true` once `read_stall_until` has delayed a load.
    pub has_stalled_read: bool,
    /// Syncs that start, or whose stall ends, before this time take `extra_sync_latency` longer.
    pub slow_until: u64,
    /// Additional latency of each sync while the disk is slow.
    pub extra_sync_latency: u64,
    /// Writes fail with `StoreFault::Full` until this time.
    pub full_until: u64,
    /// The shards are told that disk space is low until this time.
    pub low_space_until: u64,
    /// Syncs fail until this time.
    pub sync_error_until: u64,
    /// Loads fail randomly, completely or in part, until this time.
    pub read_error_until: u64,
    /// Load errors that are waiting to be injected. Each entry holds the kind of row that cannot be read, and the
    /// number of loads of that kind that succeed before one fails.
    pub load_errors: Vec<(RowKind, u32)>,
}

impl Storage {
    /// Resets the in-memory state for a new process. The disk contents and the active faults remain.
    pub fn restart(&mut self) {
        self.queue.clear();
        self.sync_requested = false;
        self.syncing = None;
        self.failed = None;
    }

    /// Ends all disk faults. A process that has already had a failed write or sync still cannot write until it
    /// restarts.
    pub fn clear_faults(&mut self) {
        self.stall_until = 0;
        self.read_stall_until = 0;
        self.slow_until = 0;
        self.full_until = 0;
        self.low_space_until = 0;
        self.sync_error_until = 0;
        self.read_error_until = 0;
        self.load_errors = Vec::new();
    }

    /// Returns `true` if a write or sync has failed, so that the current process can persist nothing more.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Returns `true` if the process runs on an older copy of the disk.
    pub(super) const fn is_rolled_back(&self) -> bool {
        matches!(self.state, StoreState::RolledBack { .. })
    }
}

impl<M: SimStateMachine> World<M> {
    pub(super) fn persist(&mut self, n: usize, shard: u8, op: OpId, batch: &WriteBatch, class: PersistClass) {
        let batch_no = match self.write_batch(n, shard, batch) {
            Ok(batch_no) => batch_no,
            Err(fault) => return self.fail_persist(n, shard, op, fault),
        };
        self.nodes[n].storage.queue.push(PendingPersist { shard, op, batch_no });
        self.nodes[n].storage.sync_requested |= class == PersistClass::Sync;
        self.start_sync(n);
    }

    /// Writes a `batch` of `shard` to the disk of node `n` without syncing it, and runs the checks on written rows.
    /// Returns the batch number.
    ///
    /// # Errors
    /// Fails if the disk is full, or if an earlier write or sync of this process failed.
    pub fn write_batch(&mut self, n: usize, shard: u8, batch: &WriteBatch) -> Result<u64, StoreFault> {
        if self.nodes[n].storage.failed.is_none() && self.now < self.nodes[n].storage.full_until {
            self.nodes[n].storage.failed = Some(StoreFault::Full);
            self.coverage.disk_full += 1;
        }
        if let Some(fault) = self.nodes[n].storage.failed {
            return Err(fault);
        }
        if let Some(copy) = self.nodes[n].storage.state.older_copy() {
            return Ok(copy.write(batch));
        }
        let deletes_log = self.observe_row_repairs(n, batch);
        if !self.history.exempts("INV-3: corrupt head row", deletes_log) {
            self.check_truncations(n, batch);
        }
        self.check_replica_writes(n, batch);
        let batch_no = self.nodes[n].storage.disk.write_for_shard(shard, batch);
        if let Some(key) = self.nodes[n].storage.disk.shared_row.take() {
            self.report_violation("SHARED-ROW", format!("two shards of n{n} have unsynced writes of row {key:?}"));
        }
        self.trace_batch(n, batch, batch_no);
        self.track_membership(n, batch);
        self.observe_batch(n, batch, batch_no);
        self.detect_write_phases(n, batch);
        self.check_applied_rows(n, batch);
        self.check_entry_levels(n, batch);
        self.check_retention_batch(n, batch);
        self.check_stored_times(n, batch);
        if !self.corrupted.is_empty() && batch.iter().any(|write| matches!(write, Write::DeleteRange { .. })) {
            self.check_last_copies();
        }
        Ok(batch_no)
    }

    /// Makes all batches up to and including `batch_no` durable on node `n`.
    ///
    /// # Errors
    /// Fails if a `sync-error` fault is active, or if an earlier write or sync of this process failed.
    pub fn sync_to(&mut self, n: usize, batch_no: u64) -> Result<(), StoreFault> {
        let storage = &mut self.nodes[n].storage;
        if let Some(fault) = storage.failed.or_else(|| (self.now < storage.sync_error_until).then_some(StoreFault::Io))
        {
            storage.failed = Some(fault);
            self.coverage.sync_failed += 1;
            return Err(fault);
        }
        storage.state.older_copy().unwrap_or(&mut storage.disk).sync(batch_no);
        self.coverage.syncs += 1;
        Ok(())
    }

    /// Loses unsynced batches of node `n` as `keep` specifies.
    pub(super) fn crash_disk(&mut self, n: usize, keep: CrashSurvival) {
        let disk = &mut self.nodes[n].storage.disk;
        let synced = disk.synced();
        let written = disk.written();
        let last_batch = match keep {
            CrashSurvival::Synced => synced,
            CrashSurvival::All => written,
            CrashSurvival::Prefix => self.rng.disk.between(synced, written),
        };
        let mut last_batches = vec![last_batch; usize::from(self.scenario.node.shards)];
        // A parallel storage round writes the shards in any order.
        if keep == CrashSurvival::Prefix && self.rng.parallel_round.chance(500) {
            last_batches[1..].fill_with(|| self.rng.parallel_round.between(synced, written));
        }
        let has_gap = disk.crash_by_shard(|shard| last_batches[usize::from(shard)]);
        self.coverage.crash_with_unsynced += u64::from(written > synced);
        self.coverage.crash_lost_batches += u64::from(has_gap || disk.written() < written);
        self.coverage.crash_kept_unsynced += u64::from(disk.written() > synced);
        self.coverage.crash_reordered_shards += u64::from(has_gap);
    }

    fn fail_persist(&mut self, n: usize, shard: u8, op: OpId, fault: StoreFault) {
        self.record_event(HistoryEvent::WriteFailed { shard: global_shard_id(n, shard) });
        self.deliver_completion(n, shard, op, Completion::Persisted(Err(fault)));
    }

    fn start_sync(&mut self, n: usize) {
        if self.nodes[n].storage.syncing.is_some() || !self.nodes[n].storage.sync_requested {
            return;
        }
        self.nodes[n].storage.syncing = Some(std::mem::take(&mut self.nodes[n].storage.queue));
        self.nodes[n].storage.sync_requested = false;
        let delay = self.sync_latency(n);
        let incarnation = self.incarnation(n);
        self.schedule(delay, Event::SyncDone { node: n, incarnation });
    }

    /// Returns a random duration for a sync that starts now, in nanoseconds. The duration includes the remaining time
    /// of a current disk stall, but not faults that start later.
    pub fn sync_duration(&mut self, n: usize) -> u64 {
        let stall = self.nodes[n].storage.stall_until.saturating_sub(self.now);
        stall + self.sync_latency(n)
    }

    fn sync_latency(&mut self, n: usize) -> u64 {
        let (from, to) = self.scenario.time.sync;
        let storage = &self.nodes[n].storage;
        let is_slow = self.now.max(storage.stall_until) < storage.slow_until;
        self.rng.disk.between(from, to) + if is_slow { storage.extra_sync_latency } else { 0 }
    }

    pub(super) fn on_sync_done(&mut self, n: usize) {
        if self.now < self.nodes[n].storage.stall_until {
            self.coverage.sync_stalled += 1;
            let delay = self.nodes[n].storage.stall_until - self.now + self.sync_latency(n);
            let incarnation = self.incarnation(n);
            self.schedule(delay, Event::SyncDone { node: n, incarnation });
            return;
        }
        let Some(persists) = self.nodes[n].storage.syncing.take() else { return };
        if let Err(fault) = self.sync_to(n, persists.last().map_or(0, |persist| persist.batch_no)) {
            persists.iter().for_each(|persist| self.fail_persist(n, persist.shard, persist.op, fault));
            for persist in std::mem::take(&mut self.nodes[n].storage.queue) {
                self.fail_persist(n, persist.shard, persist.op, fault);
            }
            return;
        }
        if persists.len() > 1 {
            self.coverage.batches_grouped += 1;
        }
        let incarnation = self.incarnation(n);
        for persist in persists {
            self.deliver_completion(n, persist.shard, persist.op, Completion::Persisted(Ok(())));
        }
        self.count_down_crash_on(n, Trigger::Syncs);
        if self.is_alive(n, incarnation) {
            self.start_sync(n);
        }
    }

    /// Syncs all queued batches, so that writes that did not request a sync eventually become durable. Also schedules
    /// the next such periodic sync.
    pub(super) fn on_lazy_sync(&mut self, n: usize) {
        if !self.nodes[n].storage.queue.is_empty() {
            self.nodes[n].storage.sync_requested = true;
            self.start_sync(n);
        }
        let incarnation = self.incarnation(n);
        self.schedule(self.scenario.time.lazy_sync.0, Event::LazySync { node: n, incarnation });
    }

    /// Starts a load. The disk is read either immediately or when the load completes, chosen at random. In both cases,
    /// the load sees every persist that its shard started earlier, and may see later writes. The exception is a load
    /// that needs only durable data (see `read_with_faults`).
    pub(super) fn start_load(&mut self, n: usize, shard: u8, op: OpId, load: Load) {
        let (from, to) = self.scenario.time.load;
        let stall = self.nodes[n].storage.read_stall_until.saturating_sub(self.now);
        self.nodes[n].storage.has_stalled_read |= stall > 0;
        let slow_share = self.scenario.time.slow_loads;
        let is_slow = slow_share > 0 && self.phase == Phase::Active && self.rng.disk.chance(slow_share);
        let delay = stall + self.rng.disk.between(from, if is_slow { to + SLOW_LOAD_DELAY_MAX } else { to });
        let incarnation = self.incarnation(n);
        if self.rng.disk.chance(500) {
            self.schedule(delay, Event::LoadDone { node: n, shard, incarnation, op, load });
            return;
        }
        let completion = self.read_with_faults(n, &load);
        let input = wukong_core::Input::Completed { op, completion };
        self.schedule(delay, Event::Arrive { node: n, shard, incarnation, input });
    }

    pub(super) fn on_load_done(&mut self, n: usize, shard: u8, op: OpId, load: &Load) {
        let completion = self.read_with_faults(n, load);
        self.deliver_completion(n, shard, op, completion);
    }

    /// Executes `load` on the disk of node `n`, applies the active read faults, and returns the completion.
    pub fn read_with_faults(&mut self, n: usize, load: &Load) -> Completion {
        if let Some(copy) = self.nodes[n].storage.state.older_copy() {
            return Completion::Loaded(copy.load(load));
        }
        // Some loads only have to see synced data. In a cluster, hide the unsynced writes from half of these loads.
        // Read faults are not applied to that half.
        let hides_unsynced = self.nodes.len() > 1 && load.needs_only_durable() && self.rng.disk.chance(500);
        let disk = &self.nodes[n].storage.disk;
        let mut results = if hides_unsynced { execute_load(&SyncedView(disk), load) } else { disk.load(load) };
        let is_any = |test: fn(&QueryResult) -> bool| results.iter().flatten().any(test);
        if matches!(results, Err(StoreFault::Corrupt)) || is_any(|r| *r == QueryResult::Unreadable(StoreFault::Corrupt))
        {
            self.on_corruption_found(n);
            return Completion::Loaded(results);
        }
        // The server notices a garbled row only if it decodes that row.
        if disk.has_corrupt_rows() && is_any(QueryResult::has_wrong_checksum) {
            self.open_corruption_window(n);
        }
        if hides_unsynced {
            return Completion::Loaded(results);
        }
        if self.now < self.nodes[n].storage.read_error_until {
            self.coverage.read_failed += 1;
            if self.rng.disk.chance(300) {
                return Completion::Loaded(Err(StoreFault::Io));
            }
            // Fail only some queries of the load.
            for result in results.iter_mut().flatten() {
                if self.rng.disk.chance(500) {
                    *result = QueryResult::Unreadable(StoreFault::Io);
                }
            }
            return Completion::Loaded(results);
        }
        match self.inject_load_error(n, load) {
            Some(_) if self.rng.disk.chance(300) => Completion::Loaded(Err(StoreFault::Io)),
            Some(index) => Completion::Loaded(results.map(|mut results| {
                results[index] = QueryResult::Unreadable(StoreFault::Io);
                results
            })),
            None => Completion::Loaded(results),
        }
    }

    /// Returns the index of the query in `load` that must fail because of an entry in `Storage::load_errors`, if any.
    /// For half of these failures, also schedules a change to the members of a random group. That change starts before
    /// the load is retried.
    fn inject_load_error(&mut self, n: usize, load: &Load) -> Option<usize> {
        let load_errors = &mut self.nodes[n].storage.load_errors;
        for i in 0..load_errors.len() {
            let (rows, remaining) = load_errors[i];
            let Some(index) = load.queries.iter().position(|q| RowKind::from_query(q) == Some(rows)) else { continue };
            if remaining > 0 {
                load_errors[i].1 -= 1;
                continue;
            }
            load_errors.remove(i);
            *self.coverage.load_errors.entry(rows.show()).or_default() += 1;
            self.history.faults.push((FaultKind::LoadError, self.now, self.now + LOAD_RETRY_INTERVAL));
            self.history.set_fault_site(FaultSite::Node(n as u8));
            let delay = self.rng.disk.below(LOAD_RETRY_INTERVAL);
            if self.rng.disk.chance(500) {
                self.schedule(delay, Event::ChangeMembers);
            }
            return Some(index);
        }
        None
    }
}
