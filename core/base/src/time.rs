//! The core's notion of time: both clocks are inputs, never read.

use core::ops::{Add, Sub};
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// Monotonic nanoseconds since this process started. Never persisted; in mail it is moved to the receiver's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Instant(pub u64);

/// Calendar time: milliseconds since the Unix epoch. It may jump; no decision about safety rests on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub u64);

/// The two clocks as the shell read them when an input arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Now {
    pub mono: Instant,
    pub wall: WallTime,
}

impl Instant {
    /// The instant at which nothing ever happens.
    pub const NEVER: Self = Self(u64::MAX);

    /// Time from `earlier` to `self`; zero when `earlier` is later.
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
    /// Whole seconds, as stored and sent in a message's timestamp (semantics 4.9.5).
    #[must_use]
    pub const fn seconds(self) -> u64 {
        self.0 / 1000
    }
}

/// Milliseconds that rise always, whatever becomes of the time of day, and are the same at all shards of a process: what came later has
/// more of them. They begin at the time of day, or where those of an earlier process ended; then they rise at half their speed until the
/// time of day has caught up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SteadyClock {
    /// The time of day when the process started.
    pub start_wall_ms: u64,
    /// How far the process before was ahead of it.
    pub ahead_ms: u64,
}

impl SteadyClock {
    /// They begin, and none of earlier processes was above `before`.
    #[must_use]
    pub const fn start(now: Now, previous_max_ms: u64) -> Self {
        let start_wall_ms = now.wall.0.saturating_sub(now.mono.0 / 1_000_000);
        Self { start_wall_ms, ahead_ms: previous_max_ms.saturating_sub(start_wall_ms) }
    }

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
        // The clock was an hour ahead, and is right again.
        let hour = 3_600_000;
        let steady = SteadyClock::start(now, 1_000 + hour);
        assert_eq!(steady.at(at(0)), 1_000 + hour);
        assert!((0..3 * hour).step_by(1_000).all(|ms| steady.at(at(ms)) < steady.at(at(ms + 1_000))));
        assert_eq!(steady.at(at(2 * hour)), 1_000 + 2 * hour);
    }
}
