//! Serves reads of a channel's log at its authority (the shard that leads the channel's slot). Reads return only
//! committed entries (semantics 6.4, 6.6).
//!
//! A read has these steps. The *viewer* is the user on whose behalf the channel is read.
//!
//! 1. The slot confirms its leadership, and `access_check.rs` authorizes the viewer.
//! 2. The read determines the last committed seq: from stored rows if the channel is idle (`quiesced.rs`), and from the
//!    channel's Raft group otherwise (`queue.rs`).
//! 3. If the channel has deleted messages, their seqs are loaded.
//! 4. `range.rs`, `find.rs` or `find_message.rs` loads the messages through a [`LogReader`].
//! 5. `updates.rs` applies the edits and recalls.
//! 6. `event_summary.rs` adds the stream events of the messages.
//!
//! `summary.rs` replaces steps 2 to 6 for most reads of conversations.

mod access_check;
mod event_summary;
mod expired;
mod find;
mod find_message;
mod queue;
mod quiesced;
mod range;
mod recent_cache;
mod slot_filter;
mod summary;
mod uncounted;
mod updates;

pub(super) use queue::ReadQueue;
pub(super) use recent_cache::CachedRowIds;
pub(super) use slot_filter::{FilterScan, SlotFilters};
pub(super) use summary::Summary;

use super::access_rows::ListGenerations;
use super::deleted_seqs::{DeletedSeqs, DeletionsCache};
use super::log::{LogId, LogReader};
use super::{ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{Access, ReadJob, ReadKind, ReadResponse, ShardResponse};
use crate::slot::Slots;
use crate::store::retention::Deletions;
use crate::store::rows::{ChannelHead, Counter};
use crate::store::updates::UpdateRow;
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use event_summary::EventSummaryRead;
use expired::ExpiredRuns;
use find::FindRead;
use find_message::FindMessage;
use quiesced::{HeadLoad, QuiescedReads, config_version};
use range::RangeRead;
use recent_cache::RecentCache;
use summary::{Miss, SenderLoad};
use uncounted::UncountedSeqs;
use updates::UpdateRead;

const CORRUPT: Refusal = Refusal::Store(StoreFault::Corrupt);

/// The load that a read waits for.
#[derive(Clone, Debug)]
enum ReadStage {
    /// Loads the channel's record and entries of these generations of its lists.
    Access(ListGenerations),
    /// Loads the channel's head row, and if necessary its dirty row and generation row.
    Head(HeadLoad),
    /// Loads the deleted seqs and the highest updated seq. Holds the log's head row and the last committed seq.
    Deletions(Box<ChannelHead>, u64),
    /// Loads the seq of the viewer's last message, which the channel's summary lacks.
    Sender(SenderLoad),
    /// Loads messages, or the index rows that select them.
    Log(Box<LogRead>),
    /// Loads the stream events of the messages.
    Events(Box<EventSummaryRead>),
    /// Messages were deleted or recalled during the read, so the read restarts when its current load completes.
    Outdated,
}

/// A read that loads its messages.
#[derive(Clone, Debug)]
struct LogRead {
    log: LogReader,
    selection: Selection,
    updates: UpdateRead,
    /// The part of the response that is loaded so far.
    response: ReadResponse,
}

/// The state that is specific to a read's [`ReadKind`].
#[derive(Clone, Debug)]
enum Selection {
    Range(RangeRead),
    Find(FindRead),
    Message(FindMessage),
}

/// The channel reads of one shard that are in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// Reads that wait for a load, by read id.
    in_flight: BTreeMap<u64, (Box<ReadJob>, ReadStage)>,
    next_id: u64,
    quiesced: QuiescedReads,
    recent_cache: RecentCache,
    deletions_cache: DeletionsCache,
    expired_runs: ExpiredRuns,
}

