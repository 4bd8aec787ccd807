//! Threads that compute handshakes, and the order in which they do.
//!
//! A connection has one job at most, which goes with it. So the places of the ports bound the queue.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use tokio::sync::oneshot;
use wukong_api::network::Network;
use wukong_util::sync::lock;

/// When a job is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// First: the dear part of this handshake is paid for.
    Answered,
    /// Addresses take turns, each with its newest. In a crowd the oldest would run out of time just after it was served.
    New(Network),
}

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    jobs: BTreeMap<(Turn, u64), Job>,
    serial: u64,
    /// The address that was served last.
    last: Option<Turn>,
    closed: bool,
}

impl Queue {
    fn pop(&mut self) -> Option<Job> {
        let mut place = *self.jobs.first_key_value()?.0;
        if place.0 != Turn::Answered {
            let below = self.last.and_then(|last| self.jobs.range(..(last, 0)).next_back());
            place = *below.or(self.jobs.last_key_value())?.0;
            self.last = Some(place.0);
        }
        self.jobs.remove(&place)
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    /// None: there will be no more.
    fn next(&self) -> Option<Job> {
        let idle = |queue: &mut Queue| queue.jobs.is_empty() && !queue.closed;
        self.changed.wait_while(lock(&self.queue), idle).unwrap_or_else(PoisonError::into_inner).pop()
    }
}

/// The threads end when this is dropped.
pub(super) struct Workers(Arc<Shared>);

impl Workers {
    pub fn start(threads: usize) -> io::Result<Self> {
        let workers = Self(Arc::default());
        for _ in 0..threads {
            let shared = workers.0.clone();
            let work = move || std::iter::from_fn(|| shared.next()).for_each(|job| job());
            std::thread::Builder::new().name("handshakes".to_owned()).spawn(work)?;
        }
        Ok(workers)
    }

    /// Wakes `waker` when the ticket has the result, also if it was never polled.
    pub fn submit<T: Send + 'static>(
        &self,
        turn: Turn,
        waker: Waker,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Ticket<T> {
        let (done, result) = oneshot::channel();
        let job = Box::new(move || {
            if done.send(work()).is_ok() {
                waker.wake();
            }
        });
        let mut queue = lock(&self.0.queue);
        queue.serial += 1;
        let place = (turn, queue.serial);
        queue.jobs.insert(place, job);
        drop(queue);
        self.0.changed.notify_one();
        Ticket { shared: self.0.clone(), place, result }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        lock(&self.0.queue).closed = true;
        self.0.changed.notify_all();
    }
}

/// A job that has not begun is withdrawn when this is dropped.
pub(super) struct Ticket<T> {
    shared: Arc<Shared>,
    place: (Turn, u64),
    result: oneshot::Receiver<T>,
}

impl<T> Ticket<T> {
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        lock(&self.shared.queue).jobs.remove(&self.place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answered_go_first_then_addresses_take_turns_and_who_left_costs_nothing() {
        let (workers, (done, order)) = (Workers::start(0).unwrap(), std::sync::mpsc::channel());
        let [ann, crowd] = [1, 2].map(|ip| Turn::New(Network::V4(ip)));
        let submit = |(n, turn)| {
            let done = done.clone();
            workers.submit(turn, Waker::noop().clone(), move || done.send(n).unwrap())
        };
        let mut tickets: Vec<_> = (0..).zip([crowd, ann, crowd, crowd, Turn::Answered, crowd]).map(submit).collect();
        tickets.pop();
        std::iter::from_fn(|| lock(&workers.0.queue).pop()).for_each(|job| job());
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [4, 3, 1, 2, 0]);
    }
}
