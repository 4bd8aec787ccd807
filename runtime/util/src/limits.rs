//! Constants that apply to the whole node.

/// Number of slots (hash partitions of users and channels). It cannot be changed for an existing data directory.
pub const SLOTS: u16 = 64;
/// Maximum number of shards of a node.
pub const SHARDS_MAX: u8 = 16;
