//! Limits of the watches at a channel authority.

use crate::limits::MIB;
use core::time::Duration;

/// Maximum number of watched channels per shard. Further SUBs fail after a timeout.
pub const CHANNELS_MAX: usize = 262_144;
/// Size of one watch's queue, in bytes, at which a further delivery drops the watch.
pub const QUEUE_BYTES_MAX: usize = MIB;
/// Total size of a shard's queues, in bytes, at which a further delivery drops its watch.
pub const TOTAL_BYTES_MAX: usize = 64 * MIB;
/// Interval at which the watches that had no fetch for a whole interval are dropped.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
