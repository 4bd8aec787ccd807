//! The map types that the core may use: ordered maps, and hash maps with a deterministic seed.
//!
//! Hash maps are only for lookups. Code must not iterate over one if the iteration order could affect an output.

pub use alloc::collections::{BTreeMap, BTreeSet};
pub use hashbrown::hash_map::EntryRef;

/// A hash map for lookups. Its hasher is seeded from the shard's seed, so clients cannot choose keys that collide.
pub type Map<K, V> = hashbrown::HashMap<K, V, foldhash::fast::FixedState>;

/// Returns a hasher state for [`Map`] with the given seed.
#[must_use]
pub fn hasher(seed: u64) -> foldhash::fast::FixedState {
    foldhash::fast::FixedState::with_seed(seed)
}
