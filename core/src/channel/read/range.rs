//! Serves the reads that select or count a range of messages: [`ReadKind::Window`], [`ReadKind::Newest`],
//! [`ReadKind::Latest`], [`ReadKind::Unread`] and [`ReadKind::Log`] (semantics 6.4, 6.6).
//!
//! Messages that are hidden from the *viewer* (the user on whose behalf the log is read) do not count toward a read's
//! limit, or as unread. A read therefore selects the seqs to return before it loads them. It finds most hidden messages
//! without a read of the log:
//!
//! - The set of deleted seqs is in memory. So are the newest silent and recalled seqs (`uncounted.rs`).
//! - The *audience index* lists the seqs of all messages that have an audience. For each user, it also lists which of
//!   those seqs the user may see. The head row has the last such seq, and the index is not loaded for later ones.
//!   An unread count ends after the newest `COUNTED_AUDIENCES_MAX` of these messages.
//! - Only a log row shows whether its message has expired. The head row has the last seq with an expiry time, and later
//!   messages are counted without their rows. A read examines at most `EXTRA_LOG_ROWS_MAX` additional rows. The next
//!   retention pass deletes the expired messages beyond this limit. Only a window continues until it finds an unexpired
//!   message or times out, because an empty page would give the client no seq from which to continue.
//!   An unread count has a lower limit if users are untrusted, and `expired.rs` remembers the skipped messages.
//!
//! A read that meets no hidden message thus needs one load per page of the log.

use super::expired::ExpiryScan;
use super::uncounted::UncountedSeqs;
use crate::channel::limits;
use crate::channel::log::{LogReader, SeqRange, Visibility, decode_point, decode_row, decode_update};
use crate::clock::Expiry;
use crate::ctx::Ctx;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::rows::{ChannelHead, CorruptRow, Counter};
use crate::store::{Family, Page, Query, QueryResult, Record, keys};
use crate::tables::messages::updates::records_prefix_senders;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

/// Minimum size of a log page while a read skips expired messages.
const SKIP_PAGE_BYTES_MIN: usize = 64 * 1_024;
/// Number of messages at which the selections of a read that skips expired windows stop growing.
const SKIP_ROWS_MAX: u64 = 1_024;

/// The phases of a read, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangePhase {
    /// Selecting the seqs to return.
    Selecting,
    /// Reading the selected messages from the log.
    Reading,
    /// Counting how many of the viewer's unread messages are hidden, silent, recalled or expired.
    Counting,
}

/// Whether a read loads the viewer's *sender row*, which holds the seq of the viewer's last own message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SenderRow {
    /// The row is loaded already, or the read does not need it.
    Unneeded,
    /// The row is loaded only if the selected messages do not include all messages after the viewer's read position.
    IfMessagesAreMissing,
    /// The next load includes the row.
    InNextLoad,
}

/// The state of a read of a range of messages.
#[derive(Clone, Debug)]
pub(super) struct RangeRead {
    phase: RangePhase,
    /// The seqs that are not selected or counted yet.
    unscanned: SeqRange,
    /// Number of visible messages still to find.
    remaining: u64,
    /// The ranges to read from the log. Ranges separated by only a few hidden messages are merged, because reading
    /// those messages is cheaper than another load.
    selected: VecDeque<SeqRange>,
    /// Remaining size budget of the response.
    bytes_left: usize,
    sender_row: SenderRow,
    /// Whether the slot also stores the senders of the log's deleted prefix.
    has_prefix_senders: bool,
    pub generation: u64,
    /// The highest seq among the viewer's own messages read so far, or 0.
    own_seen_seq: u64,
    /// The highest seq among the viewer's deleted messages, or 0.
    own_deleted_seq: u64,
    /// No message above this seq is hidden from the viewer for any other reason than deletion or expiry.
    restricted_to: u64,
    /// No message above this seq has an expiry time.
    expiring_to: u64,
    pub expiry: ExpiryScan,
    /// The visible messages that do not count as unread.
    uncounted: UncountedSeqs,
    /// Number of log rows that the read may still examine to find expired, silent and recalled messages.
    extra_rows_left: u64,
    /// Number of messages with an audience that the count has examined.
    audiences_counted: usize,
    /// Number of visible or expired messages that were read.
    examined: u64,
    /// When a read that skips expired windows or hidden messages gives up, because its requester no longer waits.
    deadline: Instant,
}

