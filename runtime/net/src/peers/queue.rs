//! What waits to leave on one stream.

use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use wukong_util::sync::lock;

/// Messages of one stream, bounded in bytes. Whoever pushes never waits; the transport takes as its peer's window allows.
#[derive(Debug)]
pub(super) struct SendQueue {
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    messages: VecDeque<Bytes>,
    bytes: usize,
    bytes_max: usize,
    closed: bool,
    waker: Option<Waker>,
}

/// Ends a dialled stream however its use ends, also when nobody waits for it any more: the transport holds the queue, and keeps the
/// connection for as long as that is open.
pub(super) struct AbortOnDrop(pub Arc<SendQueue>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What became of pushed messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PushResult {
    pub accepted: usize,
    pub bytes: usize,
    /// There was no room, or the stream had ended.
    pub refused: usize,
    pub closed: bool,
}

impl SendQueue {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(QueueState { bytes_max, ..QueueState::default() }) })
    }

    /// Changes how many bytes may wait.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        lock(&self.state).bytes_max = bytes_max;
    }

    /// Takes messages in order as long as there is room, and wakes the transport once. One message that is larger than the
    /// whole queue is taken when it is empty. After the first that found no room the others are refused too: a stream has
    /// losses, but no more holes than necessary.
    pub fn push(&self, messages: impl IntoIterator<Item = Bytes>) -> PushResult {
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
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    /// The next message; none after [`close`](Self::close) when nothing is left.
    pub fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = lock(&self.state);
        if let Some(message) = state.messages.pop_front() {
            state.bytes -= message.len();
            return Poll::Ready(Some(message));
        }
        if state.closed {
            return Poll::Ready(None);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// What waits still leaves, if it can; then the stream ends.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        state.closed = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the stream without what waits.
    pub fn abort(&self) {
        {
            let mut state = lock(&self.state);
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
}
