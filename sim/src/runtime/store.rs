//! Implements the production `Store` contract on the simulated disk. One task per process replaces the storage thread.
//!
//! A *persist* is a shard's request to write a batch, and a *load* is a request to read. A persist reaches the disk
//! immediately, unsynced, and then waits in a queue that all shards share. The storage task works in rounds: it takes
//! all queued persists, marks them as written, syncs once, and completes them in order. Marking a persist as written
//! simulates the end of the database write, which later loads of the same shard may have to wait for.
//!
//! A load sees every persist that its shard started earlier. If the node is killed, unsynced writes may be lost.

use super::plan::RuntimeMutant;
use crate::disk::Disk;
use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;
use wukong_check::rng::Rng;
use wukong_core::error::StoreFault;
use wukong_core::ids::{OpId, ShardId};
use wukong_core::state_machine::Store;
use wukong_core::store::{Load, WriteBatch};
use wukong_core::{Completion, PersistClass};
use wukong_net::inbox::Inbox;

/// Time for which lazy persists (`PersistClass::Lazy`) wait, so that they can share a sync with later persists.
const LAZY_DELAY: Duration = Duration::from_secs(1);
/// Probability, in per mille, that `Store::load` returns its result immediately, as on a block cache hit. It applies
/// only to loads that do not have to wait for a persist.
const INLINE_LOAD_SHARE: u32 = 500;
/// Minimum and maximum latency of a database write, in microseconds.
const WRITE_US: (u64, u64) = (5, 60);
/// Minimum and maximum latency of a sync, in microseconds.
const SYNC_US: (u64, u64) = (50, 3_000);
/// Minimum and maximum latency of a read, in microseconds.
const READ_US: (u64, u64) = (5, 800);

/// Locks `mutex`, ignoring poisoning.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The disk that the storage task writes to and reads from.
pub trait DiskBackend: Send + Sync + 'static {
    /// Writes a `batch` of `shard` without syncing it, and returns its batch number.
    ///
    /// # Errors
    /// Fails if the disk no longer accepts writes.
    fn write(&self, shard: ShardId, batch: &WriteBatch) -> Result<u64, StoreFault>;
    /// Returns the simulated duration of the next sync.
    fn sync_latency(&self, rng: &mut Rng) -> Duration;
    /// Makes all batches up to and including `batch_no` durable.
    ///
    /// # Errors
    /// Fails if the sync fails. It is then unknown which of the batches are durable.
    fn sync(&self, batch_no: u64) -> Result<(), StoreFault>;
    /// Executes `load` on the current disk contents, including unsynced writes.
    fn read(&self, load: &Load) -> Completion;
}

/// The disk of a host. It survives process restarts.
#[derive(Default)]
pub struct HostDisk {
    /// The stored rows.
    pub contents: Mutex<Disk>,
    /// Number of processes started on this host so far.
    pub incarnation: AtomicU64,
}

impl DiskBackend for HostDisk {
    fn write(&self, shard: ShardId, batch: &WriteBatch) -> Result<u64, StoreFault> {
        Ok(lock(&self.contents).write_for_shard(shard.0, batch))
    }

    fn sync_latency(&self, rng: &mut Rng) -> Duration {
        let (low, high) = SYNC_US;
        Duration::from_micros(rng.between(low, high))
    }

    fn sync(&self, batch_no: u64) -> Result<(), StoreFault> {
        lock(&self.contents).sync(batch_no);
        Ok(())
    }

    fn read(&self, load: &Load) -> Completion {
        Completion::Loaded(lock(&self.contents).load(load))
    }
}

struct PendingPersist {
    shard: ShardId,
    op: OpId,
    /// The batch number, or the error if the write failed.
    batch_no: Result<u64, StoreFault>,
    class: PersistClass,
}

struct PendingLoad {
    shard: ShardId,
    op: OpId,
    load: Load,
    /// The load can run once the storage task has marked this many persists of the load's shard as written.
    required_persists: u64,
}

struct Queue {
    persists: VecDeque<PendingPersist>,
    loads: Vec<PendingLoad>,
    /// For each shard, the number of persists that the storage task has marked as written.
    persists_written: Vec<u64>,
    rng: Rng,
}

