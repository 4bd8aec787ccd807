//! The storage thread: one queue for all shards; what waits is synced together, tokens complete in order.

use super::net::global_shard_id;
use super::{Event, World};
use crate::disk::{Disk, SyncedView};
use crate::state_machine::SimStateMachine;
use wukong_check::history::Event as HistoryEvent;
use wukong_check::scenario::fault::{FaultKind, RowKind, Trigger};
use wukong_check::scenario::line::Value as _;
use wukong_core::error::StoreFault;
use wukong_core::ids::OpId;
use wukong_core::store::{Load, QueryResult, WriteBatch, execute_load};
use wukong_core::{Completion, PersistClass};

/// What could not be read is read again after this.
const LOAD_RETRY_INTERVAL: u64 = wukong_core::limits::READ_RETRY_INTERVAL.as_nanos() as u64;

#[derive(Clone, Copy, Debug)]
struct PendingPersist {
    shard: u8,
    op: OpId,
    batch_no: u64,
}

/// The disk and who waits for it.
#[derive(Debug, Default)]
pub struct Storage {
    pub disk: Disk,
    /// Written, not part of a sync yet.
    queue: Vec<PendingPersist>,
    /// Some of the queue wants a sync now.
    sync_requested: bool,
    syncing: Option<Vec<PendingPersist>>,
    /// A write failed: this process writes nothing more.
    failed: Option<StoreFault>,
    pub stall_until: u64,
    pub slow_until: u64,
    pub extra_sync_latency: u64,
    pub full_until: u64,
    /// Space is low, and the shards are told.
    pub low_space_until: u64,
    pub sync_error_until: u64,
    pub read_error_until: u64,
    /// Rows that the next load cannot read which asks for them, and how many such loads pass before.
    pub load_errors: Vec<(RowKind, u32)>,
}

impl Storage {
    pub fn restart(&mut self) {
        self.queue.clear();
        self.sync_requested = false;
        self.syncing = None;
        self.failed = None;
    }

    pub fn clear_faults(&mut self) {
        self.stall_until = 0;
        self.slow_until = 0;
        self.full_until = 0;
        self.low_space_until = 0;
        self.sync_error_until = 0;
        self.read_error_until = 0;
        self.load_errors = Vec::new();
    }

    /// A write failed: what this process has in memory reaches the disk no more.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// A persist has started and not completed.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.syncing.is_some() || !self.queue.is_empty()
    }
}

impl<M: SimStateMachine> World<M> {
    pub(super) fn persist(&mut self, n: usize, shard: u8, op: OpId, batch: &WriteBatch, class: PersistClass) {
        let batch_no = match self.write_batch(n, batch) {
            Ok(batch_no) => batch_no,
            Err(fault) => return self.fail_persist(n, shard, op, fault),
        };
        self.nodes[n].storage.queue.push(PendingPersist { shard, op, batch_no });
        self.nodes[n].storage.sync_requested |= class == PersistClass::Sync;
        self.start_sync(n);
    }

    /// Writes a batch; its number.
    ///
    /// # Errors
    /// The disk takes nothing any more.
    pub fn write_batch(&mut self, n: usize, batch: &WriteBatch) -> Result<u64, StoreFault> {
        if self.nodes[n].storage.failed.is_none() && self.now < self.nodes[n].storage.full_until {
            self.nodes[n].storage.failed = Some(StoreFault::Full);
            self.coverage.disk_full += 1;
        }
        if let Some(fault) = self.nodes[n].storage.failed {
            return Err(fault);
        }
        self.record_cursor_changes(n, batch);
        self.check_truncations(n, batch);
        let batch_no = self.nodes[n].storage.disk.write(batch);
        self.observe_batch(n, batch, batch_no);
        self.check_applied_rows(n, batch);
        self.check_retention_batch(n, batch);
        Ok(batch_no)
    }

    /// Makes everything up to a batch durable.
    ///
    /// # Errors
    /// The sync failed, now or before.
    pub fn sync_to(&mut self, n: usize, batch_no: u64) -> Result<(), StoreFault> {
        let storage = &mut self.nodes[n].storage;
        if let Some(fault) = storage.failed.or_else(|| (self.now < storage.sync_error_until).then_some(StoreFault::Io))
        {
            storage.failed = Some(fault);
            self.coverage.sync_failed += 1;
            return Err(fault);
        }
        storage.disk.sync(batch_no);
        self.coverage.syncs += 1;
        Ok(())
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

    /// How long a sync takes that begins now, if nobody looks at it in between.
    pub fn sync_duration(&mut self, n: usize) -> u64 {
        let stall = self.nodes[n].storage.stall_until.saturating_sub(self.now);
        stall + self.sync_latency(n)
    }

    fn sync_latency(&mut self, n: usize) -> u64 {
        let (from, to) = self.scenario.time.sync;
        let extra =
            if self.now < self.nodes[n].storage.slow_until { self.nodes[n].storage.extra_sync_latency } else { 0 };
        self.rng.disk.between(from, to) + extra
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
            self.coverage.batches_merged += 1;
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

    /// Lazy batches do not wait for ever.
    pub(super) fn on_lazy_sync(&mut self, n: usize) {
        if !self.nodes[n].storage.queue.is_empty() {
            self.nodes[n].storage.sync_requested = true;
            self.start_sync(n);
        }
        let incarnation = self.incarnation(n);
        self.schedule(self.scenario.time.lazy_sync.0, Event::LazySync { node: n, incarnation });
    }

    /// A load sees every persist its shard started before it, and whatever else is written until it is answered.
    pub(super) fn start_load(&mut self, n: usize, shard: u8, op: OpId, load: Load) {
        let (from, to) = self.scenario.time.load;
        let delay = self.rng.disk.between(from, to);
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

    /// The answer to a load, faults of this disk included.
    pub fn read_with_faults(&mut self, n: usize, load: &Load) -> Completion {
        // Keys that memory does not know are asked of what is synced, or of more.
        if self.nodes.len() > 1 && load.needs_only_durable() && self.rng.disk.chance(500) {
            return Completion::Loaded(execute_load(&SyncedView(&self.nodes[n].storage.disk), load));
        }
        if self.now < self.nodes[n].storage.read_error_until {
            self.coverage.read_failed += 1;
            if self.rng.disk.chance(300) {
                return Completion::Loaded(Err(StoreFault::Io));
            }
            // Some rows cannot be read, the others of the same load can.
            let mut results = execute_load(&self.nodes[n].storage.disk, load);
            for result in results.iter_mut().flatten() {
                if self.rng.disk.chance(500) {
                    *result = QueryResult::Unreadable(StoreFault::Io);
                }
            }
            return Completion::Loaded(results);
        }
        let results = execute_load(&self.nodes[n].storage.disk, load);
        match self.inject_load_error(n, load) {
            Some(_) if self.rng.disk.chance(300) => Completion::Loaded(Err(StoreFault::Io)),
            Some(index) => Completion::Loaded(results.map(|mut results| {
                results[index] = QueryResult::Unreadable(StoreFault::Io);
                results
            })),
            None => Completion::Loaded(results),
        }
    }

    /// Which query of a load cannot be answered, if any. Every other time a list changes right behind it.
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
            let delay = self.rng.disk.below(LOAD_RETRY_INTERVAL);
            if self.rng.disk.chance(500) {
                self.schedule(delay, Event::ChangeMembers);
            }
            return Some(index);
        }
        None
    }
}
