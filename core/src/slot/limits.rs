//! Limits of slots: elections, snapshots, the outbox and leases.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Memory in bytes for the outbox entries of a shard. At the limit, new list changes are rejected with `RateLimit`.
/// Calls that were already accepted, and one loaded page per slot, can exceed the limit.
pub const OUTBOX_BYTES_MAX: usize = 32 * MIB;
/// Time for which a membership update may wait in the queue of a working target slot. Above it, new list changes for
/// the users of that slot are rejected with `RateLimit`.
pub const OUTBOX_LAG_MAX: Duration = Duration::from_secs(1);
/// Interval at which an outbox with pending entries checks its timeouts. It is also the first backoff after a target
/// slot has rejected a request.
pub const OUTBOX_TICK: Duration = Duration::from_millis(250);
/// Maximum backoff after a target slot has rejected outbox requests. The backoff doubles with each failure.
pub const OUTBOX_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Time after which the granting leader treats a lease as expired. It exceeds `LEASE_DURATION` because the clock of
/// the lease holder may be slower.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(1_050);
/// Maximum age of the last heartbeat of a slot leader that a quorum acknowledged. If that heartbeat is older, the
/// leader grants no leases.
pub const LEASE_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a slot election by which all leases granted by former leaders have expired.
pub const LEASE_EXPIRY_AFTER_ELECTION: Duration = Duration::from_millis(3_500);
const _: () = assert!(LEASE_EXPIRY_AFTER_ELECTION.as_millis() <= crate::ctx::limits::RETIRED_LEASE_EXPIRY.as_millis());
/// Delay from startup until the preferred leader of a slot starts an election. It is short enough that this node
/// campaigns before other nodes that started at the same time.
pub const PREFERRED_ELECTION_DELAY: Duration = Duration::from_millis(750);
/// Time without contact after which a follower is not eligible as the target of a slot transfer (a transfer of the
/// slot's leadership). A transfer also ends if its target makes no progress for this long.
pub const SUCCESSOR_CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without contact after which a slot leader considers a follower stalled, even if its link is open
/// (cluster-and-raft 4.20).
pub const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size in bytes of each range that a starting slot reads without paging, such as its epoch markers.
pub const SLOT_STATE_BYTES_MAX: u32 = 16 * MIB as u32;
/// Maximum number of configurations in a slot's log. A replica with more stops at startup.
pub const SLOT_CONFIGS_MAX: u32 = 65_536;
/// Maximum number of snapshots that a shard sends concurrently. Other followers wait.
pub const SNAPSHOTS_OUT_MAX: usize = 2;
/// Time without a chunk request after which an outgoing snapshot is abandoned, so that another follower can get one.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum duration of an outgoing snapshot. Its storage snapshot keeps deleted rows of all slots on the disk.
pub const SNAPSHOT_LIFETIME_MAX: Duration = Duration::from_secs(3_600);
/// Number of channel numbers that one write of a slot's counter reserves. A restart skips the unused ones.
pub const CHANNEL_NO_BLOCK: u64 = 1_024;
/// Maximum number of leadership confirmation rounds in flight per slot. Later reads are batched into the next round.
pub const CONFIRM_ROUNDS_MAX: usize = 4;
/// Maximum number of unanswered requests of shared confirmation rounds per remote shard. Later rounds omit that shard.
pub const CONFIRM_REQUESTS_MAX: usize = 16;
/// Maximum size in bytes of a row that the overlay caches. A larger row stays in the overlay only while it is pinned
/// (in use) or dirty (not yet durable).
pub const OVERLAY_ROW_BYTES_MAX: usize = KIB;
/// Maximum number of users per slot whose membership rows are cached. Each write is compared with all of them.
pub const CACHED_USERS_MAX: usize = 16;
/// Estimated memory in bytes of a cached membership row, without its key.
pub const CACHED_MEMBERSHIP_BYTES: usize = 256;
/// The cached membership rows of a shard take at most `ShardConfig::channel_bytes_max` divided by this.
pub const MEMBERSHIP_CACHE_DIVISOR: usize = 8;
/// The cached unread counts of a shard take at most `ShardConfig::channel_bytes_max` divided by this.
pub const UNREAD_CACHE_DIVISOR: usize = 16;
/// Estimated memory in bytes that a cloned text needs besides its characters.
pub const SHARED_TEXT_BYTES: usize = 40;
