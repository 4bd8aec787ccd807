//! The read receipts of a channel, which are stored in the channel's slot (http-api 7.9).
//!
//! Each reader has one [`ReceiptRow`] per channel. A group also has one [`ReadCounts`] row, which decides when the
//! sender of a message is notified. Because that row is stored, the limit on notifications holds however slowly the
//! members read, and across restarts and leader changes.

use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys::{self, table};
use crate::lists::{ChannelRecord, ListKind};
use crate::retention::SeqSet;
use crate::rows::{CorruptRow, RowFormat, RowReader, get_channel, get_vec, put_channel, put_text, put_u64, put_vec};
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

/// Returns the key of the receipt of `uid` in `channel`. `slot` is the channel's slot.
#[must_use]
pub fn receipt_key(slot: SlotId, channel: &ChannelKey, uid: &str) -> Bytes {
    [&keys::channel(slot, table::RECEIPT, channel)[..], uid.as_bytes()].concat().into()
}

/// Returns the key range of the receipts in `channel` whose uids sort after `after`, which may be empty.
#[must_use]
pub fn receipt_range(slot: SlotId, channel: &ChannelKey, after: &str) -> (Bytes, Bytes) {
    (keys::after(&receipt_key(slot, channel, after)), keys::message_rows_range(slot, table::RECEIPT, channel).1)
}

/// Returns the channel and the uid in a [`receipt_key`], or `None` if the key is malformed.
#[must_use]
pub fn parse_receipt_key(key: &Bytes) -> Option<(ChannelKey, Text)> {
    let channel = keys::parse_message_row(key)?;
    // Skip the slot id (2 bytes), table id (1), id length (2), channel id and channel type (1).
    let uid = Text::try_from(key.slice(6 + channel.id.len()..)).ok()?;
    Some((channel, uid))
}

/// Returns the key of the [`ReadCounts`] row of `channel`.
#[must_use]
pub fn counts_key(slot: SlotId, channel: &ChannelKey) -> Bytes {
    keys::channel(slot, table::READ_COUNTS, channel)
}

/// The highest seq that a user has ever marked as read in a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptRow {
    /// The seq of the last read message.
    pub read_seq: u64,
    /// The time at which `read_seq` was marked as read, in Unix milliseconds.
    pub read_at_ms: u64,
}

impl RowFormat for ReceiptRow {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.read_seq, out);
        put_u64(self.read_at_ms, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { read_seq: r.u64()?, read_at_ms: r.u64()? })
    }
}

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
        let (mut notified, mut previous_end) = (Vec::new(), self.floor);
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

impl RowFormat for ReadCounts {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.floor, out);
        put_vec(&self.ranges, out, |range, out| {
            put_u64(range.to, out);
            put_u64(range.readers, out);
            out.push(range.final_notifications);
        });
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let floor = r.u64()?;
        let ranges = get_vec(r, |r| Ok(CountRange { to: r.u64()?, readers: r.u64()?, final_notifications: r.u8()? }))?;
        let is_ascending =
            core::iter::once(floor).chain(ranges.iter().map(|range| range.to)).is_sorted_by(|a, b| a < b);
        if is_ascending { Ok(Self { floor, ranges }) } else { Err(CorruptRow) }
    }
}

/// A change of the receipts in a channel's slot. "Type N" is the command's type number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiptCommand {
    /// Stores a receipt if its seq is above the stored one (type 100). The outcome is [`Outcome::ReadSeqs`] if users
    /// must be notified.
    Advance {
        /// The channel that was read.
        channel: ChannelKey,
        /// The user who has read the messages.
        uid: Text,
        /// The new receipt.
        receipt: ReceiptRow,
    },
    /// Deletes rows (type 101).
    Purge {
        /// The channel and the uid of each receipt to delete.
        receipts: Vec<(ChannelKey, Text)>,
        /// The channels whose [`ReadCounts`] rows are deleted.
        counts: Vec<ChannelKey>,
    },
}

impl SlotCommand for ReceiptCommand {
    fn kind(&self) -> u16 {
        match self {
            Self::Advance { .. } => 100,
            Self::Purge { .. } => 101,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Advance { channel, uid, receipt } => {
                put_channel(channel, out);
                put_text(out, uid);
                receipt.encode_body(out);
            }
            Self::Purge { receipts, counts } => {
                put_vec(receipts, out, |(channel, uid), out| {
                    put_channel(channel, out);
                    put_text(out, uid);
                });
                put_vec(counts, out, put_channel);
            }
        }
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        Ok(Some(match kind {
            100 => Self::Advance { channel: get_channel(r)?, uid: r.text()?, receipt: ReceiptRow::decode_body(r)? },
            101 => Self::Purge {
                receipts: get_vec(r, |r| Ok((get_channel(r)?, r.text()?)))?,
                counts: get_vec(r, get_channel)?,
            },
            _ => return Ok(None),
        }))
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Advance { channel, uid, .. } if kind::is_two_party(channel.kind) => {
                vec![receipt_key(slot, channel, uid)]
            }
            Self::Advance { channel, uid, .. } => {
                vec![receipt_key(slot, channel, uid), counts_key(slot, channel), keys::record(slot, channel)]
            }
            Self::Purge { receipts, counts } => {
                let receipts = receipts.iter().map(|(channel, uid)| receipt_key(slot, channel, uid));
                let mut keys: Vec<_> = receipts.chain(counts.iter().map(|channel| counts_key(slot, channel))).collect();
                keys.sort_unstable();
                keys.dedup();
                keys
            }
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let Self::Advance { channel, uid, receipt } = self else {
            return Ok(ApplyResult::done(self.read_keys(slot).into_iter().map(|key| (key, None)).collect()));
        };
        let previous_seq = rows[0].as_ref().map(ReceiptRow::decode).transpose()?.unwrap_or_default().read_seq;
        if receipt.read_seq <= previous_seq {
            return Ok(ApplyResult::done(Vec::new()));
        }
        let mut written = vec![(receipt_key(slot, channel, uid), Some(receipt.to_bytes()))];
        let notified: SeqSet = if kind::is_two_party(channel.kind) {
            core::iter::once(previous_seq + 1..receipt.read_seq.saturating_add(1)).collect()
        } else {
            let mut counts = rows[1].as_ref().map(ReadCounts::decode).transpose()?.unwrap_or_default();
            let record = rows[2].as_ref().map(ChannelRecord::decode).transpose()?.unwrap_or_default();
            let notified = counts.add_reader(previous_seq, receipt.read_seq, record.list(ListKind::Members).count);
            written.push((counts_key(slot, channel), Some(counts.to_bytes())));
            notified
        };
        let outcome = if notified.runs().is_empty() { Outcome::Done } else { Outcome::ReadSeqs(Box::new(notified)) };
        Ok(ApplyResult::new(outcome, written))
    }
}
