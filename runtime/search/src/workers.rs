//! A thread pool for blocking operations on the search index, so that they never delay hook calls or the HTTP API.

use crate::Error;
use crate::limits::{SLOW_QUERY, SLOW_QUERY_TTL};
use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, oneshot};
use wukong_util::sync::lock;

type Job = Box<dyn FnOnce() + Send>;

/// A fixed set of threads with a bounded job queue. The threads exit after the pool is dropped.
///
/// Shutdown does not wait for the threads. This loses nothing: a message that the index has not committed is still
/// covered by a hook task, so it is indexed after the restart.
pub struct WorkerPool(SyncSender<Job>);

impl WorkerPool {
    pub fn start(name: &str, threads: usize, queue_capacity: usize) -> io::Result<Self> {
        let (sender, jobs) = sync_channel::<Job>(queue_capacity);
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..threads {
            let jobs = jobs.clone();
            let next_job = move || lock(&jobs).recv().ok();
            std::thread::Builder::new().name(name.to_owned()).spawn(|| {
                wukong_util::platform::lower_thread_priority(crate::limits::THREAD_NICE);
                std::iter::from_fn(next_job).for_each(|job| job());
            })?;
        }
        Ok(Self(sender))
    }

    /// Runs `job` on a pool thread. Fails with `Error::Busy` if the queue is full. A queued job is skipped if the
    /// returned future is dropped before the job starts.
    pub async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let (result_tx, result_rx) = oneshot::channel();
        let job = move || {
            if !result_tx.is_closed() {
                let _ = result_tx.send(job());
            }
        };
        self.0.try_send(Box::new(job)).map_err(|_| Error::Busy)?;
        result_rx.await.map_err(|_| Error::Closed)
    }
}

/// Limits each user to one thread, and all users with a recent slow query to one thread together.
#[derive(Default)]
pub struct UserLocks {
    /// The lock of each user. It holds the time until which the user needs `shared`.
    users: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Instant>>>>,
    shared: Arc<tokio::sync::Mutex<()>>,
}

/// The permission to run one query.
pub struct QueryPermit {
    slow_until: OwnedMutexGuard<Instant>,
    _shared: Option<OwnedMutexGuard<()>>,
}

impl QueryPermit {
    /// Records that the query has occupied its thread for `duration`.
    pub fn finish(mut self, duration: Duration) {
        if duration >= SLOW_QUERY {
            *self.slow_until = Instant::now() + SLOW_QUERY_TTL;
        }
    }
}

impl UserLocks {
    pub async fn acquire(&self, uid: &str) -> QueryPermit {
        let slow_until = self.get(uid).lock_owned().await;
        let shared = if *slow_until > Instant::now() { Some(self.shared.clone().lock_owned().await) } else { None };
        QueryPermit { slow_until, _shared: shared }
    }

    fn get(&self, uid: &str) -> Arc<tokio::sync::Mutex<Instant>> {
        let mut locks = lock(&self.users);
        let now = Instant::now();
        locks.retain(|_, user_lock| {
            Arc::strong_count(user_lock) > 1 || user_lock.try_lock().is_ok_and(|slow_until| *slow_until > now)
        });
        locks.entry(uid.to_owned()).or_insert_with(|| Arc::new(tokio::sync::Mutex::new(now))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn user_waits_only_for_own_queries() {
        let locks = UserLocks::default();
        let guard = locks.acquire("eve").await;
        assert!(locks.get("ann").try_lock_owned().is_ok());
        assert!(locks.get("eve").try_lock_owned().is_err());
        drop(guard);
        assert!(locks.get("eve").try_lock_owned().is_ok());
        assert_eq!(lock(&locks.users).len(), 1);
    }

    #[tokio::test]
    async fn users_with_slow_queries_share_one_thread() {
        let locks = UserLocks::default();
        for (uid, duration) in [("eve", SLOW_QUERY), ("mallory", SLOW_QUERY), ("ann", SLOW_QUERY / 2)] {
            locks.acquire(uid).await.finish(duration);
        }
        let _running = locks.acquire("eve").await;
        for (uid, may_run) in [("mallory", false), ("ann", true)] {
            assert_eq!(tokio::time::timeout(Duration::ZERO, locks.acquire(uid)).await.is_ok(), may_run, "{uid}");
        }
    }
}
