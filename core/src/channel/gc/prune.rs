//! *Prunes* deleted messages, which means removing their rows from the store. Each replica prunes independently
//! (semantics 6.9).
//!
//! Reads do not depend on pruning, because they skip the deleted seqs, which the slot lists in a `Deletions` row. A
//! message is pruned when two conditions hold:
//!
//! - This replica's *head row* (the stored summary of the log) shows that the message was distributed to its
//!   recipients.
//! - This process has known about the deletion for `prune_delay`. During this delay, the message's *dedup row* still
//!   exists, so a resend is still recognized as a duplicate.
//!
//! A *job* prunes one log. The first job after a deletion prunes nothing: it only reads which seqs are deleted, and
//! schedules another job for after the delay.
//!
//! The pruned seqs are recorded when a job ends. If a crash interrupts a job, the job starts again from the beginning
//! and finds only the rows that it has not removed yet.
//!
//! After the delay, a job also removes the payloads that edits and recalls have replaced (`redact.rs`).

use super::range_query;
use super::redact::Redaction;
use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange};
use crate::channel::{ChannelLoad, ChannelTimer, Channels};
use crate::ctx::{Ctx, PersistWaiter, Timer, TimerState};
use crate::ids::{ChannelKey, ChannelNo, SlotId};
use crate::instrument::DiskFact;
use crate::map::BTreeSet;
use crate::output::PersistClass;
use crate::reclaim::{Job, JobId, Reclaimer};
use crate::router::Router;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{ChannelHead, CorruptRow, DedupRow, RowFormat};
use crate::store::{Family, Page, Query, QueryResult, Record, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// The data that a prune job reads next.
#[derive(Clone, Debug)]
enum PruneStage {
    /// The sets of deleted and of already pruned seqs, and the state of the redaction.
    Deletions,
    /// The channel's head row.
    Head,
    /// A page of the log, starting at this seq.
    Rows(u64),
    /// The dedup rows of these messages. The number is the seq at which the next log page starts, or `u64::MAX` after
    /// the last page.
    DedupKeys(Vec<Record>, u64),
    /// The head row, and the rows that the [`Redaction`] needs.
    Redaction,
}

/// A job that prunes one log. The job's ID is the log's slot and generation, which together identify the log.
#[derive(Clone, Debug)]
struct PruneJob {
    id: JobId,
    /// The last seq for which the prune delay has passed. 0 in the first job after a deletion.
    prunable_to: u64,
    /// Whether the job has waited for the prune delay.
    is_delayed: bool,
    stage: PruneStage,
    redaction: Redaction,
    deleted: Deletions,
    /// The seqs that this replica has already pruned.
    pruned: SeqSet,
    channel_no: ChannelNo,
    /// The seqs that this job prunes.
    to_prune: SeqSet,
    /// The dedup keys of the messages in the current log page. A key is removed from this set if a newer message reuses
    /// it while the job is running, so that the job does not delete the newer message's dedup row.
    dedup_keys: BTreeSet<Bytes>,
}

impl Job for PruneJob {
    const TIMER: Timer = Timer::Channel(ChannelTimer::Prune);

    fn id(&self) -> JobId {
        self.id
    }

    fn read(&self, ctx: &mut Ctx) {
        let (slot, generation) = self.id;
        let channel = &self.deleted.channel;
        let single_row = |family, key: Bytes| range_query(ctx, family, key.clone(), keys::after(&key));
        let get = |family, key| Query::Get { family, key };
        let head = single_row(Family::Raft, keys::head(slot, channel));
        let queries = match &self.stage {
            PruneStage::Deletions => alloc::vec![
                single_row(Family::Meta, keys::deletions(slot, generation)),
                get(Family::Meta, keys::replacements(slot, generation)),
                get(Family::Raft, keys::redaction(slot, generation)),
                get(Family::Raft, keys::pruned(slot, generation))
            ],
            PruneStage::Head => alloc::vec![head],
            PruneStage::Rows(from) => {
                let log = LogId { slot, channel_no: self.channel_no };
                let seqs = SeqRange::ascending(*from, self.to_prune.last());
                alloc::vec![log.scan(seqs, ctx.config.page_sizes.purge, limits::APPEND_BYTES_MAX)]
            }
            PruneStage::DedupKeys(records, _) => {
                [head].into_iter().chain(records.iter().map(|r| get(Family::Index, self.dedup_key(r)))).collect()
            }
            PruneStage::Redaction => {
                [head].into_iter().chain(self.redaction.queries(ctx, self.id, self.channel_no)).collect()
            }
        };
        ctx.load(ChannelLoad::PruneRows { slot, generation }, queries);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let from = keys::deletions(slot, from);
        let to = keys::table_end(slot, keys::table::DELETIONS);
        ctx.load(ChannelLoad::Prune, [range_query(ctx, Family::Meta, from, to)]);
    }

    fn from_list_row(id: JobId, _: &Bytes) -> Option<Self> {
        Some(Self::new(id, 0))
    }
}

impl PruneJob {
    fn new(id: JobId, prunable_to: u64) -> Self {
        let deleted = Deletions::empty(&ChannelKey { id: wukong_proto::Text::EMPTY, kind: 0 });
        Self {
            id,
            prunable_to,
            is_delayed: false,
            stage: PruneStage::Deletions,
            redaction: Redaction::default(),
            deleted,
            pruned: SeqSet::default(),
            channel_no: ChannelNo::default(),
            to_prune: SeqSet::default(),
            dedup_keys: BTreeSet::new(),
        }
    }

    /// Returns whether the log may still hold a deleted message or a replaced payload.
    fn has_work(&self) -> bool {
        self.pruned != self.deleted.seqs || self.redaction.is_pending()
    }

    /// Returns the stage that follows the removal of the deleted messages.
    fn redaction_stage(&self) -> Option<PruneStage> {
        (self.is_delayed && self.redaction.is_pending()).then_some(PruneStage::Redaction)
    }

    fn dedup_key(&self, record: &Record) -> Bytes {
        keys::dedup(self.id.0, self.channel_no, &record.from_uid, &record.client_msg_no)
    }

    /// Processes the rows loaded for the current stage. Returns the next stage, or `None` if the job can do nothing
    /// more now.
    fn advance(
        &mut self,
        ctx: &mut Ctx,
        (rows, more): Page,
        mut extra_results: Vec<QueryResult>,
    ) -> Result<Option<PruneStage>, CorruptRow> {
        let first = rows.first().map(|(_, row)| row);
        Ok(match core::mem::replace(&mut self.stage, PruneStage::Deletions) {
            PruneStage::Deletions => {
                // The row may be missing while a snapshot is being installed. The slot's deletions table is scanned
                // again after the installation.
                let Some(row) = first else { return Ok(None) };
                self.deleted = Deletions::decode(row)?;
                // If the set of pruned seqs is unreadable, assume that it is empty. Pruning again is harmless.
                self.pruned = QueryResult::decode_row(extra_results.pop()).ok().flatten().unwrap_or_default();
                self.redaction.start(extra_results);
                self.has_work().then_some(PruneStage::Head)
            }
            PruneStage::Head => {
                let head = first.map(ChannelHead::decode).transpose()?.filter(|head| head.generation == self.id.1);
                let head = head.unwrap_or_default();
                let prunable_to = self.prunable_to;
                let last_seq = prunable_to.min(head.distributed);
                self.channel_no = head.channel_no;
                self.to_prune = self.deleted.seqs.difference(&self.pruned, last_seq);
                self.to_prune.runs().first().map(|run| PruneStage::Rows(run.start)).or_else(|| self.redaction_stage())
            }
            PruneStage::Rows(_) => Some(self.on_log_page(&rows, more)?),
            // The head row is gone, so a repair has deleted the log in the meantime.
            PruneStage::DedupKeys(..) if first.is_none() => None,
            PruneStage::DedupKeys(records, next) => {
                records.iter().zip(extra_results).for_each(|(record, dedup)| self.delete_message(ctx, record, dedup));
                if next == u64::MAX {
                    self.pruned = self.pruned.union(&self.to_prune);
                    ctx.batch().put(Family::Raft, &keys::pruned(self.id.0, self.id.1), &self.pruned.to_bytes());
                }
                ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
                (next < u64::MAX).then_some(PruneStage::Rows(next)).or_else(|| self.redaction_stage())
            }
            PruneStage::Redaction => {
                let head = first.map(ChannelHead::decode).transpose()?;
                let Some(head) = head.filter(|head| head.channel_no == self.channel_no) else { return Ok(None) };
                self.redaction.advance(ctx, self.id.0, &head, extra_results)?.then_some(PruneStage::Redaction)
            }
        })
    }

    /// Selects the messages to prune from a page of the log, and returns the stage that loads their dedup rows.
    fn on_log_page(&mut self, rows: &[(Bytes, Bytes)], more: bool) -> Result<PruneStage, CorruptRow> {
        let mut records = Vec::new();
        let mut seq = 0;
        for (key, row) in rows {
            seq = keys::parse_log_seq(key).ok_or(CorruptRow)?;
            let should_prune = self.to_prune.contains(seq);
            // If the row is corrupt, its message id is unknown, so its row in the message id index is not deleted. This
            // is harmless, because a lookup through that index row finds no message.
            records
                .extend(should_prune.then(|| Record::decode(seq, row).unwrap_or(Record { seq, ..Record::default() })));
        }
        self.dedup_keys = records.iter().map(|record| self.dedup_key(record)).collect();
        Ok(PruneStage::DedupKeys(records, if more { self.to_prune.first_inside(seq + 1) } else { u64::MAX }))
    }

    /// Deletes the log row of a message and its index rows. `dedup` is the loaded dedup row for the message's key.
    ///
    /// The sender row (the seq of the sender's last message) is kept, because the sender may have earlier messages.
    fn delete_message(&self, ctx: &mut Ctx, record: &Record, dedup: QueryResult) {
        let slot = self.id.0;
        let key = self.dedup_key(record);
        // After the leader has pruned this message, it treats a resend as a new message with the same dedup key. If
        // this replica already has that new message, the dedup row refers to the new message and must be kept.
        let owns_dedup_row =
            QueryResult::decode_row::<DedupRow>(Some(dedup)).ok().flatten().is_some_and(|row| row.seq == record.seq);
        debug_assert!(
            self.deleted.seqs.contains(record.seq) && record.seq <= self.prunable_to,
            "a message is pruned before its deletion and the delay"
        );
        let fact = || DiskFact::Distributed(self.deleted.channel.clone(), self.id.1, record.seq);
        ctx.instruments.claim("prunes a message", slot, fact);
        ctx.counters.channel.messages_pruned += 1;
        let batch = ctx.batch();
        if owns_dedup_row && self.dedup_keys.contains(&key) {
            batch.delete(Family::Index, &key);
        }
        batch.delete(Family::Index, &keys::message_id(slot, record.message_id));
        keys::audience_keys(slot, self.channel_no, record).for_each(|key| batch.delete(Family::Index, &key));
        batch.delete(Family::Log, &keys::log(slot, self.channel_no, record.seq));
    }
}

/// Schedules the prune jobs of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Pruner {
    /// Runs the jobs one at a time, and retries their loads.
    jobs: Reclaimer<PruneJob>,
    /// Logs with new deletions that wait for a job.
    queued: BTreeSet<JobId>,
    /// Jobs that wait for the prune delay, oldest first: the due time, the log, and the last seq that can then be
    /// pruned.
    delayed: VecDeque<(Instant, JobId, u64)>,
    /// The logs in `delayed`.
    delayed_ids: BTreeSet<JobId>,
    timer: TimerState,
}

