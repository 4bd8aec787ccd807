//! The pending notifications and the mentions of each user. All times are Unix milliseconds on the steady clock.

use super::TARGETS_MAX;
use super::targets::{TargetId, remove_targets};
use crate::keys::{self, table};
use crate::rows::codec::{command_type, message, oneof, row};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, ReadRows, SlotCommand};
use crate::tables::users::logouts::hash;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The new messages of one conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessages {
    /// The recipient.
    pub uid: Text,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The oldest seq.
    pub first_seq: u64,
    /// The newest seq, or 0 if only the mention is to be stored.
    pub last_seq: u64,
    /// The newest seq that mentions the recipient, or 0.
    pub mentioned_seq: u64,
}

message!(NewMessages { 1 uid, 2 channel, 3 first_seq, 4 last_seq, 5 mentioned_seq });

/// The last mention and the pending notification of one conversation. The row outlasts the notification, so that a
/// repeated [`QueueCommand::Add`] has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationState {
    /// The newest seq that mentions the user, or 0.
    pub mentioned_seq: u64,
    /// The seq up to which no notification is needed any more.
    pub done_seq: u64,
    /// A pending seq whose delay has ended at `due_ms`.
    pub first_seq: u64,
    /// The newest seq that was queued.
    pub last_seq: u64,
    /// The end of the delay of `last_seq`.
    pub last_due_ms: u64,
    /// The time of the next attempt, or 0 if nothing is pending.
    pub due_ms: u64,
    /// The targets that are ahead of `done_seq` because another target has failed, each with its own such seq.
    pub ahead: Vec<(TargetId, u64)>,
}

row!(NotificationState { 1 mentioned_seq, 2 done_seq, 3 first_seq, 4 last_seq, 5 last_due_ms, 6 due_ms, 7 ahead });

impl NotificationState {
    /// Returns the seq up to which a target needs no notification.
    #[must_use]
    pub fn done_seq_of(&self, target: TargetId) -> u64 {
        self.ahead.iter().filter(|(id, _)| *id == target).fold(self.done_seq, |done, (_, seq)| done.max(*seq))
    }

    pub(super) fn add_messages(&mut self, new: &NewMessages, due_ms: u64) {
        self.mentioned_seq = self.mentioned_seq.max(new.mentioned_seq);
        if new.last_seq <= self.last_seq {
            return;
        }
        if self.due_ms == 0 {
            self.done_seq = self.last_seq.max(new.first_seq.saturating_sub(1));
            self.first_seq = if new.first_seq > self.last_seq { new.first_seq } else { new.last_seq };
            self.due_ms = due_ms;
        }
        // The backoff of a failing target must not delay the new message on the other targets.
        self.due_ms = self.due_ms.min(due_ms);
        self.last_seq = new.last_seq;
        self.last_due_ms = due_ms;
    }

    pub(super) fn finish_attempt(&mut self, attempt: &NotificationAttempt, next_ms: u64, retry_ms: u64) {
        if attempt.needs_retry {
            self.ahead.retain(|(id, _)| !attempt.completed.contains(id));
            self.ahead.splice(..0, attempt.completed.iter().map(|id| (*id, attempt.seq)));
            self.ahead.truncate(TARGETS_MAX);
            self.due_ms = retry_ms;
        } else {
            self.ahead.retain(|(_, seq)| *seq > attempt.seq);
            self.done_seq = self.done_seq.max(attempt.seq);
            self.due_ms = 0;
        }
        if self.last_seq > attempt.seq {
            self.first_seq = self.last_seq;
            self.due_ms = next_ms;
        }
    }
}

/// An entry of a slot's queue. It is obsolete if its time differs from [`NotificationState::due_ms`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DueNotification {
    /// The time of the attempt.
    pub due_ms: u64,
    /// The recipient.
    pub uid: Text,
    /// The channel, in stored form.
    pub channel: ChannelKey,
}

row!(DueNotification { 1 due_ms, 2 uid, 3 channel });

impl DueNotification {
    pub(super) fn new(due_ms: u64, uid: &Text, channel: &ChannelKey) -> Self {
        Self { due_ms, uid: uid.clone(), channel: channel.clone() }
    }

    /// Returns the key of the entry.
    #[must_use]
    pub fn key(&self, slot: SlotId) -> Bytes {
        let conversation = hash(&format!("{}#{}#{}", self.uid, self.channel.kind, self.channel.id));
        keys::notification_queue(slot, self.due_ms, conversation)
    }
}

