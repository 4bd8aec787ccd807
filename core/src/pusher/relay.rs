//! A push of another node arrives at one shard, which divides it among the shards of its slots. Their receipts go back through that shard:
//! it is the one that is known to be linked.

use crate::ctx::{Ctx, RunKey};
use crate::ids::{ShardAddr, shard_of};
use crate::shard_msg::{SlotPush, SlotRecipients, Work, WorkClass};
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// Pushes that wait for near credit. Each holds a credit of the shard that it came from.
#[derive(Clone, Debug, Default)]
pub struct Relay {
    queue: VecDeque<(ShardAddr, SlotPush)>,
    waits_for_credit: bool,
}

impl Relay {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn on_push(&mut self, ctx: &mut Ctx, from: ShardAddr, push: SlotPush) {
        self.queue.push_back((from, push));
        if !self.waits_for_credit {
            self.run(ctx);
        }
    }

    /// Its channels push these again.
    pub(super) fn on_link_down(&mut self, process: ShardAddr) {
        self.queue.retain(|(from, _)| !from.is_same_process(process));
    }

    /// Passes on what there is credit for. Returns the mails sent.
    pub fn run(&mut self, ctx: &mut Ctx) -> usize {
        let (local_addr, shards, mut sent) = (ctx.me(), ctx.config.shards, 0);
        let leader_shard = |entry: &SlotRecipients| local_addr.with_shard(shard_of(entry.slot, shards));
        self.waits_for_credit = false;
        while let Some((from, push)) = self.queue.front_mut() {
            while let Some(to) = push.recipients.first().map(leader_shard) {
                if !ctx.has_credit(to, WorkClass::Push) {
                    self.waits_for_credit = true;
                    ctx.wait_for_credit(to, WorkClass::Push, RunKey::Relay);
                    return sent;
                }
                let recipients = push.recipients.extract_if(.., |entry| leader_shard(entry) == to).collect();
                let shard_push = SlotPush { recipients, deliveries: push.deliveries.clone(), ..*push };
                ctx.send_work(to, Work::SlotPush(Box::new(shard_push)));
                sent += 1;
            }
            ctx.finish_work(*from, WorkClass::Push);
            self.queue.pop_front();
        }
        sent
    }
}
