//! Relays pushes from other nodes to the local shards that lead the recipients' slots. A *push* is a batch of a
//! channel's messages together with their recipients.
//!
//! A push from another node arrives at one shard, which splits it among the local shards by slot. The acks return
//! through that same shard, because that shard is known to have a link to the sender.

use super::PusherRun;
use crate::ids::{ShardAddr, shard_of};
use crate::router::Router;
use crate::shard_msg::{Push, SlotRecipients, Work, WorkClass};
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// A queue of pushes from other nodes that wait for *credit*, the permission to send a push to a local shard. The
/// remote sender also spent a credit on each push. That credit is returned only when the push leaves the queue, which
/// passes the backpressure on to the sender.
#[derive(Clone, Debug, Default)]
pub struct Relay {
    queue: VecDeque<(ShardAddr, Push)>,
    waits_for_credit: bool,
}

impl Relay {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Queues a push from the remote shard `from`, and forwards it immediately if there is credit.
    pub fn on_push(&mut self, ctx: &mut Router, from: ShardAddr, push: Push) {
        self.queue.push_back((from, push));
        if !self.waits_for_credit {
            self.run(ctx);
        }
    }

    /// Drops the pushes from a disconnected process. The channels that sent them will retry.
    pub(super) fn on_link_down(&mut self, process: ShardAddr) {
        self.queue.retain(|(from, _)| !from.is_same_process(process));
    }

    /// Forwards queued pushes while there is credit. Returns the number of shard messages sent.
    pub fn run(&mut self, ctx: &mut Router) -> usize {
        let (local_addr, shards, mut sent) = (ctx.me(), ctx.config.shards, 0);
        let leader_shard = |entry: &SlotRecipients| local_addr.with_shard(shard_of(entry.slot, shards));
        self.waits_for_credit = false;
        while let Some((from, push)) = self.queue.front_mut() {
            while let Some(to) = push.recipients.first().map(leader_shard) {
                if !ctx.has_credit(to, WorkClass::Push) {
                    self.waits_for_credit = true;
                    ctx.wait_for_credit(to, WorkClass::Push, PusherRun::Relay);
                    return sent;
                }
                let Some(shard_push) = push.split_off(|entry| leader_shard(entry) == to) else { break };
                ctx.send_work(to, Work::Push(Box::new(shard_push)));
                sent += 1;
            }
            ctx.finish_work(*from, WorkClass::Push);
            self.queue.pop_front();
        }
        sent
    }
}