/// Returns the seqs from which a `Window` read selects, in a log that ends at `last_seq` (semantics 6.6).
///
/// The window extends from `start` (inclusive) toward `end` (exclusive; 0 means no bound). It extends toward newer
/// messages if `pull_up` is `true`, and toward older ones otherwise. If `start` and `end` are both 0, it begins with
/// the newest message.
fn window_range(start: u64, end: u64, pull_up: bool, last_seq: u64) -> SeqRange {
    if start == 0 && end == 0 {
        SeqRange::descending(1, last_seq)
    } else if pull_up {
        SeqRange::ascending(start.max(1), if end == 0 { last_seq } else { last_seq.min(end - 1) })
    } else {
        SeqRange::descending(end.saturating_add(1), start.min(last_seq))
    }
}

impl RangeRead {
    /// Creates a read of a log that is committed up to `last_seq`. Returns `None` if the job selects no seq.
    pub fn new(ctx: &Ctx, job: &ReadJob, head: &ChannelHead, last_seq: u64, uncounted: UncountedSeqs) -> Option<Self> {
        let newest = |from: u64| SeqRange::descending(from.max(1), last_seq);
        let (unscanned, remaining, bytes) = match job.kind {
            ReadKind::Window { start, end, limit, pull_up, bytes } => {
                (window_range(start, end, pull_up, last_seq), limit, bytes)
            }
            ReadKind::Newest { from, count, bytes, .. } => (newest(from), count, bytes),
            // A size limit of 0 ends the read after its first message.
            ReadKind::Latest { from, count } => (newest(from), count, 0),
            ReadKind::Unread { count } => (newest(1), count, 0),
            ReadKind::Log { from, to, .. } => (
                SeqRange::ascending(from.max(1), to.min(last_seq)),
                limits::DELETE_PAGE as u64,
                ctx.config.page_sizes.hook_read_bytes,
            ),
            ReadKind::Find { .. } | ReadKind::Message(_) | ReadKind::Count { .. } => return None,
        };
        // Audiences do not apply to the backend.
        let audience_to = if job.viewer.is_backend() { 0 } else { head.audience_to };
        let read = Self {
            phase: if matches!(job.kind, ReadKind::Unread { .. }) {
                RangePhase::Counting
            } else {
                RangePhase::Selecting
            },
            unscanned,
            remaining,
            selected: VecDeque::new(),
            bytes_left: bytes as usize,
            sender_row: match job.kind {
                ReadKind::Newest { read_to, count, .. } if last_seq.saturating_sub(read_to) > count => {
                    SenderRow::InNextLoad
                }
                ReadKind::Newest { read_to, .. } if last_seq > read_to => SenderRow::IfMessagesAreMissing,
                _ => SenderRow::Unneeded,
            },
            has_prefix_senders: records_prefix_senders(&job.channel),
            generation: head.generation,
            own_seen_seq: 0,
            own_deleted_seq: 0,
            restricted_to: if job.is_outsider() { last_seq } else { audience_to },
            expiring_to: head.expiring_to,
            expiry: ExpiryScan::new(),
            uncounted,
            extra_rows_left: limits::EXTRA_LOG_ROWS_MAX,
            audiences_counted: 0,
            examined: 0,
            deadline: Instant::NEVER,
        };
        (!read.is_scan_done()).then_some(read)
    }

    /// Returns whether the result depends on the time.
    pub const fn has_expiring_messages(&self) -> bool {
        self.expiring_to > 0
    }

    /// Returns whether the read may load the viewer's sender row.
    pub fn needs_sender_row(&self) -> bool {
        self.sender_row != SenderRow::Unneeded
    }

    /// Returns whether the current load may include rows of the slot's tables.
    pub fn may_read_tables(&self, log: &LogReader) -> bool {
        self.loads_deleted_sender(log) || (self.phase == RangePhase::Counting && self.uncounted.has_unlisted_recalls())
    }

    /// Returns whether the load includes the viewer's highest deleted seq. The slot stores it, because the sender row
    /// lacks the messages that were pruned before this replica got them.
    fn loads_deleted_sender(&self, log: &LogReader) -> bool {
        self.sender_row == SenderRow::InNextLoad && log.deleted.has_sender_rows(self.has_prefix_senders)
    }

    pub fn has_timed_out(&self, ctx: &Ctx) -> bool {
        ctx.now.mono >= self.deadline
    }

