//! The queue between the shards and the writer threads, which also decides what each of these threads does.
//!
//! The queue holds the *persists* (write requests) of all shards in FIFO order. It also holds the *loads* (read
//! requests) that are blocked until earlier persists of the same shard are written.
//!
//! A *round* is one group commit: a thread writes the queued persists, and then syncs the WAL. A persist of class
//! `Sync` or a blocked load makes a round due immediately. A *lazy* persist may wait, so that it can share a round with
//! later persists.
//!
//! Only one round runs at a time. Meanwhile, other threads may write persists without a sync, which the same or the
//! next round then completes. Only one thread at a time writes for a shard, which preserves the order of its persists.

use crate::options::StorageOptions;
use crate::stats::Stats;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use wukong_api::PersistClass;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::{Load, WriteBatch};
use wukong_util::sync::lock;

/// Maximum size of one write, so that the backlog after a disk stall does not become one huge batch. A persist that is
/// larger than this gets its own write.
pub const ROUND_BYTES_MAX: usize = 32 << 20;
/// Queue size above which lazy persists are written without further delay.
const LAZY_BYTES_MAX: usize = 1 << 20;
/// The number of rows for which another thread is woken. For fewer rows, the wake-up and the additional write would
/// take a large share of the time that they save.
const PARALLEL_ROWS_MIN: u64 = 128;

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

/// The next work of a writer thread.
pub struct WriteJob {
    /// The persists to write as one batch, before the thread calls [`WriteQueue::finish_write`]. May be empty.
    pub persists: Vec<Persist>,
    /// Whether the job is a round. The thread must then sync, and call [`WriteQueue::finish_round`].
    pub is_round: bool,
}

/// A multi-producer queue of persists and blocked loads, consumed by the writer threads.
pub struct WriteQueue {
    inner: Mutex<Inner>,
    wake: Condvar,
    ops_max: usize,
    bytes_max: usize,
}

#[derive(Clone, Default)]
struct ShardState {
    /// The total number of persists queued since startup.
    enqueued: u64,
    /// The number of rows in the queued persists.
    rows: u64,
    /// Whether a thread is writing persists of this shard.
    is_writing: bool,
}

#[derive(Default)]
struct Inner {
    persists: Vec<Persist>,
    shards: Vec<ShardState>,
    /// The number of rows that justifies another thread, or `None` while only one thread may write.
    parallel_rows: Option<u64>,
    /// The total size of `persists`.
    bytes: usize,
    /// The number of queued persists of class `Sync`.
    sync_persists: usize,
    /// The arrival time of the first lazy persist since the queue was last empty.
    lazy_since: Option<Instant>,
    loads: Vec<BlockedLoad>,
    /// The written persists that wait for a sync, in the order of each shard.
    unsynced: Vec<(ShardId, OpId)>,
    is_round_running: bool,
    /// The number of threads that wait for a job.
    idle_threads: usize,
    /// Whether an idle thread has been notified and has not run yet.
    is_waking: bool,
    /// Whether `stop` was called.
    stopping: bool,
    /// Whether the queue has become empty after `stop`. New operations are then rejected.
    closed: bool,
}

impl WriteQueue {
    pub fn new(shards: u8, options: &StorageOptions) -> Self {
        let inner = Inner { shards: vec![ShardState::default(); shards.into()], ..Inner::default() };
        Self {
            inner: Mutex::new(inner),
            wake: Condvar::new(),
            ops_max: options.queue_ops_max,
            bytes_max: options.queue_bytes_max,
        }
    }

    /// Returns whether several threads may write at the same time.
    pub fn is_parallel(&self) -> bool {
        lock(&self.inner).parallel_rows.is_some()
    }

