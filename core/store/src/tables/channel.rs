//! Slot commands that change a channel's assignment (see [`super::assignment`]) or its internal flags.

use super::assignment::{AssignCommand, reduce};
use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys;
use crate::rows::{
    Assignment, ChannelMeta, CorruptRow, Replica, RowFormat, RowReader, get_channel, get_replica, put_channel,
    put_replica, put_u64,
};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, SlotId};

/// A slot command that changes the replication state of a channel. "Type N" is the command's type number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelCommand {
    /// Changes a channel's assignment (type 60, cluster-and-raft 4.18).
    Assign {
        /// The channel whose assignment changes.
        channel: ChannelKey,
        /// The change and its precondition.
        command: AssignCommand,
    },
    /// Combines [`AssignCommand::Elect`] and [`AssignCommand::SetLeader`] for a channel with a single voter (type 61).
    ///
    /// Normally the replicas are fenced between the two steps, so that they reject older epochs. That is unnecessary
    /// here, because the only voter is the new leader itself.
    ElectSole {
        /// The channel that needs a leader.
        channel: ChannelKey,
        /// The expected generation.
        generation: u64,
        /// The expected epoch. The command starts the next one.
        epoch: Epoch,
        /// The new leader. It must be the only voter.
        leader: Replica,
        /// The incarnation of the leader's process.
        incarnation: Incarnation,
    },
    /// Records that both participants of a person channel (a chat between two users) have their membership rows
    /// (type 62).
    SetDirectoryReady {
        /// The channel whose [`ChannelMeta::directory_ready`] flag is set.
        channel: ChannelKey,
    },
}

impl SlotCommand for ChannelCommand {
    fn kind(&self) -> u16 {
        match self {
            Self::Assign { .. } => 60,
            Self::ElectSole { .. } => 61,
            Self::SetDirectoryReady { .. } => 62,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Assign { channel, command } => {
                put_channel(channel, out);
                command.put(out);
            }
            Self::ElectSole { channel, generation, epoch, leader, incarnation } => {
                put_channel(channel, out);
                put_u64(*generation, out);
                put_u64(epoch.0, out);
                put_replica(*leader, out);
                put_u64(incarnation.0, out);
            }
            Self::SetDirectoryReady { channel } => put_channel(channel, out),
        }
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        Ok(Some(match kind {
            60 => Self::Assign { channel: get_channel(r)?, command: AssignCommand::get(r)? },
            61 => Self::ElectSole {
                channel: get_channel(r)?,
                generation: r.u64()?,
                epoch: Epoch(r.u64()?),
                leader: get_replica(r)?,
                incarnation: Incarnation(r.u64()?),
            },
            62 => Self::SetDirectoryReady { channel: get_channel(r)? },
            _ => return Ok(None),
        }))
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Assign { channel, .. } | Self::ElectSole { channel, .. } => {
                vec![keys::assignment(slot, channel)]
            }
            Self::SetDirectoryReady { channel } => vec![keys::channel_meta(slot, channel)],
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let row = rows.first().cloned().flatten();
        let assigned = |channel: &ChannelKey, assignment: Option<Assignment>, stale: bool| {
            let assignment = assignment.unwrap_or_default();
            let written = (!stale).then(|| (keys::assignment(slot, channel), Some(assignment.to_bytes())));
            ApplyResult::new(Outcome::Assigned { assignment, stale }, written.into_iter().collect())
        };
        Ok(match self {
            Self::Assign { channel, command } => {
                let old = row.map(|r| Assignment::decode(&r)).transpose()?;
                match reduce(old.as_ref(), command, index) {
                    None => assigned(channel, old, true),
                    Some(a) => {
                        let mut result = assigned(channel, Some(a), false);
                        result.written.extend(command.skipped_seqs_row(slot, channel, index));
                        result
                    }
                }
            }
            Self::ElectSole { channel, generation, epoch, leader, incarnation } => {
                let Some(mut a) = row.map(|r| Assignment::decode(&r)).transpose()? else {
                    return Ok(assigned(channel, None, true));
                };
                let precondition_holds =
                    a.generation == *generation && a.epoch == *epoch && !a.deleted && a.voters == [*leader];
                let next_epoch = epoch.0.checked_add(1).filter(|_| precondition_holds);
                if let Some(next_epoch) = next_epoch {
                    a.epoch = Epoch(next_epoch);
                    a.leader = Some((*leader, *incarnation));
                }
                assigned(channel, Some(a), next_epoch.is_none())
            }
            Self::SetDirectoryReady { channel } => {
                let meta = ChannelMeta { directory_ready: true };
                ApplyResult::done(vec![(keys::channel_meta(slot, channel), Some(meta.to_bytes()))])
            }
        })
    }
}
