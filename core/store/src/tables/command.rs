//! The commands of the slot state machine, and their encoding as slot log entries.
//!
//! The state machine of a slot consists of its rows in the `meta` column family. The keys that a command reads can be
//! computed from the command alone. Applying a command is a pure function of the command, its log index and the rows at
//! those keys. The proposer must therefore put all timestamps and ids into the command (semantics 8.5).
//!
//! A command is encoded as `u16 version | u16 type | body` (semantics 8.4).

use super::Command;
use super::hook_batches::{BatchId, HookBatch};
use super::hooks::ChangedHookTask;
use super::messages::events::EventOutcome;
use crate::limits;
use crate::lists::{ChannelRecord, MemberDelta, ObsoleteList, OutboxEntry};
use crate::presence::PresenceWatermarks;
use crate::retention::SeqSet;
use crate::rows::{CorruptRow, GenerationRow, RowReader, append_checksum};
use crate::topology::{SlotTarget, Topology};
use crate::updates::Revision;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, Epoch, SlotId};
use wukong_proto::{ReasonCode, Text};

const VERSION: u16 = 1;

/// The definition of one slot command, or of an enum of related commands.
pub(super) trait SlotCommand: Sized {
    /// Returns the command's type number on disk (semantics 8.4).
    fn kind(&self) -> u16;

    /// Returns the feature level that has introduced the command. Below that level, it cannot be proposed.
    fn min_level(&self) -> u16 {
        crate::levels::FIRST_LEVEL
    }

    /// Appends the command's body to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a body. Returns `Ok(None)`, without reading from `r`, if `kind` is not a type number of `Self`.
    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow>;

    /// Returns the `meta` keys whose rows [`Self::apply`] needs. Keys that contain the command's own log index are
    /// omitted, because those rows cannot exist yet.
    fn read_keys(&self, slot: SlotId) -> Vec<Bytes>;

    /// Applies the command, as described at [`Command::apply`].
    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow>;
}

/// A function that decodes the body of a command with the given type number, like [`SlotCommand::get`].
pub(super) type Decoder = fn(u16, &mut RowReader) -> Result<Option<Command>, CorruptRow>;

/// Defines [`Command`] with one variant per [`SlotCommand`], and the methods that delegate to them.
macro_rules! commands {
    ($($(#[$doc:meta])* $variant:ident($command:ty),)*) => {
        /// A command in a slot log.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command {
            $($(#[$doc])* $variant($command),)*
        }

        impl Command {
            const DECODERS: &[command::Decoder] =
                &[$(|kind, r| Ok(<$command as SlotCommand>::get(kind, r)?.map(Self::$variant)),)*];

            /// Appends `u16 type | body` to `out`.
            fn put_typed_body(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant(command) => {
                        out.extend_from_slice(&command.kind().to_be_bytes());
                        SlotCommand::put(command, out);
                    })*
                }
            }

            /// Returns the `meta` keys whose rows [`Self::apply`] needs (decisions A4).
            #[must_use]
            pub fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
                match self {
                    $(Self::$variant(command) => command.read_keys(slot),)*
                }
            }

            /// Returns the lowest feature level at which the command may be proposed.
            #[must_use]
            pub fn min_level(&self) -> u16 {
                match self {
                    $(Self::$variant(command) => command.min_level(),)*
                }
            }

            fn try_apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
                match self {
                    $(Self::$variant(command) => command.apply(slot, index, rows),)*
                }
            }
        }
    };
}

pub(super) use commands;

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
    /// A command that creates a channel was processed.
    Generation {
        /// The generation row after the command, or the default value if the channel has none.
        generation_row: GenerationRow,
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
    /// hook command still applies its other changes when one of them is stale.
    Stale,
    /// The leader stepped down or the request timed out before the proposer learned whether the command was committed.
    /// The command may or may not be applied.
    Unknown,
    /// A row that the command reads is corrupt, so the slot must stop applying commands. The commands that are still
    /// queued in the stopped slot get this outcome too.
    Corrupt,
    /// A read receipt has advanced. The senders of the messages with these seqs are to be notified.
    ReadSeqs(Box<SeqSet>),
    /// An edit or a recall was processed. Holds the version that it or its first attempt has created.
    /// A refused reaction also has this outcome.
    Updated(Result<Revision, ErrorCode>),
    /// A change of a send ban was processed. Holds the version of the send ban after the command.
    SendBan(Result<u64, ErrorCode>),
    /// A rule with its own error code rejected the command. Nothing changed.
    Rejected(ErrorCode),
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
        /// The change of the member list.
        delta: Box<MemberDelta>,
        /// The pending updates of users' membership rows that the command stored, if any.
        outbox_entry: Option<Box<OutboxEntry>>,
        /// The member, deny or allow lists that became obsolete, each with its generation. The command either replaced
        /// such a list or abandoned it while it was still being built. The entries of these lists must be deleted.
        obsolete_lists: Vec<(u64, ObsoleteList)>,
        /// The hook tasks that report the change.
        hook_tasks: Vec<ChangedHookTask>,
        /// Whether the command has stored a notice.
        has_notice: bool,
    },
    /// A device of a user has a new token.
    Token {
        /// The user.
        uid: Text,
        /// The device flag.
        flag: u8,
        /// Whether the device has the level master.
        is_master: bool,
    },
    /// The tokens of this user's devices with these flags were cleared.
    TokensCleared(Text, Vec<u8>),
    /// JWTs of a user were revoked.
    Logout(super::users::logouts::RecordLogout),
    /// A device of this user was ended. Holds the device flags that were logged out, and all revoked JWTs.
    LoginsRevoked(Text, Vec<u8>, Box<super::users::logouts::Logouts>),
    /// The system accounts changed.
    System,
    /// The cluster state changed.
    Cluster,
    /// These hook tasks changed, in this order.
    HookTasks(Vec<ChangedHookTask>),
    /// These hook batches were added, in this order.
    HookBatches(Vec<(BatchId, HookBatch)>),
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
        /// The ids of the messages that push queues or queues of RECV retries may still hold.
        queued_ids: Vec<i64>,
    },
    /// The slot has this new target.
    Target(Box<SlotTarget>),
    /// The cluster has this new topology.
    Topology(Box<Topology>),
    /// A message was edited or recalled.
    Update(Box<super::messages::updates::AppliedUpdate>),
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

    pub(super) const fn new(outcome: Outcome, written: Vec<WrittenRow>) -> Self {
        Self { outcome, written, applied_change: None }
    }
}

