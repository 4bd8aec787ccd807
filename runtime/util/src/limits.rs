//! Constants that apply to the whole node.

/// Slots of a node; fixed at the first start.
pub const SLOTS: u16 = 64;
/// Maximum number of shards of a node.
pub const SHARDS_MAX: u8 = 16;
