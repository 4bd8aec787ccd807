//! The writes and loads of a shard: the current write batch, the queued loads, and the operations in flight.

use super::{Ctx, LoadWaiter, PersistWaiter, limits};
use crate::error::StoreFault;
use crate::ids::OpId;
use crate::input::Completion;
use crate::instrument::Site;
use crate::map::{Map, hasher};
use crate::output::{Effect, Output, PersistClass};
use crate::store::{Load, Query, QueryResult, WriteBatch};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A storage operation in flight.
#[derive(Clone, Debug)]
enum StoreOp {
    /// A write, with the waiters to notify when it completes.
    Persist(Vec<PersistWaiter>),
    /// A read, with its waiters and the number of query results that belong to each.
    Load(Vec<(LoadWaiter, usize)>),
}

/// A completed storage operation, matched with its waiters.
#[derive(Debug)]
pub enum OpResult {
    /// The batch was written.
    Persisted(Vec<PersistWaiter>),
    /// The read succeeded. Each waiter is paired with the results of its queries.
    Loaded(Vec<(LoadWaiter, Vec<QueryResult>)>),
    /// The write failed, so the shard must halt.
    PersistFailed(StoreFault),
    /// The read failed for all of these waiters.
    LoadFailed(Vec<LoadWaiter>, StoreFault),
    /// The completion matches no operation in flight and is ignored.
    Unmatched,
}

/// The storage operations that a shard has queued or started.
#[derive(Clone, Debug)]
pub struct StoreIo {
    /// The writes of the current turn.
    batch: WriteBatch,
    /// Whether `batch` must be synced to disk immediately. If not, it may wait briefly to share a sync with other
    /// writes.
    batch_sync: bool,
    /// The expected size of a batch in bytes: a decaying maximum of the recent sizes.
    batch_size_hint: usize,
    batch_waiters: Vec<PersistWaiter>,
    /// Queries that have not been submitted yet, in the order of `load_waiters`.
    load_queries: Vec<Query>,
    /// Waiters for `load_queries`, each with its number of queries.
    load_waiters: Vec<(LoadWaiter, usize)>,
    /// Storage operations in flight.
    ops: Map<OpId, StoreOp>,
    loads_in_flight: usize,
    /// Writes in flight, oldest first, each with its size in bytes.
    persists_in_flight: VecDeque<(OpId, usize)>,
    /// The newest write that requested an immediate sync.
    last_sync_write: OpId,
    /// Total size of `persists_in_flight` in bytes.
    writing_bytes: usize,
    /// Total size in bytes of the accepted messages that cannot be appended until their channel's previous append has
    /// committed.
    pub ready_bytes: usize,
    /// Whether [`Site::WriteQueueFull`] has fired for the current input.
    pub has_injected_backpressure: bool,
    next_op: u64,
}

impl StoreIo {
    pub(super) fn new(hash_seed: u64) -> Self {
        Self {
            batch: WriteBatch::new(),
            batch_sync: false,
            batch_size_hint: 0,
            batch_waiters: Vec::new(),
            load_queries: Vec::new(),
            load_waiters: Vec::new(),
            ops: Map::with_hasher(hasher(hash_seed)),
            loads_in_flight: 0,
            persists_in_flight: VecDeque::new(),
            last_sync_write: OpId(0),
            writing_bytes: 0,
            ready_bytes: 0,
            has_injected_backpressure: false,
            next_op: 1,
        }
    }

