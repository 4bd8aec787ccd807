//! Recent message keys: those of entries that are not committed yet, and an LRU of committed ones (semantics 4.8,
//! decisions D1). Keys that fell out of the LRU leave a trace in a filter; of a channel that was created here, a key
//! that is in none of the three is not in the log. For all others its row on disk decides.

use super::bloom::BloomFilter;
use crate::limits;
use crate::map::{Map, hasher};
use core::hash::{BuildHasher, Hasher};
use slab::Slab;

/// (channel, sender, client_msg_no) in 128 bits. The lower half is keyed, so that clients cannot make two equal; the upper half
/// is the same in every process, so that what the filter answers does not depend on a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fingerprint(u128);

/// Where the message with a key is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupEntry {
    pub seq: u64,
    pub message_id: i64,
    pub payload_hash: u64,
}

/// What memory knows of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// In a queue or an append in flight.
    Pending {
        payload_hash: u64,
    },
    Committed(DedupEntry),
}

#[derive(Clone, Debug)]
struct LruNode {
    key: Fingerprint,
    entry: DedupEntry,
    newer: u32,
    older: u32,
}

const NONE: u32 = u32::MAX;
/// Memory of one committed key, map entry included.
const NODE_BYTES: usize = 112;
/// Share of the memory that the filter adds.
const FILTER_DIVISOR: usize = 4;

/// See the module.
#[derive(Clone, Debug)]
pub struct DedupCache {
    hashers: [foldhash::fast::FixedState; 2],
    pending: Map<Fingerprint, u64>,
    map: Map<Fingerprint, u32>,
    nodes: Slab<LruNode>,
    newest: u32,
    oldest: u32,
    nodes_max: usize,
    /// Keys that fell out of the LRU since the filter was last emptied.
    evicted: BloomFilter,
}

impl DedupCache {
    #[must_use]
    pub fn new(seeds: [u64; 2], bytes_max: usize) -> Self {
        Self {
            hashers: [hasher(0), hasher(seeds[0])],
            pending: Map::with_hasher(hasher(seeds[1])),
            map: Map::with_hasher(hasher(seeds[1])),
            nodes: Slab::new(),
            newest: NONE,
            oldest: NONE,
            nodes_max: bytes_max.min(limits::DEDUP_BYTES_MAX * 16) / NODE_BYTES,
            evicted: BloomFilter::new(bytes_max.min(limits::DEDUP_BYTES_MAX * 16) / FILTER_DIVISOR),
        }
    }

    /// `channel` = (slot, channel number), unique in this store.
    #[must_use]
    pub fn fingerprint(
        &self,
        channel: (u16, u64),
        sender: impl AsRef<[u8]>,
        client_msg_no: impl AsRef<[u8]>,
    ) -> Fingerprint {
        let (sender, client_msg_no) = (sender.as_ref(), client_msg_no.as_ref());
        let hash_with = |state: &foldhash::fast::FixedState| {
            let mut h = state.build_hasher();
            h.write_u16(channel.0);
            h.write_u64(channel.1);
            h.write_u64(sender.len() as u64);
            h.write(sender);
            h.write(client_msg_no);
            h.finish()
        };
        Fingerprint((u128::from(hash_with(&self.hashers[0])) << 64) | u128::from(hash_with(&self.hashers[1])))
    }

    #[must_use]
    pub fn get(&mut self, key: Fingerprint) -> Option<KeyState> {
        if let Some(hash) = self.pending.get(&key) {
            return Some(KeyState::Pending { payload_hash: *hash });
        }
        let node_index = *self.map.get(&key)?;
        self.unlink(node_index);
        self.link_newest(node_index);
        Some(KeyState::Committed(self.nodes[node_index as usize].entry))
    }

    /// The key is in a queue from now on.
    pub fn insert_pending(&mut self, key: Fingerprint, payload_hash: u64) {
        self.pending.insert(key, payload_hash);
    }

    /// Keys that are in a queue.
    #[must_use]
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The entry will not be appended.
    pub fn remove_pending(&mut self, key: Fingerprint) {
        self.pending.remove(&key);
    }

