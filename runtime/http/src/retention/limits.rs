//! Counts and times of retention.

use std::time::Duration;

/// A step that nobody can serve just now is tried so often, with this pause.
pub const ATTEMPTS_MAX: u32 = 20;
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// After each step a pass rests so many times as long as the step took, at most [`PAUSE`].
pub const THROTTLE_FACTOR: u32 = 3;
/// Shorter rests add up: timers know nothing finer.
pub const THROTTLE_DELAY_MIN: Duration = Duration::from_millis(2);
/// The first pass begins so long after the start at the latest.
pub const FIRST_PASS_DELAY_MAX: Duration = Duration::from_secs(60);
/// Deletions and erasures that run at once; further callers wait.
pub const CONCURRENT_JOBS_MAX: usize = 32;
