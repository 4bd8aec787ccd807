//! Functions that build and parse storage keys. Most are generated from the catalog in `tables/mod.rs`.
//!
//! Every key that belongs to a slot starts with the slot id, so a slot is one contiguous range in each column family.
//! Most keys start with the three bytes `u16 slot | u8 table`. Integers are big-endian, so byte order equals numeric
//! order. Ranges are returned as `(from, to)`, where `to` is exclusive.
//!
//! Names such as `meta`, `raft` and `index` refer to [column families](crate::Family). The keys of a channel's log rows
//! and index rows do not contain the channel id. Instead, they contain a *channel number* ([`ChannelNo`]), which each
//! replica allocates locally.
//!
//! A *command* is an entry in a slot's Raft log. A *command message* is unrelated: it is a message with the `sync_once`
//! flag, meant for the client application. A *feed* is one kind of event for one hook receiver.

pub mod hook;

use super::Record;
use super::lists::ListKind;
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, ChannelNo, Epoch, ShardId, SlotId};
use wukong_proto::Text;

/// The pseudo slot id for rows that belong to the node rather than to a slot.
pub const NODE_SLOT: SlotId = SlotId(u16::MAX);

pub use crate::tables::key_functions::*;
pub use crate::tables::table;

/// Starts a key with the slot id and the table id. The buffer has room for `extra_capacity` more bytes.
pub(crate) fn prefix(slot: SlotId, table: u8, extra_capacity: usize) -> BytesMut {
    let mut k = BytesMut::with_capacity(3 + extra_capacity);
    let [high, low] = slot.0.to_be_bytes();
    k.extend_from_slice(&[high, low, table]);
    k
}

/// Appends a string that is preceded by its `u16` length.
pub(crate) fn put_text16(k: &mut BytesMut, s: impl AsRef<[u8]>) {
    let s = s.as_ref();
    // The `limits` module bounds ids far below this length, so a longer id is a bug.
    assert!(s.len() <= usize::from(u16::MAX), "key component is longer than 64 KiB");
    k.extend_from_slice(&(s.len() as u16).to_be_bytes());
    k.extend_from_slice(s);
}

/// Returns the key of a table that has one row per slot, such as [`table::APPLIED`] or [`table::HARD_STATE`].
///
/// For a table with many rows, the result is the inclusive lower bound of the table's keys.
#[must_use]
pub fn singleton(slot: SlotId, table: u8) -> Bytes {
    prefix(slot, table, 0).freeze()
}

/// Returns the exclusive upper bound of the keys of `table` in `slot`.
#[must_use]
pub fn table_end(slot: SlotId, table: u8) -> Bytes {
    prefix(slot, table + 1, 0).freeze()
}

/// Returns the key range of a whole table.
#[must_use]
pub fn table_range(slot: SlotId, table: u8) -> (Bytes, Bytes) {
    (singleton(slot, table), table_end(slot, table))
}

/// Returns the range of the keys of `table` in `slot` that follow `last_key`, or of all its keys for `None`.
#[must_use]
pub fn table_after(slot: SlotId, table: u8, last_key: Option<&Bytes>) -> (Bytes, Bytes) {
    (last_key.map_or_else(|| singleton(slot, table), after), table_end(slot, table))
}

/// Returns the smallest key that is greater than `key`.
#[must_use]
pub fn after(key: &Bytes) -> Bytes {
    let mut k = BytesMut::with_capacity(key.len() + 1);
    k.put_slice(key);
    k.put_u8(0);
    k.freeze()
}

/// Returns the range of the keys that start with `prefix`, which includes the table id.
#[must_use]
pub fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    let mut to = prefix.to_vec();
    while to.pop_if(|byte| *byte == u8::MAX).is_some() {}
    to.last_mut().into_iter().for_each(|byte| *byte += 1);
    (prefix, to.into())
}

/// Returns the key range of all `meta` rows of `slot`, except for [`table::APPLIED`].
#[must_use]
pub fn applied_rows_range(slot: SlotId) -> (Bytes, Bytes) {
    (table_end(slot, table::APPLIED), table_end(slot, u8::MAX - 1))
}

/// Converts a [`snapshot_row`] key to the full `meta` key. Returns `None` if the key is too short.
#[must_use]
pub fn parse_snapshot_row(slot: SlotId, key: &[u8]) -> Option<Bytes> {
    (key.len() > 3).then(|| [&slot.0.to_be_bytes()[..], &key[3..]].concat().into())
}

