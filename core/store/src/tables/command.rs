//! The commands of the slot state machine, and their encoding as slot log entries.
//!
//! The state machine of a slot consists of its rows in the `meta` column family. The keys that a command reads can be
//! computed from the command alone. Applying a command is a pure function of the command, its log index and the rows at
//! those keys. The proposer must therefore put all timestamps and ids into the command (semantics 8.5).
//!
//! A command is encoded as `u16 version | u16 type | body` (semantics 8.4).

use super::assignment::{AssignCommand, reduce};
use super::events::{EventCommand, EventOutcome};
use super::hooks::{ChangedHookTask, HookCommand};
use super::lists::ListCommand;
use super::retention::RetentionCommand;
use super::user::{UserCommand, reduce_membership};
use crate::cluster::ClusterState;
use crate::hooks::{get_vec, put_vec};
use crate::keys;
use crate::lists::{ChannelRecord, MembershipChange, ObsoleteList, OutboxEntry};
use crate::presence::{LoginSeq, PresenceWatermarks};
use crate::retention::SeqSet;
use crate::rows::{
    Assignment, ChannelMeta, CorruptRow, Device, Membership, Replica, RowFormat, RowReader, append_checksum,
    get_channel, get_replica, put_channel, put_replica, put_text, put_u64,
};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::channel::person_key;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, ShardAddr, SlotId};
use wukong_base::limits;
use wukong_proto::{ReasonCode, Text};

const VERSION: u16 = 1;

/// A command in a slot log.
///
/// "Type N" in a comment gives the command's type number on disk. A command that is listed in semantics 8.4 has the
/// number given there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the login token and the level (master or slave) of a device (type 1, http-api 8.1).
    ///
    /// The flags of a user are stored in a [`ChannelRecord`] under the user's uid. The command is refused if that
    /// record has `ban` or `disband` set.
    UpsertDevice {
        /// The user who owns the device.
        uid: Text,
        /// The device flag: 0 for app, 1 for web, 2 for PC.
        flag: u8,
        /// The new token and level.
        device: Device,
    },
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
    /// Records that both participants of a person channel (a chat between two users) have their [`Membership`] rows
    /// (type 62).
    SetDirectoryReady {
        /// The channel whose [`ChannelMeta::directory_ready`] flag is set.
        channel: ChannelKey,
    },
    /// Writes the [`Membership`] row that adds a channel to a user's conversations (type 63, semantics 6.2.7). If the
    /// user was not a participant yet, all messages of the channel are unread.
    UpsertMembership {
        /// The user who joins.
        uid: Text,
        /// The channel that the user joins.
        channel: ChannelKey,
        /// The version of the change. A row with the same or a higher version is not changed.
        version: u64,
        /// The first seq of the membership. It is encoded, but currently has no effect: a new row always starts at seq
        /// 1.
        join_seq: u64,
        /// The time of the proposal in Unix milliseconds.
        now_ms: u64,
    },
    /// Records that the slot leader has dropped connections from its registry of online users (type 75, semantics
    /// 3.8.6). The leader kept only the connections whose *owner* (the shard that holds the socket) is in `owners`. See
    /// [`PresenceWatermarks`].
    UpdatePresenceWatermarks {
        /// The owner shards that keep their watermarks.
        owners: Vec<ShardAddr>,
        /// The sequence number that the leader will give to the next login. It becomes the watermark of all other
        /// owners.
        next: LoginSeq,
    },
    /// Stores a [`ClusterState`] if [`ClusterState::apply_to`] accepts it (type 76, cluster-and-raft 4.22). The leader
    /// of the cluster slot proposes the state that its own node was started with.
    Cluster(Box<ClusterState>),
    /// Changes a [`ChannelRecord`], a channel's member, deny or allow list, or the list of system accounts.
    Lists(ListCommand),
    /// Changes the devices, memberships or command cursors of users. A *command cursor* records how far a user has
    /// acknowledged the `sync_once` messages of a channel.
    User(UserCommand),
    /// Stores or removes message events, or registers the sender of a stream message.
    Events(EventCommand),
    /// Changes hook tasks and dead letters.
    Hooks(HookCommand),
    /// Sets a retention rule, deletes messages or erases a user.
    Retention(RetentionCommand),
}

/// Serializes the command as a log entry with epoch 0, so that shard messages and the slot log share one encoding.
impl Serialize for Command {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_entry(Epoch(0)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entry = Self::from_entry(&Bytes::deserialize(deserializer)?);
        entry.map(|(_, command)| command).map_err(|_| serde::de::Error::custom("invalid slot command encoding"))
    }
}