impl Command {
    /// Encodes the command as a slot log entry: `u8 format=1 | u64 epoch | u16 version | u16 type | body | u32 crc32`.
    #[must_use]
    pub fn to_entry(&self, epoch: Epoch) -> Bytes {
        let mut out = Vec::with_capacity(96);
        out.push(1);
        out.extend_from_slice(&epoch.0.to_be_bytes());
        out.extend_from_slice(&VERSION.to_be_bytes());
        self.put_typed_body(&mut out);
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
        let kind = r.u16()?;
        let command = Self::DECODERS.iter().find_map(|decode| decode(kind, r).transpose()).ok_or(CorruptRow)??;
        row.finish()?;
        // No command reads more than four keys per byte, so the keys of a short entry need not be counted.
        if 4 * entry.len() > limits::READ_SET_MAX && command.read_keys(SlotId(0)).len() > limits::READ_SET_MAX {
            return Err(CorruptRow);
        }
        Ok((epoch, command))
    }

    /// Returns the type numbers of all commands that this binary can decode, in ascending order.
    pub fn type_numbers() -> impl Iterator<Item = u16> {
        let empty_body = || RowReader::open_unchecked(&Bytes::from_static(&[1, 0, 0, 0, 0]), 1);
        let claims = move |decode: &Decoder, kind| empty_body().is_ok_and(|mut r| decode(kind, &mut r) != Ok(None));
        (0..=u16::MAX).filter(move |kind| Self::DECODERS.iter().any(|decode| claims(decode, *kind)))
    }

    /// Applies the command at log index `index`. `rows` holds the current values of [`Self::read_keys`].
    ///
    /// Every key that the command writes is one of the read keys, except for new keys that contain `index`, new
    /// [`ObsoleteList`] rows, the entries of change feeds, the terms of the directory, and the single entries of the
    /// notification queue.
    ///
    /// If the command needs the contents of a row that cannot be decoded, the outcome is [`Outcome::Corrupt`] and
    /// nothing is written.
    #[must_use]
    pub fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> ApplyResult {
        self.apply_each(slot, index, rows, &mut Vec::new())
    }

    /// Like [`Self::apply`]. For a [`Self::CommandList`], also appends the outcome of each command to `outcomes`.
    #[must_use]
    pub fn apply_each(&self, slot: SlotId, index: u64, rows: &ReadRows, outcomes: &mut Vec<Outcome>) -> ApplyResult {
        let result = match self {
            Self::CommandList(list) => list.apply_each((slot, index), rows, outcomes),
            _ => self.try_apply(slot, index, rows),
        };
        result.unwrap_or_else(|CorruptRow| ApplyResult::new(Outcome::Corrupt, Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::command::*;

    use crate::lists::{ListHead, ListKind, MembershipChange};
    use crate::rows::RowFormat;
    use crate::tables::channel::ChannelCommand;
    use crate::tables::members::{ListCommand, ListEdit, ListOp};
    use crate::tables::users::UserCommand;
    use alloc::vec;
    use wukong_proto::Text;

    const SLOT: SlotId = SlotId(3);

    fn create() -> Command {
        Command::Channel(ChannelCommand::Create { channel: channel(), skipped: 0 })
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
            floor: 0,
            count_max: 0,
            successor: None,
            prefers_successor: false,
            scanned_version: 0,
        }))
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
        let read = |flag: &[u8]| {
            let command =
                UserCommand::AckCommands { uid: "u".into(), up_to: vec![], clear_unacked: true, device: None };
            Command::from_entry(&entry_with_tail(&Command::User(command), 1, flag))
        };
        assert!(read(&[1]).is_ok());
        assert_eq!(read(&[0]), Err(CorruptRow), "a default value is not stored");
        assert_eq!(read(&[2]), Err(CorruptRow));
        assert_eq!(
            Command::from_entry(&entry_with_tail(&create(), 0, &[0])),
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
    }

    #[test]
    fn type_numbers_are_unique() {
        for kind in 0..=u16::MAX {
            let is_claimed = |decode: &&Decoder| {
                decode(kind, &mut RowReader::open_unchecked(&Bytes::from_static(&[1, 0, 0, 0, 0]), 1).unwrap())
                    != Ok(None)
            };
            assert!(Command::DECODERS.iter().filter(is_claimed).count() <= 1, "type {kind}");
        }
    }

    #[test]
    fn corrupt_row_yields_corrupt_outcome() {
        assert_eq!(create().apply(SLOT, 1, &[Some(Bytes::from_static(b"junk"))]).outcome, Outcome::Corrupt);
    }
}
