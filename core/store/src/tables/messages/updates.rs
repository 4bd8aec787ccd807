//! Slot commands that edit, recall and delete messages, and add these changes to the log's feed (semantics 6.10).
//! [`crate::updates`] defines the rows.

use super::update_hooks::UpdateHookParams;
use crate::keys::{self, table};
use crate::limits;
use crate::redaction::Replacements;
use crate::retention::{Deletions, SeqSet};
use crate::rows::codec::{command_type, message};
use crate::rows::{CorruptRow, Counter, GenerationRow};
use crate::tables::attributes::{SetAttribute, decode, log_of_message};
use crate::tables::changes::FeedHead;
use crate::tables::cleanup::message_keys;
use crate::tables::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::tables::hooks::ChangedHookTask;
use crate::tables::retention::delete_existing;
use crate::updates::{EditId, RECENT_EDITS_MAX, RecentDeletions, Revision, UpdateRow};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::{ReasonCode, Text};

/// Edits or recalls a committed message (type 120). The outcome is [`Outcome::Updated`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateCommand {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// The id of the message.
    pub message_id: i64,
    /// The time of the proposal in Unix milliseconds.
    pub now_ms: u64,
    /// The edit and its payload, or `None` for a recall.
    pub edit: Option<(EditId, Bytes)>,
    /// The hook tasks to enqueue if the message changes.
    pub hooks: UpdateHookParams,
    /// Whether the backend makes the change, and not the sender of the message.
    pub by_backend: bool,
}

/// The effects of an [`UpdateCommand`] that has changed its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedUpdate {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// The id of the message.
    pub message_id: i64,
    /// The new revision of the message.
    pub revision: Revision,
    /// The new hook tasks.
    pub tasks: Vec<ChangedHookTask>,
}

message!(UpdateCommand { 1 channel, 2 generation, 3 seq, 4 message_id, 5 now_ms, 6 edit, 7 hooks, 8 by_backend });

impl UpdateCommand {
    /// Returns the version of the message that follows `row`.
    fn next_row(&self, row: UpdateRow) -> UpdateRow {
        let version = row.revision.version.saturating_add(1);
        let mut recent_edits = row.recent_edits;
        recent_edits.extend(self.edit.as_ref().map(|(edit, _)| (*edit, self.now_ms)));
        recent_edits.drain(..recent_edits.len().saturating_sub(RECENT_EDITS_MAX));
        UpdateRow {
            message_id: self.message_id,
            revision: Revision { version, updated_at_ms: self.now_ms, is_recalled: self.edit.is_none() },
            recent_edits,
            position: row.position,
            is_moderated: row.is_moderated || (self.by_backend && self.edit.is_some()),
            payload: self.edit.as_ref().map(|(_, payload)| payload.clone()).unwrap_or_default(),
        }
    }
}

impl SetAttribute for Box<UpdateCommand> {
    type Table = table::message_update::Rows;
    const TYPE: u16 = 120;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::message_update(slot, self.generation, self.seq)
    }

    fn other_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![
            keys::generation_row(slot, &self.channel),
            keys::deletions(slot, self.generation),
            keys::updated_to(slot, self.generation),
            keys::events(slot, &self.channel, self.seq),
            keys::replacements(slot, self.generation),
        ]
    }

    fn change(&self, at: (SlotId, u64), row: &mut UpdateRow, others: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let UpdateCommand { ref channel, generation, seq, message_id, .. } = **self;
        let [generation_row, deletions, updated_to, events, replacements] = others else { return Err(CorruptRow) };
        let unchanged = |result| Ok(ApplyResult::new(Outcome::Updated(result), Vec::new()));
        let Some(generation_row) = log_of_message((generation, seq), generation_row, deletions)? else {
            return unchanged(Err(ErrorCode::MessageNotFound));
        };
        let old = if row.message_id == message_id { row.clone() } else { UpdateRow::default() };
        if let Some(result) = old.check(self.edit.as_ref().map(|(edit, _)| edit)).transpose() {
            return unchanged(result);
        }
        *row = self.next_row(UpdateRow { position: row.position, ..old });
        let (slot, _) = at;
        let is_recall = self.edit.is_none();
        let updated_to = Counter { value: decode::<Counter>(updated_to)?.unwrap_or_default().value.max(seq) };
        let mut written = vec![table::updated_to::put(slot, generation, &updated_to)];
        // Each replica removes the original payload later (`core/src/channel/gc/redact.rs`).
        if row.revision.version == 1 {
            let replacements = decode::<Replacements>(replacements)?.unwrap_or_default().with(seq);
            written.push(table::replacements::put(slot, generation, &replacements));
        }
        // Reads and the pruner look for updates only in a log that has a `Deletions` row.
        if deletions.is_none() || is_recall {
            let mut deletions = decode::<Deletions>(deletions)?.unwrap_or_else(|| Deletions::empty(channel));
            deletions.recalled = deletions.recalled.union(&SeqSet::from_iter(is_recall.then_some(seq)));
            let dropped_to = deletions.recalled.keep_newest_runs(limits::UNCOUNTED_RUNS_MAX, u64::MAX);
            deletions.unlisted_recalls_to = deletions.unlisted_recalls_to.max(dropped_to);
            written.push(table::deletions::put(slot, generation, &deletions));
        }
        if !generation_row.has_deletions {
            let generation_row = GenerationRow { has_deletions: true, ..generation_row };
            written.push(table::generation_row::put(slot, channel, &generation_row));
        }
        if is_recall && events.is_some() {
            written.push((keys::events(slot, channel, seq), None));
        }
        let tasks = self.hooks.apply(at, (channel, generation, seq), &mut written);
        let revision = row.revision;
        let applied = AppliedUpdate { channel: channel.clone(), generation, seq, message_id, revision, tasks };
        let applied_change = Some(AppliedChange::Update(Box::new(applied)));
        Ok(ApplyResult { outcome: Outcome::Updated(Ok(revision)), written, applied_change })
    }
}

