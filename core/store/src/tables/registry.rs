//! All tables of rows on disk, each once: where its rows are, what they are called, and whether one is sound. `wukongim check-data`,
//! the fuzz target `stored` and docs/storage.md take them from here.

use super::Command;
use crate::cluster::ClusterState;
use crate::events::{MessageEvents, StreamSession};
use crate::hooks::{DeadLetter, Debt, FeedCursor, Reported};
use crate::keys::{NODE_SLOT, parse_log_seq, table};
use crate::lists::{ChannelRecord, CommandCursor, Dead, HandOut, Listed, Owed};
use crate::retention::{Deletions, Rule, SeqSet};
use crate::roll::Roll;
use crate::rows::{
    Applied, Assignment, ChannelHead, ChannelMeta, Counter, DedupRow, Device, Format, HardState, Hint, Mark,
    Membership, Place, SnapshotRow, SteadyRow,
};
use crate::{Family, Record};
use alloc::vec::Vec;
use bytes::Bytes;

/// A table of rows.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    pub family: Family,
    /// The byte behind the slot. `None`: the family is one table.
    pub byte: Option<u8>,
    /// Its rows belong to the node, not to a slot.
    pub of_node: bool,
    /// Its rows in words, as `check-data` counts them.
    pub name: &'static str,
    /// What follows the slot and the byte.
    pub key: &'static str,
    /// The form of its rows, and what they are for if that is not clear.
    pub row: &'static str,
    /// Reads a row, by its key and itself, and writes it again. `None`: its form or its checksum is wrong.
    pub again: Again,
}

fn row<R: Format>(_: &[u8], row: &Bytes) -> Option<Bytes> {
    R::decode(row).ok().map(|read| read.to_bytes())
}

fn empty(_: &[u8], row: &Bytes) -> Option<Bytes> {
    row.is_empty().then(Bytes::new)
}

fn message(key: &[u8], row: &Bytes) -> Option<Bytes> {
    let read = Record::decode(parse_log_seq(key)?, row).ok()?;
    let mut again = Vec::with_capacity(row.len());
    read.encode(&mut again);
    Some(again.into())
}

fn entry(_: &[u8], row: &Bytes) -> Option<Bytes> {
    Command::from_entry(row).ok().map(|(epoch, command)| command.to_entry(epoch))
}

/// A row of `meta` that waits for the rest of its snapshot.
fn aside(key: &[u8], row: &Bytes) -> Option<Bytes> {
    let byte = Some(*key.get(3)?);
    (TABLES.iter().find(|t| t.family == Family::Meta && t.byte == byte)?.again)(key, row)
}

/// See [`Table::again`].
pub type Again = fn(&[u8], &Bytes) -> Option<Bytes>;

const fn of(family: Family, byte: u8, name: &'static str, key: &'static str, row: &'static str, again: Again) -> Table {
    Table { family, byte: Some(byte), of_node: false, name, key, row, again }
}

impl Table {
    const fn whole(family: Family, name: &'static str, key: &'static str, row: &'static str, again: Again) -> Self {
        Self { byte: None, ..of(family, 0, name, key, row, again) }
    }

    const fn node(self) -> Self {
        Self { of_node: true, ..self }
    }

    /// The table of a key.
    #[must_use]
    pub fn of(family: Family, key: &[u8]) -> Option<&'static Self> {
        let of_node = key.get(..2)? == NODE_SLOT.0.to_be_bytes();
        let byte = key.get(2).copied();
        TABLES.iter().find(|t| t.family == family && t.of_node == of_node && (t.byte.is_none() || t.byte == byte))
    }
}

use Family::{Index, Log, Marks, Meta, Raft};

