//! A catalog of all tables on disk, with the key prefix, the name and a validation function for each.
//!
//! A *table* is a set of rows of one kind in a column family. A key starts with a two-byte slot id, usually followed by
//! a one-byte table id.
//!
//! `wukongim check-data`, backups and the fuzz target `stored` use this catalog to validate rows. The table of keys in
//! docs/internals/storage.md is generated from the catalog.

use super::Command;
use crate::cluster::ClusterState;
use crate::events::{MessageEvents, StreamSession};
use crate::hooks::{DeadLetter, FeedCursor, HookTask, ReportedConns};
use crate::keys::{NODE_SLOT, parse_log_seq, table};
use crate::lists::{ChannelRecord, CommandCursor, ListEntryRow, ObsoleteList, OutboxEntry, UnackedCommands};
use crate::presence::PresenceWatermarks;
use crate::retention::{Deletions, RetentionRule, SeqSet};
use crate::rows::{
    AppliedIndex, Assignment, ChannelHead, ChannelMeta, ClockRow, CommitHint, Counter, DedupRow, Device,
    EpochMarkerRow, HardState, Membership, MessageLocation, RowFormat, SnapshotRow, SteadyTimeRow,
};
use crate::{Family, Record};
use alloc::vec::Vec;
use bytes::Bytes;

/// The description of one table on disk.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    /// The column family that contains the table.
    pub family: Family,
    /// The table id, which is the key byte after the slot id. `None` if the table is the whole column family.
    pub table_id: Option<u8>,
    /// Whether the rows belong to the node rather than to a slot. Their keys then start with [`NODE_SLOT`].
    pub is_node_scoped: bool,
    /// The name under which `check-data` reports the number of rows.
    pub name: &'static str,
    /// The layout of the key after the slot id and the table id, as shown in docs/internals/storage.md. Empty if the
    /// key has no further parts.
    pub key: &'static str,
    /// The type of the values and, where needed, their purpose, as shown in docs/internals/storage.md.
    pub row: &'static str,
    /// The function that validates a row of this table by decoding it and encoding it again.
    pub reencode: ReencodeFn,
}

fn reencode_row<R: RowFormat>(_: &[u8], row: &Bytes) -> Option<Bytes> {
    R::decode(row).ok().map(|decoded| decoded.to_bytes())
}

/// Validates a row of a table whose values must be empty.
fn reencode_empty(_: &[u8], row: &Bytes) -> Option<Bytes> {
    row.is_empty().then(Bytes::new)
}

/// Re-encodes a message of a channel log.
fn reencode_message(key: &[u8], row: &Bytes) -> Option<Bytes> {
    let decoded = Record::decode(parse_log_seq(key)?, row).ok()?;
    let mut encoded = Vec::with_capacity(row.len());
    decoded.encode(&mut encoded);
    Some(encoded.into())
}

/// Re-encodes an entry of a slot log.
fn reencode_entry(_: &[u8], row: &Bytes) -> Option<Bytes> {
    Command::from_entry(row).ok().map(|(epoch, command)| command.to_entry(epoch))
}

/// Re-encodes a row of a staged Raft snapshot (one that is not installed yet). Such a row is a copy of a `meta` row, so
/// this function calls `reencode` of the `meta` table that the row was copied from.
fn reencode_snapshot_row(key: &[u8], row: &Bytes) -> Option<Bytes> {
    // The original table id follows the slot id (two bytes) and the id of the snapshot table (one byte).
    let table_id = Some(*key.get(3)?);
    (TABLES.iter().find(|t| t.family == Family::Meta && t.table_id == table_id)?.reencode)(key, row)
}

/// A function that takes the key and the value of a row, decodes the value and encodes it again.
///
/// It returns the encoded value, or `None` if the format or the checksum is invalid.
pub type ReencodeFn = fn(&[u8], &Bytes) -> Option<Bytes>;

/// Describes a table that has a table id and whose rows belong to a slot.
const fn slot_table(
    family: Family,
    table_id: u8,
    name: &'static str,
    key: &'static str,
    row: &'static str,
    reencode: ReencodeFn,
) -> Table {
    Table { family, table_id: Some(table_id), is_node_scoped: false, name, key, row, reencode }
}

impl Table {
    /// Describes a table that is the only one in its column family, so its keys contain no table id.
    const fn whole_family(
        family: Family,
        name: &'static str,
        key: &'static str,
        row: &'static str,
        reencode: ReencodeFn,
    ) -> Self {
        Self { table_id: None, ..slot_table(family, 0, name, key, row, reencode) }
    }

    /// Marks the rows of the table as belonging to the node rather than to a slot.
    const fn node_scoped(self) -> Self {
        Self { is_node_scoped: true, ..self }
    }

