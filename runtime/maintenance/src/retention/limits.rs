//! Limits and delays of retention and erasure. A *pass* is one periodic run that enforces the retention rules of the
//! channels.

use crate::pacing::BATCH_COST_MAX;
use std::time::Duration;

/// The maximum number of attempts for an API request to a shard that fails temporarily.
pub const ATTEMPTS_MAX: u32 = 20;
/// The maximum number of attempts to truncate the log of a slot that is catching up with its leader.
pub const TRUNCATE_ATTEMPTS_MAX: u32 = 60;
/// The delay between attempts.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of deleted messages from which a deletion request is throttled.
pub const THROTTLE_MESSAGES_MIN: u64 = 1_000;
/// The maximum delay between startup and the first pass.
pub const FIRST_PASS_DELAY_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent jobs that API requests have started: deletions, erasures, passes and compactions.
/// Additional requests wait.
pub const CONCURRENT_JOBS_MAX: usize = 32;
/// The maximum number of slots that one job works on. It includes all slots, so that unavailable ones delay no other.
pub const SLOTS_MAX: usize = wukong_util::limits::SLOTS as usize;
/// The maximum number of tables that one erasure scans concurrently. An erasure scans five in every slot.
pub const CONCURRENT_TABLE_SCANS_MAX: usize = 160;
/// The maximum number of table scans and list changes of all erasures together. It leaves half of a shard's call queue
/// to other callers.
pub const NODE_TABLE_SCANS_MAX: usize = wukong_net::inbox::CALLS_WAITING_MAX / 2;
/// The maximum number of lists of one slot from which an erasure removes a user concurrently.
pub const ERASE_LISTS_MAX: usize = 4;
/// The maximum number of channels of one slot in which an erasure deletes messages concurrently.
pub const ERASE_CHANNELS_MAX: usize = 16;
/// The cost of listing one page of channels for an erasure. It is one scan, which is cheap compared with their steps.
pub const ERASE_LISTING_COST: u64 = 8;
/// The maximum number of deletion steps in one batch of a pass. Each may read a page of messages.
pub const PASS_STEPS_MAX: usize = 32;
/// The minimum cost of a deletion step of a pass.
pub const PASS_STEP_COST_MIN: u64 = BATCH_COST_MAX / PASS_STEPS_MAX as u64;
/// The cost of checking one page of a slot's channels or hook rows.
pub const PASS_SCAN_COST: u64 = BATCH_COST_MAX / 8;
/// The number of rows that a deletion step reads besides its messages, approximately.
pub const STEP_METADATA_ROWS: u64 = 8;
