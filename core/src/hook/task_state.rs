//! The debts of one feed in memory. An account is at one place at a time, and in at most one call: that keeps the order of its items.
//!
//! ```text
//! idle ─► due ─► being read ─► ready ─► in a call ─► accepted: idle, due or ready;  failed with others: ready
//!                    ▲                      │ failed alone
//!                suspects ◄── resting ◄─────┴─► given up: idle until the dead letter is recorded
//! ```

use super::offline;
use super::task_updates::TaskUpdates;
use crate::api::hooks::{FeedCounts, HookItem};
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, FeedKind, SlotId};
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::store::hooks::{HookTask, OfflineRecipient, TaskSubject};
use crate::store::{Record, keys};
use crate::tables::hooks::HookChange;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a receiver is told of a debt, with the place of each. `records` are those of its log that were read.
pub fn task_items(ctx: &Ctx, config: &FeedConfig, task: &HookTask, records: Vec<Record>) -> VecDeque<(u64, HookItem)> {
    match &task.subject {
        TaskSubject::Log { channel, offline, .. } => {
            let to_item = |record: Record| match task.feed.kind {
                FeedKind::Offline => Some((record.seq, offline::build_item(ctx, config, channel, &record, offline)?)),
                _ => config
                    .accepts_record(&record)
                    .then(|| (record.seq, HookItem::Stored { channel: channel.clone(), record })),
            };
            let mut items = VecDeque::with_capacity(records.len());
            items.extend(records.into_iter().filter_map(to_item));
            items
        }
        TaskSubject::Status { uid, lines } => (task.delivered_to + 1..)
            .zip(lines.iter().map(|line| HookItem::Status { uid: uid.clone(), line: *line }))
            .collect(),
        TaskSubject::Stream(stream) => VecDeque::from([(task.pending_to, HookItem::Stream(stream.clone()))]),
    }
}

/// In memory or in a call, about.
pub(super) fn item_bytes(item: &HookItem) -> usize {
    limits::ENTRY_OVERHEAD
        + match item {
            HookItem::Stored { record, .. } => record.size(),
            HookItem::Offline { record, to: recipients, .. } => {
                record.size() + recipients.iter().map(OfflineRecipient::bytes).sum::<usize>()
            }
            HookItem::Status { .. } => 0,
            HookItem::Stream(stream) => stream.bytes(),
        }
}

/// Where the items of an account come from.
#[derive(Clone, Debug)]
pub(super) enum TaskSource {
    /// The row as it was last applied.
    Stored { slot: SlotId, key: Bytes, task: HookTask },
    /// One item that is not stored, at place 1.
    Transient { item: Box<HookItem>, expires_at: Instant },
}

/// One debt, and how far paying it has come.
#[derive(Clone, Debug)]
pub(super) struct TaskState {
    pub source: TaskSource,
    /// Ahead of the row's until that is recorded.
    pub delivered_to: u64,
    /// The last place that was given up. Until the row says so too, nothing behind it is told: whoever leads next would find it still
    /// owed, and tell it after later ones.
    pub dead_lettered_to: u64,
    /// What there is to tell of the places up to `read_to`.
    pub items: VecDeque<(u64, HookItem)>,
    pub read_to: u64,
    /// Its first item is a suspect: it failed alone, and so often after the receiver had accepted something else.
    pub poison_failures: Option<u8>,
    /// The place that they are of. Later status lines can push a suspect out, also during its call.
    poison_position: u64,
    /// What the receiver accepted before this says nothing about it.
    pub failed_at: Instant,
    /// Reads in a row that found damage.
    pub corrupt_reads: u8,
    pub in_call: bool,
    /// Some of its items may have been deleted since they were read.
    pub stale: bool,
    idle: bool,
    /// Its part of `Accounts::memory_units`.
    memory_units: [usize; 2],
}

impl TaskState {
    pub const fn pending_to(&self) -> u64 {
        if let TaskSource::Stored { task, .. } = &self.source { task.pending_to } else { 1 }
    }

    /// See [`Self::given_up`].
    pub const fn is_awaiting_dead_letter(&self) -> bool {
        matches!(&self.source, TaskSource::Stored { task, .. } if task.delivered_to < self.dead_lettered_to)
    }

