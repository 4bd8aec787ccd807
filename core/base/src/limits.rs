//! Limits, timeouts and batch sizes of the sans-IO core.
//!
//! Each constant states what it bounds and, where relevant, what happens when the bound is reached (decisions A6). Some
//! constants are only defaults for `ShardConfig` or [`PageSizes`](crate::page_sizes::PageSizes). Compile-time
//! assertions at the end of the file check the relations between the constants.
//!
//! Many comments refer to the path of a message. A client's SEND arrives at the *owner*, the shard that holds the
//! socket. The owner forwards it to the *channel authority*, which stores the message. That shard sends a *push* (a
//! batch of messages) to the *user authority* of each recipient, which passes it to the owners of the recipient's
//! connections. A *transient* message takes the same path but is not stored. A shard needs *credit* to send such work
//! to another shard. docs/reference/glossary.md defines the other general terms.

use core::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

// Connection timeouts and shutdown

/// Time within which a new connection must send a complete CONNECT. Otherwise it is closed.
pub const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// Time within which a received CONNECT must be accepted or rejected. Otherwise the connection is closed without a
/// CONNACK.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a client has to disconnect by itself after its login was rejected.
pub const REFUSED_CLOSE_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of connections per shard that stay open after a rejected login. Above it, the oldest one is closed.
pub const REFUSED_CONNS_MAX: usize = 1_024;
/// Time without inbound bytes after which a connection is closed. No DISCONNECT is sent.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Time that a kicked connection has to read its DISCONNECT before it is closed (semantics 3.4).
pub const KICK_CLOSE_DELAY: Duration = Duration::from_secs(2);
/// Delay before the connection of a banned user is closed. It is zero, so no further input of that user is accepted.
pub const BAN_CLOSE_DELAY: Duration = Duration::ZERO;
/// Delay before a connection is closed after a token update for a master device has kicked it (semantics 3.3.1).
pub const TOKEN_KICK_CLOSE_DELAY: Duration = Duration::from_secs(10);
/// Time that a graceful shutdown has to finish in-flight commits.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Time that connections closed at the end of [`SHUTDOWN_GRACE`] have to read their remaining output.
pub const SHUTDOWN_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of channels per write batch of the shutdown flush, which stores the channels' head rows.
pub const SHUTDOWN_FLUSH_BATCH: u32 = 4_096;
/// Delay before the shutdown flush revisits channels that were still distributing messages.
pub const SHUTDOWN_FLUSH_INTERVAL: Duration = Duration::from_millis(20);

// Connection buffers and field lengths

/// Maximum number of undecoded inbound bytes per connection. Above it, the connection is closed.
pub const INBOUND_BYTES_MAX: usize = MIB + 64 * KIB;
/// Maximum size in bytes of an inbound frame or JSON document before the CONNACK is sent. A larger one closes the
/// connection.
///
/// Before the CONNACK, this is also the maximum size of one read from the socket.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 4 * KIB;
/// Maximum number of bytes buffered while a CONNECT is being processed. Above it, the connection is closed.
///
/// The limit leaves space for one full read after the CONNECT.
pub const AUTH_BUFFER_BYTES_MAX: usize = 2 * UNAUTHENTICATED_BYTES_MAX;
/// Maximum size in bytes of one connection's output buffer. Above it, the connection is closed.
pub const OUTBOUND_BYTES_MAX: usize = 4 * MIB;
/// Output buffer size in bytes at which a connection counts as *lagging*.
///
/// Stored messages for a lagging connection are recorded as *missed* instead of being written to the buffer. When the
/// buffer has drained to half of this size, *catch-up* reads them from the log and delivers them.
pub const OUTBOUND_LAGGING_BYTES: usize = 2 * MIB;
/// Maximum total size in bytes of all output buffers of a node. Above it, the connection with the largest buffer is
/// closed.
pub const OUTPUT_BUFFER_TOTAL_MAX: usize = 256 * MIB;
/// Maximum number of lagging connections per shard. Further connections that start lagging are closed.
pub const LAGGING_CONNS_MAX: usize = 1_000;
/// Maximum number of missed messages of a connection that has been lagging for [`LAGGING_TIMEOUT`]. Above it, the
/// connection is closed and the client has to sync.
pub const MISSED_MESSAGES_MAX: usize = 1_024;
/// Multiplier of [`MISSED_MESSAGES_MAX`] for a connection that has been lagging for less than [`LAGGING_TIMEOUT`]. Each
/// missed message takes 24 bytes.
///
/// After a server crash, messages are redelivered in a burst. The multiplied limit exceeds that burst for a client that
/// kept up before the crash.
pub const MISSED_READING_FACTOR: usize = 16;
/// Time after which the server assumes that a lagging client has stopped reading. At 100 KB/s, it takes about this long
/// to drain half of [`OUTBOUND_LAGGING_BYTES`].
pub const LAGGING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of missed messages in one catch-up read. The size of a read is also limited to a quarter of
/// [`OUTBOUND_LAGGING_BYTES`].
pub const CATCH_UP_PAGE: usize = 64;
/// Number of consecutive failed catch-up reads after which the connection is closed.
///
/// A read fails if the channel is not being served or the store cannot read it. It is retried every
/// [`READ_RETRY_INTERVAL`].
pub const CATCH_UP_ATTEMPTS_MAX: u8 = 20;
/// Maximum number of bytes preallocated for the next storage write batch.
pub const BATCH_RESERVE_MAX: usize = 256 * KIB;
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
/// Maximum length in bytes of a token. A longer one gets CONNACK `AuthFail` or an API error. A 2 KiB JWT fits.
pub const TOKEN_MAX: usize = 2_560;
/// Maximum length in bytes of a device id. A longer one gets CONNACK `AuthFail`.
pub const DEVICE_ID_MAX: usize = 1_024;
/// Size in bytes of one block of the timeline, the ring buffer of recent message and connection events. The timeline
/// overwrites a whole block at a time.
pub const TIMELINE_BLOCK_BYTES: usize = 64 * 1024;
/// Length in bytes to which strings in the timeline are truncated. Among valid identifiers, only a device id can be
/// longer.
pub const TIMELINE_TEXT_MAX: usize = 255;
/// Maximum number of recipients of a push for which the timeline records each offline uid.
///
/// For more recipients it records only a count, because one message to a large group would otherwise fill the timeline.
pub const TIMELINE_OFFLINE_UIDS_MAX: usize = 100;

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
/// For rate limiting, a group message counts as one extra message per this many online recipients. This reflects the
/// cost of the fan-out.
pub const RECIPIENTS_PER_RATE_UNIT: u32 = 16;
/// Maximum number of PINGs per second on one connection. Above it, the connection is read more slowly. Clients normally
/// send one per minute.
pub const PINGS_PER_SECOND: u32 = 100;
/// Default burst allowance of each per-user rate limit. The allowance is the rate multiplied by this many seconds.
pub const USER_BURST_SECONDS: u32 = 5;
/// Maximum number of offline users whose rate limiter (a token bucket) is retained because it has not refilled yet.
/// Above it, the buckets that are closest to full are dropped.
pub const RATE_LIMIT_OFFLINE_USERS_MAX: usize = 65_536;
/// Maximum length of one read pause of a rate-limited connection. After each pause, one SEND is let through.
///
/// PINGs and other frames wait behind the SENDs. The limit ensures that they are handled before the client times out.
pub const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Number of usage reports per second from a connection that sends exactly at the rate limit.
///
/// A connection reports its usage to the user authority whenever it has used 1/N of the per-second quota, where N is
/// this value.
pub const RATE_REPORTS_PER_SECOND: u64 = 100;

