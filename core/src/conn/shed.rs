//! Closes the client connections of a node that has withdrawn (see `cluster/health/mod.rs`) or is not an active member
//! of its cluster, so that the clients move to other nodes. A node that can still serve them drains instead
//! (`drain.rs`).
//!
//! Only the socket is closed. A DISCONNECT or a failed CONNACK would end the reconnect logic of the client SDKs.

use super::limits;
use super::{ConnState, ConnTimer, Conns};
use crate::ctx::{Ctx, TimerState};
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::impairment::{Fitness, HealthStatus};
use crate::router::Router;
use crate::status::MemberState;
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;

/// The progress of closing all connections.
#[derive(Clone, Debug, Default)]
pub(super) struct Shedding {
    /// Whether the node has withdrawn, and so accepts no new connections.
    has_withdrawn: bool,
    /// The time by which all connections are closed, or `None` if the existing ones stay open.
    deadline: Option<Instant>,
    /// The time for which the node has been impaired since it withdrew, up to the last update.
    impaired_for: Duration,
    /// The time of the last update, if the node had withdrawn and was impaired then.
    impaired_at: Option<Instant>,
    timer: TimerState,
}

impl Shedding {
    /// Returns the reason for which connections are closed, or `None` if the node accepts clients.
    pub fn close_reason(&self, ctx: &Ctx) -> Option<CloseReason> {
        if ctx.members.state() == MemberState::Active {
            self.has_withdrawn.then_some(CloseReason::Impaired)
        } else {
            Some(CloseReason::NotActive)
        }
    }

    /// Adds the time since the last update to `impaired_for`, if the node was impaired.
    ///
    /// The end of an impairment only pauses the disconnection, and a relapse continues it. Otherwise a node whose
    /// impairments are short but frequent would keep its clients forever.
    fn track_impairment(&mut self, now: Instant, can_serve: bool) {
        let elapsed = self.impaired_at.map_or(Duration::ZERO, |at| now.since(at));
        self.impaired_for = if self.has_withdrawn { self.impaired_for + elapsed } else { Duration::ZERO };
        self.impaired_at = (!can_serve).then_some(now);
    }
}

impl Conns {
    /// Returns the reason for which the node closes new connections, or `None` if it accepts clients.
    pub fn login_rejection(&self, ctx: &Ctx) -> Option<CloseReason> {
        self.shedding.close_reason(ctx).or_else(|| self.is_draining_before_shutdown().then_some(CloseReason::Stopping))
    }

    /// Starts or stops closing connections, after a change of the node's health or of its state in the cluster. A
    /// recovering node keeps them, and a leaving node drains them.
    pub fn update_shedding(&mut self, ctx: &mut Ctx, health: HealthStatus) {
        self.shedding.has_withdrawn = health.withdrawn;
        let can_serve = !health.withdrawn || health.condition.fitness() != Fitness::Impaired;
        let shedding = &mut self.shedding;
        shedding.track_impairment(ctx.now.mono, can_serve);
        let start = ctx.now.mono + limits::SHED_DELAY.saturating_sub(shedding.impaired_for);
        let deadline = match ctx.members.state() {
            MemberState::Active | MemberState::Leaving if can_serve => {
                shedding.deadline = None;
                return ctx.arm(ConnTimer::Shed, &mut shedding.timer, Instant::NEVER);
            }
            _ => ctx.now.mono + (limits::SHED_DELAY + limits::SHED_DURATION).saturating_sub(shedding.impaired_for),
        };
        if shedding.deadline.is_none_or(|current| deadline < current) {
            shedding.deadline = Some(deadline);
            ctx.arm_by(ConnTimer::Shed, &mut shedding.timer, start);
        }
    }

    /// Closes an equal share of the connections at each step, so that their clients do not all reconnect at once. A
    /// connection that waits for a SENDACK stays open until the last step.
    pub(super) fn shed(&mut self, ctx: &mut Router) {
        self.shedding.timer.mark_fired();
        let (Some(deadline), Some(reason)) = (self.shedding.deadline, self.shedding.close_reason(ctx)) else { return };
        let now = ctx.now.mono;
        let later_steps = deadline.since(now).as_nanos().div_ceil(limits::SHED_INTERVAL.as_nanos()) as usize;
        let can_close = |id: &ConnId| {
            let conn = self.map.get(id);
            conn.is_some_and(|c| c.state != ConnState::Closing && (c.pending_ack_count == 0 || later_steps == 0))
        };
        let count = self.map.len().div_ceil(later_steps + 1);
        let ids: Vec<ConnId> = self.sorted_ids.iter().copied().filter(can_close).take(count).collect();
        ctx.counters.conn.connections_shed += ids.len() as u64;
        ids.into_iter().for_each(|id| self.close(ctx, id, reason));
        if later_steps > 0 {
            ctx.arm(ConnTimer::Shed, &mut self.shedding.timer, deadline.min(now + limits::SHED_INTERVAL));
        }
    }
}
