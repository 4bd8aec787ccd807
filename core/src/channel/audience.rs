//! Reads of a log in which some messages have an audience (semantics 4.11.7): its viewer reads it as if those for others were not there.
//! So does everybody with messages that are deleted (6.9).
//!
//! The index says which seqs are hidden, so that a page is full however many lie between its messages, and no message is read to be
//! counted. A read that stays above the last such message, which the head row knows, does not come here.

use super::read::empty;
use super::span::{log_key, newest, window};
use crate::ctx::Ctx;
use crate::ids::{ChannelNo, SlotId};
use crate::limits;
use crate::mail::{ReadAnswer, ReadJob, Want};
use crate::mutants::Mutant;
use crate::store::retention::SeqSet;
use crate::store::rows::{ChannelHead, Counter};
use crate::store::{Family, Found, Page, Query, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The seqs from `lo` to `hi`, which are gone through from one end.
#[derive(Clone, Copy, Debug)]
struct Seqs {
    lo: u64,
    hi: u64,
    reverse: bool,
}

impl Seqs {
    const fn len(self) -> u64 {
        (self.hi + 1).saturating_sub(self.lo)
    }

    /// How many come before this one.
    const fn before(self, seq: u64) -> u64 {
        if self.reverse { self.hi.saturating_sub(seq) } else { seq.saturating_sub(self.lo) }
    }

    /// Takes the next ones away.
    fn take(&mut self, count: u64) -> Self {
        let (all, count) = (*self, count.min(self.len()));
        if self.reverse {
            self.hi -= count;
            Self { lo: self.hi + 1, ..all }
        } else {
            self.lo += count;
            Self { hi: self.lo - 1, ..all }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The index says where the messages are that the viewer wants.
    Choosing,
    Reading,
    /// The index says how many are hidden among those that the viewer has not read.
    Counting,
}

/// Such a read on its way.
#[derive(Clone, Debug)]
pub(super) struct View {
    slot: SlotId,
    no: ChannelNo,
    deleted: SeqSet,
    phase: Phase,
    /// What the index was not asked about yet, and how many messages are still wanted of it.
    rest: Seqs,
    wanted: u64,
    /// What is to be read of the log. Few hidden messages between two others are read along, which is cheaper than another load.
    chosen: VecDeque<Seqs>,
    /// Room in the answer.
    bytes: usize,
    /// The viewer's sender row is read with the next load.
    lacks_own: bool,
    /// Their last own message among those that were read.
    own_seen: u64,
    read: ReadAnswer,
}

impl View {
    /// Of a log that is committed up to `last`. `None`: nothing that the read looks at can be hidden.
    pub fn of(job: &ReadJob, slot: SlotId, head: &ChannelHead, last: u64, deleted: &SeqSet) -> Option<Self> {
        let hidden_to = deleted.last().max(if job.viewer.is_empty() { 0 } else { head.audience_to });
        if hidden_to == 0 {
            return None;
        }
        let (wanted, bytes, from, read_to) = match job.want {
            Want::Window { limit, bytes, .. } => (limit, bytes, 0, last),
            Want::Newest { from, count, bytes, read_to } => (count, bytes, from, read_to),
            Want::Latest { from, count } => (count, 0, from, last),
            Want::Unread { count } => (count, 0, 0, last),
            Want::Log { .. } => (limits::DELETE_PAGE as u64, limits::HOOK_READ_BYTES, 0, last),
            Want::Find { .. } => return None,
        };
        let span = |count| match job.want {
            Want::Window { start, end, up, .. } => window(start, end, count, up, last),
            Want::Log { from, to, .. } => Some((from.max(1), to.min(last), false)).filter(|(lo, hi, _)| lo <= hi),
            _ => newest(from, count, last),
        };
        if hidden_to <= read_to.min(span(wanted)?.0 - 1) {
            return None;
        }
        let (lo, hi, reverse) = span(u64::MAX)?;
        Some(Self {
            slot,
            no: head.channel_no,
            deleted: deleted.clone(),
            phase: if matches!(job.want, Want::Unread { .. }) { Phase::Counting } else { Phase::Choosing },
            rest: Seqs { lo, hi, reverse },
            wanted,
            chosen: VecDeque::new(),
            bytes: bytes as usize,
            lacks_own: matches!(job.want, Want::Newest { .. }),
            own_seen: 0,
            read: ReadAnswer { last, deleted_to: deleted.floor(), ..empty(Ok(())) },
        })
    }

    pub const fn no(&self) -> ChannelNo {
        self.no
    }

    /// What has to be loaded next; nothing when the answer is whole. `own`: the viewer's last own seq, as far as memory has it.
    pub fn next_load(&mut self, ctx: &Ctx, job: &ReadJob, own: u64) -> Vec<Query> {
        if self.phase == Phase::Choosing && self.is_through() {
            (self.phase, self.read.full) = (Phase::Reading, self.wanted == 0);
        }
        if self.phase == Phase::Reading {
            if let Some(Seqs { lo, hi, reverse }) = self.chosen.front().copied() {
                let (from, to) = (log_key(self.slot, self.no, lo), log_key(self.slot, self.no, hi + 1));
                let (rows_max, bytes_max) = (ctx.config.pages.log, self.bytes as u32);
                return alloc::vec![Query::Range { family: Family::Log, from, to, rows_max, bytes_max, reverse }];
            }
            self.begin_count(job);
        }
        if self.is_through() {
            return Vec::new();
        }
        let mut queries = alloc::vec![self.index_page(ctx, ""), self.index_page(ctx, &job.viewer)];
        if self.lacks_own {
            self.read.own_last = own;
            queries.push(Query::Get { family: Family::Index, key: keys::sender(self.slot, self.no, &job.viewer) });
        }
        queries
    }

    const fn is_through(&self) -> bool {
        self.wanted == 0 || self.rest.len() == 0
    }

    fn index_page(&self, ctx: &Ctx, uid: &str) -> Query {
        let (pages, Seqs { lo, hi, reverse }) = (&ctx.config.pages, self.rest);
        // Who wants one message reads a few rows, and twice as many each time that they were not enough.
        let rows = self.wanted.saturating_add(self.read.hidden + u64::from(pages.hidden));
        let (rows_max, bytes_max) = (rows.min(u64::from(pages.audience)) as u32, limits::AUDIENCE_PAGE_BYTES);
        let key = |seq| keys::audience(self.slot, self.no, uid, seq);
        Query::Range { family: Family::Index, from: key(lo), to: key(hi + 1), rows_max, bytes_max, reverse }
    }

    fn begin_count(&mut self, job: &ReadJob) {
        let last = self.read.last;
        // It may be one that is not committed; then it is the newest that is, if that was read.
        if self.read.own_last > last && self.own_seen > 0 {
            self.read.own_last = self.own_seen;
        }
        let read_to = if let Want::Newest { read_to, .. } = job.want { read_to } else { last };
        self.rest = Seqs { lo: read_to.max(self.read.own_last).min(last) + 1, hi: last, reverse: false };
        (self.phase, self.wanted, self.read.hidden) = (Phase::Counting, u64::MAX, 0);
    }

    /// Takes what was loaded; `None` = a row is damaged.
    pub fn loaded(&mut self, ctx: &Ctx, job: &ReadJob, found: Vec<Found>) -> Option<()> {
        let mut found = found.into_iter();
        let page = found.next()?.into_page().ok()?;
        if self.phase == Phase::Reading {
            return self.on_messages(ctx, job, page);
        }
        let seen = found.next()?.into_page().ok()?;
        if core::mem::take(&mut self.lacks_own) {
            let stored = Found::decoded::<Counter>(found.next()).ok()?.map_or(0, |c| c.value);
            self.read.own_last = self.read.own_last.max(stored);
        }
        self.on_index(ctx, &page, &seen)
    }

    /// Messages with an audience, and those of them that the viewer sees. The second page reaches at least as far as the first.
    fn on_index(&mut self, ctx: &Ctx, (all, more): &Page, (seen, _): &Page) -> Option<()> {
        let mut seen = seen.iter().filter_map(|(key, _)| keys::parse_audience(key)).peekable();
        for (key, _) in all {
            let (_, seq) = keys::parse_audience(key)?;
            let visible = seen.next_if(|(_, at)| *at == seq).is_some();
            self.choose(ctx, self.rest.before(seq) + u64::from(visible));
            if self.wanted == 0 {
                return Some(());
            }
            if !visible {
                self.rest.take(1);
                self.read.hidden += 1;
            }
        }
        let more = *more;
        let more = ctx.plant(Mutant::HiddenBeyondPage, more, false);
        if !more {
            self.choose(ctx, self.rest.len());
        }
        Some(())
    }

    /// The next `count` seqs are for the viewer, as far as they are not deleted.
    fn choose(&mut self, ctx: &Ctx, mut count: u64) {
        while count > 0 && !self.is_through() {
            let Seqs { lo, hi, reverse } = self.rest;
            let (deleted, run) = self.deleted.around(if reverse { hi } else { lo });
            let alike = count.min(if reverse { hi + 1 - run.start } else { run.end - lo });
            let deleted = ctx.plant(Mutant::HolesFillPages, deleted, false);
            if deleted {
                self.read.hidden += self.rest.take(alike).len();
            } else {
                self.choose_run(ctx, alike);
            }
            count -= alike;
        }
    }

    /// The viewer sees the next `count` messages.
    fn choose_run(&mut self, ctx: &Ctx, count: u64) {
        let next = self.rest.take(count.min(self.wanted));
        self.wanted -= next.len();
        if self.phase != Phase::Choosing || next.len() == 0 {
            return;
        }
        if let Some(before) = self.chosen.back_mut() {
            let both = Seqs { lo: before.lo.min(next.lo), hi: before.hi.max(next.hi), ..next };
            if both.len() - before.len() - next.len() <= u64::from(ctx.config.pages.hidden) {
                *before = both;
                return;
            }
        }
        self.chosen.push_back(next);
    }

    fn on_messages(&mut self, ctx: &Ctx, job: &ReadJob, (rows, more): Page) -> Option<()> {
        let mut seqs = self.chosen.pop_front()?;
        for (key, row) in rows {
            let record = Record::decode(keys::parse_log_seq(&key)?, &row).ok()?;
            seqs.take(seqs.before(record.seq) + 1);
            let deleted = self.deleted.contains(record.seq);
            let deleted = ctx.plant(Mutant::DeletedReadAlong, deleted, false);
            if !deleted && job.shows(&record) && !self.keep(ctx, job, record) {
                self.read.full = true;
                self.chosen.clear();
                return Some(());
            }
        }
        if more {
            self.chosen.push_front(seqs);
        }
        Some(())
    }

    /// False: the answer has no room for more.
    fn keep(&mut self, ctx: &Ctx, job: &ReadJob, record: Record) -> bool {
        if record.size() > self.bytes && !self.read.records.is_empty() {
            return false;
        }
        let (seq, (first, last)) = (record.seq, self.read.scanned);
        self.read.scanned = (if last == 0 { seq } else { first.min(seq) }, last.max(seq));
        if record.from_uid == job.viewer {
            self.own_seen = self.own_seen.max(seq);
        }
        if record.expired(ctx.now.wall.0) && !matches!(job.want, Want::Log { .. }) {
            return true;
        }
        self.bytes = self.bytes.saturating_sub(record.size());
        self.read.records.push(record);
        self.bytes > 0
    }

    pub fn into_answer(mut self) -> ReadAnswer {
        self.read.records.sort_unstable_by_key(|r| r.seq);
        self.read
    }
}
