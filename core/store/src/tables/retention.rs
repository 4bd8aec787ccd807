//! Slot commands for message retention and for erasing a user's data (semantics 6.9).

use super::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use crate::keys;
use crate::limits;
use crate::retention::{RetentionRule, SeqSet};
use crate::rows::{CorruptRow, RowFormat, RowReader, get_channel, get_vec, put_channel, put_text, put_u64, put_vec};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// A slot command that sets a retention rule, or erases messages or a user's rows. "Type N" is the command's type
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
    /// Deletes a user's devices, membership rows, command cursors and list of unacknowledged command messages (type
    /// 82). The [`user`](super::user) module describes these rows.
    EraseUser {
        /// The user to erase.
        uid: Text,
        /// The device flags (device types) of the devices to delete.
        flags: Vec<u8>,
        /// The channels whose membership rows and command cursors are deleted.
        channels: Vec<ChannelKey>,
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

/// Returns the writes that delete those of `keys` that have a row in `rows`.
pub(super) fn delete_existing(keys: &[Bytes], rows: &ReadRows) -> Vec<(Bytes, Option<Bytes>)> {
    let existing = keys.iter().zip(rows).filter(|(_, row)| row.is_some());
    let mut written: Vec<_> = existing.map(|(key, _)| (key.clone(), None)).collect();
    written.sort_unstable();
    written.dedup();
    written
}

impl SlotCommand for RetentionCommand {
    fn kind(&self) -> u16 {
        match self {
            Self::SetRule { .. } => 80,
            Self::EraseUser { .. } => 82,
            Self::MarkErased { .. } => 83,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::SetRule { scope, rule } => {
                put_channel(scope, out);
                out.push(u8::from(rule.is_some()));
                rule.iter().for_each(|rule| rule.encode_body(out));
            }
            Self::EraseUser { uid, flags, channels } => {
                put_text(out, uid);
                put_text(out, flags);
                put_vec(channels, out, put_channel);
            }
            Self::MarkErased { channel, generation, seqs } => {
                put_channel(channel, out);
                put_u64(*generation, out);
                seqs.encode_body(out);
            }
        }
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        Ok(Some(match kind {
            80 => Self::SetRule {
                scope: get_channel(r)?,
                rule: r.flag()?.then(|| RetentionRule::decode_body(r)).transpose()?,
            },
            83 => Self::MarkErased { channel: get_channel(r)?, generation: r.u64()?, seqs: SeqSet::decode_body(r)? },
            82 => Self::EraseUser { uid: r.text()?, flags: r.bytes16()?, channels: get_vec(r, get_channel)? },
            _ => return Ok(None),
        }))
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetRule { scope, .. } => vec![keys::retention_rule(slot, scope)],
            Self::MarkErased { generation, .. } => vec![keys::erased(slot, *generation)],
            Self::EraseUser { uid, flags, channels } => {
                let channel_keys =
                    |channel| [keys::membership(slot, uid, channel), keys::command_cursor(slot, uid, channel)];
                let devices = flags.iter().map(|flag| keys::device(slot, uid, *flag));
                devices
                    .chain([keys::unacked_commands(slot, uid)])
                    .chain(channels.iter().flat_map(channel_keys))
                    .collect()
            }
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let keys = self.read_keys(slot);
        match self {
            Self::SetRule { rule, .. } => Ok(ApplyResult::done(vec![(keys[0].clone(), rule.map(|r| r.to_bytes()))])),
            Self::EraseUser { .. } => Ok(ApplyResult::done(delete_existing(&keys, rows))),
            Self::MarkErased { channel, seqs, .. } => {
                let merged = rows[0].as_ref().map(SeqSet::decode).transpose()?.unwrap_or_default().union(seqs);
                // Limit the size of the row by dropping the oldest runs.
                let newest: SeqSet = merged.runs().iter().rev().take(limits::DELETED_RANGES_MAX).cloned().collect();
                let result = ApplyResult::done(vec![(keys[0].clone(), Some(newest.to_bytes()))]);
                Ok(ApplyResult { applied_change: Some(AppliedChange::Erasure(channel.clone())), ..result })
            }
        }
    }
}