// Routing of SENDs and distribution of messages

/// Maximum number of bytes of buffered SENDs per shard. Above it, a SEND gets SENDACK `RateLimit`.
///
/// The limit applies separately to two buffers: SENDs that wait for the owner's checks of the sender, and forwarded
/// SENDs that are retained for a retry.
pub const SENDS_BUFFERED_BYTES_MAX: usize = 128 * MIB;
/// Maximum number of bytes of SENDs buffered per slot while no credit is available for the slot's remote leader. Above
/// it, a SEND to that slot gets SENDACK `RateLimit`.
pub const FORWARD_BURST_BYTES: usize = PENDING_ACK_BYTES_MAX;
/// Minimum delay before the owner resends a SEND to a leader that returned it unprocessed or with an unknown outcome.
pub const FORWARD_BACKOFF: Duration = Duration::from_millis(50);
/// Time to wait for a former leader that is still linked to report the outcome of in-flight SENDs. After it, their
/// outcome is unknown.
pub const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// Time for which a channel authority remembers a *gap*, that is, a SEND that it did not accept. To preserve their
/// order, it also rejects the SENDs that follow the gap.
///
/// The value exceeds [`SEND_TIMEOUT`], so the owner has stopped retrying the SEND when the gap is forgotten.
pub const SEND_GAP_TTL: Duration = Duration::from_secs(SEND_TIMEOUT.as_secs() + 1);
/// Maximum number of gaps that a shard records per [`SEND_GAP_TTL`]. Above it, the shard cannot tell which SENDs follow
/// a gap, so it accepts only the first SEND of each forwarding attempt.
pub const SEND_GAPS_MAX: usize = 262_144;
/// Number of recent messages for which a shard in a cluster remembers the *origin*, the connection that sent the
/// message.
///
/// A message is not delivered to its origin. But if a new leader redelivers a message whose origin was forgotten, that
/// connection may receive its own message.
pub const ORIGINS_MAX: usize = 65_536;
/// Maximum number of SENDs waiting in one channel. Above it, a SEND gets SENDACK `RateLimit`.
pub const CHANNEL_QUEUE_MAX: usize = 1_000;
/// Maximum number of pushes in flight to the push queues of one shard. At the limit, channels pause their distribution.
pub const PUSHES_MAX: usize = 4_096;
/// Number of push queues per shard. Recipients are assigned to the queues by a hash of their uid.
pub const PUSH_QUEUES: usize = 64;
/// Maximum number of events processed from one queue before the next queue runs.
pub const DRAIN_EVENTS_MAX: usize = 100;
/// Maximum number of events that one call to `Shard::handle` processes before it returns to the runtime.
pub const TURN_EVENTS_MAX: usize = 256;
/// Backlog at which a shard stops accepting input until it has caught up. The backlog is the length of the shard's run
/// queue plus the number of messages that the shard has sent to itself.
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
/// Number of pending push bytes per channel above which stored messages are evicted from memory immediately. They are
/// read from the log again when needed.
pub const PENDING_PUSH_EVICT_BYTES: usize = MIB;
/// Time after which the stored messages of a pending push are evicted from memory.
///
/// If the channel has reached a limit on its pending pushes, transient messages are also dropped after this time.
pub const PENDING_PUSH_MEMORY_TTL: Duration = Duration::from_millis(700);
/// Maximum number of origin connections remembered for pending pushes that were merged into one. A message beyond the
/// limit may be delivered to the connection that sent it.
pub const PENDING_ORIGINS_MAX: usize = 16_384;
/// Interval at which a channel's pending pushes are checked while some slot has not accepted one of them.
pub const PENDING_PUSH_TICK: Duration = Duration::from_millis(100);
/// Time for which a transient message waits for a slot that accepts no pushes. After it, the push is abandoned.
pub const TRANSIENT_PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for push acks from the former leader of a slot.
pub const PUSH_ACK_GRACE: Duration = Duration::from_millis(200);
/// Interval at which a user authority checks that the owners have received its pushes and that it still leads the slot.
/// It acknowledges a push only after this check, so the most recent pushes are repeated after a failover.
pub const PUSH_ACCEPT_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of unacknowledged pushes that a user authority rechecks after every response from an owner. If there
/// are more, it checks them only once per [`PUSH_ACCEPT_INTERVAL`].
pub const PUSH_ACCEPT_EAGER_MAX: usize = 2_048;
/// Maximum size in bytes of a push that is sent to a remote owner grouped by recipient. A larger push is grouped by
/// message, so that each message crosses the link only once.
pub const PUSH_BY_RECIPIENT_BYTES_MAX: usize = 64 * KIB;
/// Maximum number of bytes of pushes per shard that return their credit while they wait for a presence resync (see
/// [`PRESENCE_RESYNC_PAGE`]). Further pushes keep their credit, which applies backpressure.
pub const RESYNC_PUSH_BYTES_MAX: usize = 32 * MIB;
/// Maximum number of bytes of pushes queued for one remote owner. Further pushes use [`OWNER_RESERVE_BYTES`]. If a push
/// does not fit there either, its target connections are closed.
pub const OWNER_QUEUE_BYTES: usize = 64 * MIB;
/// Extra capacity in bytes above [`OWNER_QUEUE_BYTES`], so that a flood in one channel does not disconnect the
/// recipients of other channels.
pub const OWNER_RESERVE_BYTES: usize = 32 * MIB;
/// Maximum number of bytes of [`OWNER_RESERVE_BYTES`] that one channel may use.
pub const OWNER_RESERVE_CHANNEL_BYTES: usize = 256 * KIB;
/// Maximum number of bytes per shard of unsent commands that are addressed to a list of users instead of a channel,
/// including these lists. Above it, such a command is rejected with `RateLimit`.
pub const UNSENT_PUSH_BYTES_MAX: usize = 32 * MIB;

// Permission caches and leases

