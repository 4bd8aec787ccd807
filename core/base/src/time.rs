//! Time types of the core.
//!
//! The core never reads a clock. The runtime passes the monotonic time and the wall time with each input.

use core::ops::{Add, Sub};
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// Monotonic time in nanoseconds since this process started.
///
/// An instant is never persisted. In a shard message to another node, it is converted to that node's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Instant(pub u64);

/// Wall clock time in milliseconds since the Unix epoch. It may jump.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub u64);

/// The monotonic time and the wall clock time, as read by the runtime when an input arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Now {
    /// The monotonic time, used for timers and deadlines.
    pub mono: Instant,
    /// The wall clock time, used for timestamps.
    pub wall: WallTime,
}

impl Instant {
    /// An instant that is never reached. It represents a timer that is not armed.
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns the whole milliseconds since the process started.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 / 1_000_000
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// A millisecond clock that advances with the monotonic clock, so that jumps of the wall clock do not affect it. It
/// orders messages and provides the timestamps in message ids. All shards of a process see the same value.
///
/// To fall back toward the wall clock without going backward, the clock can run at half speed for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteadyClock {
    /// The time at monotonic time 0 without `ahead_ms`, in milliseconds since the Unix epoch.
    pub start_wall_ms: u64,
    /// The additional milliseconds at monotonic time 0. They shrink by one in every two milliseconds, down to 0.
    pub ahead_ms: u64,
}

impl SteadyClock {
    /// Returns a clock that shows `time_ms` at the monotonic time `mono`.
    #[must_use]
    pub const fn new(mono: Instant, time_ms: u64) -> Self {
        Self { start_wall_ms: time_ms.saturating_sub(mono.millis()), ahead_ms: 0 }
    }

    /// Returns a clock that shows `time_ms` at `mono`, and then runs at half speed until it has lost `by_ms`.
    #[must_use]
    pub const fn slowed(mono: Instant, time_ms: u64, by_ms: u64) -> Self {
        Self { ahead_ms: by_ms.saturating_add(mono.millis() / 2), ..Self::new(mono, time_ms.saturating_sub(by_ms)) }
    }

    /// Returns whether the clock runs at half speed at `mono`.
    #[must_use]
    pub const fn is_slowed(self, mono: Instant) -> bool {
        self.ahead_ms > mono.millis() / 2
    }

    /// Returns the steady time at the monotonic time `mono`, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn at(self, mono: Instant) -> u64 {
        let ms = mono.millis();
        self.start_wall_ms.saturating_add(ms).saturating_add(self.ahead_ms.saturating_sub(ms / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_clock_is_monotonic_and_converges_to_wall_clock() {
        let at = |ms: u64| Instant(ms * 1_000_000);
        assert_eq!(SteadyClock::new(at(5), 1_005).at(at(7)), 1_007);
        // The wall clock was an hour ahead in the previous process and has been corrected.
        let hour = 3_600_000;
        let steady = SteadyClock::slowed(at(6), 1_006 + hour, hour);
        assert_eq!(steady.at(at(6)), 1_006 + hour);
        assert!((6..3 * hour).step_by(1_000).all(|ms| steady.at(at(ms)) < steady.at(at(ms + 1_000))));
        assert!(steady.is_slowed(at(2 * hour)) && !steady.is_slowed(at(2 * hour + 6)));
        assert_eq!(steady.at(at(2 * hour + 6)), 1_006 + 2 * hour);
    }
}
