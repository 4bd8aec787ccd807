//! Checks that a wrong clock does not get into a node's stored time (INV-54), and tells the other checks what they may
//! assume about the nodes' clocks.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::Bytes;
use wukong_check::clock::Clock;
use wukong_core::clock::{ClockState, ClockStatus};
use wukong_core::clock_monitor_limits::CLOCK_PROBE_ROUND_TRIP_MAX_MS;
use wukong_core::limits::{CLOCK_JUMP_MAX_MS, CLOCK_ROUNDING_MS};
use wukong_core::store::keys::{self, NODE_SLOT, table};
use wukong_core::store::rows::{ClockRow, Counter, RowFormat};
use wukong_core::store::{Family, Write, WriteBatch};

/// Milliseconds by which a stored time may be ahead of the true time. Each quick restart adds about one second.
const STORED_LEAD_MAX_MS: u64 = 120_000;

impl<M: SimStateMachine> World<M> {
    /// Records that the clock state of node `n` has changed from `from`.
    pub(super) fn on_clock_changed(&mut self, n: usize, from: ClockState, status: ClockStatus) {
        let has_jumped = self.has_any_clock_jumped();
        self.nodes[n].has_ignored_wall_clock |=
            has_jumped && matches!(status.state, ClockState::Unconfirmed | ClockState::Jumped);
        self.nodes[n].has_been_unconfirmed |= status.state == ClockState::Unconfirmed;
        if from == ClockState::Starting && self.nodes.len() == 1 && self.nodes[n].clock.offset_ms() != 0 {
            let stored = self.nodes[n].storage.disk.row(Family::Raft, &keys::singleton(NODE_SLOT, table::CLOCK));
            self.nodes[n].has_started_with_wrong_time |= stored.is_none();
        }
        match (from, status.state) {
            (ClockState::Starting, ClockState::Jumped) => self.coverage.hit("clock jump detected at startup"),
            (_, ClockState::Jumped) => self.coverage.hit("clock jump detected while running"),
            (_, ClockState::Outlier) => self.coverage.hit("clock is an outlier"),
            (ClockState::Jumped | ClockState::Outlier, ClockState::Trusted) => self.coverage.hit("clock trusted again"),
            _ => {}
        }
        if matches!(status.state, ClockState::Jumped | ClockState::Outlier) {
            self.coverage.hit("wrong clock detected");
            if !has_jumped {
                self.report_violation("INV-54", format!("n{n} distrusts a correct clock: {status:?}"));
            }
        }
    }

    /// Checks that no time in a batch of node `n` is far ahead of the true time.
    pub(super) fn check_stored_times(&mut self, n: usize, batch: &WriteBatch) {
        for write in batch.iter() {
            let Write::Put { family: Family::Raft, key, value } = write else { continue };
            if key[..2] != NODE_SLOT.0.to_be_bytes() || !self.has_only_detectable_jumps() {
                continue;
            }
            let row = Bytes::copy_from_slice(value);
            let stored_ms = if key == keys::singleton(NODE_SLOT, table::CLOCK) {
                ClockRow::decode(&row).map_or(0, |row| row.steady_ms)
            } else {
                Counter::decode(&row).ok().filter(|_| key[2] == table::ID_BLOCK).map_or(0, |row| row.value)
            };
            let lead_ms = stored_ms.saturating_sub(Clock::new(0).now(self.now).wall.0);
            if lead_ms > STORED_LEAD_MAX_MS {
                self.report_violation("INV-54", format!("n{n} stored a time {lead_ms} ms ahead of the true time"));
            }
        }
    }

    /// Returns `true` if a message may be deleted only once it has truly reached its maximum age.
    ///
    /// This is not so if a node has restarted after a jump that cannot be told from downtime or from the true time.
    pub(super) fn must_delete_by_true_age(&self) -> bool {
        self.has_only_detectable_jumps() || self.restarted_node_count() == 0
    }

    /// Returns `true` if a message may be hidden only once its lifetime has truly ended. Besides detectable jumps, this
    /// requires a process that has measured the whole run.
    pub(super) fn must_hide_by_true_age(&self) -> bool {
        let has_measured_run = self.restarted_node_count() <= self.nodes.len() / 2
            && self.history.cluster.changes_from.is_none_or(|from| self.now < from);
        !self.has_any_clock_jumped() || (self.has_only_detectable_jumps() && has_measured_run)
    }

