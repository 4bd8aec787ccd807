//! Key layouts (docs/internals/storage.md). Every slot-owned key begins with the slot, big endian, so that a slot
//! is a range of each column family; integers are big endian so that byte order is numeric order.

pub mod hook;

use super::Record;
use super::lists::ListKind;
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, ChannelNo, Epoch, ShardId, SlotId};
use wukong_proto::Text;

/// The pseudo slot of rows that belong to the node, not to a slot.
pub const NODE_SLOT: SlotId = SlotId(u16::MAX);

/// Tables within a family: the byte after the slot.
pub mod table {
    /// `meta`: what the slot machine has applied.
    pub const APPLIED: u8 = 0x01;
    pub const DEVICE: u8 = 0x10;
    pub const ASSIGNMENT: u8 = 0x20;
    pub const CHANNEL_META: u8 = 0x21;
    /// A channel's record, and its lists in the order of `List`.
    pub const RECORD: u8 = 0x22;
    pub const MEMBERS: u8 = 0x23;
    pub const DENIED: u8 = 0x24;
    pub const ALLOWED: u8 = 0x25;
    /// Membership rows owed to users.
    pub const OUTBOX: u8 = 0x26;
    /// Slot 0: system accounts.
    pub const SYSTEM: u8 = 0x27;
    /// Lists that another one took the place of, and whose rows are on their way out.
    pub const OBSOLETE_LIST: u8 = 0x28;
    /// What became of the lanes of a message.
    pub const EVENTS: u8 = 0x29;
    /// Who sent a message that events follow, in the slot of the channel as its sender names it.
    pub const STREAM: u8 = 0x2a;
    /// Which messages of a log are deleted; rules of retention.
    pub const DELETIONS: u8 = 0x2b;
    pub const RETENTION_RULE: u8 = 0x2c;
    pub const MEMBERSHIP: u8 = 0x30;
    pub const COMMAND_CURSOR: u8 = 0x31;
    pub const UNACKED_COMMANDS: u8 = 0x32;
    /// Which connections have been in all registries of the slot.
    pub const PRESENCE_WATERMARKS: u8 = 0x33;
    /// What is owed to receivers, how far logs ever were, dead letters, and connections that were reported.
    pub const HOOK_TASK: u8 = 0x40;
    pub const FEED_CURSOR: u8 = 0x41;
    pub const DEAD_LETTER: u8 = 0x42;
    pub const REPORTED_CONNS: u8 = 0x43;
    /// The cluster's slot: the state of the cluster.
    pub const CLUSTER: u8 = 0x50;
    /// `raft`: rows of slot groups and of channel replicas.
    pub const HARD_STATE: u8 = 0x01;
    pub const EPOCH_MARKER: u8 = 0x02;
    pub const ENTRY: u8 = 0x03;
    pub const COMMIT_HINT: u8 = 0x04;
    pub const NEXT_CHANNEL_NO: u8 = 0x05;
    /// A snapshot that came in whole, and its rows: keys of `meta` with this byte between the slot and the rest.
    pub const SNAPSHOT: u8 = 0x06;
    pub const SNAPSHOT_ROW: u8 = 0x07;
    pub const HEAD: u8 = 0x10;
    pub const DIRTY: u8 = 0x11;
    /// Numbers whose rows are on their way out.
    pub const OBSOLETE_LOG: u8 = 0x12;
    /// Which deleted messages of a log have no rows here any more.
    pub const PRUNED: u8 = 0x13;
    /// `raft`, node slot: reserved message ids of one shard.
    pub const ID_BLOCK: u8 = 0x20;
    /// `raft`, node slot: the steady time of the process.
    pub const STEADY_TIME: u8 = 0x21;
    /// `index`.
    pub const DEDUP: u8 = 0x01;
    pub const MESSAGE_ID: u8 = 0x02;
    pub const SENDER: u8 = 0x03;
    pub const AUDIENCE: u8 = 0x04;
}

fn prefix(slot: SlotId, table: u8, extra_capacity: usize) -> BytesMut {
    let mut k = BytesMut::with_capacity(3 + extra_capacity);
    k.put_u16(slot.0);
    k.put_u8(table);
    k
}

fn put_text16(k: &mut BytesMut, s: impl AsRef<[u8]>) {
    let s = s.as_ref();
    // Ids are bounded far below this by limits.rs; a longer one is our own error.
    assert!(s.len() <= usize::from(u16::MAX), "key part longer than 64 KiB");
    k.put_u16(s.len() as u16);
    k.put_slice(s);
}

