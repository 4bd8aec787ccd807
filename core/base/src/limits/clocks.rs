//! Limits for clocks and for message ids, which contain a timestamp (docs/operations/clocks.md).

use core::time::Duration;

const MINUTE_MS: u64 = 60_000;

/// Largest difference in milliseconds between two clock readings that counts as a rounding error. If the
/// [steady clock](crate::time::SteadyClock) and the wall clock differ by more, each new message stores the difference
/// next to its timestamp.
pub const CLOCK_ROUNDING_MS: u64 = 10;
/// Maximum clock skew in milliseconds that is hidden in message timestamps.
///
/// If the wall clock is behind the timestamp of a channel's last message by at most this much, new messages reuse that
/// timestamp. A larger difference means that one of the clocks was wrong, so timestamps are allowed to go backward.
pub const CLOCK_SKEW_MAX_MS: u64 = 5 * MINUTE_MS;
/// Largest difference in milliseconds at which the clocks of two nodes agree.
pub const CLOCK_OFFSET_MAX_MS: u64 = 2_000;
/// Largest forward jump of the clock, in milliseconds, that a running server accepts without confirmation.
pub const CLOCK_JUMP_MAX_MS: u64 = 30 * MINUTE_MS;
/// Longest apparent downtime, in milliseconds, that a starting server accepts without confirmation. Four days cover a
/// long weekend.
pub const CLOCK_DOWNTIME_MAX_MS: u64 = 4 * 24 * 60 * MINUTE_MS;
/// Interval at which a node checks its clock and asks the other nodes for their time.
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Largest correction of the steady clock per [`CLOCK_CHECK_INTERVAL`], in milliseconds. It changes the speed by 1%.
pub const CLOCK_SLEW_MS: u64 = 10;
/// Longest round trip of a usable clock probe, in milliseconds. It bounds the error of the measured offset.
pub const CLOCK_PROBE_ROUND_TRIP_MAX_MS: u64 = 1_000;
/// Time in milliseconds for which the last measurement of another node's clock stays in use.
pub const CLOCK_SAMPLE_LIFETIME_MS: u64 = MINUTE_MS;
/// Latest time in Unix milliseconds (the year 2527) that a node accepts from another node. The limit only prevents
/// overflows. It must be above every date that a system clock can show, because a node cannot start without readings.
pub const CLOCK_TIME_MAX_MS: u64 = 1 << 44;
/// Interval in milliseconds at which a node stores its time and extends its id lease.
pub const CLOCK_SAVE_INTERVAL_MS: u64 = 30 * MINUTE_MS;

/// Time span in milliseconds that one reserved block of message ids covers (semantics 4.9.1).
pub const ID_BLOCK_MS: u64 = 1_000;
/// Number of id leases of a node. A process holds one lease, which gives it a few message ids of every millisecond.
pub const ID_LEASES: usize = 16;
/// Time in milliseconds for which an id lease is taken or extended.
pub const ID_LEASE_MS: u64 = 2 * CLOCK_SAVE_INTERVAL_MS;
