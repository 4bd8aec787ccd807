//! A log entry with several commands, which saves the cost of an entry for each of them.

use super::Command;
use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use super::conversations::ChangeConversation;
use super::receipts::AdvanceReceipt;
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, oneof};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

/// Maximum number of commands in a [`CommandList`]. A replica rejects a longer list, so a change needs a new command
/// type.
pub const LISTED_COMMANDS_MAX: usize = 64;

/// A command that may share a log entry. It must be small, need no log index of its own, and report no
/// [`AppliedChange`](super::AppliedChange).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListedCommand {
    /// Advances a read receipt.
    Receipts(AdvanceReceipt),
    /// Changes a conversation.
    Conversation(ChangeConversation),
}

oneof!(ListedCommand { 1 Receipts(1 command), 2 Conversation(1 command) });

impl ListedCommand {
    /// Returns whether the two commands need separate entries. An entry may advance a user's change feed only once.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Conversation(first), Self::Conversation(second)) if first.uid == second.uid)
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Receipts(command) => command.read_keys(slot),
            Self::Conversation(command) => command.read_keys(slot),
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        match self {
            Self::Receipts(command) => command.apply(slot, index, rows),
            Self::Conversation(command) => command.apply(slot, index, rows),
        }
    }
}

impl From<ListedCommand> for Command {
    fn from(command: ListedCommand) -> Self {
        match command {
            ListedCommand::Receipts(command) => Self::Receipts(command),
            ListedCommand::Conversation(command) => Self::Conversation(command),
        }
    }
}

/// Applies commands in order, as if each had its own entry (type 176).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandList {
    /// At most [`LISTED_COMMANDS_MAX`] commands.
    pub commands: Vec<ListedCommand>,
}

message!(CommandList { 1 commands } if |list| list.commands.len() <= LISTED_COMMANDS_MAX);

impl CommandList {
    /// Applies the commands, and appends the outcome of each one to `outcomes`.
    pub(super) fn apply_each(
        &self,
        (slot, index): (SlotId, u64),
        rows: &ReadRows,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<ApplyResult, CorruptRow> {
        let mut written: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        let mut stored = rows.iter();
        for command in &self.commands {
            let keys = command.read_keys(slot);
            let rows = keys.iter().zip(stored.by_ref()).map(|(key, row)| written.get(key).unwrap_or(row).clone());
            let rows = Vec::from_iter(rows);
            let result = command.apply(slot, index, &rows)?;
            debug_assert!(result.applied_change.is_none(), "a listed command reports a change");
            written.extend(result.written);
            outcomes.push(result.outcome);
        }
        Ok(ApplyResult::done(written.into_iter().collect()))
    }
}

impl SlotCommand for CommandList {
    command_type!(176);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        self.commands.iter().flat_map(|command| command.read_keys(slot)).collect()
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        self.apply_each((slot, index), rows, &mut Vec::new())
    }
}
