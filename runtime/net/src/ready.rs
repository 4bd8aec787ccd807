//! Which sockets have something to do: wakers that put a key on a list and wake the reactor's one task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use wukong_util::sync::lock;

/// Rings at most once until the reactor looks. Anyone may ring, from any thread.
#[derive(Debug, Default)]
pub struct Notifier {
    notified: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Notifier {
    /// True when this call was the one that woke the reactor.
    #[inline]
    pub fn notify(&self) -> bool {
        if self.notified.swap(true, Ordering::AcqRel) {
            return false;
        }
        if let Some(waker) = &*lock(&self.waker) {
            waker.wake_by_ref();
        }
        true
    }

    /// Whether it rang since the last call.
    #[inline]
    pub fn take_notified(&self) -> bool {
        self.notified.swap(false, Ordering::AcqRel)
    }

    /// Whom to wake; called by the reactor before it looks.
    #[inline]
    pub fn register_waker(&self, waker: &Waker) {
        let mut registered = lock(&self.waker);
        if !registered.as_ref().is_some_and(|t| t.will_wake(waker)) {
            *registered = Some(waker.clone());
        }
    }
}

/// The keys whose wakers fired since the reactor last looked, each once.
#[derive(Debug, Default)]
pub struct ReadyList {
    keys: Mutex<Vec<u32>>,
    notifier: Notifier,
}

impl ReadyList {
    #[inline]
    pub fn register_waker(&self, waker: &Waker) {
        self.notifier.register_waker(waker);
    }

    /// Moves the ready keys into `into`, which must be empty.
    #[inline]
    pub fn take_into(&self, out: &mut Vec<u32>) {
        debug_assert!(out.is_empty());
        if self.notifier.take_notified() {
            std::mem::swap(out, &mut *lock(&self.keys));
        }
    }
}

/// The waker of one socket.
#[derive(Debug)]
pub struct KeyWaker {
    key: u32,
    /// Already on the list.
    queued: AtomicBool,
    list: Arc<ReadyList>,
}

impl KeyWaker {
    #[must_use]
    pub fn new(key: u32, list: &Arc<ReadyList>) -> Arc<Self> {
        Arc::new(Self { key, queued: AtomicBool::new(false), list: list.clone() })
    }

    /// The reactor looks at this socket now: a later wake puts it on the list again.
    #[inline]
    pub fn rearm(&self) {
        self.queued.store(false, Ordering::Release);
    }

    /// Puts the key on the list.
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
