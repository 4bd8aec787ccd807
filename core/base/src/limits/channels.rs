//! Limits for channels: routing and distribution of messages, permission caches, lifecycle, clocks and message ids.
//!
//! The comments use these terms:
//!
//! - A *slot* is a Raft group that holds one partition of the users and channels. The shard that leads the slot is the
//!   *authority* of these users and channels.
//! - The *owner* of a connection is the shard that holds its socket.
//! - A channel *distributes* its messages by sending *pushes* (batches of messages) to the authorities of the
//!   recipients. A *transient* message is pushed but not stored.
//! - *Credit* is the permission to send one more SEND or push to another shard. It provides backpressure.
//! - The *head row* is the stored summary of a channel's log on one replica.
//! - A channel is *activated* when it is loaded into memory. An idle channel *quiesces* (stops its timers and Raft
//!   messages), and is later *evicted* from memory.

use super::{KIB, LOAD_KEYS_MAX, MIB, PENDING_ACK_BYTES_MAX, SEND_TIMEOUT};
use core::time::Duration;

// Routing of SENDs and distribution of messages

/// Maximum number of bytes of buffered SENDs per shard. Above it, a SEND gets SENDACK `RateLimit`.
///
/// The limit applies separately to two buffers: SENDs that wait for the owner's checks of the sender, and forwarded
/// SENDs that are retained for a retry. When the second buffer is full, each slot may still use an equal share of this
/// limit, so that a stalled slot cannot block the others.
pub const SENDS_BUFFERED_BYTES_MAX: usize = 128 * MIB;
/// Maximum number of bytes of SENDs buffered per slot while no credit is available for the slot's remote leader. Above
/// it, a SEND to that slot gets SENDACK `RateLimit`.
pub const FORWARD_BURST_BYTES: usize = PENDING_ACK_BYTES_MAX;
/// Minimum delay before the owner resends a SEND to a leader that returned it unprocessed or with an unknown outcome.
pub const FORWARD_BACKOFF: Duration = Duration::from_millis(50);
/// Time for which an owner waits for a former leader to report the outcome of in-flight SENDs, if the link to that
/// leader is still up. After this time, the outcome of these SENDs is unknown.
pub const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// Time for which a channel authority remembers a *gap*, that is, a SEND that it did not accept. To keep SENDs in
/// order, the authority also rejects the SENDs that the owner forwarded after the gap.
///
/// The value exceeds [`SEND_TIMEOUT`], so the owner has stopped retrying the SEND when the gap is forgotten.
pub const SEND_GAP_TTL: Duration = Duration::from_secs(SEND_TIMEOUT.as_secs() + 1);
/// Maximum number of gaps that a shard records per [`SEND_GAP_TTL`]. Above it, the shard cannot tell which SENDs follow
/// a gap, so it accepts only the first SEND of each forwarding attempt.
pub const SEND_GAPS_MAX: usize = 262_144;
/// Number of recent messages for which a shard in a cluster remembers the *origin*, the connection that sent the
/// message.
///
/// A message is normally not delivered to its origin. The exception is a message that a new leader redelivers after its
/// origin was forgotten: the connection may then receive its own message.
pub const ORIGINS_MAX: usize = 65_536;
/// Maximum number of SENDs waiting in one channel. Above it, a SEND gets SENDACK `RateLimit`.
pub const CHANNEL_QUEUE_MAX: usize = 1_000;
/// Maximum number of pushes in flight to the push queues of one shard. At the limit, channels pause their distribution.
pub const PUSHES_MAX: usize = 4_096;
/// Number of push queues per shard. Recipients are assigned to the queues by a hash of their uid.
pub const PUSH_QUEUES: usize = 64;
/// Maximum number of events, such as the frames of one connection or the SENDs of one channel, that a shard processes
/// from one queue before it serves the next queue.
pub const DRAIN_EVENTS_MAX: usize = 100;
/// Maximum number of events that one call to `Shard::handle` processes before it returns to the runtime.
pub const TURN_EVENTS_MAX: usize = 256;
/// Backlog at which a shard stops accepting input until it has caught up. The backlog is the length of the shard's run
/// queue (its scheduled work) plus the number of unprocessed messages that the shard has sent to itself.
pub const RUN_QUEUE_THRESHOLD: usize = 65_536;
/// Maximum number of messages per channel that wait to be pushed. At the limit, the channel rejects SENDs with
/// `RateLimit`.
pub const OUTGOING_ENTRIES_MAX: usize = 4_096;
/// Maximum number of messages in one push.
pub const PUSH_ENTRIES_MAX: usize = 64;
/// Maximum number of pending pushes per channel in a cluster. At the limit, new pushes wait.
///
/// A push is pending until the slots of all its recipients have accepted it. Consecutive pushes in the same state are
/// merged and count as one.
pub const PENDING_PUSHES_MAX: usize = 16_384;
/// Maximum number of message bytes that the pending pushes of a channel hold in memory. At the limit, new pushes wait.
pub const PENDING_PUSH_BYTES_MAX: usize = 8 * MIB;
/// Maximum number of offline recipients that the pending pushes of a channel hold. At the limit, new pushes wait.
pub const PENDING_OFFLINE_UIDS_MAX: usize = 1 << 20;
/// Number of bytes in a channel's pending pushes above which their stored messages are evicted from memory immediately.
/// These messages are read from the log again when they are needed.
pub const PENDING_PUSH_EVICT_BYTES: usize = MIB;
/// Time after which the stored messages of a pending push are evicted from memory.
///
/// If the channel has reached a limit on its pending pushes, this time also replaces [`TRANSIENT_PUSH_TIMEOUT`], so
/// transient messages are dropped earlier.
pub const PENDING_PUSH_MEMORY_TTL: Duration = Duration::from_millis(700);
/// Maximum number of origins (see [`ORIGINS_MAX`]) that are remembered for pending pushes that were merged into one. A
/// message whose origin exceeds the limit may be delivered to the connection that sent it.
pub const PENDING_ORIGINS_MAX: usize = 16_384;
/// Interval at which a channel's pending pushes are checked while some slot has not accepted one of them.
pub const PENDING_PUSH_TICK: Duration = Duration::from_millis(100);
/// Time for which a transient message waits for a slot that accepts no pushes. After it, the push is abandoned.
pub const TRANSIENT_PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for push acks from the former leader of a slot.
pub const PUSH_ACK_GRACE: Duration = Duration::from_millis(200);
/// Interval at which a user authority checks two conditions: the owners have received its pushes, and it still leads
/// the slot.
///
/// The authority acknowledges a push only after this check. After a failover, the most recent pushes are therefore
/// unacknowledged, and their channels send them again.
pub const PUSH_ACCEPT_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of unacknowledged pushes that a user authority rechecks after every response from an owner. If there
/// are more, it checks them only once per [`PUSH_ACCEPT_INTERVAL`].
pub const PUSH_ACCEPT_EAGER_MAX: usize = 2_048;
/// Maximum size in bytes of a push that is sent to a remote owner grouped by recipient. A larger push is grouped by
/// message, so that each message crosses the link only once.
pub const PUSH_BY_RECIPIENT_BYTES_MAX: usize = 64 * KIB;
/// Maximum number of bytes of pushes per shard that wait for a presence resync (see
/// [`PRESENCE_RESYNC_PAGE`](super::PRESENCE_RESYNC_PAGE)) without holding credit.
///
/// Up to this limit, a waiting push returns its credit to the sender at once, so that it does not block pushes to other
/// slots. Further pushes keep their credit, which applies backpressure.
pub const RESYNC_PUSH_BYTES_MAX: usize = 32 * MIB;
/// Maximum number of bytes of pushes queued for one remote owner. Further pushes use [`OWNER_RESERVE_BYTES`]. If a push
/// does not fit there either, its target connections are closed.
pub const OWNER_QUEUE_BYTES: usize = 64 * MIB;
/// Extra capacity in bytes above [`OWNER_QUEUE_BYTES`], so that a flood in one channel does not disconnect the
/// recipients of other channels.
pub const OWNER_RESERVE_BYTES: usize = 32 * MIB;
/// Maximum number of bytes of [`OWNER_RESERVE_BYTES`] that one channel may use.
pub const OWNER_RESERVE_CHANNEL_BYTES: usize = 256 * KIB;
/// Maximum number of bytes per shard of command messages that are addressed to a list of users instead of a channel,
/// and that wait to be pushed. The user lists count toward the limit. Above it, such a command is rejected with
/// `RateLimit`.
pub const UNSENT_PUSH_BYTES_MAX: usize = 32 * MIB;

