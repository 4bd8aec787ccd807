//! The slot command that changes hook tasks and dead letters (docs/guide/hooks.md).
//!
//! - A *receiver* is a target of hook calls: a webhook, a plugin or the search index.
//! - A *feed* is one kind of event for one receiver, such as stored messages for the webhook.
//! - An *item* is one event to deliver: a message, the end of a *lane* (one stream of updates to a message), or a
//!   *status line*. A status line says that a connection went online or offline.
//! - A [`HookTask`] holds items that are still pending for a feed, and numbers them with consecutive *positions*.
//! - A [`DeadLetter`] holds items whose delivery was abandoned.
//! - A user's *reported connections* ([`ReportedConns`]) are the connections whose last enqueued status line says
//!   "online". They are stored with the epoch (Raft term) of the slot leader that last updated them.
//!
//! One command carries many changes, so that a busy slot needs only a few log entries for its hooks.

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use super::hook_batches::{BatchId, BatchedTaskId, HookBatch};
use super::messages::events::{AppendEvent, FINISH_LANE};
use crate::events::{Lane, MessageEvents};
use crate::hooks::{
    DeadLetter, DeadLetterCause, EndedStream, HookCursor, HookTask, ReportedConns, StatusLine, TaskSubject,
};
use crate::keys;
use crate::limits;
use crate::rows::codec::{command_type, message, oneof};
use crate::rows::{CorruptRow, RowFormat};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ConnRef, DeadLetterId, Epoch, Feed, FeedKind, Receiver, SlotId};
use wukong_base::map::{BTreeMap, BTreeSet};
use wukong_proto::Text;

/// A batch of changes to the hook tables (command type 70).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookCommand {
    /// The time of the proposal in milliseconds of the steady clock, which approximates Unix time but never goes
    /// backward.
    pub now_ms: u64,
    /// The changes, which are applied in order.
    pub changes: Vec<HookChange>,
}

message!(HookCommand { 1 now_ms, 2 changes });

/// A single change in a [`HookCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookChange {
    /// Enqueues messages of a channel log. Seqs at or below the [`HookCursor`] were enqueued before and are skipped.
    Enqueue {
        /// The task to enqueue. Its subject must be [`TaskSubject::Log`].
        task: HookTask,
        /// Whether this is the last change for these seqs. Only the last change advances the feed cursor.
        ///
        /// The offline recipients of a message can be split across several changes. If an earlier change advanced the
        /// cursor, the later ones would be skipped.
        last: bool,
    },
    /// Enqueues the task unconditionally, even if its items were enqueued or delivered before.
    Replay(HookTask),
    /// Enqueues the status lines of a dead letter again, after the user's pending lines. Outdated lines are dropped: an
    /// "online" line whose connection is now offline, and an "offline" line whose connection is now online.
    ReplayStatus(HookTask),
    /// Removes delivered items from a task, and deletes the task if no items remain.
    MarkDelivered {
        /// The name of the task, from [`keys::hook::task_name`].
        name: Bytes,
        /// The position of the last delivered item.
        up_to: u64,
    },
    /// Moves items from a task into a new dead letter, and deletes the task if no items remain.
    MoveToDeadLetter {
        /// The name of the task, from [`keys::hook::task_name`].
        name: Bytes,
        /// The position of the last item to move.
        up_to: u64,
        /// The reason why the delivery was abandoned.
        cause: DeadLetterCause,
        /// The time when the delivery was abandoned, in Unix milliseconds.
        at_ms: u64,
        /// The error of the last delivery attempt.
        error: Text,
    },
    /// Deletes a dead letter. If the dead letter does not exist, the outcome of the command is [`Outcome::Stale`], but
    /// the command's other changes are still applied, except for a later [`Self::ReplayStatus`].
    RemoveDeadLetter {
        /// The `index` field of the [`DeadLetterId`].
        index: u64,
        /// The `part` field of the [`DeadLetterId`].
        part: u16,
        /// Whether to enqueue the items of the dead letter again.
        retry: bool,
    },
    /// Enqueues the status line for a connection that went online or offline.
    ///
    /// If the user's reported connections were stored in an epoch other than `epoch`, they are all reported as offline
    /// first. This happens even if `update` is `None`.
    Status {
        /// The receiver of the status feed.
        receiver: Receiver,
        /// The user who owns the connection.
        uid: Text,
        /// The epoch of the proposing slot leader.
        epoch: Epoch,
        /// The connection with its device flag, and `true` if it went online or `false` if it went offline.
        update: Option<((ConnRef, u8), bool)>,
    },
    /// Reconciles a user's reported connections with the live connections that a new slot leader found.
    ///
    /// If the reported connections were stored in an epoch other than `epoch`, each one that is not in `conns` is
    /// reported as offline. Connections in `conns` that were not reported yet are reported as online.
    ResyncStatus {
        /// The receiver of the status feed.
        receiver: Receiver,
        /// The user who owns the connections.
        uid: Text,
        /// The epoch of the new slot leader.
        epoch: Epoch,
        /// The user's live connections with their device flags.
        conns: Vec<(ConnRef, u8)>,
    },
    /// Like [`Self::MarkDelivered`], for a task in a [`HookBatch`] (feature level 2).
    MarkBatchDelivered {
        /// The task.
        task: BatchedTaskId,
        /// The seq of the last delivered message.
        up_to: u64,
    },
    /// Moves a task from its [`HookBatch`] to the table of hook tasks, where it extends any task of the same name
    /// (feature level 2). The tasks of one name must be moved in the order of their batches.
    Unbatch {
        /// The task.
        task: BatchedTaskId,
        /// The name of the task, from [`keys::hook::task_name`].
        name: Bytes,
    },
}