/// Maximum number of senders per channel whose permissions are cached. Above it, the cache is cleared and refilled on
/// demand.
pub const SENDER_CACHE_MAX: usize = 4_096;
/// Maximum number of channel members that are cached, and that are read in one page. A larger member list is read page
/// by page for every push.
pub const MEMBERS_PAGE: u32 = 512;
/// Number of hash buckets whose version numbers track changes to users' allow and deny lists. A change invalidates the
/// cached permission checks of all users in the bucket, so a collision costs only one extra request.
pub const CONTACT_CACHE_VERSION_BUCKETS: usize = 1_024;
/// Time for which a shard may use data that it cached from a node's slots (semantics 4.6.9). The lease starts when the
/// shard sends the lease request.
pub const LEASE_DURATION: Duration = Duration::from_secs(1);
/// Interval at which a lease is renewed while it is in use.
pub const LEASE_RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the granting leader treats a lease as expired. It exceeds [`LEASE_DURATION`] because the clock of
/// the lease holder may be slower.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(1_050);
/// Maximum age of the last heartbeat that a quorum acknowledged. If that heartbeat is older, the leader grants no
/// leases.
pub const LEASE_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a slot election by which all leases granted by former leaders have expired.
pub const LEASE_EXPIRY_AFTER_ELECTION: Duration = Duration::from_millis(3_500);
/// Maximum number of channels that a shard loads concurrently for the messages of one user. The user's other channels
/// wait.
pub const CHANNEL_OPENS_PER_USER: usize = 32;
/// Maximum number of deduplication lookups in flight per channel. At the limit, the channel's queue waits.
pub const DEDUP_LOOKUPS_MAX: usize = 16;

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
/// Number of bytes that all shards together may write after disk space has run low. After that, they stop accepting
/// channel log entries from other nodes.
pub const LOW_SPACE_ENTRIES_BYTES: u64 = 32 * MIB as u64;
/// Fixed size in bytes that each write batch counts toward [`WRITE_QUEUE_BYTES_MAX`] in addition to its rows.
pub const WRITE_OVERHEAD: usize = KIB;
/// Maximum number of uncommitted bytes that a Raft group holds in memory. Above it, proposals are rejected.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * MIB;
/// Number of bytes of committed entries that a slot leader caches for its followers. Older entries are read from disk.
pub const SLOT_TAIL_BYTES: usize = MIB;
/// Number of bytes of committed entries that a channel leader caches for its followers. Older entries are read from
/// disk.
pub const CHANNEL_TAIL_BYTES: usize = 64 * KIB;
/// Maximum number of epoch markers in the log of one Raft group. Each new leader adds one marker. A group with more
/// markers stops.
pub const EPOCH_MARKERS_MAX: u32 = 65_536;
/// Maximum total size in bytes of the epoch marker rows of one Raft group.
pub const EPOCH_MARKERS_BYTES_MAX: u32 = 4 * MIB as u32;
/// Maximum number of entries in one read of a channel log.
pub const LOG_PAGE: u32 = 1_024;
/// Maximum number of entries in one read of a slot log while the slot is loading.
pub const SLOT_LOG_PAGE: u32 = 1_000;
/// Maximum number of dirty channels (channels that may have unfinished work) that a new slot leader reads in one page.
pub const DIRTY_PAGE: u32 = 256;
/// Number of dirty channels that a cluster node activates per batch. A channel that a request needs is activated
/// immediately.
pub const DIRTY_ACTIVATION_BATCH: usize = 40;
/// Delay before each batch of [`DIRTY_ACTIVATION_BATCH`] channels. This gives 2,000 channels per second.
pub const DIRTY_ACTIVATION_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of entry bytes per message to a follower that has accepted nothing for a long time. At least one
/// entry is sent.
pub const PROBE_BYTES: usize = 4 * KIB;
/// Maximum number of concurrent channel log reads per shard for lagging followers. Each read returns up to 1 MiB.
pub const LOG_READS_MAX: u32 = 16;
/// Number of channels that are notified in one batch when a peer comes back up. Only channels that the shard leads are
/// notified.
pub const PEER_UP_PAGE: u32 = 256;
/// Delay between two batches of [`PEER_UP_PAGE`] channels. This gives 12,800 channels per second.
pub const PEER_UP_PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of voters of a slot and of its channels, if the cluster has that many nodes.
pub const REPLICAS: usize = 3;
/// Maximum number of voters of the cluster slot, the Raft group that stores cluster-wide state. The other nodes are
/// learners.
pub const CLUSTER_VOTERS_MAX: usize = 5;
/// Delay between the start of one follower's campaign and the next follower's, after their links to the leader broke.
pub const ELECTION_STAGGER: Duration = Duration::from_millis(50);
/// Delay from startup until the preferred leader of a slot starts an election. It is short enough that this node
/// campaigns before other nodes that started at the same time.
pub const PREFERRED_ELECTION_DELAY: Duration = Duration::from_millis(750);
/// Time without contact after which a follower is not eligible as the target of a slot transfer (a transfer of the
/// slot's leadership).
pub const SUCCESSOR_CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for each drain phase of a slot transfer. The three phases wait for the completion of API calls, of
/// SENDs and of other requests to the leader.
pub const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that the target of a slot transfer has to start serving after the slot was drained.
pub const TRANSFER_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the progress of a slot transfer is checked.
pub const TRANSFER_TICK: Duration = Duration::from_millis(10);
/// Part of [`SHUTDOWN_GRACE`] that is used to transfer slots to other nodes while clients stay connected.
pub const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which the preferred node of a slot must be linked and caught up before the slot is transferred back to it.
pub const BALANCE_DELAY: Duration = Duration::from_secs(5);
/// Interval of the rebalancing check while a slot is waiting to return to its preferred node.
pub const BALANCE_TICK: Duration = Duration::from_millis(250);
/// Backoff after a failed slot transfer.
pub const BALANCE_BACKOFF: Duration = Duration::from_secs(30);
/// Maximum number of concurrent rebalancing transfers per shard.
pub const BALANCE_CONCURRENCY: usize = 2;
/// Maximum number of messages by which the target of a rebalancing transfer may lag in any active channel.
pub const BALANCE_LAG_MAX: u64 = 1_024;

// Anti-entropy and bootstrap

/// Interval between two anti-entropy scans, which compare the quiesced channels of a slot with another replica
/// (cluster-and-raft 4.19).
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Minimum delay before an anti-entropy scan after a process start, a new link or a leader change. The actual delay is
/// up to twice as long. It gives active channels time to quiesce again.
pub const ANTI_ENTROPY_INITIAL_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of nodes with which a cluster can be bootstrapped.
pub const BOOTSTRAP_NODES_MAX: usize = 7;
/// Time without contact after which the node that bootstraps a cluster gives up on a joining node, so that another node
/// can join instead.
pub const BOOTSTRAP_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of digests (hash buckets) per slot in an anti-entropy scan.
pub const ANTI_ENTROPY_BUCKETS: usize = 1_024;
/// Maximum number of head rows in one anti-entropy read.
pub const ANTI_ENTROPY_PAGE: u32 = 128;
/// Delay between two anti-entropy reads. This gives at most about 25,000 channels per second.
pub const ANTI_ENTROPY_PAGE_INTERVAL: Duration = Duration::from_millis(5);
/// Number of rows at which an anti-entropy response is full. A response can exceed it by one page.
pub const ANTI_ENTROPY_RESPONSE_ROWS: usize = 256;
/// Maximum number of anti-entropy requests queued at a replica. Further requests are dropped.
pub const ANTI_ENTROPY_REQUESTS_MAX: usize = 64;
/// Time to wait for an anti-entropy response. A replica that does not respond is skipped until the next scan.
pub const ANTI_ENTROPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay added to an anti-entropy scan for each channel that it wakes for repair. This gives 500 channels per second.
pub const ANTI_ENTROPY_WAKE_INTERVAL: Duration = Duration::from_millis(2);

// Deletion and channel activation

