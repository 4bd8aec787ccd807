//! Hook batches (feature level 2): rows that hold the new hook tasks of many channels and feeds together.
//!
//! A batch stands for one [`HookTask`] per range and feed. Such a *batched task* has the key that it would have in the
//! table of hook tasks, and [`HookChange::Unbatch`] moves it there. A batch is deleted with its last task.

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use super::hooks::HookChange;
use crate::hooks::{HookCursor, HookTask, OfflineRecipient, TaskSubject};
use crate::keys;
use crate::rows::codec::{command_type, message, row};
use crate::rows::{CorruptRow, RowFormat};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, Feed, FeedKind, SlotId};
use wukong_base::map::BTreeMap;

/// The size at which a batch takes no further range, in the units of [`MessageRange::bytes`]. Each change rewrites the
/// whole row. All replicas must compute the same rows, so a change of this limit needs a new command type.
const BATCH_BYTES: usize = 16 * 1_024;

/// Consecutive messages of one channel log, with the feeds that still have to report them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRange {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The last seq of the range.
    pub pending_to: u64,
    /// The recipients who were offline, for an `Offline` feed.
    pub offline: Vec<OfflineRecipient>,
    /// Each feed with the seq just before its first pending message: either `Stored` feeds, or one `Offline` feed.
    pub cursors: Vec<(Feed, u64)>,
}

message!(MessageRange { 1 channel, 2 generation, 3 pending_to, 4 offline, 5 cursors } if Self::is_valid);

impl MessageRange {
    fn is_valid(&self) -> bool {
        let has_valid_feeds = match &self.cursors[..] {
            [] => false,
            [(Feed { kind: FeedKind::Offline, .. }, _)] => true,
            cursors => cursors.iter().all(|(feed, _)| feed.kind == FeedKind::Stored),
        };
        has_valid_feeds && self.pending_to < 1 << 63 && self.cursors.iter().all(|(_, seq)| *seq < self.pending_to)
    }

    /// Returns the seq just before the first message that any feed has to report.
    #[must_use]
    pub fn delivered_to(&self) -> u64 {
        self.cursors.iter().map(|(_, seq)| *seq).min().unwrap_or(self.pending_to)
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 + self.channel.id.len() + self.offline.iter().map(OfflineRecipient::bytes).sum::<usize>()
    }

    fn task(&self, (feed, delivered_to): (Feed, u64), since_ms: u64) -> HookTask {
        let channel = self.channel.clone();
        let subject = TaskSubject::Log { channel, generation: self.generation, offline: self.offline.clone() };
        HookTask { feed, delivered_to, pending_to: self.pending_to, since_ms, subject }
    }

    /// Returns the key of the [`HookCursor`] that the range advances for `feed`. All `Stored` feeds share one.
    fn cursor_key(&self, slot: SlotId, feed: Feed) -> Bytes {
        match feed.kind {
            FeedKind::Stored => keys::batch_cursor(slot, &self.channel),
            _ => keys::feed_cursor(slot, feed, &self.channel),
        }
    }
}

/// The key of a [`HookBatch`] in its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    /// The index of the slot log entry that has created the batch.
    pub index: u64,
    /// The number of the batch's first range in that entry.
    pub first_range: u16,
}

message!(BatchId { 1 index, 2 first_range });

impl BatchId {
    /// Returns the key of the batch's row.
    #[must_use]
    pub fn key(self, slot: SlotId) -> Bytes {
        keys::hook_batch(slot, self.index, self.first_range)
    }
}

/// The location of a batched task in its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchedTaskId {
    /// The batch.
    pub batch: BatchId,
    /// The number of the range.
    pub range: u16,
    /// The feed.
    pub feed: Feed,
}

message!(BatchedTaskId { 1 batch, 2 range, 3 feed });

/// One task of a [`HookBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchedTask {
    /// The task's location.
    pub id: BatchedTaskId,
    /// The key that the task would have in the table of hook tasks.
    pub key: Bytes,
    /// The task.
    pub task: HookTask,
}

/// Hook tasks that were enqueued together and are still pending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HookBatch {
    /// The [`HookTask::since_ms`] of all tasks.
    pub since_ms: u64,
    /// The ranges with their numbers, which ascend. Never empty in a stored row.
    pub ranges: Vec<(u16, MessageRange)>,
}

row!(HookBatch { 1 since_ms, 2 ranges });

impl HookBatch {
    /// Returns the tasks of the batch, which is stored under `batch`.
    pub fn tasks(&self, slot: SlotId, batch: BatchId) -> impl Iterator<Item = BatchedTask> {
        self.ranges.iter().flat_map(move |(number, range)| {
            range.cursors.iter().map(move |&(feed, delivered_to)| {
                let key = match feed.kind {
                    FeedKind::Stored => keys::hook::log_task(slot, feed, &range.channel, range.generation),
                    _ => keys::hook::numbered_task(slot, feed, batch.index, *number),
                };
                let task = range.task((feed, delivered_to), self.since_ms);
                BatchedTask { id: BatchedTaskId { batch, range: *number, feed }, key, task }
            })
        })
    }

    /// Removes the tasks for which `keep`, given the range's last seq and the task's cursor, returns `false`.
    pub fn retain(&mut self, mut keep: impl FnMut(u64, (Feed, u64)) -> bool) {
        for (_, range) in &mut self.ranges {
            range.cursors.retain(|cursor| keep(range.pending_to, *cursor));
        }
        self.ranges.retain(|(_, range)| !range.cursors.is_empty());
    }

