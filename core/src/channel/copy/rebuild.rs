//! Computes a head row from the other rows of its log (`repair.rs`).
//!
//! The replica must not forget an entry that it has acknowledged, nor count one as committed that is not. Its own rows
//! therefore decide where the log ends, and the *copy*, which is the head row of another replica, may be ahead or
//! behind:
//!
//! - A quiesced log is committed and distributed. It extends to its last row, and to the highest seq in its sender
//!   rows. Either is enough, so the log may end in a corrupt block.
//! - A dirty log is committed up to the highest seq in its sender rows, and the rows above it have no gap. It counts as
//!   distributed only as far as the copy does.
//! - Deleted messages may have neither row, so the log also extends over the deleted seqs that follow, unless the
//!   copy's epoch markers show that it never had them. The replica must have applied these deletions. If the copy is
//!   too old to show that, they count as uncommitted in a dirty log, which must have every row above its commit index.
//!
//! The copy describes the messages that both logs have committed. The other messages are read from the log.

use super::summarize_message;
use super::target::write_senders;
use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange, decode_row};
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::Position;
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
    /// The number of rows above the high watermark that must still be found, to rule out a gap.
    required_rows: u64,
}

/// The finished head row or the next query. `None` if the head row cannot be rebuilt from this copy.
type BuildStep = Option<ControlFlow<ChannelHead, Query>>;

impl HeadBuilder {
    /// Returns a builder and its first query. `copy` has the channel number of `log`.
    pub fn start(ctx: &Ctx, log: StoredLog, copy: ChannelHead, checkpoint: Option<LogCheckpoint>) -> (Self, Query) {
        // Two logs that have the same last marker have the same markers.
        let copy_epochs = match checkpoint {
            Some(checkpoint) => Some(Log::recover(Position::default(), checkpoint.markers, copy.end.index)),
            None => Some(log.epochs.clone()).filter(|epochs| epochs.end().epoch == copy.end.epoch),
        };
        let builder = Self { log, head: copy, copy_epochs, last_sent: Some(0), senders_to: 0, required_rows: 0 };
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
        let first_unknown = self.keep_silent_runs(copy_hw.min(self.senders_to));
        Some(self.read_messages(ctx, first_unknown))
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
        let mut hw = last_sent.unwrap_or(0).max(committed);
        match self.shared_end(hw, deleted_to) {
            Some(end) => hw = end,
            None => self.required_rows = last_row.filter(|last| *is_dirty && *last >= deleted_to)? - hw,
        }
        let mut index = hw;
        let mut distributed = hw;
        if *is_dirty {
            index = hw.max((*last_row)?);
            distributed = hw.min(self.head.distributed);
            // A redelivery must end at a row.
            if distributed < index && *last_row < Some(index) {
                return None;
            }
        }
        self.head.epoch = epochs.end().epoch;
        self.head.end = Position { epoch: self.head.epoch, index };
        self.head.hw = hw;
        self.head.distributed = distributed;
        Some(())
    }

    /// Returns the highest seq in `from..=to` up to which the epoch markers of the log are those of the committed
    /// entries. The markers must be equal up to `from`. Returns `None` if the copy cannot decide.
    fn shared_end(&self, from: u64, to: u64) -> Option<u64> {
        if from == to {
            return Some(to);
        }
        let own = &self.log.epochs;
        let copy = self.copy_epochs.as_ref()?;
        let boundaries = own.markers().iter().chain(copy.markers()).map(|(_, at)| *at).chain([from]);
        let diverges = |at: &u64| (from..to).contains(at) && own.epoch_of(at + 1) != copy.epoch_of(at + 1);
        let end = boundaries.filter(diverges).min().unwrap_or(to);
        let has_markers = copy.markers().len() < LogCheckpoint::MARKERS_MAX || copy.markers()[0].1 <= from;
        (has_markers && to.min(end + 1) <= self.head.distributed).then_some(end)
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

    fn read_messages(&self, ctx: &Ctx, from: u64) -> ControlFlow<ChannelHead, Query> {
        let seqs = SeqRange::ascending(from, self.head.end.index);
        if seqs.len() == 0 {
            return ControlFlow::Break(self.head.clone());
        }
        let sizes = &ctx.config.page_sizes;
        ControlFlow::Continue(self.log.id.scan(seqs, sizes.log, sizes.sync_bytes as usize))
    }

    fn on_messages(&mut self, ctx: &mut Ctx, (rows, more): Page) -> BuildStep {
        let mut records: Vec<Record> = rows.iter().map(|row| decode_row(row).ok()).collect::<Option<_>>()?;
        let last_seq = records.last().map_or(0, |record| record.seq);
        let hw = self.head.hw;
        let uncommitted = records.iter().filter(|record| record.seq > hw).count();
        self.required_rows = self.required_rows.saturating_sub(uncommitted as u64);
        if !more && self.required_rows > 0 {
            return None;
        }
        records.iter().for_each(|record| summarize_message(&mut self.head, record, hw.min(record.seq)));
        records.retain(|record| self.senders_to < record.seq && record.seq <= hw && !record.is_tombstone());
        if !records.is_empty() {
            write_senders(ctx, self.log.id, &records);
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
        Some(if more { self.read_messages(ctx, last_seq + 1) } else { ControlFlow::Break(self.head.clone()) })
    }
}