    /// Returns the queries for the next load, or an empty list if the response is complete.
    pub fn next_queries(
        &mut self,
        ctx: &Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
    ) -> Vec<Query> {
        let page_sizes = &ctx.config.page_sizes;
        let mut queries = loop {
            if self.phase == RangePhase::Counting && self.extra_rows_left == 0 {
                self.selected.clear();
            }
            match (self.phase, self.selected.front().copied()) {
                (RangePhase::Reading, Some(seqs)) => break vec![self.log_query(ctx, log, seqs, response)],
                (RangePhase::Reading, None) if self.needs_sender_row() => {
                    let Some(own_last) = own_last_unread(job, response) else {
                        self.sender_row = SenderRow::InNextLoad;
                        break vec![super::barrier_query(log.id.slot, job)];
                    };
                    self.sender_row = SenderRow::Unneeded;
                    response.own_last = own_last;
                }
                (RangePhase::Reading, None) => self.finish_reading(ctx, job, log, response),
                (RangePhase::Counting, Some(seqs)) => {
                    let rows_max = page_sizes.log.min(ctx.config.user_limits.counted_rows);
                    let page = log.id.scan(seqs, rows_max, page_sizes.scan_bytes as usize);
                    break self.uncounted.recalls_query(ctx, log.id, seqs).into_iter().chain([page]).collect();
                }
                (RangePhase::Counting, None) if self.is_scan_done() => return Vec::new(),
                (RangePhase::Selecting, _) if self.is_scan_done() => {
                    self.phase = RangePhase::Reading;
                    response.full = self.remaining == 0;
                }
                _ if self.unscanned.first() > self.restricted_to => {
                    let unrestricted = SeqRange { lo: self.unscanned.lo.max(self.restricted_to + 1), ..self.unscanned };
                    response.hidden += self.select(ctx, log, unrestricted.len());
                }
                _ if self.audiences_counted >= limits::COUNTED_AUDIENCES_MAX => {
                    // Counting the older messages as unread could give a badge for messages that the viewer cannot see.
                    let older = self.unscanned.take(u64::MAX).len();
                    response.hidden += if matches!(job.kind, ReadKind::Newest { .. }) { older } else { 0 };
                }
                _ => {
                    break ["", job.viewer.login_uid()]
                        .map(|uid| self.index_query(ctx, log, uid, response.hidden))
                        .into();
                }
            }
        };
        if self.sender_row == SenderRow::InNextLoad {
            let key = keys::sender(log.id.slot, log.id.channel_no, job.viewer.login_uid());
            queries.push(Query::Get { family: Family::Index, key });
        }
        if self.loads_deleted_sender(log) {
            let key = keys::deleted_sender(log.id.slot, self.generation, job.viewer.login_uid());
            queries.push(Query::Get { family: Family::Meta, key });
        }
        queries
    }

    const fn is_scan_done(&self) -> bool {
        self.remaining == 0 || self.unscanned.len() == 0
    }

    /// Returns the query for the next page of the selected messages `seqs`.
    fn log_query(&self, ctx: &Ctx, log: &LogReader, seqs: SeqRange, response: &ReadResponse) -> Query {
        // Expired messages do not use up the size budget, so a read that skips them needs pages of a minimum size.
        let is_skipping = response.records.is_empty() && response.scanned.1 > 0;
        let bytes_max = self.bytes_left.max(if is_skipping { SKIP_PAGE_BYTES_MIN } else { 0 });
        // A point lookup is much cheaper than a scan that returns one row.
        if bytes_max == 0 || seqs.len() == 1 {
            return log.id.get(seqs.first());
        }
        log.id.scan(seqs, self.page_rows(ctx, log), bytes_max)
    }

    /// Returns the row limit for one page of the selected messages. If neither an audience nor a deletion can hide any
    /// of them, the request's own limits bound the page, so that a common read needs only one load.
    fn page_rows(&self, ctx: &Ctx, log: &LogReader) -> u32 {
        let selected = self.selected.front().filter(|seqs| seqs.lo > self.restricted_to.max(log.deleted.last()));
        selected.map_or(ctx.config.page_sizes.log, |seqs| u32::try_from(seqs.len() + 1).unwrap_or(u32::MAX))
    }