    /// Returns the table that `key` belongs to, or `None` if the key matches no table.
    #[must_use]
    pub fn for_key(family: Family, key: &[u8]) -> Option<&'static Self> {
        let is_node_scoped = key.get(..2)? == NODE_SLOT.0.to_be_bytes();
        let table_id = key.get(2).copied();
        TABLES.iter().find(|t| {
            t.family == family && t.is_node_scoped == is_node_scoped && (t.table_id.is_none() || t.table_id == table_id)
        })
    }
}

use Family::{EpochMarkers, Index, Log, Meta, Raft};

/// All tables, in the order in which docs/internals/storage.md lists them.
///
/// The string arguments of each entry are [`Table::name`], [`Table::key`] and [`Table::row`], in this order. In a key
/// layout, `text16` is a string that is preceded by its `u16` length, and `channel` is a `text16` id followed by a `u8`
/// channel type. `channel_no` is the number that identifies a channel's log in the local store.
pub const TABLES: &[Table] = &[
    slot_table(Meta, table::APPLIED, "applied", "", "AppliedIndex", reencode_row::<AppliedIndex>),
    slot_table(Meta, table::DEVICE, "devices", "text16(uid) u8 flag", "Device", reencode_row::<Device>),
    slot_table(Meta, table::ASSIGNMENT, "assignments", "channel", "Assignment", reencode_row::<Assignment>),
    slot_table(Meta, table::CHANNEL_META, "channel settings", "channel", "ChannelMeta", reencode_row::<ChannelMeta>),
    slot_table(
        Meta,
        table::RECORD,
        "channel records",
        "channel",
        "ChannelRecord; for channel type 1, the id is the uid that owns the record and its lists",
        reencode_row::<ChannelRecord>,
    ),
    slot_table(
        Meta,
        table::MEMBERS,
        "members",
        "channel u64 generation uid",
        "ListEntryRow: a member",
        reencode_row::<ListEntryRow>,
    ),
    slot_table(
        Meta,
        table::DENIED,
        "denied",
        "channel u64 generation uid",
        "ListEntryRow: a user on the deny list",
        reencode_row::<ListEntryRow>,
    ),
    slot_table(
        Meta,
        table::ALLOWED,
        "allowed",
        "channel u64 generation uid",
        "ListEntryRow: a user on the allow list",
        reencode_row::<ListEntryRow>,
    ),
    slot_table(
        Meta,
        table::OUTBOX,
        "outbox entries",
        "u64 index",
        "OutboxEntry: pending membership updates of the command at this index",
        reencode_row::<OutboxEntry>,
    ),
    slot_table(
        Meta,
        table::SYSTEM,
        "system accounts",
        "uid",
        "ListEntryRow: a system account, in slot 0",
        reencode_row::<ListEntryRow>,
    ),
    slot_table(
        Meta,
        table::OBSOLETE_LIST,
        "obsolete lists",
        "u64 generation",
        "ObsoleteList: a replaced list whose rows are being deleted",
        reencode_row::<ObsoleteList>,
    ),
    slot_table(
        Meta,
        table::EVENTS,
        "message events",
        "channel ff u64 seq",
        "MessageEvents; older versions wrote the key `channel client_msg_no`",
        reencode_row::<MessageEvents>,
    ),
    slot_table(
        Meta,
        table::STREAM,
        "stream sessions",
        "channel client_msg_no",
        "StreamSession; `channel` is the id that the sender used, and it selects the slot",
        reencode_row::<StreamSession>,
    ),
    slot_table(
        Meta,
        table::DELETIONS,
        "logs with deleted messages",
        "u64 generation",
        "Deletions",
        reencode_row::<Deletions>,
    ),
    slot_table(Meta, table::ERASED, "logs with erased messages", "u64 generation", "SeqSet", reencode_row::<SeqSet>),
    slot_table(
        Meta,
        table::RETENTION_RULE,
        "retention rules",
        "channel",
        "RetentionRule; with an empty id, the default of a channel type, or of all channels (type 0)",
        reencode_row::<RetentionRule>,
    ),
    slot_table(Meta, table::MEMBERSHIP, "memberships", "text16(uid) channel", "Membership", reencode_row::<Membership>),
    slot_table(
        Meta,
        table::COMMAND_CURSOR,
        "command cursors",
        "text16(uid) channel",
        "CommandCursor; `channel` is the base channel, not its command channel",
        reencode_row::<CommandCursor>,
    ),
    slot_table(
        Meta,
        table::UNACKED_COMMANDS,
        "unacked commands",
        "uid",
        "UnackedCommands",
        reencode_row::<UnackedCommands>,
    ),
    slot_table(
        Meta,
        table::PRESENCE_WATERMARKS,
        "presence watermarks",
        "",
        "PresenceWatermarks",
        reencode_row::<PresenceWatermarks>,
    ),
    slot_table(
        Meta,
        table::HOOK_TASK,
        "hook tasks",
        "feed, then 0 channel u64 generation, or 1 uid, or 2 u64 index u16 part",
        "HookTask; `feed` is `u16 receiver u8 kind`",
        reencode_row::<HookTask>,
    ),
    slot_table(
        Meta,
        table::FEED_CURSOR,
        "feed cursors",
        "feed channel",
        "FeedCursor: the highest seq that was ever enqueued for the feed",
        reencode_row::<FeedCursor>,
    ),
    slot_table(
        Meta,
        table::DEAD_LETTER,
        "dead letters",
        "u64 index u16 part",
        "DeadLetter",
        reencode_row::<DeadLetter>,
    ),
    slot_table(
        Meta,
        table::REPORTED_CONNS,
        "users reported online",
        "feed uid",
        "ReportedConns",
        reencode_row::<ReportedConns>,
    ),
    slot_table(
        Meta,
        table::CLUSTER,
        "cluster state",
        "",
        "ClusterState, in the cluster slot",
        reencode_row::<ClusterState>,
    ),
    Table::whole_family(Log, "messages", "u64 channel_no u64 seq", "Record", reencode_message),
    Table::whole_family(
        EpochMarkers,
        "epoch markers",
        "u64 channel_no u64 epoch",
        "EpochMarkerRow",
        reencode_row::<EpochMarkerRow>,
    ),
    slot_table(
        Index,
        table::DEDUP,
        "dedup rows",
        "u64 channel_no text16(client_msg_no) uid",
        "DedupRow",
        reencode_row::<DedupRow>,
    ),
    slot_table(
        Index,
        table::MESSAGE_ID,
        "message ids",
        "i64 message_id",
        "MessageLocation",
        reencode_row::<MessageLocation>,
    ),
    slot_table(
        Index,
        table::SENDER,
        "senders",
        "u64 channel_no uid",
        "Counter: the seq of the sender's last message when the head row was written",
        reencode_row::<Counter>,
    ),
    slot_table(
        Index,
        table::AUDIENCE,
        "audience rows",
        "u64 channel_no uid ff u64 seq",
        "empty: the user can see the message; without a uid: the message has an audience",
        reencode_empty,
    ),
    slot_table(Raft, table::HARD_STATE, "hard states", "", "HardState", reencode_row::<HardState>),
    slot_table(
        Raft,
        table::EPOCH_MARKER,
        "epoch markers",
        "u64 epoch",
        "EpochMarkerRow",
        reencode_row::<EpochMarkerRow>,
    ),
    slot_table(Raft, table::ENTRY, "slot entries", "u64 index", "Entry", reencode_entry),
    slot_table(Raft, table::COMMIT_HINT, "commit hints", "", "CommitHint", reencode_row::<CommitHint>),
    slot_table(Raft, table::NEXT_CHANNEL_NO, "counters", "", "Counter: next channel number", reencode_row::<Counter>),
    slot_table(
        Raft,
        table::SNAPSHOT,
        "snapshots",
        "",
        "SnapshotRow: a complete snapshot is staged",
        reencode_row::<SnapshotRow>,
    ),
    slot_table(
        Raft,
        table::SNAPSHOT_ROW,
        "snapshot rows",
        "then the rest of a meta key",
        "a row of the staged snapshot",
        reencode_snapshot_row,
    ),
    slot_table(Raft, table::HEAD, "channels", "channel", "ChannelHead", reencode_row::<ChannelHead>),
    slot_table(
        Raft,
        table::DIRTY,
        "dirty channels",
        "channel",
        "empty: the channel is *dirty*, so its head row may be behind its log",
        reencode_empty,
    ),
    slot_table(
        Raft,
        table::OBSOLETE_LOG,
        "obsolete logs",
        "u64 channel_no",
        "empty: the log with this number is *obsolete*, and its rows are being deleted",
        reencode_empty,
    ),
    slot_table(
        Raft,
        table::PRUNED,
        "pruned logs",
        "u64 generation",
        "SeqSet: deleted messages whose rows this replica has removed",
        reencode_row::<SeqSet>,
    ),
    slot_table(
        Raft,
        table::ID_BLOCK,
        "message id blocks",
        "u8 shard",
        "Counter: end of the reserved message ids, in ms",
        reencode_row::<Counter>,
    )
    .node_scoped(),
    slot_table(
        Raft,
        table::STEADY_TIME,
        "steady times",
        "",
        "SteadyTimeRow: written only by older versions",
        reencode_row::<SteadyTimeRow>,
    )
    .node_scoped(),
    slot_table(
        Raft,
        table::CLOCK,
        "clocks",
        "",
        "ClockRow: the last trusted time and the leases of message ids",
        reencode_row::<ClockRow>,
    )
    .node_scoped(),
];
