//! The feature levels with which a process starts.

use serde::{Deserialize, Serialize};
use wukong_base::ids::ShardMap;
use wukong_store::levels::{FEATURE_LEVEL, FIRST_LEVEL};
use wukong_store::topology::Topology;

/// The feature levels of a process at its start (cluster-and-raft 4.26).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevels {
    /// The highest level that the process supports.
    pub supported: u16,
    /// The level of the store, as `levels::stored_level` has read it.
    pub stored: u16,
    /// A level that is known to be active, such as that of a new cluster. It has no effect unless it exceeds `stored`.
    pub initial: u16,
}

impl FeatureLevels {
    /// Returns the shard map of a process that starts with these levels. All versions of a `topology` give the same
    /// map. A standalone node has no topology.
    ///
    /// A node of version 0.1.0 assumes `slot mod shards` for its peers. It gets no link once a later level is active.
    #[must_use]
    pub fn shard_map(self, shards: u8, topology: Option<&Topology>) -> ShardMap {
        match topology.filter(|_| self.stored.max(self.initial) > FIRST_LEVEL) {
            Some(topology) => ShardMap::spread(shards, topology.bootstrap_members.len(), topology.cluster_slot().0),
            None => ShardMap::modulo(shards),
        }
    }
}

impl Default for FeatureLevels {
    fn default() -> Self {
        Self { supported: FEATURE_LEVEL, stored: FEATURE_LEVEL, initial: FEATURE_LEVEL }
    }
}
