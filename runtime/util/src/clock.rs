//! Reads the monotonic clock and the wall clock for the server's core logic, which does no I/O and cannot read clocks
//! itself.

use std::time::{SystemTime, UNIX_EPOCH};
use wukong_api::time::{Instant, Now, WallTime};

/// A source of monotonic time and wall time. All shards of a node share one clock, so their instants are comparable.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Tick,
}

impl Clock {
    /// Creates a clock whose monotonic time starts at zero now.
    #[must_use]
    pub fn start() -> Self {
        Self { start: Tick::read() }
    }

    /// Returns the current monotonic time and wall time.
    #[inline]
    #[must_use]
    pub fn now(&self) -> Now {
        Now { mono: Instant(Tick::read().nanos_since(self.start)), wall: WallTime(wall_ms()) }
    }
}

/// Returns the wall time in milliseconds since the Unix epoch, or 0 if the system clock is set before it.
#[inline]
#[must_use]
pub fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

/// A reading of `CLOCK_BOOTTIME`, in nanoseconds. Unlike `CLOCK_MONOTONIC`, it keeps running while the host is
/// suspended, so deadlines also expire during a suspend.
#[cfg(all(target_os = "linux", not(madsim)))]
#[derive(Clone, Copy, Debug)]
struct Tick(u64);

#[cfg(all(target_os = "linux", not(madsim)))]
impl Tick {
    #[inline]
    fn read() -> Self {
        let t = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let (secs, nanos) = (u64::try_from(t.tv_sec).unwrap_or(0), u64::try_from(t.tv_nsec).unwrap_or(0));
        Self(secs.saturating_mul(1_000_000_000).saturating_add(nanos))
    }

    #[inline]
    fn nanos_since(self, start: Self) -> u64 {
        self.0.saturating_sub(start.0)
    }
}

/// A reading of the standard monotonic clock. It is used on systems other than Linux, and under madsim (a deterministic
/// replacement for tokio in tests).
#[cfg(not(all(target_os = "linux", not(madsim))))]
#[derive(Clone, Copy, Debug)]
struct Tick(std::time::Instant);

#[cfg(not(all(target_os = "linux", not(madsim))))]
impl Tick {
    #[inline]
    fn read() -> Self {
        Self(std::time::Instant::now())
    }

    #[inline]
    fn nanos_since(self, start: Self) -> u64 {
        u64::try_from(self.0.saturating_duration_since(start.0).as_nanos()).unwrap_or(u64::MAX)
    }
}
