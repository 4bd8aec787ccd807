//! Default limits and timeouts of a shard.

pub(crate) use crate::limits::*;

use core::time::Duration;

// Connection timeouts and shutdown

/// Time that a client has to disconnect by itself after its login was rejected.
pub const REFUSED_CLOSE_DELAY: Duration = Duration::from_secs(5);
/// Time that a kicked connection has to read its DISCONNECT before it is closed (semantics 3.4).
pub const KICK_CLOSE_DELAY: Duration = Duration::from_secs(2);
/// Delay before a connection is closed after a token update has kicked it (semantics 3.3.1).
///
/// A token update names a user, a device type and a device level. If the level is *master*, the update kicks all of the
/// user's connections that have this device type.
pub const TOKEN_KICK_CLOSE_DELAY: Duration = Duration::from_secs(10);

// Connection buffers and field lengths

/// Maximum size in bytes of one connection's output buffer. Above it, the connection is closed.
pub const OUTBOUND_BYTES_MAX: usize = 4 * MIB;
/// Output buffer size in bytes at which a connection counts as *lagging*.
///
/// Stored messages for a lagging connection are recorded as *missed* instead of being written to the buffer. When the
/// buffer has drained to half of this size, *catch-up* reads them from the log and delivers them.
pub const OUTBOUND_LAGGING_BYTES: usize = 2 * MIB;
/// Default maximum total size in bytes of all output buffers of a shard. Above it, the connection with the largest
/// buffer is closed. The server replaces this default with the shard's share of `--max-output-buffer`.
pub const OUTPUT_BUFFER_TOTAL_MAX: usize = 256 * MIB;
/// Maximum number of missed messages (see [`OUTBOUND_LAGGING_BYTES`]) of a connection that has been lagging for
/// `LAGGING_TIMEOUT`. Above it, the connection is closed, and the client has to fetch the messages from the history.
pub const MISSED_MESSAGES_MAX: usize = 1_024;

// Per-user rate limits

/// Default rate limit in messages per second for one user, across all of the user's connections. Above it, the
/// connections are read more slowly.
///
/// The value is twice the rate needed by a backend account that sends messages to all users.
pub const USER_MESSAGES_PER_SECOND: u32 = 2_000;
/// Default rate limit in payload bytes per second for one user. Above it, the user's connections are read more slowly.
pub const USER_BYTES_PER_SECOND: u64 = 8 * MIB as u64;
/// Default rate limit in new chats per second for one user. Above it, the user's connections are read more slowly.
///
/// A new chat is a channel whose first message is from this user. Processing a first message is several times as
/// expensive as processing any later one.
pub const USER_NEW_CHATS_PER_SECOND: u32 = 100;
/// Replaces [`USER_MESSAGES_PER_SECOND`] for untrusted users.
pub const STRICT_MESSAGES_PER_SECOND: u32 = USER_MESSAGES_PER_SECOND / STRICT_RATE_DIVISOR;
/// Replaces [`USER_BYTES_PER_SECOND`] for untrusted users. It is also the lowest limit on the size of their payloads.
pub const STRICT_BYTES_PER_SECOND: u64 = 64 * KIB as u64;
/// Replaces `CONNS_PER_UID` for untrusted users. Each connection multiplies the cost of its user's messages.
pub const STRICT_CONNS_PER_UID: usize = 16;
/// The payload bytes that cost about as much CPU time as one delivery of an empty message.
pub const BYTES_PER_DELIVERY: usize = 512;
/// Replaces [`USER_NEW_CHATS_PER_SECOND`] for untrusted users.
pub const STRICT_NEW_CHATS_PER_SECOND: u32 = 10;
/// Default number of bytes that the messages and edits of an untrusted user may store per day.
pub const STRICT_DAILY_BYTES: u64 = 256 * MIB as u64;
/// Maximum number of log rows that one unread count examines to find expired, silent and recalled messages.
pub const COUNTED_ROWS_MAX: u32 = 10_000;
/// Replaces [`COUNTED_ROWS_MAX`] for untrusted users. The senders decide whether a count needs these rows.
pub const STRICT_COUNTED_ROWS_MAX: u32 = 256;
/// Default burst allowance of each per-user rate limit. The allowance is the rate multiplied by this many seconds.
pub const USER_BURST_SECONDS: u32 = 5;

