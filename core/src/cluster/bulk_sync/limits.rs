//! Limits of bulk sync.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Interval at which a slot leader checks whether the replicas that are in sync still respond.
pub const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a pass checks the channels that their Raft groups repair.
pub const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of channels under repair by their Raft groups at which a pass stops comparing further channels.
pub const SYNC_DELEGATED_MAX: usize = 1_024;
/// Maximum number of channels that wait to be compared again in one pass. Above it, the whole slot is scanned again.
pub const SYNC_DEFERRED_MAX: usize = 4_096;
/// Maximum number of unresolved channels with which a pass counts toward a majority for the other channels of its slot.
pub const SYNC_UNRESOLVED_MAX: usize = 64;
/// Time after which a pass repeats a request, or compares its delegated channels again if none of them has finished.
pub const SYNC_PROGRESS_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before a request, the comparison of a channel or a whole pass is repeated. It doubles with each failure.
pub const SYNC_RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// Retry delay at which a replica that was in sync counts as out of sync. It is reached after four failures.
pub const SYNC_RETRY_DELAY_PERSISTENT: Duration = Duration::from_secs(1);
/// Maximum delay before a retry.
pub const SYNC_RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Time for which a one-way pass counts after it first becomes idle. The next pass retries the skipped writes.
pub const SYNC_ONE_WAY_VALIDITY: Duration = Duration::from_secs(15);
/// Minimum interval between two reports of a follower that it has dropped log entries of a slot.
pub const SYNC_MISSED_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the target of a leadership transfer trusts the previous leader's list of in-sync replicas.
pub const SYNC_INHERIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests that a shard serves concurrently. A leader has one request in flight per shard and peer.
pub const SYNC_JOBS_MAX: usize = 128;
/// Number of channels in the first chunk of a pass. The number doubles as long as all channels fit in their chunk.
pub const SYNC_CHUNK_CHANNELS_INITIAL: usize = 8;

/// Bytes that are charged against the sync rate for each compared channel, so that the rate also limits CPU use.
pub const SYNC_COMPARE_COST: u64 = KIB as u64;
/// Bytes that are charged against the sync rate for each channel of a chunk, in addition to its data. With the default
/// rate, a node copies at most about 4,500 channels per second.
pub const SYNC_PART_COST: u64 = 6 * KIB as u64;
/// Factor by which a shard compares and copies small channels faster for a move than a whole node does otherwise. Only
/// a few slots move at a time, so most shards do not use their part of the rate. With the default rate, a shard moves
/// about 12,000 channels per second to one new replica, or 7,000 to two, including the barrier. Data bytes are always
/// charged in full.
pub const SYNC_MOVE_SPEEDUP: u64 = 4;
/// Delay that is added for each channel that is woken for repair. This gives 500 channels per second and shard.
pub const SYNC_WAKE_COST: Duration = Duration::from_millis(2);
/// Time for which unused rate accumulates. It lets a pass make up for the time that it waits for responses.
pub const SYNC_BURST: Duration = Duration::from_millis(50);
/// Delay of the passes after an election. A pass wakes a whole page of dirty channels, and the SENDs that have waited
/// for the new leader must not queue behind them.
pub const SYNC_FAILOVER_DELAY: Duration = Duration::from_millis(40);
/// Time for which a corrupt or full leader tries to fill a new replica, before another such voter takes over.
pub const SYNC_SOURCE_TIME_MIN: Duration = Duration::from_secs(10);

/// Maximum number of rows in one load of a verification.
pub const VERIFY_PAGE_ROWS: u32 = 1_024;
/// Number of seqs that a verification reads beyond the end in a head row, which is behind while its channel is dirty.
pub const VERIFY_TAIL_SEQS: u64 = 4_096;
/// Bytes that are charged against the sync rate for each load of a log, in addition to its rows.
pub const VERIFY_LOAD_COST: u64 = KIB as u64 / 2;
/// Maximum number of bytes that are charged for one page, whatever a peer reports.
pub const VERIFY_PAGE_COST_MAX: u64 = 4 * SYNC_CHUNK_BYTES as u64;
/// Maximum number of verification requests that a shard has in flight.
pub const VERIFY_REQUESTS_MAX: usize = 4;
/// Delay before a verification repeats a page that no replica has read.
pub const VERIFY_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time after which a successful verification is repeated, if its step still waits for something else.
pub const VERIFY_REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);

/// Time from the first sign that a slot is blocked to its row repair. It doubles with each round.
pub const ROW_REPAIR_DELAY_MIN: Duration = Duration::from_secs(5);
/// Number of attempts without progress after which the status asks for an operator. Four rounds take at least 75 s.
pub const ROW_REPAIR_ATTEMPTS: u64 = 4;
/// Maximum delay before a round of a row repair.
pub const ROW_REPAIR_DELAY_MAX: Duration = Duration::from_secs(600);
