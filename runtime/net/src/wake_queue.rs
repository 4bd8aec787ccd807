//! Combines the wake-ups that shards send to the tasks of an I/O thread.
//!
//! Tokio makes a system call for every task that another thread wakes, even if the task's thread is running. A shard
//! that completes a hundred API calls in one turn would make a hundred system calls. Instead, the shard adds the wakers
//! to the [`WakeQueue`] of the thread, and wakes only the one task that drains this queue.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use wukong_util::sync::lock;

thread_local! {
    /// The queue of this thread. Empty unless the thread runs [`WakeQueue::run`].
    static QUEUE: OnceCell<Arc<WakeQueue>> = const { OnceCell::new() };
}

/// The wakers that other threads have triggered for the tasks of one thread. Each waiting future adds at most one.
#[derive(Debug, Default)]
pub(crate) struct WakeQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    wakers: Vec<Waker>,
    /// The waker of the task that drains the queue. `None` if that task has already been woken.
    drainer: Option<Waker>,
}

impl WakeQueue {
    /// Drains the queue of the current thread, whose runtime must be single-threaded. Never returns.
    #[cfg_attr(madsim, expect(dead_code))]
    pub async fn run() {
        let queue = QUEUE.with(|queue| queue.get_or_init(Arc::default).clone());
        let mut wakers = Vec::new();
        poll_fn(|cx| {
            let mut state = lock(&queue.0);
            state.drainer = Some(cx.waker().clone());
            std::mem::swap(&mut state.wakers, &mut wakers);
            drop(state);
            wakers.drain(..).for_each(Waker::wake);
            Poll::Pending
        })
        .await
    }
}

/// The waker of a task, together with the [`WakeQueue`] of the task's thread if it has one.
#[derive(Debug)]
pub(crate) struct QueuedWaker {
    waker: Waker,
    queue: Option<Arc<WakeQueue>>,
}

impl QueuedWaker {
    /// Returns the waker of the task that is being polled with `cx`.
    pub fn new(cx: &Context<'_>) -> Self {
        Self { waker: cx.waker().clone(), queue: QUEUE.with(|queue| queue.get().cloned()) }
    }

    /// Prepares the wake-up, and returns the waker that the caller must trigger to complete it. Returns `None` if an
    /// earlier wake-up of the thread is still pending and covers this one.
    #[must_use]
    pub fn enqueue(&self) -> Option<Waker> {
        let Some(queue) = &self.queue else { return Some(self.waker.clone()) };
        let mut state = lock(&queue.0);
        state.wakers.push(self.waker.clone());
        state.drainer.take()
    }
}

impl Wake for QueuedWaker {
    fn wake(self: Arc<Self>) {
        self.enqueue().into_iter().for_each(Waker::wake);
    }
}

/// Awaits `future`, and routes its wake-ups through the [`WakeQueue`] of the current thread.
pub(crate) async fn with_queued_wakeups<F: Future + Unpin>(mut future: F) -> F::Output {
    poll_fn(|cx| {
        let waker = Waker::from(Arc::new(QueuedWaker::new(cx)));
        Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    #[tokio::test]
    async fn only_first_of_several_wakeups_wakes_thread() {
        tokio::spawn(WakeQueue::run());
        yield_now().await;
        let waker = QueuedWaker::new(&Context::from_waker(Waker::noop()));
        let pending = waker.enqueue().expect("the first wake-up must wake the thread");
        let (sender, receiver) = oneshot::channel();
        let task = tokio::spawn(with_queued_wakeups(receiver));
        yield_now().await;
        sender.send(7).unwrap();
        assert!(waker.enqueue().is_none());
        pending.wake();
        assert_eq!(task.await.unwrap(), Ok(7));
        assert!(waker.enqueue().is_some());
    }
}
