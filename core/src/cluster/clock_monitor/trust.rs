//! Decides which time a node uses, and whether the node trusts that time. No other module makes this decision.
//!
//! The decision has two steps:
//!
//! 1. Find the *reference time*. A standalone node takes its system clock. A cluster node takes the time on which a
//!    majority of the counted nodes (`Members::counted`) agrees, and has no reference time without such a majority.
//! 2. Compare the reference time with the steady clock, which has advanced with the monotonic clock since the last
//!    trusted time. If the reference time is too far ahead, the steady clock does not follow it.
//!
//! All times in this module are Unix milliseconds.

use super::limits::{CLOCK_DOWNTIME_MAX_MS, CLOCK_JUMP_MAX_MS, CLOCK_OFFSET_MAX_MS, CLOCK_ROUNDING_MS, CLOCK_SLEW_MS};
use super::peers::{majority_time, system_times};
use crate::clock::{ClockReading, ClockState, ClockStatus};
use crate::store::rows::Downtime;
use crate::time::{Instant, Now, SteadyClock};

/// The origin of the steady clock's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The data directory is new, so there is no value yet.
    Nothing,
    /// The value comes from reserved message ids. An older version, which did not check its clock, may have reserved
    /// them at a wrong time.
    Unchecked,
    /// The value is the last trusted time of an earlier process. It does not include the downtime since then.
    Stored,
    /// The value was set from a trusted time in this process.
    Confirmed,
}

/// The state from which a node derives its clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockTrust {
    /// The steady clock. Meaningless while `origin` is [`Origin::Nothing`].
    pub steady: SteadyClock,
    /// The origin of the value of `steady`.
    pub origin: Origin,
    /// The wall time at monotonic time 0. `None` if only this node's clock counts, and until the first decision.
    pub wall_base_ms: Option<i64>,
    /// The result of the last decision. Before the first one, `jump_ms` is the value that the previous process stored.
    pub status: ClockStatus,
    /// The time by which `steady` was moved forward without a measurement, on this node or on another one.
    pub downtime: Downtime,
    /// The value for [`ClockReading::measured_since_ms`]. 0 after an operator has confirmed the date.
    pub measured_since_ms: Option<u64>,
}

/// The clocks that a decision is based on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witnesses<'a> {
    /// The current readings of the other counted nodes.
    pub peers: &'a [ClockReading],
    /// The number of counted nodes.
    pub nodes: usize,
    /// Whether this node is one of the counted nodes.
    pub is_counted: bool,
    /// Whether this node needs a time now, even if it knows too few clocks for a majority.
    pub must_estimate: bool,
}

impl Witnesses<'_> {
    const fn majority(self) -> usize {
        self.nodes / 2 + 1
    }
}

/// Returns `a - b`.
const fn difference(a: u64, b: u64) -> i64 {
    (a as i64).wrapping_sub(b as i64)
}

impl ClockTrust {
    /// Decides from the system clock and the clocks of the other nodes.
    pub fn decide(&mut self, system: Now, witnesses: Witnesses<'_>) {
        let peers = witnesses.peers;
        let has_stored_time = matches!(self.origin, Origin::Stored | Origin::Unchecked);
        let stored_ms = self.steady.at(system.mono);
        self.update_clocks(system, witnesses);
        // The time that another node has measured is not downtime.
        let end_ms = peers.iter().filter_map(|peer| peer.measured_since_ms).fold(self.steady.at(system.mono), u64::min);
        if has_stored_time {
            self.downtime.record(stored_ms, end_ms);
        }
        if self.origin == Origin::Confirmed {
            self.measured_since_ms.get_or_insert(end_ms);
        }
        // The time of another node includes every wrong date that this other node has accepted.
        peers.iter().for_each(|peer| self.downtime.merge(peer.downtime));
    }

