//! The queue of feature level 2, in which the notifications that are due in the same millisecond share one row.
//!
//! An entry has its own [`DueNotification`] row only if it dates from level 1, or if its batch was full.

use super::queue::{DueNotification, NewMessages, NotificationAttempt, NotificationState, remove_ended_targets};
use crate::keys;
use crate::rows::codec::{command_type, oneof, row};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, ReadRows, SlotCommand};
use crate::tables::users::logouts::hash;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// Maximum number of conversations in a [`NotificationBatch`]. All replicas must compute the same rows, so a change of
/// this limit needs new command types.
pub const BATCH_CONVERSATIONS_MAX: usize = 256;
/// Time in milliseconds by which a notification must be overdue for a new message to queue it again. Its batch may have
/// been lost in a salvage. Like the limit above, this one is part of the commands.
const OVERDUE_MAX_MS: u64 = 3_600_000;

/// The entries of a slot's queue that are due at the time in the row's key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotificationBatch {
    /// The recipient and the channel of each entry. Never empty in a stored row.
    pub conversations: Vec<(Text, ChannelKey)>,
}

row!(NotificationBatch { 1 conversations });

/// A slot command that changes the pending notifications of many conversations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchCommand {
    /// Records new messages (type 166).
    Add {
        /// One entry per conversation.
        conversations: Vec<NewMessages>,
        /// The end of their delay.
        due_ms: u64,
    },
    /// Removes entries from the queue, and adds the next ones where messages remain (type 167).
    Finish {
        /// The results of the attempts.
        attempts: Vec<NotificationAttempt>,
        /// The time of the next attempt if there are newer messages. A retry is later by its backoff.
        next_ms: u64,
    },
}

oneof!(BatchCommand { 166 Add { 1 conversations, 2 due_ms }, 167 Finish { 1 attempts, 2 next_ms } });

/// The rows of a command while it is applied.
struct QueueUpdate {
    slot: SlotId,
    /// The batches that the command reads, by due time.
    batches: BTreeMap<u64, NotificationBatch>,
    written: BTreeMap<Bytes, Option<Bytes>>,
}

