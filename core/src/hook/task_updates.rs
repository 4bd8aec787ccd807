//! Buffers changes of hook tasks for a short time, then proposes them in order to the slots that this shard leads. A
//! *hook task* is a row in a slot that records pending events for a hook receiver, such as a webhook.

use super::limits;
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Feed, Receiver, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::slot::{SlotWaiter, Slots};
use crate::store::hooks::HookTask;
use crate::store::keys;
use crate::tables::Command;
use crate::tables::hook_batches::{BatchedTask, BatchedTaskId};
use crate::tables::hooks::{HookChange, HookCommand};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use wukong_proto::Text;

/// Returns whether the receiver of `feed` is a part of the server on which a repeated event has no effect.
fn is_idempotent(feed: Feed) -> bool {
    feed.to.is_search() || feed.to == Receiver::NOTIFICATIONS
}

/// The changes of one slot that are not proposed yet.
#[derive(Clone, Debug)]
struct BufferedChanges {
    changes: VecDeque<HookChange>,
    /// The earliest deadline of the changes.
    due_at: Instant,
}

/// The hook task changes of a shard that are not applied yet.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskUpdates {
    /// The slots that this shard leads, with their epochs.
    leader_epochs: BTreeMap<SlotId, Epoch>,
    /// Changes that have not been proposed yet, by slot.
    buffered: BTreeMap<SlotId, BufferedChanges>,
    /// The keys of the tasks whose move from a batch is not applied yet, each with the last seq that it moves.
    unbatching: BTreeMap<Bytes, u64>,
    /// Time of the next flush, or `None` if none is scheduled.
    flush_at: Option<Instant>,
    /// Number of proposed commands that have no outcome yet.
    proposed: usize,
}

impl TaskUpdates {
    pub fn on_leadership_won(&mut self, slot: SlotId, epoch: Epoch) {
        self.leader_epochs.insert(slot, epoch);
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.leader_epochs.remove(&slot);
        self.buffered.remove(&slot);
        self.unbatching.retain(|key, _| !key.starts_with(&slot.0.to_be_bytes()));
    }

    pub fn led_slots(&self) -> Vec<SlotId> {
        self.leader_epochs.keys().copied().collect()
    }

    pub fn is_leader(&self, slot: SlotId) -> bool {
        self.leader_epochs.contains_key(&slot)
    }

    /// Returns the number of buffered changes plus the number of proposed commands.
    pub fn in_flight(&self) -> usize {
        self.proposed + self.buffered.values().map(|buffered| buffered.changes.len()).sum::<usize>()
    }

    /// Returns whether a scan must wait before it adds another page of changes. The results for batches do not count,
    /// because a busy shard always has many of them.
    pub fn is_congested(&self) -> bool {
        let changes = self.buffered.values().flat_map(|buffered| &buffered.changes);
        let counted = changes.filter(|change| !matches!(change, HookChange::MarkBatchDelivered { .. }));
        self.proposed + counted.count() >= limits::HOOK_ROWS
    }

    /// Returns whether `slot` has a result that is not proposed yet, of a call that must not be repeated.
    pub fn has_buffered_results(&self, slot: SlotId) -> bool {
        self.has_buffered(slot, |change| match change {
            HookChange::MarkBatchDelivered { task, .. } => !is_idempotent(task.feed),
            _ => matches!(change, HookChange::MarkDelivered { .. }),
        })
    }

    /// Returns whether `slot` has a [`HookChange::Unbatch`] that is not proposed yet.
    pub fn has_buffered_unbatching(&self, slot: SlotId) -> bool {
        self.has_buffered(slot, |change| matches!(change, HookChange::Unbatch { .. }))
    }

    fn has_buffered(&self, slot: SlotId, is_match: impl Fn(&HookChange) -> bool) -> bool {
        self.buffered.get(&slot).is_some_and(|buffered| buffered.changes.iter().any(is_match))
    }

    /// Buffers a change for `slot` and schedules a flush within `max_delay`.
    pub fn add(&mut self, ctx: &Ctx, slot: SlotId, change: HookChange, max_delay: Duration) {
        let due_at = ctx.now.mono + max_delay;
        let buffered = self.buffered.entry(slot).or_insert(BufferedChanges { changes: VecDeque::new(), due_at });
        buffered.changes.push_back(change);
        buffered.due_at = buffered.due_at.min(due_at);
        self.flush_at = Some(self.flush_at.unwrap_or(Instant::NEVER).min(due_at));
    }

