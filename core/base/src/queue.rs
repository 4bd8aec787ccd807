//! Support for queues that exist once per channel, and that mostly hold at most one item.

use alloc::collections::VecDeque;

/// Like [`VecDeque::push_back`], but the first allocation has room for one item instead of four.
#[inline]
pub fn push_compact<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.capacity() == 0 {
        queue.reserve_exact(1);
    }
    queue.push_back(item);
}
