//! The send queue of one stream between two nodes.

use crate::wake_queue::QueuedWaker;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use wukong_util::sync::lock;

/// A queue of outbound messages with a byte limit. Pushing never blocks. The transport takes messages as fast as the
/// peer's flow control window allows.
#[derive(Debug)]
pub(super) struct SendQueue {
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    messages: VecDeque<Bytes>,
    /// Total size of `messages` in bytes.
    bytes: usize,
    bytes_max: usize,
    closed: bool,
    /// Wakes the transport when a message is pushed or the queue is closed.
    waker: Option<QueuedWaker>,
}

/// A guard that aborts the send queue of a dialed stream when the guard is dropped, for example because the task that
/// uses the stream is canceled.
///
/// Without the guard, the connection would stay open: the transport holds its own reference to the queue, and ends the
/// stream only when the queue is closed.
pub(super) struct AbortOnDrop(pub Arc<SendQueue>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The result of [`SendQueue::push`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PushResult {
    /// Number of messages that were queued.
    pub accepted: usize,
    /// Total size in bytes of the messages that were queued.
    pub bytes: usize,
    /// Number of messages that were dropped because the queue was full or closed.
    pub refused: usize,
    /// Whether the queue was already closed. If so, no message was queued.
    pub closed: bool,
}

impl SendQueue {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(QueueState { bytes_max, ..QueueState::default() }) })
    }

    /// Changes the byte limit. Messages that are already queued are kept.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        lock(&self.state).bytes_max = bytes_max;
    }

    /// Queues messages in order while they fit, and wakes the transport once.
    ///
    /// An empty queue accepts one message of any size. Once a message does not fit, the remaining messages of this call
    /// are dropped too, even if they would fit. The peer then sees one gap in the stream instead of several.
    pub fn push(&self, messages: impl IntoIterator<Item = Bytes>) -> PushResult {
        let (result, waker) = self.push_without_waking(messages);
        waker.into_iter().for_each(Waker::wake);
        result
    }

    /// Like [`Self::push`], but returns the waker that the caller must trigger, if there is one.
    pub fn push_without_waking(&self, messages: impl IntoIterator<Item = Bytes>) -> (PushResult, Option<Waker>) {
        let mut result = PushResult::default();
        let mut state = lock(&self.state);
        result.closed = state.closed;
        for message in messages {
            let fits = state.messages.is_empty() || state.bytes + message.len() <= state.bytes_max;
            if result.refused > 0 || state.closed || !fits {
                result.refused += 1;
                continue;
            }
            state.bytes += message.len();
            result.accepted += 1;
            result.bytes += message.len();
            state.messages.push_back(message);
        }
        let waker = if result.accepted > 0 { state.waker.take() } else { None };
        drop(state);
        (result, waker.and_then(|waker| waker.enqueue()))
    }

    /// Polls for the next message. Returns `None` once the queue is closed and empty.
    pub fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = lock(&self.state);
        if let Some(message) = state.messages.pop_front() {
            state.bytes -= message.len();
            return Poll::Ready(Some(message));
        }
        if state.closed {
            return Poll::Ready(None);
        }
        state.waker = Some(QueuedWaker::new(cx));
        Poll::Pending
    }

    /// Closes the queue. The transport still sends the queued messages if it can, and then ends the stream.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        state.closed = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker.and_then(|waker| waker.enqueue()) {
            waker.wake();
        }
    }

    /// Discards the queued messages and closes the queue.
    pub fn abort(&self) {
        {
            // Close under the same lock. Otherwise a shard could queue a message that is sent after the discarded ones.
            let mut state = lock(&self.state);
            state.closed = true;
            state.messages.clear();
            state.bytes = 0;
        }
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll_once(queue: &SendQueue) -> Poll<Option<Bytes>> {
        queue.poll_next(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn queue_is_bounded_in_bytes_and_keeps_order() {
        let queue = SendQueue::new(10);
        let messages = ["123456", "789", "too long", "x"].map(|m| Bytes::from_static(m.as_bytes()));
        assert_eq!(queue.push(messages), PushResult { accepted: 2, bytes: 9, refused: 2, closed: false });
        assert_eq!(poll_once(&queue), Poll::Ready(Some("123456".into())));
        assert_eq!(
            queue.push([Bytes::from_static(b"4567890")]),
            PushResult { accepted: 1, bytes: 7, refused: 0, closed: false }
        );
        assert_eq!(poll_once(&queue), Poll::Ready(Some("789".into())));
        queue.close();
        assert_eq!(queue.push([Bytes::new()]), PushResult { refused: 1, closed: true, ..PushResult::default() });
        assert_eq!((poll_once(&queue), poll_once(&queue)), (Poll::Ready(Some("4567890".into())), Poll::Ready(None)));
    }

    #[test]
    fn empty_queue_accepts_oversized_message_and_abort_discards() {
        let queue = SendQueue::new(4);
        assert_eq!(queue.push([Bytes::from_static(b"larger"), Bytes::from_static(b"x")]).accepted, 1);
        assert!(poll_once(&queue).is_ready());
        assert_eq!(poll_once(&queue), Poll::Pending);
        queue.push([Bytes::from_static(b"gone")]);
        queue.abort();
        assert_eq!(poll_once(&queue), Poll::Ready(None));
    }

    #[cfg(not(madsim))]
    #[test]
    fn abort_leaves_no_message_of_concurrent_sender() {
        for _ in 0..100 {
            let queue = SendQueue::new(64);
            std::thread::scope(|scope| {
                scope.spawn(|| while !queue.push([Bytes::from_static(b"x")]).closed {});
                while poll_once(&queue).is_pending() {
                    std::thread::yield_now();
                }
                queue.abort();
            });
            assert_eq!(poll_once(&queue), Poll::Ready(None));
        }
    }
}