impl Reads {
    /// Prevents the reads in flight from returning newly deleted messages of channel `key`. Reads that are loading the
    /// deleted seqs or the messages restart. Reads that have not reached the log yet will load the deleted seqs.
    pub fn invalidate(&mut self, key: &ChannelKey) {
        self.quiesced.record_deletions(key);
        for (job, stage) in self.in_flight.values_mut() {
            if job.channel == *key && matches!(stage, ReadStage::Deletions(..) | ReadStage::Log(_)) {
                *stage = ReadStage::Outdated;
            }
        }
    }

    /// Prevents the reads that load messages from returning the content that `recall` has replaced. A read restarts
    /// only for its first recall, so that frequent recalls cannot starve it. Its unread count may include later ones.
    fn on_recalled(&mut self, key: &ChannelKey, recall: &UpdateRow) {
        self.quiesced.record_deletions(key);
        for (job, stage) in self.in_flight.values_mut().filter(|(job, _)| job.channel == *key) {
            match stage {
                ReadStage::Deletions(..) | ReadStage::Log(_) if !job.overlapped_recall => {
                    job.overlapped_recall = true;
                    *stage = ReadStage::Outdated;
                }
                ReadStage::Log(read) => read.response.records.iter_mut().for_each(|record| recall.apply_to(record)),
                _ => {}
            }
        }
    }

    /// Sends the requests to other voters that the reads of this turn need.
    pub fn flush(&mut self, ctx: &mut Router) {
        self.quiesced.flush(ctx);
    }

    /// Returns the number of reads in flight.
    pub fn len(&self) -> usize {
        self.in_flight.len() + self.quiesced.len()
    }

    /// Returns whether a read of a channel of `slot` may still load rows.
    pub fn uses_slot(&self, ctx: &Ctx, slot: SlotId) -> bool {
        let mut jobs = self.in_flight.values().map(|(job, _)| &**job).chain(self.quiesced.comparing_jobs());
        jobs.any(|job| slot_of(&job.channel.id, ctx.config.slots) == slot)
    }

    fn load(&mut self, ctx: &mut Ctx, job: Box<ReadJob>, stage: ReadStage, queries: Vec<Query>) {
        let has_log_page = queries.iter().any(|query| matches!(query, Query::Range { family: Family::Log, .. }));
        ctx.load(ChannelLoad::Read { read_id: self.next_id, has_log_page }, queries);
        self.in_flight.insert(self.next_id, (job, stage));
        self.next_id += 1;
    }
}

fn respond(ctx: &mut Router, job: &ReadJob, mut response: ReadResponse) {
    match &job.access {
        Access::Denied(reason) => {
            response.denial = Some(*reason);
            response.deleted_to = 0;
        }
        Access::RecipientFloors(floors) => response.recipient_floors.clone_from(floors),
        Access::Granted | Access::Unchecked(_) | Access::ForRecipients(..) => response.floor = job.floor,
    }
    response.mark = job.mark;
    response.set_group_version(job.group_version);
    if job.is_count
        && let Some(newest) = response.records.last_mut()
    {
        if newest.seq == response.last && newest.from_uid == *job.viewer.login_uid() {
            response.own_last = newest.seq;
        }
        *newest = Record::tombstone(newest.seq, newest.epoch);
    }
    let reader = job.reply_to.id.clone();
    ctx.respond(job.reply_to.shard, ShardResponse::Read { reader, response: Box::new(response) });
}

fn refuse(ctx: &mut Router, job: &ReadJob, refusal: Refusal) {
    if refusal == CORRUPT {
        ctx.report_undecodable_row();
    }
    respond(ctx, job, ReadResponse::empty(Err(refusal)));
}

/// Returns a query whose result is not used, and that makes its load see all earlier writes.
///
/// A load that only looks up index rows may miss writes in flight. A read must see those writes, because committed
/// entries may not be durable on this replica yet. A load that also reads a row of another column family sees them.
fn barrier_query(slot: SlotId, job: &ReadJob) -> Query {
    Query::Get { family: Family::Raft, key: keys::dirty(slot, &job.channel) }
}

