//! Limits, timeouts and batch sizes that several modules share. A limit with one owner is in that module's `limits.rs`,
//! which also re-exports this module.
//!
//! Each constant states what it bounds and, where relevant, what happens when the bound is reached (decisions A6).
//! Compile-time assertions at the end of each `limits.rs` check the relations between the constants. Relations between
//! the limits of different modules are in `core/src/shard/limits.rs`.
//!
//! Many comments in these files refer to the path of a message. A client's SEND arrives at the *owner*, the shard that
//! holds the socket. The owner forwards it to the *channel authority*, the shard that stores the channel's messages.
//! That shard sends a *push* (a batch of messages) to the *user authority* of each recipient, the shard that knows the
//! recipient's connections. The user authority passes the messages to the owners of these connections. A *transient*
//! message takes the same path but is not stored. A shard needs *credit* (flow control permission) to send a SEND or a
//! push to another shard. docs/reference/glossary.md defines the other general terms.

use core::time::Duration;

/// One kibibyte.
pub const KIB: usize = 1024;
/// One mebibyte.
pub const MIB: usize = 1024 * KIB;

// Connection timeouts and shutdown

/// Time without inbound bytes after which a connection is closed. No DISCONNECT is sent.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Time that a graceful shutdown has to finish in-flight commits.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Maximum of the setting `drainTime`.
pub const DRAIN_TIME_MAX: Duration = Duration::from_mins(30);
/// Time after the end of the drain time at which a shutdown starts even if a stalled shard has not finished its drain.
pub const DRAIN_STALL_MARGIN: Duration = Duration::from_secs(1);

// Connection buffers and field lengths

/// Maximum number of undecoded inbound bytes per connection. Above it, the connection is closed.
pub const INBOUND_BYTES_MAX: usize = MIB + 64 * KIB;
/// Maximum size in bytes of an inbound frame or JSON document before the CONNACK is sent. A larger one closes the
/// connection.
pub const UNAUTHENTICATED_BYTES_MAX: usize = TOKEN_MAX + 4 * KIB;
/// Maximum size in bytes of one read from a socket before the CONNACK is sent.
pub const UNAUTHENTICATED_READ_BYTES: usize = 4 * KIB;
/// Maximum number of missed messages in one catch-up read. The size of a read is also limited to a quarter of
/// `OUTBOUND_LAGGING_BYTES`.
pub const CATCH_UP_PAGE: usize = 64;
/// Minimum size in bytes of a shared encoding buffer. Small frames and log records are split off such a buffer, which
/// saves one allocation each.
pub const FRAME_CHUNK_BYTES: usize = 8 * KIB;
/// Maximum size in bytes of a plaintext payload, whether it comes from a client or from the API. A larger one gets
/// SENDACK `NotAllowSend`.
///
/// With this limit, an encrypted RECV fits in the 1 MiB that clients accept.
pub const PAYLOAD_MAX: usize = 700 * KIB;
/// Maximum length in bytes of a channel id from a client. A longer one gets SENDACK `ChannelIDError`.
pub const CHANNEL_ID_MAX: usize = 255;
/// Maximum length in bytes of a uid. A longer one gets CONNACK `AuthFail`.
pub const UID_MAX: usize = 120;
/// Maximum length in bytes of a `client_msg_no`. A longer one gets SENDACK `NotAllowSend`.
pub const CLIENT_MSG_NO_MAX: usize = 255;
/// Maximum length in bytes of a token. A longer one gets CONNACK `AuthFail` or an API error. A JWT of Microsoft Entra
/// with 200 groups fits.
pub const TOKEN_MAX: usize = 16 * KIB;
/// Maximum length in bytes of a device id. A longer one gets CONNACK `AuthFail`.
pub const DEVICE_ID_MAX: usize = 1_024;
/// Size in bytes of one block of the timeline, the ring buffer of recent message and connection events. The timeline
/// overwrites a whole block at a time.
pub const TIMELINE_BLOCK_BYTES: usize = 64 * 1024;
/// Length in bytes to which strings in the timeline are truncated. Among valid identifiers, only a device id can be
/// longer.
pub const TIMELINE_TEXT_MAX: usize = 255;