/// Storage state shared by the shards and the storage task of one process.
pub struct Storage {
    disk: Arc<dyn DiskBackend>,
    inboxes: Vec<Arc<Inbox>>,
    queue: Mutex<Queue>,
    wakeup: Notify,
    mutant: Option<RuntimeMutant>,
}

impl Storage {
    /// Creates the storage for a process with one inbox per shard. The caller must spawn `run`.
    #[must_use]
    pub fn new(
        disk: Arc<dyn DiskBackend>,
        inboxes: Vec<Arc<Inbox>>,
        rng: Rng,
        mutant: Option<RuntimeMutant>,
    ) -> Arc<Self> {
        let persists_written = vec![0; inboxes.len()];
        let queue = Queue { persists: VecDeque::new(), loads: Vec::new(), persists_written, rng };
        Arc::new(Self { disk, inboxes, queue: Mutex::new(queue), wakeup: Notify::new(), mutant })
    }

    /// Returns the `Store` handle for `shard`.
    #[must_use]
    pub fn shard_store(self: &Arc<Self>, shard: ShardId) -> ShardStore {
        ShardStore { storage: self.clone(), shard, persists_started: 0 }
    }

    /// Runs the storage task. Each round marks the queued persists as written, syncs them and completes them. Never
    /// returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.wait_for_work().await;
            self.sleep_random(WRITE_US).await;
            let round: Vec<PendingPersist> = lock(&self.queue).persists.drain(..).collect();
            self.mark_written(&round);
            self.release_loads();
            if self.mutant == Some(RuntimeMutant::CompleteBeforeSync) {
                self.complete(&round, Ok(()));
            }
            let mut synced = Ok(());
            if let Some(batch_no) = round.iter().filter_map(|p| p.batch_no.ok()).max() {
                let latency = self.disk.sync_latency(&mut lock(&self.queue).rng);
                sleep(latency).await;
                synced = self.disk.sync(batch_no);
            }
            if self.mutant != Some(RuntimeMutant::CompleteBeforeSync) {
                self.complete(&round, synced);
            }
        }
    }

    /// Waits until a load or a `PersistClass::Sync` persist is queued. If only lazy persists are queued, also returns
    /// after `LAZY_DELAY` passes without new work.
    async fn wait_for_work(&self) {
        loop {
            let (urgent, lazy) = {
                let queue = lock(&self.queue);
                let urgent = queue.persists.iter().any(|p| p.class == PersistClass::Sync);
                (urgent || !queue.loads.is_empty(), !queue.persists.is_empty())
            };
            match (urgent, lazy) {
                (true, _) => return,
                (false, true) => {
                    tokio::select! {
                        biased;
                        () = self.wakeup.notified() => {}
                        () = sleep(LAZY_DELAY) => return,
                    }
                }
                (false, false) => self.wakeup.notified().await,
            }
        }
    }

    async fn sleep_random(&self, (low, high): (u64, u64)) {
        let us = lock(&self.queue).rng.between(low, high);
        sleep(Duration::from_micros(us)).await;
    }

    /// Marks the persists of `round` as written, so that the loads which wait for them can start.
    fn mark_written(&self, round: &[PendingPersist]) {
        let mut queue = lock(&self.queue);
        for persist in round {
            queue.persists_written[usize::from(persist.shard.0)] += 1;
        }
    }

    /// Starts each queued load for which all earlier persists of the same shard are marked as written.
    fn release_loads(self: &Arc<Self>) {
        let ready: Vec<PendingLoad> = {
            let Queue { loads, persists_written, .. } = &mut *lock(&self.queue);
            loads.extract_if(.., |load| persists_written[usize::from(load.shard.0)] >= load.required_persists).collect()
        };
        for PendingLoad { shard, op, load, .. } in ready {
            self.spawn_read(shard, op, load);
        }
    }

    /// Executes `load` after a random delay, as a reader thread would, and delivers the result to the shard's inbox.
    fn spawn_read(self: &Arc<Self>, shard: ShardId, op: OpId, load: Load) {
        let storage = self.clone();
        tokio::spawn(async move {
            storage.sleep_random(READ_US).await;
            let completion = storage.disk.read(&load);
            storage.inboxes[usize::from(shard.0)].push_completions([(op, completion)]);
        });
    }

    /// Delivers the result of each persist in `round` to its shard. `synced` is the result of the sync.
    fn complete(&self, round: &[PendingPersist], synced: Result<(), StoreFault>) {
        for (shard, inbox) in (0..).map(ShardId).zip(&self.inboxes) {
            let shard_persists = round.iter().filter(|p| p.shard == shard);
            let completions: Vec<_> =
                shard_persists.map(|p| (p.op, Completion::Persisted(p.batch_no.and(synced)))).collect();
            if !completions.is_empty() {
                inbox.push_completions(completions);
            }
        }
    }
}

