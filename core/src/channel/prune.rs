//! The rows of deleted messages go, at each replica by itself (semantics 6.9). Readers do not wait for this: they go by the slot's row.
//!
//! A row goes when it is handed on here, and when this process has known for `prune_delay` that it exists, so that a resend still finds
//! its message. What was pruned is noted when a job ends; one that a crash cut short begins again, and finds less.

use super::Channels;
use crate::ctx::{Ctx, LoadWaiter, PersistWaiter, Timer};
use crate::ids::{ChannelKey, ChannelNo, SlotId};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::reclaim::{Job, JobId, Reclaimer};
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{Assignment, ChannelHead, Damaged, DedupRow, Format};
use crate::store::{Family, Found, Page, Query, Record, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a job reads next.
#[derive(Clone, Debug)]
enum Stage {
    Deletions,
    Head,
    /// The log from this seq on.
    Rows(u64),
    /// The dedup rows of these messages; then the log from this seq on.
    Keys(Vec<Record>, u64),
}

/// One log, by its slot and generation.
#[derive(Clone, Debug)]
struct Prune {
    id: JobId,
    /// Messages up to this seq have had their delay.
    ripe_to: u64,
    stage: Stage,
    deleted: Deletions,
    pruned: SeqSet,
    no: ChannelNo,
    /// What goes this time.
    due: SeqSet,
    /// Dedup keys of the page under way that no newer message has taken since.
    keys: BTreeSet<Bytes>,
}

fn range(ctx: &Ctx, family: Family, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (ctx.config.pages.purge, limits::APPEND_BYTES_MAX as u32);
    Query::Range { family, from, to, rows_max, bytes_max, reverse: false }
}

impl Job for Prune {
    const TIMER: Timer = Timer::Prune;

    fn id(&self) -> JobId {
        self.id
    }

    fn read(&self, ctx: &mut Ctx) {
        let ((slot, generation), channel) = (self.id, &self.deleted.channel);
        let one = |family, key: Bytes| range(ctx, family, key.clone(), keys::after(&key));
        let (get, head) = (|family, key| Query::Get { family, key }, one(Family::Raft, keys::head(slot, channel)));
        let log = |seq| super::span::log_key(slot, self.no, seq);
        let queries = match &self.stage {
            Stage::Deletions => alloc::vec![
                one(Family::Meta, keys::deletions(slot, generation)),
                get(Family::Raft, keys::pruned(slot, generation))
            ],
            Stage::Head => alloc::vec![head, get(Family::Meta, keys::assignment(slot, channel))],
            Stage::Rows(from) => alloc::vec![range(ctx, Family::Log, log(*from), log(self.due.last() + 1))],
            Stage::Keys(records, _) => {
                [head].into_iter().chain(records.iter().map(|r| get(Family::Index, self.dedup_key(r)))).collect()
            }
        };
        ctx.load(LoadWaiter::PruneRows(slot, generation), queries);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::deletions(slot, from), keys::table_end(slot, keys::table::DELETIONS));
        ctx.load(LoadWaiter::Prune, [range(ctx, Family::Meta, from, to)]);
    }

    fn listed(id: JobId, _: &Bytes) -> Option<Self> {
        Some(Self::new(id, 0))
    }
}

impl Prune {
    fn new(id: JobId, ripe_to: u64) -> Self {
        let deleted = Deletions::none(&ChannelKey { id: wukong_proto::Text::EMPTY, kind: 0 });
        let (pruned, no, due, keys) = Default::default();
        Self { id, ripe_to, stage: Stage::Deletions, deleted, pruned, no, due, keys }
    }

    fn dedup_key(&self, record: &Record) -> Bytes {
        keys::dedup(self.id.0, self.no, &record.from_uid, &record.client_msg_no)
    }