/// Marks committed messages as deleted, deletes their events and edited content, and adds the deletion to the log's
/// feed (type 121). Each replica removes the messages from its log later (`core/src/channel/gc/prune.rs`).
///
/// The command is refused with `RATE_LIMIT` if the channel would then have too many separate ranges of deleted seqs
/// (see [`limits::DELETED_RANGES_MAX`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteCommand {
    /// The expected generation of the log. If the channel has no such log, the outcome is [`Outcome::Stale`].
    pub generation: u64,
    /// The deletions to merge into the stored row.
    pub deletions: Deletions,
    /// The seq and the id of each message that the feed reports individually.
    pub reported_ids: Vec<(u64, i64)>,
    /// The ids of the messages that push queues or queues of RECV retries may still hold.
    pub queued_ids: Vec<i64>,
    /// The uid and the highest deleted seq of each sender. A replica that never gets the messages cannot derive them.
    pub senders: Vec<(Text, u64)>,
}

message!(DeleteCommand { 1 generation, 2 deletions, 3 reported_ids, 4 queued_ids, 5 senders });

/// Returns whether [`DeleteCommand::senders`] covers the deleted prefix of `channel`. That prefix follows no unread
/// message, but each message of a direct chat has made its recipient a contact.
#[must_use]
pub const fn records_prefix_senders(channel: &ChannelKey) -> bool {
    channel.kind == wukong_base::ids::channel_type::PERSON
}

/// Returns the number of runs (ranges of consecutive deleted seqs) that count toward [`limits::DELETED_RANGES_MAX`].
///
/// The run that starts at seq 1 does not count. Deleting the oldest messages only creates or extends that run, so such
/// a deletion never exceeds the limit. It can even lower the count, because the growing run merges with later runs.
fn limited_runs(deleted: &SeqSet) -> usize {
    deleted.runs().len() - usize::from(deleted.prefix_end() > 0)
}

impl SlotCommand for Box<DeleteCommand> {
    command_type!(121);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let channel = &self.deletions.channel;
        let generation = self.generation;
        let mut keys = vec![
            keys::generation_row(slot, channel),
            keys::deletions(slot, generation),
            keys::log_feed(slot, generation, table::MESSAGE_UPDATE),
            keys::recent_deletions(slot, generation),
        ];
        keys.extend(self.senders.iter().map(|(uid, _)| keys::deleted_sender(slot, generation, uid)));
        // Any message can receive its first event or edit until this command is applied, so the rows of every message
        // are looked up. A deletion step selects at most `DELETE_PAGE` messages.
        let seqs = self.deletions.seqs.runs().iter().cloned().flatten().take(limits::DELETE_PAGE);
        keys.extend(seqs.flat_map(|seq| message_keys(slot, channel, generation, seq)));
        keys
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let Deletions { channel, seqs, non_expiring_to, .. } = self.deletions.clone();
        let generation = self.generation;
        let [generation_row, deletions, head, recent, rest @ ..] = rows else { return Err(CorruptRow) };
        let (sender_rows, message_rows) = rest.split_at_checked(self.senders.len()).ok_or(CorruptRow)?;
        let is_current = |row: &GenerationRow| row.generation == generation;
        let Some(generation_row) = decode(generation_row)?.filter(is_current) else {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        };
        let old = decode::<Deletions>(deletions)?.unwrap_or_else(|| Deletions::empty(&channel));
        let non_expiring_to = old.non_expiring_to.max(non_expiring_to);
        let new_seqs = seqs.difference(&old.seqs, u64::MAX);
        let unswept = if old.has_reactions { old.unswept.union(&new_seqs) } else { SeqSet::default() };
        let needs_sweep = unswept.last() > 0;
        let merged =
            Deletions { channel: channel.clone(), seqs: old.seqs.union(&seqs), non_expiring_to, unswept, ..old };
        // The seqs that a restore skips may have put the channel above the limit.
        if limited_runs(&merged.seqs) > limits::DELETED_RANGES_MAX.max(limited_runs(&old.seqs)) {
            return Ok(ApplyResult::new(Outcome::Refused(ReasonCode::RATE_LIMIT), Vec::new()));
        }
        let mut written = delete_existing(&self.read_keys(slot)[4 + sender_rows.len()..], message_rows);
        for ((uid, seq), row) in self.senders.iter().zip(sender_rows) {
            let value = decode::<Counter>(row)?.unwrap_or_default().value.max(*seq);
            written.push(table::deleted_sender::put(slot, generation, uid, &Counter { value }));
        }
        written.push(table::deletions::put(slot, generation, &merged));
        if !generation_row.has_deletions || generation_row.needs_sweep != needs_sweep {
            let generation_row = GenerationRow { has_deletions: true, needs_sweep, ..generation_row };
            written.push(table::generation_row::put(slot, &channel, &generation_row));
        }
        if new_seqs.last() > 0 {
            let mut head = decode::<FeedHead>(head)?.unwrap_or_default();
            let mut recent = decode::<RecentDeletions>(recent)?.unwrap_or_default();
            recent.add(&mut head.last, &new_seqs, &self.reported_ids);
            written.push(table::log_feed::put(slot, generation, table::MESSAGE_UPDATE, &head));
            written.push(table::recent_deletions::put(slot, generation, &recent));
        }
        let change = AppliedChange::Deletions { channel, generation, seqs, queued_ids: self.queued_ids.clone() };
        Ok(ApplyResult { applied_change: Some(change), ..ApplyResult::done(written) })
    }
}