// Permission caches and leases

/// Maximum number of senders per channel whose permissions are cached. Above it, the cache is cleared and refilled on
/// demand.
pub const SENDER_CACHE_MAX: usize = 4_096;
/// Maximum number of channel members that are cached, and that are read in one page. A larger member list is read page
/// by page for every push.
pub const MEMBERS_PAGE: u32 = 512;
/// Number of hash buckets that track changes to users' allow and deny lists. Each bucket has a version number.
///
/// A change to one user's list invalidates the cached permission checks of all users in that user's bucket. A hash
/// collision is harmless: it only causes an extra request to repeat a check.
pub const CONTACT_CACHE_VERSION_BUCKETS: usize = 1_024;
/// Time for which a shard may use data that it cached from a node's slots (semantics 4.6.9). The lease starts when the
/// shard sends the lease request.
pub const LEASE_DURATION: Duration = Duration::from_secs(1);
/// Interval at which a lease is renewed while it is in use.
pub const LEASE_RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the granting leader treats a lease as expired. It exceeds [`LEASE_DURATION`] because the clock of
/// the lease holder may be slower.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(1_050);
/// Maximum age of the last heartbeat of a slot leader that a quorum acknowledged. If that heartbeat is older, the
/// leader grants no leases.
pub const LEASE_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a slot election by which all leases granted by former leaders have expired.
pub const LEASE_EXPIRY_AFTER_ELECTION: Duration = Duration::from_millis(3_500);
/// Maximum number of channels that a shard loads concurrently for the messages of one user. The user's other channels
/// wait.
pub const CHANNEL_OPENS_PER_USER: usize = 32;
/// Maximum number of deduplication lookups in flight per channel. At the limit, the channel's queue waits.
pub const DEDUP_LOOKUPS_MAX: usize = 16;

