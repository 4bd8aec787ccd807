//! Limits and delays of the import.

use std::time::Duration;

/// The number of rows per request when reading a listing from the source server.
pub const PAGE_ROWS: usize = 500;
/// The maximum page size of a listing. Listings are paginated by creation time, so the page must grow if all its rows
/// have the same creation time.
pub const PAGE_ROWS_MAX: usize = 128_000;
/// The number of uids per request when reading or changing a list on the target server.
pub const UIDS_PER_CALL: usize = 5_000;
/// The number of read positions that are compared per request. The response includes the newest message of each
/// channel, and this many messages of any size fit in one response.
pub const POSITIONS_PER_CALL: usize = 50;
/// The maximum gap between consecutive seqs of a channel on the source server.
pub const SEQ_GAP_MAX: u64 = 100_000;
/// The maximum value of `--jobs`: the number of users or channels that are processed concurrently.
pub const JOBS_MAX: i64 = 128;
/// The delay before the first retry. It doubles after each attempt.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum delay between retries.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The import stops if healthy servers reject more than this many users or channels in a row, because the cause is then
/// unlikely to be the data.
pub const CONSECUTIVE_REFUSALS_MAX: usize = 20;
/// The maximum number of problems that are recorded per user or channel in one stage.
pub const PROBLEMS_MAX: usize = 20;
/// The interval between progress lines when there is no terminal for a progress bar.
pub const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The allowed clock skew. A message that expires within this many seconds may already have expired on the target
/// server, so it is not compared.
pub const CLOCK_SKEW_SECONDS: u64 = 60;
