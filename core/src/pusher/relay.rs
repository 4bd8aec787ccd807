//! Relays pushes from other nodes to the local shards that lead the recipients' slots. A *push* is a batch of a
//! channel's messages together with their recipients.
//!
//! A push from another node arrives at one shard, which splits it among the local shards by slot. The acks return
//! through that same shard, because that shard is known to have a link to the sender.

use super::{Pusher, PusherRun};
use crate::ids::ShardAddr;
use crate::router::Router;
use crate::shard_msg::{Push, SlotRecipients, Work, WorkClass};
use crate::slot::Slots;
use crate::user::Users;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A queue of pushes from other nodes that wait for *credit*, the permission to send a push to a local shard. The
/// remote sender also spent credit on each push. That credit is returned only when the push leaves the queue, which
/// passes the backpressure on to the sender.
#[derive(Clone, Debug, Default)]
pub struct Relay {
    /// Each push with its sender and its credit cost.
    queue: VecDeque<(ShardAddr, u32, Push)>,
    /// Whether the relay waits for credit, or is in the shard's run queue.
    is_scheduled: bool,
}

impl Relay {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Drops the pushes from a disconnected process. The channels that sent them will retry.
    pub(super) fn on_link_down(&mut self, process: ShardAddr) {
        self.queue.retain(|(from, ..)| !from.is_same_process(process));
    }

    /// Takes the oldest push. Returns `None` if the queue is empty or must wait for credit.
    ///
    /// A push waits once for all of its shards. Otherwise, it would wait behind the local channels at each of them.
    fn next_push(&mut self, ctx: &mut Router) -> Option<Push> {
        let (.., push) = self.queue.front()?;
        if let Some(busiest) = ctx.blocking_push_target(push.recipients.iter().map(|entry| leader_shard(ctx, entry))) {
            self.is_scheduled = true;
            ctx.wait_for_credit(busiest, WorkClass::Push, PusherRun::Relay);
            return None;
        }
        let (from, credit, push) = self.queue.pop_front()?;
        ctx.finish_work_with_cost(from, WorkClass::Push, credit);
        Some(push)
    }
}

/// Returns the shard of this node that has the slot of `entry`.
fn leader_shard(ctx: &Router, entry: &SlotRecipients) -> ShardAddr {
    ctx.me().with_shard(ctx.shard_map.shard_of(entry.slot))
}

impl Pusher {
    /// Queues pushes from the remote shard `from`, and relays them immediately if there is credit.
    pub fn on_remote_pushes(
        &mut self,
        ctx: &mut Router,
        slots: &Slots,
        users: &Users,
        from: ShardAddr,
        pushes: Vec<Push>,
    ) {
        self.relay.queue.extend(pushes.into_iter().map(|push| (from, ctx.push_credit_cost(&push), push)));
        if !self.relay.is_scheduled {
            self.run_relay(ctx, slots, users);
        }
    }

    /// Relays pushes until it has sent `page_sizes.turn` parts, and returns the number of parts.
    pub(super) fn run_relay(&mut self, ctx: &mut Router, slots: &Slots, users: &Users) -> usize {
        self.relay.is_scheduled = false;
        let mut parts = 0;
        while parts < ctx.config.page_sizes.turn as usize {
            let Some(mut push) = self.relay.next_push(ctx) else { return parts };
            let to = push.recipients.last().map_or(ctx.me(), |entry| leader_shard(ctx, entry));
            while let Some(other) = push.recipients.iter().map(|entry| leader_shard(ctx, entry)).find(|s| *s != to)
                && let Some(part) = push.split_off(|entry| leader_shard(ctx, entry) == other)
            {
                self.relay_part(ctx, slots, users, other, part);
                parts += 1;
            }
            self.relay_part(ctx, slots, users, to, push);
            parts += 1;
        }
        self.relay.is_scheduled = true;
        ctx.run_queue.push_back(PusherRun::Relay);
        parts
    }

    /// Passes a part of a push to the local shard `to`. A part for this shard needs no shard message.
    fn relay_part(&mut self, ctx: &mut Router, slots: &Slots, users: &Users, to: ShardAddr, part: Push) {
        if to == ctx.me() {
            let cost = ctx.push_credit_cost(&part);
            ctx.consume_credit(to, WorkClass::Push, cost);
            self.on_push(ctx, slots, users, to, part);
        } else {
            let boxed = ctx.spare_boxes.box_push(part);
            ctx.send_work(to, Work::Push(boxed));
        }
    }
}