/// Maximum number of rows of a deleted log that are purged in one step. Other reads and writes run between the steps.
pub const PURGE_ROWS: u32 = 256;
/// Maximum number of messages that one deletion step examines. The same limit applies to the rows that the step reads
/// in one page.
pub const DELETE_PAGE: usize = 1_024;
/// Maximum number of deleted seq ranges in one log, not counting a range at the start of the log. Above it, a deletion
/// is rejected.
///
/// The ranges are stored in one row, which takes about 300 KiB at the limit.
pub const DELETED_RANGES_MAX: usize = 100_000;
/// Maximum number of Raft inputs buffered for a replica that is still loading. Further inputs are dropped, and their
/// sender retries.
pub const EARLY_INPUTS_MAX: usize = 16;
/// Maximum number of entries between two writes of a channel's head row. This bounds how much of the log an activation
/// reads.
pub const HEAD_INTERVAL_ENTRIES: u64 = 256;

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
/// Timeout of a *leader request* (a shard's request to a slot leader), including all attempts. A forwarded API call is
/// such a request.
pub const LEADER_REQUEST_TIMEOUT: Duration = CALL_TIMEOUT;
/// Maximum number of leader requests per shard, counted separately for outbound and inbound requests. Further requests
/// are rejected with `Busy`.
pub const LEADER_REQUESTS_MAX: usize = 131_072;
/// Maximum number of leader requests in flight per request queue of the requester. Further requests wait in that queue.
pub const LEADER_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Maximum number of redirects that a leader request follows. After one more, it fails with `Busy`.
pub const LEADER_REDIRECTS_MAX: u32 = 2;
/// Time to wait for a former leader that is still linked to report the outcome of writes. Later writes wait during this
/// time, so that their order is preserved.
pub const LEADER_REQUEST_GRACE: Duration = Duration::from_millis(250);
/// Maximum number of loads (storage read batches) in flight per shard. Further loads wait in the core.
pub const LOADS_MAX: usize = 256;
/// Maximum number of keys in one load.
pub const LOAD_KEYS_MAX: usize = 4_096;

/// Default number of credits for one target shard, that is, the number of work messages that may be in flight to it.
/// Without credit, new work waits at its producer.
pub const SHARD_MSG_CREDIT: usize = 8_192;

// RECV retries

/// Maximum number of payload bytes of RECVs without a RECVACK per connection. Further RECVs are sent without retry
/// tracking.
pub const UNACKED_BYTES_MAX: usize = 4 * MIB;
/// Threshold for the total payload bytes of RECVs without a RECVACK per shard. Above it, each connection is limited to
/// an equal share of this value.
pub const UNACKED_TOTAL_BYTES_MAX: usize = 128 * MIB;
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
/// Maximum number of retries of one RECV.
pub const RECV_RETRIES_MAX: u8 = 5;

// Connection limits and presence

/// Maximum number of connections per uid. Above it, the oldest connection of a slave device is closed.
pub const CONNS_PER_UID: usize = 64;
/// Maximum number of connections per shard.
pub const CONNS_MAX: usize = 1_000_000;
/// Maximum number of unauthenticated connections per shard. Above it, the oldest one is closed.
pub const UNAUTHENTICATED_MAX: usize = 20_000;
/// Default number of connections per second that one IP address may open at a node. Further connections are closed.
///
/// The limit is generous because thousands of users may share the address of their provider or of a proxy.
pub const ADDRESS_CONNECTS_PER_SECOND: u32 = 10_000;
/// Default number of connections that one IP address may open at a node in a single burst.
pub const ADDRESS_CONNECT_BURST: u32 = 20_000;
/// Default maximum number of unauthenticated connections of one IP address at a node. Above it, the oldest one is
/// closed.
pub const ADDRESS_UNAUTHENTICATED_MAX: u32 = 10_000;
/// Maximum number of logins per shard that are waiting for storage reads. Above it, the connection is closed and the
/// client reconnects.
pub const LOGINS_MAX: usize = 16_384;
/// Maximum number of connections in one presence resync message. In a *presence resync*, the owners report their
/// connections to a new slot leader.
pub const PRESENCE_RESYNC_PAGE: usize = 512;
/// Time for which a new slot leader waits for the presence resyncs of linked nodes. After it, the leader continues
/// without them.
pub const PRESENCE_RESYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a slot leader proposes its `PresenceWatermarks` again after the proposal failed. The watermarks
/// identify connections that may have missed a push or a kick.
pub const PRESENCE_WATERMARKS_BACKOFF: Duration = Duration::from_millis(100);
/// Time after which connections are closed if their node cannot reach a quorum, or the leader of their user's slot.
pub const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time over which the closing of connections is spread after a partition, so that their clients do not all log in to
/// the other nodes at once.
pub const PARTITION_CLOSE_JITTER: Duration = Duration::from_secs(2);
/// Average interval between failed logins that one IP address is allowed at a node. If failures are more frequent, the
/// responses are delayed.
pub const FAILED_LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// Burst allowance for failed logins, as a time. It lets nine failures follow the first one without waiting for
/// [`FAILED_LOGIN_INTERVAL`]. The responses to further failures are delayed.
pub const FAILED_LOGIN_BURST_WINDOW: Duration = Duration::from_secs(9);
/// Maximum delay of the response to a failed login. Clients time out after 5 s.
pub const FAILED_LOGIN_DELAY_MAX: Duration = Duration::from_secs(4);
/// Maximum number of IP addresses that a shard tracks. Idle entries are evicted as new ones are added. At the limit,
/// new addresses are exempt from per-address limits.
pub const ADDRESSES_MAX: usize = 65_536;

// Channel lifecycle

/// Delay before a channel repeats its request to write the membership rows of its participants.
pub const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time by which the `distributed` watermark in the stored head row may lag behind the value in memory.
pub const HEAD_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Idle time after which a channel leader quiesces (cluster-and-raft 4.19).
pub const QUIESCE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle time after which a quiesced channel is evicted from memory.
pub const EVICT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of channels in one request for another voter's head rows.
pub const HEAD_REQUEST_CHANNELS_MAX: usize = LOAD_KEYS_MAX / 2;
/// Maximum number of head row requests that a shard serves concurrently. For a further request, the shard responds that
/// none of the requested channels is quiesced.
pub const HEAD_REQUESTS_MAX: usize = 4_096;
/// Time for which a read of a quiesced channel waits for the head rows of other voters, which confirm that the local
/// log is current. After it, the channel is activated instead.
pub const HEAD_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of channels examined to find one to evict when a shard is at [`CHANNELS_MAX`].
pub const EVICT_SCAN_MAX: usize = 64;
/// Maximum number of channels in memory per shard. At the limit, idle quiesced channels are evicted; if there are none,
/// new channels are rejected with `Busy`.
pub const CHANNELS_MAX: usize = 200_000;
/// Default size in bytes of a shard's deduplication cache.
pub const DEDUP_BYTES_MAX: usize = 64 * MIB;

// Clocks and message ids

/// Largest difference in milliseconds between the [steady clock](crate::time::SteadyClock) and the wall clock that
/// counts as a rounding error. A larger difference is stored with each new message.
pub const CLOCK_ROUNDING_MS: u64 = 10;
/// Maximum clock skew in milliseconds that is hidden in message timestamps.
///
/// If the wall clock is behind the timestamp of a channel's last message by at most this much, new messages reuse that
/// timestamp. A larger difference means that one of the clocks was wrong, so timestamps are allowed to go backward.
pub const CLOCK_SKEW_MAX_MS: u64 = 5 * 60 * 1_000;
/// Time span in milliseconds that one reserved block of message ids covers. Message ids contain a timestamp (semantics
/// 4.9.1).
pub const ID_BLOCK_MS: u64 = 1_000;