    /// Returns the query for the next page of the audience index of `uid`. The index of the empty uid lists all
    /// messages that have an audience. `hidden` is the number of hidden messages found so far.
    fn index_query(&self, ctx: &Ctx, log: &LogReader, uid: &str, hidden: u64) -> Query {
        let page_sizes = &ctx.config.page_sizes;
        let SeqRange { lo, hi, reverse } = self.unscanned;
        // Request only a few extra rows at first, so that a small read stays cheap. The page size roughly doubles after
        // each page of hidden messages.
        let rows = self.remaining.saturating_add(hidden + u64::from(page_sizes.hidden));
        let rows_max = rows.min(u64::from(page_sizes.audience)) as u32;
        let bytes_max = limits::AUDIENCE_PAGE_BYTES;
        let key = |seq| keys::audience(log.id.slot, log.id.channel_no, uid, seq);
        Query::Range { family: Family::Index, from: key(lo), to: key(hi + 1), rows_max, bytes_max, reverse }
    }

    /// Ends the `Reading` phase. If the read has found only expired messages, selects further ones.
    ///
    /// Otherwise starts to count the viewer's unread messages, which are those after both the read position and the
    /// viewer's last own message. Only a `Newest` read has such a range. For other reads, the range is empty.
    fn finish_reading(&mut self, ctx: &Ctx, job: &ReadJob, log: &LogReader, response: &mut ReadResponse) {
        if let ReadKind::Window { limit, .. } = job.kind
            && response.full
            && response.records.is_empty()
        {
            let rows = (self.examined * 4).clamp(1, SKIP_ROWS_MAX);
            self.phase = RangePhase::Selecting;
            self.remaining = rows.next_multiple_of(limit);
            self.deadline = self.deadline.min(ctx.now.mono + crate::limits::CALL_TIMEOUT);
            return;
        }
        if let ReadKind::Newest { count, .. } | ReadKind::Latest { count, .. } = job.kind {
            // A repeated selection can find more messages than were requested. The newest ones come first.
            response.records.truncate(count as usize);
            if response.records.is_empty() && self.has_expiring_messages() {
                self.expiry.skip_gone(&mut self.unscanned);
                // The messages up to the viewer's floor, and those with an audience, may be visible to other users.
                let visible_to = self.unscanned.hi.max(log.deleted.prefix_end()).max(self.restricted_to);
                self.expiry.tail = visible_to + 1..response.last + 1;
            }
            let page = u64::from(ctx.config.page_sizes.find).min(self.extra_rows_left);
            if response.records.is_empty() && page > 0 && self.unscanned.len() > 0 {
                self.phase = RangePhase::Selecting;
                self.remaining = page;
                self.extra_rows_left -= page;
                return;
            }
        }
        response.records.sort_unstable_by_key(|record| record.seq);
        // The viewer's last own message may be uncommitted. If so, use the viewer's newest message among those that
        // this read has seen, which are all committed. If there is none, the read is retried later.
        if response.own_last > response.last && self.own_seen_seq > 0 && !self.expiry.has_skipped {
            response.own_last = self.own_seen_seq;
        }
        response.own_last = response.own_last.max(self.own_deleted_seq);
        let read_to = match job.kind {
            ReadKind::Newest { read_to, marked_seq, .. } if response.own_last <= marked_seq => read_to,
            ReadKind::Newest { read_to, .. } => read_to.max(response.own_last),
            _ => response.last,
        };
        self.unscanned = SeqRange::ascending(read_to.min(response.last) + 1, response.last);
        self.phase = RangePhase::Counting;
        self.remaining = u64::MAX;
        self.extra_rows_left = self.extra_rows_left.min(ctx.config.user_limits.counted_rows.into());
        if self.has_expiring_messages() {
            self.uncounted.listed = self.uncounted.listed.union(&self.expiry.all_gone());
        }
        response.hidden = 0;
        // The count may end early, so it starts at the newest message that is not known to be hidden.
        if self.restricted_to > read_to {
            self.unscanned.reverse = true;
            let newest = if response.scanned.1 > 0 { response.scanned.1 } else { response.last };
            response.hidden = self.unscanned.take(self.unscanned.offset_of(newest)).len();
        }
    }

