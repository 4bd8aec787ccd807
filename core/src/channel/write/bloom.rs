//! A blocked Bloom filter over 64-bit key hashes. Each lookup reads a single block, which has the size of a cache line.
//!
//! The deduplication cache (`dedup.rs`) uses the filter to remember which keys it has evicted.

use alloc::vec::Vec;

/// One 512-bit block, the size of a cache line.
type Block = [u64; 8];
const BLOCK_BITS: usize = 512;
/// Number of bits set for each key.
const PROBES: u32 = 7;
/// Bits per key when the filter is full. This gives a false positive rate of about 1%.
const BITS_PER_KEY: usize = 12;

/// A fixed-size Bloom filter that clears itself when it is full.
///
/// Lookups can return false positives, but no false negatives for keys inserted since the last clear.
#[derive(Clone, Debug)]
pub(super) struct BloomFilter {
    /// Allocated on the first insert, because most shards never need the filter.
    blocks: Vec<Block>,
    /// Number of blocks to allocate on the first insert.
    blocks_max: usize,
    /// Number of inserts since the filter was last cleared.
    key_count: usize,
}

impl BloomFilter {
    /// Creates an empty filter that uses at most `bytes_max` bytes. The memory is allocated on the first insert.
    #[must_use]
    pub const fn new(bytes_max: usize) -> Self {
        Self { blocks: Vec::new(), blocks_max: bytes_max * 8 / BLOCK_BITS, key_count: 0 }
    }

    /// Returns `true` if `key` may have been inserted since the filter was last cleared.
    #[must_use]
    pub fn contains(&self, key: u64) -> bool {
        !self.blocks.is_empty() && probes(key).all(|(word, bit)| self.blocks[self.block_index(key)][word] & bit != 0)
    }

    /// Inserts `key`, unless the filter is full. A full filter is cleared instead, and `key` is not inserted.
    ///
    /// Returns `true` if the filter was cleared, and `false` if `key` was inserted.
    #[must_use]
    pub fn insert(&mut self, key: u64) -> bool {
        if self.key_count >= self.blocks_max * BLOCK_BITS / BITS_PER_KEY {
            self.blocks.fill([0; 8]);
            self.key_count = 0;
            return true;
        }
        if self.blocks.is_empty() {
            self.blocks.resize(self.blocks_max, [0; 8]);
        }
        let block_index = self.block_index(key);
        for (word, bit) in probes(key) {
            self.blocks[block_index][word] |= bit;
        }
        self.key_count += 1;
        false
    }

    /// Maps `key` to a block. The multiply and shift is a fast alternative to a modulo, and uses the upper bits of
    /// `key`.
    fn block_index(&self, key: u64) -> usize {
        ((u128::from(key) * self.blocks.len() as u128) >> 64) as usize
    }
}

/// Returns the (word index, bit mask) pairs of `key` within its block.
///
/// All keys in one block have similar upper bits, because those bits select the block. The bit positions are therefore
/// taken from a hash of the whole key.
fn probes(key: u64) -> impl Iterator<Item = (usize, u64)> {
    let key = key.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let key = key ^ (key >> 32);
    (0..PROBES).map(move |n| {
        // Each probe takes 9 bits of the hash, which select one of the 512 bits of the block.
        let at = (key >> (9 * n)) as usize % BLOCK_BITS;
        (at / 64, 1 << (at % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a well-mixed hash of `n`.
    fn key(n: u64) -> u64 {
        let mix = |x: u64| {
            (x ^ (x >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9)
        };
        mix(mix(n + 1))
    }

    #[test]
    fn filter_has_few_false_positives_and_clears_when_full() {
        let mut filter = BloomFilter::new(1 << 16);
        let n = (1 << 19) / BITS_PER_KEY as u64;
        assert!((0..n).all(|k| !filter.insert(key(k))));
        assert!((0..n).all(|k| filter.contains(key(k))));
        let false_positives = (n..2 * n).filter(|k| filter.contains(key(*k))).count() as u64;
        assert!(false_positives < n / 30, "too many false positives: {false_positives} of {n}");
        assert!(filter.insert(key(0)), "insert into a full filter must report that it was cleared");
        assert!((0..n).all(|k| !filter.contains(key(k))));
    }

    #[test]
    fn zero_capacity_filter_stores_nothing() {
        let mut filter = BloomFilter::new(0);
        assert!(filter.insert(1) && !filter.contains(1));
    }
}
