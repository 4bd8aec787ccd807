//! A cache with a limit in bytes, which evicts its least recently used entries.

use crate::map::hasher;
use core::hash::{BuildHasher, Hash};
use foldhash::fast::FixedState;
use hashlink::LinkedHashMap;

/// A map whose entries each have an estimated size.
#[derive(Clone, Debug)]
pub struct LruCache<K: Eq + Hash, V> {
    /// Each value with the size of its entry. The least recently used entry comes first.
    entries: LinkedHashMap<K, (V, usize), FixedState>,
    bytes: usize,
}

impl<K: Eq + Hash, V> LruCache<K, V> {
    /// The memory of an entry, without the allocations of its key and value.
    const ENTRY_BYTES: usize = size_of::<(K, V)>() + 5 * size_of::<usize>();

    pub fn new(hash_seed: u64) -> Self {
        Self { entries: LinkedHashMap::with_hasher(hasher(hash_seed)), bytes: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns a hash of `value` that clients cannot predict.
    pub fn hash_of(&self, value: &impl Hash) -> u64 {
        self.entries.hasher().hash_one(value)
    }

    /// Returns a value, and makes it the most recently used one.
    pub fn get(&mut self, key: &K) -> Option<&V> {
        self.entries.to_back(key).map(|(value, _)| &*value)
    }

    /// Returns a value for a change that keeps its size. This does not count as a use.
    pub fn peek_mut(&mut self, key: &K) -> Option<&mut V> {
        self.entries.get_mut(key).map(|(value, _)| value)
    }

    pub fn remove(&mut self, key: &K) -> Option<(K, V)> {
        let (key, (value, bytes)) = self.entries.remove_entry(key)?;
        self.bytes -= bytes;
        Some((key, value))
    }

    /// Adds an entry whose key and value have allocated `heap_bytes`. Then evicts entries until the cache has at most
    /// `bytes_max`. An entry that alone exceeds the limit is dropped, and evicts no other one.
    pub fn insert(&mut self, key: K, value: V, heap_bytes: usize, bytes_max: usize) {
        let bytes = Self::ENTRY_BYTES + heap_bytes;
        self.remove(&key);
        if bytes > bytes_max {
            return;
        }
        self.entries.insert(key, (value, bytes));
        self.bytes += bytes;
        while self.bytes > bytes_max
            && let Some((_, (_, evicted_bytes))) = self.entries.pop_front()
        {
            self.bytes -= evicted_bytes;
        }
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_entries_make_room() {
        let mut cache = LruCache::new(1);
        (1..=3).for_each(|key| cache.insert(key, (), 1_000, 3_500));
        cache.get(&1);
        cache.insert(3, (), 1_000, 3_500);
        cache.insert(4, (), 1_000, 3_500);
        cache.insert(5, (), 3_500, 3_500);
        assert_eq!([1, 2, 3, 4, 5].map(|key| cache.remove(&key).is_some()), [true, false, true, true, false]);
        assert_eq!(cache.bytes, 0);
    }
}
