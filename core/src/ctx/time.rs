//! The clocks that the state machines of a shard read. [`crate::clock`] describes them.

use super::Ctx;
use crate::clock::{AgeClock, ClockMsg, NodeClock};
use crate::ids::ShardAddr;
use crate::shard_msg::Notification;
use crate::time::Now;
use alloc::boxed::Box;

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

    /// Sends a message about clocks to the shard `to`.
    pub fn send_clock_msg(&mut self, to: ShardAddr, msg: ClockMsg) {
        self.notify(to, Notification::Clock(Box::new(msg)));
    }
}
