//! The time of a node, and the extent to which that time is trusted (docs/operations/clocks.md).
//!
//! A node deals with three clocks:
//!
//! - The *system clock* is the clock of the host. It can be wrong, and it can jump.
//! - The *wall clock* provides timestamps. On a standalone node, it is the system clock. In a cluster, it is the time
//!   on which a majority of the nodes agrees.
//! - The [`SteadyClock`] orders messages. It follows the wall clock, but not its jumps.
//!
//! Shard 0 decides on the [`NodeClock`], and sends it to the other shards of the node.

use crate::limits::{CLOCK_DOWNTIME_MAX_MS, CLOCK_JUMP_MAX_MS, CLOCK_ROUNDING_MS};
use serde::{Deserialize, Serialize};
use wukong_base::time::{Now, SteadyClock, WallTime};
use wukong_store::Record;
use wukong_store::rows::Downtime;

/// The extent to which a node trusts its clock. Only a `Trusted` node deletes messages because of their age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClockState {
    /// The node has not loaded its stored time yet, or has not heard from enough other nodes.
    #[default]
    Starting,
    /// The system clock has not jumped. In a cluster, a majority of the nodes also agrees with it.
    Trusted,
    /// A majority of the nodes agrees on another time. The node uses that time instead of its system clock.
    Outlier,
    /// No majority of the nodes agrees on a time.
    Unconfirmed,
    /// The wall clock has jumped far forward. This state ends when the clock is set back or an operator confirms it.
    Jumped,
}

/// The condition of a node's clock, as reported to operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// The extent to which the node trusts its clock.
    pub state: ClockState,
    /// Milliseconds by which the system clock is ahead of the majority's time (negative if behind). Without a majority,
    /// the largest difference to another node. Always 0 on a standalone node.
    pub offset_ms: i64,
    /// The size of the forward jump in milliseconds. 0 unless a jump is waiting for confirmation.
    pub jump_ms: u64,
}

/// The durable right of a process to use a few message ids of every millisecond in a range of time. No other process
/// of the node has the same `index` for any part of that range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdLease {
    /// Selects the ids within a millisecond. Less than `limits::ID_LEASES`.
    pub index: u8,
    /// The start of the range (inclusive), in Unix milliseconds.
    pub start_ms: u64,
    /// The end of the range (exclusive), in Unix milliseconds.
    pub end_ms: u64,
}

/// The clocks that all shards of a node use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeClock {
    /// The condition of the clock.
    pub status: ClockStatus,
    /// The wall time at monotonic time 0, in Unix milliseconds. `None` means that the wall clock is the system clock.
    pub wall_base_ms: Option<i64>,
    /// The steady clock. Meaningless until [`Self::is_set`].
    pub steady: SteadyClock,
    /// The id lease of this process. `None` until it is durable, or while earlier processes hold all leases.
    pub id_lease: Option<IdLease>,
    /// The time that does not count toward the age at which a message is deleted.
    pub downtime: Downtime,
}

impl NodeClock {
    /// Returns whether the node has decided on a time. Before that, it must not accept messages.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.status.state != ClockState::Starting
    }

    /// Converts a reading of the system clock to the wall time.
    #[inline]
    #[must_use]
    pub const fn wall(&self, system: Now) -> WallTime {
        let Some(base_ms) = self.wall_base_ms else { return system.wall };
        let wall_ms = system.mono.millis().saturating_add_signed(base_ms);
        if wall_ms.abs_diff(system.wall.0) <= CLOCK_ROUNDING_MS { system.wall } else { WallTime(wall_ms) }
    }

    /// Returns the steady time in Unix milliseconds, or the wall time if the clock is not set yet.
    #[inline]
    #[must_use]
    pub fn steady_ms(&self, now: Now) -> u64 {
        if self.is_set() { self.steady.at(now.mono) } else { now.wall.0 }
    }

    /// Returns the readings for decisions about the age of messages. `now.wall` is the result of [`Self::wall`].
    #[inline]
    #[must_use]
    pub fn age_clock(&self, now: Now) -> AgeClock {
        if !self.is_set() {
            return AgeClock::ZERO;
        }
        let state = self.status.state;
        let wall_ms = now.wall.0;
        let steady_ms = self.steady.at(now.mono);
        // `state` reflects a jump only after the next check on shard 0.
        let has_jumped = wall_ms > steady_ms.saturating_add(CLOCK_JUMP_MAX_MS);
        AgeClock {
            wall_ms,
            steady_ms,
            downtime: self.downtime,
            is_wall_valid: !has_jumped && matches!(state, ClockState::Trusted | ClockState::Outlier),
            may_delete: !has_jumped && state == ClockState::Trusted,
        }
    }
}

/// The clock readings from which every decision about the age of a message is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgeClock {
    wall_ms: u64,
    steady_ms: u64,
    downtime: Downtime,
    /// Whether ages may be measured with `wall_ms`.
    is_wall_valid: bool,
    /// Whether messages may be deleted because of their age.
    may_delete: bool,
}

/// The time at which the first of some messages expires, in Unix milliseconds on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    wall_ms: u64,
    steady_ms: u64,
}

impl Expiry {
    /// The value for messages without a lifetime.
    pub const NEVER: Self = Self { wall_ms: u64::MAX, steady_ms: u64::MAX };

