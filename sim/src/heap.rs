//! The simulator's queue of future events.
//!
//! The binary heap holds only small keys. The events themselves are stored in a slab, so they are not moved when the
//! heap is reordered.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A priority queue of events, earliest first. Events with equal times are returned in insertion order.
#[derive(Clone, Debug)]
pub struct EventHeap<E> {
    /// Entries of `(time, insertion number, index in events)`.
    queue: BinaryHeap<Reverse<(u64, u64, u32)>>,
    events: Vec<Option<E>>,
    free_indexes: Vec<u32>,
    next_seq: u64,
}

impl<E> Default for EventHeap<E> {
    fn default() -> Self {
        Self { queue: BinaryHeap::new(), events: Vec::new(), free_indexes: Vec::new(), next_seq: 0 }
    }
}

impl<E> EventHeap<E> {
    /// Schedules `event` for time `at`, in nanoseconds.
    pub fn push(&mut self, at: u64, event: E) {
        let index = match self.free_indexes.pop() {
            Some(index) => {
                self.events[index as usize] = Some(event);
                index
            }
            None => {
                self.events.push(Some(event));
                (self.events.len() - 1) as u32
            }
        };
        self.queue.push(Reverse((at, self.next_seq, index)));
        self.next_seq += 1;
    }

    /// Removes the earliest event and returns it with its time, or returns `None` if the queue is empty.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at, _, index)) = self.queue.pop()?;
        self.free_indexes.push(index);
        self.events[index as usize].take().map(|e| (at, e))
    }

    /// Returns the time of the earliest event, or `None` if the queue is empty.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        self.queue.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Returns the number of scheduled events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns `true` if no event is scheduled.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_pop_by_time_then_insertion_order() {
        let mut h = EventHeap::default();
        for (at, e) in [(5, 'c'), (1, 'a'), (5, 'd'), (1, 'b')] {
            h.push(at, e);
        }
        assert_eq!(h.next_at(), Some(1));
        let popped: String = std::iter::from_fn(|| h.pop()).map(|(_, e)| e).collect();
        assert_eq!(popped, "abcd");
        h.push(2, 'e');
        assert_eq!(h.events.len(), 4, "slab entries should be reused");
    }
}
