//! Fan-out: distributes a channel's committed messages to their recipients and to hooks (semantics 5.9).
//!
//! A *delivery* is one message or stream event to distribute, and a *push* is a batch of deliveries. A *target* is one
//! slot with the recipients in that slot. *Transient* messages are not stored and have seq 0. The `distributed`
//! watermark is the seq up to which the leaders of all targets have accepted the messages, and any hook tasks for those
//! messages are committed.
//!
//! A delivery passes through these files:
//!
//! 1. `queue.rs` holds it until it can join a push.
//! 2. `recipients.rs` finds the targets, unless `large_lists.rs` has them.
//! 3. `dispatch.rs` sends the push, and `pending/` tracks it until every target has accepted it.
//! 4. `hook_tasks.rs` commits its hook tasks and advances `distributed`.
//!
//! `direct.rs` sends pushes that belong to no channel. `watches/` queues deliveries for subscribers.

mod direct;
mod dispatch;
mod floors;
mod hints;
mod hook_tasks;
mod large_lists;
mod pending;
mod queue;
mod recipients;
mod watches;

pub use direct::push_to_users;
pub use hints::{hint_channel, hint_users};

use crate::channel::read::CachedRowIds;
use crate::ctx::Ctx;
use crate::ids::ChannelKey;
use crate::shard_msg::Delivery;
use crate::store::lists::ChannelRecord;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use dispatch::PushScheduler;
use hook_tasks::{HookTaskBatcher, PendingHookTasks};
use pending::PendingPushes;
use queue::OutgoingQueue;
use recipients::{MemberCache, Recipients};

/// The fan-out state of one channel.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Fanout {
    queue: OutgoingQueue,
    /// The pushes that some target has not accepted yet. `None` while there are none, and while `Channels::dispatch`
    /// works on them.
    pending: Option<Box<PendingPushes>>,
    /// Hook tasks (rows that record pending hook events) that are not committed to the slot yet. `None` until the
    /// channel needs a hook task.
    hook_tasks: Option<Box<PendingHookTasks>>,
    members: MemberCache,
}

/// The fan-out state that the channels of a shard share.
#[derive(Clone, Debug, Default)]
pub(super) struct FanoutScheduler {
    pushes: PushScheduler,
    hook_batcher: HookTaskBatcher,
    watches: watches::Watches,
    large_lists: large_lists::LargeLists,
}

impl FanoutScheduler {
    /// Makes all channels propose their hook tasks without waiting for the batch delay.
    pub const fn start_shutdown(&mut self) {
        self.hook_batcher.flush_now = true;
    }
}

impl Fanout {
    /// Creates the state of the channel `key`. `activation` is the channel's activation number.
    pub fn new(ctx: &Ctx, key: &ChannelKey, activation: u64) -> Self {
        let members = MemberCache::new(ctx, key, activation);
        Self { queue: OutgoingQueue::default(), pending: None, hook_tasks: None, members }
    }

    /// Queues a committed message, a transient message or a stream event for distribution.
    pub fn push(&mut self, delivery: Arc<Delivery>) {
        self.queue.push(delivery);
    }

    /// Returns the number of deliveries that have not been pushed yet.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns `true` if nothing waits to be sent: there are no new deliveries, and no push must be resent to a slot.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.pending.as_deref().is_some_and(PendingPushes::has_missed)
    }

    /// Returns `true` if every delivery has been pushed and accepted.
    pub fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.pending.is_none()
    }

    /// Returns `true` if offline tasks wait to be proposed.
    pub fn has_deferred_tasks(&self) -> bool {
        self.hook_tasks.as_deref().is_some_and(PendingHookTasks::has_deferred_tasks)
    }

    /// Drops all deliveries, pushes and hook tasks, for example on leadership loss. The next leader redelivers the
    /// stored messages.
    pub fn clear(&mut self) {
        self.queue.clear();
        self.pending = None;
        self.hook_tasks = None;
        self.members.end_scan();
    }

    /// Frees the unused capacity of the queue, because the channel has become idle.
    pub fn release_buffers(&mut self) {
        self.queue.release_buffers();
    }

    /// Returns the number of recipients in the member cache.
    pub fn cached_recipient_count(&self) -> usize {
        let Recipients::Cached(targets, _) = self.members.recipients() else { return 0 };
        targets.iter().map(|(_, uids)| uids.len()).sum()
    }

    /// Returns the time at which to retry a failed load of members, or `Instant::NEVER`.
    pub const fn retry_at(&self) -> Instant {
        self.members.retry_at()
    }

    /// Invalidates the cached recipients after the channel's record or one of its user lists changed.
    pub fn on_record_changed(&mut self, record: &ChannelRecord) {
        self.members.on_record_changed(record);
        if let Some(tasks) = &mut self.hook_tasks {
            tasks.cached_rows = CachedRowIds::default();
        }
    }

    /// Invalidates the cached recipients after a snapshot replaced the rows of the channel's slot.
    pub fn invalidate_members(&mut self) {
        self.members.invalidate();
    }

    /// Returns the cache ids of the newest log rows, or `None` if the channel has no hook state.
    pub fn cached_rows(&self) -> Option<&CachedRowIds> {
        self.hook_tasks.as_ref().map(|tasks| &tasks.cached_rows)
    }

    /// Records that this leader has appended `seq` for the feeds to read. Returns the cache ids of the newest log rows.
    pub fn on_appended_for_feeds(&mut self, seq: u64) -> &mut CachedRowIds {
        let tasks = self.hook_tasks.get_or_insert_default();
        tasks.on_appended(seq);
        &mut tasks.cached_rows
    }
}
