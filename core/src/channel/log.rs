//! Access to the stored log of a channel: the queries for its rows, their decoding, and the rules that hide messages.
//!
//! Every read of messages passes through a [`LogReader`], which applies these rules:
//!
//! - A *deleted* message is hidden from all readers (semantics 6.9). This includes erased messages, because an erasure
//!   also deletes them.
//! - A message with an *audience* is visible only to the users in that audience (semantics 4.11.7). A user without
//!   access to the channel sees only the messages whose audience includes that user (decisions D21).
//! - An *expired* message is hidden, except from the server's own reads for hooks and deletions (semantics 6.6.3).
//!
//! Messages that are loaded to be pushed again have no single viewer, so [`decode_for_push`] applies only the first
//! rule.

use super::Channel;
use super::deleted_seqs::DeletedSeqs;
use super::limits;
use crate::ctx::Ctx;
use crate::ids::{ChannelNo, SlotId};
use crate::shard_msg::{ReadJob, ReadKind};
use crate::store::retention::Deletions;
use crate::store::rows::{CorruptRow, RowFormat};
use crate::store::updates::{UpdateRow, parse_update_seq};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// The inclusive range of seqs `lo..=hi`, scanned from `lo`, or from `hi` if `reverse` is set.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeqRange {
    pub lo: u64,
    pub hi: u64,
    pub reverse: bool,
}

impl SeqRange {
    pub const fn ascending(lo: u64, hi: u64) -> Self {
        Self { lo, hi, reverse: false }
    }

    pub const fn descending(lo: u64, hi: u64) -> Self {
        Self { lo, hi, reverse: true }
    }

    pub const fn len(self) -> u64 {
        (self.hi + 1).saturating_sub(self.lo)
    }

    /// Returns the seq at which a scan starts.
    pub const fn first(self) -> u64 {
        if self.reverse { self.hi } else { self.lo }
    }

    /// Returns the number of seqs that come before `seq` in scan order.
    pub const fn offset_of(self, seq: u64) -> u64 {
        if self.reverse { self.hi.saturating_sub(seq) } else { seq.saturating_sub(self.lo) }
    }

    /// Removes and returns up to `count` seqs from the start of the scan order.
    pub fn take(&mut self, count: u64) -> Self {
        let original = *self;
        let count = count.min(self.len());
        if self.reverse {
            self.hi -= count;
            Self { lo: self.hi + 1, ..original }
        } else {
            self.lo += count;
            Self { hi: self.lo - 1, ..original }
        }
    }
}

/// Identifies the rows of one log in the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogId {
    pub slot: SlotId,
    pub channel_no: ChannelNo,
}

impl LogId {
    fn key(self, seq: u64) -> Bytes {
        Bytes::copy_from_slice(&keys::log(self.slot, self.channel_no, seq))
    }

    /// Returns the query for the row of `seq`.
    pub fn get(self, seq: u64) -> Query {
        Query::Get { family: Family::Log, key: self.key(seq) }
    }

    /// Returns the query for the first page of the rows of `seqs`.
    pub fn scan(self, seqs: SeqRange, rows_max: u32, bytes_max: usize) -> Query {
        let from = self.key(seqs.lo);
        let to = self.key(seqs.hi.saturating_add(1));
        Query::Range { family: Family::Log, from, to, rows_max, bytes_max: bytes_max as u32, reverse: seqs.reverse }
    }
}

/// Decodes one row of a page that [`LogId::scan`] returned.
pub(super) fn decode_row((key, row): &(Bytes, Bytes)) -> Result<Record, CorruptRow> {
    Record::decode(keys::parse_log_seq(key).ok_or(CorruptRow)?, row)
}

/// Decodes the result of [`LogId::get`] for `seq`. Returns `None` if the log has no such row.
pub(super) fn decode_point(seq: u64, result: Option<QueryResult>) -> Result<Option<Record>, CorruptRow> {
    let row = result.ok_or(CorruptRow)?.into_row().map_err(|_| CorruptRow)?;
    row.map(|row| Record::decode(seq, &row)).transpose()
}

/// Returns the query for the first page of the edits and recalls of `seqs`, in the log with this slot and generation.
pub(super) fn update_scan((slot, generation): (SlotId, u64), seqs: SeqRange, rows_max: u32, bytes_max: usize) -> Query {
    let from = keys::message_update(slot, generation, seqs.lo);
    let to = keys::message_update(slot, generation, seqs.hi.saturating_add(1));
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max: bytes_max as u32, reverse: seqs.reverse }
}

