//! Limits of the clock monitor (docs/operations/clocks.md).

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Interval at which a node checks its clock and asks the other nodes for their time.
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a starting node waits for the clocks of a majority, before it estimates the time from fewer clocks.
/// If a node is down, the links open only after [`STORE_CHECK_WAIT`].
pub const CLOCK_MAJORITY_WAIT: Duration = STORE_CHECK_WAIT.saturating_add(CLOCK_CHECK_INTERVAL);
/// Largest correction of the steady clock per [`CLOCK_CHECK_INTERVAL`], in milliseconds. It changes the speed by 1%.
pub const CLOCK_SLEW_MS: u64 = 10;
/// Longest round trip of a usable clock probe, in milliseconds. It bounds the error of the measured offset.
pub const CLOCK_PROBE_ROUND_TRIP_MAX_MS: u64 = 1_000;
/// Time in milliseconds for which the last measurement of another node's clock stays in use.
pub const CLOCK_SAMPLE_LIFETIME_MS: u64 = 60_000;
/// Latest time in Unix milliseconds (the year 2527) that a node accepts from another node. The limit only prevents
/// overflows. It must be above every date that a system clock can show, because a node cannot start without readings.
pub const CLOCK_TIME_MAX_MS: u64 = 1 << 44;