    /// Returns the size in bytes of the writes in flight and of the current batch.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.writing_bytes + self.batch.bytes()
    }

    fn start_op(&mut self, op: StoreOp) -> OpId {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.ops.insert(id, op);
        id
    }

    /// Returns whether a load is in flight.
    pub const fn is_loading(&self) -> bool {
        self.loads_in_flight > 0
    }

    /// Returns the waiters of the loads that [`Ctx::flush_store`] has not submitted yet.
    pub fn queued_loads(&self) -> impl Iterator<Item = &LoadWaiter> {
        self.load_waiters.iter().map(|(waiter, _)| waiter)
    }

    /// Returns the oldest load in flight.
    #[expect(clippy::disallowed_methods, reason = "the minimum does not depend on the iteration order")]
    pub fn oldest_load(&self) -> Option<OpId> {
        self.ops.iter().filter(|(_, op)| matches!(op, StoreOp::Load(_))).map(|(id, _)| *id).min()
    }

    /// Returns the oldest write in flight, if a sync has been requested for it or for a later write. Other writes may
    /// wait on a healthy disk too.
    pub fn oldest_awaited_write(&self) -> Option<OpId> {
        self.persists_in_flight.front().map(|(op, _)| *op).filter(|op| *op <= self.last_sync_write)
    }

    /// Returns whether no write is in flight or waiting in the current batch.
    pub fn is_idle(&self) -> bool {
        self.persists_in_flight.is_empty() && self.batch.is_empty()
    }

    /// Returns the ID that the next storage operation will get.
    pub const fn next_op(&self) -> OpId {
        OpId(self.next_op)
    }

    /// Returns whether all writes that started before `op` have completed.
    pub fn has_written_before(&self, op: OpId) -> bool {
        self.persists_in_flight.front().is_none_or(|(oldest, _)| oldest.0 >= op.0)
    }

    /// Returns the in-flight counters of the store as (description, value), for leak detection.
    pub fn in_flight(&self) -> [(&'static str, usize); 3] {
        [
            ("bytes waiting for an append", self.ready_bytes),
            ("bytes being written to disk", self.writing_bytes),
            ("loads", self.loads_in_flight + self.load_waiters.len()),
        ]
    }
}

impl Ctx {
    /// Returns the current write batch. [`Self::flush_store`] submits it at the end of the turn.
    pub fn batch(&mut self) -> &mut WriteBatch {
        &mut self.io.batch
    }

    /// Registers `waiter` to be notified when the current write batch has been written.
    ///
    /// If any waiter of the batch uses `PersistClass::Sync`, the store syncs the whole batch to disk immediately.
    /// Otherwise the batch may wait briefly to share a sync with other writes.
    pub fn persist(&mut self, waiter: impl Into<PersistWaiter>, class: PersistClass) {
        self.io.batch_waiters.push(waiter.into());
        self.io.batch_sync |= class == PersistClass::Sync;
    }

    /// Queues `queries` for the store. They are batched with the other loads of this turn, and `waiter` receives their
    /// results together.
    pub fn load(&mut self, waiter: impl Into<LoadWaiter>, queries: impl IntoIterator<Item = Query>) {
        let before = self.io.load_queries.len();
        self.io.load_queries.extend(queries);
        let waiter = waiter.into();
        // Any page ends after its first row if that row is large. A short page of a read would shorten its response.
        if let [Query::Range { rows_max: rows_max @ 2.., .. }] = &mut self.io.load_queries[before..]
            && !waiter.serves_read()
            && self.instruments.inject(Site::PageShortened, None)
        {
            *rows_max = 1;
        }
        self.io.load_waiters.push((waiter, self.io.load_queries.len() - before));
    }

    /// Submits the current write batch and the queued loads. The batch goes first, so that the loads see its writes.
    /// `Load::needs_only_durable` describes the exception.
    pub fn flush_store(&mut self) {
        if !self.io.batch.is_empty() {
            // Small and large batches alternate under load, and a buffer that grows is copied.
            let size = self.io.batch.bytes().max(self.io.batch_size_hint / 4 * 3).min(limits::BATCH_RESERVE_MAX);
            self.io.batch_size_hint = size;
            let capacity = if size < limits::BATCH_ROUNDED_MIN { size } else { size.next_power_of_two() };
            let next = WriteBatch::with_capacity(capacity);
            let batch = core::mem::replace(&mut self.io.batch, next);
            let next_waiters = Vec::with_capacity(self.io.batch_waiters.len().next_power_of_two());
            let waiters = core::mem::replace(&mut self.io.batch_waiters, next_waiters);
            let class = if self.io.batch_sync { PersistClass::Sync } else { PersistClass::Lazy };
            self.io.batch_sync = false;
            self.counters.store.persists += 1;
            self.counters.store.persisted_bytes += batch.bytes() as u64;
            let op = self.io.start_op(StoreOp::Persist(waiters));
            let bytes = batch.bytes() + limits::WRITE_OVERHEAD;
            self.io.persists_in_flight.push_back((op, bytes));
            if class == PersistClass::Sync {
                self.io.last_sync_write = op;
            }
            self.io.writing_bytes += bytes;
            // In the simulator, the limit can be smaller than the rows of one slot command.
            debug_assert!(
                self.io.writing_bytes <= 4 * self.write_queue_bytes_max()
                    || self.io.persists_in_flight.iter().any(|(_, bytes)| self.io.writing_bytes <= 4 * bytes),
                "write queue over its limit: a writer skipped the backpressure check"
            );
            self.push_output(Output::Start { op, effect: Effect::Persist { batch, class } });
        }
        while !self.io.load_waiters.is_empty() && self.io.loads_in_flight < self.config.page_sizes.loads as usize {
            let mut waiter_count = 0;
            let mut query_count = 0;
            // Deduplication lookups get separate loads. They usually read only index rows, and such a load need not
            // wait for the writes in flight (see `Load::needs_only_durable`).
            let is_lookup = |w: &LoadWaiter| matches!(w, LoadWaiter::Channel(load) if load.is_dedup_lookup());
            let held = |w: &LoadWaiter| if let LoadWaiter::Slot(load) = w { load.snapshot_access() } else { None };
            let lookups = is_lookup(&self.io.load_waiters[0].0);
            let snapshot = held(&self.io.load_waiters[0].0);
            for (waiter, n) in &self.io.load_waiters {
                if waiter_count > 0
                    && (query_count + n > self.config.page_sizes.load_keys as usize
                        || (is_lookup(waiter), held(waiter)) != (lookups, snapshot))
                {
                    break;
                }
                waiter_count += 1;
                query_count += n;
            }
            let rest = self.io.load_queries.split_off(query_count);
            let queries = core::mem::replace(&mut self.io.load_queries, rest);
            let rest = self.io.load_waiters.split_off(waiter_count);
            let waiters = core::mem::replace(&mut self.io.load_waiters, rest);
            self.counters.store.loads += 1;
            self.io.loads_in_flight += 1;
            let op = self.io.start_op(StoreOp::Load(waiters));
            self.push_output(Output::Start { op, effect: Effect::Load(Load { queries, snapshot }) });
        }
    }

