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

/// Wall clock time in milliseconds since the Unix epoch. It may jump, so no safety decision depends on it.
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

impl WallTime {
    /// Returns whole seconds since the Unix epoch, as used in a message's timestamp (semantics 4.9.5).
    #[must_use]
    pub const fn seconds(self) -> u64 {
        self.0 / 1000
    }
}

/// A millisecond clock that approximates the wall clock but never goes backward, even across restarts. It provides the
/// timestamps in message ids.
///
/// All shards of a process see the same value. The clock starts at the wall time, or at the highest value that it
/// reached in earlier processes if that is later. In the second case, it runs at half speed until the wall time has
/// caught up. Wall clock jumps after the start do not affect it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SteadyClock {
    /// The wall time at which the process started, in milliseconds since the Unix epoch.
    pub start_wall_ms: u64,
    /// The milliseconds by which the previous process's clock was ahead of `start_wall_ms`, or 0.
    pub ahead_ms: u64,
}

impl SteadyClock {
    /// Starts the clock. `previous_max_ms` is an upper bound for the values that the clock reached in earlier
    /// processes.
    #[must_use]
    pub const fn start(now: Now, previous_max_ms: u64) -> Self {
        let start_wall_ms = now.wall.0.saturating_sub(now.mono.0 / 1_000_000);
        Self { start_wall_ms, ahead_ms: previous_max_ms.saturating_sub(start_wall_ms) }
    }

    /// Returns the steady time at the monotonic time `mono`, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn at(self, mono: Instant) -> u64 {
        let ms = mono.0 / 1_000_000;
        self.start_wall_ms.saturating_add(ms).saturating_add(self.ahead_ms.saturating_sub(ms / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_clock_is_monotonic_and_converges_to_wall_clock() {
        let at = |ms: u64| Instant(ms * 1_000_000);
        let now = Now { mono: at(5), wall: WallTime(1_005) };
        assert_eq!(SteadyClock::start(now, 900).at(at(7)), 1_007);
        // The wall clock was an hour ahead in the previous process and has been corrected.
        let hour = 3_600_000;
        let steady = SteadyClock::start(now, 1_000 + hour);
        assert_eq!(steady.at(at(0)), 1_000 + hour);
        assert!((0..3 * hour).step_by(1_000).all(|ms| steady.at(at(ms)) < steady.at(at(ms + 1_000))));
        assert_eq!(steady.at(at(2 * hour)), 1_000 + 2 * hour);
    }
}
