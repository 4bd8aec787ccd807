//! One resend timer for the steady appends of all channels.
//!
//! These appends have the same timeout, so their deadlines form a queue. Nearly all are acknowledged in time, and then
//! never touch the timer of their channel. An overdue one is left to that timer.

use crate::channel::{Channel, ChannelTimer, Channels};
use crate::ctx::{Ctx, TimerState};
use crate::ids::Position;
use crate::time::Instant;
use alloc::collections::VecDeque;

/// The steady appends of the last `Timing::retry`.
#[derive(Clone, Debug, Default)]
pub(super) struct ResendQueue {
    /// The deadline and the channel index of each append, oldest first.
    appends: VecDeque<(Instant, u32)>,
    timer: TimerState,
}

impl Channel {
    /// Returns the next deadline of the Raft group that the [`ResendQueue`] does not watch.
    pub(in crate::channel) fn group_deadline(&self) -> Instant {
        self.replica.group().map_or(Instant::NEVER, |group| group.deadline_except_resend(self.replica.watched_resend))
    }
}

impl Channels {
    /// Watches the append that was just sent to the followers at `prev`, in place of the channel's previous append.
    /// The caller must then arm the channel's timer.
    pub(super) fn watch_resend(&mut self, ctx: &mut Ctx, index: u32, prev: Position) {
        let replica = &mut self.slab[index as usize].replica;
        let queue = &mut self.replicas.resends;
        let follower = replica.group().and_then(|group| group.peer_progress().iter().find(|p| p.pos == Some(prev)));
        let Some((_, at)) = follower.and_then(|p| p.in_flight) else { return };
        replica.watched_resend = at;
        queue.appends.push_back((at, index));
        ctx.arm_by(ChannelTimer::Resends, &mut queue.timer, at);
    }

    /// Returns the due deadlines to their channels, and drops those that a later append has replaced.
    pub fn on_resends_timer(&mut self, ctx: &mut Ctx) {
        let queue = &mut self.replicas.resends;
        queue.timer.mark_fired();
        for _ in 0..ctx.config.page_sizes.turn {
            let Some(&(at, index)) = queue.appends.front() else { break };
            if let Some(channel) = self.slab.get_mut(index as usize).filter(|c| c.replica.watched_resend == at) {
                if at > ctx.now.mono {
                    break;
                }
                channel.replica.watched_resend = Instant::NEVER;
                channel.arm(ctx, index);
            }
            queue.appends.pop_front();
        }
        let next = queue.appends.front().map_or(Instant::NEVER, |(at, _)| *at);
        ctx.arm(ChannelTimer::Resends, &mut queue.timer, next);
    }
}
