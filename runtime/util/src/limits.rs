//! Constants that apply to the whole node.

/// Number of slots into which the key space is divided. It is fixed when a node first starts.
pub const SLOTS: u16 = 64;
/// Maximum number of shards of a node.
pub const SHARDS_MAX: u8 = 16;
