//! Limits and delays of retention and erasure. A *pass* is one periodic run that enforces the retention rules of the
//! channels.

use std::time::Duration;

/// The maximum number of attempts for an API request to a shard that fails temporarily.
pub const ATTEMPTS_MAX: u32 = 20;
/// The maximum number of attempts to truncate the log of a slot that is catching up with its leader.
pub const TRUNCATE_ATTEMPTS_MAX: u32 = 60;
/// The delay between attempts.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Throttles passes, deletions and erasures, which delete messages in small steps. After each step, the job sleeps for
/// this multiple of the step's duration, but at most for [`RETRY_DELAY`].
pub const THROTTLE_FACTOR: u32 = 3;
/// The number of deleted messages from which a deletion request is throttled.
pub const THROTTLE_MESSAGES_MIN: u64 = 1_000;
/// The minimum sleep after a deletion step. Shorter delays are below the timer resolution, so they are added up until
/// they reach this value.
pub const THROTTLE_DELAY_MIN: Duration = Duration::from_millis(2);
/// The maximum delay between startup and the first pass.
pub const FIRST_PASS_DELAY_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent jobs that API requests have started: deletions, erasures, passes and compactions.
/// Additional requests wait.
pub const CONCURRENT_JOBS_MAX: usize = 32;
/// The maximum number of scans that one erasure runs concurrently. Each scan covers one slot, and has at most one
/// request in flight.
pub const CONCURRENT_SCANS_MAX: usize = 32;

/// Like [`CONCURRENT_SCANS_MAX`], for scans that cover only one table of a slot. An erasure scans five in every slot.
pub const CONCURRENT_TABLE_SCANS_MAX: usize = 5 * CONCURRENT_SCANS_MAX;
/// The maximum number of table scans of all erasures together. It leaves half of a shard's call queue to other callers.
pub const NODE_TABLE_SCANS_MAX: usize = wukong_net::inbox::CALLS_WAITING_MAX / 2;
/// The maximum number of concurrent steps of a pass. Each may read a page of messages.
pub const PASS_STEPS_MAX: usize = 32;
/// The maximum number of rows that the concurrent steps of one erasure or pass read. A single step may exceed it.
pub const BATCH_ROWS_MAX: u64 = 1_024;
/// The number of rows that a deletion step reads besides its messages, approximately.
pub const STEP_METADATA_ROWS: u64 = 8;
