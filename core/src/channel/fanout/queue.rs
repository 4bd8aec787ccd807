//! The queue of a channel's deliveries that have not been pushed yet.
//!
//! Sending a push needs *credit* from the shard of each target, which provides backpressure.

use super::recipients::PushTargets;
use crate::channel::ChannelRun;
use crate::ctx::Ctx;
use crate::ids::SlotSet;
use crate::router::Router;
use crate::shard_msg::{Deliveries, Delivery, WorkClass};
use alloc::collections::VecDeque;
use alloc::sync::Arc;

/// A channel's messages and events that wait for distribution.
#[derive(Clone, Debug, Default)]
pub(super) struct OutgoingQueue {
    deliveries: VecDeque<Arc<Delivery>>,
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
}

/// Makes the channel at `index` wait if a target's shard on this node has no push credit. Returns `true` if the channel
/// must wait. For a push that is sent again, `missing` holds the slots that still need it.
///
/// Missing credit for a shard on another node never blocks the channel. The push is sent to that shard later instead.
pub(super) fn wait_if_no_credit(
    ctx: &mut Router,
    index: u32,
    targets: &PushTargets,
    missing: Option<&SlotSet>,
) -> bool {
    let slots = targets.iter().map(|(slot, _)| *slot).filter(|slot| missing.is_none_or(|set| set.contains(*slot)));
    let shards = slots.map(|slot| ctx.slot_leader(slot).shard).filter(|shard| ctx.is_local(*shard));
    let Some(busiest) = ctx.blocking_push_target(shards) else { return false };
    ctx.wait_for_credit(busiest, WorkClass::Push, ChannelRun::Credit { index });
    true
}
