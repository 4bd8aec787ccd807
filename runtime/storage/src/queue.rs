//! The queue between the shards and the storage thread.
//!
//! The queue holds the *persists* (write requests) of all shards in FIFO order. It also holds the *loads* (read
//! requests) that are blocked until earlier persists of the same shard are written. The storage thread removes persists
//! in *rounds*. Each round is one group commit: one RocksDB write and one WAL sync.
//!
//! A persist of class `Sync` or a blocked load makes a round due immediately. A *lazy* persist may wait, so that it can
//! share a round with later persists.

use crate::stats::Stats;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use wukong_api::PersistClass;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::{Load, WriteBatch};
use wukong_util::sync::lock;

/// Maximum size of one round, so that the backlog after a disk stall does not become one huge batch. A persist that is
/// larger than this gets its own round.
pub const ROUND_BYTES_MAX: usize = 32 << 20;
/// Queue size above which lazy persists are written without further delay.
const LAZY_BYTES_MAX: usize = 1 << 20;

/// A queued write batch from one shard.
pub struct Persist {
    pub shard: ShardId,
    pub op: OpId,
    pub batch: WriteBatch,
    pub class: PersistClass,
}

/// A load that must see the effects of persists that have not been written yet.
pub struct BlockedLoad {
    pub shard: ShardId,
    pub op: OpId,
    pub load: Load,
    /// The number of persists of `shard`, counted since startup, that must be written before the load runs.
    pub persists_required: u64,
}

/// A multi-producer queue of persists and blocked loads, consumed by the storage thread.
pub struct WriteQueue {
    inner: Mutex<Inner>,
    wake: Condvar,
    ops_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Inner {
    persists: VecDeque<Persist>,
    /// The total number of persists queued since startup.
    enqueued: u64,
    /// The total size of `persists`.
    bytes: usize,
    /// The number of queued persists of class `Sync`.
    sync_persists: usize,
    /// The arrival time of the first lazy persist since the queue was last empty.
    lazy_since: Option<Instant>,
    loads: Vec<BlockedLoad>,
    /// Whether the storage thread is waiting and has not been notified yet.
    asleep: bool,
    /// Whether `stop` was called.
    stopping: bool,
    /// Whether the queue has become empty after `stop`. New operations are then rejected.
    closed: bool,
}

impl WriteQueue {
    pub fn new(ops_max: usize, bytes_max: usize) -> Self {
        Self { inner: Mutex::default(), wake: Condvar::new(), ops_max, bytes_max }
    }

    /// Queues a persist. Returns the persist as an error if the queue is closed.
    pub fn push_persist(&self, persist: Persist, stats: &Stats) -> Result<(), Persist> {
        let mut inner = lock(&self.inner);
        if inner.closed {
            return Err(persist);
        }
        inner.bytes += persist.batch.bytes();
        match persist.class {
            PersistClass::Sync => inner.sync_persists += 1,
            PersistClass::Lazy => {
                inner.lazy_since.get_or_insert_with(Instant::now);
            }
        }
        inner.persists.push_back(persist);
        inner.enqueued += 1;
        // The shards limit their own writes, so exceeding these limits is a bug. Panic with a clear message. Otherwise
        // memory use would grow until the OOM killer ends an arbitrary process.
        assert!(
            inner.persists.len() <= self.ops_max && inner.bytes <= self.bytes_max,
            "write queue over its limit ({} persists, {} bytes): a writer skipped the backpressure check",
            inner.persists.len(),
            inner.bytes
        );
        inner.update_gauges(stats);
        self.wake(inner);
        Ok(())
    }

    /// Queues a blocked load. Returns the load as an error if the queue is closed or if `is_ready` is already true.
    ///
    /// `is_ready` is evaluated under the lock to avoid a race. The storage thread releases blocked loads between the
    /// write and the sync of a round. A load that was queued just after this release would have to wait for the sync.
    pub fn push_load(&self, load: BlockedLoad, is_ready: impl Fn(&BlockedLoad) -> bool) -> Result<(), BlockedLoad> {
        let mut inner = lock(&self.inner);
        if inner.closed || is_ready(&load) {
            return Err(load);
        }
        inner.loads.push(load);
        self.wake(inner);
        Ok(())
    }

