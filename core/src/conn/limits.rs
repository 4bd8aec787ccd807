//! Limits of client connections: timeouts, buffers, rate limits, RECV retries and presence.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Time within which a new connection must send a complete CONNECT. Otherwise it is closed.
pub const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// Time within which a received CONNECT must be accepted or rejected. Otherwise the connection is closed without a
/// CONNACK.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces [`AUTH_TIMEOUT`] for the Flutter SDK, which has no timeout and never repeats a login.
pub const FLUTTER_AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a login that could not be decided is checked again.
pub const LOGIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of connections per shard that stay open after a rejected login. Above it, the oldest one is closed.
pub const REFUSED_CONNS_MAX: usize = 1_024;
/// Maximum number of bytes buffered while a CONNECT is being processed. Above it, the connection is closed.
///
/// The limit leaves space for one full read after the CONNECT.
pub const AUTH_BUFFER_BYTES_MAX: usize = 2 * UNAUTHENTICATED_READ_BYTES;
/// Maximum number of unauthenticated connections per shard whose first read had no complete CONNECT. Above it, an
/// older one is closed. Only these connections can hold more than `UNAUTHENTICATED_READ_BYTES`: a partial CONNECT and a
/// partial WebSocket message each, or 160 MiB in total.
pub const FRAGMENTED_CONNECTS_MAX: usize = 4_096;
/// Maximum number of lagging connections per shard. Further connections that start lagging are closed.
pub const LAGGING_CONNS_MAX: usize = 1_000;
/// Factor by which `MISSED_MESSAGES_MAX` is multiplied until a connection has been lagging for [`LAGGING_TIMEOUT`].
/// Until then, the server assumes that the client is still reading. Tracking one missed message takes 24 bytes.
///
/// After a server crash, messages are redelivered in a burst. If a client kept up before the crash, the multiplied
/// limit is larger than that burst, so the client is not disconnected.
pub const MISSED_READING_FACTOR: usize = 16;
/// Time after which the server assumes that a lagging client has stopped reading. At 100 KB/s, it takes about this long
/// to drain half of `OUTBOUND_LAGGING_BYTES`.
pub const LAGGING_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of consecutive failed catch-up reads after which the connection is closed.
///
/// A read fails if the channel is not being served or the store cannot read it. It is retried every
/// `READ_RETRY_INTERVAL`.
pub const CATCH_UP_ATTEMPTS_MAX: u8 = 20;
/// Maximum number of PINGs per second on one connection. Above it, the connection is read more slowly. Clients normally
/// send one per minute.
pub const PINGS_PER_SECOND: u32 = 100;
/// Maximum number of requests to mark as read that one user's connections on a shard have in flight.
pub const USER_MARK_READS_MAX: usize = 16;
/// Maximum number of such requests of all users, which is divided among the shards of a node. It leaves most of a
/// leader's call queue to the backend.
pub const NODE_MARK_READS_MAX: usize = 512;
/// Minimum part of [`NODE_MARK_READS_MAX`] that a shard gets, so that a few users cannot use it up.
pub const SHARD_MARK_READS_MIN: usize = 64;
/// Number of batches in which one connection reports a whole daily budget of stored bytes.
pub const BUDGET_REPORTS: u64 = 1_024;
/// Number of usage reports per second from a connection that sends exactly at the rate limit.
///
/// A connection reports its usage to the user authority whenever it has used 1/N of the per-second quota, where N is
/// this value.
pub const RATE_REPORTS_PER_SECOND: u64 = 100;
/// Replaces [`RATE_REPORTS_PER_SECOND`] for untrusted users.
pub const STRICT_RATE_REPORTS_PER_SECOND: u64 = RATE_REPORTS_PER_SECOND / STRICT_RATE_DIVISOR as u64;
/// Remaining throttle time above which no SEND of an untrusted user passes between two pauses. Otherwise each
/// connection could send the largest payload once per `RATE_LIMIT_PAUSE_MAX`.
pub const FULL_PAUSE_THRESHOLD: Duration = Duration::from_secs(10);
/// The protocol version of the Flutter and Android SDKs.
pub const MOBILE_SDK_VERSION: u8 = 4;
/// Maximum number of retries of one RECV.
pub const RECV_RETRIES_MAX: u8 = 5;
/// Size in bytes of the uids and device ids at which a page of a presence resync ends. In a *presence resync*, the
/// owners report their connections to a new slot leader. An owner has one page in flight per slot.
pub const PRESENCE_RESYNC_PAGE_BYTES: usize = 64 * KIB;
/// Time after which a node closes a connection if the node cannot reach a quorum, or cannot reach the leader of the
/// user's slot.
pub const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time over which the closing of connections is spread after a partition, so that their clients do not all log in to
/// the other nodes at once.
pub const PARTITION_CLOSE_JITTER: Duration = Duration::from_secs(2);
/// Delay from the withdrawal of an impaired node until it closes its first connection. If the other nodes have the same
/// problem, the node learns that within this time and keeps its clients.
pub const SHED_DELAY: Duration = Duration::from_secs(1);
/// Time over which a node that has withdrawn closes its connections.
pub const SHED_DURATION: Duration = Duration::from_secs(2);
/// Delay from the start of a drain until it closes the first session, so that the other nodes and the load balancers
/// stop sending clients first. It is part of the drain time, and at most half of it.
pub const DRAIN_DELAY: Duration = Duration::from_secs(1);
/// Maximum time that a drain takes for each session of the node, so that a node with few sessions stops quickly.
pub const DRAIN_CLOSE_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// Interval between the steps in which a node that has withdrawn or drains closes its connections.
pub const SHED_INTERVAL: Duration = Duration::from_millis(50);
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
/// Rate limit for the wrong manager tokens that one IP address sends to a node: on average, one per this interval.
pub const MANAGER_GUESS_INTERVAL: Duration = Duration::from_secs(6);
/// Rate limit for the unsuccessful token checks that one IP address causes at a node: on average, one per this
/// interval. Above it, the address's connections are closed without a check, and their clients reconnect.
pub const TOKEN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of IP addresses that a shard tracks. Idle entries are evicted as new ones are added. At the limit,
/// new addresses are exempt from per-address limits.
pub const ADDRESSES_MAX: usize = 65_536;
/// Maximum number of anonymous visitors, and of their addresses, that a shard tracks. At the limit, new ones are
/// refused.
pub const ANONYMOUS_ENTRIES_MAX: usize = 65_536;
/// Factor by which the messages and bytes of all anonymous visitors together may exceed the limits of one address.
pub const ANONYMOUS_TOTAL_FACTOR: u64 = 64;
/// Upper bound in bytes for a RECV frame without its payload: the setting byte, seven strings with their lengths, and
/// the ids. The payload is the base64 of the padded ciphertext.
pub const RECV_OVERHEAD_MAX: usize = 64 * KIB;
/// Number of recent messages for which a shard remembers the *origin*, the connection that sent the
/// message.
///
/// A message is normally not delivered to its origin. The exception is a message that a new leader redelivers after its
/// origin was forgotten: the connection may then receive its own message.
pub const ORIGINS_MAX: usize = 65_536;
/// Maximum number of ids of deleted messages that a shard remembers, to stop their pushes and RECV retries. The ids of
/// the oldest messages are dropped first.
pub const DELETED_IDS_MAX: usize = 65_536;
/// Maximum number of these ids that are sent to each shard of a node when a link to that node opens.
pub const DELETED_IDS_RESENT_MAX: usize = 8_192;

const _: () = {
    // PKCS#7 padding adds 1 to 16 bytes, and base64 then turns every 3 bytes into 4.
    let ciphertext = 16 * (PAYLOAD_MAX / 16 + 1);
    assert!(4 * ciphertext.div_ceil(3) + RECV_OVERHEAD_MAX <= wukong_proto::FRAME_BODY_MAX);
    // The table of IP addresses cannot evict an address that has unauthenticated connections, so all such addresses
    // must fit in the table.
    assert!(UNAUTHENTICATED_MAX < ADDRESSES_MAX);
    // A CONNECT with the longest token, device id and uid must fit. Its other fields take less than 80 bytes.
    assert!(TOKEN_MAX + DEVICE_ID_MAX + UID_MAX + 80 <= UNAUTHENTICATED_BYTES_MAX);
};
/// The bytes of a SEND, SUB or RECVACK, besides the encoded payload, for which an untrusted user is not charged.
pub const FRAME_OVERHEAD_FREE: usize = 2_048;
