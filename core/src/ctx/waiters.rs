//! The properties of the keys in `keys.rs`, and the run queue.

use super::keys::{LoadWaiter, RunKey, Timer};
use crate::config::TimerKind;
use alloc::collections::VecDeque;

const _: () = assert!(size_of::<Timer>() <= 16, "every connection and channel has an entry in the set of timers");

impl Timer {
    pub(super) const fn kind(self) -> TimerKind {
        match self {
            Self::Conn(timer) => timer.kind(),
            Self::Router(timer) => timer.kind(),
            Self::Channel(timer) => timer.kind(),
            Self::Shard(timer) => timer.kind(),
            Self::StoreCheck(_) => TimerKind::Link,
            Self::User(_) => TimerKind::Conn,
            Self::BulkSync(_) | Self::Pusher(_) => TimerKind::Channel,
            Self::Slot(_) | Self::Move(_) | Self::System(_) | Self::Clock(_) | Self::Health(_) => TimerKind::Slot,
            Self::Call(_) | Self::Hook(_) => TimerKind::Call,
        }
    }
}

impl LoadWaiter {
    /// Returns whether the rows may be returned to a client.
    pub(super) const fn serves_read(&self) -> bool {
        matches!(self, Self::Call(_)) || matches!(self, Self::Channel(load) if load.serves_read())
    }

    /// Returns whether the state machine reports the undecodable rows of its pages with `Ctx::report_invalid_row`.
    pub(super) const fn checks_pages(&self) -> bool {
        matches!(self, Self::BulkSync(_)) || matches!(self, Self::Channel(load) if load.checks_pages())
    }
}

impl RunKey {
    const fn is_push_queue(self) -> bool {
        matches!(self, Self::Pusher(key) if key.is_push_queue())
    }
}

/// FIFO queue of the state machines that are ready to run.
///
/// The keys of push queues (see `PusherRun::is_push_queue`) are in a separate FIFO, and `pop_front`
/// alternates between the two FIFOs. During a large fan-out, a connection or channel therefore does not have to wait
/// until all push queues have run.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    /// All keys except those of push queues.
    others: VecDeque<RunKey>,
    push_queues: VecDeque<RunKey>,
    last_was_push_queue: bool,
}

impl RunQueue {
    pub fn push_back(&mut self, key: impl Into<RunKey>) {
        let key = key.into();
        if key.is_push_queue() { self.push_queues.push_back(key) } else { self.others.push_back(key) }
    }

    pub fn pop_front(&mut self) -> Option<RunKey> {
        let (first, second) = match self.last_was_push_queue {
            true => (&mut self.others, &mut self.push_queues),
            false => (&mut self.push_queues, &mut self.others),
        };
        let key = first.pop_front().or_else(|| second.pop_front());
        self.last_was_push_queue = key.is_some_and(RunKey::is_push_queue);
        key
    }

    /// Returns whether `key` is queued. Takes linear time and is meant for assertions.
    pub fn contains(&self, key: impl Into<RunKey>) -> bool {
        let key = key.into();
        self.others.contains(&key) || self.push_queues.contains(&key)
    }

    pub fn len(&self) -> usize {
        self.others.len() + self.push_queues.len()
    }

    pub fn is_empty(&self) -> bool {
        self.others.is_empty() && self.push_queues.is_empty()
    }
}
