//! The last stage of a prune job *redacts* the edited and recalled messages of its log: it rewrites their log rows
//! without the original payload. Reads do not depend on this, because the slot has the current content.
//!
//! A redacted row is the same log entry with the same index rows, so replication and copies may send either form. Only
//! distributed messages are redacted, which are never truncated.

use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange, decode_point, update_scan};
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::{ChannelNo, SlotId};
use crate::output::PersistClass;
use crate::reclaim::JobId;
use crate::store::redaction::{RedactionCursor, Replacements};
use crate::store::retention::SeqSet;
use crate::store::rows::{ChannelHead, CorruptRow, RowFormat};
use crate::store::updates::{UpdateRow, parse_update_seq};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use core::ops::Range;

/// The redaction of one log. Each load reads a page of updates, and the log rows for the previous page.
#[derive(Clone, Debug, Default)]
pub(super) struct Redaction {
    /// `None` if no payload of the log was replaced.
    cursor: Option<RedactionCursor>,
    /// The seqs to examine. A page of updates stays within one of their runs.
    seqs: SeqSet,
    /// The seq at which the next page of updates starts, or `u64::MAX` after the last page.
    page_from: u64,
    /// If the scan of that page has failed, the seqs whose updates the next load reads by key instead.
    probed: Range<u64>,
    /// The seq and the ID of each message in the previous page.
    messages: Vec<(u64, i64)>,
    /// The lowest seq whose rows this job could not read. The cursor stays there, so that the next job retries it.
    first_skipped: Option<u64>,
    /// Whether rows of the log were replaced or deleted since the job started, so that it must not write them.
    pub is_outdated: bool,
    /// Whether a row was redacted since the pruner last cleared this flag.
    pub has_written: bool,
}

impl Redaction {
    /// Finds the seqs to examine. `rows` are the log's [`Replacements`] and its [`RedactionCursor`].
    pub fn start(&mut self, mut rows: Vec<QueryResult>) {
        // If either row is undecodable, the whole log is examined.
        let stored: RedactionCursor = QueryResult::decode_row(rows.pop()).ok().flatten().unwrap_or_default();
        let Some(row) = QueryResult::decode_row::<Replacements>(rows.pop()).transpose() else {
            self.cursor = None;
            return;
        };
        let (all, unfinished_from) = row.map(|all| (all, stored.next_seq)).unwrap_or_default();
        self.seqs = all.seqs_after(stored.count).union(&core::iter::once(unfinished_from..u64::MAX).collect());
        self.cursor = Some(RedactionCursor { count: all.count, next_seq: self.seqs.first_inside(1) });
        self.page_from = self.cursor.unwrap_or_default().next_seq;
    }

    /// Returns whether the log may still hold a replaced payload.
    pub fn is_pending(&self) -> bool {
        self.cursor.is_some_and(|cursor| cursor.next_seq < u64::MAX || self.is_outdated)
    }

    /// Returns the highest seq that the next page of updates can include.
    fn page_to(&self) -> u64 {
        self.seqs.run_at(self.page_from).1.end - 1
    }

    /// Returns the queries of the next load.
    pub fn queries(&self, ctx: &Ctx, id: JobId, channel_no: ChannelNo) -> Vec<Query> {
        let log = LogId { slot: id.0, channel_no };
        let seqs = SeqRange::ascending(self.page_from, self.page_to());
        let applied = Query::Get { family: Family::Meta, key: keys::singleton(log.slot, keys::table::APPLIED) };
        let rows = self.messages.iter().map(|(seq, _)| log.get(*seq));
        let page = update_scan(id, seqs, ctx.config.page_sizes.find, limits::APPEND_BYTES_MAX);
        let page = (self.page_from < u64::MAX && self.probed.is_empty()).then_some(page);
        let probes = self.probed.clone().map(|seq| keys::table::message_update::get(id.0, id.1, seq).0);
        [applied].into_iter().chain(rows).chain(page).chain(probes).collect()
    }

    /// Replaces the unreadable log rows and updates in the results of [`Self::queries`] with missing rows.
    pub fn skip_unreadable(&mut self, results: &mut [QueryResult]) {
        let mut seqs = self.messages.iter().map(|(seq, _)| *seq).chain(self.probed.clone());
        for row in results.iter_mut().skip(1) {
            // A failed scan skips no seq, because its page is read again.
            let seq = seqs.next();
            if !row.is_readable() {
                *row = QueryResult::Point(None);
                self.first_skipped = self.first_skipped.into_iter().chain(seq).min();
            }
        }
    }

    /// Handles the results of [`Self::queries`] and the head row from the same load. Returns whether a load follows.
    pub fn advance(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        head: &ChannelHead,
        results: Vec<QueryResult>,
    ) -> Result<bool, CorruptRow> {
        let mut results = results.into_iter();
        // The applied index is missing while a snapshot is being installed, and so are some of the updates.
        let has_all_updates = matches!(results.next(), Some(QueryResult::Point(Some(_))));
        let may_write = has_all_updates && !self.is_outdated;
        let Some(cursor) = self.cursor.as_mut().filter(|_| may_write) else { return Ok(false) };
        let undistributed = self.messages.iter().map(|(seq, _)| *seq).find(|seq| *seq > head.distributed);
        let next_seq = undistributed.unwrap_or(self.page_from);
        for ((seq, message_id), row) in self.messages.drain(..).zip(&mut results) {
            // An undecodable row is skipped. Its repair restarts the redaction.
            let record = decode_point(seq, Some(row)).ok().flatten().filter(|_| seq < next_seq);
            if let Some(redacted) = record.and_then(|record| record.redacted_row(message_id)) {
                ctx.batch().put(Family::Log, &keys::log(slot, head.channel_no, seq), &redacted);
                self.has_written = true;
            }
        }
        let next_seq = next_seq.min(self.first_skipped.unwrap_or(u64::MAX));
        if next_seq != cursor.next_seq {
            cursor.next_seq = next_seq;
            ctx.batch().put(Family::Raft, &keys::redaction(slot, head.generation), &cursor.to_bytes());
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
        if self.page_from == u64::MAX || undistributed.is_some() {
            return if self.first_skipped.is_some() { Err(CorruptRow) } else { Ok(false) };
        }
        if !self.probed.is_empty() {
            self.page_from = self.seqs.first_inside(self.probed.end);
            for (seq, row) in core::mem::take(&mut self.probed).zip(results) {
                self.add_update(seq, QueryResult::decode_row(Some(row)));
            }
            return Ok(true);
        }
        let Some(QueryResult::Page { rows, more }) = results.next() else {
            // A scan cannot pass a corrupt block, but point reads find the rows on both sides of it.
            self.probed = self.page_from..self.page_from.saturating_add(ctx.config.page_sizes.find.into());
            return if self.page_from <= head.distributed { Ok(true) } else { Err(CorruptRow) };
        };
        let mut last_seq = u64::MAX;
        for (key, row) in &rows {
            last_seq = parse_update_seq(key).ok_or(CorruptRow)?;
            self.add_update(last_seq, UpdateRow::decode(row).map(Some));
        }
        let scanned_to = if more { last_seq } else { self.page_to() };
        self.page_from = self.seqs.first_inside(scanned_to.saturating_add(1));
        Ok(true)
    }

    fn add_update(&mut self, seq: u64, update: Result<Option<UpdateRow>, CorruptRow>) {
        match update {
            Ok(update) => self.messages.extend(update.map(|update| (seq, update.message_id))),
            Err(CorruptRow) => self.first_skipped = Some(self.first_skipped.unwrap_or(u64::MAX).min(seq)),
        }
    }
}
