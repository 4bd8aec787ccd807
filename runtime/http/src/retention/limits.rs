//! Counts and times of retention.

use std::time::Duration;

/// A step that nobody can serve just now is tried so often, with this pause.
pub const TRIES: u32 = 20;
pub const PAUSE: Duration = Duration::from_millis(500);
/// After each step a pass rests so many times as long as the step took, at most [`PAUSE`].
pub const REST: u32 = 3;
/// Shorter rests add up: timers know nothing finer.
pub const REST_MIN: Duration = Duration::from_millis(2);
/// The first pass begins so long after the start at the latest.
pub const FIRST_PASS: Duration = Duration::from_secs(60);
/// Deletions and erasures that run at once; further callers wait.
pub const AT_ONCE: usize = 32;