    /// Returns the position of a task in `ranges` and in the range's `cursors`.
    fn find(&self, id: BatchedTaskId) -> Option<(usize, usize)> {
        let range = self.ranges.binary_search_by_key(&id.range, |(number, _)| *number).ok()?;
        Some((range, self.ranges[range].1.cursors.iter().position(|(feed, _)| *feed == id.feed)?))
    }

    /// Returns a task, or `None` if the batch no longer has it.
    pub(super) fn task(&self, id: BatchedTaskId) -> Option<HookTask> {
        let (range, cursor) = self.find(id)?;
        let range = &self.ranges[range].1;
        Some(range.task(range.cursors[cursor], self.since_ms))
    }

    /// Advances a task to the seq `up_to`, and removes it if no message remains.
    pub(super) fn advance(&mut self, id: BatchedTaskId, up_to: u64) {
        let Some((position, cursor)) = self.find(id) else { return };
        let range = &mut self.ranges[position].1;
        if up_to < range.pending_to {
            range.cursors[cursor].1 = range.cursors[cursor].1.max(up_to);
        } else if range.cursors.len() > 1 {
            range.cursors.remove(cursor);
        } else {
            self.ranges.remove(position);
        }
    }
}

/// Messages to enqueue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRange {
    /// The messages and their feeds.
    pub range: MessageRange,
    /// Whether no further range has offline recipients of these messages. Only the last one advances the cursor.
    pub last: bool,
    /// Whether an earlier command may have enqueued some of the messages. Only then are the [`HookCursor`]s read.
    pub may_be_duplicate: bool,
}

message!(NewRange { 1 range, 2 last, 3 may_be_duplicate });

impl NewRange {
    /// Returns the changes that enqueue the messages at feature level 1.
    pub fn to_changes(&self) -> impl Iterator<Item = HookChange> {
        // The slot sets `since_ms`.
        let tasks = self.range.cursors.iter().map(|cursor| self.range.task(*cursor, 0));
        tasks.map(|task| HookChange::Enqueue { task, last: self.last })
    }

    /// Returns the keys of the cursors that limit each feed. The second one may date from feature level 1.
    fn cursor_keys(&self, slot: SlotId) -> impl Iterator<Item = [Bytes; 2]> {
        let range = &self.range;
        let feeds = range.cursors.iter().filter(|_| self.may_be_duplicate).map(|(feed, _)| *feed);
        feeds.map(move |feed| [range.cursor_key(slot, feed), keys::feed_cursor(slot, feed, &range.channel)])
    }
}

/// Enqueues messages of many channels in [`HookBatch`]es (command type 168).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddHookBatches {
    /// The time of the proposal in milliseconds of the steady clock.
    pub now_ms: u64,
    /// The messages, in the order of their seqs within each channel. At most 65,536.
    pub ranges: Vec<NewRange>,
}

message!(AddHookBatches { 1 now_ms, 2 ranges } if |command| command.ranges.len() <= 1 << 16);

impl AddHookBatches {
    /// Divides numbered ranges into batches.
    fn split(&self, index: u64, ranges: Vec<(u16, MessageRange)>) -> Vec<(BatchId, HookBatch)> {
        let mut batches: Vec<(BatchId, HookBatch)> = Vec::new();
        let mut bytes = 0;
        for (number, range) in ranges {
            bytes += range.bytes();
            match batches.last_mut().filter(|_| bytes <= BATCH_BYTES) {
                Some((_, batch)) => batch.ranges.push((number, range)),
                None => {
                    bytes = range.bytes();
                    let batch = HookBatch { since_ms: self.now_ms, ranges: alloc::vec![(number, range)] };
                    batches.push((BatchId { index, first_range: number }, batch));
                }
            }
        }
        batches
    }
}

impl SlotCommand for AddHookBatches {
    command_type!(168);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        self.ranges.iter().flat_map(|new| new.cursor_keys(slot)).flatten().collect()
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut rows = rows.iter();
        let mut written = BTreeMap::new();
        let mut ranges = Vec::with_capacity(self.ranges.len());
        for (new, number) in self.ranges.iter().zip(0..=u16::MAX) {
            let mut range = new.range.clone();
            for ((_, delivered_to), keys) in range.cursors.iter_mut().zip(new.cursor_keys(slot)) {
                for key in keys {
                    let read = rows.next().ok_or(CorruptRow)?;
                    let cursor = decode::<HookCursor>(written.get(&key).unwrap_or(read))?;
                    let enqueued_to = cursor.filter(|c| c.generation == range.generation).map_or(0, |c| c.seq);
                    *delivered_to = enqueued_to.max(*delivered_to);
                }
            }
            range.cursors.retain(|(_, delivered_to)| *delivered_to < range.pending_to);
            let Some((feed, _)) = range.cursors.first() else { continue };
            if new.last {
                let cursor = HookCursor { generation: range.generation, seq: range.pending_to };
                written.insert(range.cursor_key(slot, *feed), Some(cursor.to_bytes()));
            }
            ranges.push((number, range));
        }
        let batches = self.split(index, ranges);
        written.extend(batches.iter().map(|(id, batch)| (id.key(slot), Some(batch.to_bytes()))));
        let applied_change = (!batches.is_empty()).then_some(AppliedChange::HookBatches(batches));
        Ok(ApplyResult { applied_change, ..ApplyResult::done(written.into_iter().collect()) })
    }
}
