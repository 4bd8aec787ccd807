//! Limits and timeouts for search (docs/guide/search.md).

use std::time::Duration;

pub use wukong_client::search::{MATCH_COUNT_MAX, PAGE_SIZE_DEFAULT};

const MIB: usize = 1024 * 1024;

/// Maximum number of messages in one feed call, and therefore in one commit.
pub const BATCH_SIZE: u32 = 4_096;
/// Maximum number of ended lanes in one feed call. Each lane needs two reads.
pub const STREAM_BATCH_SIZE: u32 = 64;
/// Maximum number of in-flight calls per shard and feed. With two, one batch is read while the other is written.
pub const FEED_CONCURRENCY: u32 = 2;
/// Timeout for one feed call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The max retry age of the index feeds. It is effectively infinite, because the index needs every message, however
/// late.
pub const RETRY_AGE_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Size in bytes of messages and their stream texts at which a feed call is split into several commits.
pub const WRITE_BATCH_BYTES: usize = 4 * MIB;
/// Minimum interval between two batches for the index of one remote node. Each batch opens a connection, and its local
/// port cannot be reused for a minute.
pub const SEND_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Maximum retry backoff of an index feed in a cluster. A node that reconnects waits up to this long for the messages
/// that it missed.
pub const CLUSTER_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Interval at which an index that has caught up checks whether a peer link has changed.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of jobs in the queue of the writer thread.
pub const WRITE_QUEUE_MAX: usize = 128;

/// Size of the SQLite page cache of each connection, in KiB.
pub const CACHE_KIB: i64 = 32 * 1024;
/// Size in bytes to which the write-ahead log is truncated after a large commit.
pub const WAL_BYTES: usize = 16 * MIB;
/// File descriptors that the index uses: two per connection, one for the shared memory and one for the directory.
pub const FILE_DESCRIPTORS: u64 = 2 * (1 + QUERY_THREADS as u64) + 2;
/// Number of rowids reserved for each millisecond. This is far more messages than a node can store in that time.
pub const ROWS_PER_MS: i64 = 1 << 20;
/// Length of a period in seconds. The index stores the lowest and highest rowid of each period, to convert a time range
/// to a rowid range.
pub const PERIOD_SECONDS: i64 = 3_600;

/// Maximum number of characters of a word that are indexed and compared.
pub const WORD_CHARS_MAX: usize = 40;
/// Minimum length in characters for the last word of a query to match as a prefix. Shorter prefixes match too many
/// messages.
pub const PREFIX_CHARS_MIN: usize = 4;

/// Number of threads that run queries against the index.
pub const QUERY_THREADS: usize = 2;
/// Maximum number of in-flight queries. Further queries are rejected.
pub const CONCURRENT_QUERIES_MAX: usize = 64;
/// Timeout for the index lookup of a query, including the wait for a query thread.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of payload fields that a query can search or highlight.
pub const QUERY_FIELDS_MAX: usize = 8;
/// Maximum length in characters of the search text for one field.
pub const QUERY_CHARS_MAX: usize = 128;
/// Maximum number of payload types in a query.
pub const PAYLOAD_TYPES_MAX: usize = 64;
/// Maximum number of messages on one page.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Maximum size in bytes of the messages on one page. It equals the limit for one read of a channel log.
pub const PAGE_BYTES_MAX: usize = wukong_api::limits::SYNC_BYTES_MAX as usize;
/// Number of newest matches that pagination can reach.
pub const PAGINATION_DEPTH_MAX: usize = 10_000;
/// Maximum number of scopes (channel or participant terms) in one SQL statement. Each scope costs memory, and time for
/// every match.
pub const SCOPES_PER_STATEMENT_MAX: usize = 64;
/// Approximate cost of one scope in a statement, expressed as a number of scanned matches.
pub const MATCHES_PER_SCOPE: usize = 32;

/// Maximum number of in-flight requests to the shards for one query or for the rebuild.
pub const CONCURRENT_CORE_CALLS_MAX: usize = 32;
/// Interval between checks whether the node is ready and whether the index has caught up.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of consecutive polls with a backlog below one batch after which the index counts as caught up. On a busy
/// server, the backlog may never reach zero.
pub const CAUGHT_UP_POLLS: u32 = 50;
/// Backoff after a maintenance step has failed.
pub const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(1);
/// Interval at which expired messages are removed from the index.
pub const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of expired or deleted messages that are removed in one commit.
pub const DELETE_BATCH_ROWS: usize = 4_096;
