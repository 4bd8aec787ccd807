//! The in-memory state of one feed's hook tasks. A *feed* delivers one kind of event to one hook receiver, such as a
//! webhook.
//!
//! A task is a range of *positions*, such as the seqs of a channel. Each position yields at most one *item* (hook
//! event) for the hook receiver. A *stored* task is a row in a slot, and a *transient* task exists only in memory. An
//! item that fails in a call of its own is a *poison candidate*. It is retried alone, in calls named *probes*.
//!
//! A task is in exactly one of the stages below. It is never in two calls at once, so its items arrive in order.
//!
//! ```text
//! idle ─► read queue ─► being read ─► ready ─► in a call ─┬─► accepted: idle, read queue or ready
//!                           ▲                             ├─► failed with other items: ready
//!                   poison candidates ◄───── delayed ◄────┼── failed alone
//!                                                         └─► abandoned: idle until the dead letter is recorded
//! ```
//!
//! A task whose read fails is also delayed, and is then read again. A ready task of a failing sender is *held*
//! instead of being sent (see `failing_senders.rs`). During a leadership transfer, the ready tasks of the slot are
//! *paused*.

use super::failing_senders::{FailingSenders, sender_of};
use super::limits;
use super::task_read::is_expired;
use super::task_updates::TaskUpdates;
use crate::api::hooks::{FeedCounts, HookItem};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId};
use crate::map::{BTreeMap, BTreeSet};
use crate::router::Router;
use crate::store::hooks::{HookTask, OfflineRecipient};
use crate::store::{Record, keys};
use crate::tables::hook_batches::{BatchedTask, BatchedTaskId};
use crate::tables::hooks::HookChange;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Returns the approximate size of `item` in bytes, in memory or in a call.
pub(super) fn item_bytes(item: &HookItem) -> usize {
    limits::ENTRY_OVERHEAD
        + match item {
            HookItem::Stored { record, .. } => record.size(),
            HookItem::Offline { record, to: recipients, .. } => {
                record.size() + recipients.iter().map(OfflineRecipient::bytes).sum::<usize>()
            }
            HookItem::Status { .. } => 0,
            HookItem::Stream(stream) => stream.bytes(),
            HookItem::Members(change) => change.bytes(),
            HookItem::Report(event) => event.bytes(),
        }
}

/// The source of a task's items.
#[derive(Clone, Debug)]
pub(super) enum TaskSource {
    /// A hook task, as its slot has last applied its row or added its batch.
    Stored { slot: SlotId, key: Bytes, task: HookTask },
    /// A single item that is not stored. Its position is 1.
    Transient { item: Box<HookItem>, expires_at: Instant },
}

/// One hook task and its delivery progress.
#[derive(Clone, Debug)]
pub(super) struct TaskState {
    pub source: TaskSource,
    /// The task's location in its batch. `None` if the task has a row of its own, or if its move there is queued.
    batched: Option<BatchedTaskId>,
    /// The last position that needs no further delivery. This value is ahead of the row's `delivered_to` until the slot
    /// has applied the corresponding update.
    pub delivered_to: u64,
    /// The last position whose item was abandoned, that is, given up and moved to a dead letter. No later item is
    /// delivered until the row's `delivered_to` has reached this position. Otherwise the next leader would find the
    /// abandoned items still pending and deliver them out of order.
    pub dead_lettered_to: u64,
    /// The undelivered items up to `read_to`, each with its position.
    pub items: VecDeque<(u64, HookItem)>,
    /// The last position that has been read.
    pub read_to: u64,
    /// `Some` if the first item is a poison candidate. The value counts the item's failures. A failure counts only if
    /// the receiver has accepted another call since the item's previous failure.
    pub poison_failures: Option<u8>,
    /// The position that `poison_failures` refers to. It can differ from the first item's position. When a task for
    /// online status changes is full, it drops its oldest items to add newer ones, even during a call.
    poison_position: u64,
    /// Time of the last single-item failure, or of the task's creation. The next failure is blamed on the item only if
    /// the receiver has accepted another call after this time.
    pub failed_at: Instant,
    /// Number of reads that found corrupt data. Reset when a read succeeds or items are abandoned.
    pub corrupt_reads: u8,
    /// Time of the first read that found corrupt data since the last successful read, or `NEVER`.
    pub corrupt_since: Instant,
    pub in_call: bool,
    /// Whether some of the messages in `items` may have been deleted since they were read.
    pub stale: bool,
    /// For the end of a stream, the message that the lane belongs to, if that message has an expiry time.
    pub expiring_message: Option<Box<Record>>,
    /// Whether the task is in no queue because it has nothing to deliver or waits for its dead letter to be recorded.
    idle: bool,
    /// Whether the task is in no queue because the sender of its next item is failing.
    held: bool,
    /// This task's contribution to `TaskTable::memory_units`.
    memory_units: [usize; 2],
}

