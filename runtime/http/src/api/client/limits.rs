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
pub const BURST: Duration = Duration::from_secs(5);
/// The maximum number of requests of one user whose responses are not completely written.
pub const USER_IN_FLIGHT_MAX: usize = 16;
/// An unfinished response counts as one more request in flight for each multiple of this size in bytes.
pub const RESPONSE_BYTES_PER_REQUEST: usize = 2 * 1024 * 1024;
/// The maximum number of requests that wait for the shards. It leaves most of a shard's call queue to the backend.
pub const SHARD_CALLS_MAX: usize = 512;
/// The maximum number of requests that wait for a shard to check their credential. Anyone can send such requests, so
/// they do not count toward [`SHARD_CALLS_MAX`].
pub const CREDENTIAL_LOOKUPS_MAX: usize = 256;
/// The maximum number of calls to the backend's token check. It leaves most connections to the backend for logins.
pub const TOKEN_CHECKS_MAX: usize = 64;
/// The maximum time for which a request waits at each of the three limits above.
pub const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum `limit` or `page_size` of a request.
pub const PAGE_SIZE_MAX: u64 = 200;
/// The maximum `limit` of a search.
pub const SEARCH_PAGE_SIZE_MAX: u64 = 100;
/// The maximum number of messages per conversation in `/conversation/sync`.
pub const RECENT_MESSAGES_MAX: u64 = 20;
/// The number of entries below which a rate limiter does not remove its idle entries.
pub const LIMITER_SWEEP_MIN: usize = 1_024;
