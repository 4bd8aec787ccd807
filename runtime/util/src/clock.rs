//! Reads the monotonic clock and the wall clock for the server's core logic, which does no I/O and cannot read clocks
//! itself. Also describes clock problems for operators.

use crate::time_format::format_duration;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wukong_api::clock::{ClockState, ClockStatus};
use wukong_api::limits::CLOCK_OFFSET_MAX_MS;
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

/// The remedy for a clock that differs from those of the other nodes.
pub const SKEW_REMEDY: &str = "Synchronize the clocks of all nodes, for example with NTP. No restart is needed.";
/// The remedy for a forward jump of the clock.
pub const JUMP_REMEDY: &str = "If the date is wrong, correct it. If it is right, run `wukongim cluster confirm-clock`.";

/// Describes a clock that differs from those of the other nodes by `seconds`.
#[must_use]
pub fn describe_skew(seconds: u64) -> String {
    let offset = format_duration(Duration::from_secs(seconds));
    format!("the clock differs from that of other nodes by {offset}, so deletion by age is suspended")
}

/// Describes a forward jump of the clock by `seconds`.
#[must_use]
pub fn describe_jump(seconds: u64) -> String {
    let jump = format_duration(Duration::from_secs(seconds));
    format!("the clock has jumped ahead by {jump}, so deletion by age is suspended")
}

/// Returns the reason why a node deletes no messages by age, and the remedy. Returns `None` if it trusts its clock.
#[must_use]
pub fn describe_problem(status: ClockStatus) -> Option<String> {
    let offset_ms = status.offset_ms.unsigned_abs();
    Some(match status.state {
        ClockState::Trusted => return None,
        ClockState::Jumped => format!("{}. {JUMP_REMEDY}", describe_jump(status.jump_ms / 1_000)),
        _ if offset_ms > CLOCK_OFFSET_MAX_MS => format!("{}. {SKEW_REMEDY}", describe_skew((offset_ms + 500) / 1_000)),
        _ => "no majority has confirmed the clock, so deletion by age is suspended until this node joins one.".into(),
    })
}

/// Returns whether a change from the state `from` is a normal step of a start: the first nodes to respond agree with
/// this clock, but are no majority yet.
#[must_use]
pub fn is_awaiting_peers(from: ClockState, status: ClockStatus) -> bool {
    (from, status.state) == (ClockState::Starting, ClockState::Unconfirmed)
        && status.offset_ms.unsigned_abs() <= CLOCK_OFFSET_MAX_MS
}

/// Returns the wall time in milliseconds since the Unix epoch, or 0 if the system clock is set before it.
#[inline]
#[must_use]
pub fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

/// A clock reading in nanoseconds. The clock keeps running while the host is suspended, so deadlines still expire.
#[cfg(not(madsim))]
#[derive(Clone, Copy, Debug)]
struct Tick(u64);

#[cfg(not(madsim))]
impl Tick {
    #[inline]
    fn read() -> Self {
        let t = rustix::time::clock_gettime(crate::platform::CONTINUOUS_CLOCK);
        let secs = u64::try_from(t.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(t.tv_nsec).unwrap_or(0);
        Self(secs.saturating_mul(1_000_000_000).saturating_add(nanos))
    }

    #[inline]
    fn nanos_since(self, start: Self) -> u64 {
        self.0.saturating_sub(start.0)
    }
}

/// A reading of the standard monotonic clock, which madsim (a deterministic replacement for tokio) simulates.
#[cfg(madsim)]
#[derive(Clone, Copy, Debug)]
struct Tick(std::time::Instant);

#[cfg(madsim)]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfirmed_clock_is_normal_only_at_a_start_without_skew() {
        let status = ClockStatus { state: ClockState::Unconfirmed, ..ClockStatus::default() };
        assert!(is_awaiting_peers(ClockState::Starting, status));
        assert!(!is_awaiting_peers(ClockState::Trusted, status));
        assert!(!is_awaiting_peers(ClockState::Starting, ClockStatus { offset_ms: -3_600_000, ..status }));
    }
}