// Slots

/// Time without contact after which a slot leader considers a follower stalled, even if its link is open
/// (cluster-and-raft 4.20). The channels that this follower leads then get another leader.
pub const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of applied entries that a slot retains in its log (cluster-and-raft 4.15).
pub const SLOT_LOG_SUFFIX: u64 = 10_000;
/// Maximum size in bytes of one page when a starting slot reads its log or its dirty channels.
pub const SLOT_PAGE_BYTES: u32 = MIB as u32;
/// Maximum number of entries that a slot retains for lagging replicas. A replica that lags further needs a snapshot.
pub const SLOT_LOG_MAX: u64 = 50_000;
/// Multiplier of [`SLOT_LOG_MAX`] for a replica that was sent a snapshot and has not caught up yet.
pub const SNAPSHOT_CATCH_UP_FACTOR: u64 = 20;
/// Maximum size in bytes of a snapshot chunk. A chunk always has at least one row.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB / 2;
/// Maximum number of rows in a snapshot chunk.
pub const SNAPSHOT_CHUNK_ROWS: u32 = 4_096;
/// Maximum number of snapshots that a shard sends concurrently. Other followers wait.
pub const SNAPSHOTS_OUT_MAX: usize = 2;
/// Time without a chunk request after which an outgoing snapshot is abandoned, so that another follower can get one.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes of preimages (old values of rows overwritten while a snapshot is being sent). Above it, the
/// snapshot is abandoned and the follower starts a new one.
pub const SNAPSHOT_PREIMAGE_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of leadership confirmation rounds in flight per slot. Later reads are batched into the next round.
pub const CONFIRM_ROUNDS_MAX: usize = 4;
/// Maximum number of keys that one slot command may read.
pub const READ_SET_MAX: usize = 4_096;
/// Delay before a failed storage read is retried.
pub const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of clean (already durable) rows that a slot caches in its overlay.
pub const OVERLAY_ROWS_MAX: usize = 4_096;
/// Maximum size in bytes of a row that the overlay caches while the row is neither pinned nor dirty.
pub const OVERLAY_ROW_BYTES_MAX: usize = KIB;

// Message events and streams

/// Maximum length in bytes of the id, type or key of a message event. A longer one is rejected as `Invalid`.
pub const EVENT_NAME_MAX: usize = 255;
/// Maximum size in bytes of an event's JSON payload. A larger one is rejected as `Invalid`.
pub const EVENT_PAYLOAD_MAX: usize = 256 * KIB;
/// Maximum length in bytes of an event's error text. A longer one is rejected as `Invalid`.
pub const EVENT_ERROR_MAX: usize = KIB;
/// Maximum total size in bytes of the lane snapshots of one message, stored or in memory. An event that would exceed it
/// is rejected.
///
/// A *lane* is one stream of updates to a message. Its *snapshot* is its full content, and a *delta* is an event that
/// appends to it.
pub const EVENT_SNAPSHOT_BYTES_MAX: usize = 512 * KIB;
/// Maximum number of lanes per message, not counting the lane that finishes the message. An event that would open
/// another lane is rejected.
pub const EVENT_LANES_MAX: usize = 64;
/// Number of recent event ids per message that are retained to detect duplicates (semantics 7.4.3).
pub const EVENT_IDS_MAX: usize = 256;
/// Number of recent delta ids per lane that are retained to detect duplicates. Deltas are held only in memory.
pub const DELTA_IDS_MAX: usize = 64;
/// Maximum number of messages per shard with stream text in memory. A delta that would start another stream is rejected
/// (semantics 7.3.2).
pub const STREAMS_MAX: usize = 50_000;
/// Maximum number of bytes of stream text in memory per shard. Above it, deltas are rejected.
pub const STREAM_BYTES_MAX: usize = 64 * MIB;
/// Time without a delta after which stream text is dropped. A caller that later appends to the stream or ends it is
/// asked to send the text again.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval between two scans for idle streams.
pub const STREAM_SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of events queued behind an event of the same message that is being stored. Further events are
/// rejected with `Busy`.
pub const STREAM_QUEUE_MAX: usize = 256;
/// Maximum number of messages whose event rows a sync reads in one page.
pub const EVENT_ROWS_PAGE: usize = 64;
/// Number of rows that `/message/eventsync` returns if the caller gives no limit.
pub const EVENTS_DEFAULT: u32 = 200;
/// Maximum number of rows that `/message/eventsync` returns.
pub const EVENTS_MAX: u32 = 2_000;

// API calls

