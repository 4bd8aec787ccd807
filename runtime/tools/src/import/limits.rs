//! Limits and delays of `wukongim import`, which copies data from a source server to a target server.

use std::time::Duration;

/// The number of rows per request when reading a listing (a paginated list of users, devices, channels or
/// conversations) from the source server.
pub const PAGE_ROWS: usize = 500;
/// The maximum page size of a listing. Listings are paginated by creation time. If all rows of a page have the same
/// creation time, the import can only get past them by requesting a larger page.
pub const PAGE_ROWS_MAX: usize = 128_000;
/// The number of uids per request when reading or changing a member, deny or allow list on the target server.
pub const UIDS_PER_CALL: usize = 5_000;
/// The number of read positions that are compared per request. A read position is the seq up to which a user has read a
/// channel. The response includes the newest message of each channel, so this number must be small enough that the
/// response is not too large even if every message has the maximum size.
pub const POSITIONS_PER_CALL: usize = 50;
/// The number of messages per conversation that the import requests from the source to find deleted conversations. A
/// deletion is found only if the channel has received fewer messages since.
pub const DELETION_DEPTH: u64 = 20;
/// The maximum gap between consecutive seqs of a channel on the source server. It is limited because the import stores
/// a placeholder message for each missing seq.
pub const SEQ_GAP_MAX: u64 = 100_000;
/// The maximum value of `--jobs`: the number of users or channels that are processed concurrently.
pub const JOBS_MAX: i64 = 128;
/// The delay before the first retry. It doubles after each attempt.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum delay between retries.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The import stops if more than this many users or channels in a row fail because a healthy server keeps rejecting
/// their requests. After that many failures, the cause is probably the server and not the data.
pub const CONSECUTIVE_REFUSALS_MAX: usize = 20;
/// The maximum number of problems (such as differences between the servers) that are recorded per user or channel in
/// one stage of the import.
pub const PROBLEMS_MAX: usize = 20;
/// The interval between progress lines when there is no terminal for a progress bar.
pub const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The allowed difference between the clocks of this host and the target server. A message that expires within this
/// many seconds may already have expired on the target server, so it is not verified.
pub const CLOCK_SKEW_SECONDS: u64 = 60;