/// Returns the key range of all devices of a user.
#[must_use]
pub fn devices_range(slot: SlotId, uid: &str) -> (Bytes, Bytes) {
    user_rows_range(slot, table::DEVICE, uid)
}

/// Returns the key of the row that names the channel of a log.
#[must_use]
pub fn log_identity(slot: SlotId, channel: ChannelNo) -> [u8; 11] {
    let mut key = [table::LOG_IDENTITY; 11];
    key[..2].copy_from_slice(&slot.0.to_be_bytes());
    key[3..].copy_from_slice(&channel.0.to_be_bytes());
    key
}

/// Returns the key range of a channel's rows in [`table::DEDUP`], [`table::SENDER`] or [`table::AUDIENCE`].
#[must_use]
pub fn index_range(slot: SlotId, table: u8, channel: ChannelNo) -> (Bytes, Bytes) {
    let bound = |no: u64| Bytes::from([&singleton(slot, table)[..], &no.to_be_bytes()[..]].concat());
    (bound(channel.0), channel.0.checked_add(1).map_or_else(|| table_end(slot, table), bound))
}

/// Returns the channel in a key that consists of a slot id, a table id and a channel, such as a [`dirty`] or [`head`]
/// key. Returns `None` if the key is malformed.
#[must_use]
pub fn parse_channel(key: &Bytes) -> Option<ChannelKey> {
    table::record::parse(key)
}

/// Returns the key of the entry for `uid` in a channel's member, deny or allow list. `generation` distinguishes the
/// list from the lists that it replaced.
#[must_use]
pub fn list_entry(slot: SlotId, key: &ChannelKey, list: ListKind, generation: u64, uid: &str) -> Bytes {
    match list {
        ListKind::Members => members(slot, key, generation, uid),
        ListKind::Denied => denied(slot, key, generation, uid),
        ListKind::Allowed => allowed(slot, key, generation, uid),
    }
}

/// Returns the key range of the entries in one generation of a list, restricted to the uids that sort after `after`.
///
/// An empty `after` selects the whole list.
#[must_use]
pub fn list_range(slot: SlotId, key: &ChannelKey, list: ListKind, generation: u64, after: &str) -> (Bytes, Bytes) {
    let (from, to) = prefix_range(list_entry(slot, key, list, generation, ""));
    (if after.is_empty() { from } else { self::after(&list_entry(slot, key, list, generation, after)) }, to)
}

/// Returns the uid in a [`list_entry`] key of the channel `key`, or `None` if `row_key` is malformed.
#[must_use]
pub fn parse_list_entry(row_key: &Bytes, key: &ChannelKey) -> Option<Text> {
    // Skip the slot id (2 bytes), table id (1), id length (2), channel id, channel type (1) and generation (8).
    let at = 14 + key.id.len();
    (row_key.len() > at).then(|| Text::try_from(row_key.slice(at..)).ok()).flatten()
}

/// Returns the `u64` that follows the table id: the index in an [`outbox_entry`] key, the generation in an
/// [`obsolete_list`] key, or the channel number in a [`log_identity`] key. Returns `None` if the key is too short.
#[must_use]
pub fn parse_numbered(key: &Bytes) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}

/// Returns the uid in a [`system`] key, or `None` if the key is malformed.
#[must_use]
pub fn parse_system(key: &Bytes) -> Option<Text> {
    table::system::parse(key).filter(|uid| !uid.is_empty())
}

/// Returns the key range of one user's rows in a table whose keys start with a `Uid` part.
#[must_use]
pub fn user_rows_range(slot: SlotId, table: u8, uid: &str) -> (Bytes, Bytes) {
    let mut from = prefix(slot, table, 2 + uid.len());
    put_text16(&mut from, uid);
    prefix_range(from.freeze())
}

/// Returns the smallest key in `table` that sorts after the row for the user and channel in `key`.
///
/// `key` may come from [`table::MEMBERSHIP`] or [`table::COMMAND_CURSOR`], and `table` may be either of them, because
/// both tables have the same key layout.
#[must_use]
pub fn after_user_row(key: &Bytes, table: u8) -> Bytes {
    [&key[..2], &[table], &key[3..], &[0]].concat().into()
}

