//! The feature levels with which a process starts.

use serde::{Deserialize, Serialize};
use wukong_store::levels::FEATURE_LEVEL;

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

impl Default for FeatureLevels {
    fn default() -> Self {
        Self { supported: FEATURE_LEVEL, stored: FEATURE_LEVEL, initial: FEATURE_LEVEL }
    }
}