impl TaskState {
    const fn new(source: TaskSource, delivered_to: u64, now: Instant) -> Self {
        Self {
            source,
            batched: None,
            delivered_to,
            dead_lettered_to: 0,
            items: VecDeque::new(),
            read_to: delivered_to,
            poison_failures: None,
            poison_position: 0,
            failed_at: now,
            corrupt_reads: 0,
            corrupt_since: Instant::NEVER,
            in_call: false,
            stale: false,
            expiring_message: None,
            idle: true,
            held: false,
            memory_units: [0; 2],
        }
    }

    /// Returns the last position of the task.
    pub const fn pending_to(&self) -> u64 {
        if let TaskSource::Stored { task, .. } = &self.source { task.pending_to } else { 1 }
    }

    /// Returns the slot that stores the task, or `None` for a transient task.
    pub const fn slot(&self) -> Option<SlotId> {
        if let TaskSource::Stored { slot, .. } = &self.source { Some(*slot) } else { None }
    }

    /// Returns whether items were abandoned, but the slot has not applied their dead letter yet. See
    /// [`Self::dead_lettered_to`].
    pub const fn is_awaiting_dead_letter(&self) -> bool {
        matches!(&self.source, TaskSource::Stored { task, .. } if task.delivered_to < self.dead_lettered_to)
    }

    /// Returns whether an item in memory may belong to a message that was deleted or has expired since it was read.
    fn has_outdated_items(&self, ctx: &Ctx) -> bool {
        let is_stale = self.stale || self.expiring_message.as_ref().is_some_and(|m| ctx.age_clock().has_expired(m));
        self.items.iter().any(|(_, item)| is_stale || is_expired(ctx, item))
    }

    /// Removes the first `count` items. Returns the position before the next item, or `read_to` if no item is left.
    pub fn remove_first(&mut self, count: usize) -> u64 {
        self.items.drain(..count);
        self.items.front().map_or(self.read_to, |(position, _)| position - 1)
    }

    /// Records that the first item failed as the only item of a call. `is_counted` is `true` if the failure counts
    /// toward `poison_failures`, because the receiver has accepted another call since the previous failure.
    pub fn record_poison_failure(&mut self, is_counted: bool) {
        debug_assert!(!self.items.is_empty(), "items must stay in memory during their call");
        let position = self.items.front().map_or(0, |(position, _)| *position);
        let previous = self.poison_failures.filter(|_| self.poison_position == position).unwrap_or(0);
        self.poison_position = position;
        self.poison_failures = Some(previous + u8::from(is_counted));
    }

    /// Marks the positions up to and including `up_to` as delivered.
    pub fn advance(&mut self, ctx: &Router, updates: &mut TaskUpdates, up_to: u64) {
        if up_to > self.delivered_to {
            match self.batched.zip(self.slot()) {
                Some((task, slot)) => updates.mark_batch_delivered(ctx, slot, task, up_to),
                None => self.record_change(ctx, updates, |name| HookChange::MarkDelivered { name, up_to }),
            }
            self.delivered_to = up_to;
            self.poison_failures = None;
        }
    }

    /// Queues a change of the task's row. Does nothing for a transient task.
    pub fn record_change(
        &self,
        ctx: &Router,
        updates: &mut TaskUpdates,
        make_change: impl FnOnce(Bytes) -> HookChange,
    ) {
        debug_assert!(self.batched.is_none(), "a task in a batch has no row of its own");
        if let TaskSource::Stored { slot, key, .. } = &self.source {
            updates.add(ctx, *slot, make_change(keys::hook::task_name(key)), limits::HOOK_LINGER);
        }
    }
}

