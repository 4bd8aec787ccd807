//! Limits of anti-entropy.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Delay between two anti-entropy reads. This gives at most about 25,000 channels per second.
pub const ANTI_ENTROPY_PAGE_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of anti-entropy requests queued at a replica. Further requests are dropped.
pub const ANTI_ENTROPY_REQUESTS_MAX: usize = 64;
/// Time to wait for an anti-entropy response. A replica that does not respond is skipped until the next scan.
pub const ANTI_ENTROPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay added to an anti-entropy scan for each channel that it wakes for repair. This gives 500 channels per second.
pub const ANTI_ENTROPY_WAKE_INTERVAL: Duration = Duration::from_millis(2);