    /// Takes what was read. `None`: the job is over for now.
    fn advance(&mut self, ctx: &mut Ctx, (rows, more): Page, mut beside: Vec<Found>) -> Result<Option<Stage>, Damaged> {
        let first = rows.first().map(|(_, row)| row);
        Ok(match core::mem::replace(&mut self.stage, Stage::Deletions) {
            Stage::Deletions => {
                // While a snapshot is put in place there may be none. The slot's list is read again afterwards.
                let Some(row) = first else { return Ok(None) };
                self.deleted = Deletions::decode(row)?;
                self.pruned = Found::decoded(beside.pop()).ok().flatten().unwrap_or_default();
                (self.pruned != self.deleted.seqs).then_some(Stage::Head)
            }
            Stage::Head => {
                if Found::decoded::<Assignment>(beside.pop())?.is_some_and(|a| a.void() >= self.id.1) {
                    // The log goes as a whole.
                    self.pruned = self.deleted.seqs.clone();
                }
                let head = first.map(ChannelHead::decode).transpose()?.filter(|head| head.generation == self.id.1);
                let head = head.unwrap_or_default();
                let ripe_to = self.ripe_to;
                let ripe_to = ctx.plant(Mutant::PrunedAtOnce, ripe_to, u64::MAX);
                let last = ripe_to.min(head.distributed);
                let last = ctx.plant(Mutant::PrunedAheadOfReplica, last, ripe_to);
                (self.no, self.due) = (head.channel_no, self.deleted.seqs.without(&self.pruned, last));
                self.due.runs().first().map(|run| Stage::Rows(run.start))
            }
            Stage::Rows(_) => Some(self.on_rows(ctx, &rows, more)?),
            // The channel was deleted meanwhile.
            Stage::Keys(..) if first.is_none() => None,
            Stage::Keys(records, next) => {
                records.iter().zip(beside).for_each(|(record, dedup)| self.delete(ctx, record, dedup));
                if next == u64::MAX {
                    self.pruned = self.pruned.union(&self.due);
                    ctx.batch().put(Family::Raft, &keys::pruned(self.id.0, self.id.1), &self.pruned.to_bytes());
                }
                ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
                (next < u64::MAX).then_some(Stage::Rows(next))
            }
        })
    }

    fn on_rows(&mut self, ctx: &Ctx, rows: &[(Bytes, Bytes)], more: bool) -> Result<Stage, Damaged> {
        let (mut records, mut seq) = (Vec::new(), 0);
        for (key, row) in rows {
            seq = keys::parse_log_seq(key).ok_or(Damaged)?;
            let goes = self.due.contains(seq);
            let goes = ctx.plant(Mutant::PrunedBetweenHoles, goes, true);
            // Of a damaged row the id is not known: what finds it finds nothing.
            records.extend(goes.then(|| Record::decode(seq, row).unwrap_or(Record { seq, ..Record::default() })));
        }
        self.keys = records.iter().map(|record| self.dedup_key(record)).collect();
        Ok(Stage::Keys(records, if more { self.due.first_inside(seq + 1) } else { u64::MAX }))
    }

    /// The sender's row stays: it says how far they have read.
    fn delete(&self, ctx: &mut Ctx, record: &Record, dedup: Found) {
        let (slot, key) = (self.id.0, self.dedup_key(record));
        // A leader that has pruned the message takes a resend for a new one, which this replica may have already.
        let is_its = Found::decoded::<DedupRow>(Some(dedup)).ok().flatten().is_some_and(|row| row.seq == record.seq);
        let is_its = ctx.plant(Mutant::PruneTakesNewerKey, is_its, true);
        ctx.counters.messages_pruned += 1;
        let batch = ctx.batch();
        if is_its && self.keys.contains(&key) {
            batch.delete(Family::Index, &key);
        }
        batch.delete(Family::Index, &keys::message_id(slot, record.message_id));
        keys::audience_of(slot, self.no, record).for_each(|key| batch.delete(Family::Index, &key));
        batch.delete(Family::Log, &keys::log(slot, self.no, record.seq));
    }
}

/// The logs of a shard that have rows to lose.
#[derive(Clone, Debug)]
pub(super) struct Pruner {
    jobs: Reclaimer<Prune>,
    /// Those of which more was deleted, and which are looked at next.
    fresh: BTreeSet<JobId>,
    /// Those that have their delay: until when, and for which seqs.
    delayed: VecDeque<(Instant, JobId, u64)>,
    is_delayed: BTreeSet<JobId>,
    timer_at: Instant,
}

impl Default for Pruner {
    fn default() -> Self {
        let (jobs, fresh, delayed, is_delayed) = Default::default();
        Self { jobs, fresh, delayed, is_delayed, timer_at: Instant::NEVER }
    }
}

impl Pruner {
    pub fn len(&self) -> usize {
        self.jobs.len() + self.fresh.len() + self.delayed.len()
    }