/// Queue of the tasks whose items are in memory and ready for a call.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadyQueue {
    /// Entries of (task ID, item count, size in bytes).
    queue: VecDeque<(u64, usize, usize)>,
    /// Total number of items.
    pub items: usize,
    /// Total size of the items in bytes.
    pub bytes: usize,
}

impl ReadyQueue {
    pub fn push(&mut self, task_id: u64, state: &TaskState, to_front: bool) {
        let entry = (task_id, state.items.len(), state.items.iter().map(|(_, item)| item_bytes(item)).sum::<usize>());
        self.items += entry.1;
        self.bytes += entry.2;
        if to_front { self.queue.push_front(entry) } else { self.queue.push_back(entry) }
    }

    pub fn pop(&mut self, from_back: bool) -> Option<u64> {
        let (task_id, items, bytes) = if from_back { self.queue.pop_back() } else { self.queue.pop_front() }?;
        self.items -= items;
        self.bytes -= bytes;
        Some(task_id)
    }
}

/// The tasks of one feed and the queues that they move through. Queues may contain IDs of removed tasks, which is safe
/// because IDs are never reused.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskTable {
    pub by_id: BTreeMap<u64, Box<TaskState>>,
    by_key: BTreeMap<Bytes, u64>,
    last_id: u64,
    /// Memory used by task rows, as `[other tasks, held tasks and tasks with a poison candidate]`. A row counts as one
    /// unit, plus one unit for every `HOOK_TASK_UNIT_BYTES` of its size.
    memory_units: [usize; 2],
    /// Stored tasks that need their next items read.
    pub read_queue: VecDeque<u64>,
    /// Transient tasks whose item has not been copied to `TaskState::items` yet. They have their own queue so that
    /// urgent items, such as the signal for an incoming voice call, do not wait behind a backlog.
    pub transient_read_queue: VecDeque<u64>,
    last_read_was_transient: bool,
    pub ready: ReadyQueue,
    /// The tasks that were added from batches, oldest first, as (time at which to unbatch, task ID).
    batched: VecDeque<(Instant, u64)>,
    /// Tasks that wait for a retry, as (retry time, task ID).
    delayed: BTreeSet<(Instant, u64)>,
    /// Tasks whose first item is a poison candidate that is ready for its next probe.
    pub poison_candidates: VecDeque<u64>,
    /// Transient tasks, as (expiry time, task ID).
    transient_expiries: BTreeSet<(Instant, u64)>,
    /// Total size of the transient items in bytes.
    transient_bytes: usize,
    /// Size of the transient items in bytes, by the sender of their message.
    transient_bytes_by_sender: BTreeMap<Text, usize>,
    pub failing_senders: FailingSenders,
    /// The formerly held task that is in `poison_candidates`, if any.
    promoted: Option<u64>,
    /// The slots whose leadership is being transferred, each with the tasks that wait for the end of the transfer.
    paused: BTreeMap<SlotId, Vec<u64>>,
    pub counts: FeedCounts,
}

impl TaskTable {
    /// Returns the ID of the stored task with this key, or `None` if that task is not in memory.
    pub fn id_of(&self, key: &Bytes) -> Option<u64> {
        self.by_key.get(key).copied()
    }

    /// Returns the memory usage in the units of `memory_units`. Tasks with a poison candidate count only as far as they
    /// together exceed `HOOK_TASKS_MAX` units, so that they do not prevent other tasks from being loaded.
    pub const fn memory_usage(&self) -> usize {
        self.memory_units[0] + self.memory_units[1].saturating_sub(limits::HOOK_TASKS_MAX)
    }

    /// Returns whether it is useful to delay the next call in order to fill its batch. This requires that fewer than
    /// `HOOK_BATCH` items are ready, and that no ready task has unread items. A ready task reads more items only after
    /// its call, so waiting would just delay those items.
    pub fn can_wait_for_more(&self) -> bool {
        let mut ready = self.ready.queue.iter().filter_map(|(task_id, ..)| self.by_id.get(task_id));
        self.ready.items < limits::HOOK_BATCH as usize && ready.all(|state| state.read_to >= state.pending_to())
    }

