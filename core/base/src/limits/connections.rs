//! Limits for client connections: timeouts, buffers, field lengths, rate limits, RECV retries and presence.
//!
//! A RECV is the frame that delivers a message to a client. *Presence* is the knowledge of which connections a user
//! has. The *owner* of a connection is the shard that holds its socket. The *user authority* is the shard that leads
//! the user's *slot* (a Raft group that holds one partition of the users and channels).

use super::{KIB, MIB};
use core::time::Duration;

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
/// Delay before a connection is closed after a token update has kicked it (semantics 3.3.1).
///
/// A token update names a user, a device type and a device level. If the level is *master*, the update kicks all of the
/// user's connections that have this device type.
pub const TOKEN_KICK_CLOSE_DELAY: Duration = Duration::from_secs(10);
/// Time that a graceful shutdown has to finish in-flight commits.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Time that connections closed at the end of [`SHUTDOWN_GRACE`] have to read their remaining output.
pub const SHUTDOWN_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of channels per write batch of the *shutdown flush*. This flush stores each channel's head row (the
/// summary of its log).
pub const SHUTDOWN_FLUSH_BATCH: u32 = 4_096;
/// Delay before the shutdown flush revisits channels that were still pushing messages to their recipients.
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
/// Default maximum total size in bytes of all output buffers of a shard. Above it, the connection with the largest
/// buffer is closed. The server replaces this default with the shard's share of `--max-output-buffer`.
pub const OUTPUT_BUFFER_TOTAL_MAX: usize = 256 * MIB;
/// Maximum number of lagging connections per shard. Further connections that start lagging are closed.
pub const LAGGING_CONNS_MAX: usize = 1_000;
/// Maximum number of missed messages (see [`OUTBOUND_LAGGING_BYTES`]) of a connection that has been lagging for
/// [`LAGGING_TIMEOUT`]. Above it, the connection is closed, and the client has to fetch the messages from the history.
pub const MISSED_MESSAGES_MAX: usize = 1_024;
/// Factor by which [`MISSED_MESSAGES_MAX`] is multiplied until a connection has been lagging for [`LAGGING_TIMEOUT`].
/// Until then, the server assumes that the client is still reading. Tracking one missed message takes 24 bytes.
///
/// After a server crash, messages are redelivered in a burst. If a client kept up before the crash, the multiplied
/// limit is larger than that burst, so the client is not disconnected.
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
/// [`READ_RETRY_INTERVAL`](super::READ_RETRY_INTERVAL).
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
/// During a pause, PINGs and other frames wait in the socket too. The limit is short so that the server keeps handling
/// frames, because a client that gets no PONG times out.
pub const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Number of usage reports per second from a connection that sends exactly at the rate limit.
///
/// A connection reports its usage to the user authority whenever it has used 1/N of the per-second quota, where N is
/// this value.
pub const RATE_REPORTS_PER_SECOND: u64 = 100;

// RECV retries

/// Maximum number of payload bytes of RECVs without a RECVACK per connection. Further RECVs are sent without retry
/// tracking.
pub const UNACKED_BYTES_MAX: usize = 4 * MIB;
/// Threshold for the total payload bytes of a shard's RECVs that have no RECVACK yet. Above it, each connection may
/// track only an equal share of this value for retries.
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

/// Maximum number of connections per uid. Above it, the user's oldest connection with the device level *slave* is
/// closed, or the oldest *master* connection if there is no slave.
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
/// Maximum number of logins per shard that are waiting for storage reads. The same limit applies separately to logins
/// that are waiting for a quorum to confirm the slot's leader. The connection of a further login is closed, and the
/// client reconnects.
pub const LOGINS_MAX: usize = 16_384;
/// Maximum number of connections in one presence resync message. In a *presence resync*, the owners report their
/// connections to a new slot leader.
pub const PRESENCE_RESYNC_PAGE: usize = 512;
/// Time for which a new slot leader waits for the presence resyncs of the nodes that are connected to it. After this
/// time, the leader continues without the missing resyncs.
pub const PRESENCE_RESYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a slot leader proposes its `PresenceWatermarks` again after the proposal failed. The watermarks
/// identify connections that may have missed a push or a kick.
pub const PRESENCE_WATERMARKS_BACKOFF: Duration = Duration::from_millis(100);
/// Time after which a node closes a connection if the node cannot reach a quorum, or cannot reach the leader of the
/// user's slot.
pub const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time over which the closing of connections is spread after a partition, so that their clients do not all log in to
/// the other nodes at once.
pub const PARTITION_CLOSE_JITTER: Duration = Duration::from_secs(2);
/// Rate limit for the failed logins of one IP address at a node: on average, one failure per this interval. If failures
/// are more frequent, the responses are delayed.
pub const FAILED_LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// Time window that determines how many failed logins in a burst get a response without delay.
///
/// Each shard allows an IP address `1 + window / (FAILED_LOGIN_INTERVAL * shards)` such failures, which is ten on a
/// node with one shard. The responses to further failures are delayed.
pub const FAILED_LOGIN_BURST_WINDOW: Duration = Duration::from_secs(9);
/// Maximum delay of the response to a failed login. Clients time out after 5 s.
pub const FAILED_LOGIN_DELAY_MAX: Duration = Duration::from_secs(4);
/// Number of failed logins as the manager that a shard allows an IP address in a burst. Beyond it, the shard rejects
/// such logins without checking their token.
pub const MANAGER_GUESS_BURST: u32 = 10;
/// Rate limit for the failed logins as the manager of one IP address at a node: on average, one per this interval.
pub const MANAGER_GUESS_INTERVAL: Duration = Duration::from_secs(6);
/// Maximum number of IP addresses that a shard tracks. Idle entries are evicted as new ones are added. At the limit,
/// new addresses are exempt from per-address limits.
pub const ADDRESSES_MAX: usize = 65_536;