/// Returns the range of all keys of `slot`, which is the same in every column family. For [`NODE_SLOT`], the range is
/// empty.
#[must_use]
pub fn slot_range(slot: SlotId) -> (Bytes, Bytes) {
    let bound = |slot: u16| Bytes::copy_from_slice(&slot.to_be_bytes());
    (bound(slot.0), bound(slot.0.saturating_add(1)))
}

/// Returns the `raft` key of the row that holds the end of the block of message ids that `shard` has reserved.
#[must_use]
pub fn id_block(shard: ShardId) -> Bytes {
    id_block_row(NODE_SLOT, shard)
}

/// Returns the key of a message in a channel log.
///
/// The result is an array, which needs no heap allocation. This matters because a key is built for every message.
#[must_use]
pub fn log(slot: SlotId, channel: ChannelNo, seq: u64) -> [u8; 18] {
    let mut k = [0; 18];
    k[..2].copy_from_slice(&slot.0.to_be_bytes());
    k[2..10].copy_from_slice(&channel.0.to_be_bytes());
    k[10..].copy_from_slice(&seq.to_be_bytes());
    k
}

/// Returns the seq in a [`log`] key, or `None` if the key is too short.
#[must_use]
pub fn parse_log_seq(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(10..18)?.try_into().ok()?))
}

/// Returns the channel number in a [`log`] or [`epoch_marker`] key, or `None` if the key is too short.
#[must_use]
pub fn parse_log_channel_no(key: &[u8]) -> Option<ChannelNo> {
    Some(ChannelNo(u64::from_be_bytes(key.get(2..10)?.try_into().ok()?)))
}

/// Returns the key of an epoch marker of a channel log. The layout is that of a [`log`] key, with the epoch in place of
/// the seq.
#[must_use]
pub fn epoch_marker(slot: SlotId, channel: ChannelNo, epoch: Epoch) -> [u8; 18] {
    log(slot, channel, epoch.0)
}

/// Replaces the contents of `k` with the key of a [`DedupRow`](crate::rows::DedupRow), which detects resent messages.
///
/// The key contains the full `client_msg_no` and sender rather than a hash, so two messages never collide. The
/// `client_msg_no` comes before the sender, so a message can be found without knowing its sender (http-api 4.7).
pub fn dedup_into(k: &mut BytesMut, slot: SlotId, channel: ChannelNo, uid: &Text, client_msg_no: &Text) {
    k.clear();
    k.extend_from_slice(&slot.0.to_be_bytes());
    k.extend_from_slice(&[table::DEDUP]);
    k.extend_from_slice(&channel.0.to_be_bytes());
    put_text16(k, client_msg_no);
    k.extend_from_slice(uid.as_bytes());
}

/// Returns the key range of the dedup rows of all senders who used `client_msg_no` in a channel.
#[must_use]
pub fn dedup_range(slot: SlotId, channel: ChannelNo, client_msg_no: &Text) -> (Bytes, Bytes) {
    prefix_range(dedup_row(slot, channel, client_msg_no, ""))
}

/// Returns the key of a dedup row in a new buffer. [`dedup_into`] reuses an existing buffer.
#[must_use]
pub fn dedup(slot: SlotId, channel: ChannelNo, uid: &Text, client_msg_no: &Text) -> Bytes {
    dedup_row(slot, channel, client_msg_no, uid)
}

/// Returns the key of the index row that maps a message id to the location of the message.
#[must_use]
pub fn message_id(slot: SlotId, id: i64) -> [u8; 11] {
    let mut k = [0; 11];
    k[..2].copy_from_slice(&slot.0.to_be_bytes());
    k[2] = table::MESSAGE_ID;
    k[3..].copy_from_slice(&id.to_be_bytes());
    k
}

/// Returns the id in a [`message_id`] key, or `None` if the key is too short.
#[must_use]
pub fn parse_message_id(key: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}

/// Returns all [`audience`] keys of a message. A message without an audience has none.
pub fn audience_keys(slot: SlotId, channel: ChannelNo, record: &Record) -> impl Iterator<Item = Bytes> {
    let uids = (!record.audience().is_empty()).then_some("").into_iter().chain(record.viewers());
    uids.map(move |uid| audience(slot, channel, uid, record.seq))
}

/// Returns the uid and the seq in an [`audience`] key, or `None` if the key is malformed.
#[must_use]
pub fn parse_audience(key: &[u8]) -> Option<(&[u8], u64)> {
    let (uid, seq) = key.get(11..)?.split_last_chunk()?;
    Some((uid.strip_suffix(&[0xff])?, u64::from_be_bytes(*seq)))
}
