//! Sizes, counts and times of backups.

use std::time::Duration;

const MIB: usize = 1 << 20;

/// A node holds its writes back at most so long while the others open their views.
pub const WRITE_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Views of one node. One more closes that which was not read for longest, since its command may have been killed.
pub const SNAPSHOTS_MAX: usize = 4;
/// A view that is not read for so long is closed.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Reads that wait for one view.
pub const QUEUED_READS_MAX: usize = 4 * WORKERS;
/// Ranges of one read.
pub const RANGES_MAX: usize = 1_024;
/// A read ends with the row that takes it beyond this.
pub const PAGE_BYTES: usize = MIB;
/// Of whoever reads for a backup: a tenth of a processor that is shared with a busy reactor.
pub const NICE: i32 = 10;

/// Slots that a command works on at once.
pub const WORKERS: usize = 4;
/// Entries of a slot's log whose rows are asked for together.
pub const REPLAY_BATCH_ENTRIES: usize = 256;
/// How often a server or a bucket is asked.
pub const ATTEMPTS_MAX: u32 = 5;
/// Before the second try; it doubles.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// For one request to a bucket.
pub const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// For a connection to it.
pub const S3_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Names in one answer of a bucket.
pub const S3_LIST_PAGE_KEYS: usize = 200;
/// How long a signature holds.
pub const S3_SIGNATURE_TTL: Duration = Duration::from_secs(900);
/// Between two lines of progress where there is no terminal.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// An object ends with the row that takes it beyond this.
pub const OBJECT_BYTES: usize = 4 * MIB;
/// A longer range is in no pack, so its digest is not worked out.
pub const DIGEST_BYTES_MAX: usize = 2 * OBJECT_BYTES;
/// Nothing longer is read from a repository.
pub const FILE_BYTES_MAX: usize = 64 * MIB;
/// Names in one folder of a repository.
pub const DIR_ENTRIES_MAX: usize = 1 << 24;
/// Rows of tables in one object, on average.
pub const OBJECT_ROWS_AVG: u32 = 2_048;
/// A pack is small below this.
pub const SMALL_PACK_BYTES: u64 = MIB as u64;
/// A slot with more small packs has them written anew as one, or each backup would add files for ever.
pub const SMALL_PACKS_MAX: usize = 8;
/// Rows of one family that a worker sorts in memory.
pub const SORT_BUFFER_BYTES: usize = 64 * MIB;
