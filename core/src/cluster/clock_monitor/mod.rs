//! Monitors the clock of a node (docs/operations/clocks.md). Only shard 0 has a [`ClockMonitor`].
//!
//! The monitor loads the node's stored time, measures the clocks of the other nodes (`peers.rs`), and decides which
//! time to use (`trust.rs`). It sends the resulting [`NodeClock`] to all shards of the node, and stores the time at
//! long intervals. Each of these writes also extends the [`IdLease`] of the process.

pub mod limits;
mod peers;
mod trust;

use crate::clock::{ClockMsg, ClockReading, ClockState, ClockStatus, IdLease, NodeClock};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{ShardAddr, ShardId};
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::router::Router;
use crate::store::keys::{self, NODE_SLOT, table};
use crate::store::rows::{ClockRow, Counter, Downtime, RowFormat};
use crate::store::{Family, Query, QueryResult};
use crate::time::{Instant, Now, SteadyClock, WallTime};
use alloc::vec::Vec;
use peers::PeerClocks;
use trust::{ClockTrust, Origin, Witnesses};

/// A write of the [`ClockRow`] that is in flight.
#[derive(Clone, Copy, Debug)]
struct PendingSave {
    /// The lease that the write takes or extends.
    id_lease: Option<IdLease>,
    /// Whether the write records an operator's confirmation.
    confirms_jump: bool,
}

/// A timer of the clock monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClockTimer {
    /// The next check of the node's clock.
    Check,
}

/// A load of the clock monitor.
#[derive(Clone, Debug)]
pub enum ClockLoad {
    /// The node's stored time.
    StoredTime,
}

/// A write of the clock monitor.
#[derive(Clone, Debug)]
pub enum ClockPersist {
    /// The node's stored time.
    StoredTime,
}

/// Decides on the [`NodeClock`] and stores the node's time.
#[derive(Clone, Debug)]
pub struct ClockMonitor {
    /// `None` until the stored time is loaded.
    trust: Option<ClockTrust>,
    peers: PeerClocks,
    /// The time until which this process waits for the clocks of a majority.
    awaits_majority_until: Instant,
    /// The row as it was loaded or last written.
    row: ClockRow,
    /// The steady time of the last write in Unix milliseconds, or `None` if this process has not written the row.
    saved_at_ms: Option<u64>,
    saving: Option<PendingSave>,
    /// Whether an operator has confirmed a jump, and the confirmation is not being written yet.
    is_confirm_requested: bool,
    /// The durable id lease of this process.
    id_lease: Option<IdLease>,
    /// The value that the shards received last.
    published: NodeClock,
    timer: TimerState,
}

/// Returns a row that assumes the latest possible leases and the longest possible downtime. `reserved_ms` is the end of
/// the reserved message ids, or 0 if it is unknown.
fn replace_corrupt_row(reserved_ms: u64, wall: WallTime) -> ClockRow {
    let row = ClockRow::new(0, reserved_ms.max(wall.0) + limits::ID_LEASE_MS);
    // The time after `reserved_ms` is checked like any other downtime.
    let end_ms = if reserved_ms > 0 { reserved_ms } else { wall.0 };
    ClockRow { downtime: Downtime { total_ms: limits::CLOCK_DOWNTIME_MAX_MS, end_ms }, ..row }
}

impl ClockMonitor {
    /// Creates the monitor and starts loading the stored time. Returns `None` on all shards except shard 0.
    pub fn boot(ctx: &mut Ctx) -> Option<Self> {
        if ctx.config.shard != ShardId(0) {
            return None;
        }
        let row = Query::Get { family: Family::Raft, key: keys::singleton(NODE_SLOT, table::CLOCK) };
        let range = keys::table_after(NODE_SLOT, table::ID_BLOCK, None);
        let id_blocks = Query::page(Family::Raft, range, u32::from(u8::MAX), limits::APPEND_BYTES_MAX as u32);
        ctx.load(ClockLoad::StoredTime, [row, id_blocks]);
        Some(Self {
            trust: None,
            peers: PeerClocks::default(),
            awaits_majority_until: ctx.now.mono + limits::CLOCK_MAJORITY_WAIT,
            row: ClockRow::default(),
            saved_at_ms: None,
            saving: None,
            is_confirm_requested: false,
            id_lease: None,
            published: NodeClock::default(),
            timer: TimerState::default(),
        })
    }

