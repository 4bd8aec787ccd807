//! The queue of a channel's deliveries that have not been pushed yet.
//!
//! Sending a push needs *credit* from the shard of each target, which provides backpressure.

use super::recipients::PushTargets;
use crate::channel::ChannelRun;
use crate::ctx::Ctx;
use crate::ids::{ShardAddr, ShardId};
use crate::router::Router;
use crate::shard_msg::{Deliveries, Delivery, WorkClass};
use alloc::collections::VecDeque;
use alloc::sync::Arc;

/// A channel's messages and events that wait for distribution.
#[derive(Clone, Debug, Default)]
pub(super) struct OutgoingQueue {
    deliveries: VecDeque<Arc<Delivery>>,
    credit_wait: CreditWait,
}

/// The state of a channel's wait for push credit from a local shard.
#[derive(Clone, Copy, Debug, Default)]
enum CreditWait {
    #[default]
    None,
    Waiting(ShardId),
    /// The shard has returned credit, and the channel has not tried to push since.
    Woken(ShardId),
}

/// Returns whether `shard` is on this node and has no push credit left.
pub(super) fn is_out_of_local_credit(ctx: &Router, shard: ShardAddr) -> bool {
    ctx.is_local(shard) && !ctx.has_credit(shard, WorkClass::Push)
}

impl OutgoingQueue {
    pub fn push(&mut self, delivery: Arc<Delivery>) {
        self.deliveries.push_back(delivery);
    }

    pub fn len(&self) -> usize {
        self.deliveries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub fn release_buffers(&mut self) {
        self.deliveries.shrink_to_fit();
    }

    pub fn clear(&mut self) {
        self.deliveries.clear();
    }

    /// Returns how many deliveries at the front of the queue form the next push. They are committed (up to the high
    /// watermark `hw`) and have the same recipients. They are either all stored or all transient, because only stored
    /// ones can be read again from the log.
    pub fn batch_len(&self, ctx: &Ctx, hw: u64) -> usize {
        let Some(first) = self.deliveries.front() else { return 0 };
        let queued = self.deliveries.iter().take(ctx.config.page_sizes.push as usize);
        let committed = queued.take_while(|d| d.seq() <= hw && (d.seq() > 0) == (first.seq() > 0));
        if first.audience().is_empty() {
            committed.take_while(|d| d.audience().is_empty()).count()
        } else {
            committed.take_while(|d| d.viewers().eq(first.viewers())).count()
        }
    }

    /// Returns the oldest delivery.
    pub fn front(&self) -> Option<&Arc<Delivery>> {
        self.deliveries.front()
    }

    /// Returns the oldest `count` deliveries.
    pub fn peek(&self, count: usize) -> impl Iterator<Item = &Arc<Delivery>> + Clone {
        self.deliveries.iter().take(count)
    }

    pub fn take(&mut self, count: usize) -> Deliveries {
        self.deliveries.drain(..count).collect()
    }

    /// Makes the channel wait if push credit is missing for a target's shard on this node. Returns `true` if the
    /// channel is waiting.
    ///
    /// Missing credit for a shard on another node never blocks the channel. The push is sent to that shard later
    /// instead.
    pub fn wait_if_no_credit(&mut self, ctx: &mut Router, index: u32, targets: &PushTargets) -> bool {
        let woken_by = match self.credit_wait {
            CreditWait::Waiting(_) => return true,
            CreditWait::Woken(shard) => Some(ctx.me().with_shard(shard)),
            CreditWait::None => None,
        };
        self.credit_wait = CreditWait::None;
        let Some(shard) = blocking_shard(ctx, targets, woken_by) else { return false };
        self.credit_wait = CreditWait::Waiting(shard.id());
        ctx.wait_for_credit(shard, WorkClass::Push, ChannelRun::Credit { index });
        true
    }

    pub const fn is_waiting_for_credit(&self) -> bool {
        matches!(self.credit_wait, CreditWait::Waiting(_))
    }

    pub const fn on_credit(&mut self) {
        if let CreditWait::Waiting(shard) = self.credit_wait {
            self.credit_wait = CreditWait::Woken(shard);
        }
    }
}

/// Returns the local shard for whose credit the next push to `targets` must wait, or `None` if it may be sent now.
///
/// Two busy shards may never have credit at the same time. A channel therefore waits for the one with the least credit.
/// When it gets credit from that shard (`woken_by`), it may exceed the credit of the others by one push.
fn blocking_shard(ctx: &Router, targets: &PushTargets, woken_by: Option<ShardAddr>) -> Option<ShardAddr> {
    let shards = || targets.iter().map(|(slot, _)| ctx.slot_leader(*slot).shard);
    // The targets may have changed during the wait.
    let woken_by = woken_by.filter(|woken_by| shards().any(|shard| shard == *woken_by));
    // The channel keeps its place in the round-robin order of that shard.
    if woken_by.is_some_and(|shard| is_out_of_local_credit(ctx, shard)) {
        return woken_by;
    }
    let exhausted = shards().filter(|shard| is_out_of_local_credit(ctx, *shard));
    let busiest = exhausted.min_by_key(|shard| ctx.credit_balance(*shard, WorkClass::Push))?;
    let may_exceed = woken_by.is_some() && ctx.may_exceed_credit(busiest, WorkClass::Push);
    (!may_exceed).then_some(busiest)
}