/// The `Store` handle through which one shard starts persists and loads.
pub struct ShardStore {
    storage: Arc<Storage>,
    shard: ShardId,
    persists_started: u64,
}

impl Store for ShardStore {
    fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass) {
        self.persists_started += 1;
        // Write to the disk now, so that the batch can survive a crash. Later loads of this shard still wait until the
        // storage task has marked the persist as written, unless `Load::needs_only_durable` exempts them.
        let batch_no = self.storage.disk.write(self.shard, &batch);
        lock(&self.storage.queue).persists.push_back(PendingPersist { shard: self.shard, op, batch_no, class });
        self.storage.wakeup.notify_one();
    }

    fn load(&mut self, op: OpId, load: Load) -> Option<Completion> {
        let storage = &self.storage;
        let (can_start, inline) = {
            let mut queue = lock(&storage.queue);
            let all_written = queue.persists_written[usize::from(self.shard.0)] == self.persists_started;
            (all_written || load.needs_only_durable(), queue.rng.chance(INLINE_LOAD_SHARE))
        };
        if can_start && inline {
            return Some(storage.disk.read(&load));
        }
        if can_start {
            storage.spawn_read(self.shard, op, load);
        } else {
            lock(&storage.queue).loads.push(PendingLoad {
                shard: self.shard,
                op,
                load,
                required_persists: self.persists_started,
            });
            storage.wakeup.notify_one();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use madsim::Config;
    use madsim::runtime::Runtime;
    use wukong_core::store::{Family, Query, QueryResult};

    fn put(key: &'static [u8], value: &'static [u8]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(Family::Log, key, value);
        batch
    }

    fn get(key: &'static [u8]) -> Load {
        Load::new(vec![Query::Get { family: Family::Log, key: key.into() }])
    }

    fn loaded_value(completion: Completion) -> Option<bytes::Bytes> {
        match completion {
            Completion::Loaded(Ok(results)) => match &results[..] {
                [QueryResult::Point(value)] => value.clone(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    /// Two shards write, and the first immediately loads the key that it wrote.
    #[test]
    fn load_sees_earlier_writes_and_sync_covers_all_shards() {
        for seed in 0..20 {
            Runtime::with_seed_and_config(seed, Config::default()).block_on(async move {
                let (host_disk, inboxes) =
                    (Arc::new(HostDisk::default()), vec![Arc::<Inbox>::default(), Arc::default()]);
                let storage = Storage::new(host_disk.clone(), inboxes.clone(), Rng::new(seed), None);
                tokio::spawn(storage.clone().run());
                let [mut a, mut b] = [0, 1].map(|shard| storage.shard_store(ShardId(shard)));
                a.persist(OpId(1), put(b"a", b"1"), PersistClass::Lazy);
                b.persist(OpId(1), put(b"b", b"1"), PersistClass::Sync);
                a.persist(OpId(2), put(b"a", b"2"), PersistClass::Sync);
                let inline = a.load(OpId(3), get(b"a"));
                assert!(inline.is_none(), "the load must wait for the earlier persists");
                sleep(Duration::from_millis(20)).await;
                let disk = lock(&host_disk.contents).clone();
                assert_eq!((disk.written(), disk.synced()), (3, 3), "all batches must be synced");
                let mut completions = inboxes[0].take_completions();
                completions.sort_by_key(|(op, _)| *op);
                let ops: Vec<u64> = completions.iter().map(|(op, _)| op.0).collect();
                assert_eq!(ops, [1, 2, 3]);
                assert_eq!(completions.pop().and_then(|(_, load)| loaded_value(load)).as_deref(), Some(&b"2"[..]));
                assert_eq!(inboxes[1].take_completions().len(), 1);
            });
        }
    }
}