    /// Whether the key may have been here and fallen out. A no is certain until [`Self::commit`] says that it forgot.
    #[must_use]
    pub fn maybe_evicted(&self, key: Fingerprint) -> bool {
        self.evicted.contains((key.0 >> 64) as u64)
    }

    /// The entry is committed, or was found on disk. True: the traces of evicted keys are gone, so from now on memory holds
    /// all keys of no channel that has any.
    #[must_use]
    pub fn commit(&mut self, key: Fingerprint, entry: DedupEntry) -> bool {
        self.pending.remove(&key);
        if let Some(node_index) = self.map.get(&key).copied() {
            self.nodes[node_index as usize].entry = entry;
            self.unlink(node_index);
            self.link_newest(node_index);
        } else {
            let node_index = self.nodes.insert(LruNode { key, entry, newer: NONE, older: NONE }) as u32;
            self.map.insert(key, node_index);
            self.link_newest(node_index);
        }
        let mut filter_cleared = false;
        while self.nodes.len() > self.nodes_max {
            let node_index = self.oldest;
            self.unlink(node_index);
            let node = self.nodes.remove(node_index as usize);
            self.map.remove(&node.key);
            filter_cleared |= self.evicted.insert((node.key.0 >> 64) as u64);
        }
        filter_cleared
    }

    fn link_newest(&mut self, node_index: u32) {
        let newest = self.newest;
        let node = &mut self.nodes[node_index as usize];
        node.newer = NONE;
        node.older = newest;
        if newest == NONE {
            self.oldest = node_index;
        } else {
            self.nodes[newest as usize].newer = node_index;
        }
        self.newest = node_index;
    }

    fn unlink(&mut self, node_index: u32) {
        let LruNode { newer, older, .. } = self.nodes[node_index as usize];
        if newer == NONE {
            self.newest = older;
        } else {
            self.nodes[newer as usize].older = older;
        }
        if older == NONE {
            self.oldest = newer;
        } else {
            self.nodes[older as usize].newer = newer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_at(seq: u64) -> DedupEntry {
        DedupEntry { seq, message_id: seq as i64, payload_hash: 0 }
    }

    #[test]
    fn lru_key_is_evicted_and_added_to_filter() {
        let mut cache = DedupCache::new([1, 2], 1000 * NODE_BYTES);
        cache.nodes_max = 2;
        let key = |n: &str| DedupCache::new([1, 2], 0).fingerprint((1, 1), "u", n);
        assert!(!cache.commit(key("a"), entry_at(1)));
        assert!(!cache.commit(key("b"), entry_at(2)));
        assert_eq!(cache.get(key("a")), Some(KeyState::Committed(entry_at(1))));
        assert!(!cache.commit(key("c"), entry_at(3)));
        assert_eq!(
            (cache.get(key("b")), cache.maybe_evicted(key("b")), cache.maybe_evicted(key("a"))),
            (None, true, false)
        );
        cache.insert_pending(key("d"), 9);
        assert_eq!(cache.get(key("d")), Some(KeyState::Pending { payload_hash: 9 }));
        cache.remove_pending(key("d"));
        assert_eq!(cache.get(key("d")), None);
    }

    #[test]
    fn zero_capacity_commit_reports_filter_cleared() {
        let mut cache = DedupCache::new([1, 2], 0);
        let key = cache.fingerprint((1, 1), "u", "a");
        assert!(cache.commit(key, entry_at(1)));
        assert_eq!(cache.get(key), None);
    }

    #[test]
    fn fingerprint_depends_on_every_field() {
        let cache = DedupCache::new([1, 2], 0);
        let base = cache.fingerprint((1, 1), "ab", "c");
        for other in [
            cache.fingerprint((1, 2), "ab", "c"),
            cache.fingerprint((1, 1), "a", "bc"),
            cache.fingerprint((2, 1), "ab", "c"),
        ] {
            assert_ne!(base, other);
        }
    }
}