    /// Returns the expiry of one message.
    #[must_use]
    pub const fn of(record: &Record) -> Self {
        let lifetime_ms = if record.expire == 0 { u64::MAX } else { record.expire as u64 * 1_000 };
        Self {
            wall_ms: record.timestamp_ms.saturating_add(lifetime_ms),
            steady_ms: record.steady_ms().saturating_add(lifetime_ms),
        }
    }

    /// Returns the expiry of the messages of both `self` and `other`.
    #[must_use]
    pub fn earliest(self, other: Self) -> Self {
        Self { wall_ms: self.wall_ms.min(other.wall_ms), steady_ms: self.steady_ms.min(other.steady_ms) }
    }
}

impl AgeClock {
    /// Readings at which no message has expired or is old.
    pub const ZERO: Self =
        Self { wall_ms: 0, steady_ms: 0, downtime: Downtime::NONE, is_wall_valid: false, may_delete: false };

    /// Returns whether the node may delete messages because of their age.
    #[must_use]
    pub const fn may_delete(self) -> bool {
        self.may_delete
    }

    /// Returns whether the lifetime (`expire`) of the message has ended, so that the message must be hidden.
    #[inline]
    #[must_use]
    pub const fn has_expired(self, record: &Record) -> bool {
        if record.expire == 0 {
            false
        } else if self.is_wall_valid && !self.has_wrong_timestamp(record) {
            record.is_expired(self.wall_ms)
        } else {
            record.steady_ms().saturating_add(record.expire as u64 * 1000) < self.steady_ms
        }
    }

    /// Returns whether one of the messages of `expiry` may have expired.
    #[must_use]
    pub const fn may_have_passed(self, expiry: Expiry) -> bool {
        expiry.wall_ms < self.wall_ms || expiry.steady_ms < self.steady_ms
    }

    /// Returns whether the messages that had expired at the readings `earlier` are still expired.
    #[must_use]
    pub const fn follows(self, earlier: Self) -> bool {
        self.is_wall_valid == earlier.is_wall_valid
            && self.wall_ms >= earlier.wall_ms
            && self.steady_ms >= earlier.steady_ms
    }

    /// Returns whether the message may be deleted for being older than `age_ms`. It must be that old by both clocks.
    #[must_use]
    pub const fn is_older_than(self, record: &Record, age_ms: u64) -> bool {
        let steady_deadline_ms = record.steady_ms().saturating_add(age_ms);
        if !self.may_delete {
            false
        } else if self.has_wrong_timestamp(record) {
            // A server that starts with a wrong clock cannot measure its downtime. The steady time of the message can
            // therefore be too early by the longest downtime that is accepted later.
            steady_deadline_ms.saturating_add(CLOCK_DOWNTIME_MAX_MS) < self.steady_ms
        } else {
            steady_deadline_ms.saturating_add(self.downtime.since(record.steady_ms())) < self.steady_ms
                && record.timestamp_ms.saturating_add(age_ms) < self.wall_ms
        }
    }

    /// Returns whether the message has a time that is far in the future, so that the message says nothing about the age
    /// of the messages that follow it.
    #[must_use]
    pub const fn is_in_future(self, record: &Record) -> bool {
        record.timestamp_ms > self.wall_ms.saturating_add(CLOCK_JUMP_MAX_MS)
            || record.steady_ms() > self.steady_ms.saturating_add(CLOCK_JUMP_MAX_MS)
    }

    /// Returns whether the timestamp comes from a wall clock that was wrong and has been corrected since.
    const fn has_wrong_timestamp(self, record: &Record) -> bool {
        let was_ahead = record.drift_ms < -(CLOCK_JUMP_MAX_MS as i64)
            && record.timestamp_ms > self.wall_ms
            && record.timestamp_ms > self.steady_ms;
        let was_behind = record.drift_ms > CLOCK_DOWNTIME_MAX_MS as i64 && record.steady_ms() <= self.wall_ms;
        was_ahead || was_behind
    }
}

/// The clocks of a node at one moment, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The system clock.
    pub system_ms: u64,
    /// The wall clock.
    pub wall_ms: u64,
    /// The steady clock.
    pub steady_ms: u64,
    /// Whether the node has decided on a time (see [`NodeClock::is_set`]).
    pub is_set: bool,
    /// Whether a majority of the nodes has confirmed the time since the process started.
    pub is_confirmed: bool,
    /// The downtime that the node knows of.
    pub downtime: Downtime,
    /// The steady time since which the cluster has run without a downtime that `downtime` lacks. `None` until the time
    /// is confirmed.
    pub measured_since_ms: Option<u64>,
}

/// A shard message about clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockMsg {
    /// Asks shard 0 of another node for a [`ClockReading`].
    Probe {
        /// The sender's monotonic time in milliseconds.
        sent_at_ms: u64,
    },
    /// Responds to a [`Self::Probe`].
    Reading {
        /// The value from the probe.
        sent_at_ms: u64,
        /// The clocks of the responding node.
        reading: ClockReading,
    },
    /// Replaces the receiver's [`NodeClock`]. Sent by shard 0 to the shards of its node.
    Update(NodeClock),
    /// Reports that an operator has confirmed a forward jump. Sent to shard 0 of the same node.
    Confirm,
}
