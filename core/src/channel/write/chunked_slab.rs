//! A slab that grows in chunks. One large vector would copy all values to new pages each time that it doubles.

use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

/// The number of values in a full chunk.
const CHUNK_LEN: usize = 1024;

/// Stores values under stable indexes. The caller must not use an index after removing it.
#[derive(Clone, Debug)]
pub(super) struct ChunkedSlab<T> {
    chunks: Vec<Vec<T>>,
    /// The indexes of removed values.
    free: Vec<usize>,
    len: usize,
}

impl<T: Copy> ChunkedSlab<T> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), free: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    /// Stores `value` and returns its index.
    pub fn insert(&mut self, value: T) -> usize {
        let end = self.len;
        self.len += 1;
        if let Some(index) = self.free.pop() {
            self[index] = value;
            return index;
        }
        if end / CHUNK_LEN == self.chunks.len() {
            // The first chunk grows on demand, so that a small slab needs little memory.
            self.chunks.push(Vec::with_capacity(end.min(CHUNK_LEN)));
        }
        self.chunks[end / CHUNK_LEN].push(value);
        end
    }

    pub fn remove(&mut self, index: usize) -> T {
        self.len -= 1;
        self.free.push(index);
        self[index]
    }
}

impl<T> Index<usize> for ChunkedSlab<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        &self.chunks[index / CHUNK_LEN][index % CHUNK_LEN]
    }
}

impl<T> IndexMut<usize> for ChunkedSlab<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut self.chunks[index / CHUNK_LEN][index % CHUNK_LEN]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_stable_across_chunks_and_are_reused() {
        let (mut values, count) = (ChunkedSlab::<usize>::new(), 2 * CHUNK_LEN);
        for n in 0..count {
            assert_eq!(values.insert(n), n);
        }
        assert_eq!((values.remove(5), values.len()), (5, count - 1));
        assert_eq!((values.insert(77), values.insert(88)), (5, count));
        assert_eq!((values[5], values[CHUNK_LEN], values[count]), (77, CHUNK_LEN, 88));
    }
}