impl Channels {
    /// Handles a read that arrived at the channel's authority. The response is sent to `job.reply_to`.
    ///
    /// If the viewer is not authorized yet, a quorum must have confirmed the slot's leadership since the read arrived
    /// (see `ShardRequest::reads_slot`), unless the job skips the confirmation.
    pub fn on_read(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>) {
        if let Some(response) = self.read_recent(ctx, &job) {
            respond(ctx, &job, response);
        } else if matches!(job.access, Access::Unchecked(_) | Access::ForRecipients(..)) {
            self.check_access(ctx, slots, job);
        } else if job.skips_confirmation {
            self.read_confirmed(ctx, slots, job);
        } else if slots.is_sole_voter() && self.may_activate(ctx, &job.channel) {
            // No other node can lead the slot, so the read needs no confirmation.
            self.read_via_raft(ctx, slots, job);
        } else {
            self.reads.quiesced.start(ctx, slots, job);
        }
    }

    /// Returns whether the channel is in memory, and an activation would not create a chat that needs a SEND for that.
    fn may_activate(&self, ctx: &Router, key: &ChannelKey) -> bool {
        self.find(key).is_some_and(|channel| !channel.needs_authorized_send(ctx) || channel.replica.head().exists())
    }

    /// Advances read `read_id` after its load has completed.
    ///
    /// `results` is `None` if the load failed. The read then fails with `Refusal::Store`.
    pub(super) fn on_read_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        read_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some((job, stage)) = self.reads.in_flight.remove(&read_id) else { return };
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let fault = QueryResult::fault(results.as_deref());
        let is_readable = results.as_ref().is_some_and(|results| results.iter().all(QueryResult::is_readable));
        let generation_bytes = matches!(stage, ReadStage::Head(load) if !load.is_head_only).then(|| {
            let loaded = results.as_ref().and_then(|results| results.get(2)?.clone().into_row().ok());
            slots.finish_read(slot, &keys::generation_row(slot, &job.channel), loaded)
        });
        let results = results.unwrap_or_default();
        match stage {
            // This stage has pinned rows, which it must release even after a failure.
            ReadStage::Events(summary) => self.on_events_loaded(ctx, slots, job, summary, results),
            _ if !is_readable => refuse(ctx, &job, Refusal::Store(fault)),
            ReadStage::Access(generations) => self.on_access_rows_loaded(ctx, slots, job, generations, results),
            // The loaded head row does not count in a quorum of another configuration (see `quiesced.rs`).
            ReadStage::Head(load) if config_version(slots, slot) != load.config_version => {
                self.reads.quiesced.start(ctx, slots, job)
            }
            ReadStage::Head(load) if load.is_head_only => self.on_head_only_loaded(ctx, slots, job, load, results),
            ReadStage::Head(load) => {
                self.on_read_head_loaded(ctx, slots, job, load, &results, generation_bytes.flatten().as_ref())
            }
            // This shard no longer leads the slot, so the loaded row of deleted seqs is unreliable: a Raft snapshot of
            // the slot may be replacing it.
            ReadStage::Deletions(..) if !slots.leads(slot) => refuse(ctx, &job, Refusal::Busy),
            ReadStage::Deletions(mut head, last_seq) => {
                let mut results = results.into_iter();
                let Some(QueryResult::Point(row)) = results.next() else { return refuse(ctx, &job, CORRUPT) };
                let row = row.map(|row| self.reads.deletions_cache.decode(ctx, &row)).transpose();
                let (Ok(row), Ok(updated_to)) = (row, QueryResult::decode_row::<Counter>(results.next())) else {
                    return refuse(ctx, &job, CORRUPT);
                };
                // If all messages with an expiry time are deleted, the read need not look for expired ones.
                if head.expiring_to <= row.as_ref().map_or(0, |row| row.non_expiring_to) {
                    head.expiring_to = 0;
                }
                let updated_to = updated_to.unwrap_or_default().value;
                self.read_messages(ctx, slots, job, &head, last_seq, (row, updated_to));
            }
            ReadStage::Sender(load) => self.on_sender_loaded(ctx, slots, job, load, results),
            ReadStage::Log(read) => self.on_messages_loaded(ctx, slots, job, read, results),
            ReadStage::Outdated => self.on_read(ctx, slots, job),
        }
    }

    /// Reads a log that is committed up to `last_seq`. Loads the deleted seqs first if the read needs them.
    fn read_log(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        head: &ChannelHead,
        last_seq: u64,
        has_deletions: bool,
    ) {
        if !has_deletions || job.kind == ReadKind::END {
            return self.read_messages(ctx, slots, job, head, last_seq, (None, 0));
        }
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let row_keys = [keys::deletions(slot, head.generation), keys::updated_to(slot, head.generation)];
        let stage = ReadStage::Deletions(Box::new(head.clone()), last_seq);
        self.reads.load(ctx, job, stage, row_keys.map(|key| Query::Get { family: Family::Meta, key }).into());
    }

    /// Starts to load the messages for the job's `ReadKind`. Responds immediately if no rows are needed.
    fn read_messages(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        mut job: Box<ReadJob>,
        head: &ChannelHead,
        last_seq: u64,
        (deletions, updated_to): (Option<Arc<Deletions>>, u64),
    ) {
        let has_reactions = deletions.as_ref().is_some_and(|row| row.has_reactions);
        let uncounted = UncountedSeqs::new(ctx, head, last_seq, deletions.as_deref());
        // A read without a mark uses no summary.
        let mark = job.mark;
        job.mark = job.mark.filter(|_| head.expiring_to == 0);
        if matches!(job.kind, ReadKind::Newest { .. }) {
            self.summarize_log((ctx, slots), &job, (head, last_seq), deletions.as_deref(), &uncounted);
        }
        let last_seq = job.kind.last_visible_seq(head.generation, last_seq);
        let deleted = DeletedSeqs::new(deletions, job.floor.min(last_seq));
        match self.respond_from_summary(ctx, slots, &job) {
            Ok(()) => return,
            Err(Miss::Sender) => return self.load_sender(ctx, job, head, &deleted),
            Err(Miss::Log) => {}
        }
        job.mark = mark;
        let mut response = ReadResponse { last: last_seq, ..ReadResponse::empty(Ok(())) };
        response.reactions_generation = if has_reactions { head.generation } else { 0 };
        let selection = match &job.kind {
            ReadKind::Find { .. } => Selection::Find(FindRead::default()),
            ReadKind::Message(query) => Selection::Message(FindMessage::new(query, head.generation)),
            _ => {
                let Some(mut range) = RangeRead::new(ctx, &job, head, last_seq, uncounted) else {
                    return respond(ctx, &job, response);
                };
                if range.has_expiring_messages() {
                    range.expiry.gone = self.reads.expired_runs.get(ctx.age_clock(), &job.channel, head.generation);
                }
                response.deleted_to = deleted.prefix_end();
                if range.needs_sender_row() {
                    response.own_last = self.unstored_own_seq(&job);
                }
                Selection::Range(range)
            }
        };
        let id = LogId { slot: slot_of(&job.channel.id, ctx.config.slots), channel_no: head.channel_no };
        // Further recalls do not restart the read, so it must look for updates of all the messages that it loads.
        let updated_to = if job.overlapped_recall { last_seq } else { updated_to };
        let updates = UpdateRead::new(ctx, &job.kind, head.generation, updated_to);
        let read = LogRead { log: LogReader { id, last_seq, deleted }, selection, updates, response };
        self.continue_read(ctx, slots, job, Box::new(read));
    }

    /// Returns the seq of the viewer's last message if it is newer than the stored sender row, and otherwise 0.
    fn unstored_own_seq(&self, job: &ReadJob) -> u64 {
        self.find(&job.channel).and_then(|c| c.replica.head().last_seq_of(job.viewer.login_uid())).unwrap_or(0)
    }

    /// Returns whether a repair has deleted the log `channel_no`. The results of a load may then be incomplete.
    fn is_log_replaced(&self, key: &ChannelKey, channel_no: ChannelNo) -> bool {
        self.find(key).is_some_and(|c| c.replica.head().is_loaded() && c.channel_no() != channel_no)
    }

    fn on_messages_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut read: Box<LogRead>,
        results: Vec<QueryResult>,
    ) {
        let LogRead { log, selection, updates, response } = &mut *read;
        if self.is_log_replaced(&job.channel, log.id.channel_no) {
            return refuse(ctx, &job, Refusal::Busy);
        }
        let result = match selection {
            // A Raft snapshot of the slot may be replacing the loaded rows.
            _ if updates.has_started && !slots.leads(log.id.slot) => Err(Refusal::Busy),
            Selection::Range(range) if range.may_read_tables(log) && !slots.leads(log.id.slot) => Err(Refusal::Busy),
            _ if updates.has_started => updates.on_loaded(response, results).map_err(|_| CORRUPT),
            Selection::Range(range) if range.has_timed_out(ctx) => Err(Refusal::Timeout),
            Selection::Range(range) => range.on_loaded(ctx, &job, log, response, results).map_err(|_| CORRUPT),
            Selection::Find(find) => find.on_loaded(ctx, &job, log, response, results).map_err(|_| CORRUPT),
            Selection::Message(find) => find.on_loaded(ctx, &job, log, response, results),
        };
        match result {
            Ok(()) => self.continue_read(ctx, slots, job, read),
            Err(refusal) => refuse(ctx, &job, refusal),
        }
    }

    /// Starts the read's next load of messages, or finishes the read if it needs none.
    fn continue_read(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>, mut read: Box<LogRead>) {
        let LogRead { log, selection, updates, response } = &mut *read;
        let mut queries = match selection {
            Selection::Range(range) => range.next_queries(ctx, &job, log, response),
            Selection::Find(find) => find.next_queries(ctx, &job, log),
            Selection::Message(find) => find.next_queries(log),
        };
        if queries.is_empty() {
            queries = updates.next_queries(ctx, log.id.slot, &job.kind, response);
        }
        if !queries.is_empty() {
            return self.reads.load(ctx, job, ReadStage::Log(read), queries);
        }
        match read.selection {
            Selection::Range(range) => {
                self.record_expiries(ctx, &job, &range);
                self.finish_range_read(ctx, slots, job, read.response)
            }
            Selection::Find(_) => self.respond_with_events(ctx, slots, job, read.response),
            Selection::Message(_) if read.response.records.iter().any(|record| record.is_recalled()) => {
                refuse(ctx, &job, Refusal::MessageGone)
            }
            Selection::Message(find) => self.finish_message_read(ctx, slots, job, &find, read.response),
        }
    }

    /// Remembers the expired messages that `range` has skipped, and the time until which its result holds.
    fn record_expiries(&mut self, ctx: &Ctx, job: &ReadJob, range: &RangeRead) {
        if range.has_expiring_messages() {
            self.reads.expired_runs.insert(ctx.age_clock(), &job.channel, range.generation, &range.expiry);
            if job.mark.is_some() {
                self.changes.add_expiry(ctx.age_clock(), &job.channel, range.expiry.next);
            }
        }
    }

    /// Completes a read after its range of messages was loaded. Before it responds, the read may have to wait for a
    /// commit, or load event summaries.
    fn finish_range_read(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>, response: ReadResponse) {
        if response.own_last > response.last
            && let Some(index) = self.by_key.get(&job.channel).copied()
        {
            // The viewer's newest message is not committed yet. Messages up to the viewer's own last one count as read,
            // so the response needs that seq. Retry the read later, when the message is committed or has been
            // discarded.
            let channel = &mut self.slab[index as usize];
            if !channel.replica.is_leader() {
                // A read of a quiesced channel does not make this replica the leader, so a deferred read could wait
                // forever.
                return self.read_via_raft(ctx, slots, job);
            }
            channel.read_queue.defer(job);
            return channel.arm(ctx, index);
        }
        self.summarize_response(ctx, slots, &job, &response);
        self.respond_with_events(ctx, slots, job, response);
    }
}
