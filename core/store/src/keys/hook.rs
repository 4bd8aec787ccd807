//! Keys of the hook tables: tasks, feed cursors, reported connections and dead letters. [`crate::hooks`] defines the
//! rows.
//!
//! A *feed* is one kind of event for one hook receiver, and a *hook task* records events that are still pending for a
//! feed. In all keys except those of dead letters, the feed follows the table id, so each feed can be scanned
//! separately.

use super::{prefix, put_text16, table};
use bytes::{BufMut, Bytes, BytesMut};
use wukong_base::ids::{ChannelKey, DeadLetterId, Feed, FeedKind, Receiver, SlotId};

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
    super::prefix_range(feed_prefix(slot, table, feed, 0).freeze())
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

/// Returns the key of a dead letter. The key contains all parts of `id`, including the slot.
#[must_use]
pub fn dead_letter(id: DeadLetterId) -> Bytes {
    super::dead_letter(id.slot, id.index, id.part)
}

/// Returns the id in a [`dead_letter`] key, or `None` if the key is too short.
#[must_use]
pub fn parse_dead_letter(key: &Bytes) -> Option<DeadLetterId> {
    let (index, part) = table::dead_letter::parse(key)?;
    Some(DeadLetterId { slot: SlotId(u16::from_be_bytes(*key.first_chunk()?)), index, part })
}
