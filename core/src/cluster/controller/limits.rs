//! Limits of the controller.

use core::time::Duration;

/// Interval at which the controller runs without an event. While the topology has unfinished work, each shard also
/// repeats its report at this interval.
pub const CONTROLLER_TICK: Duration = Duration::from_secs(1);
/// Maximum number of requested changes in progress. Further ones are rejected as busy.
pub const REQUESTS_MAX: usize = 16;
/// Time after which a requested change without an outcome fails with a timeout, at the next tick.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after the end of the drain time at which a leaving node counts as drained even if it still has clients.
pub const DRAIN_MARGIN: Duration = Duration::from_secs(120);