    /// Lets several threads write at the same time.
    pub fn enable_parallel_writes(&self, options: &StorageOptions) {
        lock(&self.inner).parallel_rows = Some(if options.faults.always_parallel { 1 } else { PARALLEL_ROWS_MIN });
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
        let shard = &mut inner.shards[usize::from(persist.shard.0)];
        shard.enqueued += 1;
        shard.rows += u64::from(persist.batch.len());
        inner.persists.push(persist);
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
    /// `is_ready` is evaluated under the lock to avoid a race. A writer thread releases blocked loads between the write
    /// and the sync of a round. A load that was queued just after this release would have to wait for the sync.
    pub fn push_load(&self, load: BlockedLoad, is_ready: impl Fn(&BlockedLoad) -> bool) -> Result<(), BlockedLoad> {
        let mut inner = lock(&self.inner);
        if inner.closed || is_ready(&load) {
            return Err(load);
        }
        inner.loads.push(load);
        self.wake(inner);
        Ok(())
    }

    /// Makes all queued lazy persists due immediately. Returns the number of persists that each shard has queued since
    /// startup.
    pub fn flush_now(&self) -> Vec<u64> {
        let mut inner = lock(&self.inner);
        inner.persists.iter_mut().for_each(|persist| persist.class = PersistClass::Sync);
        inner.sync_persists = inner.persists.len();
        let enqueued = inner.shards.iter().map(|shard| shard.enqueued).collect();
        self.wake(inner);
        enqueued
    }

    /// Starts the shutdown. `next_job` then returns the remaining persists without delay, followed by `None`.
    pub fn stop(&self) {
        lock(&self.inner).stopping = true;
        self.wake.notify_all();
    }

    /// Wakes an idle thread if there may be a job for it.
    ///
    /// Between rounds, a lazy persist wakes a thread too. While the queue is empty, the threads wait without a timeout,
    /// and one of them must now set one.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        let has_work = || match inner.is_round_running {
            true => inner.is_parallel_write_due(),
            false => !inner.persists.is_empty() || !inner.loads.is_empty() || !inner.unsynced.is_empty(),
        };
        if inner.idle_threads > 0 && !inner.is_waking && has_work() {
            inner.is_waking = true;
            drop(inner);
            self.wake.notify_one();
        }
    }

    /// Blocks until a job is due. Lazy persists wait up to `lazy_delay` for other persists.
    ///
    /// Returns `None` after `stop`, once no work is left.
    pub fn next_job(&self, lazy_delay: Duration, stats: &Stats) -> Option<WriteJob> {
        let mut inner = lock(&self.inner);
        loop {
            if inner.stopping && inner.is_drained() {
                inner.closed = true;
                self.wake.notify_all();
                return None;
            }
            let wait = inner.due_in(Instant::now(), lazy_delay);
            if wait == Some(Duration::ZERO) {
                break;
            }
            inner.idle_threads += 1;
            inner = match wait {
                Some(wait) => self.wake.wait_timeout(inner, wait).unwrap_or_else(PoisonError::into_inner).0,
                None => self.wake.wait(inner).unwrap_or_else(PoisonError::into_inner),
            };
            inner.idle_threads -= 1;
            inner.is_waking = false;
        }
        let job = WriteJob { persists: inner.take_persists(), is_round: !inner.is_round_running };
        inner.is_round_running = true;
        inner.update_gauges(stats);
        self.wake(inner);
        Some(job)
    }

    /// Records that the write of `job` has ended, with or without success. For a round, returns all persists that its
    /// sync must complete.
    pub fn finish_write(&self, job: &WriteJob) -> Option<Vec<(ShardId, OpId)>> {
        let mut inner = lock(&self.inner);
        for persist in &job.persists {
            inner.shards[usize::from(persist.shard.0)].is_writing = false;
            inner.unsynced.push((persist.shard, persist.op));
        }
        // Any other thread looks for its next job now, and needs no wake-up.
        if !job.is_round {
            return None;
        }
        let unsynced = std::mem::take(&mut inner.unsynced);
        self.wake(inner);
        Some(unsynced)
    }

    /// Lets the next round start.
    pub fn finish_round(&self) {
        let mut inner = lock(&self.inner);
        inner.is_round_running = false;
        self.wake(inner);
    }

    /// Removes and returns the blocked loads for which `is_ready` is true.
    pub fn take_loads(&self, is_ready: impl Fn(&BlockedLoad) -> bool) -> Vec<BlockedLoad> {
        lock(&self.inner).loads.extract_if(.., |load| is_ready(load)).collect()
    }
}

impl Inner {
    fn is_writing(&self) -> bool {
        self.shards.iter().any(|shard| shard.is_writing)
    }

    fn is_drained(&self) -> bool {
        let is_empty = self.persists.is_empty() && self.loads.is_empty() && self.unsynced.is_empty();
        is_empty && !self.is_round_running && !self.is_writing()
    }

    /// Returns the number of queued rows that a thread could write now.
    fn writable_rows(&self) -> u64 {
        self.shards.iter().filter(|shard| !shard.is_writing).map(|shard| shard.rows).sum()
    }

    /// Returns whether the queued persists should be written before the running round has ended.
    fn is_parallel_write_due(&self) -> bool {
        let is_writable = |load: &BlockedLoad| {
            let shard = &self.shards[usize::from(load.shard.0)];
            shard.rows > 0 && !shard.is_writing
        };
        self.parallel_rows.is_some_and(|rows| self.writable_rows() >= rows || self.loads.iter().any(is_writable))
    }