// Per-user rate limits

/// For rate limiting, a group message counts as one extra message per this many online recipients. This reflects the
/// cost of the fan-out.
pub const RECIPIENTS_PER_RATE_UNIT: u32 = 16;
/// Divides the default message rate for untrusted users. It also divides the cost of a recipient and the frequency of
/// usage reports, so that the lower rate neither slows down large groups nor causes more reports.
pub const STRICT_RATE_DIVISOR: u32 = 20;
/// Maximum length of one read pause of a rate-limited connection. After each pause, one SEND is let through.
///
/// During a pause, PINGs and other frames wait in the socket too. The limit is short so that the server keeps handling
/// frames, because a client that gets no PONG times out.
pub const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_secs(1);

// RECV retries

/// Maximum number of payload bytes of RECVs without a RECVACK per connection. Further RECVs are sent without retry
/// tracking.
pub const UNACKED_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of RECVs without a RECVACK per connection. Further RECVs are sent without retry tracking (semantics
/// 5.7.4).
pub const UNACKED_MAX: usize = 1_024;
/// Delay before an unacknowledged RECV is sent again.
///
/// This is the minute required by semantics 5.7.1, plus a margin for the time that a frame takes to reach the socket on
/// a busy shard. A client therefore never sees two copies within a minute.
pub const RECV_RETRY_INTERVAL: Duration = Duration::from_secs(65);
/// Delay between two batches of RECV retries when many are due at once.
pub const RECV_RETRY_BATCH_INTERVAL: Duration = Duration::from_millis(50);

// Connection limits and presence

/// Maximum number of connections per uid. Above it, the user's oldest connection with the device level *slave* is
/// closed, or the oldest *master* connection if there is no slave.
pub const CONNS_PER_UID: usize = 64;
/// Factor by which the login rate of an untrusted user is lower than the user's message rate.
pub const LOGIN_RATE_DIVISOR: u64 = 10;
/// Number of logins that an untrusted user may make at once.
pub const LOGIN_BURST: u64 = 2 * CONNS_PER_UID as u64;
/// A user may make the requests that `clientApi.requestsPerUser` allows for this time in one burst.
pub const USER_REQUEST_BURST: Duration = Duration::from_secs(5);
/// Maximum number of connections per shard.
pub const CONNS_MAX: usize = 1_000_000;
/// Maximum number of unauthenticated connections per shard. Above it, the oldest one is closed.
pub const UNAUTHENTICATED_MAX: usize = 20_000;
/// Maximum number of logins per shard that are waiting for storage reads. The same limit applies separately to logins
/// that are waiting for a quorum to confirm the slot's leader. The connection of a further login is closed, and the
/// client reconnects.
pub const LOGINS_MAX: usize = 16_384;
/// Number of failed logins as the manager that a shard allows an IP address in a burst. Beyond it, the shard rejects
/// such logins without checking their token.
pub const MANAGER_GUESS_BURST: u32 = 10;

// Requests in flight

/// Time within which the owner must send the SENDACK for a SEND. After it, the SEND gets SENDACK `SystemError`.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of payload bytes of SENDs without a SENDACK per connection. At the limit, reading pauses.
pub const PENDING_ACK_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of SENDs without a SENDACK per connection. At the limit, reading pauses.
pub const PENDING_ACKS_MAX: usize = 512;
/// Timeout of an API call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of API calls in flight per shard. Further calls are rejected with `Busy`.
pub const CALLS_MAX: usize = 4_096;
/// Maximum number of keys in one load.
pub const LOAD_KEYS_MAX: usize = 4_096;

// Message events and streams

/// Maximum total size in bytes of the lane snapshots of one message, stored or in memory. An event that would exceed it
/// is rejected.
pub const EVENT_SNAPSHOT_BYTES_MAX: usize = 512 * KIB;

// API calls

/// Maximum size in bytes of one sync response. At the limit, the page ends early with `more` = 1.
pub const SYNC_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Maximum number of messages that a lookup call reads in one page. Further pages are read until the response is full.
pub const FIND_PAGE: usize = 32;
/// Size in bytes of the pages in which a read skips expired messages.
pub const SCAN_PAGE_BYTES: u32 = MIB as u32;
/// Maximum number of uids in one slot command.
pub const COMMAND_UIDS_MAX: usize = 1_000;
/// Maximum time that an API call waits for membership rows to be written. The rows are still written after the call has
/// returned.
pub const OUTBOX_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of messages that a lookup examines for one `client_msg_no`. Different senders may use the same value.
pub const SAME_CLIENT_MSG_NO_MAX: u32 = 16;
/// Maximum number of audience index rows in one read.
pub const AUDIENCE_PAGE: u32 = 1_024;

// Routing of SENDs and distribution of messages

/// Maximum number of bytes of buffered SENDs per shard. Above it, a SEND gets SENDACK `RateLimit`.
///
/// The limit applies separately to two buffers: SENDs that wait for the owner's checks of the sender, and forwarded
/// SENDs that are retained for a retry. When the second buffer is full, each slot may still use an equal share of this
/// limit, so that a stalled slot cannot block the others.
pub const SENDS_BUFFERED_BYTES_MAX: usize = 128 * MIB;
/// Minimum delay before the owner resends a SEND to a leader that returned it unprocessed or with an unknown outcome.
pub const FORWARD_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of SENDs waiting in one channel. Above it, a SEND gets SENDACK `RateLimit`.
pub const CHANNEL_QUEUE_MAX: usize = 1_000;
/// Number of pushes in flight to one shard at which channels pause their distribution. Channels that have already
/// waited for another shard may raise the number to twice as many.
pub const PUSHES_MAX: usize = 4_096;
/// Maximum number of messages per channel that wait to be pushed. At the limit, the channel rejects SENDs with
/// `RateLimit`.
pub const OUTGOING_ENTRIES_MAX: usize = 4_096;
/// Maximum number of messages in one push.
pub const PUSH_ENTRIES_MAX: usize = 64;
/// Maximum number of bytes of pushes queued for one remote owner. Further pushes use `OWNER_RESERVE_BYTES`. If a push
/// does not fit there either, its target connections are closed.
pub const OWNER_QUEUE_BYTES: usize = 64 * MIB;

// Permission caches and leases

/// Interval at which a lease is renewed while it is in use.
pub const LEASE_RENEW_INTERVAL: Duration = Duration::from_millis(250);

// Deletion and channel activation

/// Maximum number of messages that one deletion step examines. The same limit applies to the rows that the step reads
/// in one page.
pub const DELETE_PAGE: usize = 1_000;
/// Maximum number of deleted seq ranges in one log, not counting a range at the start of the log. Above it, a deletion
/// is rejected.
///
/// The ranges are stored in one row, which takes about 300 KiB at the limit.
pub const DELETED_RANGES_MAX: usize = 100_000;
/// Maximum number of entries between two writes of a channel's head row. This bounds how much of the log must be read
/// when the channel is activated.
pub const HEAD_INTERVAL_ENTRIES: u64 = 256;
/// Number of runs of silent messages, and of recalled messages, that a log lists for unread counts.
pub const UNCOUNTED_RUNS_MAX: usize = 256;

// Channel lifecycle

/// Idle time after which a channel leader quiesces (cluster-and-raft 4.19).
pub const QUIESCE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Default size in bytes of a shard's deduplication cache.
pub const DEDUP_BYTES_MAX: usize = 64 * MIB;

// Appends, replication and leadership

/// Maximum number of entries in one append batch.
pub const APPEND_ENTRIES_MAX: usize = 1_024;
/// Maximum size in bytes of one append batch. A batch always has at least one entry.
pub const APPEND_BYTES_MAX: usize = MIB;
/// Estimated size in bytes of an entry without its payload. It is used for accounting before the entry is encoded.
pub const ENTRY_OVERHEAD: usize = 256;
/// Maximum number of bytes waiting for the disk, across all shards of a node.
///
/// Each shard gets an equal share. A shard that exceeds its share rejects writes; SENDs get `RateLimit`. Work that was
/// already accepted can still raise the total to twice this limit. The storage layer terminates the process at four
/// times this limit.
pub const WRITE_QUEUE_BYTES_MAX: usize = 256 * MIB;
/// Maximum number of uncommitted bytes that a Raft group holds in memory. Above it, proposals are rejected.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * MIB;
/// Maximum number of epoch markers in the log of one Raft group. Each new leader adds one marker. A group with more
/// markers stops.
pub const EPOCH_MARKERS_MAX: u32 = 65_536;
/// Maximum number of dirty channels (channels that may have unfinished work) that a new slot leader reads in one page.
pub const DIRTY_PAGE: u32 = 256;
/// Maximum time for each drain phase of a slot transfer. To *drain* a slot is to finish its operations in flight and to
/// start no new ones. The three phases wait for API calls, for SENDs and for other requests to the leader.
pub const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that the target of a slot transfer has to start serving after the slot was drained.
pub const TRANSFER_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

// Bulk sync and bootstrap

/// Maximum number of nodes of a cluster, at its bootstrap and later.
pub const BOOTSTRAP_NODES_MAX: usize = 7;
/// Maximum number of channels in one chunk of bulk sync.
pub const SYNC_CHUNK_CHANNELS_MAX: usize = 64;
/// Maximum size in bytes of one chunk of bulk sync. A chunk always has at least one message.
pub const SYNC_CHUNK_BYTES: usize = MIB / 2;

// Slots

/// Maximum number of rows in a snapshot chunk.
pub const SNAPSHOT_CHUNK_ROWS: u32 = 4_096;
/// Maximum number of keys that one slot command may read.
pub const READ_SET_MAX: usize = 4_096;
/// Delay before a failed storage read is retried.
pub const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);

