//! Slot commands for message retention and for erasing a user's data (semantics 6.9).
//!
//! A command that deletes messages only records their seqs in the channel's [`Deletions`] row. Each replica removes the
//! messages from its log later (`core/src/channel/gc/prune.rs`).

use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::hooks::{get_vec, put_vec};
use crate::keys;
use crate::limits;
use crate::retention::{Deletions, RetentionRule, SeqSet};
use crate::rows::{CorruptRow, GenerationRow, RowFormat, RowReader, get_channel, put_channel, put_text, put_u64};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId, channel};
use wukong_proto::{ReasonCode, Text};

/// A slot command that sets a retention rule, deletes messages or erases a user's rows. "Type N" is the command's type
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
    /// Marks committed messages as deleted, and deletes their message events, such as streamed text (type 81).
    ///
    /// The command is refused with `RATE_LIMIT` if the channel would then have too many separate ranges of deleted seqs
    /// (see [`limits::DELETED_RANGES_MAX`]).
    Delete {
        /// The expected generation of the channel. The generation changes when a deleted channel is recreated. If the
        /// channel is deleted or has another generation, the outcome is [`Outcome::Stale`].
        generation: u64,
        /// The deletions to merge into the channel's stored [`Deletions`] row.
        deletions: Deletions,
        /// The `client_msg_no` of each [legacy event row](keys::legacy_events) to delete. The other event rows are
        /// found by their seqs.
        client_msg_nos: Vec<Text>,
        /// The ids of the messages that push queues or queues of RECV retries may still hold.
        queued_ids: Vec<i64>,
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

/// Returns the number of runs (ranges of consecutive deleted seqs) that count toward [`limits::DELETED_RANGES_MAX`].
///
/// The run that starts at seq 1 does not count. Deleting the oldest messages only creates or extends that run, so such
/// a deletion never exceeds the limit. It can even lower the count, because the growing run merges with later runs.
fn limited_runs(deleted: &SeqSet) -> usize {
    deleted.runs().len() - usize::from(deleted.prefix_end() > 0)
}

/// Writes the last field of a deletion command, which is omitted if it is empty.
pub(super) fn put_queued_ids(ids: &[i64], out: &mut Vec<u8>) {
    if !ids.is_empty() {
        put_vec(ids, out, |id, out| put_u64(*id as u64, out));
    }
}

pub(super) fn get_queued_ids(r: &mut RowReader) -> Result<Vec<i64>, CorruptRow> {
    r.optional(|r| get_vec(r, |r| Ok(r.u64()? as i64)))
}

impl SlotCommand for RetentionCommand {
    fn kind(&self) -> u16 {
        match self {
            Self::SetRule { .. } => 80,
            Self::Delete { .. } => 81,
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
            Self::Delete { generation, deletions, client_msg_nos, queued_ids } => {
                put_u64(*generation, out);
                deletions.encode_body(out);
                put_vec(client_msg_nos, out, |client_msg_no, out| put_text(out, client_msg_no));
                put_queued_ids(queued_ids, out);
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
            81 => Self::Delete {
                generation: r.u64()?,
                deletions: Deletions::decode_body(r)?,
                client_msg_nos: get_vec(r, RowReader::text)?,
                queued_ids: get_queued_ids(r)?,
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
            Self::Delete { generation, deletions, client_msg_nos, .. } => {
                let base_channel = channel::base_key(&deletions.channel);
                let fixed_keys = [keys::generation_row(slot, &deletions.channel), keys::deletions(slot, *generation)];
                // Any message can receive its first event until this command is applied, so the event row of every
                // message is looked up. A deletion step selects at most `DELETE_PAGE` messages.
                let seqs = deletions.seqs.runs().iter().cloned().flatten().take(limits::DELETE_PAGE);
                let events = seqs.map(|seq| keys::events(slot, &deletions.channel, seq));
                let legacy_events = client_msg_nos.iter().map(|no| keys::legacy_events(slot, &base_channel, no));
                fixed_keys.into_iter().chain(events).chain(legacy_events).collect()
            }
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
        // Returns one `(key, None)` write for each existing row among `keys[from..]`. Such a write deletes the row.
        let delete_existing = |from: usize| {
            let existing = keys.iter().zip(rows).skip(from).filter(|(_, row)| row.is_some());
            let mut written: Vec<_> = existing.map(|(key, _)| (key.clone(), None)).collect();
            written.sort_unstable();
            written.dedup();
            written
        };
        let unchanged = |outcome| Ok(ApplyResult { outcome, ..ApplyResult::done(Vec::new()) });
        match self {
            Self::SetRule { rule, .. } => Ok(ApplyResult::done(vec![(keys[0].clone(), rule.map(|r| r.to_bytes()))])),
            Self::EraseUser { .. } => Ok(ApplyResult::done(delete_existing(0))),
            Self::MarkErased { channel, seqs, .. } => {
                let merged = rows[0].as_ref().map(SeqSet::decode).transpose()?.unwrap_or_default().union(seqs);
                // Limit the size of the row by dropping the oldest runs.
                let newest: SeqSet = merged.runs().iter().rev().take(limits::DELETED_RANGES_MAX).cloned().collect();
                let result = ApplyResult::done(vec![(keys[0].clone(), Some(newest.to_bytes()))]);
                Ok(ApplyResult { applied_change: Some(AppliedChange::Erasure(channel.clone())), ..result })
            }
            Self::Delete { generation, deletions, queued_ids, .. } => {
                let generation_row = rows[0].as_ref().map(GenerationRow::decode).transpose()?;
                let Some(generation_row) = generation_row.filter(|a| a.generation == *generation && !a.deleted) else {
                    return unchanged(Outcome::Stale);
                };
                let mut merged = deletions.clone();
                let mut runs_max = limits::DELETED_RANGES_MAX;
                if let Some(old) = rows[1].as_ref().map(Deletions::decode).transpose()? {
                    // The seqs that a restore skips may have put the channel above the limit.
                    runs_max = runs_max.max(limited_runs(&old.seqs));
                    (merged.seqs, merged.non_expiring_to) =
                        (old.seqs.union(&deletions.seqs), old.non_expiring_to.max(deletions.non_expiring_to));
                }
                if limited_runs(&merged.seqs) > runs_max {
                    return unchanged(Outcome::Refused(ReasonCode::RATE_LIMIT));
                }
                // The keys after the generation row and the `Deletions` row are those of the message events.
                let mut written = delete_existing(2);
                written.push((keys[1].clone(), Some(merged.to_bytes())));
                if !generation_row.has_deletions {
                    written.push((
                        keys[0].clone(),
                        Some(GenerationRow { has_deletions: true, ..generation_row }.to_bytes()),
                    ));
                }
                let applied_change = AppliedChange::Deletions {
                    channel: merged.channel,
                    generation: *generation,
                    seqs: deletions.seqs.clone(),
                    queued_ids: queued_ids.clone(),
                };
                Ok(ApplyResult { applied_change: Some(applied_change), ..ApplyResult::done(written) })
            }
        }
    }
}
