//! Computes a head row from the other rows of its log (`repair.rs`).
//!
//! The replica must not forget an entry that it has acknowledged, nor count one as committed that is not. Its own rows
//! therefore decide where the log ends, and the *copy*, which is the head row of another replica, may be ahead or
//! behind:
//!
//! - A quiesced log is committed and distributed. It extends to its last row, and to the highest seq in its sender
//!   rows. Either is enough, so the log may end in a corrupt block.
//! - A dirty log is committed up to the highest seq in its sender rows, and the rows above it have no gap. It counts as
//!   distributed as far as the copy does, and up to its last pruned message.
//! - Deleted messages may have neither row, so the log also extends over the deleted seqs that follow, unless the
//!   copy's epoch markers show that it never had them. The replica must have applied these deletions. If the copy is
//!   too old to show that, the replica treats them as uncommitted: its log becomes dirty, and gets a tombstone for each
//!   missing row. If these have the wrong epoch, a quorum has a later one, so this log is not elected.
//!
//! The copy describes the messages that both logs have committed. The other messages are read from the log.

use super::summarize_message;
use super::target::write_senders;
use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange, decode_row};
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::{ChannelKey, Position};
use crate::output::PersistClass;
use crate::raft::Log;
use crate::store::limits::UNCOUNTED_RUNS_MAX;
use crate::store::retention::SeqSet;
use crate::store::rows::{ChannelHead, Counter, LogCheckpoint, RowFormat};
use crate::store::{Family, Page, Query, QueryResult, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The rows of a log that are read before its head row is rebuilt.
#[derive(Clone, Debug)]
pub(super) struct StoredLog {
    pub id: LogId,
    pub channel: ChannelKey,
    pub is_dirty: bool,
    /// The epoch markers.
    pub epochs: Log,
    /// The seq of the last row, 0 if there is no row, or `None` if the end of the log is unreadable.
    pub last_row: Option<u64>,
    pub deleted: SeqSet,
}

/// Reads the sender rows of a log, and then the messages that the copy does not describe.
#[derive(Clone, Debug)]
pub(super) struct HeadBuilder {
    log: StoredLog,
    /// The new head row, which starts as the copy.
    head: ChannelHead,
    /// The last [`LogCheckpoint::MARKERS_MAX`] epoch markers of the copy, if they are known.
    copy_epochs: Option<Log>,
    /// The highest seq in the sender rows so far. `None` once these rows are read.
    last_sent: Option<u64>,
    /// The seq up to which the sender rows are complete. Those of a dirty log may lack committed, deleted messages.
    senders_to: u64,
    /// The deleted seqs above the `distributed` watermark for which no row has been found yet.
    missing: SeqSet,
}

/// The next query, or the generation of the log once its head row is in the write batch. `None` if the head row cannot
/// be rebuilt from this copy.
type BuildStep = Option<ControlFlow<u64, Query>>;

impl HeadBuilder {
    /// Returns a builder and its first query. `copy` has the channel number of `log`.
    pub fn start(ctx: &Ctx, log: StoredLog, copy: ChannelHead, checkpoint: Option<LogCheckpoint>) -> (Self, Query) {
        // Two logs that have the same last marker have the same markers.
        let copy_epochs = match checkpoint {
            Some(checkpoint) => Some(Log::recover(Position::default(), checkpoint.markers, copy.end.index)),
            None => Some(log.epochs.clone()).filter(|epochs| epochs.end().epoch == copy.end.epoch),
        };
        let missing = SeqSet::default();
        let builder = Self { log, head: copy, copy_epochs, last_sent: Some(0), senders_to: 0, missing };
        let query = builder.senders_query(ctx, None);
        (builder, query)
    }

    /// Handles the result of the last query.
    pub fn on_loaded(&mut self, ctx: &mut Ctx, result: QueryResult) -> BuildStep {
        let page = result.into_page().ok();
        let Some(previous) = self.last_sent.take() else { return self.on_messages(ctx, page?) };
        let last_sent = page.as_ref().and_then(|(rows, _)| {
            rows.iter().try_fold(previous, |last, (_, row)| Some(last.max(Counter::decode(row).ok()?.value)))
        });
        if let Some((rows, true)) = page.filter(|_| last_sent.is_some()) {
            self.last_sent = last_sent;
            return Some(ControlFlow::Continue(self.senders_query(ctx, Some(&rows.last()?.0))));
        }
        let copy_hw = self.head.hw;
        self.set_positions(last_sent)?;
        cover!(ctx, "rebuilt log has an unreadable end", self.log.last_row.is_none());
        cover!(ctx, "rebuilt log is dirty", self.log.is_dirty);
        cover!(ctx, "rebuilt log is behind its copy", self.head.end.index < copy_hw);
        cover!(ctx, "rebuilt log is ahead of its copy", self.head.hw > copy_hw);
        cover!(ctx, "rebuilt log extends over deleted seqs", self.log.last_row.max(last_sent) < Some(self.head.hw));
        self.senders_to = last_sent.filter(|_| self.log.is_dirty).unwrap_or(self.head.hw);
        let first_unknown = self.keep_silent_runs(copy_hw.min(self.senders_to).min(self.missing.first_inside(1) - 1));
        self.read_messages(ctx, first_unknown)
    }

    fn senders_query(&self, ctx: &Ctx, after: Option<&Bytes>) -> Query {
        let (from, to) = keys::index_range(self.log.id.slot, keys::table::SENDER, self.log.id.channel_no);
        let range = (after.map_or(from, keys::after), to);
        Query::page(Family::Index, range, ctx.config.page_sizes.log, limits::SYNC_INDEX_PAGE_BYTES)
    }

    /// Replaces the positions of the copy with those of the log. `last_sent` is `None` if a sender row is corrupt.
    fn set_positions(&mut self, last_sent: Option<u64>) -> Option<()> {
        let StoredLog { is_dirty, epochs, last_row, deleted, .. } = &self.log;
        let last_marker = epochs.markers().last().map_or(0, |(_, at)| *at);
        let committed = if *is_dirty { last_sent? } else { last_row.or(last_sent)?.max(last_marker) };
        let deleted_to = deleted.first_outside(committed.checked_add(1)?) - 1;
        // The log would lose a committed message, whose row or deletion this replica lacks.
        if last_sent > Some(deleted_to) {
            return None;
        }
        let (hw, mut index) = self.extend_over_deleted(last_sent.unwrap_or(0).max(committed), deleted_to);
        if *is_dirty || index > hw {
            index = index.max((*last_row)?);
        }
        let distributed = if *is_dirty { hw.min(self.head.distributed) } else { hw };
        // A redelivery must end at a row.
        if distributed < hw && *last_row < Some(hw) && !deleted.contains(hw) {
            return None;
        }
        self.missing = deleted.difference(&core::iter::once(1..distributed + 1).collect(), index);
        self.head.epoch = epochs.end().epoch;
        self.head.end = Position { epoch: self.head.epoch, index };
        self.head.hw = hw;
        self.head.distributed = distributed;
        Some(())
    }

    /// Returns the high watermark and the end of a log that is committed up to `from`. The seqs above `from` are
    /// deleted up to `to`. The high watermark is below the end if the copy is too old to show their epochs.
    fn extend_over_deleted(&self, from: u64, to: u64) -> (u64, u64) {
        let has_markers =
            |copy: &&Log| copy.markers().len() < LogCheckpoint::MARKERS_MAX || copy.markers()[0].1 <= from;
        let Some(copy) = self.copy_epochs.as_ref().filter(has_markers) else { return (from, to) };
        let own = &self.log.epochs;
        let boundaries = own.markers().iter().chain(copy.markers()).map(|(_, at)| *at).chain([from]);
        let diverges = |at: &u64| (from..to).contains(at) && own.epoch_of(at + 1) != copy.epoch_of(at + 1);
        let end = boundaries.filter(diverges).min().unwrap_or(to);
        if to.min(end + 1) <= self.head.distributed { (end, end) } else { (from.max(self.head.distributed), to) }
    }

    /// Keeps the copy's silent messages up to the seq `last`. Returns the first seq that the result does not describe.
    fn keep_silent_runs(&mut self, last: u64) -> u64 {
        let is_full = |head: &ChannelHead| head.silent.runs().len() >= UNCOUNTED_RUNS_MAX;
        let was_full = is_full(&self.head);
        self.head.record_silence(last + 1, false, last);
        // The removed runs may have displaced older ones.
        if was_full && !is_full(&self.head) {
            self.head.silent = SeqSet::default();
            return 1;
        }
        last + 1
    }

    fn read_messages(&mut self, ctx: &mut Ctx, from: u64) -> BuildStep {
        let seqs = SeqRange::ascending(from, self.head.end.index);
        if seqs.len() == 0 {
            return self.write(ctx).map(|()| ControlFlow::Break(self.head.generation));
        }
        let sizes = &ctx.config.page_sizes;
        Some(ControlFlow::Continue(self.log.id.scan(seqs, sizes.log, sizes.sync_bytes as usize)))
    }

    fn on_messages(&mut self, ctx: &mut Ctx, (rows, more): Page) -> BuildStep {
        let mut records: Vec<Record> = rows.iter().map(|row| decode_row(row).ok()).collect::<Option<_>>()?;
        let last_seq = records.last().map_or(0, |record| record.seq);
        let hw = self.head.hw;
        let found = records.iter().map(|record| record.seq).collect();
        self.missing = self.missing.difference(&found, self.head.end.index);
        records.iter().for_each(|record| summarize_message(&mut self.head, record, hw.min(record.seq)));
        records.retain(|record| self.senders_to < record.seq && record.seq <= hw && !record.is_tombstone());
        if !records.is_empty() {
            write_senders(ctx, self.log.id, &records);
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
        self.read_messages(ctx, if more { last_seq } else { self.head.end.index } + 1)
    }

    /// Adds the head row and the tombstones to the write batch. Returns `None` if too many rows are missing.
    ///
    /// The write must be atomic, because all rows of a quiesced log count as committed.
    fn write(&mut self, ctx: &mut Ctx) -> Option<()> {
        let StoredLog { id: LogId { slot, channel_no }, ref channel, ref epochs, .. } = self.log;
        // Only distributed messages are pruned.
        let pruned = self.missing.difference(&SeqSet::default(), self.head.hw);
        self.head.distributed = self.head.distributed.max(pruned.last());
        let uncommitted = self.missing.difference(&pruned, self.head.end.index);
        let missing = uncommitted.runs().iter().cloned().flatten();
        if missing.clone().nth(limits::REBUILD_TOMBSTONES_MAX).is_some() {
            return None;
        }
        let batch = ctx.batch();
        for seq in missing {
            let tombstone = Record::tombstone(seq, epochs.epoch_of(seq));
            batch.put_with(Family::Log, &keys::log(slot, channel_no, seq), |out| tombstone.encode(out));
        }
        if !uncommitted.runs().is_empty() {
            batch.put(Family::Raft, &keys::dirty(slot, channel), &[]);
            // This replica may have pruned these seqs before.
            batch.delete(Family::Raft, &keys::pruned(slot, self.head.generation));
        }
        batch.put_with(Family::Raft, &keys::head(slot, channel), |out| self.head.encode(out));
        Some(())
    }
}