impl Pruner {
    pub fn len(&self) -> usize {
        self.jobs.len() + self.queued.len() + self.delayed.len()
    }

    /// Scans `slots` for logs with deleted messages. Does nothing if pruning is disabled.
    pub fn scan(&mut self, ctx: &mut Ctx, slots: &[SlotId]) {
        if ctx.config.prune_delay.is_some() {
            self.jobs.scan_lists(ctx, slots);
        }
    }

    /// Drops the running, queued and delayed jobs of `slot`.
    pub fn remove_slot(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.jobs.remove_slot_jobs(slot);
        self.queued.retain(|id| id.0 != slot);
        self.delayed.retain(|(_, id, _)| id.0 != slot);
        self.delayed_ids.retain(|id| id.0 != slot);
        self.start_next_job(ctx);
    }

    /// Schedules a job for log `id` to run after the prune delay, unless one is already scheduled.
    fn delay_job(&mut self, ctx: &Ctx, id: JobId, prunable_to: u64) {
        if self.delayed_ids.insert(id) {
            let delay = ctx.config.prune_delay.unwrap_or_default().max(limits::READ_RETRY_INTERVAL);
            self.delayed.push_back((ctx.now.mono + delay, id, prunable_to));
        }
    }

    /// Adds the next job to `jobs` if that queue is empty. Jobs whose delay has passed come first. If no job can start,
    /// arms the timer for the first delayed job.
    fn start_next_job(&mut self, ctx: &mut Ctx) {
        while self.jobs.is_empty() {
            if let Some((_, id, prunable_to)) = self.delayed.pop_front_if(|(at, ..)| *at <= ctx.now.mono) {
                self.delayed_ids.remove(&id);
                self.jobs.add(ctx, PruneJob { is_delayed: true, ..PruneJob::new(id, prunable_to) });
            } else if let Some(id) = self.queued.pop_first() {
                self.jobs.add(ctx, PruneJob::new(id, 0));
            } else {
                let at = self.delayed.front().map_or(Instant::NEVER, |(at, ..)| *at);
                return ctx.arm(ChannelTimer::PruneDelay, &mut self.timer, at);
            }
        }
    }
}

