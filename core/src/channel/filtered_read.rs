//! Reads a log in which some messages are hidden from the *viewer*, the user on whose behalf the log is read.
//!
//! A message is hidden if it is deleted (semantics 6.9), or if it has an *audience* that excludes the viewer (semantics
//! 4.11.7). An audience is the set of users to whom the sender restricted the message. If the viewer has no access to
//! the channel (decisions D21), all messages without an audience are hidden too.
//!
//! The *audience index* lists the seqs of all messages that have an audience. For each user, it also lists which of
//! those seqs the user may see. This index and the set of deleted seqs identify the hidden messages without a read of
//! the log. A read can therefore count hidden messages cheaply, and can skip them so that they do not count toward its
//! message limit. A read whose whole range lies above the last seq that can be hidden does not use this module.
//!
//! Expired messages are not in any index. A read for a conversation finds them in the log (see `expired.rs`).

mod expired;

use super::read::empty_response;
use super::read_range::{log_key, newest_range, window_range};
use crate::ctx::Ctx;
use crate::ids::{ChannelNo, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::retention::SeqSet;
use crate::store::rows::{ChannelHead, Counter};
use crate::store::{Family, Page, Query, QueryResult, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The inclusive range of seqs `lo..=hi`, consumed from `lo`, or from `hi` if `reverse` is set.
#[derive(Clone, Copy, Debug)]
struct SeqRange {
    lo: u64,
    hi: u64,
    reverse: bool,
}

impl SeqRange {
    const fn len(self) -> u64 {
        (self.hi + 1).saturating_sub(self.lo)
    }

    /// Returns the number of seqs that come before `seq` in scan order.
    const fn offset_of(self, seq: u64) -> u64 {
        if self.reverse { self.hi.saturating_sub(seq) } else { seq.saturating_sub(self.lo) }
    }

    /// Removes and returns up to `count` seqs from the start of the scan order.
    fn take(&mut self, count: u64) -> Self {
        let (original, count) = (*self, count.min(self.len()));
        if self.reverse {
            self.hi -= count;
            Self { lo: self.hi + 1, ..original }
        } else {
            self.lo += count;
            Self { hi: self.lo - 1, ..original }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FilterPhase {
    /// Scanning the audience index to select the seqs to return.
    Selecting,
    /// Reading the selected messages from the log.
    Reading,
    /// Scanning the audience index to count how many of the viewer's unread messages are hidden.
    Counting,
    /// Reading the counted messages from the log, to find those that have expired.
    CountingExpired,
}

/// The state of a read that skips hidden messages.
#[derive(Clone, Debug)]
pub(super) struct FilteredRead {
    slot: SlotId,
    channel_no: ChannelNo,
    deleted: SeqSet,
    phase: FilterPhase,
    /// The seqs that the index scan has not reached yet.
    unscanned: SeqRange,
    /// Number of visible messages still to find.
    remaining: u64,
    /// The ranges to read from the log. Ranges separated by only a few hidden messages are merged, because reading
    /// those messages is cheaper than another load.
    selected: VecDeque<SeqRange>,
    /// Remaining size budget of the response.
    bytes_left: usize,
    /// `true` if the next index load must also read the viewer's sender row, which holds the seq of the viewer's last
    /// own message.
    needs_sender_row: bool,
    /// The highest seq among the viewer's own messages read so far, or 0.
    own_seen_seq: u64,
    /// No message above this seq has an expiry time.
    expiring_to: u64,
    /// Number of log rows that the read may still examine to find expired messages.
    expiry_rows_left: u64,
    response: ReadResponse,
}

impl FilteredRead {
    /// Creates a filtered read of a log that is committed up to `last_seq`. Returns `None` if no filtering is needed:
    /// no message that the read would return or count can be hidden, or the read is a `Find`.
    pub fn new_if_needed(
        job: &ReadJob,
        slot: SlotId,
        head: &ChannelHead,
        last_seq: u64,
        deleted: &SeqSet,
    ) -> Option<Self> {
        // No seq above `hidden_to` is hidden. Audiences do not apply to a read without a viewer.
        let audience_to = if job.viewer.is_empty() { 0 } else { head.audience_to };
        let hidden_to = if job.is_outsider() { last_seq } else { deleted.last().max(audience_to) };
        let hidden_to = hidden_to.max(if expired::hides_expired(&job.kind) { head.expiring_to } else { 0 });
        if hidden_to == 0 {
            return None;
        }
        let (remaining, bytes, from, read_to) = match job.kind {
            ReadKind::Window { limit, bytes, .. } => (limit, bytes, 0, last_seq),
            ReadKind::Newest { from, count, bytes, read_to } => (count, bytes, from, read_to),
            ReadKind::Latest { from, count } => (count, 0, from, last_seq),
            ReadKind::Unread { count } => (count, 0, 0, last_seq),
            ReadKind::Log { .. } => (limits::DELETE_PAGE as u64, limits::HOOK_READ_BYTES, 0, last_seq),
            ReadKind::Find { .. } | ReadKind::Message(_) => return None,
        };
        let range_for = |count| match job.kind {
            ReadKind::Window { start, end, pull_up, .. } => window_range(start, end, count, pull_up, last_seq),
            ReadKind::Log { from, to, .. } => {
                Some((from.max(1), to.min(last_seq), false)).filter(|(lo, hi, _)| lo <= hi)
            }
            _ => newest_range(from, count, last_seq),
        };
        // No filtering is needed if all hidden messages lie below both the requested range and the unread messages.
        if hidden_to <= read_to.min(range_for(remaining)?.0 - 1) {
            return None;
        }
        let (lo, hi, reverse) = range_for(u64::MAX)?;
        Some(Self {
            slot,
            channel_no: head.channel_no,
            deleted: deleted.clone(),
            phase: if matches!(job.kind, ReadKind::Unread { .. }) {
                FilterPhase::Counting
            } else {
                FilterPhase::Selecting
            },
            unscanned: SeqRange { lo, hi, reverse },
            remaining,
            selected: VecDeque::new(),
            bytes_left: bytes as usize,
            needs_sender_row: matches!(job.kind, ReadKind::Newest { .. }),
            own_seen_seq: 0,
            expiring_to: head.expiring_to,
            expiry_rows_left: limits::EXPIRY_SCAN_ROWS_MAX,
            response: ReadResponse { last: last_seq, deleted_to: deleted.prefix_end(), ..empty_response(Ok(())) },
        })
    }

    pub const fn channel_no(&self) -> ChannelNo {
        self.channel_no
    }

    /// Returns the queries for the next load, or an empty list if the response is complete.
    ///
    /// `own_last_seq` is the seq of the viewer's last own message according to the channel's state in memory. The
    /// stored sender row may hold a higher seq.
    pub fn next_queries(&mut self, ctx: &Ctx, job: &ReadJob, own_last_seq: u64) -> Vec<Query> {
        if self.phase == FilterPhase::Selecting && self.is_scan_done() {
            (self.phase, self.response.full) = (FilterPhase::Reading, self.remaining == 0);
        }
        if self.phase == FilterPhase::Reading {
            if let Some(SeqRange { lo, hi, reverse }) = self.selected.front().copied() {
                let (from, to) = (log_key(self.slot, self.channel_no, lo), log_key(self.slot, self.channel_no, hi + 1));
                let (rows_max, bytes_max) = (ctx.config.page_sizes.log, self.log_page_bytes());
                return alloc::vec![Query::Range { family: Family::Log, from, to, rows_max, bytes_max, reverse }];
            }
            if !self.continue_past_expired(ctx, job) {
                self.start_counting(job);
            }
        }
        if let Some(query) = self.next_expiry_query(ctx) {
            return alloc::vec![query];
        }
        if self.is_scan_done() {
            return Vec::new();
        }
        let mut queries = alloc::vec![self.index_query(ctx, ""), self.index_query(ctx, &job.viewer)];
        if self.needs_sender_row {
            self.response.own_last = own_last_seq;
            queries
                .push(Query::Get { family: Family::Index, key: keys::sender(self.slot, self.channel_no, &job.viewer) });
        }
        queries
    }

    const fn is_scan_done(&self) -> bool {
        self.remaining == 0 || self.unscanned.len() == 0
    }

    /// Returns the query for the next page of the audience index of `uid`. The index of the empty uid lists all
    /// messages that have an audience.
    fn index_query(&self, ctx: &Ctx, uid: &str) -> Query {
        let (page_sizes, SeqRange { lo, hi, reverse }) = (&ctx.config.page_sizes, self.unscanned);
        // Request only a few extra rows at first, so that a small read stays cheap. The page size also includes the
        // number of hidden messages found so far, so it roughly doubles after each page of hidden messages.
        let rows = self.remaining.saturating_add(self.response.hidden + u64::from(page_sizes.hidden));
        let (rows_max, bytes_max) = (rows.min(u64::from(page_sizes.audience)) as u32, limits::AUDIENCE_PAGE_BYTES);
        let key = |seq| keys::audience(self.slot, self.channel_no, uid, seq);
        Query::Range { family: Family::Index, from: key(lo), to: key(hi + 1), rows_max, bytes_max, reverse }
    }

    /// Starts the `Counting` phase for the viewer's unread messages, which are those after both the read position and
    /// the viewer's last own message. Only a `Newest` read has such a range. For other reads, the range is empty.
    fn start_counting(&mut self, job: &ReadJob) {
        let last_seq = self.response.last;
        // The viewer's last own message may be uncommitted. If so, use the viewer's newest message among those that
        // this read has seen, which are all committed.
        if self.response.own_last > last_seq && self.own_seen_seq > 0 {
            self.response.own_last = self.own_seen_seq;
        }
        let read_to = if let ReadKind::Newest { read_to, .. } = job.kind { read_to } else { last_seq };
        self.unscanned =
            SeqRange { lo: read_to.max(self.response.own_last).min(last_seq) + 1, hi: last_seq, reverse: false };
        (self.phase, self.remaining, self.response.hidden) = (FilterPhase::Counting, u64::MAX, 0);
    }

    /// Handles the results of the queries from `next_queries`. Returns `None` if a row is unreadable or corrupt.
    pub fn on_loaded(&mut self, ctx: &Ctx, job: &ReadJob, results: Vec<QueryResult>) -> Option<()> {
        let mut results = results.into_iter();
        let page = results.next()?.into_page().ok()?;
        if self.phase == FilterPhase::Reading {
            return self.on_log_page(ctx, job, page);
        }
        if self.phase == FilterPhase::CountingExpired {
            return self.count_expired(ctx, job, page);
        }
        let visible_rows = results.next()?.into_page().ok()?;
        if core::mem::take(&mut self.needs_sender_row) {
            let stored = QueryResult::decode_row::<Counter>(results.next()).ok()?.map_or(0, |c| c.value);
            self.response.own_last = self.response.own_last.max(stored);
        }
        if job.is_outsider() {
            self.on_outsider_page(ctx, &visible_rows)
        } else {
            self.on_index_page(ctx, &page, &visible_rows)
        }
    }

    /// Advances the scan for a viewer without access to the channel, who may see only the messages in `visible_rows`, a
    /// page of the viewer's audience index. Returns `None` if a key is corrupt.
    fn on_outsider_page(&mut self, ctx: &Ctx, (visible_rows, more): &Page) -> Option<()> {
        for (key, _) in visible_rows {
            let (_, seq) = keys::parse_audience(key)?;
            self.response.hidden += self.unscanned.take(self.unscanned.offset_of(seq)).len();
            self.select(ctx, 1);
            if self.remaining == 0 {
                return Some(());
            }
        }
        if !more {
            self.response.hidden += self.unscanned.take(self.unscanned.len()).len();
        }
        Some(())
    }

    /// Advances the scan using two pages of the audience index. `audience_rows` lists all messages that have an
    /// audience, and `visible_rows` lists those that the viewer may see. Returns `None` if a key in `audience_rows` is
    /// corrupt.
    ///
    /// Both pages have the same start and row limit, and the viewer's index is a subset of the full index. So
    /// `visible_rows` reaches at least as far in the scan order as `audience_rows`.
    fn on_index_page(&mut self, ctx: &Ctx, (audience_rows, more): &Page, (visible_rows, _): &Page) -> Option<()> {
        let mut visible_rows = visible_rows.iter().filter_map(|(key, _)| keys::parse_audience(key)).peekable();
        for (key, _) in audience_rows {
            let (_, seq) = keys::parse_audience(key)?;
            let visible = visible_rows.next_if(|(_, at)| *at == seq).is_some();
            self.select(ctx, self.unscanned.offset_of(seq) + u64::from(visible));
            if self.remaining == 0 {
                return Some(());
            }
            if !visible {
                self.unscanned.take(1);
                self.response.hidden += 1;
            }
        }
        let more = *more;
        let more = ctx.mutate(Mutant::AudienceIndexFirstPageOnly, more, false);
        if !more {
            self.select(ctx, self.unscanned.len());
        }
        Some(())
    }

    /// Consumes the next `count` seqs. The caller has checked that no audience excludes the viewer from them. Deleted
    /// seqs among them are counted as hidden.
    fn select(&mut self, ctx: &Ctx, mut count: u64) {
        while count > 0 && !self.is_scan_done() {
            let SeqRange { lo, hi, reverse } = self.unscanned;
            let (deleted, run) = self.deleted.run_at(if reverse { hi } else { lo });
            let run_len = count.min(if reverse { hi + 1 - run.start } else { run.end - lo });
            let deleted = ctx.mutate(Mutant::DeletedCountTowardPageLimit, deleted, false);
            if deleted {
                self.response.hidden += self.unscanned.take(run_len).len();
            } else {
                self.select_run(ctx, run_len);
            }
            count -= run_len;
        }
    }

    /// Consumes the next `count` seqs, which are all visible. Selects them for reading, unless they are only counted
    /// and cannot have expired.
    fn select_run(&mut self, ctx: &Ctx, count: u64) {
        let next = self.unscanned.take(count.min(self.remaining));
        self.remaining -= next.len();
        let is_selecting = self.phase == FilterPhase::Selecting;
        let next = SeqRange { hi: if is_selecting { next.hi } else { next.hi.min(self.expiring_to) }, ..next };
        if next.len() == 0 {
            return;
        }
        if let Some(previous) = self.selected.back_mut() {
            let merged = SeqRange { lo: previous.lo.min(next.lo), hi: previous.hi.max(next.hi), ..next };
            if merged.len() - previous.len() - next.len() <= u64::from(ctx.config.page_sizes.hidden) {
                *previous = merged;
                return;
            }
        }
        self.selected.push_back(next);
    }

    /// Adds the visible messages of a log page to the response. Returns `None` if a row is corrupt.
    fn on_log_page(&mut self, ctx: &Ctx, job: &ReadJob, (rows, more): Page) -> Option<()> {
        let mut seqs = self.selected.pop_front()?;
        for (key, row) in rows {
            let record = Record::decode(keys::parse_log_seq(&key)?, &row).ok()?;
            seqs.take(seqs.offset_of(record.seq) + 1);
            let deleted = self.deleted.contains(record.seq);
            let deleted = ctx.mutate(Mutant::RangeReadReturnsDeleted, deleted, false);
            if !deleted && job.is_visible(&record) && !self.add_record(ctx, job, record) {
                self.response.full = true;
                self.selected.clear();
                return Some(());
            }
        }
        if more {
            self.selected.push_front(seqs);
        }
        Some(())
    }

    /// Adds a visible message to the response, unless it is skipped as expired. Returns `false` if the response is
    /// full.
    fn add_record(&mut self, ctx: &Ctx, job: &ReadJob, record: Record) -> bool {
        if record.size() > self.bytes_left && !self.response.records.is_empty() {
            return false;
        }
        let (seq, (first, last)) = (record.seq, self.response.scanned);
        self.response.scanned = (if last == 0 { seq } else { first.min(seq) }, last.max(seq));
        if record.from_uid == job.viewer {
            self.own_seen_seq = self.own_seen_seq.max(seq);
        }
        if ctx.age_clock().has_expired(&record) && !matches!(job.kind, ReadKind::Log { .. }) {
            return true;
        }
        self.bytes_left = self.bytes_left.saturating_sub(record.size());
        self.response.records.push(record);
        self.bytes_left > 0
    }

    pub fn into_response(mut self) -> ReadResponse {
        self.response.records.sort_unstable_by_key(|r| r.seq);
        self.response
    }
}
