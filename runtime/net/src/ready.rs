//! Tracks which sockets of a reactor (the event loop of a shard) are ready for I/O.
//!
//! A reactor is a single task, and identifies each of its sockets by a numeric *key*. Each socket has a waker that adds
//! the socket's key to a shared list and then wakes that task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use wukong_util::sync::lock;

/// Wakes the reactor's task from any thread. Notifications are coalesced until the reactor calls
/// [`Self::take_notified`].
#[derive(Debug, Default)]
pub struct Notifier {
    notified: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Notifier {
    /// Wakes the reactor. Returns `false`, and does nothing, if a notification is already pending.
    #[inline]
    pub fn notify(&self) -> bool {
        if self.notified.swap(true, Ordering::AcqRel) {
            return false;
        }
        // Release the lock first. The woken thread takes it at once, and may preempt this thread.
        let waker = lock(&self.waker).clone();
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Clears the pending notification and returns whether there was one.
    #[inline]
    pub fn take_notified(&self) -> bool {
        self.notified.swap(false, Ordering::AcqRel)
    }

    /// Sets the waker of the reactor's task. To miss no notification, the reactor must call this before
    /// [`Self::take_notified`].
    #[inline]
    pub fn register_waker(&self, waker: &Waker) {
        let mut registered = lock(&self.waker);
        if !registered.as_ref().is_some_and(|current| current.will_wake(waker)) {
            *registered = Some(waker.clone());
        }
    }
}

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}

/// The keys whose wakers have fired since the reactor last took the list. A key is added at most once between two calls
/// of [`KeyWaker::rearm`].
#[derive(Debug, Default)]
pub struct ReadyList {
    keys: Mutex<Vec<u32>>,
    notifier: Notifier,
}

impl ReadyList {
    /// Sets the waker to wake when a key is added.
    #[inline]
    pub fn register_waker(&self, waker: &Waker) {
        self.notifier.register_waker(waker);
    }

    /// Moves the ready keys into `out`, which must be empty.
    #[inline]
    pub fn take_into(&self, out: &mut Vec<u32>) {
        debug_assert!(out.is_empty());
        if self.notifier.take_notified() {
            std::mem::swap(out, &mut *lock(&self.keys));
        }
    }
}

/// The waker of one socket. Waking it adds the socket's key to a [`ReadyList`].
#[derive(Debug)]
pub struct KeyWaker {
    key: u32,
    /// Whether the key has been added to the list since the last `rearm`.
    queued: AtomicBool,
    list: Arc<ReadyList>,
}

impl KeyWaker {
    /// Creates a waker that adds `key` to `list`.
    #[must_use]
    pub fn new(key: u32, list: &Arc<ReadyList>) -> Arc<Self> {
        Arc::new(Self { key, queued: AtomicBool::new(false), list: list.clone() })
    }

    /// Allows the next wake to add the key to the list again. The reactor calls this just before it polls the socket.
    #[inline]
    pub fn rearm(&self) {
        self.queued.store(false, Ordering::Release);
    }

    /// Adds the key to the list and wakes the reactor, unless the key was already added since the last [`Self::rearm`].
    #[inline]
    pub fn mark_ready(&self) {
        if !self.queued.swap(true, Ordering::AcqRel) {
            lock(&self.list.keys).push(self.key);
            self.list.notifier.notify();
        }
    }
}

impl Wake for KeyWaker {
    fn wake(self: Arc<Self>) {
        self.mark_ready();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.mark_ready();
    }
}