    fn update_clocks(&mut self, system: Now, witnesses: Witnesses<'_>) {
        let Witnesses { peers, nodes, is_counted, .. } = witnesses;
        let own_ms = system.wall.0;
        let is_cluster = nodes > 1 || !is_counted;
        let times = system_times(is_counted.then_some(own_ms), peers);
        let Some(reference_ms) = majority_time(own_ms, &times, witnesses.majority()) else {
            return self.decide_without_majority(system, witnesses, &times);
        };
        if is_cluster {
            self.set_wall(system.mono, reference_ms);
        } else {
            self.wall_base_ms = None;
        }
        self.follow_peers(system.mono, reference_ms, peers);
        if !is_counted && self.origin == Origin::Nothing {
            // No node has a confirmed time. A new node continues from the time that the others have stored. If it
            // confirmed the reference time by itself, it would end their suspension after a jump.
            let stored_times = peers.iter().filter(|peer| peer.is_set).map(|peer| peer.steady_ms);
            let Some(stored_ms) = stored_times.max() else { return };
            self.steady = SteadyClock::new(system.mono, stored_ms);
            self.origin = Origin::Stored;
            self.status.jump_ms = reference_ms.saturating_sub(stored_ms);
        }
        self.start_steady(system.mono, reference_ms, is_cluster);
        let lead_ms = reference_ms.saturating_sub(self.steady.at(system.mono));
        let offset_ms = difference(own_ms, reference_ms);
        let (state, jump_ms) = if lead_ms > CLOCK_JUMP_MAX_MS {
            (ClockState::Jumped, lead_ms)
        } else if offset_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
            (ClockState::Outlier, 0)
        } else {
            (ClockState::Trusted, 0)
        };
        self.set_status(ClockStatus { state, offset_ms, jump_ms });
    }

    /// Sets the steady clock to a trusted time.
    pub const fn accept(&mut self, mono: Instant, time_ms: u64) {
        self.steady = SteadyClock::new(mono, time_ms);
        self.origin = Origin::Confirmed;
    }

    /// Moves the steady clock a small step toward the wall time. Over hours, the steps absorb a small jump.
    pub fn slew(&mut self, now: Now) {
        let steady_ms = self.steady.at(now.mono);
        let lead_ms = difference(now.wall.0, steady_ms);
        // A difference of a few milliseconds is noise from reading two clocks.
        let step_ms = if lead_ms.unsigned_abs() > CLOCK_ROUNDING_MS / 2 { CLOCK_SLEW_MS } else { 0 };
        let step_ms = step_ms.min(lead_ms.unsigned_abs());
        if self.origin != Origin::Confirmed || !matches!(self.status.state, ClockState::Trusted | ClockState::Outlier) {
            return;
        }
        if lead_ms >= 0 {
            self.steady = SteadyClock::new(now.mono, steady_ms + step_ms);
        } else if step_ms > 0 && !self.steady.is_slowed(now.mono) {
            self.steady = SteadyClock::slowed(now.mono, steady_ms, step_ms);
        }
    }

    /// Aligns the steady clock with those of the other nodes. A node that was down for long therefore needs no
    /// confirmation, and a restart does not end the suspension after a jump of all clocks.
    fn follow_peers(&mut self, mono: Instant, reference_ms: u64, peers: &[ClockReading]) {
        let steady_ms = self.steady.at(mono);
        let is_confirmed = self.origin == Origin::Confirmed;
        let is_current = |time_ms: u64| time_ms.abs_diff(reference_ms) <= CLOCK_OFFSET_MAX_MS;
        let confirmed_times = || peers.iter().filter(|peer| peer.is_confirmed).map(|peer| peer.steady_ms);
        if is_confirmed && is_current(steady_ms) {
            return;
        }
        if confirmed_times().any(is_current) {
            self.accept(mono, reference_ms);
        } else if let Some(time_ms) = confirmed_times().max() {
            if !is_confirmed || time_ms > steady_ms.saturating_add(CLOCK_OFFSET_MAX_MS) {
                self.accept(mono, time_ms);
            }
        } else if !is_confirmed {
            // All nodes have just started. The latest of their stored times is the best measure of the downtime.
            let stored_times = peers.iter().filter(|peer| peer.is_set).map(|peer| peer.steady_ms);
            if let Some(time_ms) = stored_times.filter(|ms| *ms > steady_ms && *ms <= reference_ms).max() {
                self.steady = SteadyClock::new(mono, time_ms);
            }
        }
    }

    /// Moves the steady clock forward to the latest one of the other nodes, but not beyond `wall_ms`. Without a
    /// majority, the nodes stamp and expire messages by their steady clocks, so these must agree.
    fn follow_stored_times(&mut self, mono: Instant, wall_ms: u64, peers: &[ClockReading]) {
        let stored_times = peers.iter().filter(|peer| peer.is_set).map(|peer| peer.steady_ms.min(wall_ms));
        if let Some(time_ms) = stored_times.filter(|ms| *ms > self.steady.at(mono)).max() {
            self.steady = SteadyClock::new(mono, time_ms);
        }
    }

    /// Moves the steady clock from the stored time to the reference time, if the downtime is within the limit.
    /// Otherwise the steady clock continues from the stored time.
    fn start_steady(&mut self, mono: Instant, reference_ms: u64, is_cluster: bool) {
        let stored_ms = self.steady.at(mono);
        let ahead_ms = stored_ms.saturating_sub(reference_ms);
        // A restart must not end a suspension, so at least half of a recorded jump must have been undone.
        let downtime_max_ms = match self.status.jump_ms {
            0 => CLOCK_DOWNTIME_MAX_MS,
            jump_ms => (jump_ms / 2).clamp(CLOCK_JUMP_MAX_MS, CLOCK_DOWNTIME_MAX_MS),
        };
        match self.origin {
            Origin::Confirmed => {}
            Origin::Nothing => self.accept(mono, reference_ms),
            // The downtime is too long. `decide` reports it as a jump.
            _ if reference_ms > stored_ms.saturating_add(downtime_max_ms) => {}
            _ if ahead_ms == 0 => self.accept(mono, reference_ms),
            // The steady clocks of a cluster must agree with each other, even if this one has to go back.
            Origin::Unchecked if is_cluster => self.accept(mono, reference_ms),
            _ if is_cluster => self.accept(mono, if ahead_ms > CLOCK_JUMP_MAX_MS { stored_ms } else { reference_ms }),
            // The system clock is behind the stored time. Run at half speed until the system clock has caught up.
            _ if ahead_ms <= CLOCK_DOWNTIME_MAX_MS => {
                self.steady = SteadyClock::slowed(mono, stored_ms, ahead_ms);
                self.origin = Origin::Confirmed;
            }
            // The system clock is far behind, and will probably be corrected.
            _ => {}
        }
    }

    /// Keeps the last confirmed time, or takes that of another node. If there is none, estimates the time. `times` are
    /// the known system clocks of the counted nodes in ascending order.
    fn decide_without_majority(&mut self, system: Now, witnesses: Witnesses<'_>, times: &[u64]) {
        let Witnesses { peers, is_counted, must_estimate, .. } = witnesses;
        let [earliest_ms, latest_ms] = [times.first(), times.last()].map(|ms| ms.copied().unwrap_or(system.wall.0));
        let mono = system.mono;
        if self.origin != Origin::Confirmed {
            if let Some(peer) = peers.iter().find(|peer| peer.is_confirmed) {
                self.accept(mono, peer.steady_ms);
                self.set_wall(mono, peer.wall_ms);
            } else if must_estimate || times.len() >= witnesses.majority() || peers.iter().any(|peer| peer.is_set) {
                // A timestamp that is too early could get a message deleted, so never choose a clock that is behind the
                // stored time. Without a usable stored time, choose the latest clock.
                let stored_ms = self.steady.at(mono);
                let has_stored_time = self.origin == Origin::Stored
                    || (self.origin == Origin::Unchecked && stored_ms <= latest_ms.saturating_add(CLOCK_JUMP_MAX_MS));
                let is_usable = |ms: &u64| has_stored_time && ms.saturating_add(CLOCK_OFFSET_MAX_MS) >= stored_ms;
                let estimate = (times.iter().copied().find(is_usable).unwrap_or(latest_ms), earliest_ms);
                // A node that is not counted may know only one system clock, which can be the wrong one. It takes the
                // estimate of a counted node, which has compared several clocks.
                let source = peers.iter().filter(|peer| !is_counted && peer.is_set).max_by_key(|peer| peer.steady_ms);
                let (wall_ms, steady_ms) = source.map_or(estimate, |peer| (peer.wall_ms, peer.steady_ms));
                self.set_wall(mono, wall_ms);
                if has_stored_time {
                    self.follow_stored_times(mono, wall_ms, peers);
                } else {
                    self.steady = SteadyClock::new(mono, steady_ms);
                    self.origin = Origin::Nothing;
                }
            } else if self.status.state == ClockState::Starting {
                return;
            }
        }
        let offsets = [earliest_ms, latest_ms].map(|time_ms| difference(system.wall.0, time_ms));
        let offset_ms = offsets.into_iter().max_by_key(|offset| offset.unsigned_abs()).unwrap_or(0);
        self.set_status(ClockStatus { state: ClockState::Unconfirmed, offset_ms, ..self.status });
    }

    /// Sets the wall clock, unless the change is only noise.
    fn set_wall(&mut self, mono: Instant, time_ms: u64) {
        let base_ms = difference(time_ms, mono.millis());
        if self.wall_base_ms.is_none_or(|old_ms| old_ms.abs_diff(base_ms) > CLOCK_ROUNDING_MS / 2) {
            self.wall_base_ms = Some(base_ms);
        }
    }

    /// Sets the status, unless the change is only noise.
    fn set_status(&mut self, status: ClockStatus) {
        let old = self.status;
        let change_ms = old.offset_ms.abs_diff(status.offset_ms).max(old.jump_ms.abs_diff(status.jump_ms));
        if old.state != status.state || change_ms > CLOCK_ROUNDING_MS / 2 {
            self.status = status;
        }
    }
}
