//! Simulated clocks of a server process.
//!
//! *Simulation time* is the exact global time, in nanoseconds since the start of the run. A process never sees it. The
//! process reads a [`Clock`], which can drift and jump.

use wukong_api::time::{Instant, Now, WallTime};

/// Nanoseconds per microsecond.
pub const US: u64 = 1_000;
/// Nanoseconds per millisecond.
pub const MS: u64 = 1_000_000;
/// Nanoseconds per second.
pub const SEC: u64 = 1_000_000_000;

/// Wall-clock time at the start of a run, in Unix milliseconds (2026-01-01).
const EPOCH_MS: u64 = 1_767_225_600_000;

/// The two clocks of a process: a monotonic clock that starts at 0 with the process, and a wall clock that can jump.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// Simulation time at which the process started, in nanoseconds.
    started: u64,
    /// Rate error of both clocks, in parts per million. A positive value makes them faster than simulation time.
    drift_ppm: i64,
    /// Sum of all wall-clock jumps, in milliseconds.
    offset_ms: i64,
    /// The lowest and the highest value that `offset_ms` has had.
    offset_range_ms: (i64, i64),
}

impl Clock {
    /// Creates clocks that run `drift_ppm` parts per million faster than simulation time (slower if negative).
    #[must_use]
    pub const fn new(drift_ppm: i64) -> Self {
        Self { started: 0, drift_ppm, offset_ms: 0, offset_range_ms: (0, 0) }
    }

    /// Resets the monotonic clock to 0 for a process that starts at simulation time `at`. The wall clock is not
    /// affected.
    pub const fn restart(&mut self, at: u64) {
        self.started = at;
    }

    /// Moves the wall clock by `ms` milliseconds (backward if negative).
    pub fn jump(&mut self, ms: i64) {
        self.offset_ms += ms;
        self.offset_range_ms = (self.offset_range_ms.0.min(self.offset_ms), self.offset_range_ms.1.max(self.offset_ms));
    }

    /// Returns the lowest and the highest value that [`Self::offset_ms`] has had.
    #[must_use]
    pub const fn offset_range_ms(&self) -> (i64, i64) {
        self.offset_range_ms
    }

    /// Returns the sum of all wall-clock jumps, in milliseconds.
    #[must_use]
    pub const fn offset_ms(&self) -> i64 {
        self.offset_ms
    }

    /// Converts `elapsed` nanoseconds of simulation time to the duration that these drifting clocks measure.
    fn scaled(&self, elapsed: u64) -> u64 {
        (i128::from(elapsed) * i128::from(1_000_000 + self.drift_ppm) / 1_000_000) as u64
    }

    /// Returns the readings of both clocks at simulation time `at`.
    #[must_use]
    pub fn now(&self, at: u64) -> Now {
        let wall = (EPOCH_MS + self.scaled(at) / MS).saturating_add_signed(self.offset_ms);
        Now { mono: Instant(self.scaled(at - self.started)), wall: WallTime(wall) }
    }

    /// Returns the earliest simulation time at which the monotonic clock reads at least `mono`.
    #[must_use]
    pub fn simulation_time_at(&self, mono: Instant) -> u64 {
        let rate = i128::from(1_000_000 + self.drift_ppm);
        let elapsed = (i128::from(mono.0) * 1_000_000 + rate - 1) / rate;
        self.started.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_never_fires_early() {
        for ppm in [-500, -1, 0, 3, 499] {
            let mut c = Clock::new(ppm);
            c.restart(77);
            for mono in [0, 1, 999, 60 * SEC + 1] {
                let at = c.simulation_time_at(Instant(mono));
                assert!(c.now(at).mono.0 >= mono && (at == 77 || c.now(at - 1).mono.0 < mono), "{ppm} {mono}");
            }
        }
    }

    #[test]
    fn wall_clock_jump_does_not_affect_monotonic_clock() {
        let mut c = Clock::new(0);
        let before = c.now(5 * SEC);
        c.jump(-3_600_000);
        let after = c.now(5 * SEC);
        assert_eq!(before.mono, after.mono);
        assert_eq!(before.wall.0 - after.wall.0, 3_600_000);
    }
}