impl QueueUpdate {
    /// Applies `change` to the state of a conversation, whose row was `stored` before the command. `change` returns
    /// `true` if the conversation needs an entry at its new due time.
    fn change_state(
        &mut self,
        (uid, channel): (&Text, &ChannelKey),
        stored: &Option<Bytes>,
        change: impl FnOnce(&mut NotificationState) -> bool,
    ) -> Result<(), CorruptRow> {
        let key = keys::notification_state(self.slot, uid, channel);
        let old: NotificationState = decode(self.written.get(&key).unwrap_or(stored))?.unwrap_or_default();
        let mut state = old.clone();
        if change(&mut state) {
            self.add_entry(DueNotification::new(state.due_ms, uid, channel));
        }
        if state != old {
            self.written.insert(key, Some(state.to_bytes()));
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: DueNotification) {
        let batch = self.batches.get_mut(&entry.due_ms);
        let Some(batch) = batch.filter(|batch| batch.conversations.len() < BATCH_CONVERSATIONS_MAX) else {
            self.written.insert(entry.key(self.slot), Some(entry.to_bytes()));
            return;
        };
        let conversation = (entry.uid, entry.channel);
        if !batch.conversations.contains(&conversation) {
            batch.conversations.push(conversation);
        }
    }

    fn remove_entry(&mut self, entry: &DueNotification) {
        let is_entry = |(uid, channel): &(Text, ChannelKey)| *uid == entry.uid && *channel == entry.channel;
        if let Some(batch) = self.batches.get_mut(&entry.due_ms)
            && let Some(index) = batch.conversations.iter().position(is_entry)
        {
            batch.conversations.swap_remove(index);
        } else {
            self.written.insert(entry.key(self.slot), None);
        }
    }

    /// `rows` has the state of each attempt, and then the targets of those that end registrations.
    fn finish(&mut self, attempts: &[NotificationAttempt], next_ms: u64, rows: &ReadRows) -> Result<(), CorruptRow> {
        for (attempt, stored) in attempts.iter().zip(rows) {
            let DueNotification { due_ms, uid, channel } = &attempt.entry;
            self.remove_entry(&attempt.entry);
            self.change_state((uid, channel), stored, |state| {
                let is_current = state.due_ms == *due_ms;
                if is_current {
                    state.finish_attempt(attempt, next_ms, retry_ms(attempt, next_ms));
                }
                is_current && state.due_ms > 0
            })?;
        }
        let ending = attempts.iter().filter(|attempt| !attempt.ended.is_empty());
        for (attempt, stored) in ending.zip(rows.iter().skip(attempts.len())) {
            let key = keys::user_targets(self.slot, hash(&attempt.entry.uid));
            let rest = remove_ended_targets(self.written.get(&key).unwrap_or(stored), attempt)?;
            self.written.insert(key, rest);
        }
        Ok(())
    }
}

const fn retry_ms(attempt: &NotificationAttempt, next_ms: u64) -> u64 {
    next_ms.saturating_add(attempt.backoff_ms)
}

impl BatchCommand {
    /// Returns the due times of the batches that the command may change.
    fn due_times(&self) -> BTreeSet<u64> {
        match self {
            Self::Add { due_ms, .. } => BTreeSet::from([*due_ms]),
            Self::Finish { attempts, next_ms } => {
                let retries = attempts.iter().filter(|attempt| attempt.needs_retry);
                let retries = retries.map(|attempt| retry_ms(attempt, *next_ms));
                attempts.iter().map(|attempt| attempt.entry.due_ms).chain(retries).chain([*next_ms]).collect()
            }
        }
    }
}

impl SlotCommand for BatchCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let mut read =
            Vec::from_iter(self.due_times().into_iter().map(|due_ms| keys::notification_batch(slot, due_ms)));
        match self {
            Self::Add { conversations, .. } => {
                read.extend(conversations.iter().map(|new| keys::notification_state(slot, &new.uid, &new.channel)));
            }
            Self::Finish { attempts, .. } => {
                let entries = attempts.iter().map(|attempt| &attempt.entry);
                read.extend(entries.map(|entry| keys::notification_state(slot, &entry.uid, &entry.channel)));
                let ending = attempts.iter().filter(|attempt| !attempt.ended.is_empty());
                read.extend(ending.map(|attempt| keys::user_targets(slot, hash(&attempt.entry.uid))));
            }
        }
        read
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let due_times = self.due_times();
        let (stored_batches, rows) = rows.split_at_checked(due_times.len()).ok_or(CorruptRow)?;
        let mut update = QueueUpdate { slot, batches: BTreeMap::new(), written: BTreeMap::new() };
        for (due_ms, stored) in due_times.into_iter().zip(stored_batches) {
            update.batches.insert(due_ms, decode(stored)?.unwrap_or_default());
        }
        match self {
            Self::Add { conversations, due_ms } => {
                for (new, stored) in conversations.iter().zip(rows) {
                    update.change_state((&new.uid, &new.channel), stored, |state| {
                        let old_due_ms = state.due_ms;
                        state.add_messages(new, *due_ms);
                        if state.due_ms > 0 && state.due_ms.saturating_add(OVERDUE_MAX_MS) < state.last_due_ms {
                            state.due_ms = state.last_due_ms;
                        }
                        state.due_ms != old_due_ms
                    })?;
                }
            }
            Self::Finish { attempts, next_ms } => update.finish(attempts, *next_ms, rows)?,
        }
        let QueueUpdate { batches, mut written, .. } = update;
        for ((due_ms, batch), stored) in batches.into_iter().zip(stored_batches) {
            let row = (!batch.conversations.is_empty()).then(|| batch.to_bytes());
            if row != *stored {
                written.insert(keys::notification_batch(slot, due_ms), row);
            }
        }
        Ok(ApplyResult::done(written.into_iter().collect()))
    }
}