    /// Looks for what is deleted in these slots.
    pub fn look(&mut self, ctx: &mut Ctx, slots: &[SlotId]) {
        if ctx.config.prune_delay.is_some() {
            self.jobs.look(ctx, slots);
        }
    }

    /// A message that came from a leader has this dedup key now.
    pub fn spare(&mut self, key: &[u8]) {
        if let Some(job) = self.jobs.first_mut() {
            job.keys.remove(key);
        }
    }

    fn delay(&mut self, ctx: &Ctx, id: JobId, ripe_to: u64) {
        if self.is_delayed.insert(id) {
            let delay = ctx.config.prune_delay.unwrap_or_default().max(limits::READ_RETRY);
            self.delayed.push_back((ctx.now.mono + delay, id, ripe_to));
        }
    }

    /// Hands the reclaimer its next job, if it has none.
    fn go_on(&mut self, ctx: &mut Ctx) {
        while self.jobs.is_empty() {
            if let Some((_, id, ripe_to)) = self.delayed.pop_front_if(|(at, ..)| *at <= ctx.now.mono) {
                self.is_delayed.remove(&id);
                self.jobs.add(ctx, Prune::new(id, ripe_to));
            } else if let Some(id) = self.fresh.pop_first() {
                self.jobs.add(ctx, Prune::new(id, 0));
            } else {
                let at = self.delayed.front().map_or(Instant::NEVER, |(at, ..)| *at);
                return ctx.arm(Timer::PruneDelay, &mut self.timer_at, at);
            }
        }
    }
}

impl Channels {
    /// Logs with deleted messages whose rows may still be there.
    #[must_use]
    pub fn unpruned(&self) -> usize {
        self.pruner.len()
    }

    /// The slot has applied that more of a log is deleted.
    pub fn on_deletions(&mut self, ctx: &mut Ctx, key: &ChannelKey, id: JobId) {
        if ctx.config.prune_delay.is_some() && !self.pruner.is_delayed.contains(&id) {
            self.pruner.fresh.insert(id);
            self.pruner.go_on(ctx);
        }
        if ctx.mutant(Mutant::WarmChannelShowsDeleted) {
            return;
        }
        self.note_deletions(key);
    }

    fn note_deletions(&mut self, key: &ChannelKey) {
        self.reads.outdate(key);
        if let Some(index) = self.by_key.get(key) {
            self.slab[*index as usize].head.note_deletions(true);
        }
    }

    /// The list of a slot was read; `None` = the store could not.
    pub fn on_prune_list(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) {
        self.pruner.jobs.on_list(ctx, found);
        self.pruner.go_on(ctx);
    }

    /// What a job needs was read; `None` = the store could not.
    pub fn on_prune_rows(&mut self, ctx: &mut Ctx, id: JobId, found: Option<Vec<Found>>) {
        if ctx.is_disk_behind() {
            return self.pruner.jobs.again(ctx);
        }
        // A log that cannot be read holds up no other.
        let readable = found.as_ref().is_some_and(|found| found.iter().all(Found::is_readable));
        let (mut over, mut later) = (true, Some(0));
        if readable {
            let Some((job, page, beside)) = self.pruner.jobs.on_page(ctx, id, found) else { return };
            let begins = matches!(job.stage, Stage::Head);
            match job.advance(ctx, page, beside) {
                Ok(Some(stage)) => (job.stage, over, later) = (stage, false, None),
                Ok(None) => later = (job.pruned != job.deleted.seqs).then(|| job.deleted.seqs.last()),
                Err(Damaged) => {}
            }
            // Deletions that came in a snapshot were told to no channel.
            if let Some(key) = (begins && !over).then(|| job.deleted.channel.clone()) {
                self.note_deletions(&key);
            }
        }
        later.into_iter().for_each(|ripe_to| self.pruner.delay(ctx, id, ripe_to));
        self.pruner.jobs.gone(ctx, id, over);
        self.pruner.go_on(ctx);
    }

    pub fn on_prune_timer(&mut self, ctx: &mut Ctx) {
        self.pruner.jobs.on_timer(ctx);
    }

    pub fn on_prune_delay(&mut self, ctx: &mut Ctx) {
        self.pruner.timer_at = Instant::NEVER;
        self.pruner.go_on(ctx);
    }
}
