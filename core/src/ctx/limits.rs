//! Limits of the store's write queue, Raft groups, the members and the timeline.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Maximum number of bytes preallocated for the next storage write batch.
pub const BATCH_RESERVE_MAX: usize = 256 * KIB;
/// The size from which that preallocation is rounded up to a power of two. The buffer then grows less often, and the
/// allocator can reuse an earlier one instead of touching new pages for each size.
pub const BATCH_ROUNDED_MIN: usize = 32 * KIB;
/// Maximum number of recipients of a push for which the timeline records each offline uid.
///
/// For more recipients it records only a count, because one message to a large group would otherwise fill the timeline.
pub const TIMELINE_OFFLINE_UIDS_MAX: usize = 100;
/// Estimated size in bytes of the index rows of one channel log entry.
pub const ENTRY_INDEX_BYTES: usize = 128;
/// Number of bytes of channel log entries that all shards together accept from other nodes while disk space is low.
pub const LOW_SPACE_ENTRIES_BYTES: u64 = 32 * MIB as u64;
/// Replaces [`LOW_SPACE_ENTRIES_BYTES`] for the entries without which no voter can complete a move.
pub const LOW_SPACE_COLLECT_BYTES: u64 = 128 * MIB as u64;
/// Time from the end of the last link to a retired store until all leases that it has granted or received have expired.
pub const RETIRED_LEASE_EXPIRY: Duration = Duration::from_millis(3_500);
/// Fixed size in bytes that each write batch counts toward `WRITE_QUEUE_BYTES_MAX` in addition to its rows.
pub const WRITE_OVERHEAD: usize = KIB;
