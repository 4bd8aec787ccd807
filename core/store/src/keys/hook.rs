//! Keys of what is owed to receivers. All but those of dead letters begin with the feed, so that each feed is read by itself.

use super::{prefix, put_text16, table};
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, DeadLetterId, Feed, SlotId};
use wukong_proto::Text;

/// The slot and the table.
const TABLE_BYTES: usize = 3;
const FEED_BYTES: usize = 3;

/// The byte behind the feed in the key of a debt.
const TAG_LOG: u8 = 0;
const TAG_USER: u8 = 1;
const TAG_NUMBERED: u8 = 2;

fn feed_prefix(slot: SlotId, table: u8, feed: Feed, extra_capacity: usize) -> BytesMut {
    let mut k = prefix(slot, table, FEED_BYTES + extra_capacity);
    k.put_u16(feed.to.0);
    k.put_u8(feed.kind as u8);
    k
}

/// The range of a feed's rows of `HOOK_TASK` or `REPORTED_CONNS`.
#[must_use]
pub fn range(slot: SlotId, table: u8, feed: Feed) -> (Bytes, Bytes) {
    let from = feed_prefix(slot, table, feed, 0);
    let mut to = from.clone();
    // No uid begins with this: it is not UTF-8.
    to.put_u8(0xff);
    (from.freeze(), to.freeze())
}

/// The debt that grows with a log.
#[must_use]
pub fn log_task(slot: SlotId, feed: Feed, channel: &ChannelKey, generation: u64) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 12 + channel.id.len());
    k.put_u8(TAG_LOG);
    put_text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.put_u64(generation);
    k.freeze()
}

/// The debt that grows with a user's status lines.
#[must_use]
pub fn user_task(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 1 + uid.len());
    k.put_u8(TAG_USER);
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// A debt that does not grow, by the entry that made it.
#[must_use]
pub fn numbered_task(slot: SlotId, feed: Feed, index: u64, part: u16) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 11);
    k.put_u8(TAG_NUMBERED);
    k.put_u64(index);
    k.put_u16(part);
    k.freeze()
}

/// What a command calls a debt: its key without slot and table, so that no command reaches beyond them.
#[must_use]
pub fn task_name(key: &Bytes) -> Bytes {
    key.slice(TABLE_BYTES..)
}

#[must_use]
pub fn task_by_name(slot: SlotId, name: &[u8]) -> Bytes {
    let mut k = prefix(slot, table::HOOK_TASK, name.len());
    k.put_slice(name);
    k.freeze()
}

#[must_use]
pub fn cursor(slot: SlotId, feed: Feed, channel: &ChannelKey) -> Bytes {
    let mut k = feed_prefix(slot, table::FEED_CURSOR, feed, 3 + channel.id.len());
    put_text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.freeze()
}

#[must_use]
pub fn reported_conns(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = feed_prefix(slot, table::REPORTED_CONNS, feed, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// The uid of a `reported` key.
#[must_use]
pub fn parse_reported_conns(key: &Bytes) -> Option<Text> {
    Text::try_from(key.slice_ref(key.get(TABLE_BYTES + FEED_BYTES..)?)).ok()
}

#[must_use]
pub fn dead_letter(id: DeadLetterId) -> Bytes {
    let mut k = prefix(id.slot, table::DEAD_LETTER, 10);
    k.put_u64(id.index);
    k.put_u16(id.part);
    k.freeze()
}

#[must_use]
pub fn parse_dead_letter(key: &Bytes) -> Option<DeadLetterId> {
    let number = |at: usize| Some(u16::from_be_bytes(key.get(at..at + 2)?.try_into().ok()?));
    Some(DeadLetterId { slot: SlotId(number(0)?), index: super::parse_numbered(key)?, part: number(11)? })
}
