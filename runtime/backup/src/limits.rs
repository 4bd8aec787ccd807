//! Size limits, counts and timeouts for backup and restore.
//!
//! An *object* is a compressed file in the backup repository. A *pack* is a batch of messages that is stored as an
//! object.

use std::time::Duration;

const MIB: usize = 1 << 20;

/// Maximum time that a node pauses writes while the other nodes open their snapshots.
pub const WRITE_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of open snapshots per node. Opening another one closes the least recently used snapshot instead of
/// failing, because the old snapshots may have been left open by backup commands that were killed.
pub const SNAPSHOTS_MAX: usize = 4;
/// Time without reads after which a snapshot is closed.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of queued read requests per snapshot.
pub const QUEUED_READS_MAX: usize = 4 * WORKERS;
/// Maximum number of key ranges in one read request.
pub const RANGES_MAX: usize = 1_024;
/// Target size of a read response. The response ends after the row that makes it reach this size.
pub const PAGE_BYTES: usize = MIB;
/// Nice value of backup threads. With this value, a backup thread gets about a tenth of a CPU that it shares with a
/// busy shard thread (a thread that processes messages).
pub const NICE: i32 = 10;

/// Maximum number of stores that a backup reads: one for each node, and one that a repair has replaced.
pub const STORES_MAX: usize = wukong_api::limits::BOOTSTRAP_NODES_MAX + 1;
/// Number of slots that a command processes in parallel.
pub const WORKERS: usize = 4;
/// Number of entries of a slot's Raft log that a backup replays as one batch. The rows that these entries read are
/// fetched together.
pub const REPLAY_BATCH_ENTRIES: usize = 256;
/// Time for which a failing request to the server is retried. It is short, because a restart of the server closes the
/// snapshot anyway.
pub const SERVER_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the first retry. Doubles with each further retry.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum delay between two retries.
pub const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Number of reads after which a file with a wrong checksum counts as corrupt. The first read may have been corrupted
/// in transit.
pub const READ_ATTEMPTS: usize = 2;
/// Target size of the reused objects that a backup with `--sample` reads back to check them.
pub const READ_BACK_BYTES: u64 = 256 * MIB as u64;
/// Maximum number of consecutive backups that together read back all reused objects. A power of two, at most 256.
pub const READ_BACK_PERIOD_MAX: u64 = 32;
/// Maximum number of age recipients. Each recipient adds at most 2 KiB to every encrypted file.
pub const RECIPIENTS_MAX: usize = 16;
/// Timeout for one S3 request.
pub const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for connecting to S3.
pub const S3_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of keys in one S3 list response.
pub const S3_LIST_PAGE_KEYS: usize = 200;
/// Validity period of a presigned S3 URL.
pub const S3_SIGNATURE_TTL: Duration = Duration::from_secs(900);
/// Interval between retry notices, and between progress lines when stderr is not a terminal.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Target uncompressed size of an object. The object ends after the row that makes it reach this size.
pub const OBJECT_BYTES: usize = 4 * MIB;
/// Maximum number of bytes that the server hashes for the digest of one key range. A backup uses the digest to check
/// that the messages in a pack are unchanged. No pack is this large, so the limit does not affect the result.
pub const DIGEST_BYTES_MAX: usize = 2 * OBJECT_BYTES;
/// Maximum size of a file that is read from a repository.
pub const FILE_BYTES_MAX: usize = 64 * MIB;
/// Maximum number of files in one repository directory.
pub const DIR_ENTRIES_MAX: usize = 1 << 24;
/// Average number of table rows per object.
pub const OBJECT_ROWS_AVG: u32 = 2_048;
/// Compressed size below which a pack counts as small.
pub const SMALL_PACK_BYTES: u64 = MIB as u64;
/// Maximum number of small packs that a backup reuses per slot. If a slot has more, the messages of all its small packs
/// are written again into larger packs. Without this limit, the number of files would grow with every backup.
pub const SMALL_PACKS_MAX: usize = 8;
/// Maximum size of the rows that a restore worker sorts in memory, per column family.
pub const SORT_BUFFER_BYTES: usize = 64 * MIB;
/// A sort buffer also gets at most the memory divided by this number. Each worker fills several buffers at once, and
/// needs about as much again to sort them.
pub const SORT_BUFFER_MEMORY_DIVISOR: u64 = 16 * WORKERS as u64;
/// Number of rows that the first start after a restore collects before it writes them.
pub const ADOPT_BATCH_ROWS: usize = 65_536;
/// Maximum seq above which new channels start after a salvage that lost the names of channels. The iOS SDK supports
/// only about 4.29 million seqs per channel.
pub const SALVAGE_SKIP_MAX: u64 = 1_000_000;
/// Number of leading key bytes that the search for the end of a corrupt block distinguishes.
pub const SEARCHED_KEY_BYTES: usize = 256;

/// Maximum number of messages at the start of a log without a head row that are searched in other logs.
pub const COMPARED_MESSAGES_MAX: usize = 1024;