    /// Removes and returns the next task to read. Stored and transient tasks alternate.
    pub fn next_to_read(&mut self) -> Option<u64> {
        self.last_read_was_transient =
            !self.transient_read_queue.is_empty() && (!self.last_read_was_transient || self.read_queue.is_empty());
        if self.last_read_was_transient { self.transient_read_queue.pop_front() } else { self.read_queue.pop_front() }
    }

    fn insert(&mut self, ctx: &Ctx, source: TaskSource, delivered_to: u64) -> u64 {
        self.last_id += 1;
        let state = TaskState::new(source, delivered_to, ctx.now.mono);
        self.by_id.insert(self.last_id, Box::new(state));
        self.requeue(self.last_id);
        self.last_id
    }

    /// Updates the table to match the current row for `key`. `task` is `None` if the row was deleted.
    pub fn sync_row(&mut self, ctx: &Ctx, slot: SlotId, key: Bytes, task: Option<HookTask>) {
        match (self.by_key.get(&key).copied(), task) {
            (None, None) => {}
            (Some(task_id), None) => self.remove(task_id),
            (None, Some(task)) => {
                let delivered_to = task.delivered_to;
                let task_id = self.insert(ctx, TaskSource::Stored { slot, key: key.clone(), task }, delivered_to);
                self.by_key.insert(key, task_id);
            }
            (Some(task_id), Some(task)) => {
                let Some(state) = self.by_id.get_mut(&task_id) else { return };
                debug_assert!(state.batched.is_none(), "a task in a batch is delivered beside a row of its channel");
                // The row is ahead of memory if a full task for online status changes has dropped undelivered items to
                // add newer ones. The dropped items are lost.
                self.counts.lost += task.delivered_to.saturating_sub(state.delivered_to);
                state.delivered_to = state.delivered_to.max(task.delivered_to);
                state.source = TaskSource::Stored { slot, key, task };
                if state.idle {
                    self.requeue(task_id);
                }
            }
        }
    }

    /// Adds a task that stays in its batch. No task with the same key may exist.
    pub fn add_batched(&mut self, ctx: &Ctx, slot: SlotId, BatchedTask { id, key, task }: BatchedTask) {
        self.sync_row(ctx, slot, key, Some(task));
        self.by_id.get_mut(&self.last_id).into_iter().for_each(|state| state.batched = Some(id));
        self.batched.push_back((ctx.now.mono + limits::HOOK_BATCH_AGE_MAX, self.last_id));
    }

    /// Queues the move of a task to a row of its own, if it is in a batch. Its delivery continues meanwhile.
    pub fn unbatch(&mut self, ctx: &Ctx, updates: &mut TaskUpdates, task_id: u64) {
        if let Some(state) = self.by_id.get_mut(&task_id)
            && let (Some(id), TaskSource::Stored { slot, key, task }) = (state.batched.take(), &state.source)
        {
            updates.unbatch(ctx, *slot, &BatchedTask { id, key: key.clone(), task: task.clone() });
        }
    }

    /// Unbatches the tasks that have reached `HOOK_BATCH_AGE_MAX`. Returns the time of the next one, or `NEVER`.
    pub fn unbatch_old_tasks(&mut self, ctx: &Ctx, updates: &mut TaskUpdates) -> Instant {
        while let Some((_, task_id)) =
            self.batched.pop_front_if(|(at, task_id)| *at <= ctx.now.mono || !self.by_id.contains_key(task_id))
        {
            self.unbatch(ctx, updates, task_id);
        }
        self.batched.front().map_or(Instant::NEVER, |(at, _)| *at)
    }

    /// Adds a task for an item that is not stored. Counts the item as lost instead if the transient buffer is full, or
    /// if the item's sender already uses as much of the buffer as is still free.
    pub fn add_transient(&mut self, ctx: &Ctx, item: HookItem) {
        let sender = sender_of(&item).cloned().unwrap_or_default();
        let sender_bytes = self.transient_bytes_by_sender.get(&sender).copied().unwrap_or(0) + item_bytes(&item);
        if self.transient_bytes + sender_bytes > limits::HOOK_TRANSIENT_BYTES_MAX {
            self.counts.lost += 1;
            return;
        }
        self.transient_bytes_by_sender.insert(sender.detached(), sender_bytes);
        self.transient_bytes += item_bytes(&item);
        let expires_at = ctx.now.mono + limits::HOOK_TRANSIENT_RETRY_AGE_MAX;
        let task_id = self.insert(ctx, TaskSource::Transient { item: Box::new(item), expires_at }, 0);
        self.transient_expiries.insert((expires_at, task_id));
    }