/// Maximum number of messages in one sync response.
pub const SYNC_MESSAGES_MAX: i64 = 10_000;
/// Number of messages in a sync response if the caller gives no limit.
pub const SYNC_MESSAGES_DEFAULT: i64 = 100;
/// Maximum size in bytes of one sync response. At the limit, the page ends early with `more` = 1.
pub const SYNC_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Maximum number of messages that a lookup call reads in one page. Further pages are read until the response is full.
pub const FIND_PAGE: usize = 32;
/// Size in bytes of the pages in which a read skips expired messages.
pub const SCAN_PAGE_BYTES: u32 = MIB as u32;
/// Maximum number of messages per conversation in one response.
pub const CONVERSATION_MESSAGES_MAX: i64 = 1_000;
/// Byte budget for all messages in a conversation list.
///
/// Each conversation gets an equal share for its older messages. Its newest message is always included.
pub const CONVERSATION_BYTES_MAX: usize = 32 * MIB;
/// Maximum total size in bytes of the newest messages in a conversation list.
///
/// Above it, only the most recent conversations are returned. A call that lists its conversations explicitly is
/// rejected instead.
pub const CONVERSATION_NEWEST_BYTES: usize = 64 * MIB;
/// Maximum number of uids in one change to a channel's member, allow or deny list. A larger call is rejected; the
/// caller can split it into several calls.
pub const LIST_CHANGE_MAX: usize = 100_000;
/// Maximum number of uids in one slot command.
pub const COMMAND_UIDS_MAX: usize = 1_000;
/// Maximum number of outbox entries (list changes whose membership rows are being written) in flight per shard. The
/// others wait on disk.
pub const OUTBOX_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of outbox entries that a new slot leader reads in one page.
pub const OUTBOX_PAGE: u32 = 256;
/// Maximum size in bytes of one page of outbox entries, or of one page of rows of a replaced or deleted member, allow
/// or deny list.
pub const OUTBOX_PAGE_BYTES: u32 = 8 * MIB as u32;
/// Maximum delay before the outbox retries a write of membership rows that the target slot rejected.
pub const OUTBOX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of rows of a replaced or deleted member, allow or deny list that are removed in one step. Other reads
/// and writes run between the steps.
pub const SWEEP_ROWS: u32 = 256;
/// Maximum time that an API call waits for membership rows to be written. The rows are still written after the call has
/// returned.
pub const OUTBOX_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of uids in one page of a list that an API call reads.
pub const LIST_PAGE_MAX: u32 = 10_000;
/// Maximum number of a user's channels that one search covers.
pub const READABLE_CHANNELS_MAX: usize = 100_000;
/// Maximum number of system accounts. A call that adds more is rejected as `Invalid`.
pub const SYSTEM_UIDS_MAX: usize = 10_000;
/// Maximum number of uids in one online status query.
pub const ONLINE_UIDS_MAX: usize = 10_000;
/// Maximum number of messages that a lookup examines for one `client_msg_no`. Different senders may use the same value.
pub const SAME_CLIENT_MSG_NO_MAX: u32 = 16;
/// Maximum number of messages that one lookup call may name.
pub const FIND_MESSAGES_MAX: usize = 1_000;
/// Maximum number of users in the audience of one message. A larger audience is rejected as `Invalid`. Each user takes
/// one index row.
pub const AUDIENCE_MAX: usize = 1_000;
/// Maximum number of audience index rows in one read.
pub const AUDIENCE_PAGE: u32 = 1_024;
/// Byte limit of one read of the audience index. [`AUDIENCE_PAGE`] rows fit even with uids of maximum length.
pub const AUDIENCE_PAGE_BYTES: u32 = AUDIENCE_PAGE * (UID_MAX as u32 + 32);
/// Maximum number of consecutive hidden messages (those whose audience excludes the viewer) that are read together with
/// the messages around them. A longer run is not read, and the read continues after it in a separate load.
pub const HIDDEN_READ_MAX: u32 = 16;
/// Maximum number of recipients of one batch send.
pub const SEND_BATCH_MAX: usize = 1_000;
/// Maximum number of messages in one import call. This is half of [`CHANNEL_QUEUE_MAX`].
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// Maximum total size in bytes of the payloads in one import call.
pub const IMPORT_BYTES_MAX: usize = 4 * MIB;
/// Maximum time in milliseconds by which the clock of the server that exported the messages may be ahead of the local
/// clock.
pub const IMPORT_CLOCK_SKEW_MAX_MS: u64 = 5_000;
/// Number of messages per channel that `/conversation/syncByChannels` returns if the caller gives no count.
pub const SYNC_BY_CHANNELS_MESSAGES_DEFAULT: i64 = 15;
/// Number of commands that `/message/sync` returns if the caller gives no limit.
pub const COMMANDS_DEFAULT: u32 = 200;
/// Maximum number of commands that `/message/sync` returns.
pub const COMMANDS_MAX: u32 = 10_000;
/// Maximum number of channels for which one `/message/sync` records which commands it returned. The client's
/// acknowledgment covers only these channels, so the commands of further channels are returned again.
pub const COMMAND_SYNC_CHANNELS_MAX: usize = 4_000;
/// Maximum number of conversations in one response. If the user has more, the most recent ones are returned.
pub const CONVERSATIONS_MAX: u32 = 10_000;
/// Maximum offset of a page of conversations. Pages beyond it are empty.
pub const CONVERSATIONS_PAGED_MAX: usize = 100_000;
/// Maximum number of rows that are read in one page from a user's rows or from the list of system accounts.
pub const ROWS_PAGE: u32 = 2_048;
/// Maximum number of channels that one API call reads concurrently. Its other channels wait.
pub const CALL_READS_MAX: usize = 256;
/// Number of channels that an API call reads concurrently before it knows how many bytes a channel returns.
pub const CALL_READS_INITIAL: usize = 16;
/// Byte budget for the concurrent reads of one API call, assuming that no read is larger than the largest so far.
pub const CALL_READS_BYTES: usize = 16 * MIB;
/// Maximum number of bytes of commands in one read of one channel.
pub const COMMAND_READ_BYTES: u32 = MIB as u32;

/// Upper bound in bytes for a RECV frame without its payload: the setting byte, seven strings with their lengths, and
/// the ids. The payload is the base64 of the padded ciphertext.
pub const RECV_OVERHEAD_MAX: usize = 64 * KIB;

// Links between nodes

/// Flow control window in bytes for Control frames to one shard of a peer (cluster-and-raft 4.21). Control, Data and
/// Bulk are the [link classes](crate::ids::LinkClass) of Raft traffic.
///
/// The windows bound how much a slow peer has to buffer. Control traffic never fills its window: idle groups use about
/// 100 bytes per heartbeat, and a fence of 10,000 channels uses 1 MiB.
pub const LINK_CONTROL_WINDOW: usize = 4 * MIB;
/// Flow control window in bytes for Data frames to one shard of a peer.
///
/// It holds two frames, so one can be in transit while the other is processed. This allows 800 MB/s at a round-trip
/// time of 10 ms.
pub const LINK_DATA_WINDOW: usize = 8 * MIB;
/// Flow control window in bytes for Bulk frames to one shard of a peer. Snapshots may be slow, so one item in flight
/// while the next is read is enough.
pub const LINK_BULK_WINDOW: usize = 2 * MIB;
/// Maximum estimated number of Control bytes waiting for credit. Above it, the link counts as broken and is reset.
///
/// The queue can hold one message from every channel of a shard. With a smaller queue, a burst from all channels would
/// reset the link and then overflow the queue of the new link too.
pub const LINK_CONTROL_QUEUE_MAX: usize = CHANNELS_MAX * 256;
/// Maximum estimated number of Data bytes waiting for credit. Above it, the oldest items are dropped. Leaders have only
/// one response in flight per group and follower.
pub const LINK_DATA_QUEUE_MAX: usize = 16 * MIB;
/// Number of Data bytes waiting for credit at which Raft groups stop sending to that peer. They resume below half of
/// this value (cluster-and-raft 4.21).
pub const LINK_DATA_PAUSE_BYTES: usize = 4 * MIB;
/// Maximum estimated number of Bulk bytes waiting for credit. Above it, the oldest items are dropped.
pub const LINK_BULK_QUEUE_MAX: usize = 4 * MIB;
/// Frame size in bytes at which no more items are added to a frame.
pub const LINK_FRAME_BYTES: usize = 4 * MIB;
/// Maximum encoded size in bytes of one item (a message in a link frame). A larger item is dropped.
///
/// A fetch response (1 MiB, or one entry) fits with its header. A snapshot chunk must fit too.
pub const LINK_ITEM_MAX: usize = 3 * MIB / 2;
/// Control credit in bytes that is required to send the pending heartbeats and fetches, which are packed together. With
/// less credit, they wait.
pub const LINK_PACK_BYTES: usize = 256 * KIB;
/// Time without new credit, while items are waiting, after which a link counts as broken and is reset.
pub const LINK_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length in bytes of a channel id in a peer's message. A frame with a longer id is rejected.
pub const LINK_CHANNEL_ID_MAX: usize = 512;
/// Maximum number of unacknowledged bytes of shard messages from all shards of a node to all shards of a peer. Each
/// pair of shards gets an equal share.
pub const SHARD_LINK_WINDOW: usize = 16 * MIB;
/// Maximum number of bytes of shard messages in one frame. A larger batch is sent in fragments.
pub const SHARD_LINK_FRAGMENT_BYTES: usize = MIB;
/// Maximum number of bytes that a shard queues for one peer, per class of work (such as logins or SENDs). Each shard of
/// the peer gets an equal share. When the share of a target shard is full, no credit is available for that shard.
pub const SHARD_LINK_WORK_BYTES: usize = 16 * MIB;
/// Limit in bytes on the queue for a peer when a leader request or its response is added. A request or response that
/// would exceed it is rejected.
pub const SHARD_LINK_REQUEST_BYTES: usize = 112 * MIB;
/// Size in bytes up to which a request or response is exempt from [`SHARD_LINK_REQUEST_BYTES`]. A small response may
/// report the outcome of a write, which must not be lost.
pub const SHARD_MSG_SMALL_BYTES: usize = KIB;
/// Maximum number of bytes of all shard messages that a shard queues for a peer. The same limit applies to a peer's
/// fragments that wait for reassembly. Above it, the link is reset.
pub const SHARD_LINK_QUEUE_MAX: usize = 256 * MIB;
/// Time without an acknowledgment of sent shard messages after which the link is reset.
pub const SHARD_LINK_STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that an acknowledgment waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_ACK_DELAY: Duration = Duration::from_millis(200);
/// Maximum time that credit for a remote shard waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_CREDIT_DELAY: Duration = Duration::from_millis(20);
/// Time for which a peer process still counts as running after its link was reset and no new link is up.
pub const LINK_RESET_GRACE: Duration = Duration::from_secs(1);
/// Number of preceding deliveries in a batch of shard messages that are searched for the same chat message. If one is
/// found, the batch refers to it instead of encoding the message again.
pub const SHARD_LINK_DEDUP_WINDOW: usize = 4 * PUSH_ENTRIES_MAX;
/// Maximum nesting depth of enums in a shard message from a peer. A deeper message resets the link.
pub const SHARD_MSG_DEPTH_MAX: usize = 32;
/// Maximum length in bytes of a uid or other name in a shard message from a peer, if the name becomes part of a row. A
/// longer name resets the link. Clients and the HTTP API are limited to far less.
pub const SHARD_MSG_NAME_MAX: usize = 4 * KIB;
/// Maximum credit that one shard message from a peer may return. A larger amount resets the link.
pub const SHARD_MSG_CREDIT_RETURN_MAX: usize = 128 * SHARD_MSG_CREDIT;