oneof!(HookChange {
    1 Enqueue { 1 task, 2 last },
    2 Replay(1 task),
    3 ReplayStatus(1 task),
    4 MarkDelivered { 1 name, 2 up_to },
    5 MoveToDeadLetter { 1 name, 2 up_to, 3 cause, 4 at_ms, 5 error },
    6 RemoveDeadLetter { 1 index, 2 part, 3 retry },
    7 Status { 1 receiver, 2 uid, 3 epoch, 4 update },
    8 ResyncStatus { 1 receiver, 2 uid, 3 epoch, 4 conns },
    9 MarkBatchDelivered { 1 task, 2 up_to },
    10 Unbatch { 1 task, 2 name },
});

/// The data that is needed to enqueue hook tasks when a message event ends one or more lanes of a streamed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamHookParams {
    /// The hook receivers to notify. Each gets one task per ended lane.
    pub receivers: Vec<Receiver>,
    /// The uid of the sender of the message.
    pub from_uid: Text,
    /// The id of the message that the lanes belong to.
    pub message_id: i64,
    /// The users, besides the sender, who may see the message, sorted. Empty means all channel members.
    pub audience: Vec<Text>,
    /// The time of the proposal in steady clock milliseconds.
    pub now_ms: u64,
}

message!(StreamHookParams { 1 receivers, 2 from_uid, 3 message_id, 4 audience, 5 now_ms });

/// The state of a hook task after a command changed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedHookTask {
    /// The feed that the task belongs to.
    pub feed: Feed,
    /// The full key of the task in the `meta` column family.
    pub key: Bytes,
    /// The new value, or `None` if the task has no items left and its row was deleted.
    pub task: Option<HookTask>,
}