/// The result of an attempt to send a notification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationAttempt {
    /// The entry of the queue.
    pub entry: DueNotification,
    /// The seq up to which the attempt has considered the messages. Later ones stay pending.
    pub seq: u64,
    /// The backoff before a retry, in milliseconds. At least the time for which the notification was overdue.
    pub backoff_ms: u64,
    /// Whether a target has failed temporarily.
    pub needs_retry: bool,
    /// The targets that a retry must skip.
    pub completed: Vec<TargetId>,
    /// The [versions](super::Registration::version) of the registrations to remove.
    pub ended: Vec<(TargetId, u64)>,
}

message!(NotificationAttempt { 1 entry, 2 seq, 3 backoff_ms, 4 needs_retry, 5 completed, 6 ended });

/// Returns the row `targets` without the registrations that `attempt` has found to be ended.
pub(super) fn remove_ended_targets(
    targets: &Option<Bytes>,
    attempt: &NotificationAttempt,
) -> Result<Option<Bytes>, CorruptRow> {
    remove_targets(targets, |row| row.registrations.retain(|old| !attempt.ended.contains(&old.version())))
}

/// A slot command that changes pending notifications at feature level 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueCommand {
    /// Records new messages (type 163).
    Add {
        /// One entry per conversation.
        conversations: Vec<NewMessages>,
        /// The end of their delay.
        due_ms: u64,
    },
    /// Removes an entry from the queue, and adds the next one if messages remain (type 164).
    Finish {
        /// The result of the attempt.
        attempt: Box<NotificationAttempt>,
        /// The time of the next attempt if there are newer messages.
        next_ms: u64,
        /// The time of a retry if there are none.
        retry_ms: u64,
    },
}

oneof!(QueueCommand { 163 Add { 1 conversations, 2 due_ms }, 164 Finish { 1 attempt, 2 next_ms, 3 retry_ms } });

/// Adds the write of `state` and that of its entry in the queue, if `is_scheduled`.
fn write_state(
    written: &mut BTreeMap<Bytes, Option<Bytes>>,
    (slot, uid, channel): (SlotId, &Text, &ChannelKey),
    state: &NotificationState,
    is_scheduled: bool,
) {
    let entry = DueNotification::new(state.due_ms, uid, channel);
    written.extend(is_scheduled.then(|| (entry.key(slot), Some(entry.to_bytes()))));
    written.extend([table::notification_state::put(slot, uid, channel, state)]);
}

impl SlotCommand for QueueCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Add { conversations, due_ms } => {
                let states = conversations.iter().map(|new| keys::notification_state(slot, &new.uid, &new.channel));
                let entries = conversations.iter().map(|new| DueNotification::new(*due_ms, &new.uid, &new.channel));
                states.chain(entries.map(|entry| entry.key(slot))).collect()
            }
            Self::Finish { attempt, next_ms, retry_ms } => {
                let DueNotification { due_ms, uid, channel } = &attempt.entry;
                let entries = [due_ms, next_ms, retry_ms].map(|at| DueNotification::new(*at, uid, channel).key(slot));
                let rows = [keys::notification_state(slot, uid, channel), keys::user_targets(slot, hash(uid))];
                rows.into_iter().chain(entries).collect()
            }
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut written = BTreeMap::new();
        match self {
            Self::Add { conversations, due_ms } => {
                for (new, row) in conversations.iter().zip(rows) {
                    let mut state: NotificationState = decode(row)?.unwrap_or_default();
                    let old_due_ms = state.due_ms;
                    state.add_messages(new, *due_ms);
                    write_state(&mut written, (slot, &new.uid, &new.channel), &state, state.due_ms != old_due_ms);
                }
            }
            Self::Finish { attempt, next_ms, retry_ms } => {
                let DueNotification { due_ms, uid, channel } = &attempt.entry;
                written.insert(attempt.entry.key(slot), None);
                if let Some(mut state) = decode::<NotificationState>(&rows[0])?.filter(|row| row.due_ms == *due_ms) {
                    state.finish_attempt(attempt, *next_ms, *retry_ms);
                    write_state(&mut written, (slot, uid, channel), &state, state.due_ms > 0);
                }
                if !attempt.ended.is_empty() {
                    written.insert(keys::user_targets(slot, hash(uid)), remove_ended_targets(&rows[1], attempt)?);
                }
            }
        }
        Ok(ApplyResult::done(written.into_iter().collect()))
    }
}
