//! The worker threads that run TLS handshake steps, and their job queue.
//!
//! A job is one step of one handshake. A connection has at most one job, which is canceled when the connection is
//! dropped. The connection limits of the TLS ports therefore also limit the length of the queue.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use tokio::sync::oneshot;
use wukong_api::network::Network;
use wukong_util::sync::lock;

/// Determines the order in which jobs run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobPriority {
    /// A handshake whose expensive step, the signature, is already done. These jobs run first.
    InProgress,
    /// A new handshake from the given client network (an IPv4 address or an IPv6 /64 prefix). Networks are served
    /// round-robin, and each network's newest job runs first. Newest-first is better under overload, when the oldest
    /// handshake is about to time out and work on it would be wasted.
    New(Network),
}

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct JobQueue {
    /// The queued jobs, keyed by priority and submission number.
    jobs: BTreeMap<(JobPriority, u64), Job>,
    /// The submission number of the newest job.
    last_seq: u64,
    /// The priority of the last `New` job that was taken. Its network is the round-robin position.
    last_served: Option<JobPriority>,
    /// `true` once the pool is dropped.
    closed: bool,
}

impl JobQueue {
    /// Removes and returns the next job to run, in the order that [`JobPriority`] describes.
    fn pop(&mut self) -> Option<Job> {
        let mut key = *self.jobs.first_key_value()?.0;
        if key.0 != JobPriority::InProgress {
            // Visit the networks in descending order, and wrap around after the lowest. The last key of a network is
            // its newest job.
            let next_network_job =
                self.last_served.and_then(|last_served| self.jobs.range(..(last_served, 0)).next_back());
            key = *next_network_job.or(self.jobs.last_key_value())?.0;
            self.last_served = Some(key.0);
        }
        self.jobs.remove(&key)
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<JobQueue>,
    changed: Condvar,
}

impl Shared {
    /// Blocks until a job is available. Returns `None` once the queue is closed and empty.
    fn next_job(&self) -> Option<Job> {
        let should_wait = |queue: &mut JobQueue| queue.jobs.is_empty() && !queue.closed;
        self.changed.wait_while(lock(&self.queue), should_wait).unwrap_or_else(PoisonError::into_inner).pop()
    }
}

/// A pool of handshake threads. The threads exit when the pool is dropped.
pub(super) struct HandshakeWorkers(Arc<Shared>);

impl HandshakeWorkers {
    pub fn start(threads: usize) -> io::Result<Self> {
        let workers = Self(Arc::default());
        for _ in 0..threads {
            let shared = workers.0.clone();
            let work = move || std::iter::from_fn(|| shared.next_job()).for_each(|job| job());
            std::thread::Builder::new().name("handshakes".to_owned()).spawn(work)?;
        }
        Ok(workers)
    }

    /// Queues `work` and returns a handle for its result. Wakes `waker` when the result is ready, even if the handle
    /// was never polled.
    pub fn submit<T: Send + 'static>(
        &self,
        priority: JobPriority,
        waker: Waker,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JobHandle<T> {
        let (result_tx, result) = oneshot::channel();
        let job = Box::new(move || {
            if result_tx.send(work()).is_ok() {
                waker.wake();
            }
        });
        let mut queue = lock(&self.0.queue);
        queue.last_seq += 1;
        let key = (priority, queue.last_seq);
        queue.jobs.insert(key, job);
        drop(queue);
        self.0.changed.notify_one();
        JobHandle { shared: self.0.clone(), key, result }
    }
}

impl Drop for HandshakeWorkers {
    fn drop(&mut self) {
        lock(&self.0.queue).closed = true;
        self.0.changed.notify_all();
    }
}

/// A handle for a job's result. Dropping the handle cancels the job if it has not started.
pub(super) struct JobHandle<T> {
    shared: Arc<Shared>,
    key: (JobPriority, u64),
    result: oneshot::Receiver<T>,
}

impl<T> JobHandle<T> {
    /// Polls for the result. Returns `None` if the job was dropped without producing one.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for JobHandle<T> {
    fn drop(&mut self) {
        lock(&self.shared.queue).jobs.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_run_in_progress_first_then_round_robin_and_can_be_canceled() {
        let (workers, (result_tx, order)) = (HandshakeWorkers::start(0).unwrap(), std::sync::mpsc::channel());
        let [quiet_addr, busy_addr] = [1, 2].map(|ip| JobPriority::New(Network::V4(ip)));
        let submit = |(n, priority)| {
            let result_tx = result_tx.clone();
            workers.submit(priority, Waker::noop().clone(), move || result_tx.send(n).unwrap())
        };
        let mut handles: Vec<_> = (0..)
            .zip([busy_addr, quiet_addr, busy_addr, busy_addr, JobPriority::InProgress, busy_addr])
            .map(submit)
            .collect();
        // Cancel job 5 by dropping its handle.
        handles.pop();
        std::iter::from_fn(|| lock(&workers.0.queue).pop()).for_each(|job| job());
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [4, 3, 1, 2, 0]);
    }
}