    /// Returns the time until the next job is due, or `None` if only a change of the queue can make one due.
    fn due_in(&self, now: Instant, lazy_delay: Duration) -> Option<Duration> {
        if self.is_round_running {
            return self.is_parallel_write_due().then_some(Duration::ZERO);
        }
        if !self.unsynced.is_empty() {
            return Some(Duration::ZERO);
        }
        // The end of a running write makes a round due.
        if self.is_writing() && self.writable_rows() == 0 {
            return None;
        }
        if self.stopping || self.sync_persists > 0 || !self.loads.is_empty() || self.bytes > LAZY_BYTES_MAX {
            return Some(Duration::ZERO);
        }
        self.lazy_since.map(|since| (since + lazy_delay).saturating_duration_since(now))
    }

    /// Takes the oldest persists of the shards that no thread is writing. Leaves whole shards to the next thread, if
    /// both threads then have `parallel_rows`.
    fn take_persists(&mut self) -> Vec<Persist> {
        let writable_rows = self.writable_rows();
        let mut is_chosen = [false; 1 << u8::BITS];
        let mut chosen_rows = 0;
        let mut bytes = 0;
        let mut is_full = false;
        let should_take = |persist: &mut Persist| {
            let index = usize::from(persist.shard.0);
            let shard = &mut self.shards[index];
            let is_enough = chosen_rows.min(writable_rows - chosen_rows) >= self.parallel_rows.unwrap_or(u64::MAX);
            if !is_chosen[index] && (shard.is_writing || is_enough) {
                return false;
            }
            is_full |= bytes > 0 && bytes + persist.batch.bytes() > ROUND_BYTES_MAX;
            if is_full {
                return false;
            }
            if !std::mem::replace(&mut is_chosen[index], true) {
                chosen_rows += shard.rows;
                shard.is_writing = true;
            }
            shard.rows -= u64::from(persist.batch.len());
            bytes += persist.batch.bytes();
            self.sync_persists -= usize::from(persist.class == PersistClass::Sync);
            true
        };
        let persists = self.persists.extract_if(.., should_take).collect();
        self.bytes -= bytes;
        if self.persists.is_empty() {
            self.lazy_since = None;
        }
        persists
    }

    fn update_gauges(&self, stats: &Stats) {
        stats.queue_ops.set(self.persists.len() as u64);
        stats.queue_bytes.set(self.bytes as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::store::Family;

    fn push(queue: &WriteQueue, shard: u8, rows: u64) {
        let mut batch = WriteBatch::new();
        (0..rows).for_each(|_| batch.delete(Family::Meta, b"key"));
        let persist = Persist { shard: ShardId(shard), op: OpId(rows), batch, class: PersistClass::Sync };
        assert!(queue.push_persist(persist, &Stats::default()).is_ok());
    }

    /// Returns the job that is due now.
    fn due_job(queue: &WriteQueue) -> Option<WriteJob> {
        let is_due = lock(&queue.inner).due_in(Instant::now(), Duration::ZERO).is_some();
        is_due.then(|| queue.next_job(Duration::ZERO, &Stats::default()).unwrap())
    }

    fn sizes(job: &WriteJob) -> Vec<u32> {
        job.persists.iter().map(|persist| persist.batch.len()).collect()
    }

    fn new_queue(is_parallel: bool) -> WriteQueue {
        let queue = WriteQueue::new(4, &StorageOptions::default());
        if is_parallel {
            queue.enable_parallel_writes(&StorageOptions::default());
        }
        queue
    }

    fn queue_with_backlog(is_parallel: bool) -> WriteQueue {
        let queue = new_queue(is_parallel);
        [(0, 100), (1, 200), (0, 50), (2, 3), (1, 4)].into_iter().for_each(|(shard, rows)| push(&queue, shard, rows));
        queue
    }

    #[test]
    fn single_thread_takes_all_shards() {
        assert_eq!(sizes(&due_job(&queue_with_backlog(false)).unwrap()), [100, 200, 50, 3, 4]);
    }

    #[test]
    fn backlog_is_split_by_shard_and_shares_one_sync() {
        let queue = queue_with_backlog(true);
        let [round, parallel] = [(); 2].map(|()| due_job(&queue).unwrap());
        assert_eq!([&round, &parallel].map(sizes), [vec![100, 50], vec![200, 3, 4]]);
        push(&queue, 1, 500);
        assert!(due_job(&queue).is_none(), "two threads must not write for one shard");
        assert_eq!(queue.finish_write(&parallel), None);
        assert_eq!(queue.finish_write(&round).unwrap().len(), 5);
        assert_eq!(sizes(&due_job(&queue).unwrap()), [500]);
    }

    #[test]
    fn few_rows_wait_for_the_next_round() {
        let queue = new_queue(true);
        push(&queue, 0, 1);
        queue.finish_write(&due_job(&queue).unwrap());
        push(&queue, 1, PARALLEL_ROWS_MIN - 1);
        assert!(due_job(&queue).is_none());
        queue.finish_round();
        assert!(due_job(&queue).unwrap().is_round);
    }
}
