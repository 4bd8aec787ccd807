//! Keys of what is owed to receivers. All but those of dead letters begin with the feed, so that each feed is read by itself.

use super::{start, table, text16};
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, Feed, LetterId, SlotId};
use wukong_proto::Text;

/// The slot and the table.
const TABLE_BYTES: usize = 3;
const FEED_BYTES: usize = 3;

/// The byte behind the feed in the key of a debt.
const OF_LOG: u8 = 0;
const OF_USER: u8 = 1;
const NUMBERED: u8 = 2;

fn of_feed(slot: SlotId, table: u8, feed: Feed, more: usize) -> BytesMut {
    let mut k = start(slot, table, FEED_BYTES + more);
    k.put_u16(feed.to.0);
    k.put_u8(feed.kind as u8);
    k
}

/// The range of a feed's rows of `DEBT` or `REPORTED`.
#[must_use]
pub fn range(slot: SlotId, table: u8, feed: Feed) -> (Bytes, Bytes) {
    let from = of_feed(slot, table, feed, 0);
    let mut to = from.clone();
    // No uid begins with this: it is not UTF-8.
    to.put_u8(0xff);
    (from.freeze(), to.freeze())
}

/// The debt that grows with a log.
#[must_use]
pub fn debt_of_log(slot: SlotId, feed: Feed, channel: &ChannelKey, generation: u64) -> Bytes {
    let mut k = of_feed(slot, table::DEBT, feed, 12 + channel.id.len());
    k.put_u8(OF_LOG);
    text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.put_u64(generation);
    k.freeze()
}

/// The debt that grows with a user's status lines.
#[must_use]
pub fn debt_of_user(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = of_feed(slot, table::DEBT, feed, 1 + uid.len());
    k.put_u8(OF_USER);
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// A debt that does not grow, by the entry that made it.
#[must_use]
pub fn debt_numbered(slot: SlotId, feed: Feed, index: u64, part: u16) -> Bytes {
    let mut k = of_feed(slot, table::DEBT, feed, 11);
    k.put_u8(NUMBERED);
    k.put_u64(index);
    k.put_u16(part);
    k.freeze()
}

/// What a command calls a debt: its key without slot and table, so that no command reaches beyond them.
#[must_use]
pub fn debt_name(key: &Bytes) -> Bytes {
    key.slice(TABLE_BYTES..)
}

#[must_use]
pub fn debt_named(slot: SlotId, name: &[u8]) -> Bytes {
    let mut k = start(slot, table::DEBT, name.len());
    k.put_slice(name);
    k.freeze()
}

#[must_use]
pub fn cursor(slot: SlotId, feed: Feed, channel: &ChannelKey) -> Bytes {
    let mut k = of_feed(slot, table::FEED_CURSOR, feed, 3 + channel.id.len());
    text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.freeze()
}

#[must_use]
pub fn reported(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = of_feed(slot, table::REPORTED, feed, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// The uid of a `reported` key.
#[must_use]
pub fn parse_reported(key: &Bytes) -> Option<Text> {
    Text::try_from(key.slice_ref(key.get(TABLE_BYTES + FEED_BYTES..)?)).ok()
}

#[must_use]
pub fn letter(id: LetterId) -> Bytes {
    let mut k = start(id.slot, table::LETTER, 10);
    k.put_u64(id.index);
    k.put_u16(id.part);
    k.freeze()
}

#[must_use]
pub fn parse_letter(key: &Bytes) -> Option<LetterId> {
    let number = |at: usize| Some(u16::from_be_bytes(key.get(at..at + 2)?.try_into().ok()?));
    Some(LetterId { slot: SlotId(number(0)?), index: super::parse_owed(key)?, part: number(11)? })
}