// Hooks

/// Default maximum number of items in one call to a receiver that accepts batches.
pub const HOOK_BATCH: u32 = 100;
/// Short batching delay for urgent hook work: reporting offline recipients, recording that a receiver accepted items,
/// and waiting for reads that may fill a call.
pub const HOOK_LINGER: Duration = Duration::from_millis(5);
/// Time for which online status changes are batched.
pub const STATUS_BATCH_DELAY: Duration = Duration::from_millis(100);
/// Number of failures after which a poison candidate becomes a dead letter. A failure counts only if the receiver has
/// accepted another item since the candidate's previous failure. Otherwise the receiver may simply be down.
pub const HOOK_POISON_FAILURES_MAX: u8 = 5;
/// Maximum number of hook tasks in memory per feed and shard. The others wait on disk. Large tasks count more than
/// once; see [`HOOK_TASK_UNIT_BYTES`].
pub const HOOK_TASKS_MAX: usize = 32_768;
/// A hook task counts as one extra task toward [`HOOK_TASKS_MAX`] for each multiple of this many bytes in its row.
pub const HOOK_TASK_UNIT_BYTES: usize = 256;
/// Maximum number of hook rows in one read, or changed by one slot command.
pub const HOOK_ROWS: usize = 512;
/// Maximum size in bytes of the hook rows in one read or slot command. At least one row is always included.
pub const HOOK_ROWS_BYTES: usize = 512 * KIB;
/// Maximum number of recipients in one `msg.offline` event.
pub const OFFLINE_RECIPIENTS_MAX: usize = 512;
/// Maximum number of one user's online status changes (*status lines*) that wait for a receiver. Above it, the oldest
/// line is dropped. However, the most recent line for each device type is always kept.
pub const STATUS_LINES_MAX: usize = 1_024;
/// Length in bytes to which the error text of a failed hook call is truncated.
pub const HOOK_ERROR_MAX: usize = 512;
/// Total time that all interceptors together have for one message.
pub const INTERCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of one sender's messages that a shard sends to interceptors concurrently. See also
/// [`intercept_concurrency`].
pub const INTERCEPT_CONCURRENCY: usize = 64;
/// Returns [`INTERCEPT_CONCURRENCY`] scaled down for a process with `shards` shards.
///
/// Across all shards, one sender then uses at most half of the 512 concurrent calls that a receiver is allowed.
#[must_use]
pub const fn intercept_concurrency(shards: u8) -> usize {
    if shards <= 4 { INTERCEPT_CONCURRENCY } else { 4 * INTERCEPT_CONCURRENCY / shards as usize }
}
/// Number of consecutive timeouts after which an interceptor's circuit breaker opens. A timeout counts only if the
/// interceptor responded to no other call in the meantime.
pub const BREAKER_FAILURES: u8 = 5;
/// Time after which an open circuit breaker lets one probe call through.
pub const BREAKER_COOLDOWN: Duration = Duration::from_secs(2);

