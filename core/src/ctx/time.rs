//! The clocks that the state machines of a shard read (see [`crate::clock`]), and their timers.

use super::{Ctx, Timer};
use crate::clock::{AgeClock, NodeClock};
use crate::config::TimerKind;
use crate::time::{Instant, Now};

/// The deadline of one timer, which the timer's owner keeps and passes to [`Ctx::arm`]. The default is not armed.
#[derive(Clone, Copy, Debug)]
pub struct TimerState(Instant);

impl Default for TimerState {
    fn default() -> Self {
        Self(Instant::NEVER)
    }
}

impl TimerState {
    /// Returns the time at which the timer fires, or `NEVER` if it is not armed.
    pub const fn deadline(self) -> Instant {
        self.0
    }

    /// Returns whether the timer has a deadline.
    pub fn is_armed(self) -> bool {
        self.0 != Instant::NEVER
    }

    /// Records that the timer has fired. To cancel an armed timer, use [`Ctx::arm`] instead.
    pub const fn mark_fired(&mut self) {
        self.0 = Instant::NEVER;
    }
}

impl Ctx {
    /// Sets the time of the current input from the driver's reading of the system clock.
    #[inline]
    pub const fn set_time(&mut self, system: Now) {
        self.system_wall = system.wall;
        self.now = Now { mono: system.mono, wall: self.clock.wall(system) };
    }

    /// Replaces the clocks with a new decision of shard 0.
    pub const fn set_clock(&mut self, clock: NodeClock) {
        self.clock = clock;
        self.set_time(self.system_now());
    }

    /// Returns the uncorrected reading of the system clock. Only the clock monitor may use it.
    pub const fn system_now(&self) -> Now {
        Now { mono: self.now.mono, wall: self.system_wall }
    }

    /// Returns the time of the steady clock in Unix milliseconds.
    #[inline]
    pub fn steady_ms(&self) -> u64 {
        self.clock.steady_ms(self.now)
    }

    /// Returns the readings from which all decisions about the age of a message must be made.
    #[inline]
    pub fn age_clock(&self) -> AgeClock {
        self.clock.age_clock(self.now)
    }

    /// Sets `timer` to fire at `at`, or cancels it if `at` is `NEVER`. `state` must belong to this timer.
    pub fn arm(&mut self, timer: impl Into<Timer>, state: &mut TimerState, at: Instant) {
        if state.0 == at {
            return;
        }
        let timer = timer.into();
        if state.is_armed() {
            self.timers.remove(&(state.0, timer));
        }
        state.0 = at;
        if state.is_armed() {
            self.timers.insert((at, timer));
        }
    }

    /// Sets `timer` to fire at `at`, unless it is armed for an earlier time.
    pub fn arm_by(&mut self, timer: impl Into<Timer>, state: &mut TimerState, at: Instant) {
        self.arm(timer, state, at.min(state.0));
    }

    /// Returns the deadline and the kind of the earliest timer.
    pub fn next_timer(&self) -> Option<(Instant, TimerKind)> {
        self.timers.first().map(|(at, timer)| (*at, timer.kind()))
    }

    /// Removes and returns the earliest timer if it is due.
    pub fn pop_due_timer(&mut self) -> Option<Timer> {
        let (at, _) = *self.timers.first()?;
        (at <= self.now.mono).then(|| self.timers.pop_first().map(|(_, t)| t))?
    }
}
