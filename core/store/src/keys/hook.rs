//! Keys of the hook tables: tasks, feed cursors, reported connections and dead letters. [`crate::hooks`] defines the
//! rows.
//!
//! A *feed* is one kind of event for one hook receiver, and a *hook task* records events that are still pending for a
//! feed. In all keys except those of dead letters, the feed follows the table id, so each feed can be scanned
//! separately.

use super::{prefix, put_text16, table};
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, DeadLetterId, Feed, FeedKind, Receiver, SlotId};
use wukong_proto::Text;

/// Size of the slot id and the table id at the start of a key.
const TABLE_BYTES: usize = 3;
/// Size of an encoded feed: `u16 receiver | u8 kind`.
const FEED_BYTES: usize = 3;

// In the key of a hook task, one of these tags follows the feed. It selects the layout of the rest of the key.
const TAG_LOG: u8 = 0;
const TAG_USER: u8 = 1;
const TAG_NUMBERED: u8 = 2;

fn feed_prefix(slot: SlotId, table: u8, feed: Feed, extra_capacity: usize) -> BytesMut {
    let mut k = prefix(slot, table, FEED_BYTES + extra_capacity);
    k.put_u16(feed.to.0);
    k.put_u8(feed.kind as u8);
    k
}

/// Returns the key range of a feed's rows in [`table::HOOK_TASK`] or [`table::REPORTED_CONNS`].
#[must_use]
pub fn range(slot: SlotId, table: u8, feed: Feed) -> (Bytes, Bytes) {
    let from = feed_prefix(slot, table, feed, 0);
    let mut to = from.clone();
    // A tag or a uid follows the feed. 0xff sorts after every tag. It also sorts after every uid, because 0xff never
    // occurs in UTF-8.
    to.put_u8(0xff);
    (from.freeze(), to.freeze())
}

/// Returns the key range of the hook tasks of all feeds of `receiver`.
#[must_use]
pub fn receiver_tasks(slot: SlotId, receiver: Receiver) -> (Bytes, Bytes) {
    let [first, .., last] = FeedKind::ALL.map(|kind| range(slot, table::HOOK_TASK, Feed { to: receiver, kind }));
    (first.0, last.1)
}

/// Returns the key of the hook task for a channel log. New messages are added to this task and need no row of their
/// own.
#[must_use]
pub fn log_task(slot: SlotId, feed: Feed, channel: &ChannelKey, generation: u64) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 12 + channel.id.len());
    k.put_u8(TAG_LOG);
    put_text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.put_u64(generation);
    k.freeze()
}

/// Returns the key of the hook task for a user's online status. New status events are added to this task.
#[must_use]
pub fn user_task(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 1 + uid.len());
    k.put_u8(TAG_USER);
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// Returns the key of a hook task to which no later events are added.
///
/// `index` is the index of the slot log entry that created the task. `part` distinguishes the rows that the same entry
/// created.
#[must_use]
pub fn numbered_task(slot: SlotId, feed: Feed, index: u64, part: u16) -> Bytes {
    let mut k = feed_prefix(slot, table::HOOK_TASK, feed, 11);
    k.put_u8(TAG_NUMBERED);
    k.put_u64(index);
    k.put_u16(part);
    k.freeze()
}

/// Returns the name by which a command in the slot log refers to a hook task: the task's key without the slot id and
/// table id.
///
/// Because the name omits both ids, a command cannot address a row in another slot or table.
#[must_use]
pub fn task_name(key: &Bytes) -> Bytes {
    key.slice(TABLE_BYTES..)
}

/// Returns the key of the hook task with the given name. This is the inverse of [`task_name`].
#[must_use]
pub fn task_by_name(slot: SlotId, name: &[u8]) -> Bytes {
    let mut k = prefix(slot, table::HOOK_TASK, name.len());
    k.put_slice(name);
    k.freeze()
}

/// Returns the key of the row that holds the highest seq of `channel` that was enqueued for `feed`.
#[must_use]
pub fn cursor(slot: SlotId, feed: Feed, channel: &ChannelKey) -> Bytes {
    let mut k = feed_prefix(slot, table::FEED_CURSOR, feed, 3 + channel.id.len());
    put_text16(&mut k, &channel.id);
    k.put_u8(channel.kind);
    k.freeze()
}

/// Returns the key of the row that lists the connections of `uid` that were reported as online to `feed`.
#[must_use]
pub fn reported_conns(slot: SlotId, feed: Feed, uid: &str) -> Bytes {
    let mut k = feed_prefix(slot, table::REPORTED_CONNS, feed, uid.len());
    k.put_slice(uid.as_bytes());
    k.freeze()
}

/// Returns the uid in a [`reported_conns`] key, or `None` if the key is malformed.
#[must_use]
pub fn parse_reported_conns(key: &Bytes) -> Option<Text> {
    Text::try_from(key.slice_ref(key.get(TABLE_BYTES + FEED_BYTES..)?)).ok()
}

/// Returns the key of a dead letter. The key contains all parts of `id`, including the slot.
#[must_use]
pub fn dead_letter(id: DeadLetterId) -> Bytes {
    let mut k = prefix(id.slot, table::DEAD_LETTER, 10);
    k.put_u64(id.index);
    k.put_u16(id.part);
    k.freeze()
}

/// Returns the id in a [`dead_letter`] key, or `None` if the key is too short.
#[must_use]
pub fn parse_dead_letter(key: &Bytes) -> Option<DeadLetterId> {
    let number = |at: usize| Some(u16::from_be_bytes(key.get(at..at + 2)?.try_into().ok()?));
    Some(DeadLetterId { slot: SlotId(number(0)?), index: super::parse_numbered(key)?, part: number(11)? })
}