    fn remove(&mut self, task_id: u64) {
        let Some(state) = self.by_id.remove(&task_id) else { return };
        self.memory_units = [0, 1].map(|index| self.memory_units[index] - state.memory_units[index]);
        match state.source {
            TaskSource::Stored { key, .. } => drop(self.by_key.remove(&key)),
            TaskSource::Transient { item, expires_at } => {
                self.transient_expiries.remove(&(expires_at, task_id));
                self.transient_bytes -= item_bytes(&item);
                let sender = sender_of(&item).cloned().unwrap_or_default();
                if let Some(bytes) = self.transient_bytes_by_sender.get_mut(&sender) {
                    *bytes -= item_bytes(&item);
                    if *bytes == 0 {
                        self.transient_bytes_by_sender.remove(&sender);
                    }
                }
            }
        }
    }

    pub fn on_leadership_lost(&mut self, lost_slot: SlotId) {
        let is_in_slot = |state: &TaskState| state.slot() == Some(lost_slot);
        let task_ids: Vec<u64> =
            self.by_id.iter().filter(|(_, state)| is_in_slot(state)).map(|(task_id, _)| *task_id).collect();
        task_ids.into_iter().for_each(|task_id| self.remove(task_id));
    }

    /// Makes [`Self::defer_if_paused`] defer the tasks of `slot`.
    pub fn pause_slot(&mut self, slot: SlotId) {
        self.paused.entry(slot).or_default();
    }

    /// Ends the pause of `slot`, and requeues its deferred tasks.
    pub fn resume_slot(&mut self, slot: SlotId) {
        self.paused.remove(&slot).into_iter().flatten().for_each(|task_id| self.requeue(task_id));
    }

    /// If the task's slot is paused, frees the task's items, defers it until the end of the pause and returns `true`.
    /// The task must not be in any queue.
    pub fn defer_if_paused(&mut self, task_id: u64) -> bool {
        let Some(state) = self.by_id.get_mut(&task_id) else { return false };
        let Some(deferred) = state.slot().and_then(|slot| self.paused.get_mut(&slot)) else { return false };
        state.items = VecDeque::new();
        deferred.push(task_id);
        true
    }

    /// Marks the tasks of a channel as stale after some of its messages were deleted. The items of a stale task are
    /// read again before its next call.
    pub fn mark_stale(&mut self, key: &ChannelKey) {
        for state in self.by_id.values_mut() {
            if let TaskSource::Stored { task, .. } = &state.source {
                state.stale |= task.channel() == Some(key);
            }
        }
    }

    /// If the task is stale or one of its items has expired, drops its items, requeues it for another read and returns
    /// `true`. The task must not be in any queue.
    pub fn drop_stale_items(&mut self, ctx: &Ctx, task_id: u64) -> bool {
        let Some(state) = self.by_id.get_mut(&task_id).filter(|state| state.has_outdated_items(ctx)) else {
            return false;
        };
        state.items = VecDeque::new();
        self.requeue(task_id);
        true
    }

    /// Puts a task into the queue that matches its state, and updates its memory accounting. The task must not be in
    /// any queue.
    pub fn requeue(&mut self, task_id: u64) {
        let Some(state) = self.by_id.get_mut(&task_id) else { return };
        let previous = core::mem::take(&mut state.memory_units);
        if let TaskSource::Stored { task, .. } = &state.source {
            state.memory_units[usize::from(state.held || state.poison_failures.is_some())] =
                1 + task.bytes() / limits::HOOK_TASK_UNIT_BYTES;
        }
        self.memory_units = [0, 1].map(|index| self.memory_units[index] + state.memory_units[index] - previous[index]);
        let is_awaiting_dead_letter = state.is_awaiting_dead_letter();
        if is_awaiting_dead_letter {
            state.items = VecDeque::new();
        }
        state.idle = is_awaiting_dead_letter || (state.items.is_empty() && state.delivered_to >= state.pending_to());
        match state.source {
            TaskSource::Transient { .. } if state.idle => self.remove(task_id),
            // The slot reports no changes of batches.
            TaskSource::Stored { .. } if state.idle && state.batched.is_some() => self.remove(task_id),
            TaskSource::Stored { .. } if state.idle => {}
            _ if state.held => {}
            _ if state.poison_failures.is_some() => self.poison_candidates.push_back(task_id),
            _ if !state.items.is_empty() => self.ready.push(task_id, state, false),
            TaskSource::Transient { .. } => self.transient_read_queue.push_back(task_id),
            TaskSource::Stored { .. } => self.read_queue.push_back(task_id),
        }
    }