    /// Returns `true` if every message that is old enough must be deleted without an operator and within the run.
    pub(super) fn must_enforce_ages(&self) -> bool {
        let is_corrected = self.nodes.iter().all(|node| node.clock.offset_ms() == 0);
        // A standalone node keeps the messages that it stamped with a wrong date for some days longer.
        let is_exact = self.nodes.len() > 1 || !self.has_any_clock_jumped();
        self.has_only_detectable_jumps() && is_corrected && is_exact
    }

    fn has_only_detectable_jumps(&self) -> bool {
        self.scenario.has_only_detectable_jumps(self.now)
            && !self.nodes.iter().any(|node| node.has_started_with_wrong_time)
    }

    fn has_any_clock_jumped(&self) -> bool {
        self.nodes.iter().any(|node| node.clock.offset_range_ms() != (0, 0))
    }

    fn restarted_node_count(&self) -> usize {
        (0..self.nodes.len()).filter(|n| self.incarnation(*n) > 1).count()
    }

    /// Returns an upper bound, in Unix milliseconds, for every time that a node has used so far to decide whether a
    /// message has expired. Returns `u64::MAX` if a node may have used its steady clock, which can be ahead.
    pub(crate) fn wall_clock_max_so_far(&self) -> u64 {
        if self.nodes.iter().any(|node| node.has_been_unconfirmed) {
            return u64::MAX;
        }
        // The range of a cluster includes all earlier jumps. The range of a standalone node is only its current time.
        let set_back_ms = match &self.nodes[..] {
            [node] => node.clock.offset_range_ms().1.abs_diff(node.clock.offset_ms()),
            _ => 0,
        };
        self.wall_clock_range().1.saturating_add(set_back_ms)
    }

    /// Returns the earliest and the latest time, in Unix milliseconds, with which a node may compare the timestamp of a
    /// message to decide whether the message has expired.
    ///
    /// The range is unlimited once a node may decide by its steady clock instead. The retention workload checks such
    /// runs against the true age of the messages.
    pub(crate) fn wall_clock_range(&self) -> (u64, u64) {
        let widen = |(low, high): (i64, i64), (from, to): (i64, i64)| (low.min(from), high.max(to));
        let (behind_ms, ahead_ms) = self.nodes.iter().map(|node| node.clock.offset_range_ms()).fold((0, 0), widen);
        if ahead_ms.abs_diff(behind_ms) >= CLOCK_JUMP_MAX_MS || self.nodes.iter().any(|n| n.has_ignored_wall_clock) {
            return (0, u64::MAX);
        }
        if self.nodes.len() == 1 {
            return (self.wall_ms(0), self.wall_ms(0));
        }
        // A cluster node uses the time of the majority, which it measures with some error and some delay.
        let error_ms = if behind_ms == ahead_ms { 2 * CLOCK_ROUNDING_MS } else { CLOCK_PROBE_ROUND_TRIP_MAX_MS } as i64;
        // Without a confirmed time, it uses its steady clock, which loses the downtime or gains a second per restart.
        let is_unconfirmed = self.nodes.iter().any(|node| node.has_been_unconfirmed);
        let outages = || self.history.cluster.nodes.values().filter(|_| is_unconfirmed).map(|n| n.offline.since(0));
        let restart_ms = |(from, to): (u64, u64)| ((to.min(self.now) - from) / 1_000_000 + 1_000) as i64;
        let behind_ms = behind_ms - outages().map(|spans| spans.map(restart_ms).sum::<i64>()).max().unwrap_or(0);
        let ahead_ms = ahead_ms + outages().map(|spans| 1_000 * spans.count() as i64).max().unwrap_or(0);
        let without_jumps = |n: usize| self.wall_ms(n) as i64 - self.nodes[n].clock.offset_ms();
        let (low, high) = (0..self.nodes.len()).map(without_jumps).map(|at| (at, at)).fold((i64::MAX, 0), widen);
        ((low + behind_ms - error_ms) as u64, (high + ahead_ms + error_ms) as u64)
    }
}