fn channel(slot: SlotId, table: u8, key: &ChannelKey) -> Bytes {
    let mut k = prefix(slot, table, 3 + key.id.len());
    put_text16(&mut k, &key.id);
    k.put_u8(key.kind);
    k.freeze()
}

/// A slot's row without further key parts (`APPLIED`, `HARD_STATE`, `COMMIT_HINT`, `NEXT_CHANNEL_NO`).
#[must_use]
pub fn singleton(slot: SlotId, table: u8) -> Bytes {
    prefix(slot, table, 0).freeze()
}

/// First key after the whole of a slot's table.
#[must_use]
pub fn table_end(slot: SlotId, table: u8) -> Bytes {
    prefix(slot, table + 1, 0).freeze()
}

/// The first key after `key`.
#[must_use]
pub fn after(key: &Bytes) -> Bytes {
    let mut k = BytesMut::with_capacity(key.len() + 1);
    k.put_slice(key);
    k.put_u8(0);
    k.freeze()
}

/// The range of everything that a slot's machine applied, [`table::APPLIED`] itself excepted.
#[must_use]
pub fn applied_rows_range(slot: SlotId) -> (Bytes, Bytes) {
    (table_end(slot, table::APPLIED), table_end(slot, u8::MAX - 1))
}

/// Where a row of `meta`, found in a snapshot, waits until the snapshot is whole; `key` without the slot.
#[must_use]
pub fn snapshot_row(slot: SlotId, key: &[u8]) -> Bytes {
    let mut k = prefix(slot, table::SNAPSHOT_ROW, key.len());
    k.put_slice(key);
    k.freeze()
}

/// The key of `meta` that belongs there.
#[must_use]
pub fn parse_snapshot_row(slot: SlotId, key: &[u8]) -> Option<Bytes> {
    let rest = key.get(3..)?;
    let (table, suffix) = rest.split_first()?;
    let mut k = prefix(slot, *table, suffix.len());
    k.put_slice(suffix);
    Some(k.freeze())
}

#[must_use]
pub fn device(slot: SlotId, uid: &str, flag: u8) -> Bytes {
    let mut k = prefix(slot, table::DEVICE, 3 + uid.len());
    put_text16(&mut k, uid);
    k.put_u8(flag);
    k.freeze()
}

/// The range of a user's devices.
#[must_use]
pub fn devices_range(slot: SlotId, uid: &str) -> (Bytes, Bytes) {
    let mut to = BytesMut::from(device(slot, uid, u8::MAX).as_ref());
    to.put_u8(0);
    (device(slot, uid, 0), to.freeze())
}

#[must_use]
pub fn assignment(slot: SlotId, key: &ChannelKey) -> Bytes {
    channel(slot, table::ASSIGNMENT, key)
}

#[must_use]
pub fn channel_meta(slot: SlotId, key: &ChannelKey) -> Bytes {
    channel(slot, table::CHANNEL_META, key)
}

#[must_use]
pub fn head(slot: SlotId, key: &ChannelKey) -> Bytes {
    channel(slot, table::HEAD, key)
}

#[must_use]
pub fn dirty(slot: SlotId, key: &ChannelKey) -> Bytes {
    channel(slot, table::DIRTY, key)
}

/// The rows of this number belong to nobody any more.
#[must_use]
pub fn obsolete_log(slot: SlotId, channel: ChannelNo) -> Bytes {
    let mut k = prefix(slot, table::OBSOLETE_LOG, 8);
    k.put_u64(channel.0);
    k.freeze()
}

/// The number of a `doomed` key.
#[must_use]
pub fn parse_obsolete_log(key: &Bytes) -> Option<ChannelNo> {
    Some(ChannelNo(u64::from_be_bytes(key.get(3..11)?.try_into().ok()?)))
}

/// The range of all rows of a table of `index` that are keyed by a channel: `DEDUP`, `SENDER`, `AUDIENCE`.
#[must_use]
pub fn index_range(slot: SlotId, table: u8, channel: ChannelNo) -> (Bytes, Bytes) {
    let bound = |no: u64| {
        let mut k = prefix(slot, table, 8);
        k.put_u64(no);
        k.freeze()
    };
    let to = channel.0.checked_add(1).map_or_else(|| table_end(slot, table), bound);
    (bound(channel.0), to)
}

