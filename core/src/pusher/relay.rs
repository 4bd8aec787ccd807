//! Relays pushes from other nodes to the local shards that lead the recipients' slots. A *push* is a batch of a
//! channel's messages together with their recipients.
//!
//! A push from another node arrives at one shard, which splits it among the local shards by slot. The acks return
//! through that same shard, because that shard is known to have a link to the sender.

use super::{Pusher, PusherRun};
use crate::ids::{ShardAddr, shard_of};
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

    /// Takes the next part of the oldest push, with the local shard that it is for. Returns `None` if the queue is
    /// empty or must wait for credit.
    fn next_part(&mut self, ctx: &mut Router) -> Option<(ShardAddr, Push)> {
        let me = ctx.me();
        let shards = ctx.config.shards;
        let leader_shard = |entry: &SlotRecipients| me.with_shard(shard_of(entry.slot, shards));
        let (.., push) = self.queue.front_mut()?;
        let to = push.recipients.first().map_or(me, leader_shard);
        if !ctx.has_credit(to, WorkClass::Push) {
            self.is_scheduled = true;
            ctx.wait_for_credit(to, WorkClass::Push, PusherRun::Relay);
            return None;
        }
        if push.recipients.iter().skip(1).any(|entry| leader_shard(entry) != to) {
            return push.split_off(|entry| leader_shard(entry) == to).map(|part| (to, part));
        }
        let (from, credit, push) = self.queue.pop_front()?;
        ctx.finish_work_with_cost(from, WorkClass::Push, credit);
        Some((to, push))
    }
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

    /// Relays at most `page_sizes.turn` parts of pushes, and returns their number. The parts for this shard need no
    /// shard message.
    pub(super) fn run_relay(&mut self, ctx: &mut Router, slots: &Slots, users: &Users) -> usize {
        let parts_max = ctx.config.page_sizes.turn as usize;
        self.relay.is_scheduled = false;
        for relayed in 0..parts_max {
            let Some((to, part)) = self.relay.next_part(ctx) else { return relayed };
            if to == ctx.me() {
                let cost = ctx.push_credit_cost(&part);
                ctx.consume_credit(to, WorkClass::Push, cost);
                self.on_push(ctx, slots, users, to, part);
            } else {
                let boxed = ctx.spare_boxes.box_push(part);
                ctx.send_work(to, Work::Push(boxed));
            }
        }
        self.relay.is_scheduled = true;
        ctx.run_queue.push_back(PusherRun::Relay);
        parts_max
    }
}