/// In the order of docs/storage.md.
pub const TABLES: &[Table] = &[
    of(Meta, table::APPLIED, "applied", "", "Applied", row::<Applied>),
    of(Meta, table::DEVICE, "devices", "text16(uid) u8 flag", "Device", row::<Device>),
    of(Meta, table::ASSIGNMENT, "assignments", "channel", "Assignment", row::<Assignment>),
    of(Meta, table::CHANNEL_META, "channel settings", "channel", "ChannelMeta", row::<ChannelMeta>),
    of(
        Meta,
        table::RECORD,
        "channel records",
        "channel",
        "ChannelRecord; for type 1 the id is a uid, whose record and lists these are",
        row::<ChannelRecord>,
    ),
    of(Meta, table::MEMBERS, "members", "channel u64 generation uid", "Listed: a member", row::<Listed>),
    of(Meta, table::DENIED, "denied", "channel u64 generation uid", "Listed: on the deny list", row::<Listed>),
    of(Meta, table::ALLOWED, "allowed", "channel u64 generation uid", "Listed: on the allow list", row::<Listed>),
    of(
        Meta,
        table::OWED,
        "owed memberships",
        "u64 index",
        "Owed: membership rows that this command owes to users",
        row::<Owed>,
    ),
    of(Meta, table::SYSTEM, "system accounts", "uid", "Listed: a system account, in slot 0", row::<Listed>),
    of(
        Meta,
        table::DEAD,
        "dead lists",
        "u64 generation",
        "Dead: a list that another one took the place of, and whose rows are on their way out",
        row::<Dead>,
    ),
    of(Meta, table::EVENTS, "message events", "channel client_msg_no", "MessageEvents", row::<MessageEvents>),
    of(
        Meta,
        table::STREAM,
        "stream sessions",
        "channel client_msg_no",
        "StreamSession; `channel` is named as the message's sender does, in the slot of that name",
        row::<StreamSession>,
    ),
    of(Meta, table::DELETIONS, "logs with deleted messages", "u64 generation", "Deletions", row::<Deletions>),
    of(
        Meta,
        table::RULE,
        "rules of retention",
        "channel",
        "Rule; with an empty id that of a type, or of all (type 0)",
        row::<Rule>,
    ),
    of(Meta, table::MEMBERSHIP, "memberships", "text16(uid) channel", "Membership", row::<Membership>),
    of(
        Meta,
        table::COMMAND_CURSOR,
        "command cursors",
        "text16(uid) channel",
        "CommandCursor; `channel` is the one that the commands belong to",
        row::<CommandCursor>,
    ),
    of(Meta, table::HAND_OUT, "commands handed out", "uid", "HandOut", row::<HandOut>),
    of(Meta, table::ROLL, "rolls", "", "Roll", row::<Roll>),
    of(
        Meta,
        table::DEBT,
        "debts to receivers",
        "feed, then 0 channel u64 generation, or 1 uid, or 2 u64 index u16 part",
        "Debt; a feed is u16 receiver u8 kind",
        row::<Debt>,
    ),
    of(
        Meta,
        table::FEED_CURSOR,
        "cursors of feeds",
        "feed channel",
        "FeedCursor: how far the log was ever owed",
        row::<FeedCursor>,
    ),
    of(Meta, table::LETTER, "dead letters", "u64 index u16 part", "DeadLetter", row::<DeadLetter>),
    of(Meta, table::REPORTED, "users reported online", "feed uid", "Reported", row::<Reported>),
    of(Meta, table::CLUSTER, "state of the cluster", "", "ClusterState, in the cluster's slot", row::<ClusterState>),
    Table::whole(Log, "messages", "u64 channel_no u64 seq", "Record", message),
    Table::whole(Marks, "marks", "u64 channel_no u64 epoch", "Mark", row::<Mark>),
    of(Index, table::DEDUP, "dedup rows", "u64 channel_no text16(client_msg_no) uid", "Dedup", row::<DedupRow>),
    of(Index, table::MESSAGE_ID, "message ids", "i64 message_id", "Place", row::<Place>),
    of(
        Index,
        table::SENDER,
        "senders",
        "u64 channel_no uid",
        "Counter: the sender's last own seq, as of the head row",
        row::<Counter>,
    ),
    of(
        Index,
        table::AUDIENCE,
        "audience rows",
        "u64 channel_no uid ff u64 seq",
        "empty: this user sees that message; without a uid: it has an audience",
        empty,
    ),
    of(Raft, table::HARD, "hard states", "", "HardState", row::<HardState>),
    of(Raft, table::MARK, "marks", "u64 epoch", "Mark", row::<Mark>),
    of(Raft, table::ENTRY, "slot entries", "u64 index", "Entry", entry),
    of(Raft, table::HINT, "hints", "", "Hint", row::<Hint>),
    of(Raft, table::NEXT_CHANNEL_NO, "counters", "", "Counter: next channel number", row::<Counter>),
    of(Raft, table::SNAPSHOT, "snapshots", "", "SnapshotRow: a snapshot lies aside, whole", row::<SnapshotRow>),
    of(Raft, table::SNAPSHOT_ROW, "rows of snapshots", "and the rest of a key of meta", "its rows", aside),
    of(Raft, table::HEAD, "channels", "channel", "ChannelHead", row::<ChannelHead>),
    of(Raft, table::DIRTY, "dirty channels", "channel", "empty: the channel is *dirty*", empty),
    of(
        Raft,
        table::DOOMED,
        "doomed logs",
        "u64 channel_no",
        "empty: the log of this number is *doomed*, its rows are on their way out",
        empty,
    ),
    of(
        Raft,
        table::PRUNED,
        "pruned logs",
        "u64 generation",
        "SeqSet: deleted messages whose rows are gone here",
        row::<SeqSet>,
    ),
    of(
        Raft,
        table::ID_BLOCK,
        "blocks of message ids",
        "u8 shard",
        "Counter: end of the reserved message ids, in ms",
        row::<Counter>,
    )
    .node(),
    of(
        Raft,
        table::STEADY,
        "steady times",
        "",
        "Steady: milliseconds that rise always, as the shards of this process have them",
        row::<SteadyRow>,
    )
    .node(),
];