// Hooks and interceptors (docs/guide/hooks.md)

/// Default maximum number of items in one call to a receiver that accepts batches. An *item* is one hook event, and a
/// *receiver* is a webhook, a plugin or the search index.
pub const HOOK_BATCH: u32 = 100;
/// Default maximum number of calls in flight per shard to a receiver that accepts one item per call.
pub const HOOK_CONCURRENCY: u32 = 16;
/// Default time after which a hook call without a response counts as failed.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Default upper bound of the backoff after failed hook calls.
pub const HOOK_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Default max retry age. If the delivery of an older item fails, the item becomes a dead letter.
pub const HOOK_RETRY_AGE_MAX: Duration = Duration::from_secs(86_400);
/// Default *batch delay*: the time for which stored messages are collected before they are passed to hooks. It applies
/// only if other messages were passed just before. Operators can configure up to [`HEAD_FLUSH_INTERVAL`].
pub const HOOK_BATCH_DELAY: Duration = Duration::from_millis(500);
/// Number of channels per step by which the batch delay grows on a busy shard.
///
/// The delay is multiplied by n if both conditions hold: n times this many channels are waiting for the delay, and the
/// shard stores n times [`HOOK_BATCH_SCALE_RATE`] messages per second.
pub const HOOK_BATCH_SCALE_CHANNELS: usize = 100;
/// Number of messages per second per step by which the batch delay grows. See [`HOOK_BATCH_SCALE_CHANNELS`].
pub const HOOK_BATCH_SCALE_RATE: usize = 1_000;
/// Maximum factor by which the batch delay grows on a busy shard.
pub const HOOK_BATCH_SCALE_MAX: usize = 5;
/// Target number of messages in one *slice*. When the batch delay has grown, the waiting channels are split into
/// slices, and the channels of a slice record their hook tasks together. Smaller slices would lead to half-empty calls.
pub const HOOK_BATCH_SLICE_MESSAGES: usize = 256;
/// Short batching delay for urgent hook work: reporting offline recipients, recording that a receiver accepted items,
/// and waiting for reads that may fill a call.
pub const HOOK_LINGER: Duration = Duration::from_millis(5);
/// Time for which a call that is not full waits for more items, if the previous call had at least [`HOOK_BATCH`] stored
/// messages.
///
/// A full call usually ends in the middle of a channel's messages, and the remainder would otherwise need its own call.
/// The overhead of one call equals the cost of about a hundred messages.
pub const HOOK_PARTIAL_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Time for which online status changes are batched.
pub const STATUS_BATCH_DELAY: Duration = Duration::from_millis(100);
/// Backoff after the first failed hook call. Each further failure doubles it.
pub const HOOK_BACKOFF_MIN: Duration = Duration::from_millis(25);
/// Initial backoff of a *poison candidate*, that is, an item that failed when it was the only item in a call. Each
/// failure that counts toward [`HOOK_POISON_FAILURES_MAX`] doubles the backoff.
pub const HOOK_POISON_BACKOFF: Duration = Duration::from_millis(250);
/// Number of failures after which a poison candidate becomes a dead letter. A failure counts only if the receiver has
/// accepted another item since the candidate's previous failure.
pub const HOOK_POISON_FAILURES_MAX: u8 = 5;
/// Time after startup during which no item is abandoned for exceeding the max retry age, because the receiver may be
/// starting too.
pub const HOOK_STARTUP_GRACE: Duration = Duration::from_secs(600);
/// Minimum interval between two notifications to other shards that a receiver is healthy.
pub const HOOK_HEALTHY_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum total size in bytes of the items in one hook call. A call always has at least one item.
///
/// Encoded as JSON, a call stays below the 4 MiB that gRPC servers accept.
pub const HOOK_CALL_BYTES: usize = MIB;
/// Maximum number of log reads in flight per feed and shard.
pub const HOOK_READS_MAX: usize = 64;
/// Maximum size in bytes of one log read for a feed.
pub const HOOK_READ_BYTES: u32 = 256 * KIB as u32;
/// Number of bytes of a feed's items in memory at which no more items are read.
pub const HOOK_ITEMS_BYTES: usize = 8 * MIB;
/// Maximum number of hook tasks in memory per feed and shard. The others wait on disk. Large tasks count more than
/// once; see [`HOOK_TASK_UNIT_BYTES`].
pub const HOOK_TASKS_MAX: usize = 32_768;
/// A hook task counts as one extra task toward [`HOOK_TASKS_MAX`] for each multiple of this many bytes in its row.
pub const HOOK_TASK_UNIT_BYTES: usize = 256;
/// Maximum number of hook rows in one read, or changed by one slot command.
pub const HOOK_ROWS: usize = 512;
/// Maximum size in bytes of the hook rows in one read or slot command. At least one row is always included.
pub const HOOK_ROWS_BYTES: usize = 512 * KIB;
/// Number of channels that record their hook tasks in one turn. The number is raised if processing all waiting channels
/// would otherwise take longer than half of the batch delay.
pub const HOOK_CHANNELS_PER_TURN: usize = 32;
/// Maximum number of recently appended log rows that a shard caches for its feeds.
pub const RECENT_CACHE_ROWS: usize = 131_072;
/// Maximum total size in bytes of the recently appended log rows that a shard caches for its feeds.
pub const RECENT_CACHE_BYTES: usize = 32 * MIB;
/// Maximum number of recipients in one `msg.offline` event.
pub const OFFLINE_RECIPIENTS_MAX: usize = 512;
/// Maximum number of lists of offline recipients per channel that are not stored as hook tasks yet. At the limit, the
/// channel's pushes wait until the lists are stored.
pub const OFFLINE_LISTS_MAX: usize = 1_024;
/// Maximum number of online status changes (status lines) of one user that wait for a receiver. Above it, the oldest
/// line is dropped, except that the last line for each device flag is always kept.
pub const STATUS_LINES_MAX: usize = 1_024;
/// Time for which the `msg.offline` event of a transient message is retried.
pub const HOOK_TRANSIENT_RETRY_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of bytes of items for transient messages per feed and shard. Further items are dropped.
pub const HOOK_TRANSIENT_BYTES_MAX: usize = 16 * MIB;
/// Length in bytes to which the error text of a failed hook call is truncated.
pub const HOOK_ERROR_MAX: usize = 512;
/// Total time that all interceptors together have for one message.
pub const INTERCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of messages per shard that wait for interceptors. Further messages are rejected with `RateLimit`.
pub const INTERCEPT_QUEUE_MAX: usize = 8_192;
/// Maximum number of payload bytes per shard that wait for interceptors. Further messages are rejected with
/// `RateLimit`.
pub const INTERCEPT_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Maximum number of one sender's messages that a shard sends to interceptors concurrently. See also
/// [`intercept_concurrency`].
pub const INTERCEPT_CONCURRENCY: usize = 64;
/// Maximum number of one sender's messages that wait for interceptors in one channel.
pub const INTERCEPT_PER_CHANNEL_MAX: usize = PENDING_ACKS_MAX;
/// Divisor that gives one sender's share of [`INTERCEPT_QUEUE_MAX`] and [`INTERCEPT_QUEUE_BYTES_MAX`].
pub const INTERCEPT_SENDER_DIVISOR: usize = 4;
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

