//! Limits of retention and erasure.

pub(crate) use crate::call::limits::*;

use core::time::Duration;

/// Age above which a distributed message is assumed to be in no push queue and in no queue of RECV retries.
pub const PUSH_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of channels with deleted messages in one response to such a request. This limits the size of the
/// response, because each of these channels can have `DELETED_RANGES_MAX` ranges.
pub const LOG_STATES_WITH_DELETIONS_MAX: usize = 8;
/// Maximum number of channels that one request of a retention pass checks. It reads up to five rows per channel.
pub const RETENTION_SCAN_CHANNELS_MAX: u32 = 512;
/// Maximum time for which one request of a retention pass checks channels. It is well below the timeout of a call,
/// because a request that times out makes no progress.
pub const RETENTION_SCAN_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum number of hook batches in a slot during a scan of its hook rows. With more, the scan is refused as busy.
pub const HOOK_BATCHES_MAX: u32 = 4_096;