    /// Makes all queued lazy persists due immediately. Returns the total number of persists queued since startup.
    pub fn flush_now(&self) -> u64 {
        let mut inner = lock(&self.inner);
        // Rounds take persists in FIFO order, so changing the last persist to `Sync` also flushes all earlier ones.
        let previous_class =
            inner.persists.back_mut().map(|last| std::mem::replace(&mut last.class, PersistClass::Sync));
        inner.sync_persists += usize::from(previous_class == Some(PersistClass::Lazy));
        let enqueued = inner.enqueued;
        self.wake(inner);
        enqueued
    }

    /// Starts the shutdown. `next_round` then returns the remaining persists without delay, followed by `None`.
    pub fn stop(&self) {
        let mut inner = lock(&self.inner);
        inner.stopping = true;
        self.wake(inner);
    }

    /// Wakes the storage thread if it is waiting.
    ///
    /// This function does not check whether a round is due; the storage thread does that itself. A lazy persist
    /// therefore wakes the thread too. This is needed for the first lazy persist: while the queue is empty, the thread
    /// waits without a timeout, and it must now set one.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        let was_asleep = std::mem::take(&mut inner.asleep);
        drop(inner);
        if was_asleep {
            self.wake.notify_one();
        }
    }

    /// Blocks until a round is due and returns its persists. Lazy persists wait up to `lazy_delay` for other persists.
    /// The round can be empty if only blocked loads are queued.
    ///
    /// Returns `None` after `stop`, once the queue is empty.
    pub fn next_round(&self, lazy_delay: Duration, stats: &Stats) -> Option<Vec<Persist>> {
        let mut inner = lock(&self.inner);
        loop {
            let now = Instant::now();
            let wait = inner.due_in(now, lazy_delay);
            if wait == Some(Duration::ZERO) {
                break;
            }
            inner.asleep = true;
            inner = match wait {
                Some(wait) => self.wake.wait_timeout(inner, wait).unwrap_or_else(PoisonError::into_inner).0,
                None => self.wake.wait(inner).unwrap_or_else(PoisonError::into_inner),
            };
        }
        inner.asleep = false;
        if inner.stopping && inner.persists.is_empty() && inner.loads.is_empty() {
            inner.closed = true;
            return None;
        }
        let round = inner.take_round();
        inner.update_gauges(stats);
        Some(round)
    }

    /// Removes and returns the blocked loads for which `is_ready` is true.
    pub fn take_loads(&self, is_ready: impl Fn(&BlockedLoad) -> bool) -> Vec<BlockedLoad> {
        lock(&self.inner).loads.extract_if(.., |load| is_ready(load)).collect()
    }
}

impl Inner {
    /// Returns the time until the next round is due, or `None` if the queue is empty.
    fn due_in(&self, now: Instant, lazy_delay: Duration) -> Option<Duration> {
        if self.stopping || self.sync_persists > 0 || !self.loads.is_empty() || self.bytes > LAZY_BYTES_MAX {
            return Some(Duration::ZERO);
        }
        self.lazy_since.map(|since| (since + lazy_delay).saturating_duration_since(now))
    }

    fn take_round(&mut self) -> Vec<Persist> {
        let mut count = 0;
        let mut bytes = 0;
        for persist in &self.persists {
            if count > 0 && bytes + persist.batch.bytes() > ROUND_BYTES_MAX {
                break;
            }
            count += 1;
            bytes += persist.batch.bytes();
            self.sync_persists -= usize::from(persist.class == PersistClass::Sync);
        }
        self.bytes -= bytes;
        let round = self.persists.drain(..count).collect();
        if self.persists.is_empty() {
            self.lazy_since = None;
        }
        round
    }

    fn update_gauges(&self, stats: &Stats) {
        stats.queue_ops.set(self.persists.len() as u64);
        stats.queue_bytes.set(self.bytes as u64);
    }
}
