//! Slot commands that create a channel's log, or change its internal flags (cluster-and-raft 4.18).

use super::attributes::decode;
use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys::{self, table};
use crate::retention::Deletions;
use crate::rows::codec::{command_type, oneof};
use crate::rows::{ChannelMeta, CorruptRow, GenerationRow};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};

/// A slot command for a channel's log. "Type N" is the command's type number on disk.
///
/// A command whose precondition does not hold is *stale*. It changes nothing, and this is not an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelCommand {
    /// Gives the channel a generation if it has none (type 77). The generation is the log index of this command.
    Create {
        /// The channel to create.
        channel: ChannelKey,
        /// The number of seqs that the channel leaves unused because the data was restored from a backup. The command
        /// records the seqs `1..=skipped` as deleted.
        skipped: u64,
    },
    /// Records that both participants of a person channel (a chat between two users) have their membership rows
    /// (type 62).
    SetDirectoryReady {
        /// The channel whose [`ChannelMeta::directory_ready`] flag is set.
        channel: ChannelKey,
    },
}

// Type 78 is reserved.
oneof!(ChannelCommand {
    62 SetDirectoryReady { 1 channel },
    77 Create { 1 channel, 2 skipped },
});

impl SlotCommand for ChannelCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetDirectoryReady { channel } => vec![keys::channel_meta(slot, channel)],
            Self::Create { channel, .. } => vec![keys::generation_row(slot, channel)],
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let (channel, skipped) = match self {
            Self::Create { channel, skipped } => (channel, *skipped),
            Self::SetDirectoryReady { channel } => {
                let meta = ChannelMeta { directory_ready: true };
                return Ok(ApplyResult::done(vec![table::channel_meta::put(slot, channel, &meta)]));
            }
        };
        let mut written = Vec::new();
        if let Some(generation_row) = decode::<GenerationRow>(&rows[0])? {
            return Ok(ApplyResult::new(Outcome::Generation { generation_row, stale: true }, written));
        }
        if skipped > 0 {
            let seqs = core::iter::once(1..skipped.saturating_add(1)).collect();
            let deletions = Deletions { seqs, ..Deletions::empty(channel) };
            written.push(table::deletions::put(slot, index, &deletions));
        }
        let generation_row =
            GenerationRow { generation: index, has_deletions: skipped > 0, ..GenerationRow::default() };
        written.push(table::generation_row::put(slot, channel, &generation_row));
        Ok(ApplyResult::new(Outcome::Generation { generation_row, stale: false }, written))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RowFormat;

    fn channel() -> ChannelKey {
        ChannelKey { id: "b@a".into(), kind: 1 }
    }

    /// Returns the row after `command`, or `None` if the command is stale.
    fn apply(command: &ChannelCommand, index: u64, row: Option<&GenerationRow>) -> Option<GenerationRow> {
        let result = command.apply(SlotId(3), index, &[row.map(GenerationRow::to_bytes)]).expect("the row is valid");
        let Outcome::Generation { generation_row, stale } = result.outcome else { panic!("{:?}", result.outcome) };
        assert_eq!(stale, result.written.is_empty());
        (!stale).then_some(generation_row)
    }

    #[test]
    fn channel_is_created_once() {
        let create = ChannelCommand::Create { channel: channel(), skipped: 0 };
        let first = apply(&create, 9, None);
        assert_eq!(first, Some(GenerationRow { generation: 9, ..GenerationRow::default() }));
        assert_eq!(apply(&create, 10, first.as_ref()), None);
    }
}