/// The result of a command, as reported to its proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied and has no further result.
    Done,
    /// An assignment command was processed.
    Assigned {
        /// The assignment after the command, or the default value if the channel has none.
        assignment: Assignment,
        /// `true` if the precondition did not hold, so that nothing changed.
        stale: bool,
    },
    /// A member, deny or allow list was edited.
    ListEdited {
        /// The generation of the edited list.
        generation: u64,
        /// The log index of the command.
        index: u64,
    },
    /// A message event was processed, with this result.
    Event(Box<EventOutcome>),
    /// The presence watermarks were updated. The value holds the new watermarks.
    PresenceWatermarks(Box<PresenceWatermarks>),
    /// A policy or a limit rejected the command. Nothing changed.
    Refused(ReasonCode),
    /// The command's precondition no longer holds, or the command was not proposed. Nothing changed, except that a
    /// [`HookCommand`] still applies its other changes when one of them is stale.
    Stale,
    /// The leader stepped down or the request timed out before the proposer learned whether the command was committed.
    /// The command may or may not be applied.
    Unknown,
    /// A row that the command reads is corrupt, so the slot must stop applying commands. The commands that are still
    /// queued in the stopped slot get this outcome too.
    Corrupt,
}

/// The rows that a command reads, in the order of [`Command::read_keys`]. `None` means that the row does not exist.
pub type ReadRows = [Option<Bytes>];
/// The key and the new value of a row that a command writes. `None` deletes the row.
pub type WrittenRow = (Bytes, Option<Bytes>);

/// A notification that a command changed state which other components cache in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppliedChange {
    /// A channel's record or one of its lists changed.
    Channel {
        /// The channel that changed.
        channel: ChannelKey,
        /// The record after the change.
        record: Box<ChannelRecord>,
        /// The pending updates of users' [`Membership`] rows that the command stored, if any.
        outbox_entry: Option<Box<OutboxEntry>>,
        /// The member, deny or allow lists that became obsolete, each with its generation. The command either replaced
        /// such a list or abandoned it while it was still being built. The entries of these lists must be deleted.
        obsolete_lists: Vec<(u64, ObsoleteList)>,
    },
    /// The system accounts changed.
    System,
    /// The cluster state changed.
    Cluster,
    /// These hook tasks changed, in this order.
    HookTasks(Vec<ChangedHookTask>),
    /// Messages of this channel were marked as erased.
    Erasure(ChannelKey),
    /// Messages of a channel log were deleted.
    Deletions {
        /// The channel that owns the log.
        channel: ChannelKey,
        /// The generation of the log.
        generation: u64,
        /// The seqs that the command deleted.
        seqs: SeqSet,
    },
}

/// The effects of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// The result to report to the proposer.
    pub outcome: Outcome,
    /// The `meta` rows to write or delete. Each key appears once.
    pub written: Vec<WrittenRow>,
    /// The change to apply to in-memory caches, if any.
    pub applied_change: Option<AppliedChange>,
}

impl ApplyResult {
    pub(super) const fn done(written: Vec<WrittenRow>) -> Self {
        Self::new(Outcome::Done, written)
    }

    const fn new(outcome: Outcome, written: Vec<WrittenRow>) -> Self {
        Self { outcome, written, applied_change: None }
    }
}

fn put_leader(leader: Replica, incarnation: Incarnation, out: &mut Vec<u8>) {
    put_replica(leader, out);
    put_u64(incarnation.0, out);
}

fn get_leader(r: &mut RowReader) -> Result<(Replica, Incarnation), CorruptRow> {
    Ok((get_replica(r)?, Incarnation(r.u64()?)))
}

