//! Sizes, counts and times of an import.

use std::time::Duration;

/// Rows of a listing that the old server is asked for at once.
pub const PAGE_ROWS: usize = 500;
/// The same where all of a page were made at the same time, so that no next page can be named.
pub const PAGE_ROWS_MAX: usize = 128_000;
/// Uids of a list that are read or changed at the new server at once.
pub const UIDS_PER_CALL: usize = 5_000;
/// Read positions that are compared at once: their newest messages fit one answer, however long they are.
pub const POSITIONS_PER_CALL: usize = 50;
/// Seqs in a row that the old server may lack.
pub const SEQ_GAP_MAX: u64 = 100_000;
/// People or channels that are worked on at once.
pub const JOBS_MAX: i64 = 128;
/// Before a call is made again; it doubles.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest of these pauses.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// When healthy servers have refused so many people or channels in a row, these are not to blame.
pub const CONSECUTIVE_REFUSALS_MAX: usize = 20;
/// Problems that are noted of one person or channel in one step.
pub const PROBLEMS_MAX: usize = 20;
/// How often progress is written where there is no terminal for a bar.
pub const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
/// A message that expires within so many seconds may be gone by the new server's clock.
pub const CLOCK_SKEW_SECONDS: u64 = 60;
