//! The per-shard handle to the storage. Implements the core's `Store` trait.

use super::readers::ReadJob;
use crate::engine::Shared;
use crate::queue::{BlockedLoad, Persist};
use crate::view::read_inline;
use std::sync::Arc;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::state_machine::Store;
use wukong_api::store::{Load, WriteBatch};
use wukong_api::{Completion, PersistClass};

/// The handle through which one shard starts persists (writes) and loads (reads).
///
/// The result of an operation is a `Completion`. It is normally delivered to the *sink*, the callback that was passed
/// to `Storage::start`.
///
/// The handle counts the persists that it has started, so each load knows which writes it must wait for.
pub struct ShardStore {
    shared: Arc<Shared>,
    shard: ShardId,
    started_persists: u64,
}

impl ShardStore {
    pub(super) const fn new(shared: Arc<Shared>, shard: ShardId) -> Self {
        Self { shared, shard, started_persists: 0 }
    }

    /// Queues a write without blocking. Completions are delivered to the sink in the order of the calls.
    ///
    /// # Panics
    /// Panics if the write queue exceeds `queue_ops_max` or `queue_bytes_max` (see
    /// [`StorageOptions`](crate::StorageOptions)).
    pub fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass) {
        self.started_persists += 1;
        let persist = Persist { shard: self.shard, op, batch, class };
        if self.shared.write_queue.push_persist(persist, &self.shared.stats).is_err() {
            self.complete(op, Completion::Persisted(Err(StoreFault::Io)));
        }
    }

    /// Starts a read that sees every earlier `persist` of this shard. The exception is a load that has only point reads
    /// in the `index` column family (`Load::needs_only_durable`): it does not wait for queued persists.
    ///
    /// If the load is small and its data is in memory, returns the completion immediately and does not call the sink.
    /// Otherwise returns `None`, and the completion is delivered to the sink.
    #[must_use = "an inline completion is not delivered to the sink"]
    pub fn load(&mut self, op: OpId, load: Load) -> Option<Completion> {
        let shared = &*self.shared;
        let can_read_now = shared.has_written(self.shard, self.started_persists) || load.needs_only_durable();
        if can_read_now && let Some(found) = read_inline(&shared.rocks, &shared.corruption, &load) {
            shared.stats.loads_inline.add(1);
            return Some(Completion::Loaded(found));
        }
        shared.stats.loads_queued.add(1);
        if can_read_now {
            self.read(op, load);
        } else {
            self.read_when_written(op, load);
        }
        None
    }

    /// Queues a load to run after this shard's pending persists are written. If they have been written since the caller
    /// checked, the load goes directly to the reader threads.
    pub(crate) fn read_when_written(&self, op: OpId, load: Load) {
        let blocked = BlockedLoad { shard: self.shard, op, load, persists_required: self.started_persists };
        let is_ready = |w: &BlockedLoad| self.shared.has_written(w.shard, w.persists_required);
        match self.shared.write_queue.push_load(blocked, is_ready) {
            Ok(()) => {}
            Err(rejected) if is_ready(&rejected) => self.read(op, rejected.load),
            // The write queue is closed, because the storage has shut down.
            Err(_) => self.complete(op, Completion::Loaded(Err(StoreFault::Io))),
        }
    }

    /// Sends a load directly to the reader threads, so that the load does not wait for a sync that is in progress.
    fn read(&self, op: OpId, load: Load) {
        if self.shared.read_queue.push(ReadJob { shard: self.shard, op, load }).is_err() {
            self.complete(op, Completion::Loaded(Err(StoreFault::Io)));
        }
    }

    /// Delivers a completion from the calling thread. Used to fail operations that start after shutdown.
    fn complete(&self, op: OpId, completion: Completion) {
        (self.shared.sink)(self.shard, vec![(op, completion)]);
    }
}

impl Store for ShardStore {
    #[inline]
    fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass) {
        Self::persist(self, op, batch, class);
    }

    #[inline]
    fn load(&mut self, op: OpId, load: Load) -> Option<Completion> {
        Self::load(self, op, load)
    }
}
