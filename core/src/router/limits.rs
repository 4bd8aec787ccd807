//! Limits of the routing protocols.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// The size of the deliveries that use up the credit for one target shard, in bytes. With the default credit, a
/// delivery consumes one more credit for each 4 KiB of its frame.
pub const DELIVERY_WINDOW_BYTES: u64 = 32 * MIB as u64;
/// Timeout of a *leader request* (a shard's request to a slot leader), including all attempts. A forwarded API call is
/// such a request.
pub const LEADER_REQUEST_TIMEOUT: Duration = CALL_TIMEOUT;
/// Maximum number of leader requests per shard, counted separately for outbound and inbound requests. Further requests
/// are rejected with `Busy`.
pub const LEADER_REQUESTS_MAX: usize = 131_072;
/// Maximum number of leader requests in flight per request queue. The requester has one queue for each slot and class
/// of request. Further requests wait in their queue.
pub const LEADER_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Maximum number of redirects that a leader request follows. After one more, it fails with `Busy`.
pub const LEADER_REDIRECTS_MAX: u32 = 2;
/// Time to wait for a former leader to report the outcome of in-flight writes, if the link to that leader is still up.
/// Later writes wait during this time, so that the order of writes is preserved.
pub const LEADER_REQUEST_GRACE: Duration = Duration::from_millis(250);
/// Time for which a list change from another node, and the calls held behind it, wait for the reply to its probe.
pub const REQUEST_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a read that met corrupt data waits for the slot's next leader before it fails.
pub const CORRUPT_LEADER_WAIT: Duration = Duration::from_secs(4);
/// Maximum number of bytes of SENDs buffered per slot while no credit is available for the slot's remote leader. Above
/// it, a SEND to that slot gets SENDACK `RateLimit`, unless it may wait (`congestion.rs`).
pub const FORWARD_BURST_BYTES: usize = PENDING_ACK_BYTES_MAX;
/// Time for which an owner waits for a former leader to report the outcome of in-flight SENDs, if the link to that
/// leader is still up. After this time, the outcome of these SENDs is unknown.
pub const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// Time after a `RateLimit` rejection for which later SENDs of the same send window may wait for the SENDs in flight.
/// After this time they are rejected too, because a second long wait in the channel's queue could exceed
/// `SEND_TIMEOUT`.
pub const FORWARD_RATE_LIMIT_WAIT: Duration = Duration::from_millis(500);
/// Time after any other rejection for which later SENDs of the same send window may wait for the SENDs in flight. After
/// this time they get `RateLimit`, for the same reason as with [`FORWARD_RATE_LIMIT_WAIT`].
pub const FORWARD_RETRY_WAIT: Duration = Duration::from_secs(2);
/// Share of its timeout, in percent, for which a client's SEND may wait for capacity. By default this covers a burst of
/// 5 s, and leaves time to store the message.
pub const BURST_WAIT_PERCENT: u32 = 55;
/// Bytes of SENDs that an owner may retry per `FORWARD_BACKOFF` at a congested channel that accepts nothing.
pub const CONGESTION_PROBE_BYTES: isize = 32 * KIB as isize;
/// Number of congested channels at which an owner may retry per `FORWARD_BACKOFF` while none of them accepts a SEND.
pub const CONGESTION_PROBES: usize = 256;
/// Time for which a channel counts as congested or overloaded after the last sign of that state.
pub const CONGESTION_TTL: Duration = Duration::from_secs(1);
/// Time for which a channel authority remembers a *gap*, that is, a SEND that it did not accept. To keep SENDs in
/// order, the authority also rejects the SENDs that the owner forwarded after the gap.
///
/// The value exceeds `SEND_TIMEOUT`, so the owner has stopped retrying the SEND when the gap is forgotten.
pub const SEND_GAP_TTL: Duration = Duration::from_secs(SEND_TIMEOUT.as_secs() + 1);
/// Maximum number of gaps that a shard records per [`SEND_GAP_TTL`]. Further gaps go into a Bloom filter.
pub const SEND_GAPS_MAX: usize = 262_144;
/// Maximum number of barriers in one set (`barriers.rs`). Above it, a failed SEND holds back no later one.
pub const SEND_BARRIERS_MAX: usize = 262_144;
/// Size in bits of the Bloom filter for the gaps above [`SEND_GAPS_MAX`] (2 MiB). With a million gaps in the filter,
/// 6% of the other forwarding attempts match it and are repeated.
pub const SEND_GAP_FILTER_BITS: usize = 1 << 24;
/// Number of hash buckets that track changes to users' allow and deny lists. Each bucket has a version number.
///
/// A change to one user's list invalidates the cached permission checks of all users in that user's bucket. A hash
/// collision is harmless: it only causes an extra request to repeat a check.
pub const CONTACT_CACHE_VERSION_BUCKETS: usize = 1_024;
/// Maximum number of users per shard that are cached as having neither flags nor lists. A full cache is cleared.
/// A small host divides it by `ShardConfig::queue_divisor`.
pub const CONTACT_CACHE_USERS_MAX: usize = 100_000;
/// Time for which a shard may use data that it cached from a node's slots (semantics 4.6.9). The lease starts when the
/// shard sends the lease request.
pub const LEASE_DURATION: Duration = Duration::from_secs(1);
/// Maximum time that credit for a remote shard waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_CREDIT_DELAY: Duration = Duration::from_millis(20);
