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
use wukong_api::store::{Family, Found, Load};

/// A read that lacks files is tried again so often, and so long after.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(100);

/// A load that may run at any time from now on.
pub struct Job {
    pub shard: ShardId,
    pub op: OpId,
    pub load: Load,
}

/// Jobs waiting; bounded by the loads that the core has in flight.
#[derive(Default)]
pub struct Jobs {
    inner: Mutex<Inner>,
    wake: Condvar,
}

#[derive(Default)]
struct Inner {
    waiting: VecDeque<Job>,
    /// Compactions that met damage, by their errors.
    spoiled: Vec<String>,
    closed: bool,
}

impl Jobs {
    /// Gives the job back when the readers have ended.
    pub fn push(&self, job: Job) -> Result<(), Job> {
        let mut inner = lock(&self.inner);
        if inner.closed {
            return Err(job);
        }
        inner.waiting.push_back(job);
        drop(inner);
        self.wake.notify_one();
        Ok(())
    }

    /// A compaction met damage: it is not to be tried again and again.
    pub fn spoiled(&self, error: &str) {
        lock(&self.inner).spoiled.push(error.to_owned());
        self.wake.notify_one();
    }

    /// The readers finish what waits, and end.
    pub fn close(&self) {
        lock(&self.inner).closed = true;
        self.wake.notify_all();
    }

    fn next(&self) -> Option<Work> {
        let mut inner = lock(&self.inner);
        loop {
            if let Some(error) = inner.spoiled.pop() {
                return Some(Work::Spare(error));
            }
            if let Some(job) = inner.waiting.pop_front() {
                return Some(Work::Read(job));
            }
            if inner.closed {
                return None;
            }
            inner = self.wake.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

enum Work {
    Read(Job),
    Spare(String),
}

/// Body of a reader thread.
pub fn run(shared: &Shared) {
    let _guard = AbortOnPanic;
    while let Some(work) = shared.jobs.next() {
        match work {
            Work::Read(Job { shard, op, load }) => {
                let found = read_patiently(shared, &load);
                (shared.sink)(shard, vec![(op, Completion::Loaded(found))]);
            }
            Work::Spare(error) => spare(shared, &error),
        }
    }
}

/// For want of files a read is tried again for a while: whoever has them may give some back.
fn read_patiently(shared: &Shared, load: &Load) -> Result<Vec<Found>, StoreFault> {
    let lacks_files = |found: &Result<Vec<Found>, StoreFault>| {
        found.as_ref().is_ok_and(|f| f.contains(&Found::Unreadable(StoreFault::Limit)))
    };
    let mut found = read(&shared.rocks, &shared.damage, load);
    for _ in 0..TRIES {
        if !lacks_files(&found) {
            break;
        }
        thread::sleep(PAUSE);
        found = read(&shared.rocks, &shared.damage, load);
    }
    found
}

fn spare(shared: &Shared, error: &str) {
    match shared.rocks.spare(error) {
        Ok(families) => {
            let names: Vec<&str> = families.into_iter().map(Family::name).collect();
            shared.damage.compaction_failed(error, &names.join(", "));
        }
        Err(e) => tracing::error!("a compaction that meets damage cannot be stopped, and is tried every second: {e}"),
    }
}