impl HookChange {
    /// Returns the approximate encoded size of the change in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Enqueue { task, .. } | Self::Replay(task) | Self::ReplayStatus(task) => task.bytes(),
            // The other changes contain no task. Use a fixed estimate that allows for the longest error text.
            _ => limits::HOOK_TASK_UNIT_BYTES + limits::HOOK_ERROR_MAX,
        }
    }

    /// Returns the batch that the change modifies.
    const fn batch(&self) -> Option<BatchId> {
        match self {
            Self::MarkBatchDelivered { task, .. } | Self::Unbatch { task, .. } => Some(task.batch),
            _ => None,
        }
    }

    /// Returns the keys that the change reads, with `None` for a key that it does not need. The first key is that of a
    /// hook task. The second is that of a feed cursor, a dead letter or the user's reported connections.
    fn read_keys(&self, slot: SlotId) -> [Option<Bytes>; 2] {
        match self {
            Self::Enqueue {
                task: HookTask { feed, subject: TaskSubject::Log { channel, generation, .. }, .. },
                ..
            } => {
                // A feed of stored messages has one task per channel log, and new messages extend that task. Other
                // feeds get a new task for each change.
                let is_extendable = feed.kind == FeedKind::Stored;
                [
                    is_extendable.then(|| keys::hook::log_task(slot, *feed, channel, *generation)),
                    Some(keys::feed_cursor(slot, *feed, channel)),
                ]
            }

            Self::MarkDelivered { name, .. } | Self::MoveToDeadLetter { name, .. } | Self::Unbatch { name, .. } => {
                [Some(keys::hook_task(slot, name)), None]
            }
            Self::RemoveDeadLetter { index, part, .. } => {
                [None, Some(keys::hook::dead_letter(DeadLetterId { slot, index: *index, part: *part }))]
            }
            Self::Status { receiver, uid, .. }
            | Self::ResyncStatus { receiver, uid, .. }
            | Self::ReplayStatus(HookTask {
                feed: Feed { to: receiver, .. },
                subject: TaskSubject::Status { uid, .. },
                ..
            }) => {
                let feed = Feed { to: *receiver, kind: FeedKind::Status };
                [Some(keys::hook::user_task(slot, feed, uid)), Some(keys::reported_conns(slot, feed, uid))]
            }
            Self::Enqueue { .. } | Self::Replay(_) | Self::ReplayStatus(_) | Self::MarkBatchDelivered { .. } => {
                [None, None]
            }
        }
    }
}

impl HookCommand {
    fn batches(&self) -> BTreeSet<BatchId> {
        self.changes.iter().filter_map(HookChange::batch).collect()
    }
}

impl SlotCommand for HookCommand {
    command_type!(70);

    fn min_level(&self) -> u16 {
        if self.changes.iter().any(|change| change.batch().is_some()) { 2 } else { crate::levels::FIRST_LEVEL }
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let batches = self.batches().into_iter().map(|batch| batch.key(slot));
        batches.chain(self.changes.iter().flat_map(|change| change.read_keys(slot)).flatten()).collect()
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut rows = rows.iter();
        let mut applier = HookApplier::new(slot, index, self.now_ms);
        for id in self.batches() {
            let batch = decode::<HookBatch>(rows.next().ok_or(CorruptRow)?)?;
            applier.batches.extend(batch.map(|batch| (id, batch)));
        }
        for change in &self.changes {
            // A row that an earlier change in this command wrote takes precedence over the row that was read.
            let mut latest_row = |key: Bytes| {
                let read = rows.next();
                let row = applier.written.get(&key).or(read).cloned().flatten();
                KeyedRow { key, row }
            };
            let [task, other] = change.read_keys(slot).map(|key| key.map(&mut latest_row));
            applier.apply_change(change, task, other)?;
        }
        Ok(applier.into_applied())
    }
}

impl StreamHookParams {
    /// Enqueues a hook task for each receiver and each lane that `event` ended. `previous_seq` is the message's last
    /// event seq before `event` was applied.
    pub(super) fn apply(
        &self,
        (slot, index): (SlotId, u64),
        event: &AppendEvent,
        previous_seq: u64,
        events: &MessageEvents,
    ) -> ApplyResult {
        let mut applier = HookApplier::new(slot, index, self.now_ms);
        let ended = |lane: &&Lane| lane.seq > previous_seq && lane.status.is_terminal() && lane.key != FINISH_LANE;
        for lane in events.lanes.iter().filter(ended) {
            let subject = TaskSubject::Stream(Box::new(EndedStream {
                channel: event.channel.clone(),
                from_uid: self.from_uid.clone(),
                message_id: self.message_id,
                audience: self.audience.clone(),
                client_msg_no: event.client_msg_no.clone(),
                event_key: lane.key.clone(),
                status: lane.status,
                snapshot: Bytes::new(),
                generation: event.target.generation,
                seq: event.target.seq,
                incomplete: lane.incomplete,
                private: lane.is_private(),
            }));
            for receiver in &self.receivers {
                let feed = Feed { to: *receiver, kind: FeedKind::Stream };
                // `since_ms` is a placeholder, which `add` overwrites.
                applier.add(HookTask { feed, delivered_to: 0, pending_to: 1, since_ms: 0, subject: subject.clone() });
            }
        }
        applier.into_applied()
    }
}

