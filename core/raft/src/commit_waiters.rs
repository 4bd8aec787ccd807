//! A queue of values, such as client acknowledgments, that wait for log entries to commit.

use alloc::collections::VecDeque;
use wukong_base::queue::push_compact;

/// A queue of the waiters of one leader, in log order. Each waiter has the index of the entry that it waits for.
///
/// The caller must call [`Self::drain`] when the leader steps down. Otherwise an entry of a later epoch at the same
/// index could release a waiter.
#[derive(Clone, Debug)]
pub struct CommitWaiters<T> {
    queue: VecDeque<(u64, T)>,
}

impl<T> Default for CommitWaiters<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new() }
    }
}

impl<T> CommitWaiters<T> {
    /// Adds a waiter for the entry at `index`. `index` must not be lower than that of the previous waiter.
    pub fn push(&mut self, index: u64, waiter: T) {
        debug_assert!(self.queue.back().is_none_or(|(i, _)| *i <= index), "waiters must be pushed in index order");
        push_compact(&mut self.queue, (index, waiter));
    }

    /// Removes and returns the oldest waiter and its index, if that index is at most the commit index `hw`.
    pub fn pop_committed(&mut self, hw: u64) -> Option<(u64, T)> {
        self.queue.pop_front_if(|(index, _)| *index <= hw)
    }

    /// Returns `true` if the queue holds no waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Frees the unused capacity.
    pub fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// Removes and returns all waiters.
    ///
    /// Call this when the leader steps down. The outcome of the entries is then unknown, because the next leader may
    /// commit or truncate them.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        self.queue.drain(..).map(|(_, waiter)| waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_released_in_order_after_commit() {
        let mut h = CommitWaiters::default();
        h.push(1, "a");
        h.push(2, "b");
        assert_eq!(h.pop_committed(0), None);
        assert_eq!(h.pop_committed(1), Some((1, "a")));
        assert_eq!(h.pop_committed(1), None);
        assert_eq!(h.pop_committed(9), Some((2, "b")));
    }
}