/// Decodes one row of a page that [`update_scan`] returned, with the seq of its message.
pub(super) fn decode_update((key, row): &(Bytes, Bytes)) -> Result<(u64, UpdateRow), CorruptRow> {
    Ok((parse_update_seq(key).ok_or(CorruptRow)?, UpdateRow::decode(row)?))
}

/// Whether a read may return a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Visible,
    /// The message would be visible if it had not expired.
    Expired,
    /// The message is deleted, or the viewer is not allowed to see it.
    Hidden,
}

/// The committed part of a log as one read sees it.
#[derive(Clone, Debug)]
pub(super) struct LogReader {
    pub id: LogId,
    /// The last committed seq that the read may return.
    pub last_seq: u64,
    pub deleted: DeletedSeqs,
}

impl LogReader {
    /// Returns whether `seq` is committed and not deleted.
    pub fn contains(&self, seq: u64) -> bool {
        (1..=self.last_seq).contains(&seq) && !self.deleted.contains(seq)
    }

    /// Decides whether `job` may return `record`.
    pub fn visibility(&self, ctx: &Ctx, job: &ReadJob, record: &Record) -> Visibility {
        let is_deleted = self.deleted.contains(record.seq);
        let is_expired = ctx.age_clock().has_expired(record) && !matches!(job.kind, ReadKind::Log { .. });
        if is_deleted || !job.is_visible(record) {
            Visibility::Hidden
        } else if is_expired {
            Visibility::Expired
        } else {
            Visibility::Visible
        }
    }
}

impl Channel {
    pub(super) fn log_id(&self) -> LogId {
        LogId { slot: self.slot, channel_no: self.channel_no() }
    }

    /// Returns the queries that load the first messages of `seqs` for a push: a page of the log, and the deleted seqs
    /// and the updates if there may be any.
    pub(super) fn push_queries(&self, ctx: &Ctx, seqs: Range<u64>) -> Vec<Query> {
        let head = self.replica.head();
        let seqs = SeqRange::ascending(seqs.start, seqs.end - 1);
        let page = self.log_id().scan(seqs, ctx.config.page_sizes.push, limits::APPEND_BYTES_MAX);
        if !head.has_deletions() {
            return alloc::vec![page];
        }
        let generation = head.row().generation;
        let updates = update_scan((self.slot, generation), seqs, ctx.config.page_sizes.push, limits::APPEND_BYTES_MAX);
        alloc::vec![page, Query::Get { family: Family::Meta, key: keys::deletions(self.slot, generation) }, updates]
    }
}

/// Decodes the results of [`Channel::push_queries`]. A deleted message becomes a tombstone, which lets the push advance
/// `distributed` but is not written to any client. Seqs that a restore skipped or omitted have no row, so the result
/// can have gaps. Returns `None` if the read failed or a row is corrupt.
pub(super) fn decode_for_push(results: Option<Vec<QueryResult>>) -> Option<Vec<Record>> {
    let mut results = results?.into_iter();
    let (rows, _) = results.next()?.into_page().ok()?;
    let deletions = results.next().map(|row| QueryResult::decode_row::<Deletions>(Some(row))).transpose().ok()?;
    let deleted = deletions.flatten().map(|row| row.seqs).unwrap_or_default();
    let decode = |row| {
        let record = decode_row(row).ok()?;
        Some(if deleted.contains(record.seq) { Record::tombstone(record.seq, record.epoch) } else { record })
    };
    let mut records: Vec<Record> = rows.iter().map(decode).collect::<Option<_>>()?;
    let (updates, more) = results.next().map(QueryResult::into_page).transpose().ok()?.unwrap_or_default();
    let mut last_update = 0;
    for row in &updates {
        let (seq, update) = decode_update(row).ok()?;
        records.iter_mut().filter(|record| record.seq == seq).for_each(|record| update.apply_to(record));
        last_update = seq;
    }
    // The messages after the page of updates are loaded again later.
    records.retain(|record| !more || record.seq <= last_update);
    Some(records)
}

#[cfg(test)]
mod tests {
    use super::SeqRange;

    #[test]
    fn seq_range_is_consumed_in_scan_order() {
        let bounds = |seqs: SeqRange| (seqs.lo, seqs.hi);
        let (mut up, mut down) = (SeqRange::ascending(1, 5), SeqRange::descending(1, 5));
        assert_eq!((bounds(up.take(2)), up.first(), up.offset_of(4)), ((1, 2), 3, 1));
        assert_eq!((bounds(down.take(2)), down.first(), down.offset_of(1)), ((4, 5), 3, 2));
        assert_eq!((up.take(9).len(), up.len(), down.take(9).len(), down.len()), (3, 0, 3, 0));
    }
}