impl super::GarbageCollector {
    /// Queues a job for the log `id` after a deletion, an edit or a recall, unless a job is already waiting.
    pub fn schedule_pruning(&mut self, ctx: &mut Ctx, id: JobId) {
        if ctx.config.prune_delay.is_some() && !self.pruner.delayed_ids.contains(&id) {
            self.pruner.queued.insert(id);
            self.pruner.start_next_job(ctx);
        }
    }

    /// Discards the progress in redacting the log `id`, because the caller replaces or deletes committed rows of it.
    pub fn restart_redaction(&mut self, ctx: &mut Ctx, id: JobId) {
        ctx.batch().delete(Family::Raft, &keys::redaction(id.0, id.1));
        if let Some(job) = self.pruner.jobs.current_mut().filter(|job| job.id == id) {
            job.redaction.is_outdated = true;
        }
    }

    /// Prevents the current job from deleting the dedup row `key`, because a new message reuses it.
    pub fn preserve_dedup_key(&mut self, key: &[u8]) {
        if let Some(job) = self.pruner.jobs.current_mut() {
            job.dedup_keys.remove(key);
        }
    }
}

impl Channels {
    /// Handles newly deleted messages after the slot has applied the deletion. `id` is the slot and generation of the
    /// log.
    ///
    /// Queues the log for pruning and makes the channel's reads skip the deleted messages.
    pub fn on_messages_deleted(&mut self, ctx: &mut Ctx, key: &ChannelKey, id: JobId) {
        self.gc.schedule_pruning(ctx, id);
        self.filters.add_deletions(id.0, id.1);
        self.record_deletions(ctx, key);
    }

