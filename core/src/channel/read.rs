//! Reads of a channel's log at its authority: committed entries only (semantics 6.4, 6.6).

use super::audience::View;
use super::quiet::Quiet;
use super::span::{decode_points, decode_rows, log_key, newest, places, window};
use super::{Channels, summary};
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use crate::limits;
use crate::mail::{Answer, ReadAnswer, ReadJob, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::slot::Slots;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{Assignment, ChannelHead, Format};
use crate::store::{Family, Found, Query, Record, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

#[derive(Clone, Debug)]
enum Step {
    Head,
    /// Which messages are deleted of this log, which is committed up to this seq.
    Deletions(Box<ChannelHead>, u64),
    /// Rows may have gone under the read: it begins again.
    Outdated,
    /// Some messages may be hidden from the viewer.
    View(Box<View>),
    Rows {
        no: ChannelNo,
        last: u64,
        limit: u64,
        /// The reader's last own seq, if it is above that of their row.
        own: u64,
        /// The first seq that is wanted of the newest ones.
        first: u64,
    },
    /// The last message of all; and from where on others count if its lifetime is over.
    Latest {
        no: ChannelNo,
        last: u64,
        from: u64,
    },
    /// Where messages are, by id and by number; then the messages.
    Places {
        deleted: SeqSet,
        no: ChannelNo,
        last: u64,
    },
    Found {
        no: ChannelNo,
        last: u64,
        /// Those that were asked for, then those that follow.
        seqs: Vec<u64>,
        records: Vec<Record>,
    },
}

#[derive(Clone, Debug)]
struct Reading {
    job: Box<ReadJob>,
    step: Step,
}

/// Reads whose loads are in flight.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    reading: BTreeMap<u64, Reading>,
    /// Their messages are there, and what events made of some of them follows.
    pub(super) summaries: BTreeMap<u64, (Box<ReadJob>, Box<summary::Summary>)>,
    pub(super) next: u64,
    pub(super) quiet: Quiet,
}

impl Reads {
    /// More of this channel is deleted than its reads may know.
    pub(super) fn outdate(&mut self, key: &ChannelKey) {
        self.quiet.note_deletions(key);
        let begun = self.reading.values_mut().filter(|r| r.job.channel == *key && !matches!(r.step, Step::Head));
        begun.for_each(|reading| reading.step = Step::Outdated);
    }

    pub(super) fn len(&self) -> usize {
        self.reading.len() + self.summaries.len() + self.quiet.len()
    }
}

pub(super) fn empty(result: Result<(), Refusal>) -> ReadAnswer {
    ReadAnswer::empty(result)
}

pub(super) fn answer(ctx: &mut Ctx, job: &ReadJob, answer: ReadAnswer) {
    ctx.answer(job.back.shard, Answer::Read { reader: job.back.who.clone(), answer: Box::new(answer) });
}

impl Channels {
    /// A read arrived at the authority.
    pub fn on_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>) {
        if let Some(read) = self.read_recent(&job) {
            return answer(ctx, &job, read);
        }
        if !ctx.config.alone() {
            self.read_in_cluster(ctx, slots, job);
        } else if self.by_key.contains_key(&job.channel) {
            self.read_by_group(ctx, slots, *job);
        } else {
            self.read_head(ctx, slots, job);
        }
    }

    /// Loads what says whether the channel is settled, and where it ends.
    pub(super) fn read_head(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>) {
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        if !slots.leads(slot) {
            return answer(ctx, &job, empty(Err(Refusal::Busy)));
        }
        let ticket = self.reads.next;
        self.reads.next += 1;
        let get = |family, key| Query::Get { family, key };
        // The slot's record, as applied, says whether the log is still one.
        let record = keys::assignment(slot, &job.channel);
        slots.begin_read(slot, &record);
        let rows = [
            get(Family::Raft, keys::head(slot, &job.channel)),
            get(Family::Raft, keys::dirty(slot, &job.channel)),
            get(Family::Meta, record),
        ];
        ctx.load(LoadWaiter::Read(ticket), rows);
        self.reads.reading.insert(ticket, Reading { job, step: Step::Head });
    }

    /// Reads a log that is committed up to `last`.
    pub(super) fn read_log(
        &mut self,
        ctx: &mut Ctx,
        head: &ChannelHead,
        last: u64,
        has_deletions: bool,
        job: Box<ReadJob>,
    ) {
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        if !has_deletions || job.want == Want::END {
            return self.read_rows(ctx, slot, head, last, SeqSet::default(), job);
        }
        let row = Query::Get { family: Family::Meta, key: keys::deletions(slot, head.generation) };
        self.begin_step(ctx, job, Step::Deletions(Box::new(head.clone()), last), alloc::vec![row]);
    }

    fn read_rows(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        head: &ChannelHead,
        last: u64,
        deleted: SeqSet,
        job: Box<ReadJob>,
    ) {
        let (no, last) = (head.channel_no, job.want.end_of(head.generation, last));
        if let Some(mut view) = View::of(&job, slot, head, last, &deleted) {
            let queries = view.next_load(ctx, &job, self.own_last(&job));
            return self.begin_step(ctx, job, Step::View(Box::new(view)), queries);
        }
        let span = match &job.want {
            Want::Unread { .. } => None,
            Want::Window { start, end, limit, up, .. } => window(*start, *end, *limit, *up, last),
            Want::Log { from, to, .. } => (*from <= last).then_some((*from, last.min(*to), false)),
            Want::Newest { from, count, .. } => newest(*from, *count, last),
            Want::Latest { from, count } => match newest(*from, *count, last) {
                Some((from, ..)) => {
                    let get = Query::Get { family: Family::Log, key: log_key(slot, no, last) };
                    return self.begin_step(ctx, job, Step::Latest { no, last, from }, alloc::vec![get]);
                }
                None => None,
            },
            Want::Find { ids, client_msg_nos, .. } => {
                // The rows of deleted messages take no place of others.
                let same = if deleted.last() > 0 { limits::DELETE_PAGE as u32 } else { limits::SAME_NUMBER_MAX };
                let queries = Self::find_places(slot, no, &job, ids, client_msg_nos, same);
                let deleted = ctx.plant(Mutant::DeletedFound, deleted, SeqSet::default());
                return self.begin_step(ctx, job, Step::Places { deleted, no, last }, queries);
            }
        };
        match span {
            Some(span) => self.read_span(ctx, job, (slot, no), last, span),
            None => answer(ctx, &job, ReadAnswer { last, ..empty(Ok(())) }),
        }
    }

    /// Reads what is wanted of the seqs from `lo` to `hi`.
    fn read_span(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, no): (SlotId, ChannelNo),
        last: u64,
        (lo, hi, reverse): (u64, u64, bool),
    ) {
        let (limit, bytes_max, reader) = match &job.want {
            Want::Window { limit, bytes, .. } => (*limit, *bytes, None),
            Want::Log { .. } => (hi + 1 - lo, limits::HOOK_READ_BYTES, None),
            Want::Newest { count, bytes, .. } => (*count, *bytes, Some(&job.viewer)),
            Want::Unread { .. } | Want::Latest { .. } | Want::Find { .. } => {
                (hi + 1 - lo, ctx.config.pages.look_bytes, None)
            }
        };
        let rows = Query::Range {
            family: Family::Log,
            from: log_key(slot, no, lo),
            to: log_key(slot, no, hi + 1),
            rows_max: limit.min(u64::from(u32::MAX)) as u32,
            bytes_max,
            reverse,
        };
        let own = reader.map_or(0, |_| self.own_last(&job));
        let row = reader.map(|uid| Query::Get { family: Family::Index, key: keys::sender(slot, no, uid) });
        let queries = core::iter::once(rows).chain(row).collect();
        self.begin_step(ctx, job, Step::Rows { no, last, limit, own, first: lo }, queries);
    }

    /// The viewer's last own seq, if it is above that of their row.
    fn own_last(&self, job: &ReadJob) -> u64 {
        self.by_key.get(&job.channel).and_then(|i| self.slab[*i as usize].head.last_of(&job.viewer)).unwrap_or(0)
    }

    fn find_places(slot: SlotId, no: ChannelNo, job: &ReadJob, ids: &[i64], numbers: &[Text], same: u32) -> Vec<Query> {
        let by_id = |id: &i64| {
            let key = Bytes::copy_from_slice(&keys::message_id(slot, *id));
            Query::Get { family: Family::Index, key }
        };
        let by_number = |number: &Text| {
            let (from, to) = keys::dedup_range(slot, no, number);
            let (rows_max, bytes_max) = (same, limits::SYNC_BYTES_MAX);
            Query::Range { family: Family::Index, from, to, rows_max, bytes_max, reverse: false }
        };
        // Not of index rows alone: what is committed may be younger than what is durable here.
        let all = Query::Get { family: Family::Raft, key: keys::dirty(slot, &job.channel) };
        ids.iter().map(by_id).chain(numbers.iter().map(by_number)).chain(core::iter::once(all)).collect()
    }

    /// Where the messages are is known: they are read.
    fn find_rows(&mut self, ctx: &mut Ctx, slot: SlotId, step: Step, job: Box<ReadJob>, found: &[Found]) {
        let Step::Places { deleted, no, last } = step else { return };
        let Want::Find { seqs, ids, .. } = &job.want else { return };
        let Some(placed) = places(no, found, ids.len(), &deleted) else {
            return answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt))));
        };
        let wanted: Vec<u64> = seqs
            .iter()
            .copied()
            .chain(placed)
            .filter(|seq| (1..=last).contains(seq) && !deleted.contains(*seq))
            .collect();
        self.find_some(ctx, job, (slot, no), last, wanted, Vec::new());
    }

    /// Reads the next of these messages: a few at once, because nobody knows how long they are.
    fn find_some(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, no): (SlotId, ChannelNo),
        last: u64,
        mut seqs: Vec<u64>,
        mut records: Vec<Record>,
    ) {
        let mut bytes = 0;
        let fits = |r: &&Record| {
            bytes += r.size();
            bytes <= limits::SYNC_BYTES_MAX as usize
        };
        let room = records.iter().take_while(fits).count().max(1);
        let full = records.len() > room;
        if ctx.mutant(Mutant::FindStopsAtPage) && !records.is_empty() {
            seqs.clear();
        }
        records.truncate(room);
        if seqs.is_empty() || full {
            return answer(ctx, &job, ReadAnswer { last, records, full, ..empty(Ok(())) });
        }
        let get = |seq: &u64| Query::Get { family: Family::Log, key: log_key(slot, no, *seq) };
        let queries: Vec<Query> = seqs.iter().take(ctx.config.pages.find as usize).map(get).collect();
        self.begin_step(ctx, job, Step::Found { no, last, seqs, records }, queries);
    }

    /// Some of the messages were read; then the others are.
    fn on_found(&mut self, ctx: &mut Ctx, job: Box<ReadJob>, at: (SlotId, ChannelNo), step: Step, found: Vec<Found>) {
        let Step::Found { last, mut seqs, mut records, .. } = step else { return };
        let rest = seqs.split_off(found.len().min(seqs.len()));
        match decode_points(found, &seqs, last, ctx.now.wall.0) {
            Some(read) => {
                records.extend(read.records.into_iter().filter(|r| job.shows(r)));
                self.find_some(ctx, job, at, last, rest, records);
            }
            None => answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
        }
    }

    fn begin_step(&mut self, ctx: &mut Ctx, job: Box<ReadJob>, step: Step, queries: Vec<Query>) {
        let ticket = self.reads.next;
        self.reads.next += 1;
        ctx.load(LoadWaiter::Read(ticket), queries);
        self.reads.reading.insert(ticket, Reading { job, step });
    }

    /// A load of a read answered; `None` = the store could not.
    pub fn on_read_rows(&mut self, ctx: &mut Ctx, slots: &mut Slots, ticket: u64, found: Option<Vec<Found>>) {
        if let Some((job, summary)) = self.reads.summaries.remove(&ticket) {
            return self.on_events_read(ctx, slots, job, summary, found);
        }
        let Some(Reading { job, step }) = self.reads.reading.remove(&ticket) else {
            return;
        };
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let record = matches!(step, Step::Head).then(|| {
            let loaded = found.as_ref().and_then(|f| f.get(2)?.clone().into_row().ok());
            slots.read_done(slot, &keys::assignment(slot, &job.channel), loaded)
        });
        let fault = Found::fault(found.as_deref());
        if ctx.mutant(Mutant::UnreadableNotAnswered) && fault == StoreFault::Io {
            return;
        }
        let Some(found) = found.filter(|f| f.iter().all(Found::is_readable)) else {
            return answer(ctx, &job, empty(Err(Refusal::Store(fault))));
        };
        match step {
            Step::Head if !ctx.config.alone() => self.on_own_head(ctx, slots, job, &found, record.flatten().as_ref()),
            Step::Head => self.on_read_head(ctx, slots, job, &found, record.flatten().as_ref()),
            // Deleted meanwhile: perhaps not all of it was there any more.
            Step::Rows { no, .. } | Step::Latest { no, .. } | Step::Places { no, .. } | Step::Found { no, .. }
                if self.is_another(&job.channel, no) =>
            {
                answer(ctx, &job, empty(Err(Refusal::Busy)));
            }
            Step::Outdated => self.on_read(ctx, slots, job),
            // A snapshot may be taking the place of the row.
            Step::Deletions(..) if !slots.leads(slot) => answer(ctx, &job, empty(Err(Refusal::Busy))),
            Step::Deletions(head, last) => match Found::decoded::<Deletions>(found.into_iter().next()) {
                Ok(row) => self.read_rows(ctx, slot, &head, last, row.map(|d| d.seqs).unwrap_or_default(), job),
                Err(_) => answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
            },
            Step::View(view) => self.on_view(ctx, slots, job, view, found),
            Step::Latest { no, last, from } => self.on_latest(ctx, job, (slot, no), (from, last), found),
            Step::Places { .. } => self.find_rows(ctx, slot, step, job, &found),
            Step::Found { no, .. } => self.on_found(ctx, job, (slot, no), step, found),
            Step::Rows { no, last, limit, own, first } => {
                let own = match &job.want {
                    Want::Newest { .. } => Some((&job.viewer, own)),
                    _ => None,
                };
                let now_ms = if matches!(job.want, Want::Log { .. }) { 0 } else { ctx.now.wall.0 };
                let now_ms = ctx.plant(Mutant::ExpiredServed, now_ms, 0);
                match decode_rows(found, own, last, limit, now_ms) {
                    // The lifetime of all of them is over; others are behind them.
                    Some(a)
                        if a.records.is_empty()
                            && a.scanned.0 > first
                            && matches!(job.want, Want::Newest { .. } | Want::Latest { .. }) =>
                    {
                        self.read_span(ctx, job, (slot, no), last, (first, a.scanned.0 - 1, true));
                    }
                    Some(read) => self.end_read(ctx, slots, job, read),
                    None => answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
                }
            }
        }
    }

    fn on_view(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, mut view: Box<View>, found: Vec<Found>) {
        if self.is_another(&job.channel, view.no()) {
            return answer(ctx, &job, empty(Err(Refusal::Busy)));
        }
        if view.loaded(ctx, &job, found).is_none() {
            return answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt))));
        }
        let queries = view.next_load(ctx, &job, self.own_last(&job));
        if queries.is_empty() {
            return self.end_read(ctx, slots, job, view.into_answer());
        }
        self.begin_step(ctx, job, Step::View(view), queries);
    }

    /// The messages of a span are there.
    fn end_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, read: ReadAnswer) {
        if read.own_last > read.last
            && let Some(index) = self.by_key.get(&job.channel).copied()
        {
            // Their newest message is not committed: whether it was read with it is not known before it is.
            let channel = &mut self.slab[index as usize];
            if !channel.leading && !ctx.config.alone() {
                // After a quiet read nobody may be seeing to it that this replica leads.
                return self.read_by_group(ctx, slots, *job);
            }
            channel.readers.wait(*job);
            return channel.arm(ctx, index);
        }
        match beyond_hidden(&job, &read) {
            Some(next) => self.on_read(ctx, slots, next),
            None if matches!(job.want, Want::Latest { .. }) => answer(ctx, &job, latest(read)),
            None if job.events => self.read_events(ctx, slots, job, read),
            None => answer(ctx, &job, read),
        }
    }

    /// The last message was read. One whose lifetime is over does not hide those before it.
    fn on_latest(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, no): (SlotId, ChannelNo),
        (from, last): (u64, u64),
        found: Vec<Found>,
    ) {
        let now_ms = ctx.now.wall.0;
        let now_ms = ctx.plant(Mutant::ExpiredServed, now_ms, 0);
        match decode_points(found, &[last], last, now_ms) {
            Some(read) if read.records.is_empty() && from < last => {
                self.read_span(ctx, job, (slot, no), last, (from, last - 1, true));
            }
            Some(read) => answer(ctx, &job, latest(read)),
            None => answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
        }
    }

    /// The channel's log is not that of this number.
    fn is_another(&self, key: &ChannelKey, no: ChannelNo) -> bool {
        let channel = self.by_key.get(key).map(|i| &self.slab[*i as usize]);
        channel.is_some_and(|c| c.head.is_known() && c.no() != no)
    }

    fn on_read_head(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        found: &[Found],
        record: Option<&Bytes>,
    ) {
        // Someone may have activated the channel meanwhile; what the load saw is then too old.
        if self.by_key.contains_key(&job.channel) {
            return self.on_read(ctx, slots, job);
        }
        match found {
            // Never used: empty, and nothing is created by looking.
            [Found::Point(None), ..] => answer(ctx, &job, empty(Ok(()))),
            [Found::Point(Some(head)), Found::Point(None), _] => {
                let record = record.map(Assignment::decode).transpose().map(Option::unwrap_or_default);
                match (ChannelHead::decode(head), record) {
                    (Ok(head), Ok(a)) if head.generation <= a.void() => answer(ctx, &job, empty(Ok(()))),
                    (Ok(head), Ok(a)) => self.read_log(ctx, &head, head.end.index, a.has_deletions, job),
                    _ => answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
                }
            }
            // Not settled: only a leader knows what is committed.
            _ => match self.want(ctx, slots, &job.channel.clone()) {
                Some(index) => self.slab[index as usize].readers.wait(*job),
                None => answer(ctx, &job, empty(Err(Refusal::Busy))),
            },
        }
    }
}

/// A page of which everything is hidden would leave the reader without a seq to go on from: look further (6.6.3).
fn beyond_hidden(job: &ReadJob, a: &ReadAnswer) -> Option<Box<ReadJob>> {
    let Want::Window { end, limit, up, bytes, .. } = job.want else { return None };
    if !a.full || !a.records.is_empty() || a.scanned.1 == 0 || (!up && a.scanned.0 == 1) {
        return None;
    }
    let start = if up { a.scanned.1 + 1 } else { a.scanned.0 - 1 };
    let want = Want::Window { start, end, limit, up, bytes };
    Some(Box::new(ReadJob { want, ..job.clone() }))
}

/// The last message alone.
fn latest(mut read: ReadAnswer) -> ReadAnswer {
    read.records.drain(..read.records.len().saturating_sub(1));
    read
}