    /// Handles the result of the load that [`Self::boot`] started. `results` is `None` if the load failed.
    ///
    /// # Errors
    /// Returns the fault if the load failed for a reason other than corruption.
    pub fn on_loaded(
        &mut self,
        ctx: &mut Router,
        load: ClockLoad,
        results: Option<Vec<QueryResult>>,
    ) -> Result<(), StoreFault> {
        let ClockLoad::StoredTime = load;
        // `QueryResult::fault` also returns `Corrupt` if every query succeeded.
        let fault = QueryResult::fault(results.as_deref());
        if fault != StoreFault::Corrupt {
            return Err(fault);
        }
        let mut results = results.unwrap_or_default().into_iter();
        let row = QueryResult::decode_row::<ClockRow>(results.next());
        let reserved_ms = results.next().and_then(|page| page.into_page().ok()).map(|(rows, _)| {
            rows.iter().filter_map(|(_, row)| Counter::decode(row).ok()).map(|end| end.value).max().unwrap_or(0)
        });
        self.row = match (row, reserved_ms) {
            (Ok(Some(row)), _) => row,
            // Older versions used all ids of a millisecond, so no lease may start within their reservations.
            (Ok(None), Some(reserved_ms)) => ClockRow::new(0, reserved_ms),
            _ => replace_corrupt_row(reserved_ms.unwrap_or(0), ctx.system_now().wall),
        };
        // Id blocks are stored more often than the row, so they give a more recent time. A block that is far ahead of
        // the row comes from a restore or from an older version, and its time is not trusted.
        let (origin, stored_ms) = match (self.row.steady_ms, reserved_ms.unwrap_or(0)) {
            (0, 0) => (Origin::Nothing, 0),
            (0, reserved_ms) => (Origin::Unchecked, reserved_ms),
            (ms, reserved_ms) => (Origin::Stored, reserved_ms.clamp(ms, ms.saturating_add(limits::ID_LEASE_MS))),
        };
        let status = ClockStatus { jump_ms: self.row.jump_ms, ..ClockStatus::default() };
        let steady = SteadyClock::new(ctx.now.mono, stored_ms);
        let downtime = self.row.downtime;
        self.trust = Some(ClockTrust { steady, origin, wall_base_ms: None, status, downtime, measured_since_ms: None });
        self.on_timer(ctx, ClockTimer::Check);
        Ok(())
    }

    /// Asks the node of `process` for its time.
    pub fn probe(ctx: &mut Router, process: ShardAddr) {
        ctx.send_clock_msg(process.with_shard(ShardId(0)), ClockMsg::Probe { sent_at_ms: ctx.now.mono.millis() });
    }

    /// Forgets the clocks of the nodes that are no longer admitted. The next check applies the new members.
    pub fn on_topology(&mut self, ctx: &Ctx) {
        self.peers.retain(ctx.members.admitted());
    }

    /// Runs the periodic check.
    pub fn on_timer(&mut self, ctx: &mut Router, timer: ClockTimer) {
        let ClockTimer::Check = timer;
        let next_check_at = ctx.now.mono + limits::CLOCK_CHECK_INTERVAL;
        ctx.arm(ClockTimer::Check, &mut self.timer, next_check_at);
        for shard in ctx.all_shards() {
            if shard.id() == ShardId(0) && !ctx.is_local(shard) {
                Self::probe(ctx, shard);
            }
        }
        if let Some(trust) = &mut self.trust {
            trust.slew(ctx.now);
        }
        self.check(ctx);
    }

    /// Handles a message from another node, or an operator's confirmation.
    pub fn on_msg(&mut self, ctx: &mut Router, from: ShardAddr, msg: ClockMsg) {
        match msg {
            ClockMsg::Probe { sent_at_ms } => {
                let system = ctx.system_now();
                let clock = self.published;
                let wall = clock.wall(system);
                let reading = ClockReading {
                    system_ms: system.wall.0,
                    wall_ms: wall.0,
                    steady_ms: clock.steady_ms(Now { wall, ..system }),
                    is_set: clock.is_set(),
                    is_confirmed: self.trust.is_some_and(|trust| trust.origin == Origin::Confirmed),
                    downtime: self.trust.map_or(self.row.downtime, |trust| trust.downtime),
                    measured_since_ms: self.trust.and_then(|trust| trust.measured_since_ms),
                };
                return ctx.send_clock_msg(from, ClockMsg::Reading { sent_at_ms, reading });
            }
            ClockMsg::Reading { sent_at_ms, reading } => {
                self.peers.record(ctx.system_now(), from.node(), sent_at_ms, reading);
            }
            ClockMsg::Confirm => self.is_confirm_requested = true,
            ClockMsg::Update(_) => return,
        }
        self.check(ctx);
    }

