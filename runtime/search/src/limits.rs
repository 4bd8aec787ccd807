//! Limits and timeouts for search (docs/guide/search.md).

use std::time::Duration;

pub use wukong_types::messages::search::{MATCH_COUNT_MAX, PAGE_SIZE_DEFAULT, PAYLOAD_TYPES_MAX, QUERY_FIELDS_MAX};

const MIB: usize = 1024 * 1024;

/// Maximum number of messages in one hook call that delivers messages to the index (a *feed call*), and therefore in
/// one commit.
pub const BATCH_SIZE: u32 = 4_096;
/// Maximum number of ended lanes (finished streams of updates to a message) in one feed call. Each lane needs two reads
/// from the shards: one for the message and one for its lanes.
pub const STREAM_BATCH_SIZE: u32 = 64;
/// Maximum number of in-flight calls per shard and feed. With two calls, a shard can read the next batch while the
/// index writes the previous one.
pub const FEED_CONCURRENCY: u32 = 2;
/// Timeout for one feed call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which the shards stop retrying a feed call. It is effectively infinite, because the index needs every
/// message, no matter how late it arrives.
pub const RETRY_AGE_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The messages of one feed call are written in several commits if they are large. A commit is made as soon as the
/// messages and the texts of their lanes reach this size in bytes.
pub const WRITE_BATCH_BYTES: usize = 4 * MIB;
/// Minimum interval between two batches for the index of one remote node. Each batch causes a commit on that node, so
/// fewer batches save disk syncs.
pub const SEND_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Maximum retry backoff of an index feed in a cluster. A node that reconnects waits up to this long for the messages
/// that it missed.
pub const CLUSTER_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Interval at which a node whose index has caught up checks whether a link to another node has changed.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of jobs in the queue of the writer thread.
pub const WRITE_QUEUE_MAX: usize = 128;

/// Size of the SQLite page cache of each connection, in KiB. A small host divides it by its buffer divisor.
pub const CACHE_KIB: i64 = 32 * 1024;
/// Size in bytes to which the write-ahead log is truncated after a large commit.
pub const WAL_BYTES: usize = 16 * MIB;
/// File descriptors that the index uses. There are two per connection: for each query thread, for the writer, for the
/// reads of the writer thread, and for the copy that a compaction writes. The shared memory and the directory use one
/// each.
pub const FILE_DESCRIPTORS: u64 = 2 * (QUERY_THREADS as u64 + 3) + 2;
/// Length of a period in seconds. For a large channel, the index stores the lowest and highest rowid of each period, to
/// convert a time range to a rowid range.
pub const PERIOD_SECONDS: i64 = 3_600;

/// Number of messages from which a channel has postings (an inverted index). A query scans a smaller channel.
pub const POSTINGS_ENTRIES_MIN: u64 = 1_024;
/// Maximum number of messages in a *block*, which is one row of the index. A query reads the whole block for each
/// candidate, so larger blocks make queries slower, especially those with several words.
pub const BLOCK_ENTRIES_MAX: usize = 8;
/// Maximum size in bytes of the texts and audiences in a block of several messages. An edit or a deletion writes them
/// again. Two such blocks fit into one SQLite page.
pub const BLOCK_BYTES_MAX: usize = 1_700;
/// Number of messages at which the *tail* of a channel gets postings. The tail has the newest messages, and every query
/// scans it.
pub const TAIL_ENTRIES_MAX: usize = 256;
/// Size in bytes of the text at which the tail of a channel gets postings.
pub const TAIL_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of grams that are remembered in order to omit the duplicates in a block.
pub const RECENT_GRAMS_MAX: usize = 4_096;
/// Maximum length in characters of a *gram*, which is a substring that has postings.
pub const GRAM_CHARS_MAX: usize = 3;
/// Maximum length of a gram in bytes of UTF-8. This allows two Chinese characters, which are as selective as three
/// Latin letters.
pub const GRAM_BYTES_MAX: usize = 6;
/// Maximum number of grams that a query looks up for one search text. Further grams would exclude few candidates.
pub const QUERY_GRAMS_MAX: usize = 8;

/// Number of threads that run queries against the index.
pub const QUERY_THREADS: usize = 2;
/// Time on a query thread from which a query is slow.
pub const SLOW_QUERY: Duration = Duration::from_millis(100);
/// Time after a slow query for which its user shares one thread with all other such users.
pub const SLOW_QUERY_TTL: Duration = Duration::from_secs(60);
/// The nice value of the threads that write and query the index, so that a search does not delay messages.
pub const THREAD_NICE: i32 = 5;
/// Maximum number of in-flight queries. Further queries are rejected.
pub const CONCURRENT_QUERIES_MAX: usize = 64;
/// Timeout for one index lookup of a query, including the wait for a query thread.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length in characters of the search text for one field.
pub const QUERY_CHARS_MAX: usize = 128;
/// Maximum number of messages on one page.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Maximum size in bytes of the messages on one page. It equals the limit for one read of a channel log.
pub const PAGE_BYTES_MAX: usize = wukong_api::limits::SYNC_BYTES_MAX as usize;
/// Maximum depth of pagination: pages can reach only this many of the newest matches.
pub const PAGINATION_DEPTH_MAX: usize = 10_000;

/// Maximum number of in-flight requests to the shards for one query or for the rebuild.
pub const CONCURRENT_CORE_CALLS_MAX: usize = 32;
/// Maximum number of messages whose lanes one query reads concurrently. The lanes of a message can have 512 KiB.
pub const CONCURRENT_LANE_READS_MAX: usize = 8;
/// Maximum number of slots whose channels a rebuild lists concurrently.
pub const REBUILD_SLOTS_MAX: usize = 16;
/// Number of channels from which a step of a rebuild includes no further slot.
pub const REBUILD_STEP_CHANNELS: usize = 512;
/// Interval at which a node checks whether it is ready and whether its index has caught up.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The index counts as caught up when its backlog (the messages not yet delivered to it) is empty, or has been smaller
/// than [`BATCH_SIZE`] in this many consecutive polls. The second condition is needed because the backlog of a busy
/// server may never be empty.
pub const CAUGHT_UP_POLLS: u32 = 50;
/// Backoff after a maintenance step has failed.
pub const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(1);
/// Interval of the maintenance steps while no rebuild is running.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of deleted messages that are removed in one commit.
pub const DELETE_BATCH_ROWS: usize = 4_096;
/// Maximum number of channel logs that one step of an erasure examines.
pub const PURGE_LOGS: usize = 4_096;
/// Maximum number of index entries that one step of an erasure examines.
pub const PURGE_SCAN_ROWS: usize = 100_000;
