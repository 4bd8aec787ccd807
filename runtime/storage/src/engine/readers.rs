//! The reader threads: loads that memory could not answer in the reactor.

use crate::engine::{AbortOnPanic, Shared};
use crate::queue::lock;
use crate::view::read;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::{Family, Load, QueryResult};

/// A read that lacks files is tried again so often, and so long after.
const RETRIES_MAX: u32 = 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A load that may run at any time from now on.
pub struct ReadJob {
    pub shard: ShardId,
    pub op: OpId,
    pub load: Load,
}

/// Jobs waiting; bounded by the loads that the core has in flight.
#[derive(Default)]
pub struct ReadQueue {
    inner: Mutex<Inner>,
    wake: Condvar,
}

#[derive(Default)]
struct Inner {
    pending: VecDeque<ReadJob>,
    /// Compactions that met damage, by their errors.
    compaction_errors: Vec<String>,
    closed: bool,
}

impl ReadQueue {
    /// Gives the job back when the readers have ended.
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

    /// A compaction met damage: it is not to be tried again and again.
    pub fn push_compaction_error(&self, error: &str) {
        lock(&self.inner).compaction_errors.push(error.to_owned());
        self.wake.notify_one();
    }

    /// The readers finish what waits, and end.
    pub fn close(&self) {
        lock(&self.inner).closed = true;
        self.wake.notify_all();
    }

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
    DisableCompaction(String),
}

/// Body of a reader thread.
pub fn run(shared: &Shared) {
    let _guard = AbortOnPanic;
    while let Some(task) = shared.jobs.next() {
        match task {
            ReaderTask::Read(ReadJob { shard, op, load }) => {
                let found = read_with_retry(shared, &load);
                (shared.sink)(shard, vec![(op, Completion::Loaded(found))]);
            }
            ReaderTask::DisableCompaction(error) => disable_compaction(shared, &error),
        }
    }
}

/// For want of files a read is tried again for a while: whoever has them may give some back.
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
        Err(e) => tracing::error!("a compaction that meets damage cannot be stopped, and is tried every second: {e}"),
    }
}
