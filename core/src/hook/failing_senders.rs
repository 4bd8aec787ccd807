//! Keeps the messages of a sender out of a feed's regular calls once the receiver has failed on several of them.
//!
//! Each new message that the receiver cannot process causes failed regular calls, until it is isolated as a poison
//! candidate. A client that keeps sending such messages to different channels would keep the feed in its backoff. A
//! task whose next item is from such a *failing sender* is therefore *held*. Held tasks become poison candidates one at
//! a time, and all of them are released when the receiver accepts one item of their sender.

use super::limits;
use crate::api::hooks::HookItem;
use crate::map::BTreeMap;
use crate::time::Instant;
use alloc::collections::VecDeque;
use core::ops::Bound;
use wukong_proto::Text;

/// The recent failures of one sender's items.
#[derive(Clone, Debug, Default)]
struct SenderFailures {
    /// The number of items that failed alone in a regular call, minus the number of accepted items. At most
    /// `limits::HOOK_SENDER_FAILURES_MAX`.
    failures: u8,
    /// The number of failed calls since the sender's last accepted item, counting only those before which the receiver
    /// had accepted another call.
    rejections: u8,
    failed_at: Instant,
    /// The IDs of the held tasks, oldest first. Some of them may have been removed.
    held: VecDeque<u64>,
}

/// The senders whose items have recently failed on one feed.
#[derive(Clone, Debug, Default)]
pub(super) struct FailingSenders {
    by_uid: BTreeMap<Text, SenderFailures>,
    /// The sender of the task that [`Self::pop_held`] returned last.
    cursor: Text,
}

/// Returns the sender of the message that `item` reports, or `None` if the item reports no message.
pub(super) const fn sender_of(item: &HookItem) -> Option<&Text> {
    match item {
        HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => Some(&record.from_uid),
        HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) | HookItem::Stream(_) => None,
    }
}

impl FailingSenders {
    fn get(&self, item: &HookItem) -> Option<&SenderFailures> {
        self.by_uid.get(sender_of(item)?)
    }

    /// Returns whether `item` must not be part of a regular call.
    pub fn is_failing(&self, item: &HookItem) -> bool {
        self.get(item).is_some_and(|sender| sender.failures >= limits::HOOK_SENDER_FAILURES_MAX)
    }

    /// Returns whether `item` must become a dead letter without a call: its sender has too many held tasks, and the
    /// receiver keeps rejecting that sender's items while it accepts others.
    pub fn is_over_limit(&self, item: &HookItem) -> bool {
        self.get(item).is_some_and(|sender| {
            sender.held.len() >= limits::HOOK_HELD_TASKS_MAX && sender.rejections >= limits::HOOK_POISON_FAILURES_MAX
        })
    }

    /// Records that an item of `uid` failed as the only item of a call. `accepted_at` is the last time at which the
    /// receiver had accepted a call when this call started.
    pub fn on_failed(&mut self, now: Instant, uid: &Text, is_probe: bool, accepted_at: Instant) {
        if !is_probe && self.by_uid.len() >= limits::HOOK_FAILING_SENDERS_MAX {
            self.by_uid.retain(|_, sender| !sender.held.is_empty());
        }
        if !is_probe && self.by_uid.len() < limits::HOOK_FAILING_SENDERS_MAX {
            self.by_uid.entry(uid.detached()).or_default();
        }
        let Some(sender) = self.by_uid.get_mut(uid) else { return };
        sender.failures = (sender.failures + u8::from(!is_probe)).min(limits::HOOK_SENDER_FAILURES_MAX);
        sender.rejections = sender.rejections.saturating_add(u8::from(accepted_at > sender.failed_at));
        sender.failed_at = now;
    }

    /// Records that the receiver accepted `item`. Returns the tasks that are no longer held.
    pub fn on_accepted(&mut self, item: &HookItem) -> VecDeque<u64> {
        let Some((uid, sender)) = sender_of(item).and_then(|uid| Some((uid, self.by_uid.get_mut(uid)?))) else {
            return VecDeque::new();
        };
        sender.failures = sender.failures.saturating_sub(1);
        sender.rejections = 0;
        let released = core::mem::take(&mut sender.held);
        if sender.failures == 0 {
            self.by_uid.remove(uid);
        }
        released
    }

    /// Holds the task whose next item is `item`. [`Self::is_failing`] must be `true` for that item.
    pub fn hold(&mut self, item: &HookItem, task_id: u64) {
        if let Some(sender) = sender_of(item).and_then(|uid| self.by_uid.get_mut(uid)) {
            sender.held.push_back(task_id);
        }
    }

    /// Removes and returns a held task. The senders take turns.
    pub fn pop_held(&mut self) -> Option<u64> {
        let later = self.by_uid.range::<Text, _>((Bound::Excluded(&self.cursor), Bound::Unbounded));
        self.cursor = later.chain(&self.by_uid).find(|(_, sender)| !sender.held.is_empty())?.0.clone();
        self.by_uid.get_mut(&self.cursor)?.held.pop_front()
    }
}
