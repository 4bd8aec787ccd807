//! A queue of values, such as client acknowledgments, that wait for log entries to commit.

use alloc::collections::VecDeque;
use wukong_base::ids::Epoch;

/// A queue of waiters in log order. Each waiter is tagged with the epoch (Raft term) and index of the entry that it
/// waits for.
///
/// Waiters are released by index; the epoch is not checked. The caller must therefore call [`Self::drain`] when the
/// leader steps down. Otherwise an entry of a later epoch at the same index could release a waiter.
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
    /// Adds a waiter for the entry at `index`, which was appended in `epoch`. `index` must not be lower than the index
    /// of the previously added waiter.
    pub fn push(&mut self, epoch: Epoch, index: u64, waiter: T) {
        debug_assert!(self.queue.back().is_none_or(|(_, i, _)| *i <= index), "waiters must be pushed in index order");
        self.queue.push_back((epoch, index, waiter));
    }

    /// Removes and returns the oldest waiter and its index, if that index is at most the commit index `hw`.
    pub fn pop_committed(&mut self, hw: u64) -> Option<(u64, T)> {
        let (_, index, _) = self.queue.front()?;
        if *index > hw {
            return None;
        }
        self.queue.pop_front().map(|(_, index, waiter)| (index, waiter))
    }

    /// Returns the number of waiters in the queue.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns `true` if the queue holds no waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Removes and returns all waiters.
    ///
    /// Call this when the leader steps down. The outcome of the entries is then unknown, because the next leader may
    /// commit or truncate them.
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
