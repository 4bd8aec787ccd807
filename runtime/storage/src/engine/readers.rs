//! The reader threads. They execute the loads (read requests) that a shard cannot serve from memory on its own thread.

use crate::engine::{AbortOnPanic, Shared};
use crate::perf_context::filter_bytes_read;
use crate::view::read;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::{Family, Load, QueryResult};
use wukong_util::sync::lock;

/// Maximum number of retries for a read that hits a resource limit, such as the file descriptor limit.
const RETRIES_MAX: u32 = 10;
/// Delay before each retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A load that is ready to run, because all persists (writes) that it must see have reached the database.
pub struct ReadJob {
    pub shard: ShardId,
    pub op: OpId,
    pub load: Load,
}

/// The work queue of the reader threads. Its length is bounded by the number of loads that the core has in flight.
#[derive(Default)]
pub struct ReadQueue {
    inner: Mutex<Inner>,
    wake: Condvar,
}

#[derive(Default)]
struct Inner {
    pending: VecDeque<ReadJob>,
    /// Error messages of compactions that detected corruption.
    compaction_errors: Vec<String>,
    closed: bool,
}

impl ReadQueue {
    /// Queues a job. Returns the job as an error if the queue is closed.
    pub fn push(&self, job: ReadJob) -> Result<(), ReadJob> {
        let mut inner = lock(&self.inner);
        if inner.closed {
            return Err(job);
        }
        inner.pending.push_back(job);
        drop(inner);
        self.wake.notify_one();
        Ok(())
    }

    /// Reports a compaction that detected corruption. A reader thread then disables automatic compaction of the
    /// affected column families, so that RocksDB does not retry the failing compaction forever.
    pub fn push_compaction_error(&self, error: &str) {
        lock(&self.inner).compaction_errors.push(error.to_owned());
        self.wake.notify_one();
    }

    /// Closes the queue. The reader threads finish the queued jobs and exit.
    pub fn close(&self) {
        lock(&self.inner).closed = true;
        self.wake.notify_all();
    }

    /// Blocks until a task is available. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<ReaderTask> {
        let mut inner = lock(&self.inner);
        loop {
            if let Some(error) = inner.compaction_errors.pop() {
                return Some(ReaderTask::DisableCompaction(error));
            }
            if let Some(job) = inner.pending.pop_front() {
                return Some(ReaderTask::Read(job));
            }
            if inner.closed {
                return None;
            }
            inner = self.wake.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

enum ReaderTask {
    Read(ReadJob),
    /// Disables compaction of the column families affected by this error message.
    DisableCompaction(String),
}

/// Runs a reader thread until the queue is closed and empty.
pub fn run(shared: &Shared) {
    let _guard = AbortOnPanic;
    while let Some(task) = shared.read_queue.next() {
        match task {
            ReaderTask::Read(ReadJob { shard, op, load }) => {
                let filter_bytes = filter_bytes_read();
                let found = read_with_retry(shared, &load);
                shared.stats.filter_cache_miss_bytes.add(filter_bytes_read() - filter_bytes);
                (shared.sink)(shard, vec![(op, Completion::Loaded(found))]);
            }
            ReaderTask::DisableCompaction(error) => disable_compaction(shared, &error),
        }
    }
}

/// Executes a load. If the load hits a resource limit, retries for up to a second, because other threads may close file
/// descriptors in the meantime.
fn read_with_retry(shared: &Shared, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
    let hit_resource_limit = |found: &Result<Vec<QueryResult>, StoreFault>| {
        found.as_ref().is_ok_and(|f| f.contains(&QueryResult::Unreadable(StoreFault::ResourceLimit)))
    };
    let mut found = read(&shared.rocks, &shared.corruption, load);
    for _ in 0..RETRIES_MAX {
        if !hit_resource_limit(&found) {
            break;
        }
        thread::sleep(RETRY_BACKOFF);
        found = read(&shared.rocks, &shared.corruption, load);
    }
    found
}

fn disable_compaction(shared: &Shared, error: &str) {
    match shared.rocks.disable_corrupt_compactions(error) {
        Ok(families) => {
            let names: Vec<&str> = families.into_iter().map(Family::name).collect();
            shared.corruption.report_compaction_error(error, &names.join(", "));
        }
        Err(error) => {
            tracing::error!(%error, "failed to disable compaction of corrupt data; RocksDB will retry it every second");
        }
    }
}