/// A key that a change reads, and its current value (`None` if the row does not exist).
struct KeyedRow {
    key: Bytes,
    row: Option<Bytes>,
}

impl KeyedRow {
    fn decode<T: RowFormat>(&self) -> Result<Option<T>, CorruptRow> {
        self.row.as_ref().map(T::decode).transpose()
    }
}

/// Accumulates the effects of one slot log entry on the hook tables.
struct HookApplier {
    slot: SlotId,
    /// The index of the slot log entry.
    index: u64,
    now_ms: u64,
    /// The number of tasks and dead letters that this log entry has created so far under an `(index, part)` key. The
    /// next such row uses this number as its `part`.
    part_count: u16,
    /// The rows to write, by key. `None` deletes the row.
    written: BTreeMap<Bytes, Option<Bytes>>,
    /// The existing batches that the entry changes. Each is decoded and encoded only once.
    batches: BTreeMap<BatchId, HookBatch>,
    changed: Vec<ChangedHookTask>,
    outcome: Outcome,
}

impl HookApplier {
    const fn new(slot: SlotId, index: u64, now_ms: u64) -> Self {
        Self {
            slot,
            index,
            now_ms,
            part_count: 0,
            written: BTreeMap::new(),
            batches: BTreeMap::new(),
            changed: Vec::new(),
            outcome: Outcome::Done,
        }
    }

    fn into_applied(mut self) -> ApplyResult {
        for (id, batch) in self.batches {
            self.written.insert(id.key(self.slot), (!batch.ranges.is_empty()).then(|| batch.to_bytes()));
        }
        let applied_change = (!self.changed.is_empty()).then_some(AppliedChange::HookTasks(self.changed));
        ApplyResult { outcome: self.outcome, written: self.written.into_iter().collect(), applied_change }
    }

    const fn next_part(&mut self) -> u16 {
        let part = self.part_count;
        self.part_count = part.wrapping_add(1);
        part
    }

    /// Writes the task at `key`, or deletes it if `task` is `None`.
    fn set(&mut self, feed: Feed, key: Bytes, task: Option<HookTask>) {
        self.written.insert(key.clone(), task.as_ref().map(HookTask::to_bytes));
        self.changed.push(ChangedHookTask { feed, key, task });
    }

    /// Stores `task` under a new `(index, part)` key, with `since_ms` set to the time of the command.
    fn add(&mut self, task: HookTask) {
        let key = keys::hook::numbered_task(self.slot, task.feed, self.index, self.next_part());
        self.set(task.feed, key, Some(HookTask { since_ms: self.now_ms, ..task }));
    }