// Deletion and channel activation

/// Maximum number of rows of a deleted log that are purged in one step. Other reads and writes run between the steps.
pub const PURGE_ROWS: u32 = 256;
/// Maximum number of messages that one deletion step examines. The same limit applies to the rows that the step reads
/// in one page.
pub const DELETE_PAGE: usize = 1_024;
/// Maximum number of ids of deleted messages that a shard remembers, to stop their pushes and RECV retries. The ids of
/// the oldest messages are dropped first.
pub const DELETED_IDS_MAX: usize = 65_536;
/// Age above which a distributed message is assumed to be in no push queue and in no queue of RECV retries.
pub const PUSH_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of log rows that one read examines to find expired messages, in addition to the requested rows.
pub const EXPIRY_SCAN_ROWS_MAX: u64 = 10_000;
/// Maximum number of deleted seq ranges in one log, not counting a range at the start of the log. Above it, a deletion
/// is rejected.
///
/// The ranges are stored in one row, which takes about 300 KiB at the limit.
pub const DELETED_RANGES_MAX: usize = 100_000;
/// Maximum number of channels in one request for the states of their logs.
pub const LOG_STATES_MAX: usize = 256;
/// Maximum number of channels with deleted messages in one response to such a request. This limits the size of the
/// response, because each of these channels can have [`DELETED_RANGES_MAX`] ranges.
pub const LOG_STATES_WITH_DELETIONS_MAX: usize = 8;
/// Maximum number of Raft inputs buffered for a replica that is still loading. Further inputs are dropped, and their
/// sender retries.
pub const EARLY_INPUTS_MAX: usize = 16;
/// Maximum number of entries between two writes of a channel's head row. This bounds how much of the log must be read
/// when the channel is activated.
pub const HEAD_INTERVAL_ENTRIES: u64 = 256;

// Channel lifecycle

/// Delay before a channel repeats its request to write the membership rows of its participants. A *membership row*
/// records in a user's slot that the user belongs to a channel.
pub const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time by which the `distributed` watermark in the stored head row may lag behind the value in memory. The
/// watermark is the seq up to which the channel has pushed its messages.
pub const HEAD_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Idle time after which a channel leader quiesces (cluster-and-raft 4.19).
pub const QUIESCE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle time after which a quiesced channel is evicted from memory.
pub const EVICT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of channels in one request for another voter's head rows. [`HEAD_REQUEST_TIMEOUT`] explains the
/// purpose of such a request.
pub const HEAD_REQUEST_CHANNELS_MAX: usize = LOAD_KEYS_MAX / 2;
/// Maximum number of head row requests that a shard serves concurrently. For a further request, the shard responds that
/// none of the requested channels is quiesced, so the requester has to activate them.
pub const HEAD_REQUESTS_MAX: usize = 4_096;
/// Time for which a read of a quiesced channel waits for the head rows of other voters. These rows confirm that the
/// local log is current, so that the channel can be read without activating it. After this time, the channel is
/// activated instead.
pub const HEAD_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of channels examined to find one to evict when a shard is at [`CHANNELS_MAX`].
pub const EVICT_SCAN_MAX: usize = 64;
/// Maximum number of channels in memory per shard. At the limit, idle quiesced channels are evicted; if there are none,
/// new channels are rejected with `Busy`.
pub const CHANNELS_MAX: usize = 200_000;
/// Default size in bytes of a shard's deduplication cache.
pub const DEDUP_BYTES_MAX: usize = 64 * MIB;
