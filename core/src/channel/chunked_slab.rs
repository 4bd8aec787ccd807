//! A slab that grows in chunks. A contiguous one would copy all channels, and touch twice their memory, while it grows.

use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

const CHUNK_LEN: usize = 256;

/// Values that are addressed by an index. An insert reuses the index that was freed last.
#[derive(Clone, Debug)]
pub(super) struct ChunkedSlab<T> {
    /// All chunks except the last one have `CHUNK_LEN` entries.
    chunks: Vec<Vec<Option<T>>>,
    free: Vec<usize>,
    len: usize,
}

impl<T> ChunkedSlab<T> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), free: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns the exclusive upper bound of all indexes.
    pub const fn capacity(&self) -> usize {
        self.len + self.free.len()
    }

    pub fn contains(&self, index: usize) -> bool {
        self.get(index).is_some()
    }

    pub fn get(&self, index: usize) -> Option<&T> {
        self.chunks.get(index / CHUNK_LEN)?.get(index % CHUNK_LEN)?.as_ref()
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.chunks.get_mut(index / CHUNK_LEN)?.get_mut(index % CHUNK_LEN)?.as_mut()
    }

    /// Stores `value` and returns its index.
    pub fn insert(&mut self, value: T) -> usize {
        let index = self.free.pop().unwrap_or(self.len);
        self.len += 1;
        if index / CHUNK_LEN == self.chunks.len() {
            // The first chunk grows on demand, so that a shard with few channels stays small.
            self.chunks.push(Vec::with_capacity(index.min(CHUNK_LEN)));
        }
        let chunk = &mut self.chunks[index / CHUNK_LEN];
        match chunk.get_mut(index % CHUNK_LEN) {
            Some(entry) => *entry = Some(value),
            None => chunk.push(Some(value)),
        }
        index
    }

    /// Removes the value at `index`, which must exist.
    pub fn remove(&mut self, index: usize) -> T {
        self.len -= 1;
        self.free.push(index);
        self.chunks[index / CHUNK_LEN][index % CHUNK_LEN].take().expect("the slab index must be in use")
    }

    /// Returns each index with its value, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.chunks.iter().flatten().enumerate().filter_map(|(index, entry)| entry.as_ref().map(|value| (index, value)))
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.chunks.iter_mut().flatten().flatten()
    }
}

impl<T> Index<usize> for ChunkedSlab<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        self.get(index).expect("the slab index must be in use")
    }
}

impl<T> IndexMut<usize> for ChunkedSlab<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        self.get_mut(index).expect("the slab index must be in use")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_match_a_contiguous_slab() {
        let (mut chunked, mut model) = (ChunkedSlab::new(), slab::Slab::new());
        for value in 0..4 * CHUNK_LEN {
            assert_eq!(chunked.insert(value), model.insert(value));
            if value % 7 == 6 {
                [value / 2, value / 3].into_iter().for_each(|i| assert_eq!(chunked.remove(i), model.remove(i)));
            }
            assert!(chunked.len() == model.len() && chunked.iter().eq(model.iter()));
            assert!(!chunked.contains(chunked.capacity()));
        }
    }
}