    /// Applies the lease and the confirmation of a write that has become durable.
    pub fn on_saved(&mut self, ctx: &mut Router, write: ClockPersist) {
        let ClockPersist::StoredTime = write;
        let (Some(save), Some(trust)) = (self.saving.take(), &mut self.trust) else { return };
        self.id_lease = save.id_lease;
        if save.confirms_jump {
            // The wall clock may have changed during the write. Accept no more than the operator has confirmed.
            trust.accept(ctx.now.mono, self.row.steady_ms.min(ctx.now.wall.0).max(trust.steady.at(ctx.now.mono)));
            trust.measured_since_ms = Some(0);
        }
        self.check(ctx);
    }

    /// Decides on the time, stores it if necessary, and sends any change to the shards.
    fn check(&mut self, ctx: &mut Router) {
        let Some(trust) = &mut self.trust else { return };
        let system = ctx.system_now();
        let counted = ctx.members.counted();
        let peers = self.peers.readings(system, counted);
        let nodes = counted.len();
        let is_counted = counted.contains(&ctx.replica());
        // Slots that have a quorum must not wait for the clocks of nodes that are down.
        let must_estimate = is_counted
            && self.awaits_majority_until <= system.mono
            && !ctx.is_isolated(|node| self.peers.has_reading(system, node));
        trust.decide(system, Witnesses { peers: &peers, nodes, is_counted, must_estimate });
        let trust = *trust;
        let clock = NodeClock {
            status: trust.status,
            wall_base_ms: trust.wall_base_ms,
            steady: trust.steady,
            id_lease: self.id_lease,
            downtime: trust.downtime,
        };
        if !clock.is_set() {
            return;
        }
        if self.saving.is_none() {
            self.save_if_due(ctx, &trust, clock.wall(system));
        }
        if clock.status.state != self.published.status.state {
            ctx.observe(Observation::ClockChanged { from: self.published.status.state, status: clock.status });
        }
        if core::mem::replace(&mut self.published, clock) != clock {
            for shard in ctx.local_shards() {
                ctx.send_clock_msg(shard, ClockMsg::Update(clock));
            }
        }
    }

    /// Writes the row if the stored time is old, the jump or the downtime has changed, or an id lease can be taken.
    fn save_if_due(&mut self, ctx: &mut Ctx, trust: &ClockTrust, wall: WallTime) {
        let confirms_jump = core::mem::take(&mut self.is_confirm_requested) && trust.status.state == ClockState::Jumped;
        let (steady_ms, jump_ms) =
            if confirms_jump { (wall.0, 0) } else { (trust.steady.at(ctx.now.mono), trust.status.jump_ms) };
        let is_checked = confirms_jump || matches!(trust.origin, Origin::Stored | Origin::Confirmed);
        let id_lease = self.id_lease.or_else(|| self.find_free_lease(steady_ms));
        let is_due = self.saved_at_ms.is_none_or(|at_ms| at_ms.abs_diff(steady_ms) >= limits::CLOCK_SAVE_INTERVAL_MS)
            || confirms_jump
            || (jump_ms > 0) != (self.row.jump_ms > 0)
            || is_checked != (self.row.steady_ms > 0)
            || trust.downtime != self.row.downtime
            || id_lease != self.id_lease;
        if !is_due {
            return;
        }
        let id_lease = id_lease.map(|lease| {
            let end_ms = lease.end_ms.max(steady_ms.saturating_add(limits::ID_LEASE_MS));
            self.row.lease_ends_ms[usize::from(lease.index)] = end_ms;
            IdLease { end_ms, ..lease }
        });
        self.row.steady_ms = if is_checked { steady_ms.max(1) } else { 0 };
        self.row.jump_ms = jump_ms;
        self.row.downtime = trust.downtime;
        self.saved_at_ms = Some(steady_ms);
        self.saving = Some(PendingSave { id_lease, confirms_jump });
        ctx.batch().put_with(Family::Raft, &keys::singleton(NODE_SLOT, table::CLOCK), |out| self.row.encode(out));
        ctx.persist(ClockPersist::StoredTime, PersistClass::Sync);
    }

    /// Returns an empty lease that starts at `steady_ms`, or `None` if earlier processes still hold all leases.
    fn find_free_lease(&self, steady_ms: u64) -> Option<IdLease> {
        let index = self.row.lease_ends_ms.iter().position(|end_ms| *end_ms <= steady_ms)?;
        Some(IdLease { index: index as u8, start_ms: steady_ms, end_ms: steady_ms })
    }
}
