//! What waits for the storage thread: persists of all shards in one order, and loads that must see some of them first.

use crate::stats::Stats;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use wukong_api::PersistClass;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::{Load, WriteBatch};

/// Bytes of one round; more waits for the next one, so that a pile after a stall does not become one huge batch.
const ROUND_BYTES_MAX: usize = 32 << 20;
/// Lazy bytes that do not wait any longer.
const LAZY_BYTES_MAX: usize = 1 << 20;

pub struct Persist {
    pub shard: ShardId,
    pub op: OpId,
    pub batch: WriteBatch,
    pub class: PersistClass,
}

/// A load that must see persists which are not written yet.
pub struct BlockedLoad {
    pub shard: ShardId,
    pub op: OpId,
    pub load: Load,
    /// How many persists of its shard must be written first.
    pub persists_required: u64,
}

/// Locks, also after a panic elsewhere: a panic of the storage ends the process anyway.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub struct WriteQueue {
    inner: Mutex<Inner>,
    wake: Condvar,
    ops_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Inner {
    persists: VecDeque<Persist>,
    /// Persists since the start.
    enqueued: u64,
    bytes: usize,
    /// Persists in the queue that are not lazy.
    sync_persists: usize,
    /// When the oldest of a queue of lazy ones came.
    lazy_since: Option<Instant>,
    loads: Vec<BlockedLoad>,
    /// The storage thread waits, and nobody has woken it yet.
    asleep: bool,
    stopping: bool,
    closed: bool,
}

impl WriteQueue {
    pub fn new(ops_max: usize, bytes_max: usize) -> Self {
        Self { inner: Mutex::default(), wake: Condvar::new(), ops_max, bytes_max }
    }

    /// Gives the persist back when the storage has ended.
    pub fn push_persist(&self, push_persist: Persist, stats: &Stats) -> Result<(), Persist> {
        let mut inner = lock(&self.inner);
        if inner.closed {
            return Err(push_persist);
        }
        inner.bytes += push_persist.batch.bytes();
        match push_persist.class {
            PersistClass::Sync => inner.sync_persists += 1,
            PersistClass::Lazy => {
                inner.lazy_since.get_or_insert_with(Instant::now);
            }
        }
        inner.persists.push_back(push_persist);
        inner.enqueued += 1;
        // The core bounds what it starts. Beyond these numbers it does not, and memory would grow until the system kills
        // some process: better this one, now, with a reason.
        assert!(
            inner.persists.len() <= self.ops_max && inner.bytes <= self.bytes_max,
            "{} writes of {} bytes wait for the disk: more than the core may start",
            inner.persists.len(),
            inner.bytes
        );
        inner.update_gauges(stats);
        self.wake(inner);
        Ok(())
    }

    /// Gives the load back when the storage has ended, or when it is `ready` by now. That is asked under the lock: a load that
    /// came just after the storage thread took those of its round would otherwise wait for that round's sync.
    pub fn push_load(
        &self,
        push_load: BlockedLoad,
        is_ready: impl Fn(&BlockedLoad) -> bool,
    ) -> Result<(), BlockedLoad> {
        let mut inner = lock(&self.inner);
        if inner.closed || is_ready(&push_load) {
            return Err(push_load);
        }
        inner.loads.push(push_load);
        self.wake(inner);
        Ok(())
    }

    /// Lazy persists wait no longer. Returns how many persists have come since the start.
    pub fn flush_now(&self) -> u64 {
        let mut inner = lock(&self.inner);
        let previous_class =
            inner.persists.back_mut().map(|last| std::mem::replace(&mut last.class, PersistClass::Sync));
        inner.sync_persists += usize::from(previous_class == Some(PersistClass::Lazy));
        let enqueued = inner.enqueued;
        self.wake(inner);
        enqueued
    }

    /// What waits is still served, then `take` ends.
    pub fn stop(&self) {
        let mut inner = lock(&self.inner);
        inner.stopping = true;
        self.wake(inner);
    }

    /// Wakes the storage thread if it sleeps. It looks itself whether something is due: a wake too many happens only for the
    /// lazy persists that come to an idle thread, and the first of them must set its timer.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        let wake = std::mem::take(&mut inner.asleep);
        drop(inner);
        if wake {
            self.wake.notify_one();
        }
    }

    /// Waits until something is due and takes the persists of one round. Lazy ones wait for others, up to `hold`. `None`
    /// after `stop`, when nothing is left.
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

    /// Takes the loads for which `ready` holds.
    pub fn take_loads(&self, is_ready: impl Fn(&BlockedLoad) -> bool) -> Vec<BlockedLoad> {
        lock(&self.inner).loads.extract_if(.., |load| is_ready(load)).collect()
    }
}

impl Inner {
    /// `None`: not before something comes.
    fn due_in(&self, now: Instant, lazy_delay: Duration) -> Option<Duration> {
        if self.stopping || self.sync_persists > 0 || !self.loads.is_empty() || self.bytes > LAZY_BYTES_MAX {
            return Some(Duration::ZERO);
        }
        self.lazy_since.map(|since| (since + lazy_delay).saturating_duration_since(now))
    }

    fn take_round(&mut self) -> Vec<Persist> {
        let (mut count, mut bytes) = (0, 0);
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
