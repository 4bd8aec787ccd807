//! Every size, count and time of search (docs/guide/search.md).

use std::time::Duration;

pub use wukong_client::search::{MATCH_COUNT_MAX, PAGE_SIZE_DEFAULT};

const MIB: usize = 1024 * 1024;

/// Messages of one call of the feed, and so of one commit.
pub const BATCH_SIZE: u32 = 4_096;
/// Ended lanes of one call. Each takes two reads.
pub const STREAM_BATCH_SIZE: u32 = 64;
/// Calls of one shard and feed that are under way: one is read while the other is written.
pub const FEED_CONCURRENCY: u32 = 2;
/// For one call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The index wants a message however late it comes.
pub const RETRY_AGE_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Bytes of messages, with the texts of their streams, from which on a call is written in parts.
pub const WRITE_BATCH_BYTES: usize = 4 * MIB;
/// Between two batches for the index of one other node, at least. Each takes a connection, whose port is not free again for a minute.
pub const SEND_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The longest pause of a feed in a cluster: a node that is back waits so long for what it has missed.
pub const CLUSTER_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often an index that has caught up looks whether a link has changed.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Jobs that wait for the writing thread.
pub const WRITE_QUEUE_MAX: usize = 128;

/// Pages that each connection to the index keeps in memory, in KiB.
pub const CACHE_KIB: i64 = 32 * 1024;
/// What the write-ahead log is cut back to after a large commit.
pub const WAL_BYTES: usize = 16 * MIB;
/// Files that the index has open: two for each connection, their shared memory, and the folder.
pub const FILE_DESCRIPTORS: u64 = 2 * (1 + QUERY_THREADS as u64) + 2;
/// Rowids for the messages of one millisecond: far more than a node can store in it.
pub const ROWS_PER_MS: i64 = 1 << 20;
/// The index knows the lowest and the highest rowid of each period of so many seconds.
pub const PERIOD_SECONDS: i64 = 3_600;

/// Characters of a word that count.
pub const WORD_CHARS_MAX: usize = 40;
/// From this length on the last word of a query may be the beginning of a word. Shorter beginnings are those of too many messages.
pub const PREFIX_CHARS_MIN: usize = 4;

/// Queries that read the index at once.
pub const QUERY_THREADS: usize = 2;
/// Queries that are under way; further ones are refused.
pub const CONCURRENT_QUERIES_MAX: usize = 64;
/// For waiting for the index and reading it.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Members of the payload that a query may search or highlight.
pub const QUERY_FIELDS_MAX: usize = 8;
/// Characters of what is searched for in one member.
pub const QUERY_CHARS_MAX: usize = 128;
/// Types of payloads in a query.
pub const PAYLOAD_TYPES_MAX: usize = 64;
/// Messages of a page.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Bytes of the messages of a page: one read of a log may have as many.
pub const PAGE_BYTES_MAX: usize = wukong_api::limits::SYNC_BYTES_MAX as usize;
/// Pages reach so many of the newest matches.
pub const PAGINATION_DEPTH_MAX: usize = 10_000;
/// Channels that one statement names. Each costs memory, and time with every match.
pub const SCOPES_PER_STATEMENT_MAX: usize = 64;
/// To name a channel in a statement costs about as much as to look at so many matches.
pub const MATCHES_PER_SCOPE: usize = 32;

/// Calls into the core that one query, or the rebuild, has under way.
pub const CONCURRENT_CORE_CALLS_MAX: usize = 32;
/// How often a rebuild looks whether the node is ready, and whether the index has caught up.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A busy server always owes something: after so many looks in a row that found less than a batch, the index has caught up.
pub const CAUGHT_UP_POLLS: u32 = 50;
/// The pause after upkeep has failed.
pub const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(1);
/// How often messages whose lifetime is over are taken out.
pub const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// How many of them with one commit.
pub const DELETE_BATCH_ROWS: usize = 4_096;