    /// Finishes the storage operation `op` and returns its waiters with their results.
    pub fn complete_op(&mut self, op: OpId, completion: Completion) -> OpResult {
        match (self.io.ops.remove(&op), completion) {
            (Some(StoreOp::Persist(waiters)), Completion::Persisted(result)) => {
                if let Some(index) = self.io.persists_in_flight.iter().position(|(p, _)| *p == op)
                    && let Some((_, bytes)) = self.io.persists_in_flight.remove(index)
                {
                    self.io.writing_bytes -= bytes;
                }
                match result {
                    Ok(()) => OpResult::Persisted(waiters),
                    Err(fault) => OpResult::PersistFailed(fault),
                }
            }
            (Some(StoreOp::Load(waiters)), Completion::Loaded(result)) => {
                self.io.loads_in_flight -= 1;
                match result {
                    Ok(results) => {
                        if results.iter().any(|result| matches!(result, QueryResult::Unreadable(StoreFault::Corrupt))) {
                            self.report_corruption();
                        }
                        let mut results = results.into_iter();
                        let loaded: Vec<(LoadWaiter, Vec<QueryResult>)> =
                            waiters.into_iter().map(|(w, n)| (w, results.by_ref().take(n).collect())).collect();
                        loaded.iter().for_each(|(waiter, results)| self.verify_checksums(waiter, results));
                        OpResult::Loaded(loaded)
                    }
                    Err(fault) => {
                        if fault == StoreFault::Corrupt {
                            self.report_corruption();
                        }
                        OpResult::LoadFailed(waiters.into_iter().map(|(w, _)| w).collect(), fault)
                    }
                }
            }
            (unmatched, _) => {
                // The driver sent a duplicate completion or one of the wrong kind. It is safe to ignore.
                if let Some(op_state) = unmatched {
                    self.io.ops.insert(op, op_state);
                }
                self.counters.store.late_completions += 1;
                OpResult::Unmatched
            }
        }
    }

    /// Returns whether the bytes waiting to be written exceed this shard's limit. If so, callers must not accept new
    /// writes.
    pub fn is_write_queue_full(&self) -> bool {
        if cfg!(debug_assertions) && self.io.has_injected_backpressure {
            return true;
        }
        self.io.unwritten_bytes() + self.io.ready_bytes > self.write_queue_bytes_max()
    }

    /// Returns this shard's part of the node's write queue limit, in bytes.
    pub fn write_queue_bytes_max(&self) -> usize {
        let parts = usize::from(self.config.shards) * self.config.queue_divisor;
        if self.instruments.shrinks_write_queue() {
            return limits::WRITE_QUEUE_BYTES_MAX / parts;
        }
        // A small host gets no less per shard than a node with the most shards.
        limits::WRITE_QUEUE_BYTES_MAX / parts.min(wukong_proto::hello::SHARDS_MAX as usize)
    }
}