impl Command {
    /// Encodes the command as a slot log entry: `u8 format=1 | u64 epoch | u16 version | u16 type | body | u32 crc32`.
    #[must_use]
    pub fn to_entry(&self, epoch: Epoch) -> Bytes {
        let mut out = Vec::with_capacity(96);
        out.push(1);
        out.extend_from_slice(&epoch.0.to_be_bytes());
        out.extend_from_slice(&VERSION.to_be_bytes());
        let kind: u16 = match self {
            Self::UpsertDevice { .. } => 1,
            Self::Assign { .. } => 60,
            Self::ElectSole { .. } => 61,
            Self::SetDirectoryReady { .. } => 62,
            Self::UpsertMembership { .. } => 63,
            Self::UpdatePresenceWatermarks { .. } => 75,
            Self::Cluster(_) => 76,
            Self::Lists(c) => c.kind(),
            Self::User(c) => c.kind(),
            Self::Hooks(_) => HookCommand::KIND,
            Self::Events(c) => c.kind(),
            Self::Retention(c) => c.kind(),
        };
        out.extend_from_slice(&kind.to_be_bytes());
        match self {
            Self::UpsertDevice { uid, flag, device } => {
                put_text(&mut out, uid);
                out.push(*flag);
                put_text(&mut out, &device.token);
                out.push(device.level);
            }
            Self::Assign { channel, command } => {
                put_channel(channel, &mut out);
                command.put(&mut out);
            }
            Self::ElectSole { channel, generation, epoch, leader, incarnation } => {
                put_channel(channel, &mut out);
                out.extend_from_slice(&generation.to_be_bytes());
                out.extend_from_slice(&epoch.0.to_be_bytes());
                put_leader(*leader, *incarnation, &mut out);
            }
            Self::SetDirectoryReady { channel } => put_channel(channel, &mut out),
            Self::UpsertMembership { uid, channel, version, join_seq, now_ms } => {
                put_text(&mut out, uid);
                put_channel(channel, &mut out);
                for v in [version, join_seq, now_ms] {
                    out.extend_from_slice(&v.to_be_bytes());
                }
            }
            Self::UpdatePresenceWatermarks { owners, next } => {
                put_vec(owners, &mut out, |owner, out| put_u64(owner.0, out));
                next.put(&mut out);
            }
            Self::Cluster(state) => state.encode_body(&mut out),
            Self::Lists(c) => c.put(&mut out),
            Self::User(c) => c.put(&mut out),
            Self::Hooks(c) => c.put(&mut out),
            Self::Events(c) => c.put(&mut out),
            Self::Retention(c) => c.put(&mut out),
        }
        append_checksum(&mut out, 0);
        Bytes::from(out)
    }

    /// Decodes a slot log entry into its epoch and its command.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the entry is corrupt, has an unknown version or type, or reads more than
    /// [`limits::READ_SET_MAX`] keys. The slot must then stop (cluster-and-raft 4.13).
    pub fn from_entry(entry: &Bytes) -> Result<(Epoch, Self), CorruptRow> {
        let mut row = RowReader::open(entry, 1)?;
        let r = &mut row;
        let epoch = Epoch(r.u64()?);
        if r.u16()? != VERSION {
            return Err(CorruptRow);
        }
        let command = match r.u16()? {
            1 => Self::UpsertDevice {
                uid: r.text()?,
                flag: r.u8()?,
                device: Device { token: r.text()?, level: r.u8()? },
            },
            60 => Self::Assign { channel: get_channel(r)?, command: AssignCommand::get(r)? },
            61 => {
                let (channel, generation, epoch) = (get_channel(r)?, r.u64()?, Epoch(r.u64()?));
                let (leader, incarnation) = get_leader(r)?;
                Self::ElectSole { channel, generation, epoch, leader, incarnation }
            }
            62 => Self::SetDirectoryReady { channel: get_channel(r)? },
            63 => Self::UpsertMembership {
                uid: r.text()?,
                channel: get_channel(r)?,
                version: r.u64()?,
                join_seq: r.u64()?,
                now_ms: r.u64()?,
            },
            75 => Self::UpdatePresenceWatermarks {
                owners: get_vec(r, |r| r.u64().map(ShardAddr))?,
                next: LoginSeq::get(r)?,
            },
            76 => Self::Cluster(Box::new(ClusterState::decode_body(r)?)),
            HookCommand::KIND => Self::Hooks(HookCommand::get(r)?),
            // The same type numbers appear in the `kind` method of each command enum.
            kind @ 80..=83 => Self::Retention(RetentionCommand::get(kind, r)?),
            kind @ (43 | 68 | 69 | 90 | 91) => Self::Events(EventCommand::get(kind, r)?),
            kind => match ListCommand::get(kind, r)? {
                Some(command) => Self::Lists(command),
                None => Self::User(UserCommand::get(kind, r)?.ok_or(CorruptRow)?),
            },
        };
        row.finish()?;
        // Each read key takes at least one byte of the entry. A short entry therefore cannot exceed the limit, and its
        // keys need not be counted.
        if entry.len() > limits::READ_SET_MAX && command.read_keys(SlotId(0)).len() > limits::READ_SET_MAX {
            return Err(CorruptRow);
        }
        Ok((epoch, command))
    }

