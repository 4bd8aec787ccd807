//! Test helpers for running the storage layer against a real RocksDB in a temporary directory.
//!
//! A *persist* is a shard's write request, and a *load* is its read request. The result of either is a *completion*.

mod cache;
mod compaction_steps;
mod contract;
mod corruption;
mod deleted_replicas;
mod dir;
mod disk_space;
mod member;
mod memtables;
mod model;
mod parallel;
mod reserve;
mod scrub;

use crate::{DataDir, OpenError, ShardStore, Storage, StorageOptions};
use bytes::Bytes;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use wukong_api::error::StoreFault;
use wukong_api::ids::{NodeId, OpId, ShardId};
use wukong_api::store::{Family, Load, Query, QueryResult, WriteBatch};
use wukong_api::{Completion, PersistClass};

const NODE: NodeId = NodeId(1);

/// A unique temporary directory that is deleted on drop.
pub(crate) struct ScratchDir(tempfile::TempDir);

impl ScratchDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("failed to create the scratch directory"))
    }
}

impl Deref for ScratchDir {
    type Target = Path;
    fn deref(&self) -> &Path {
        self.0.path()
    }
}

/// Records the completions of persists and loads that the storage layer delivers, and lets a test wait for them.
#[derive(Clone, Default)]
struct CompletionLog(Arc<(Mutex<Vec<CompletedOp>>, Condvar)>);

type CompletedOp = (ShardId, OpId, Completion);

impl CompletionLog {
    fn push(&self, shard: ShardId, done: Vec<(OpId, Completion)>) {
        let mut entries = self.0.0.lock().unwrap();
        entries.extend(done.into_iter().map(|(op, c)| (shard, op, c)));
        self.0.1.notify_all();
    }

    fn find(&self, shard: ShardId, op: OpId, timeout: Duration) -> Option<Completion> {
        let entries = self.0.0.lock().unwrap();
        let is_completed = |all: &Vec<_>| all.iter().any(|(s, o, _)| (*s, *o) == (shard, op));
        let (entries, _) = self.0.1.wait_timeout_while(entries, timeout, |all| !is_completed(all)).unwrap();
        entries.iter().find(|(s, o, _)| (*s, *o) == (shard, op)).map(|(_, _, c)| c.clone())
    }

    fn get(&self, shard: ShardId, op: OpId) -> Completion {
        self.find(shard, op, Duration::from_secs(60)).expect("the operation did not complete in time")
    }

    /// Returns `true` if the operation has still not completed after a short wait.
    fn is_pending(&self, shard: ShardId, op: OpId) -> bool {
        self.find(shard, op, Duration::from_millis(60)).is_none()
    }

    fn ops(&self, shard: ShardId) -> Vec<OpId> {
        self.0.0.lock().unwrap().iter().filter(|(s, _, _)| *s == shard).map(|(_, o, _)| *o).collect()
    }
}

/// A running storage layer with two shards by default, and the completions that it has delivered.
struct World {
    storage: Option<Storage>,
    shards: Vec<ShardStore>,
    completions: CompletionLog,
    /// The last operation id used.
    last_op_id: u64,
}

impl World {
    fn open(path: &Path, options: StorageOptions) -> Result<Self, OpenError> {
        Self::with_shards(path, 2, options)
    }

    fn with_shards(path: &Path, shards: u8, options: StorageOptions) -> Result<Self, OpenError> {
        let completions = CompletionLog::default();
        let sink = completions.clone();
        let dir = DataDir::open(path, NODE, None)?;
        let (storage, shards) =
            Storage::start(dir, shards, options, Box::new(move |shard, done| sink.push(shard, done)))?;
        Ok(Self { storage: Some(storage), shards, completions, last_op_id: 0 })
    }

    fn start(path: &Path) -> Self {
        Self::open(path, StorageOptions::default()).unwrap()
    }

    fn storage(&self) -> &Storage {
        self.storage.as_ref().unwrap()
    }

    fn start_persist(&mut self, shard: usize, batch: WriteBatch, class: PersistClass) -> OpId {
        self.last_op_id += 1;
        self.shards[shard].persist(OpId(self.last_op_id), batch, class);
        OpId(self.last_op_id)
    }

    fn wait_persisted(&self, shard: u8, op: OpId) -> Result<(), StoreFault> {
        match self.completions.get(ShardId(shard), op) {
            Completion::Persisted(outcome) => outcome,
            Completion::Loaded(_) => panic!("a persist completed as a load"),
        }
    }

    fn persist(&mut self, shard: u8, batch: WriteBatch) -> Result<(), StoreFault> {
        let op = self.start_persist(usize::from(shard), batch, PersistClass::Sync);
        self.wait_persisted(shard, op)
    }

    fn load(&mut self, shard: u8, load: Load) -> Result<Vec<QueryResult>, StoreFault> {
        self.last_op_id += 1;
        let op = OpId(self.last_op_id);
        let done = self.shards[usize::from(shard)].load(op, load);
        match done.unwrap_or_else(|| self.completions.get(ShardId(shard), op)) {
            Completion::Loaded(found) => found,
            Completion::Persisted(_) => panic!("a load completed as a persist"),
        }
    }

    fn value(&mut self, key: &str) -> Option<Bytes> {
        match self.load(0, get(key)).unwrap().remove(0) {
            QueryResult::Point(value) => value,
            other => panic!("expected a point result, got {other:?}"),
        }
    }

    fn close(mut self) -> Result<(), StoreFault> {
        self.storage.take().unwrap().close()
    }
}

fn put(key: &str, value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Family::Meta, key.as_bytes(), value);
    batch
}

fn get(key: &str) -> Load {
    Load::new(vec![Query::Get { family: Family::Meta, key: Bytes::copy_from_slice(key.as_bytes()) }])
}