/// The channel of a `dirty` or `head` key.
#[must_use]
pub fn parse_channel(key: &Bytes) -> Option<ChannelKey> {
    let n = usize::from(u16::from_be_bytes([*key.get(3)?, *key.get(4)?]));
    if key.len() != 6 + n {
        return None;
    }
    let id = Text::try_from(key.slice(5..5 + n)).ok()?;
    Some(ChannelKey { id, kind: key[5 + n] })
}

/// A channel's record.
#[must_use]
pub fn record(slot: SlotId, key: &ChannelKey) -> Bytes {
    channel(slot, table::RECORD, key)
}

const fn list_table(list: ListKind) -> u8 {
    match list {
        ListKind::Members => table::MEMBERS,
        ListKind::Denied => table::DENIED,
        ListKind::Allowed => table::ALLOWED,
    }
}

fn list_prefix(slot: SlotId, key: &ChannelKey, list: ListKind, generation: u64, extra_capacity: usize) -> BytesMut {
    let mut k = prefix(slot, list_table(list), 11 + key.id.len() + extra_capacity);
    put_text16(&mut k, &key.id);
    k.put_u8(key.kind);
    k.put_u64(generation);
    k
}

/// Somebody on a list.
#[must_use]
pub fn list_entry(slot: SlotId, key: &ChannelKey, list: ListKind, generation: u64, uid: &str) -> Bytes {
    let mut k = list_prefix(slot, key, list, generation, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// The range of a generation of a list, from the first uid after `after` on.
#[must_use]
pub fn list_range(slot: SlotId, key: &ChannelKey, list: ListKind, generation: u64, after: &str) -> (Bytes, Bytes) {
    let mut from = list_prefix(slot, key, list, generation, after.len() + 1);
    if !after.is_empty() {
        from.put_slice(after.as_bytes());
        from.put_u8(0);
    }
    let mut to = list_prefix(slot, key, list, generation.saturating_add(1), 1);
    if generation == u64::MAX {
        // No uid begins with this: it is not UTF-8.
        to.put_u8(0xff);
    }
    (from.freeze(), to.freeze())
}

/// The uid of a `listed` key of this channel.
#[must_use]
pub fn parse_list_entry(row_key: &Bytes, key: &ChannelKey) -> Option<Text> {
    let at = 14 + key.id.len();
    (row_key.len() > at).then(|| Text::try_from(row_key.slice(at..)).ok()).flatten()
}

/// What the command of entry `index` owes to users.
#[must_use]
pub fn outbox_entry(slot: SlotId, index: u64) -> Bytes {
    numbered(slot, table::OUTBOX, index)
}

fn numbered(slot: SlotId, table: u8, number: u64) -> Bytes {
    let mut k = prefix(slot, table, 8);
    k.put_u64(number);
    k.freeze()
}

/// What is deleted of the log of this generation.
#[must_use]
pub fn deletions(slot: SlotId, generation: u64) -> Bytes {
    numbered(slot, table::DELETIONS, generation)
}

/// What of that has no rows here any more.
#[must_use]
pub fn pruned(slot: SlotId, generation: u64) -> Bytes {
    numbered(slot, table::PRUNED, generation)
}

/// A rule of retention.
#[must_use]
pub fn retention_rule(slot: SlotId, scope: &ChannelKey) -> Bytes {
    channel(slot, table::RETENTION_RULE, scope)
}

/// A list, by its generation, whose rows belong to nobody.
#[must_use]
pub fn obsolete_list(slot: SlotId, generation: u64) -> Bytes {
    numbered(slot, table::OBSOLETE_LIST, generation)
}

/// The index of an `owed` key, the generation of a `dead` one, or the number of a `doomed` one.
#[must_use]
pub fn parse_numbered(key: &Bytes) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}

/// A system account.
#[must_use]
pub fn system(slot: SlotId, uid: &str) -> Bytes {
    let mut k = prefix(slot, table::SYSTEM, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// The uid of a `system` key.
#[must_use]
pub fn parse_system(key: &Bytes) -> Option<Text> {
    (key.len() > 3).then(|| Text::try_from(key.slice(3..)).ok()).flatten()
}

fn message_key(slot: SlotId, table: u8, key: &ChannelKey, client_msg_no: &str) -> Bytes {
    let mut k = prefix(slot, table, 3 + key.id.len() + client_msg_no.len());
    put_text16(&mut k, &key.id);
    k.put_u8(key.kind);
    k.put_slice(client_msg_no.as_bytes());
    k.freeze()
}

/// Events of a message.
#[must_use]
pub fn events(slot: SlotId, key: &ChannelKey, client_msg_no: &str) -> Bytes {
    message_key(slot, table::EVENTS, key, client_msg_no)
}

/// The range of the events of all messages of a channel.
#[must_use]
pub fn events_range(slot: SlotId, key: &ChannelKey) -> (Bytes, Bytes) {
    let from = events(slot, key, "");
    // No number begins with this: it is not UTF-8.
    let to = [&from[..], &[0xff]].concat();
    (from, to.into())
}

/// The session of a message that events follow; `key` names the channel as the sender does.
#[must_use]
pub fn stream(slot: SlotId, key: &ChannelKey, client_msg_no: &str) -> Bytes {
    message_key(slot, table::STREAM, key, client_msg_no)
}

fn user_channel_key(slot: SlotId, table: u8, uid: &str, key: &ChannelKey) -> Bytes {
    let mut k = prefix(slot, table, 5 + uid.len() + key.id.len());
    put_text16(&mut k, uid);
    put_text16(&mut k, &key.id);
    k.put_u8(key.kind);
    k.freeze()
}

#[must_use]
pub fn membership(slot: SlotId, uid: &str, key: &ChannelKey) -> Bytes {
    user_channel_key(slot, table::MEMBERSHIP, uid, key)
}

/// How far a user has taken the commands of a channel, which is named by its own id, not by that of its commands.
#[must_use]
pub fn command_cursor(slot: SlotId, uid: &str, key: &ChannelKey) -> Bytes {
    user_channel_key(slot, table::COMMAND_CURSOR, uid, key)
}

/// What a user was handed out last.
#[must_use]
pub fn unacked_commands(slot: SlotId, uid: &str) -> Bytes {
    let mut k = prefix(slot, table::UNACKED_COMMANDS, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// The range of one user's rows of `MEMBERSHIP` or `COMMAND_CURSOR`.
#[must_use]
pub fn user_rows_range(slot: SlotId, table: u8, uid: &str) -> (Bytes, Bytes) {
    let mut from = prefix(slot, table, 2 + uid.len());
    put_text16(&mut from, uid);
    let mut to = from.clone();
    // Lengths of ids never reach 0xffff.
    to.put_u16(u16::MAX);
    (from.freeze(), to.freeze())
}

/// The first key behind that of another such row, in either of the two tables: they have one order.
#[must_use]
pub fn after_user_row(key: &Bytes, table: u8) -> Bytes {
    let mut k = BytesMut::with_capacity(key.len() + 1);
    k.put_slice(&key[..2]);
    k.put_u8(table);
    k.put_slice(&key[3..]);
    k.put_u8(0);
    k.freeze()
}

/// The channel of a `MEMBERSHIP` or `COMMAND_CURSOR` key of `uid`.
#[must_use]
pub fn parse_membership(key: &Bytes, uid: &str) -> Option<ChannelKey> {
    let at = 5 + uid.len();
    let n = usize::from(u16::from_be_bytes([*key.get(at)?, *key.get(at + 1)?]));
    if key.len() != at + 3 + n {
        return None;
    }
    let id = Text::try_from(key.slice(at + 2..at + 2 + n)).ok()?;
    Some(ChannelKey { id, kind: key[at + 2 + n] })
}

#[must_use]
pub fn slot_epoch_marker(slot: SlotId, epoch: Epoch) -> Bytes {
    let mut k = prefix(slot, table::EPOCH_MARKER, 8);
    k.put_u64(epoch.0);
    k.freeze()
}

#[must_use]
pub fn slot_entry(slot: SlotId, index: u64) -> Bytes {
    let mut k = prefix(slot, table::ENTRY, 8);
    k.put_u64(index);
    k.freeze()
}

#[must_use]
pub fn id_block(shard: ShardId) -> Bytes {
    let mut k = prefix(NODE_SLOT, table::ID_BLOCK, 1);
    k.put_u8(shard.0);
    k.freeze()
}

/// A log row: 18 bytes on the stack, because one is made for every message.
#[must_use]
pub fn log(slot: SlotId, channel: ChannelNo, seq: u64) -> [u8; 18] {
    let mut k = [0; 18];
    k[..2].copy_from_slice(&slot.0.to_be_bytes());
    k[2..10].copy_from_slice(&channel.0.to_be_bytes());
    k[10..].copy_from_slice(&seq.to_be_bytes());
    k
}

/// The seq of a log key.
#[must_use]
pub fn parse_log_seq(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(10..18)?.try_into().ok()?))
}

/// The channel's number in a log key, or in a mark's.
#[must_use]
pub fn parse_log_channel_no(key: &[u8]) -> Option<ChannelNo> {
    Some(ChannelNo(u64::from_be_bytes(key.get(2..10)?.try_into().ok()?)))
}

/// A mark of a channel's log, keyed like a log row with the epoch in place of the seq.
#[must_use]
pub fn epoch_marker(slot: SlotId, channel: ChannelNo, epoch: Epoch) -> [u8; 18] {
    log(slot, channel, epoch.0)
}

/// Dedup row: the full client_msg_no and sender, so that no two keys share a row; in this order, so that a message is found by its
/// number alone (http-api 4.7).
pub fn dedup_into(k: &mut BytesMut, slot: SlotId, channel: ChannelNo, uid: &Text, client_msg_no: &Text) {
    k.clear();
    k.put_u16(slot.0);
    k.put_u8(table::DEDUP);
    k.put_u64(channel.0);
    put_text16(k, client_msg_no);
    k.put_slice(uid.as_bytes());
}

/// The range of what a channel's senders sent under this number.
#[must_use]
pub fn dedup_range(slot: SlotId, channel: ChannelNo, client_msg_no: &Text) -> (Bytes, Bytes) {
    let mut from = BytesMut::new();
    dedup_into(&mut from, slot, channel, &Text::default(), client_msg_no);
    let mut to = from.clone();
    // No uid begins with this: it is not UTF-8.
    to.put_u8(0xff);
    (from.freeze(), to.freeze())
}

#[must_use]
pub fn dedup(slot: SlotId, channel: ChannelNo, uid: &Text, client_msg_no: &Text) -> Bytes {
    let mut k = BytesMut::with_capacity(13 + uid.len() + client_msg_no.len());
    dedup_into(&mut k, slot, channel, uid, client_msg_no);
    k.freeze()
}

#[must_use]
pub fn message_id(slot: SlotId, id: i64) -> [u8; 11] {
    let mut k = [0; 11];
    k[..2].copy_from_slice(&slot.0.to_be_bytes());
    k[2] = table::MESSAGE_ID;
    k[3..].copy_from_slice(&id.to_be_bytes());
    k
}

#[must_use]
pub fn parse_message_id(key: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}

/// This user sees the message of this seq, which has an audience. The row of the empty uid says that it has one.
#[must_use]
pub fn audience(slot: SlotId, channel: ChannelNo, uid: &str, seq: u64) -> Bytes {
    let mut k = prefix(slot, table::AUDIENCE, 17 + uid.len());
    k.put_u64(channel.0);
    k.put_slice(uid.as_bytes());
    // No uid holds this: it is not UTF-8.
    k.put_u8(0xff);
    k.put_u64(seq);
    k.freeze()
}

/// All `audience` keys of a message; none if it is for everybody.
pub fn audience_keys(slot: SlotId, channel: ChannelNo, record: &Record) -> impl Iterator<Item = Bytes> {
    let uids = (!record.audience().is_empty()).then_some("").into_iter().chain(record.viewers());
    uids.map(move |uid| audience(slot, channel, uid, record.seq))
}

/// The uid and the seq of an `audience` key.
#[must_use]
pub fn parse_audience(key: &[u8]) -> Option<(&[u8], u64)> {
    let (uid, seq) = key.get(11..)?.split_last_chunk()?;
    Some((uid.strip_suffix(&[0xff])?, u64::from_be_bytes(*seq)))
}

/// Last own seq of a sender in a channel.
#[must_use]
pub fn sender(slot: SlotId, channel: ChannelNo, uid: &Text) -> Bytes {
    let mut k = BytesMut::with_capacity(11 + uid.len());
    k.put_u16(slot.0);
    k.put_u8(table::SENDER);
    k.put_u64(channel.0);
    k.put_slice(uid.as_bytes());
    k.freeze()
}