    /// Applies one change. `task` and `other` are the rows for the two keys of `HookChange::read_keys`.
    fn apply_change(
        &mut self,
        change: &HookChange,
        task: Option<KeyedRow>,
        other: Option<KeyedRow>,
    ) -> Result<(), CorruptRow> {
        match (change, task, other) {
            (HookChange::Enqueue { task, last }, extendable, Some(cursor)) => {
                self.enqueue(task, *last, extendable, cursor)?
            }
            (HookChange::Replay(task), ..) => self.add(task.clone()),
            (HookChange::MarkDelivered { up_to, .. } | HookChange::MoveToDeadLetter { up_to, .. }, Some(read), _) => {
                // If the task no longer exists, there are no items to remove.
                let Some(task) = read.decode::<HookTask>()? else { return Ok(()) };
                if let HookChange::MoveToDeadLetter { cause, at_ms, error, .. } = change
                    && let Some(task) = task.clone().slice(0, *up_to)
                {
                    let id = DeadLetterId { slot: self.slot, index: self.index, part: self.next_part() };
                    let dead_letter = DeadLetter { task, cause: *cause, at_ms: *at_ms, error: error.clone() };
                    self.written.insert(keys::hook::dead_letter(id), Some(dead_letter.to_bytes()));
                }
                self.set(task.feed, read.key, task.slice(*up_to, u64::MAX));
            }
            (HookChange::RemoveDeadLetter { .. }, _, Some(KeyedRow { row: None, .. })) => self.outcome = Outcome::Stale,
            (HookChange::RemoveDeadLetter { retry, .. }, _, Some(read)) => {
                if *retry && let Some(dead_letter) = read.decode::<DeadLetter>()? {
                    self.add(dead_letter.task);
                }
                self.written.insert(read.key, None);
            }
            // Another request has already retried or dropped the dead letter.
            (HookChange::ReplayStatus(_), ..) if self.outcome == Outcome::Stale => {}
            (
                HookChange::ReplayStatus(HookTask { feed, subject: TaskSubject::Status { uid, lines }, .. }),
                Some(task),
                Some(read),
            ) => {
                let conns = read.decode::<ReportedConns>()?.unwrap_or_default().conns;
                let updates = lines.iter().map(|line| ((line.conn, line.device_flag), line.online));
                let still_valid = updates.filter(|(conn, online)| conns.contains(conn) == *online);
                self.enqueue_lines(
                    *feed,
                    uid,
                    still_valid.map(|(conn, online)| status_line(&conns, conn, online)).collect(),
                    task,
                )?;
            }
            (HookChange::Status { receiver, uid, epoch, update }, Some(task), Some(read)) => {
                self.update_status(*receiver, uid, task, read, |reported| {
                    update_reported(reported, *epoch, &[], *update)
                })?;
            }
            (HookChange::ResyncStatus { receiver, uid, epoch, conns }, Some(task), Some(read)) => {
                self.update_status(*receiver, uid, task, read, |reported| {
                    update_reported(reported, *epoch, conns, None)
                })?;
            }
            (HookChange::MarkBatchDelivered { task, up_to }, ..) => {
                self.batches.get_mut(&task.batch).into_iter().for_each(|batch| batch.advance(*task, *up_to));
            }
            (HookChange::Unbatch { task: id, .. }, Some(read), _) => {
                let Some(batch) = self.batches.get_mut(&id.batch) else { return Ok(()) };
                let Some(task) = batch.task(*id) else { return Ok(()) };
                batch.advance(*id, u64::MAX);
                self.extend(read, task)?;
            }
            // The task in the change has the wrong kind of subject.
            _ => return Err(CorruptRow),
        }
        Ok(())
    }

    /// Applies `change` to the user's reported connections and enqueues the status lines that it returns.
    fn update_status(
        &mut self,
        receiver: Receiver,
        uid: &Text,
        task_row: KeyedRow,
        reported_row: KeyedRow,
        change: impl FnOnce(&mut ReportedConns) -> Vec<StatusLine>,
    ) -> Result<(), CorruptRow> {
        let mut reported = reported_row.decode::<ReportedConns>()?.unwrap_or_default();
        let lines = change(&mut reported);
        let row = (!reported.conns.is_empty()).then(|| reported.to_bytes());
        if row != reported_row.row {
            self.written.insert(reported_row.key, row);
        }
        self.enqueue_lines(Feed { to: receiver, kind: FeedKind::Status }, uid, lines, task_row)
    }

    /// Enqueues the part of `task` above the feed cursor.
    ///
    /// If `extendable` is `Some`, the items are merged into that row, which is the feed's task for the channel log.
    /// Otherwise they become a separate task.
    fn enqueue(
        &mut self,
        task: &HookTask,
        last: bool,
        extendable: Option<KeyedRow>,
        cursor: KeyedRow,
    ) -> Result<(), CorruptRow> {
        let TaskSubject::Log { generation, .. } = task.subject else { return Err(CorruptRow) };
        let previous_seq = cursor.decode::<HookCursor>()?.filter(|c| c.generation == generation).map_or(0, |c| c.seq);
        let Some(new) = task.clone().slice(previous_seq, u64::MAX) else { return Ok(()) };
        if last {
            self.written.insert(cursor.key, Some(HookCursor { generation, seq: new.pending_to }.to_bytes()));
        }
        match extendable {
            None => self.add(new),
            Some(read) => self.extend(read, HookTask { since_ms: self.now_ms, ..new })?,
        }
        Ok(())
    }

