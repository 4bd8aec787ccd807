//! Slot commands for message retention and for erasing a user's data (semantics 6.9).

use super::attributes::{decode, unlist};
use super::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use super::reactions;
use super::users::directory::erase_terms;
use crate::keys::{self, table};
use crate::limits;
use crate::retention::{Deletions, RetentionRule, SeqSet};
use crate::rows::codec::{command_type, message, oneof};
use crate::rows::{CorruptRow, GenerationRow, RowFormat};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};

/// A slot command that sets a retention rule, or erases messages or rows. "Type N" is the command's type
/// number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionCommand {
    /// Sets or removes a retention rule (type 80).
    SetRule {
        /// The channel that the rule applies to. If the id is empty, the rule applies to all channels of the given
        /// channel type. If the channel type is also 0, it applies to all channels.
        scope: ChannelKey,
        /// The new rule, or `None` to remove the rule.
        rule: Option<RetentionRule>,
    },
    /// Deletes rows, or reduces them as their tables declare (type 82).
    EraseRows {
        /// The keys without the slot id. Those of a table that is exempt from erasure are ignored.
        keys: Vec<Bytes>,
    },
    /// Marks messages as erased (type 83). A SEND with the sender and `client_msg_no` of an erased message is a new
    /// message, not a resend. The command does not delete the messages.
    MarkErased {
        /// The channel that owns the log.
        channel: ChannelKey,
        /// The generation of the log.
        generation: u64,
        /// The seqs to add to the log's set of erased seqs.
        seqs: SeqSet,
    },
}

oneof!(RetentionCommand {
    80 SetRule { 1 scope, 2 rule },
    82 EraseRows { 1 keys },
    83 MarkErased { 1 channel, 2 generation, 3 seqs },
});

/// Returns the writes that delete those of `keys` that have a row in `rows`, and their feed entries.
pub(super) fn delete_existing(keys: &[Bytes], rows: &ReadRows) -> Vec<(Bytes, Option<Bytes>)> {
    let existing = keys.iter().zip(rows).filter(|(_, row)| row.is_some());
    let mut written: Vec<_> = existing.map(|(key, _)| (key.clone(), None)).collect();
    written.sort_unstable();
    written.dedup();
    written.extend(unlist(keys, rows));
    written
}

fn in_slot(slot: SlotId, keys: &[Bytes]) -> impl Iterator<Item = Bytes> {
    keys.iter().map(move |key| [&slot.0.to_be_bytes()[..], key].concat().into())
}

impl SlotCommand for RetentionCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetRule { scope, .. } => vec![keys::retention_rule(slot, scope)],
            Self::MarkErased { generation, .. } => vec![keys::erased(slot, *generation)],
            Self::EraseRows { keys } => {
                let mut keys = Vec::from_iter(in_slot(slot, keys));
                keys.extend(reactions::dependent_keys(slot, &keys));
                keys
            }
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let keys = self.read_keys(slot);
        match self {
            Self::SetRule { rule, .. } => Ok(ApplyResult::done(vec![(keys[0].clone(), rule.map(|r| r.to_bytes()))])),
            Self::EraseRows { keys: erased } => {
                let erase = |(key, row): (&Bytes, &Option<Bytes>)| {
                    Some((key.clone(), super::Table::erasable(*key.get(2)?)?.rules?.rest(key, row.as_ref()?)))
                };
                let mut written = reactions::uncount((slot, index), &keys, rows);
                written.extend(keys.iter().zip(rows).take(erased.len()).filter_map(erase));
                written.extend(unlist(&keys, rows));
                written.extend(erase_terms(slot, &keys, rows));
                Ok(ApplyResult::done(written.into_iter().collect()))
            }
            Self::MarkErased { channel, generation, seqs } => {
                let merged = decode::<SeqSet>(&rows[0])?.unwrap_or_default().union(seqs);
                // Limit the size of the row by dropping the oldest runs.
                let newest: SeqSet = merged.runs().iter().rev().take(limits::DELETED_RANGES_MAX).cloned().collect();
                let result = ApplyResult::done(vec![table::erased::put(slot, *generation, &newest)]);
                Ok(ApplyResult { applied_change: Some(AppliedChange::Erasure(channel.clone())), ..result })
            }
        }
    }
}

/// Removes rows of deleted messages from the tables with many rows per message (type 131).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepRows {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The keys of the rows, without the slot id.
    pub keys: Vec<Bytes>,
    /// The messages that have no further rows. They leave [`Deletions::unswept`].
    pub swept: SeqSet,
}

message!(SweepRows { 1 channel, 2 generation, 3 keys, 4 swept } if |command| {
    command.keys.iter().all(|key| super::cleanup::swept_tables().any(|table| table.table_id == key.first().copied()))
});

impl SlotCommand for Box<SweepRows> {
    command_type!(131);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let log = [keys::generation_row(slot, &self.channel), keys::deletions(slot, self.generation)];
        log.into_iter().chain(in_slot(slot, &self.keys)).collect()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [generation_row, deletions, removed @ ..] = rows else { return Err(CorruptRow) };
        let mut written = delete_existing(&Vec::from_iter(in_slot(slot, &self.keys)), removed);
        let generation_row = decode::<GenerationRow>(generation_row)?.filter(|row| row.generation == self.generation);
        if let Some((mut generation_row, mut deletions)) = generation_row.zip(decode::<Deletions>(deletions)?) {
            deletions.unswept = deletions.unswept.difference(&self.swept, u64::MAX);
            generation_row.needs_sweep = deletions.unswept.last() > 0;
            written.push(table::generation_row::put(slot, &self.channel, &generation_row));
            written.push(table::deletions::put(slot, self.generation, &deletions));
        }
        Ok(ApplyResult::done(written))
    }
}
