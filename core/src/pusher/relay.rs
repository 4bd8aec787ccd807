//! A push of another node arrives at one shard, which divides it among the shards of its slots. Their receipts go back through that shard:
//! it is the one that is known to be linked.

use crate::ctx::{Ctx, RunKey};
use crate::ids::{ShardAddr, shard_of};
use crate::mail::{Share, SlotPush, Work, WorkClass};
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// Pushes that wait for near credit. Each holds a credit of the shard that it came from.
#[derive(Clone, Debug, Default)]
pub struct Relay {
    queue: VecDeque<(ShardAddr, SlotPush)>,
    waits_credit: bool,
}

impl Relay {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn on_push(&mut self, ctx: &mut Ctx, from: ShardAddr, push: SlotPush) {
        self.queue.push_back((from, push));
        if !self.waits_credit {
            self.run(ctx);
        }
    }

    /// Its channels push these again.
    pub(super) fn on_unlinked(&mut self, process: ShardAddr) {
        self.queue.retain(|(from, _)| !from.is_beside(process));
    }

    /// Passes on what there is credit for. Returns the mails sent.
    pub fn run(&mut self, ctx: &mut Ctx) -> usize {
        let (me, shards, mut sent) = (ctx.me(), ctx.config.shards, 0);
        let home = |share: &Share| me.beside(shard_of(share.slot, shards));
        self.waits_credit = false;
        while let Some((from, push)) = self.queue.front_mut() {
            while let Some(to) = push.shares.first().map(home) {
                if !ctx.has_credit(to, WorkClass::Push) {
                    self.waits_credit = true;
                    ctx.wait_credit(to, WorkClass::Push, RunKey::Relay);
                    return sent;
                }
                let shares = push.shares.extract_if(.., |share| home(share) == to).collect();
                let part = SlotPush { shares, deliveries: push.deliveries.clone(), ..*push };
                ctx.work(to, Work::SlotPush(Box::new(part)));
                sent += 1;
            }
            ctx.work_done(*from, WorkClass::Push);
            self.queue.pop_front();
        }
        sent
    }
}