    /// Handles the results of the queries from [`Self::next_queries`].
    pub fn on_loaded(
        &mut self,
        ctx: &mut Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        mut results: Vec<QueryResult>,
    ) -> Result<(), CorruptRow> {
        if self.loads_deleted_sender(log) {
            let row = QueryResult::decode_row::<Counter>(results.pop())?;
            self.own_deleted_seq = row.map_or(0, |counter| counter.value.min(log.last_seq));
        }
        if self.sender_row == SenderRow::InNextLoad {
            self.sender_row = SenderRow::Unneeded;
            let stored = QueryResult::decode_row::<Counter>(results.pop())?.map_or(0, |counter| counter.value);
            response.own_last = response.own_last.max(stored);
        }
        match (self.phase, self.selected.front().copied()) {
            // The result belongs to the barrier.
            (RangePhase::Reading, None) => {}
            (RangePhase::Reading, Some(seqs)) if matches!(results[..], [QueryResult::Point(_)]) => {
                let record = decode_point(seqs.first(), results.pop())?;
                self.advance_past(seqs.first(), seqs.len() > 1);
                record.into_iter().for_each(|record| _ = self.add_record(ctx, job, log, response, record));
            }
            (RangePhase::Reading, Some(_)) => self.on_log_page(ctx, job, log, response, pop_page(&mut results)?)?,
            (RangePhase::Counting, Some(seqs)) => {
                response.hidden += self.correct_count(ctx, job, log, seqs, results)?
            }
            _ => {
                let visible = pop_page(&mut results)?;
                let all = pop_page(&mut results)?;
                if self.phase == RangePhase::Counting {
                    self.audiences_counted += if job.is_outsider() { visible.0.len() } else { all.0.len() };
                } else if matches!(job.kind, ReadKind::Newest { .. } | ReadKind::Latest { .. }) {
                    self.deadline = self.deadline.min(ctx.now.mono + crate::limits::CALL_TIMEOUT);
                }
                response.hidden += if job.is_outsider() {
                    self.on_outsider_page(ctx, log, visible)?
                } else {
                    self.on_index_page(ctx, log, all, visible)?
                };
            }
        }
        Ok(())
    }

    /// Advances the scan for a viewer without access to the channel, who may see only the messages in `visible_rows`, a
    /// page of the viewer's audience index. Returns the number of hidden messages that the scan has passed.
    fn on_outsider_page(&mut self, ctx: &Ctx, log: &LogReader, (visible_rows, more): Page) -> Result<u64, CorruptRow> {
        let mut hidden = 0;
        for (key, _) in &visible_rows {
            let (_, seq) = keys::parse_audience(key).ok_or(CorruptRow)?;
            hidden += self.unscanned.take(self.unscanned.offset_of(seq)).len() + self.select(ctx, log, 1);
            if self.remaining == 0 {
                return Ok(hidden);
            }
        }
        Ok(hidden + if more { 0 } else { self.unscanned.take(u64::MAX).len() })
    }

    /// Advances the scan using two pages of the audience index. `audience_rows` lists all messages that have an
    /// audience, and `visible_rows` lists those that the viewer may see. Returns the number of hidden messages that the
    /// scan has passed.
    ///
    /// Both pages have the same start and row limit, and the viewer's index is a subset of the full index. So
    /// `visible_rows` reaches at least as far in the scan order as `audience_rows`.
    fn on_index_page(
        &mut self,
        ctx: &Ctx,
        log: &LogReader,
        (audience_rows, more): Page,
        (visible_rows, _): Page,
    ) -> Result<u64, CorruptRow> {
        let mut visible_rows = visible_rows.iter().filter_map(|(key, _)| keys::parse_audience(key)).peekable();
        let mut hidden = 0;
        for (key, _) in &audience_rows {
            let (_, seq) = keys::parse_audience(key).ok_or(CorruptRow)?;
            let visible = visible_rows.next_if(|(_, at)| *at == seq).is_some();
            hidden += self.select(ctx, log, self.unscanned.offset_of(seq) + u64::from(visible));
            if self.remaining == 0 {
                return Ok(hidden);
            }
            hidden += self.unscanned.take(u64::from(!visible)).len();
        }
        Ok(hidden + if more { 0 } else { self.select(ctx, log, self.unscanned.len()) })
    }