// Clocks and message ids

/// Largest difference in milliseconds between two clock readings that counts as a rounding error. If the
/// [steady clock](crate::time::SteadyClock) and the wall clock differ by more, each new message stores the difference
/// next to its timestamp.
pub const CLOCK_ROUNDING_MS: u64 = 10;
/// Largest difference in milliseconds at which the clocks of two nodes agree.
pub const CLOCK_OFFSET_MAX_MS: u64 = 2_000;
/// Largest forward jump of the clock, in milliseconds, that a running server accepts without confirmation.
pub const CLOCK_JUMP_MAX_MS: u64 = 30 * 60_000;
/// Longest apparent downtime, in milliseconds, that a starting server accepts without confirmation. Four days cover a
/// long weekend.
pub const CLOCK_DOWNTIME_MAX_MS: u64 = 4 * 24 * 60 * 60_000;
/// Interval in milliseconds at which a node stores its time and extends its id lease.
pub const CLOCK_SAVE_INTERVAL_MS: u64 = 30 * 60_000;
/// Time in milliseconds for which an id lease is taken or extended.
pub const ID_LEASE_MS: u64 = 2 * CLOCK_SAVE_INTERVAL_MS;
/// Time span in milliseconds that one reserved block of message ids covers (semantics 4.9.1).
pub const ID_BLOCK_MS: u64 = 1_000;
/// Number of id leases of a node. A process holds one lease, which gives it a few message ids of every millisecond.
pub const ID_LEASES: usize = 16;

const _: () = {
    assert!(5 * SYNC_CHUNK_CHANNELS_MAX <= LOAD_KEYS_MAX);
    assert!(PAYLOAD_MAX < APPEND_BYTES_MAX && APPEND_BYTES_MAX < UNCOMMITTED_BYTES_MAX);
    assert!(APPEND_ENTRIES_MAX >= CHANNEL_QUEUE_MAX);
    assert!(PENDING_ACKS_MAX < CHANNEL_QUEUE_MAX);
    assert!(IDLE_TIMEOUT.as_secs() >= 150, "the idle timeout must exceed the slowest client ping interval (120 s)");
    assert!(CALL_TIMEOUT.as_secs() >= SEND_TIMEOUT.as_secs());
    assert!(LOAD_KEYS_MAX >= READ_SET_MAX);
    assert!(4 * DELETE_PAGE + 4 <= READ_SET_MAX);
    // The stored id of a person channel (a one-to-one chat) consists of two uids and an `@`.
    assert!(2 * UID_MAX < CHANNEL_ID_MAX);
};