    /// Holds a task whose first item is from a failing sender, and frees its items. The task must not be in any queue.
    pub fn hold(&mut self, task_id: u64) {
        let Some(state) = self.by_id.get_mut(&task_id) else { return };
        if let Some((_, item)) = core::mem::take(&mut state.items).front() {
            self.failing_senders.hold(item, task_id);
            state.held = true;
        }
        self.requeue(task_id);
    }

    /// Requeues a held task. If `as_candidate` is `true`, its first item becomes a poison candidate.
    pub fn release(&mut self, task_id: u64, as_candidate: bool) {
        if let Some(state) = self.by_id.get_mut(&task_id) {
            state.held = false;
            state.poison_failures = as_candidate.then_some(0);
            self.requeue(task_id);
        }
    }

    /// Returns whether a poison candidate is ready for a probe. One held task at a time waits among the candidates.
    pub fn has_poison_candidate(&mut self) -> bool {
        while self.promoted.is_none()
            && let Some(task_id) = self.failing_senders.pop_held()
        {
            self.release(task_id, true);
            self.promoted = self.poison_candidates.back().copied().filter(|last| *last == task_id);
        }
        !self.poison_candidates.is_empty()
    }

    /// Removes and returns the next task to probe.
    pub fn pop_poison_candidate(&mut self) -> Option<u64> {
        let task_id = self.poison_candidates.pop_front()?;
        self.promoted.take_if(|promoted| *promoted == task_id);
        Some(task_id)
    }

    /// Delays a task until `retry_at` and frees its items.
    pub fn delay(&mut self, task_id: u64, retry_at: Instant) {
        if let Some(state) = self.by_id.get_mut(&task_id) {
            state.items = VecDeque::new();
            self.delayed.insert((retry_at, task_id));
        }
    }

    /// Requeues the delayed tasks whose retry time has come, and drops expired transient tasks. Returns the next retry
    /// or expiry time, or `NEVER`.
    pub fn process_deadlines(&mut self, now: Instant) -> Instant {
        while let Some((_, task_id)) = self.delayed.first().copied().filter(|(at, _)| *at <= now) {
            self.delayed.pop_first();
            self.requeue(task_id);
        }
        let mut next_deadline = self.delayed.first().map_or(Instant::NEVER, |(at, _)| *at);
        while let Some((expires_at, task_id)) = self.transient_expiries.first().copied() {
            if expires_at > now {
                next_deadline = next_deadline.min(expires_at);
                break;
            }
            self.transient_expiries.pop_first();
            // If the task is in a call, the call's result decides whether it is lost.
            if self.by_id.get(&task_id).is_some_and(|state| !state.in_call) {
                self.counts.lost += 1;
                self.remove(task_id);
            }
        }
        // Remove the IDs of dropped tasks. While the receiver is unavailable, nothing else removes entries from this
        // queue, so it would keep growing.
        while self.transient_read_queue.pop_front_if(|task_id| !self.by_id.contains_key(task_id)).is_some() {}
        next_deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_item_does_not_inherit_the_failures_of_an_evicted_one() {
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let item = HookItem::Stored { channel, generation: 1, record: Record::default() };
        let source = TaskSource::Transient { item: Box::new(item.clone()), expires_at: Instant::NEVER };
        let mut state = TaskState::new(source, 0, Instant(0));
        for (position, failures) in [(1, 1), (1, 2), (2, 1)] {
            state.items = [(position, item.clone())].into();
            state.record_poison_failure(true);
            assert_eq!(state.poison_failures, Some(failures));
        }
    }
}