    /// Marks the channel as having deletions and restarts its reads in flight.
    fn record_deletions(&mut self, ctx: &mut Ctx, key: &ChannelKey) {
        self.reads.invalidate(key);
        if let Some(index) = self.by_key.get(key) {
            self.slab[*index as usize].on_deletion_or_edit(ctx, *index);
        }
    }

    /// Creates prune jobs from a page of a slot's deletions table.
    ///
    /// `results` is `None` if the load failed. The load is then retried later.
    pub(in crate::channel) fn on_prune_list_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.gc.pruner.jobs.on_list(ctx, results);
        self.gc.pruner.start_next_job(ctx);
    }

    /// Advances prune job `id` with the rows that it requested.
    ///
    /// `results` is `None` if the load failed. The job is then restarted after a delay.
    pub(in crate::channel) fn on_prune_rows_loaded(
        &mut self,
        ctx: &mut Router,
        id: JobId,
        mut results: Option<Vec<QueryResult>>,
    ) {
        // The job was dropped during its load, because the slot's replica is being deleted.
        if !self.gc.pruner.jobs.is_current(id) {
            self.gc.pruner.jobs.finish_page(ctx, id, false);
            return self.gc.pruner.start_next_job(ctx);
        }
        if ctx.is_write_queue_full() {
            return self.gc.pruner.jobs.retry_page(ctx);
        }
        if let (Some(job), Some([_head, rest @ ..])) = (self.gc.pruner.jobs.current_mut(), results.as_deref_mut())
            && matches!(job.stage, PruneStage::Redaction)
        {
            job.redaction.skip_unreadable(rest);
        }
        // An unreadable log is retried later, so that it does not block other logs.
        let readable = results.as_ref().is_some_and(|results| results.iter().all(QueryResult::is_readable));
        // The delay also starts if the job fails. Otherwise a redaction that always fails would prevent all pruning.
        let deleted_to = self.gc.pruner.jobs.current_mut().map_or(0, |job| job.deleted.seqs.last());
        // `retry_up_to` is `Some` if another job must run after the delay, and holds that job's `prunable_to`.
        let mut finished = true;
        let mut retry_up_to = Some(deleted_to);
        if readable {
            let Some((job, page, extra_results)) = self.gc.pruner.jobs.on_page(ctx, id, results) else { return };
            let was_head_stage = matches!(job.stage, PruneStage::Head);
            match job.advance(ctx, page, extra_results) {
                Ok(Some(stage)) => {
                    job.stage = stage;
                    finished = false;
                    retry_up_to = None;
                }
                Ok(None) => retry_up_to = job.has_work().then(|| job.deleted.seqs.last()),
                // The job ends here, and is retried after a delay like a failed load.
                Err(CorruptRow) => {}
            }
            // Channels are not notified of deletions that arrive in a slot snapshot. In case this is such a deletion,
            // notify the channel now. This also restarts the reads that began before an edit, and that could otherwise
            // return the redacted row as it is.
            let must_notify = core::mem::take(&mut job.redaction.has_written) || (was_head_stage && !finished);
            if let Some(key) = must_notify.then(|| job.deleted.channel.clone()) {
                self.record_deletions(ctx, &key);
            }
        }
        retry_up_to.into_iter().for_each(|prunable_to| self.gc.pruner.delay_job(ctx, id, prunable_to));
        self.gc.pruner.jobs.finish_page(ctx, id, finished);
        self.gc.pruner.start_next_job(ctx);
    }

    /// Retries the pruner's load after a failure or a full write queue.
    pub(in crate::channel) fn on_prune_timer(&mut self, ctx: &mut Router) {
        self.gc.pruner.jobs.on_timer(ctx);
    }

    /// Starts the next prune job whose delay has passed, unless a job is already running.
    pub(in crate::channel) fn on_prune_delay_timer(&mut self, ctx: &mut Ctx) {
        self.gc.pruner.timer.mark_fired();
        self.gc.pruner.start_next_job(ctx);
    }
}
