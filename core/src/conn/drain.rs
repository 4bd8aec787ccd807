//! Closes the sessions of a node that is about to stop or is leaving its cluster, evenly over the *drain time*. The
//! client SDKs reconnect after a fixed delay, so clients that are closed together also log in and sync together.
//!
//! The node serves the remaining sessions meanwhile. Its shards tell each other how many sessions they start with, so
//! that all of them follow one schedule. `shed.rs` rejects the logins, and closes the connections of an impaired node.

use super::limits;
use super::{ConnState, ConnTimer, Conns};
use crate::ctx::TimerState;
use crate::ids::{ConnId, ShardId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::status::MemberState;
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;

/// The progress of a drain.
#[derive(Clone, Debug, Default)]
pub(super) struct Drain {
    /// Whether the process will shut down after the drain. Such a drain cannot be canceled.
    is_before_shutdown: bool,
    /// `None` unless the node drains.
    schedule: Option<Schedule>,
    /// The number of sessions with which each shard of this node started its latest drain.
    initial_sessions: BTreeMap<ShardId, u32>,
    timer: TimerState,
}

/// The period in which a drain closes the sessions.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    start: Instant,
    /// The length of the period, unless the node has few sessions.
    duration_max: Duration,
    /// Whether the last step has run.
    has_ended: bool,
}

impl Drain {
    /// Returns the length of the period, which is shorter on a node with few sessions.
    fn duration(&self, schedule: Schedule) -> Duration {
        let node_sessions = self.initial_sessions.values().sum();
        schedule.duration_max.min(limits::DRAIN_CLOSE_INTERVAL_MAX.saturating_mul(node_sessions))
    }
}

impl Conns {
    /// Starts the drain that precedes a shutdown. A leaving node continues the drain that it has already started.
    pub fn drain_before_shutdown(&mut self, ctx: &mut Router) {
        self.drain.is_before_shutdown = true;
        self.start_drain(ctx, ctx.config.drain_time);
    }

    /// Starts or cancels the drain of a leaving node, after a change of the node's state in the cluster.
    pub fn update_drain(&mut self, ctx: &mut Router) {
        if ctx.members.state() == MemberState::Leaving {
            // Even without a drain time, the node is not faster than an impaired one.
            self.start_drain(ctx, ctx.config.drain_time.max(limits::SHED_DELAY + limits::SHED_DURATION));
        } else if !self.drain.is_before_shutdown {
            self.drain.schedule = None;
            ctx.arm(ConnTimer::Drain, &mut self.drain.timer, Instant::NEVER);
        }
    }

    /// Records the number of sessions with which `shard` of this node has started to drain.
    pub fn on_drain_started(&mut self, shard: ShardId, sessions: u32) {
        self.drain.initial_sessions.insert(shard, sessions);
    }

    /// Returns whether [`Self::drain_before_shutdown`] was called.
    pub const fn is_draining_before_shutdown(&self) -> bool {
        self.drain.is_before_shutdown
    }

    /// Returns whether the drain has run its last step.
    pub fn has_drain_ended(&self) -> bool {
        self.drain.schedule.is_some_and(|schedule| schedule.has_ended)
    }

    fn start_drain(&mut self, ctx: &mut Router, time: Duration) {
        if self.drain.schedule.is_some() {
            return;
        }
        let delay = limits::DRAIN_DELAY.min(time / 2);
        let start = ctx.now.mono + delay;
        self.drain.schedule = Some(Schedule { start, duration_max: time.saturating_sub(delay), has_ended: false });
        ctx.arm(ConnTimer::Drain, &mut self.drain.timer, start);
        let me = ctx.me();
        let sessions = self.session_count() as u32;
        self.on_drain_started(me.id(), sessions);
        for to in ctx.local_shards().filter(|to| *to != me) {
            ctx.notify(to, Notification::DrainStarted { sessions });
        }
    }

    /// Closes the oldest sessions until their number is back on the schedule. A session that waits for a SENDACK is
    /// skipped. If it still waits at the end, the shutdown closes it after the SENDACK, and a leaving node at once.
    pub(super) fn run_drain_step(&mut self, ctx: &mut Router) {
        self.drain.timer.mark_fired();
        let (Some(schedule), Some(reason)) = (self.drain.schedule, self.login_rejection(ctx)) else { return };
        let now = ctx.now.mono;
        let duration = self.drain.duration(schedule);
        let end = schedule.start + duration;
        let initial = self.drain.initial_sessions.get(&ctx.config.shard).copied().unwrap_or(0);
        let scheduled = (u128::from(initial) * end.since(now).as_nanos()).div_ceil(duration.as_nanos().max(1));
        let has_ended = end <= now;
        let closes_all = has_ended && !self.drain.is_before_shutdown;
        let can_close = |id: &ConnId| {
            self.map.get(id).is_some_and(|conn| match conn.state {
                ConnState::Closing => false,
                ConnState::Active if conn.pending_ack_count == 0 => true,
                _ => closes_all,
            })
        };
        let count = if has_ended { usize::MAX } else { self.session_count().saturating_sub(scheduled as usize) };
        let ids: Vec<ConnId> = self.sorted_ids.iter().copied().filter(can_close).take(count).collect();
        ctx.counters.conn.connections_drained += ids.len() as u64;
        ids.into_iter().for_each(|id| self.close(ctx, id, reason));
        self.drain.schedule = Some(Schedule { has_ended, ..schedule });
        if !has_ended {
            ctx.arm(ConnTimer::Drain, &mut self.drain.timer, end.min(now + limits::SHED_INTERVAL));
        }
    }
}
