//! The mapping from slots to the shards of one process.

use super::{ShardId, SlotId};

/// Assigns each slot to one shard of a process. It never changes while the process runs, and no stored data depends on
/// it. Each process announces its map in the handshake.
///
/// The slots go to the shards in turn, and one shard is skipped after every `period` slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardMap {
    /// The number of shards, from 1 to 16.
    pub shards: u8,
    /// The number of slots after which a shard is skipped, or 0 if none is skipped.
    pub period: u8,
}

impl Default for ShardMap {
    fn default() -> Self {
        Self::modulo(1)
    }
}

impl ShardMap {
    /// Returns the map `slot mod shards`, which is the only one at feature level 1.
    #[must_use]
    pub const fn modulo(shards: u8) -> Self {
        Self { shards, period: 0 }
    }

    /// Returns a map that spreads the slots of each node evenly over its shards, if slot `s` of `slots` belongs to node
    /// `s mod nodes`. The first `shards` slots are on different shards.
    ///
    /// If `nodes` and `shards` have a common divisor, `slot mod shards` gives a node the same few shards again after
    /// their least common multiple. Skipping a shard there gives it the next ones instead.
    #[must_use]
    pub fn spread(shards: u8, nodes: usize, slots: u16) -> Self {
        let mut multiples = (1..nodes).map(|factor| factor * usize::from(shards));
        let period = multiples.find(|multiple| multiple % nodes == 0).filter(|period| *period < usize::from(slots));
        Self { shards, period: period.and_then(|period| u8::try_from(period).ok()).unwrap_or(0) }
    }

    /// Returns the shard that hosts `slot`.
    #[must_use]
    pub fn shard_of(self, slot: SlotId) -> ShardId {
        let slot = u32::from(slot.0);
        let skipped = slot.checked_div(self.period.into()).unwrap_or(0);
        ShardId(((slot + skipped) % u32::from(self.shards.max(1))) as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_of_each_node_are_spread_evenly_over_its_shards() {
        for (nodes, shards) in (1..=15).flat_map(|nodes| (1..=16).map(move |shards| (nodes, shards))) {
            let map = ShardMap::spread(shards, nodes, 64);
            for node in 0..nodes as u16 {
                let mut counts = alloc::vec![0; usize::from(shards)];
                (node..64).step_by(nodes).for_each(|slot| counts[usize::from(map.shard_of(SlotId(slot)).0)] += 1);
                counts.sort_unstable();
                assert!(counts[counts.len() - 1] - counts[0] <= 1, "node {node} of {nodes}, {map:?}: {counts:?}");
            }
            assert!((0..shards).all(|n| map.shard_of(SlotId(n.into())) == ShardId(n)), "{map:?}");
        }
    }

    #[test]
    fn announced_maps_keep_their_meaning() {
        let shards_of = |map: ShardMap| [0, 1, 2, 3, 4, 5, 6, 64].map(|slot| map.shard_of(SlotId(slot)).0);
        assert_eq!(shards_of(ShardMap::modulo(3)), [0, 1, 2, 0, 1, 2, 0, 1]);
        assert_eq!(shards_of(ShardMap { shards: 3, period: 3 }), [0, 1, 2, 1, 2, 0, 2, 1]);
    }
}
