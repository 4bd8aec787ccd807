//! Limits of slots: elections, snapshots, the outbox and leases.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Maximum size in bytes of one page of outbox entries, or of one page of rows of a replaced or deleted member, allow
/// or deny list.
pub const OUTBOX_PAGE_BYTES: u32 = 8 * MIB as u32;
/// Maximum delay before the outbox retries a write of membership rows that the target slot rejected.
pub const OUTBOX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which the granting leader treats a lease as expired. It exceeds `LEASE_DURATION` because the clock of
/// the lease holder may be slower.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(1_050);
/// Maximum age of the last heartbeat of a slot leader that a quorum acknowledged. If that heartbeat is older, the
/// leader grants no leases.
pub const LEASE_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a slot election by which all leases granted by former leaders have expired.
pub const LEASE_EXPIRY_AFTER_ELECTION: Duration = Duration::from_millis(3_500);
/// Delay from startup until the preferred leader of a slot starts an election. It is short enough that this node
/// campaigns before other nodes that started at the same time.
pub const PREFERRED_ELECTION_DELAY: Duration = Duration::from_millis(750);
/// Time without contact after which a follower is not eligible as the target of a slot transfer (a transfer of the
/// slot's leadership).
pub const SUCCESSOR_CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without contact after which a slot leader considers a follower stalled, even if its link is open
/// (cluster-and-raft 4.20). The channels that this follower leads then get another leader.
pub const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size in bytes of one page when a starting slot reads its log or its dirty channels.
pub const SLOT_PAGE_BYTES: u32 = MIB as u32;
/// Maximum size in bytes of a snapshot chunk. A chunk always has at least one row.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB / 2;
/// Maximum number of snapshots that a shard sends concurrently. Other followers wait.
pub const SNAPSHOTS_OUT_MAX: usize = 2;
/// Time without a chunk request after which an outgoing snapshot is abandoned, so that another follower can get one.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes of preimages (old values of rows overwritten while a snapshot is being sent). Above it, the
/// snapshot is abandoned and the follower starts a new one.
pub const SNAPSHOT_PREIMAGE_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of leadership confirmation rounds in flight per slot. Later reads are batched into the next round.
pub const CONFIRM_ROUNDS_MAX: usize = 4;
/// Maximum size in bytes of a row that the overlay caches. A larger row stays in the overlay only while it is pinned
/// (in use) or dirty (not yet durable).
pub const OVERLAY_ROW_BYTES_MAX: usize = KIB;
