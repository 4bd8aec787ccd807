//! A shard's hand on the storage.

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

/// Starts the persists and loads of one shard. There is one for each shard, and it counts what it started: that is how a
/// load knows which writes it has to see.
pub struct ShardStore {
    shared: Arc<Shared>,
    shard: ShardId,
    started_persists: u64,
}

impl ShardStore {
    pub(super) const fn new(shared: Arc<Shared>, shard: ShardId) -> Self {
        Self { shared, shard, started_persists: 0 }
    }

    /// Starts a write. Never blocks. The completion goes to the sink, in the order of the calls.
    pub fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass) {
        self.started_persists += 1;
        let persist = Persist { shard: self.shard, op, batch, class };
        if self.shared.queue.push_persist(persist, &self.shared.stats).is_err() {
            self.complete(op, Completion::Persisted(Err(StoreFault::Io)));
        }
    }

    /// Starts a read that sees every `persist` called before. When memory holds the answer it is returned at once and the
    /// sink is not called; otherwise the sink gets it.
    #[must_use = "an inline answer does not come through the sink"]
    pub fn load(&mut self, op: OpId, load: Load) -> Option<Completion> {
        let shared = &*self.shared;
        let all_written = shared.has_written(self.shard, self.started_persists) || load.needs_only_durable();
        if all_written && let Some(found) = read_inline(&shared.rocks, &shared.corruption, &load) {
            shared.stats.loads_inline.add(1);
            return Some(Completion::Loaded(found));
        }
        shared.stats.loads_queued.add(1);
        if all_written {
            self.read(op, load);
        } else {
            self.read_when_written(op, load);
        }
        None
    }

    /// For a load whose writes were not done a moment ago.
    pub(crate) fn read_when_written(&self, op: OpId, load: Load) {
        let blocked = BlockedLoad { shard: self.shard, op, load, persists_required: self.started_persists };
        let is_ready = |w: &BlockedLoad| self.shared.has_written(w.shard, w.persists_required);
        match self.shared.queue.push_load(blocked, is_ready) {
            Ok(()) => {}
            Err(rejected) if is_ready(&rejected) => self.read(op, rejected.load),
            Err(_) => self.complete(op, Completion::Loaded(Err(StoreFault::Io))),
        }
    }

    /// Nothing to wait for, so not behind a sync that may be going on.
    fn read(&self, op: OpId, load: Load) {
        if self.shared.jobs.push(ReadJob { shard: self.shard, op, load }).is_err() {
            self.complete(op, Completion::Loaded(Err(StoreFault::Io)));
        }
    }

    /// The storage has ended: what is started now fails at once.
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