// RECV retries

/// Threshold for the total payload bytes of a shard's RECVs that have no RECVACK yet. Above it, each connection may
/// track only an equal share of this value for retries.
pub const UNACKED_TOTAL_BYTES_MAX: usize = 128 * MIB;

// Connection limits and presence

/// Default number of connections per second that one IP address may open at a node. Further connections are closed.
///
/// The limit is generous because thousands of users may share the address of their provider or of a proxy.
pub const ADDRESS_CONNECTS_PER_SECOND: u32 = 10_000;
/// Default number of connections that one IP address may open at a node in a single burst.
pub const ADDRESS_CONNECT_BURST: u32 = 20_000;
/// Default maximum number of unauthenticated connections of one IP address at a node. Above it, the oldest one is
/// closed.
pub const ADDRESS_UNAUTHENTICATED_MAX: u32 = 10_000;

// Admission control

/// Default maximum size in bytes of the channels in memory. The server replaces this default with the shard's share of
/// `--max-channel-memory`.
pub const CHANNEL_BYTES_MAX: usize = 1_024 * MIB;
/// Default maximum number of activations in flight that SENDs cause on a node. A lower value makes batches smaller, and
/// a higher one increases the latency under overload.
pub const ACTIVATIONS_MAX: usize = 768;
/// Number of activations per shard to which the default is raised on a node with many shards.
pub const ACTIVATIONS_PER_SHARD_MIN: usize = 128;
/// Time for which a client's SEND waits for an activation. It then gets SENDACK `RateLimit`. Under sustained overload,
/// it waits for a sixth of this time.
pub const ACTIVATION_WAIT: Duration = Duration::from_secs(6);

// Appends, replication and leadership

/// Default replication factor: the number of voters of a slot and of its channels, if the cluster has that many nodes.
pub const REPLICAS: usize = 3;
/// Time for which the preferred leader of a slot must be linked and caught up before the slot is *rebalanced*, that is,
/// transferred back to that node.
pub const BALANCE_DELAY: Duration = Duration::from_secs(5);

// Bulk sync

/// Interval between two bulk sync passes with a replica that is in sync (cluster-and-raft 4.19). These passes are the
/// anti-entropy of idle channels.
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Default rate of bulk sync in bytes per second. The server replaces this default with the shard's share of
/// `cluster.syncRate`.
pub const SYNC_RATE: u64 = 32 * MIB as u64;

// Slots

/// Number of applied entries that a slot retains in its log (cluster-and-raft 4.15).
pub const SLOT_LOG_SUFFIX: u64 = 10_000;
/// Maximum number of entries that a slot retains for lagging replicas. A replica that lags further needs a snapshot.
pub const SLOT_LOG_MAX: u64 = 50_000;
/// Maximum number of clean (already durable) rows in a slot's *overlay*, the in-memory cache of its rows.
pub const OVERLAY_ROWS_MAX: usize = 4_096;

// Hooks

/// Default maximum number of calls in flight per shard to a receiver that accepts one item per call.
pub const HOOK_CONCURRENCY: u32 = 16;
/// Default time after which a hook call without a response counts as failed.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Default upper bound of the backoff after failed hook calls.
pub const HOOK_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Default maximum size in bytes of the offline recipient lists that wait on disk, per feed and shard.
pub const HOOK_BACKLOG_BYTES_MAX: usize = 1_024 * MIB;
/// Default *max retry age*. If the delivery of an item fails and the item is older than this, it becomes a dead letter.
pub const HOOK_RETRY_AGE_MAX: Duration = Duration::from_secs(86_400);

const _: () = {
    assert!(PAYLOAD_MAX < INBOUND_BYTES_MAX && INBOUND_BYTES_MAX < OUTBOUND_BYTES_MAX);
};
