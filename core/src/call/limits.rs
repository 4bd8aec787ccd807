//! Limits that apply to the calls of several features.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Minimum time that a list change must have left after its wait for conflicting changes. With less time, it is
/// rejected with `Busy`. Otherwise a long queue would run only changes that time out with an unknown outcome.
pub const LIST_CHANGE_TIME_MIN: Duration = Duration::from_secs(3);
/// Timeout of an item of a page of subcalls. The other items wait for it, so it is far below [`CALL_TIMEOUT`].
pub const PAGE_ITEM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait of such an item for a missing leader.
pub const PAGE_ITEM_LEADER_WAIT: Duration = Duration::from_millis(300);
/// Number of pending calls from which a shard starts no subcall and no spawned call. All shards may send subcalls to
/// one, which must still serve its API calls.
pub const DEPENDENT_CALLS_MAX: usize = CALLS_MAX / 2;
/// Maximum number of subcalls that one call has in flight at other slots, so that a few calls cannot reach that limit.
pub const SUBCALLS_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of subcalls in flight for a call that is itself a subcall. It is low because the limits multiply.
pub const NESTED_SUBCALLS_IN_FLIGHT_MAX: usize = 2;
/// Maximum number of messages, or of rows of deleted seqs, in one load of a call. Each can exceed 500 KiB.
pub const LARGE_ROWS_PER_LOAD_MAX: usize = 8;
