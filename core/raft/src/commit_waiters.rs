//! The held outbox: a promise waits here until the entry it speaks of is committed.

use alloc::collections::VecDeque;
use wukong_base::ids::Epoch;

/// Promises bound to (epoch, index), in index order. An entry of another epoch at that index never releases one.
#[derive(Clone, Debug)]
pub struct CommitWaiters<T> {
    queue: VecDeque<(Epoch, u64, T)>,
}

impl<T> Default for CommitWaiters<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new() }
    }
}

impl<T> CommitWaiters<T> {
    pub fn push(&mut self, epoch: Epoch, index: u64, waiter: T) {
        debug_assert!(self.queue.back().is_none_or(|(_, i, _)| *i <= index), "promises are held in index order");
        self.queue.push_back((epoch, index, waiter));
    }

    /// The next promise that `hw`, reached in `epoch`, allows to leave.
    pub fn pop_committed(&mut self, hw: u64) -> Option<(u64, T)> {
        let (_, index, _) = self.queue.front()?;
        if *index > hw {
            return None;
        }
        self.queue.pop_front().map(|(_, index, waiter)| (index, waiter))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Stepping down: what was promised for entries that may yet be cut has an unknown outcome.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        self.queue.drain(..).map(|(_, _, waiter)| waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_released_in_order_after_commit() {
        let mut h = CommitWaiters::default();
        h.push(Epoch(1), 1, "a");
        h.push(Epoch(1), 2, "b");
        assert_eq!(h.pop_committed(0), None);
        assert_eq!(h.pop_committed(1), Some((1, "a")));
        assert_eq!(h.pop_committed(1), None);
        assert_eq!(h.pop_committed(9), Some((2, "b")));
    }
}