    /// Consumes the next `count` seqs, and returns how many of them are deleted or uncounted. The caller has checked
    /// that no audience excludes the viewer from them.
    fn select(&mut self, ctx: &Ctx, log: &LogReader, mut count: u64) -> u64 {
        let mut hidden = 0;
        while count > 0 && !self.is_scan_done() {
            let SeqRange { lo, hi, reverse } = self.unscanned;
            let (mut is_skipped, mut run) = log.deleted.run_at(self.unscanned.first());
            if !is_skipped && self.phase == RangePhase::Counting {
                let (is_uncounted, other) = self.uncounted.listed.run_at(self.unscanned.first());
                is_skipped = is_uncounted;
                run = run.start.max(other.start)..run.end.min(other.end);
            }
            let run_len = count.min(if reverse { hi + 1 - run.start } else { run.end - lo });
            if is_skipped {
                hidden += self.unscanned.take(run_len).len();
            } else {
                self.select_run(ctx, run_len);
            }
            count -= run_len;
        }
        hidden
    }

    /// Consumes the next `count` seqs, which are all visible. Selects them for reading, unless they are only counted
    /// and their rows cannot change the count.
    fn select_run(&mut self, ctx: &Ctx, count: u64) {
        let next = self.unscanned.take(count.min(self.remaining));
        self.remaining -= next.len();
        let is_selecting = self.phase == RangePhase::Selecting;
        let uncertain_to = self.expiring_to.max(self.uncounted.unlisted_to());
        let next = SeqRange { hi: if is_selecting { next.hi } else { next.hi.min(uncertain_to) }, ..next };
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

    /// Removes the seqs up to `seq` from the first selected range, or the whole range if it has no `more` rows.
    fn advance_past(&mut self, seq: u64, more: bool) {
        match self.selected.front_mut() {
            Some(seqs) if more => _ = seqs.take(seqs.offset_of(seq) + 1),
            _ => _ = self.selected.pop_front(),
        }
    }

    /// Adds the visible messages of a log page to the response.
    fn on_log_page(
        &mut self,
        ctx: &mut Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        (rows, more): Page,
    ) -> Result<(), CorruptRow> {
        let len_before = response.records.len();
        let mut seq = 0;
        response.records.reserve(rows.len());
        for row in &rows {
            let record = decode_row(row).inspect_err(|_| ctx.report_invalid_row(&row.1))?;
            seq = record.seq;
            if !self.add_record(ctx, job, log, response, record) {
                return Ok(());
            }
        }
        // If the size limit ended a page that has no skipped row, the next message does not fit in the response either.
        let is_at_size_limit = more && rows.len() < self.page_rows(ctx, log) as usize;
        self.advance_past(seq, more);
        if is_at_size_limit && response.records.len() - len_before == rows.len() {
            self.stop_reading(response);
        }
        Ok(())
    }

    /// Adds `record` to the response if it is visible and fits. Returns `false` if the response is full.
    fn add_record(
        &mut self,
        ctx: &Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        record: Record,
    ) -> bool {
        let visibility = log.visibility(ctx, job, &record);
        if visibility == Visibility::Hidden {
            return true;
        }
        self.note_expiry(&record, visibility);
        if record.size() <= self.bytes_left || response.records.is_empty() {
            // An expired message still counts toward a window (semantics 6.6.3).
            let seq = record.seq;
            let (first, last) = response.scanned;
            response.scanned = if self.is_between_windows(job) { (seq, seq) } else { (first.min(seq), last.max(seq)) };
            self.examined += 1;
            if record.from_uid == *job.viewer.login_uid() {
                self.own_seen_seq = self.own_seen_seq.max(seq);
            }
            if visibility == Visibility::Visible {
                self.bytes_left = self.bytes_left.saturating_sub(record.size());
                response.records.push(record);
            }
            if response.records.is_empty() || (self.bytes_left > 0 && !self.is_between_windows(job)) {
                return true;
            }
        }
        self.stop_reading(response);
        false
    }

    /// Records that the result changes when `record` expires.
    fn note_expiry(&mut self, record: &Record, visibility: Visibility) {
        if record.expire > 0 && visibility == Visibility::Visible {
            self.expiry.next = self.expiry.next.earliest(Expiry::of(record));
        }
    }

    /// Returns whether the next message starts a window. The response is the first window with an unexpired message.
    const fn is_between_windows(&self, job: &ReadJob) -> bool {
        self.examined.is_multiple_of(if let ReadKind::Window { limit, .. } = job.kind { limit } else { u64::MAX })
    }

    fn stop_reading(&mut self, response: &mut ReadResponse) {
        response.full = true;
        self.selected.clear();
    }

    /// Returns how many messages at the start of `seqs` were counted as unread, but are expired, silent or recalled.
    /// `results` has an optional page of updates, and a page of the log.
    fn correct_count(
        &mut self,
        ctx: &mut Ctx,
        job: &ReadJob,
        log: &LogReader,
        seqs: SeqRange,
        mut results: Vec<QueryResult>,
    ) -> Result<u64, CorruptRow> {
        let (rows, more) = pop_page(&mut results)?;
        let (updates, more_updates) = if results.is_empty() { Page::default() } else { pop_page(&mut results)? };
        // Large rows use up the limit faster, so that the limit also bounds the bytes that are read.
        let cost = rows.len() + rows.iter().chain(&updates).map(|row| row.1.len() / 4_096).sum::<usize>();
        self.extra_rows_left = self.extra_rows_left.saturating_sub(cost as u64);
        let updates = updates.iter().map(decode_update).collect::<Result<Vec<_>, _>>()?;
        let updates_end = updates.last().filter(|_| more_updates).map(|(seq, _)| *seq);
        let mut excess = 0;
        let mut end = (0, false);
        for row in &rows {
            let mut record = decode_row(row).inspect_err(|_| ctx.report_invalid_row(&row.1))?;
            let offset = seqs.offset_of(record.seq);
            // The messages after the page of updates are loaded again.
            if let Some(seq) = updates_end.filter(|seq| seqs.offset_of(*seq) < offset) {
                end = (seq, true);
                break;
            }
            end = (record.seq, more);
            if let Ok(at) = updates.binary_search_by_key(&offset, |(seq, _)| seqs.offset_of(*seq)) {
                updates[at].1.apply_to(&mut record);
            }
            let visibility = log.visibility(ctx, job, &record);
            self.note_expiry(&record, visibility);
            let was_counted = visibility != Visibility::Hidden && !self.uncounted.listed.contains(record.seq);
            let is_unread = visibility == Visibility::Visible && !record.is_silent && !record.is_recalled();
            excess += u64::from(was_counted && !is_unread);
        }
        self.advance_past(end.0, end.1);
        self.remaining = self.remaining.saturating_add(excess);
        Ok(excess)
    }
}

/// Returns the seq of the viewer's last own message after the read position, or 0 if there is none. Returns `None` if
/// that could be a message that `response` lacks. The records of `response` must be in descending order.
fn own_last_unread(job: &ReadJob, response: &ReadResponse) -> Option<u64> {
    let ReadKind::Newest { read_to, .. } = job.kind else { return None };
    let mut records = response.records.iter();
    for seq in (read_to.saturating_add(1)..=response.last).rev() {
        if records.next().filter(|record| record.seq == seq)?.from_uid == *job.viewer.login_uid() {
            return Some(seq);
        }
    }
    Some(0)
}

fn pop_page(results: &mut Vec<QueryResult>) -> Result<Page, CorruptRow> {
    results.pop().and_then(|result| result.into_page().ok()).ok_or(CorruptRow)
}

#[cfg(test)]
mod tests {
    use super::window_range;

    #[test]
    fn window_range_matches_spec_examples() {
        let range = |start, end, limit, pull_up| {
            let seqs = window_range(start, end, pull_up, 100).take(limit);
            (seqs.len() > 0).then_some((seqs.lo, seqs.hi))
        };
        assert_eq!(range(0, 0, 30, false), Some((71, 100)));
        assert_eq!(range(0, 0, 30, true), Some((71, 100)));
        assert_eq!(range(10, 0, 5, true), Some((10, 14)));
        assert_eq!(range(10, 12, 5, true), Some((10, 11)));
        assert_eq!(range(99, 500, 5, true), Some((99, 100)));
        assert_eq!(range(101, 0, 5, true), None);
        assert_eq!(range(0, 50, 5, false), None);
        assert_eq!(range(10, 20, 5, false), None);
        assert_eq!(range(50, 0, 5, false), Some((46, 50)));
        assert_eq!(range(500, 0, 5, false), Some((96, 100)));
        assert_eq!(range(50, 48, 5, false), Some((49, 50)));
        assert_eq!(range(50, 50, 5, false), None);
        assert_eq!(range(3, 0, 5, false), Some((1, 3)));
        assert_eq!(window_range(0, 0, false, 0).len(), 0);
    }
}