    /// Adds `new` to the task in `read`, which holds earlier messages of the same log if it exists.
    fn extend(&mut self, read: KeyedRow, new: HookTask) -> Result<(), CorruptRow> {
        let task = match read.decode::<HookTask>()? {
            Some(old) => {
                HookTask { delivered_to: old.delivered_to.min(new.delivered_to), since_ms: old.since_ms, ..new }
            }
            None => new,
        };
        self.set(task.feed, read.key, Some(task));
        Ok(())
    }

    /// Appends the lines in `new` to the user's status task. If the task then has more than `limits::STATUS_LINES_MAX`
    /// lines, the oldest lines are dropped, except for the most recent line of each device flag.
    fn enqueue_lines(
        &mut self,
        feed: Feed,
        uid: &Text,
        new: Vec<StatusLine>,
        task_row: KeyedRow,
    ) -> Result<(), CorruptRow> {
        let (mut delivered_to, mut lines) = match task_row.decode::<HookTask>()? {
            Some(HookTask { delivered_to, subject: TaskSubject::Status { lines, .. }, .. }) => (delivered_to, lines),
            Some(_) => return Err(CorruptRow),
            None => (0, Vec::new()),
        };
        let Some(total_online_count) = new.last().map(|line| line.total_online_count) else { return Ok(()) };
        lines.extend(new);
        while lines.len() > limits::STATUS_LINES_MAX {
            let oldest = lines.remove(0);
            delivered_to += 1;
            // Backends rely on the most recent line for each device flag. If `oldest` is the only line for its flag,
            // move it to the end instead of dropping it.
            if lines.iter().all(|line| line.device_flag != oldest.device_flag) {
                lines.push(StatusLine { total_online_count, ..oldest });
            }
        }
        let pending_to = delivered_to + lines.len() as u64;
        let subject = TaskSubject::Status { uid: uid.clone(), lines };
        self.set(feed, task_row.key, Some(HookTask { feed, delivered_to, pending_to, since_ms: self.now_ms, subject }));
        Ok(())
    }
}

/// Applies a status update to `reported`, and returns the resulting status lines. `epoch` is the epoch of the slot
/// leader that proposed the update.
///
/// If `epoch` differs from the epoch in `reported`, the reported connections that are not in `alive` go offline. Then,
/// regardless of the epoch, the connections in `alive` go online and `update` is applied. A connection that is already
/// in the new state produces no line.
fn update_reported(
    reported: &mut ReportedConns,
    epoch: Epoch,
    alive: &[(ConnRef, u8)],
    update: Option<((ConnRef, u8), bool)>,
) -> Vec<StatusLine> {
    let ended =
        if core::mem::replace(&mut reported.epoch, epoch) == epoch { Vec::new() } else { reported.conns.clone() };
    let conns = &mut reported.conns;
    let mut lines = Vec::new();
    let ended = ended.into_iter().filter(|conn| !alive.contains(conn)).map(|conn| (conn, false));
    for (conn, online) in ended.chain(alive.iter().map(|conn| (*conn, true))).chain(update) {
        match (conns.iter().position(|c| *c == conn), online) {
            (None, true) => conns.push(conn),
            (Some(at), false) => drop(conns.remove(at)),
            _ => continue,
        }
        lines.push(status_line(conns, conn, online));
    }
    lines
}

/// Builds the status line for a connection. `conns` holds the user's online connections after the change.
fn status_line(conns: &[(ConnRef, u8)], (conn, device_flag): (ConnRef, u8), online: bool) -> StatusLine {
    let device_online_count = conns.iter().filter(|(_, flag)| *flag == device_flag).count() as u8;
    StatusLine { conn, device_flag, online, device_online_count, total_online_count: conns.len() as u8 }
}
