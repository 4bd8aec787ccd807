//! The read receipts of a channel, which are stored in the channel's slot (http-api 7.9).
//!
//! Each reader has one [`ReceiptRow`] per channel. A group also has one [`ReadCounts`] row, which decides when the
//! sender of a message is notified. Because that row is stored, the limit on notifications holds however slowly the
//! members read, and across restarts and leader changes.

use super::attributes::{SetAttribute, decode};
use super::command::{ApplyResult, Outcome, ReadRows};
use crate::keys::{self, table};
use crate::lists::{ChannelRecord, ListKind};
use crate::retention::SeqSet;
use crate::rows::CorruptRow;
use crate::rows::codec::{message, row};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId, kind};
use wukong_proto::Text;

// All replicas must compute the same rows, so a change of these limits needs a new command type.

/// Maximum number of ranges in a [`ReadCounts`] row.
pub const COUNT_RANGES_MAX: usize = 32;
/// Number of readers up to which each one causes a notification. Above it, only the powers of two do.
const EACH_READER_MAX: u64 = 8;
/// Maximum number of notifications that all members have read a message. The sender may or may not be among the counted
/// readers, so each of the last two members can be the one who completes the count.
const FINAL_NOTIFICATIONS_MAX: u8 = 2;

/// Returns the key range of the receipts in `channel` whose uids sort after `after`, which may be empty.
#[must_use]
pub fn receipt_range(slot: SlotId, channel: &ChannelKey, after: &str) -> (Bytes, Bytes) {
    (keys::after(&keys::receipt(slot, channel, after)), keys::prefix_range(keys::receipt(slot, channel, "")).1)
}

/// The highest seq that a user has ever marked as read in a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptRow {
    /// The seq of the last read message.
    pub read_seq: u64,
    /// The time at which `read_seq` was marked as read, in Unix milliseconds.
    pub read_at_ms: u64,
}

row!(ReceiptRow { 1 read_seq, 2 read_at_ms });

/// The numbers of readers of a group's newest messages. They include former members, so queries do not use them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadCounts {
    /// The messages up to this seq are no longer counted, and cause no notifications.
    pub floor: u64,
    /// Adjacent ranges of seqs in ascending order. The first one starts after `floor`.
    pub ranges: Vec<CountRange>,
}

/// Consecutive messages that have the same number of readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CountRange {
    /// The last seq of the range.
    pub to: u64,
    /// The number of users who have read the messages.
    pub readers: u64,
    /// The number of notifications that all members have read the messages.
    pub final_notifications: u8,
}

impl CountRange {
    /// Counts one more reader in a group of `members` users. Returns whether the senders are notified.
    fn add_reader(&mut self, members: u64) -> bool {
        self.readers = self.readers.saturating_add(1);
        let is_final = self.readers >= members.saturating_sub(1) && self.final_notifications < FINAL_NOTIFICATIONS_MAX;
        self.final_notifications += u8::from(is_final);
        is_final || self.readers <= EACH_READER_MAX || self.readers.is_power_of_two()
    }
}

impl ReadCounts {
    /// Counts one more reader for the seqs above `from` and up to `to`. Returns the seqs whose senders are notified.
    fn add_reader(&mut self, from: u64, to: u64, members: u64) -> SeqSet {
        self.split_after(from);
        self.split_after(to);
        let mut notified = Vec::new();
        let mut previous_end = self.floor;
        for range in &mut self.ranges {
            if from < range.to && range.to <= to && range.add_reader(members) {
                notified.push(previous_end + 1..range.to.saturating_add(1));
            }
            previous_end = range.to;
        }
        self.compact();
        notified.into_iter().collect()
    }

    /// Makes `seq` the end of a range, unless it is no longer counted.
    fn split_after(&mut self, seq: u64) {
        if seq > self.floor
            && let Err(index) = self.ranges.binary_search_by_key(&seq, |range| range.to)
        {
            let containing = self.ranges.get(index).copied().unwrap_or_default();
            self.ranges.insert(index, CountRange { to: seq, ..containing });
        }
    }

    /// Merges adjacent ranges with equal counts, and drops the oldest ranges above the limit.
    fn compact(&mut self) {
        self.ranges.dedup_by(|later, earlier| {
            let is_equal = (later.readers, later.final_notifications) == (earlier.readers, earlier.final_notifications);
            if is_equal {
                earlier.to = later.to;
            }
            is_equal
        });
        let excess = self.ranges.len().saturating_sub(COUNT_RANGES_MAX);
        self.floor = self.ranges.drain(..excess).next_back().map_or(self.floor, |range| range.to);
    }
}

message!(CountRange { 1 to, 2 readers, 3 final_notifications });
row!(ReadCounts { 1 floor, 2 ranges } if |row| {
    core::iter::once(row.floor).chain(row.ranges.iter().map(|range| range.to)).is_sorted_by(|a, b| a < b)
});

/// Stores a receipt if its seq is above the stored one (type 100). The outcome is [`Outcome::ReadSeqs`] if users must
/// be notified. Receipts have no change feed, because devices query them by message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvanceReceipt {
    /// The channel that was read.
    pub channel: ChannelKey,
    /// The user who has read the messages.
    pub uid: Text,
    /// The new receipt.
    pub receipt: ReceiptRow,
}

message!(AdvanceReceipt { 1 channel, 2 uid, 3 receipt });

impl SetAttribute for AdvanceReceipt {
    type Table = table::receipt::Rows;
    const TYPE: u16 = 100;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::receipt(slot, &self.channel, &self.uid)
    }

    fn other_keys(&self, slot: SlotId) -> Vec<Bytes> {
        if kind::is_two_party(self.channel.kind) {
            return Vec::new();
        }
        vec![keys::read_counts(slot, &self.channel), keys::record(slot, &self.channel)]
    }

    fn change(&self, at: (SlotId, u64), row: &mut ReceiptRow, others: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let (slot, _) = at;
        let receipt = self.receipt;
        let previous_seq = row.read_seq;
        if receipt.read_seq <= previous_seq {
            return Ok(ApplyResult::done(Vec::new()));
        }
        *row = receipt;
        let (notified, written) = if let [counts, record] = others {
            let mut counts = decode::<ReadCounts>(counts)?.unwrap_or_default();
            let members = decode::<ChannelRecord>(record)?.unwrap_or_default().list(ListKind::Members).count;
            let notified = counts.add_reader(previous_seq, receipt.read_seq, members);
            (notified, vec![table::read_counts::put(slot, &self.channel, &counts)])
        } else {
            (core::iter::once(previous_seq + 1..receipt.read_seq.saturating_add(1)).collect(), Vec::new())
        };
        let outcome = if notified.runs().is_empty() { Outcome::Done } else { Outcome::ReadSeqs(Box::new(notified)) };
        Ok(ApplyResult::new(outcome, written))
    }
}