    /// Its first `count` items are done with. Returns the last place that is done with them.
    pub fn remove_first(&mut self, count: usize) -> u64 {
        self.items.drain(..count);
        self.items.front().map_or(self.read_to, |(position, _)| position - 1)
    }

    /// Its first item failed alone; `counts`: after the receiver had accepted something else.
    pub fn record_poison_failure(&mut self, is_counted: bool) {
        debug_assert!(!self.items.is_empty(), "items stay in memory during their call");
        let position = self.items.front().map_or(0, |(position, _)| *position);
        let previous = self.poison_failures.filter(|_| self.poison_position == position).unwrap_or(0);
        (self.poison_position, self.poison_failures) = (position, Some(previous + u8::from(is_counted)));
    }

    /// Places up to this one are owed no more.
    pub fn advance(&mut self, ctx: &Ctx, updates: &mut TaskUpdates, up_to: u64) {
        if up_to > self.delivered_to {
            self.record_change(ctx, updates, |name| HookChange::MarkDelivered { name, up_to });
            (self.delivered_to, self.poison_failures) = (up_to, None);
        }
    }

    /// Changes its row, if it has one.
    pub fn record_change(&self, ctx: &Ctx, updates: &mut TaskUpdates, make_change: impl FnOnce(Bytes) -> HookChange) {
        if let TaskSource::Stored { slot, key, .. } = &self.source {
            updates.add(ctx, *slot, make_change(keys::hook::task_name(key)), limits::HOOK_LINGER);
        }
    }
}

/// Accounts whose items are in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadyQueue {
    /// Number of the account, of its items, and of their bytes.
    queue: VecDeque<(u64, usize, usize)>,
    pub items: usize,
    pub bytes: usize,
}

impl ReadyQueue {
    pub fn push(&mut self, task_id: u64, state: &TaskState, to_front: bool) {
        let entry = (task_id, state.items.len(), state.items.iter().map(|(_, item)| item_bytes(item)).sum::<usize>());
        (self.items, self.bytes) = (self.items + entry.1, self.bytes + entry.2);
        if to_front { self.queue.push_front(entry) } else { self.queue.push_back(entry) }
    }

    pub fn pop(&mut self, from_back: bool) -> Option<u64> {
        let (task_id, items, bytes) = if from_back { self.queue.pop_back() } else { self.queue.pop_front() }?;
        (self.items, self.bytes) = (self.items - items, self.bytes - bytes);
        Some(task_id)
    }
}

/// See the module. Queues may name accounts that have gone: no number is used twice.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskTable {
    pub by_id: BTreeMap<u64, Box<TaskState>>,
    by_key: BTreeMap<Bytes, u64>,
    last_id: u64,
    /// The room that rows take, in debts: ordinary ones, and those with a suspect.
    memory_units: [usize; 2],
    pub read_queue: VecDeque<u64>,
    /// Due, and not stored: a call that rings must not wait behind a backlog.
    pub transient_read_queue: VecDeque<u64>,
    last_read_was_transient: bool,
    pub ready: ReadyQueue,
    delayed: BTreeSet<(Instant, u64)>,
    pub poison_candidates: VecDeque<u64>,
    /// Those that are not stored, by their end; and their bytes.
    transient_expiries: BTreeSet<(Instant, u64)>,
    transient_bytes: usize,
    pub counts: FeedCounts,
}