    /// Returns the `meta` keys whose rows [`Self::apply`] needs (decisions A4).
    #[must_use]
    pub fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::UpsertDevice { uid, flag, .. } => {
                vec![keys::record(slot, &person_key(uid)), keys::device(slot, uid, *flag)]
            }
            Self::Assign { channel, .. } | Self::ElectSole { channel, .. } => {
                vec![keys::assignment(slot, channel)]
            }
            Self::SetDirectoryReady { channel } => vec![keys::channel_meta(slot, channel)],
            Self::UpsertMembership { uid, channel, .. } => {
                vec![keys::membership(slot, uid, channel)]
            }
            Self::UpdatePresenceWatermarks { .. } => vec![keys::singleton(slot, keys::table::PRESENCE_WATERMARKS)],
            Self::Cluster(_) => vec![keys::singleton(slot, keys::table::CLUSTER)],
            Self::Lists(c) => c.read_keys(slot),
            Self::User(c) => c.read_keys(slot),
            Self::Hooks(c) => c.read_keys(slot),
            Self::Events(c) => c.read_keys(slot),
            Self::Retention(c) => c.read_keys(slot),
        }
    }

    /// Returns the channel and the generation that this command deleted, or `None` if `outcome` shows no such deletion.
    #[must_use]
    pub fn deleted_channel(&self, outcome: &Outcome) -> Option<(ChannelKey, u64)> {
        match (self, outcome) {
            (
                Self::Assign { channel, command: AssignCommand::Delete { generation, .. } },
                Outcome::Assigned { stale: false, .. },
            ) => Some((channel.clone(), *generation)),
            _ => None,
        }
    }

    /// Applies the command at log index `index`. `rows` holds the current values of [`Self::read_keys`].
    ///
    /// Every key that the command writes is one of the read keys, with two exceptions: new keys that contain `index`,
    /// and the keys of new [`ObsoleteList`] rows.
    ///
    /// If the command needs the contents of a row that cannot be decoded, the outcome is [`Outcome::Corrupt`] and
    /// nothing is written.
    #[must_use]
    pub fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> ApplyResult {
        self.try_apply(slot, index, rows).unwrap_or_else(|CorruptRow| ApplyResult::new(Outcome::Corrupt, Vec::new()))
    }

    fn try_apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let row = rows.first().cloned().flatten();
        let assigned = |channel: &ChannelKey, assignment: Option<Assignment>, stale: bool| {
            let assignment = assignment.unwrap_or_default();
            let written = (!stale).then(|| (keys::assignment(slot, channel), Some(assignment.to_bytes())));
            ApplyResult::new(Outcome::Assigned { assignment, stale }, written.into_iter().collect())
        };
        Ok(match self {
            Self::UpsertDevice { uid, flag, device } => {
                let flags = row.map(|r| ChannelRecord::decode(&r)).transpose()?.unwrap_or_default().flags;
                if flags.ban || flags.disband {
                    let reason = if flags.ban { ReasonCode::BAN } else { ReasonCode::DISBAND };
                    return Ok(ApplyResult::new(Outcome::Refused(reason), Vec::new()));
                }
                ApplyResult::done(vec![(keys::device(slot, uid, *flag), Some(device.to_bytes()))])
            }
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
            Self::UpsertMembership { uid, channel, version, join_seq, now_ms } => {
                let old = row.map(|r| Membership::decode(&r)).transpose()?;
                let change = MembershipChange {
                    live: true,
                    last_seq: join_seq.saturating_sub(1),
                    unread: true,
                    ..MembershipChange::default()
                };
                let m = reduce_membership(old, *version, change, *now_ms);
                let written = m.map(|m| (keys::membership(slot, uid, channel), Some(m.to_bytes())));
                ApplyResult::done(written.into_iter().collect())
            }
            Self::UpdatePresenceWatermarks { owners, next } => {
                let watermarks = row
                    .map(|r| PresenceWatermarks::decode(&r))
                    .transpose()?
                    .unwrap_or_default()
                    .with_owners(owners, *next);
                let written =
                    vec![(keys::singleton(slot, keys::table::PRESENCE_WATERMARKS), Some(watermarks.to_bytes()))];
                ApplyResult::new(Outcome::PresenceWatermarks(Box::new(watermarks)), written)
            }
            Self::Cluster(state) => match state.apply_to(row.map(|r| ClusterState::decode(&r)).transpose()?.as_ref()) {
                None => ApplyResult::new(Outcome::Stale, Vec::new()),
                Some(new) => {
                    let written = vec![(keys::singleton(slot, keys::table::CLUSTER), Some(new.to_bytes()))];
                    ApplyResult { applied_change: Some(AppliedChange::Cluster), ..ApplyResult::done(written) }
                }
            },
            Self::Lists(c) => c.apply(slot, index, rows)?,
            Self::User(c) => c.apply(slot, rows)?,
            Self::Hooks(c) => c.apply(slot, index, rows)?,
            Self::Events(c) => c.apply(slot, index, rows)?,
            Self::Retention(c) => c.apply(slot, rows)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::command::*;

    use crate::lists::{ChannelFlags, ListHead, ListKind, UnackedCommands};
    use crate::tables::lists::{ListEdit, ListOp};
    use wukong_base::ids::{NodeId, StoreId};

    const SLOT: SlotId = SlotId(3);

    fn create(incarnation: u64) -> Command {
        let voters = vec![local_replica()];
        let command = AssignCommand::Create {
            voters,
            leader: local_replica(),
            incarnation: Incarnation(incarnation),
            skipped: 0,
        };
        Command::Assign { channel: channel(), command }
    }

    fn edit(op: ListOp) -> Command {
        let (list, uids) = (ListKind::Denied, vec!["u".into()]);
        let change = MembershipChange { last_seq: 3, last_command_seq: 2, ..MembershipChange::default() };
        let channel = channel();
        Command::Lists(ListCommand::Edit(ListEdit {
            channel,
            list,
            op,
            generation: 6,
            members_generation: 7,
            membership_change: change,
            now_ms: 5,
            uids,
        }))
    }

    fn local_replica() -> Replica {
        Replica { node: NodeId(1), store: StoreId(5) }
    }

    fn channel() -> ChannelKey {
        ChannelKey { id: Text::from("b@a"), kind: 1 }
    }

    /// Encodes `command`, replaces the last `truncate_by` bytes of its body with `tail`, and recomputes the checksum.
    fn entry_with_tail(command: &Command, truncate_by: usize, tail: &[u8]) -> Bytes {
        let mut entry = command.to_entry(Epoch(7)).to_vec();
        entry.truncate(entry.len() - 4 - truncate_by);
        entry.extend_from_slice(tail);
        append_checksum(&mut entry, 0);
        entry.into()
    }

    #[test]
    fn non_canonical_or_oversized_entry_is_rejected() {
        let read = |allow_rewind: &[u8]| {
            let command =
                UserCommand::SetReadSeq { uid: "u".into(), channel: channel(), to: 1, allow_rewind: true, now_ms: 5 };
            Command::from_entry(&entry_with_tail(&Command::User(command), 9, &[allow_rewind, &[0; 8]].concat()))
        };
        assert!(read(&[0]).is_ok() && read(&[1]).is_ok());
        assert_eq!(read(&[2]), Err(CorruptRow));
        assert_eq!(
            Command::from_entry(&entry_with_tail(&create(2), 0, &[0])),
            Err(CorruptRow),
            "trailing bytes must be rejected"
        );
        let system = |n| Command::Lists(ListCommand::System { uids: vec![Text::EMPTY; n], add: true });
        assert!(Command::from_entry(&system(limits::READ_SET_MAX).to_entry(Epoch(7))).is_ok());
        let oversized = system(limits::READ_SET_MAX + 1).to_entry(Epoch(7));
        assert_eq!(
            Command::from_entry(&oversized),
            Err(CorruptRow),
            "a command with more than READ_SET_MAX keys must be rejected"
        );
    }

    #[test]
    fn counters_do_not_wrap_at_maximum() {
        let mut record = ChannelRecord::default();
        *record.list_mut(ListKind::Denied) = ListHead { generation: 6, count: u64::MAX, ..ListHead::default() };
        let rows = [Some(record.to_bytes()), None];
        assert_eq!(edit(ListOp::Add).apply(SLOT, 9, &rows).outcome, Outcome::ListEdited { generation: 6, index: 9 });
        let leader = Some((local_replica(), Incarnation(1)));
        let voters = vec![local_replica()];
        let last = Assignment { generation: 4, epoch: Epoch(u64::MAX), leader, voters, ..Assignment::default() };
        let (generation, epoch, incarnation) = (4, Epoch(u64::MAX), Incarnation(2));
        let sole = Command::ElectSole { channel: channel(), generation, epoch, leader: local_replica(), incarnation };
        let applied = sole.apply(SLOT, 9, &[Some(last.to_bytes())]);
        assert_eq!((applied.outcome, applied.written), (Outcome::Assigned { assignment: last, stale: true }, vec![]));
    }

    #[test]
    fn commands_round_trip() {
        let all = [
            Command::UpsertDevice { uid: "u".into(), flag: 1, device: Device { token: "t".into(), level: 1 } },
            create(2),
            Command::ElectSole {
                channel: channel(),
                generation: 4,
                epoch: Epoch(1),
                leader: local_replica(),
                incarnation: Incarnation(2),
            },
            Command::SetDirectoryReady { channel: channel() },
            Command::UpsertMembership { uid: "u".into(), channel: channel(), version: 1, join_seq: 1, now_ms: 5 },
            Command::Lists(ListCommand::SetRecord {
                channel: channel(),
                flags: ChannelFlags { ban: true, ..ChannelFlags::default() },
                now_ms: 5,
            }),
            Command::Lists(ListCommand::Disband { channel: channel(), now_ms: 5 }),
            edit(ListOp::Add),
            edit(ListOp::Remove),
            edit(ListOp::Replaced),
            edit(ListOp::Set { staged_by: 8, first: true, last: false }),
            Command::Lists(ListCommand::System { uids: vec!["u".into()], add: true }),
            Command::Lists(ListCommand::CompleteOutbox { indexes: vec![4, 5] }),
            Command::Lists(ListCommand::PurgeObsolete {
                generation: 4,
                obsolete: ObsoleteList { channel: channel(), list: ListKind::Members },
                uids: vec!["u".into()],
                last: true,
            }),
            Command::User(UserCommand::ClearTokens { uid: "u".into(), flags: vec![0, 1, 2] }),
            Command::User(UserCommand::UpdateMemberships {
                channel: channel(),
                version: 4,
                membership_change: MembershipChange {
                    live: true,
                    last_seq: 3,
                    last_command_seq: 2,
                    unread: true,
                    newly_added: true,
                },
                now_ms: 5,
                uids: vec!["u".into(), "v".into()],
            }),
            Command::User(UserCommand::SetReadSeq {
                uid: "u".into(),
                channel: channel(),
                to: 4,
                allow_rewind: true,
                now_ms: 5,
            }),
            Command::User(UserCommand::Hide { uid: "u".into(), channel: channel(), to: 4, now_ms: 5 }),
            Command::User(UserCommand::AckCommands {
                uid: "u".into(),
                up_to: vec![(channel(), 4)],
                clear_unacked: true,
            }),
            Command::User(UserCommand::SetUnackedCommands {
                uid: "u".into(),
                unacked: UnackedCommands { up_to: vec![(channel(), 4)] },
            }),
        ];
        for c in all {
            assert_eq!(Command::from_entry(&c.to_entry(Epoch(7))), Ok((Epoch(7), c.clone())));
            assert!(!c.read_keys(SLOT).is_empty());
        }
    }

    #[test]
    fn channel_is_created_once_and_elected_by_compare_and_set() {
        let create = create(1);
        let ApplyResult { outcome, written, .. } = create.apply(SLOT, 9, &[None]);
        let Outcome::Assigned { assignment, stale: false } = outcome else { panic!("{outcome:?}") };
        assert_eq!((assignment.generation, assignment.epoch), (9, Epoch(1)));
        let row = written[0].1.clone();
        let repeated = create.apply(SLOT, 10, core::slice::from_ref(&row));
        assert_eq!((repeated.outcome, repeated.written.len()), (Outcome::Assigned { assignment, stale: true }, 0));

        let elect = |epoch| Command::ElectSole {
            channel: channel(),
            generation: 9,
            epoch: Epoch(epoch),
            leader: local_replica(),
            incarnation: Incarnation(2),
        };
        let ApplyResult { outcome, .. } = elect(1).apply(SLOT, 11, core::slice::from_ref(&row));
        let Outcome::Assigned { assignment, stale: false } = outcome else { panic!("{outcome:?}") };
        assert_eq!((assignment.epoch, assignment.leader), (Epoch(2), Some((local_replica(), Incarnation(2)))));
        let ApplyResult { outcome, written, .. } = elect(5).apply(SLOT, 12, &[row]);
        assert!(matches!(outcome, Outcome::Assigned { stale: true, .. }) && written.is_empty());
    }

    #[test]
    fn corrupt_row_yields_corrupt_outcome() {
        let create = create(1);
        assert_eq!(create.apply(SLOT, 1, &[Some(Bytes::from_static(b"junk"))]).outcome, Outcome::Corrupt);
    }
}
