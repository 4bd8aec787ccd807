//! The limits of the client API. All of them apply to one node.

use std::time::Duration;

/// The maximum number of open connections. At the limit, an idle connection is closed to accept a new one.
pub const CONNECTIONS_MAX: usize = 4_096;
/// The maximum number of open connections if only the chat page has enabled the client API.
pub const CHAT_PAGE_CONNECTIONS_MAX: usize = 64;
/// The maximum size of a request body in bytes. It fits the largest payload in Base64.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size in bytes of all request bodies in memory, not counting the first 64 KiB of each.
pub const BODIES_BYTES_MAX: usize = 32 * BODY_BYTES_MAX;
/// A request counts once more toward the rate limit for each multiple of this body size in bytes. This limits the data
/// that a user can write with edits.
pub const BODY_BYTES_PER_REQUEST: usize = 32 * 1024;
/// A user may make the requests that the rate limit allows for this time in one burst.
pub const BURST: Duration = wukong_api::limits::USER_REQUEST_BURST;
/// The maximum number of requests of one user whose responses are not completely written.
pub const USER_IN_FLIGHT_MAX: usize = 16;
/// The maximum number of requests of one user that run a handler, or hold a large body or a response. Others wait.
pub const USER_RUNNING_MAX: usize = 2;
/// The maximum time for which a request waits at [`USER_RUNNING_MAX`].
pub const USER_QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size in bytes above which a body is read only when its request may run.
pub const SMALL_BODY_BYTES: usize = 64 * 1024;
/// The size of a response in bytes that costs as much as one request.
pub const RESPONSE_BYTES_PER_REQUEST: usize = 64 * 1024;
/// The number of named users or groups that cost as much as one request.
pub const ITEMS_PER_REQUEST: usize = 10;
/// The time that costs as much as one request, for a route that reads all conversations of the user.
pub const SCAN_TIME_PER_REQUEST: Duration = Duration::from_millis(5);
/// The maximum part of [`BURST`] that the duration of one request can use up. The duration includes stalls of the
/// server, which the user has not caused.
pub const SCAN_COST_MAX: Duration = Duration::from_secs(1);
/// The maximum time by which the cost of a user's finished requests delays the next one.
pub const COST_DELAY_MAX: Duration = Duration::from_secs(5);
/// The maximum time for which a request waits for other users with expensive requests, whose slots may be stalled.
pub const COST_TURN_WAIT: Duration = Duration::from_secs(1);
/// The minimum budget for large responses in bytes. It fits the unread responses of ten users (up to 16 MiB each), and
/// the reservation of a conversation sync.
pub const RESPONSES_BYTES_MIN: usize = (10 * USER_RUNNING_MAX * 16 + 96) * 1024 * 1024;
/// The number of connections of one user above which they are the first to be closed at [`CONNECTIONS_MAX`].
pub const USER_CONNECTIONS_SOFT_MAX: usize = 32;
/// The maximum number of correct `Basic` credentials that are remembered, to exempt them from their address's throttle.
pub const KNOWN_CREDENTIALS_MAX: usize = 65_536;
/// The maximum number of requests that wait for the shards. It leaves most of a shard's call queue to the backend.
pub const SHARD_CALLS_MAX: usize = 512;
/// The maximum number of requests that wait for a shard to check their credential. Anyone can send such requests, so
/// they do not count toward [`SHARD_CALLS_MAX`].
pub const CREDENTIAL_LOOKUPS_MAX: usize = 256;
/// The maximum number of calls to the backend's token check. It leaves most connections to the backend for logins.
pub const TOKEN_CHECKS_MAX: usize = 64;
/// The maximum time for which a request waits at each of the three limits above, and at its address's throttle.
pub const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of links to files that the shards check at a time.
pub const DOWNLOADS_MAX: usize = 64;
/// The part of [`DOWNLOADS_MAX`] that one address can use.
pub const ADDRESS_DOWNLOADS_MAX: usize = 4;
/// The number of queues to which the addresses of downloads are hashed.
pub const DOWNLOAD_QUEUES: usize = 1_024;
/// The delays between the checks of a file that has no message yet. SDKs show an image while they are still sending it.
pub const LINK_DELAYS_MS: [u64; 3] = [100, 300, 600];
/// The number of entries below which a rate limiter does not remove its idle entries.
pub const LIMITER_SWEEP_MIN: usize = 1_024;
/// The maximum number of allowed reactions that an error lists.
pub const REACTIONS_IN_ERROR_MAX: usize = 20;