    /// Buffers a [`HookChange::MarkBatchDelivered`].
    pub fn mark_batch_delivered(&mut self, ctx: &Ctx, slot: SlotId, task: BatchedTaskId, up_to: u64) {
        let is_full = self.buffered.get(&slot).is_some_and(|buffered| buffered.changes.len() >= limits::HOOK_ROWS);
        let can_wait = is_idempotent(task.feed) && !is_full;
        let max_delay = if can_wait { limits::HOOK_IDEMPOTENT_DELAY } else { limits::HOOK_LINGER };
        self.add(ctx, slot, HookChange::MarkBatchDelivered { task, up_to }, max_delay);
    }

    /// Buffers a [`HookChange::Unbatch`].
    pub fn unbatch(&mut self, ctx: &Ctx, slot: SlotId, batched: &BatchedTask) {
        self.unbatching.insert(batched.key.clone(), batched.task.pending_to);
        let change = HookChange::Unbatch { task: batched.id, name: keys::hook::task_name(&batched.key) };
        self.add(ctx, slot, change, limits::HOOK_LINGER);
    }

    /// Returns whether a task with this key is being unbatched.
    pub fn is_unbatching(&self, key: &Bytes) -> bool {
        self.unbatching.contains_key(key)
    }

    /// Returns whether a task of `feed` is being unbatched.
    pub fn is_unbatching_for(&self, feed: Feed) -> bool {
        self.leader_epochs.keys().any(|slot| {
            let (from, to) = keys::hook::range(*slot, keys::table::HOOK_TASK, feed);
            self.unbatching.range(from..to).next().is_some()
        })
    }

    /// Handles an applied change of the task row `key`. `task` is `None` if the row was deleted.
    pub fn on_task_changed(&mut self, key: &Bytes, task: Option<&HookTask>) {
        if task.zip(self.unbatching.get(key)).is_some_and(|(task, moved_to)| task.pending_to >= *moved_to) {
            self.unbatching.remove(key);
        }
    }

    /// Buffers a [`HookChange::Status`]. Does nothing unless this shard leads the user's slot.
    ///
    /// `update` is `((connection, device flag), is_online)`. If it is `None`, the change only reports as closed those
    /// connections of the user that were recorded under an earlier leader epoch.
    pub fn add_status(&mut self, ctx: &Router, receiver: Receiver, uid: Text, update: Option<((ConnRef, u8), bool)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied() {
            let max_delay = if update.is_some() { limits::STATUS_BATCH_DELAY } else { limits::HOOK_LINGER };
            self.add(ctx, slot, HookChange::Status { receiver, uid, epoch, update }, max_delay);
        }
    }

    /// Buffers a [`HookChange::ResyncStatus`]. Does nothing if `conns` is empty or this shard does not lead the user's
    /// slot.
    pub fn add_status_resync(&mut self, ctx: &Router, receiver: Receiver, uid: Text, conns: Vec<(ConnRef, u8)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied().filter(|_| !conns.is_empty()) {
            self.add(ctx, slot, HookChange::ResyncStatus { receiver, uid, epoch, conns }, limits::STATUS_BATCH_DELAY);
        }
    }

    /// Records that a proposed command has finished. The outcome does not matter. A command is lost only if this shard
    /// loses the slot's leadership, and in that case all state for the slot is dropped too.
    pub const fn on_applied(&mut self) {
        self.proposed -= 1;
    }

    /// Proposes the buffered changes if the flush is due or `force` is set. Returns the time of the next flush, or
    /// `NEVER`.
    pub fn flush(&mut self, ctx: &mut Router, slots: &mut Slots, force: bool) -> Instant {
        if self.flush_at.is_some_and(|flush_at| force || flush_at <= ctx.now.mono) {
            // Changes that are due soon share this flush. If the write queue is full or a slot rejects the proposal,
            // they are retried after a short delay.
            let due_by = if force { Instant::NEVER } else { ctx.now.mono + limits::STATUS_BATCH_DELAY };
            let retry_at = ctx.now.mono + limits::HOOK_BACKOFF_MIN;
            self.buffered.retain(|slot, BufferedChanges { changes: queue, due_at }| {
                while *due_at <= due_by && !queue.is_empty() && !ctx.is_write_queue_full() {
                    let changes: Vec<HookChange> =
                        queue.iter().take(ctx.config.page_sizes.hook_rows as usize).cloned().collect();
                    let count = changes.len();
                    let command = Command::Hooks(HookCommand { now_ms: ctx.steady_ms(), changes });
                    if !slots.propose(ctx, *slot, command, SlotWaiter::TaskUpdates) {
                        break;
                    }
                    self.proposed += 1;
                    queue.drain(..count);
                }
                !queue.is_empty() && slots.leads(*slot)
            });
            let next_due_at = self.buffered.values().map(|buffered| buffered.due_at).min();
            self.flush_at = next_due_at.map(|due_at| if due_at <= due_by { retry_at } else { due_at });
        }
        self.flush_at.unwrap_or(Instant::NEVER)
    }
}