impl TaskTable {
    pub fn contains(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    /// The room that is taken. Suspects have some of their own, or a few could keep all others out.
    pub const fn memory_usage(&self) -> usize {
        self.memory_units[0] + self.memory_units[1].saturating_sub(limits::HOOK_TASKS_MAX)
    }

    /// What is ready makes a small call, and none of its accounts has more to read, which it does only after that call.
    pub fn can_wait_for_more(&self) -> bool {
        let mut ready = self.ready.queue.iter().filter_map(|(task_id, ..)| self.by_id.get(task_id));
        self.ready.items < limits::HOOK_BATCH as usize && ready.all(|state| state.read_to >= state.pending_to())
    }

    /// The next one to read. What is stored and what is not take turns.
    pub fn next_to_read(&mut self) -> Option<u64> {
        self.last_read_was_transient =
            !self.transient_read_queue.is_empty() && (!self.last_read_was_transient || self.read_queue.is_empty());
        if self.last_read_was_transient { self.transient_read_queue.pop_front() } else { self.read_queue.pop_front() }
    }

    fn insert(&mut self, ctx: &Ctx, source: TaskSource, delivered_to: u64) -> u64 {
        self.last_id += 1;
        let (items, failed_at) = (VecDeque::new(), ctx.now.mono);
        let state = TaskState {
            source,
            delivered_to,
            dead_lettered_to: 0,
            items,
            read_to: delivered_to,
            poison_failures: None,
            poison_position: 0,
            failed_at,
            corrupt_reads: 0,
            in_call: false,
            stale: false,
            idle: true,
            memory_units: [0; 2],
        };
        self.by_id.insert(self.last_id, Box::new(state));
        self.requeue(self.last_id);
        self.last_id
    }

    /// A row as it is now; `None`: it has gone.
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
                // Status lines that later ones pushed out.
                self.counts.lost += task.delivered_to.saturating_sub(state.delivered_to);
                state.delivered_to = state.delivered_to.max(task.delivered_to);
                state.source = TaskSource::Stored { slot, key, task };
                if state.idle {
                    self.requeue(task_id);
                }
            }
        }
    }

    pub fn add_transient(&mut self, ctx: &Ctx, item: HookItem) {
        if self.transient_bytes + item_bytes(&item) > limits::HOOK_TRANSIENT_BYTES_MAX {
            self.counts.lost += 1;
            return;
        }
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
            }
        }
    }

    pub fn on_leadership_lost(&mut self, lost_slot: SlotId) {
        let is_in_slot =
            |state: &TaskState| matches!(state.source, TaskSource::Stored { slot, .. } if slot == lost_slot);
        let task_ids: Vec<u64> =
            self.by_id.iter().filter(|(_, state)| is_in_slot(state)).map(|(task_id, _)| *task_id).collect();
        task_ids.into_iter().for_each(|task_id| self.remove(task_id));
    }

    /// Messages of this channel were deleted.
    pub fn mark_stale(&mut self, key: &ChannelKey) {
        for state in self.by_id.values_mut() {
            if let TaskSource::Stored { task: HookTask { subject: TaskSubject::Log { channel, .. }, .. }, .. } =
                &state.source
            {
                state.stale |= channel == key;
            }
        }
    }

    /// Of an account that is nowhere. True: its items are to be read again, and it is filed for that.
    pub fn drop_stale_items(&mut self, task_id: u64) -> bool {
        let Some(state) = self.by_id.get_mut(&task_id).filter(|state| state.stale && !state.items.is_empty()) else {
            return false;
        };
        state.items = VecDeque::new();
        self.requeue(task_id);
        true
    }

    /// An account that is nowhere goes where it belongs.
    pub fn requeue(&mut self, task_id: u64) {
        let Some(state) = self.by_id.get_mut(&task_id) else { return };
        let previous = core::mem::take(&mut state.memory_units);
        if let TaskSource::Stored { task, .. } = &state.source {
            state.memory_units[usize::from(state.poison_failures.is_some())] =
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
            TaskSource::Stored { .. } if state.idle => {}
            _ if state.poison_failures.is_some() => self.poison_candidates.push_back(task_id),
            _ if !state.items.is_empty() => self.ready.push(task_id, state, false),
            TaskSource::Transient { .. } => self.transient_read_queue.push_back(task_id),
            TaskSource::Stored { .. } => self.read_queue.push_back(task_id),
        }
    }

    /// It is left alone for a while, and holds no items meanwhile.
    pub fn delay(&mut self, task_id: u64, retry_at: Instant) {
        if let Some(state) = self.by_id.get_mut(&task_id) {
            state.items = VecDeque::new();
            self.delayed.insert((retry_at, task_id));
        }
    }

    /// Ends rests, and gives up what is not stored, as far as it is time. Returns when there is more of that.
    pub fn on_tick(&mut self, now: Instant) -> Instant {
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
            // Of one in a call its answer decides.
            if self.by_id.get(&task_id).is_some_and(|state| !state.in_call) {
                self.counts.lost += 1;
                self.remove(task_id);
            }
        }
        // In an outage nobody else takes them out.
        while self.transient_read_queue.pop_front_if(|task_id| !self.by_id.contains_key(task_id)).is_some() {}
        next_deadline
    }
}
