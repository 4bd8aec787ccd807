//! An in-memory cache of recent dedup keys, shared by the channels of a shard (semantics 4.8, decisions D1).
//!
//! A *dedup key* is the triple (channel, sender, `client_msg_no`). A SEND with the same key as an earlier message is a
//! *resend*. On disk, a *dedup row* maps each key to its message.
//!
//! The cache has three parts: the keys of uncommitted SENDs, an LRU of committed keys, and a Bloom filter of the keys
//! evicted from the LRU. A key that is in none of the three parts is certainly new if two conditions hold: every key of
//! the channel's log has passed through the cache, and the filter has not been cleared since the log was created. In
//! all other cases, the caller must read the dedup row after a cache miss.

use super::bloom::BloomFilter;
use crate::channel::chunked_slab::ChunkedSlab;
use crate::channel::limits;
use crate::map::{Map, hasher};
use core::hash::{BuildHasher, Hasher};

/// A 128-bit hash of (channel, sender, `client_msg_no`).
///
/// The lower half uses a random seed, so that clients cannot construct collisions. The upper half is the same in every
/// process, so that the Bloom filter's results do not depend on a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
// With the alignment of a `u128`, a map entry would take 32 bytes instead of 20.
#[repr(C, packed(4))]
pub(super) struct Fingerprint(u128);

/// The stored message that a dedup key refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DedupEntry {
    /// The position of the message in the channel's log.
    pub seq: u64,
    /// The ID of the stored message. The ack of a resend returns this ID too.
    pub message_id: i64,
    /// Hash of the payload. A resend with a different hash is a conflict.
    pub payload_hash: u64,
}

/// The state of a key in the dedup cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The SEND waits to be appended, or its append is not committed yet.
    Pending {
        /// Hash of the payload of the pending SEND.
        payload_hash: u64,
    },
    /// The message is committed.
    Committed(DedupEntry),
}

/// A node of the doubly linked LRU list. `newer` and `older` are slab indexes, or `NONE` at the ends.
#[derive(Clone, Debug)]
struct LruNode {
    key: Fingerprint,
    entry: DedupEntry,
    newer: u32,
    older: u32,
}

const NONE: u32 = u32::MAX;
/// Estimated memory per committed key, including its map entry.
const NODE_BYTES: usize = 112;
/// The size of the Bloom filter is the LRU's memory budget divided by this number. The filter's memory is not part of
/// that budget.
const FILTER_DIVISOR: usize = 4;

/// A shard's cache of the dedup keys of pending and recently committed messages.
#[derive(Clone, Debug)]
pub(super) struct DedupCache {
    /// The hashers for the upper (fixed seed) and lower (random seed) half of a fingerprint.
    hashers: [foldhash::fast::FixedState; 2],
    /// The payload hash of each pending key.
    pending: Map<Fingerprint, u64>,
    /// The index in `nodes` of each committed key.
    map: Map<Fingerprint, u32>,
    nodes: ChunkedSlab<LruNode>,
    newest: u32,
    oldest: u32,
    nodes_max: usize,
    /// Keys evicted from the LRU since the filter was last cleared.
    evicted: BloomFilter,
}

impl DedupCache {
    /// Creates an empty cache. `seeds` are random hash seeds.
    ///
    /// The LRU uses about `bytes_max` bytes, capped at 16 times `limits::DEDUP_BYTES_MAX`. The Bloom filter uses an
    /// additional quarter of that amount.
    #[must_use]
    pub fn new(seeds: [u64; 2], bytes_max: usize) -> Self {
        Self {
            hashers: [hasher(0), hasher(seeds[0])],
            pending: Map::with_hasher(hasher(seeds[1])),
            map: Map::with_hasher(hasher(seeds[1])),
            nodes: ChunkedSlab::new(),
            newest: NONE,
            oldest: NONE,
            nodes_max: bytes_max.min(limits::DEDUP_BYTES_MAX * 16) / NODE_BYTES,
            evicted: BloomFilter::new(bytes_max.min(limits::DEDUP_BYTES_MAX * 16) / FILTER_DIVISOR),
        }
    }

    /// Computes the fingerprint of a message's dedup key. `channel` is the pair (slot, channel number), which
    /// identifies the channel's log within this node's store.
    #[must_use]
    pub fn fingerprint(
        &self,
        channel: (u16, u64),
        sender: impl AsRef<[u8]>,
        client_msg_no: impl AsRef<[u8]>,
    ) -> Fingerprint {
        let sender = sender.as_ref();
        let client_msg_no = client_msg_no.as_ref();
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

    /// Looks up `key` and, if it is committed, marks it as most recently used. Returns `None` on a cache miss.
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

    /// Marks `key` as belonging to a SEND that is not committed yet.
    pub fn insert_pending(&mut self, key: Fingerprint, payload_hash: u64) {
        self.pending.insert(key, payload_hash);
    }

    /// Returns the number of keys whose SENDs are not committed yet.
    #[must_use]
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Removes a pending key, for example because its SEND was rejected.
    pub fn remove_pending(&mut self, key: Fingerprint) {
        self.pending.remove(&key);
    }

    /// Returns `true` if `key` may have been evicted from the LRU.
    ///
    /// `false` only means that the key was not evicted since the Bloom filter was last cleared (see [`Self::commit`]).
    #[must_use]
    pub fn maybe_evicted(&self, key: Fingerprint) -> bool {
        self.evicted.contains((key.0 >> 64) as u64)
    }

    /// Caches a key whose entry was just committed or was found on disk, evicting the least recently used keys if
    /// necessary.
    ///
    /// Returns `true` if the filter of evicted keys was full and has been cleared. After that, a cache miss no longer
    /// proves that a key is absent from any existing log.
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