const _: () = {
    use wukong_proto::peer::{FRAME_MAX, PACK_ROWS_MAX};
    assert!(LINK_ITEM_MAX + 64 * KIB <= LINK_BULK_WINDOW, "every item must fit in an empty window");
    assert!(LINK_FRAME_BYTES + LINK_ITEM_MAX + LINK_PACK_BYTES <= FRAME_MAX);
    assert!(LINK_FRAME_BYTES <= LINK_DATA_WINDOW && LINK_CONTROL_WINDOW >= 2 * LINK_PACK_BYTES);
    assert!(
        SHARD_LINK_FRAGMENT_BYTES + KIB <= FRAME_MAX
            && SHARD_LINK_ACK_DELAY.as_millis() * 10 <= SHARD_LINK_STALL_TIMEOUT.as_millis()
    );
    // A fetch takes at most 97 bytes in a pack. Both the pack of heartbeats and the pack of fetches may be full.
    assert!(2 * (PACK_ROWS_MAX * (97 + 1) + KIB) <= LINK_PACK_BYTES);
    assert!(APPEND_BYTES_MAX + 256 * KIB <= LINK_ITEM_MAX);
    // The row with a message's events, and a log entry with all lane snapshots of a message, must fit in one append
    // batch.
    let names =
        (EVENT_LANES_MAX + 1) * (4 * EVENT_NAME_MAX + EVENT_ERROR_MAX + 64) + EVENT_IDS_MAX * (EVENT_NAME_MAX + 16);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + names <= APPEND_BYTES_MAX);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + EVENT_PAYLOAD_MAX + 64 * KIB <= wukong_proto::FRAME_BODY_MAX);
    assert!(CHANNEL_ID_MAX < LINK_CHANNEL_ID_MAX);
    assert!(ANTI_ENTROPY_BUCKETS == wukong_proto::peer::ANTI_ENTROPY_BUCKETS_MAX);
    assert!(ANTI_ENTROPY_RESPONSE_ROWS + ANTI_ENTROPY_PAGE as usize <= wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX);
    assert!(2 * (ANTI_ENTROPY_PAGE as usize + wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX) <= LOAD_KEYS_MAX);
};

const _: () = {
    // PKCS#7 padding adds 1 to 16 bytes, and base64 then turns every 3 bytes into 4.
    let ciphertext = 16 * (PAYLOAD_MAX / 16 + 1);
    assert!(4 * ciphertext.div_ceil(3) + RECV_OVERHEAD_MAX <= wukong_proto::FRAME_BODY_MAX);
    assert!(PAYLOAD_MAX < INBOUND_BYTES_MAX && INBOUND_BYTES_MAX < OUTBOUND_BYTES_MAX);
    // Output that is in flight when a connection starts lagging must fit: a catch-up page (a quarter of the threshold)
    // and one encoded message of maximum size.
    assert!(
        OUTBOUND_LAGGING_BYTES + OUTBOUND_LAGGING_BYTES / 4 + 3 * PAYLOAD_MAX / 2 + RECV_OVERHEAD_MAX
            < OUTBOUND_BYTES_MAX
    );
    assert!(PAYLOAD_MAX < APPEND_BYTES_MAX && APPEND_BYTES_MAX < UNCOMMITTED_BYTES_MAX);
    assert!(PAYLOAD_MAX + AUDIENCE_MAX * (UID_MAX + 2) + 4 * KIB < APPEND_BYTES_MAX);
    assert!(APPEND_ENTRIES_MAX >= CHANNEL_QUEUE_MAX);
    assert!(PENDING_ACKS_MAX < CHANNEL_QUEUE_MAX);
    // An address with unauthenticated connections cannot be evicted, so all such addresses must fit in the table.
    assert!(UNAUTHENTICATED_MAX < ADDRESSES_MAX);
    // A CONNECT with the longest token, device id and uid must fit. Its other fields take less than 80 bytes.
    assert!(TOKEN_MAX + DEVICE_ID_MAX + UID_MAX + 80 <= UNAUTHENTICATED_BYTES_MAX);
    assert!(IDLE_TIMEOUT.as_secs() >= 150, "the idle timeout must exceed the slowest client ping interval (120 s)");
    assert!(CALL_TIMEOUT.as_secs() >= SEND_TIMEOUT.as_secs());
    assert!(LOAD_KEYS_MAX >= READ_SET_MAX);
    assert!(3 * DELETE_PAGE <= READ_SET_MAX);
    // The lease margins must allow for a drift of 2% in each of the two clocks.
    assert!(LEASE_EXPIRY.as_millis() * 98 >= LEASE_DURATION.as_millis() * 102);
    assert!(
        LEASE_EXPIRY_AFTER_ELECTION.as_millis() * 98
            >= (LEASE_QUORUM_TIMEOUT.as_millis() + LEASE_DURATION.as_millis()) * 102
    );
    // The composed id of a person channel consists of two uids and an `@`.
    assert!(2 * UID_MAX < CHANNEL_ID_MAX);
};
