//! Serves reads of a channel's log at its authority (the shard that leads the channel's slot). Reads return only
//! committed entries (semantics 6.4, 6.6).
//!
//! A read runs in stages, and each stage makes one load from the store. The *viewer* is the user on whose behalf the
//! channel is read. These rows are loaded besides the messages:
//!
//! - The *head row* says where the log ends. It may be out of date while the channel has a *dirty row*. A channel
//!   without a dirty row is *quiesced*: it is idle, and all of its entries are committed.
//! - The *assignment* names the channel's replicas, and shows whether the channel or any of its messages were deleted.
//! - The viewer's *sender row* holds the seq of the last message that the viewer sent to the channel.
//!
//! A channel that is deleted and created again starts a new *generation*, with a new log and a new `ChannelNo`.

use super::filtered_read::FilteredRead;
use super::find_message::FindMessage;
use super::member_check::{self, MemberCheck};
use super::quiesced_read::QuiescedReads;
use super::read_range::{decode_locations, decode_points, decode_rows, log_key, newest_range, window_range};
use super::{Channels, event_summary};
use crate::clock::AgeClock;
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::access::Access;
use crate::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse, ShardResponse};
use crate::slot::Slots;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{Assignment, ChannelHead, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The load that a read waits for. In all stages, `last_seq` is the last committed seq that the read may return.
#[derive(Clone, Debug)]
enum ReadStage {
    /// Looks up the viewer in this generation of the member list.
    Member(u64),
    /// Loads the channel's head row, dirty row and assignment.
    Head,
    /// Loads the set of deleted seqs. Holds the log's head row and `last_seq`.
    Deletions(Box<ChannelHead>, u64),
    /// Messages were deleted during the read, so the read restarts when its current load completes.
    Outdated,
    /// Loads messages from a log in which some may be hidden from the viewer.
    Filtered(Box<FilteredRead>),
    /// Loads the index rows and then the log row of the one message that a query identifies.
    FindMessage(Box<FindMessage>),
    /// Loads a range of log rows.
    Rows {
        channel_no: ChannelNo,
        last_seq: u64,
        limit: u64,
        /// The seq of the viewer's last own message if it is newer than the stored sender row, and otherwise 0.
        own_last_seq: u64,
        /// The lowest seq of the requested range.
        first_seq: u64,
        /// All messages up to this seq are deleted.
        deleted_to: u64,
    },
    /// Loads the last message. If that message has expired, the read continues with the earlier ones, down to seq
    /// `from`.
    Latest { channel_no: ChannelNo, last_seq: u64, from: u64 },
    /// Loads the index rows that locate messages by message id or by `client_msg_no`. The `Messages` stage follows.
    Locations { deleted: SeqSet, channel_no: ChannelNo, last_seq: u64 },
    /// Loads individual messages by seq.
    Messages {
        channel_no: ChannelNo,
        last_seq: u64,
        /// The seqs of the current load, followed by the seqs that remain to be loaded.
        seqs: Vec<u64>,
        /// The visible messages loaded so far.
        records: Vec<Record>,
    },
}

#[derive(Clone, Debug)]
struct ActiveRead {
    job: Box<ReadJob>,
    stage: ReadStage,
}

/// The channel reads of one shard that are in flight.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    /// Reads that wait for a load, by read id.
    in_flight: BTreeMap<u64, ActiveRead>,
    /// Reads that have loaded their messages and are now loading the summaries of the messages' events (such as
    /// streamed text), by read id.
    pub(super) summaries: BTreeMap<u64, (Box<ReadJob>, Box<event_summary::EventSummaryRead>)>,
    pub(super) next_id: u64,
    pub(super) quiesced: QuiescedReads,
}

impl Reads {
    /// Prevents the reads in flight from returning newly deleted messages of channel `key`. Reads that are past the
    /// `Head` stage restart. Reads that have not reached the log yet will load the deleted seqs.
    pub(super) fn invalidate(&mut self, key: &ChannelKey) {
        self.quiesced.record_deletions(key);
        let started = self
            .in_flight
            .values_mut()
            .filter(|r| r.job.channel == *key && !matches!(r.stage, ReadStage::Member(_) | ReadStage::Head));
        started.for_each(|active| active.stage = ReadStage::Outdated);
    }

    pub(super) fn len(&self) -> usize {
        self.in_flight.len() + self.summaries.len() + self.quiesced.len()
    }
}

pub(super) fn empty_response(result: Result<(), Refusal>) -> ReadResponse {
    ReadResponse::empty(result)
}

pub(super) fn respond(ctx: &mut Ctx, job: &ReadJob, mut response: ReadResponse) {
    if job.is_outsider() {
        (response.is_outsider, response.deleted_to) = (true, 0);
    }
    ctx.respond(
        job.reply_to.shard,
        ShardResponse::Read { reader: job.reply_to.id.clone(), response: Box::new(response) },
    );
}

impl Channels {
    /// Handles a read that arrived at the channel's authority. The response is sent to `job.reply_to`.
    pub fn on_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>) {
        if job.access.needs_member_list() {
            return self.check_member(ctx, slots, job, 0);
        }
        if let Some(response) = self.read_recent(&job) {
            return respond(ctx, &job, response);
        }
        if !ctx.config.is_standalone() {
            self.read_in_cluster(ctx, slots, job);
        } else if self.by_key.contains_key(&job.channel) {
            self.read_via_raft(ctx, slots, *job);
        } else {
            self.read_head(ctx, slots, job);
        }
    }

    /// Starts to look up the viewer in generation `generation` of the member list.
    fn check_member(&mut self, ctx: &mut Ctx, slots: &Slots, job: Box<ReadJob>, generation: u64) {
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        if !slots.leads(slot) {
            return respond(ctx, &job, empty_response(Err(Refusal::Busy)));
        }
        let queries = member_check::queries(slot, &job, generation);
        self.start_stage(ctx, job, ReadStage::Member(generation), queries);
    }

    /// Loads the rows that show whether the channel is quiesced and where its log ends.
    pub(super) fn read_head(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>) {
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        if !slots.leads(slot) {
            return respond(ctx, &job, empty_response(Err(Refusal::Busy)));
        }
        let read_id = self.reads.next_id;
        self.reads.next_id += 1;
        let get = |family, key| Query::Get { family, key };
        // The assignment shows whether the log has been deleted. The store may lack a change to this row that is
        // applied but not durable yet. Calling `Slots::start_read` now and `Slots::finish_read` after the load includes
        // such a change.
        let assignment_key = keys::assignment(slot, &job.channel);
        slots.start_read(slot, &assignment_key);
        let queries = [
            get(Family::Raft, keys::head(slot, &job.channel)),
            get(Family::Raft, keys::dirty(slot, &job.channel)),
            get(Family::Meta, assignment_key),
        ];
        ctx.load(LoadWaiter::Read(read_id), queries);
        self.reads.in_flight.insert(read_id, ActiveRead { job, stage: ReadStage::Head });
    }

    /// Reads a log that is committed up to `last_seq`. Loads the deleted seqs first if the read needs them.
    pub(super) fn read_log(
        &mut self,
        ctx: &mut Ctx,
        head: &ChannelHead,
        last_seq: u64,
        has_deletions: bool,
        job: Box<ReadJob>,
    ) {
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        if !has_deletions || job.kind == ReadKind::END {
            return self.read_rows(ctx, slot, head, last_seq, SeqSet::default(), job);
        }
        let query = Query::Get { family: Family::Meta, key: keys::deletions(slot, head.generation) };
        self.start_stage(ctx, job, ReadStage::Deletions(Box::new(head.clone()), last_seq), alloc::vec![query]);
    }

    /// Starts the stage that loads the rows for the job's `ReadKind`. Responds immediately if no rows are needed.
    fn read_rows(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        head: &ChannelHead,
        last_seq: u64,
        deleted: SeqSet,
        job: Box<ReadJob>,
    ) {
        let (channel_no, last_seq) = (head.channel_no, job.kind.last_visible_seq(head.generation, last_seq));
        if let Some(mut filtered) = FilteredRead::new_if_needed(&job, slot, head, last_seq, &deleted) {
            let queries = filtered.next_queries(ctx, &job, self.own_last_seq(&job));
            return self.start_stage(ctx, job, ReadStage::Filtered(Box::new(filtered)), queries);
        }
        let range = match &job.kind {
            ReadKind::Unread { .. } => None,
            ReadKind::Message(query) => {
                let find = Box::new(FindMessage::new(query, slot, head, last_seq, deleted));
                let queries = find.index_queries();
                return self.start_stage(ctx, job, ReadStage::FindMessage(find), queries);
            }
            ReadKind::Window { start, end, limit, pull_up, .. } => {
                window_range(*start, *end, *limit, *pull_up, last_seq)
            }
            ReadKind::Log { from, to, .. } => (*from <= last_seq).then_some((*from, last_seq.min(*to), false)),
            ReadKind::Newest { from, count, .. } => newest_range(*from, *count, last_seq),
            ReadKind::Latest { from, count } => match newest_range(*from, *count, last_seq) {
                Some((from, ..)) => {
                    let get = Query::Get { family: Family::Log, key: log_key(slot, channel_no, last_seq) };
                    return self.start_stage(
                        ctx,
                        job,
                        ReadStage::Latest { channel_no, last_seq, from },
                        alloc::vec![get],
                    );
                }
                None => None,
            },
            ReadKind::Find { .. } => {
                // If the channel has deleted messages, load more index rows per `client_msg_no`. Otherwise the rows of
                // deleted messages could use up the limit.
                let matches_max =
                    if deleted.last() > 0 { limits::DELETE_PAGE as u32 } else { limits::SAME_CLIENT_MSG_NO_MAX };
                let queries = Self::location_queries(slot, channel_no, &job, matches_max);
                let deleted = ctx.mutate(Mutant::FindReturnsDeleted, deleted, SeqSet::default());
                return self.start_stage(ctx, job, ReadStage::Locations { deleted, channel_no, last_seq }, queries);
            }
        };
        match range {
            Some(range) => self.read_seq_range(ctx, job, (slot, channel_no), last_seq, range, deleted.prefix_end()),
            None => respond(ctx, &job, ReadResponse { last: last_seq, ..empty_response(Ok(())) }),
        }
    }

    /// Loads the log rows from seq `lo` to `hi` inclusive, up to the job's limits. `reverse` scans from `hi` downward.
    fn read_seq_range(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, channel_no): (SlotId, ChannelNo),
        last_seq: u64,
        (lo, hi, reverse): (u64, u64, bool),
        deleted_to: u64,
    ) {
        let (limit, bytes_max, viewer) = match &job.kind {
            ReadKind::Window { limit, bytes, .. } => (*limit, *bytes, None),
            ReadKind::Log { .. } => (hi + 1 - lo, limits::HOOK_READ_BYTES, None),
            ReadKind::Newest { count, bytes, .. } => (*count, *bytes, Some(&job.viewer)),
            ReadKind::Unread { .. } | ReadKind::Latest { .. } | ReadKind::Find { .. } | ReadKind::Message(_) => {
                (hi + 1 - lo, ctx.config.page_sizes.scan_bytes, None)
            }
        };
        let range_query = Query::Range {
            family: Family::Log,
            from: log_key(slot, channel_no, lo),
            to: log_key(slot, channel_no, hi + 1),
            rows_max: limit.min(u64::from(u32::MAX)) as u32,
            bytes_max,
            reverse,
        };
        let own_last_seq = viewer.map_or(0, |_| self.own_last_seq(&job));
        let sender_query =
            viewer.map(|uid| Query::Get { family: Family::Index, key: keys::sender(slot, channel_no, uid) });
        let queries = core::iter::once(range_query).chain(sender_query).collect();
        self.start_stage(
            ctx,
            job,
            ReadStage::Rows { channel_no, last_seq, limit, own_last_seq, first_seq: lo, deleted_to },
            queries,
        );
    }

    /// Returns the seq of the viewer's last own message if it is newer than the stored sender row, and otherwise 0.
    fn own_last_seq(&self, job: &ReadJob) -> u64 {
        self.by_key.get(&job.channel).and_then(|i| self.slab[*i as usize].head.last_seq_of(&job.viewer)).unwrap_or(0)
    }

    /// Builds the queries for a `Find` read: one index lookup per message id, one per `client_msg_no`, and a final
    /// barrier query. The barrier makes the load see all earlier writes, and its result is not used.
    fn location_queries(slot: SlotId, channel_no: ChannelNo, job: &ReadJob, matches_max: u32) -> Vec<Query> {
        let ReadKind::Find { ids, client_msg_nos, from_uid, .. } = &job.kind else { return Vec::new() };
        let by_id = |id: &i64| {
            let key = Bytes::copy_from_slice(&keys::message_id(slot, *id));
            Query::Get { family: Family::Index, key }
        };
        let by_client_msg_no = |client_msg_no| {
            let (from, to) = if from_uid.is_empty() {
                keys::dedup_range(slot, channel_no, client_msg_no)
            } else {
                let key = keys::dedup(slot, channel_no, from_uid, client_msg_no);
                (key.clone(), keys::after(&key))
            };
            let (rows_max, bytes_max) = (matches_max, limits::SYNC_BYTES_MAX);
            Query::Range { family: Family::Index, from, to, rows_max, bytes_max, reverse: false }
        };
        // A load that reads only index rows may miss writes in flight. This read must see those writes, because
        // committed entries may not be durable on this replica yet. A load that also reads a row of another column
        // family sees all earlier writes.
        let barrier = Query::Get { family: Family::Raft, key: keys::dirty(slot, &job.channel) };
        ids.iter()
            .map(by_id)
            .chain(client_msg_nos.iter().map(by_client_msg_no))
            .chain(core::iter::once(barrier))
            .collect()
    }

    /// Starts loading the messages that the index rows point to.
    fn on_locations_loaded(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        stage: ReadStage,
        job: Box<ReadJob>,
        results: &[QueryResult],
    ) {
        let ReadStage::Locations { deleted, channel_no, last_seq } = stage else { return };
        let ReadKind::Find { seqs, ids, .. } = &job.kind else { return };
        let Some(located) = decode_locations(channel_no, results, ids.len(), &deleted) else {
            return respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt))));
        };
        let wanted: Vec<u64> = seqs
            .iter()
            .copied()
            .chain(located)
            .filter(|seq| (1..=last_seq).contains(seq) && !deleted.contains(*seq))
            .collect();
        self.load_next_messages(ctx, job, (slot, channel_no), last_seq, wanted, Vec::new());
    }

    /// Loads the next batch of `seqs`, or responds if none remain or the response is full.
    ///
    /// Batches are small because the sizes of the messages are not known in advance.
    fn load_next_messages(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, channel_no): (SlotId, ChannelNo),
        last_seq: u64,
        mut seqs: Vec<u64>,
        mut records: Vec<Record>,
    ) {
        let mut bytes = 0;
        let fits = |r: &&Record| {
            bytes += r.size();
            bytes <= limits::SYNC_BYTES_MAX as usize
        };
        let fit_count = records.iter().take_while(fits).count().max(1);
        let full = records.len() > fit_count;
        if ctx.has_mutant(Mutant::FindFirstPageOnly) && !records.is_empty() {
            seqs.clear();
        }
        records.truncate(fit_count);
        if seqs.is_empty() || full {
            return respond(ctx, &job, ReadResponse { last: last_seq, records, full, ..empty_response(Ok(())) });
        }
        let get = |seq: &u64| Query::Get { family: Family::Log, key: log_key(slot, channel_no, *seq) };
        let queries: Vec<Query> = seqs.iter().take(ctx.config.page_sizes.find as usize).map(get).collect();
        self.start_stage(ctx, job, ReadStage::Messages { channel_no, last_seq, seqs, records }, queries);
    }

    /// Collects the visible messages of a loaded batch and continues with the remaining seqs.
    fn on_messages_loaded(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        log_id: (SlotId, ChannelNo),
        stage: ReadStage,
        results: Vec<QueryResult>,
    ) {
        let ReadStage::Messages { last_seq, mut seqs, mut records, .. } = stage else { return };
        let rest = seqs.split_off(results.len().min(seqs.len()));
        match decode_points(results, &seqs, last_seq, ctx.age_clock()) {
            Some(response) => {
                records.extend(
                    response.records.into_iter().filter(|r| job.is_visible(r) && job.kind.selects_sender(&r.from_uid)),
                );
                self.load_next_messages(ctx, job, log_id, last_seq, rest, records);
            }
            None => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
        }
    }

    fn start_stage(&mut self, ctx: &mut Ctx, job: Box<ReadJob>, stage: ReadStage, queries: Vec<Query>) {
        let read_id = self.reads.next_id;
        self.reads.next_id += 1;
        ctx.load(LoadWaiter::Read(read_id), queries);
        self.reads.in_flight.insert(read_id, ActiveRead { job, stage });
    }

    /// Advances read `read_id` after its load has completed.
    ///
    /// `results` is `None` if the load failed. The read then fails with `Refusal::Store`.
    pub fn on_read_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        read_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        if let Some((job, summary)) = self.reads.summaries.remove(&read_id) {
            return self.on_events_loaded(ctx, slots, job, summary, results);
        }
        let Some(ActiveRead { job, stage }) = self.reads.in_flight.remove(&read_id) else {
            return;
        };
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let assignment_row = matches!(stage, ReadStage::Head).then(|| {
            let loaded = results.as_ref().and_then(|f| f.get(2)?.clone().into_row().ok());
            slots.finish_read(slot, &keys::assignment(slot, &job.channel), loaded)
        });
        let fault = QueryResult::fault(results.as_deref());
        if ctx.has_mutant(Mutant::FailedReadGetsNoResponse) && fault == StoreFault::Io {
            return;
        }
        let Some(results) = results.filter(|f| f.iter().all(QueryResult::is_readable)) else {
            return respond(ctx, &job, empty_response(Err(Refusal::Store(fault))));
        };
        match stage {
            ReadStage::Member(generation) => match member_check::evaluate(&job, generation, results) {
                Ok(MemberCheck::Decided(access)) => {
                    let access = ctx.mutate(Mutant::NonMemberReads, access, Access::Granted);
                    self.on_read(ctx, slots, Box::new(ReadJob { access, ..*job }));
                }
                Ok(MemberCheck::Reload(generation)) => self.check_member(ctx, slots, job, generation),
                Err(_) => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
            },
            ReadStage::Head if !ctx.config.is_standalone() => {
                self.on_cluster_head_loaded(ctx, slots, job, &results, assignment_row.flatten().as_ref())
            }
            ReadStage::Head => {
                self.on_standalone_head_loaded(ctx, slots, job, &results, assignment_row.flatten().as_ref())
            }
            // The log was deleted during the load, so the result may be incomplete.
            ReadStage::Rows { channel_no, .. }
            | ReadStage::Latest { channel_no, .. }
            | ReadStage::Locations { channel_no, .. }
            | ReadStage::Messages { channel_no, .. }
                if self.is_log_replaced(&job.channel, channel_no) =>
            {
                respond(ctx, &job, empty_response(Err(Refusal::Busy)));
            }
            ReadStage::Outdated => self.on_read(ctx, slots, job),
            // This shard no longer leads the slot, so the loaded row of deleted seqs is unreliable: a Raft snapshot of
            // the slot may be replacing it.
            ReadStage::Deletions(..) if !slots.leads(slot) => respond(ctx, &job, empty_response(Err(Refusal::Busy))),
            ReadStage::Deletions(mut head, last_seq) => {
                match QueryResult::decode_row::<Deletions>(results.into_iter().next()) {
                    Ok(row) => {
                        let (deleted, non_expiring_to) = row.map(|d| (d.seqs, d.non_expiring_to)).unwrap_or_default();
                        // If all messages with an expiry time are deleted, the read need not look for expired ones.
                        if head.expiring_to <= non_expiring_to {
                            head.expiring_to = 0;
                        }
                        self.read_rows(ctx, slot, &head, last_seq, deleted, job);
                    }
                    Err(_) => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
                }
            }
            ReadStage::FindMessage(find) if self.is_log_replaced(&job.channel, find.channel_no) => {
                respond(ctx, &job, empty_response(Err(Refusal::Busy)));
            }
            ReadStage::FindMessage(mut find) => {
                if let Some((job, query)) = self.on_find_message_loaded(ctx, slots, job, &mut find, results) {
                    self.start_stage(ctx, job, ReadStage::FindMessage(find), alloc::vec![query]);
                }
            }
            ReadStage::Filtered(filtered) => self.on_filtered_loaded(ctx, slots, job, filtered, results),
            ReadStage::Latest { channel_no, last_seq, from } => {
                self.on_latest_loaded(ctx, job, (slot, channel_no), (from, last_seq), results)
            }
            ReadStage::Locations { .. } => self.on_locations_loaded(ctx, slot, stage, job, &results),
            ReadStage::Messages { channel_no, .. } => {
                self.on_messages_loaded(ctx, job, (slot, channel_no), stage, results)
            }
            ReadStage::Rows { channel_no, last_seq, limit, own_last_seq, first_seq, deleted_to } => {
                let viewer = match &job.kind {
                    ReadKind::Newest { .. } => Some((&job.viewer, own_last_seq)),
                    _ => None,
                };
                // A `Log` read (used for hooks and deletions) also returns expired messages. Passing time 0 has that
                // effect, because no message has expired at time 0.
                let clock = if matches!(job.kind, ReadKind::Log { .. }) { AgeClock::ZERO } else { ctx.age_clock() };
                let clock = ctx.mutate(Mutant::ExpiredServed, clock, AgeClock::ZERO);
                match decode_rows(results, viewer, last_seq, limit, clock) {
                    // All scanned messages have expired. Continue with the older ones.
                    Some(response)
                        if response.records.is_empty()
                            && response.scanned.0 > first_seq
                            && matches!(job.kind, ReadKind::Newest { .. } | ReadKind::Latest { .. }) =>
                    {
                        self.read_seq_range(
                            ctx,
                            job,
                            (slot, channel_no),
                            last_seq,
                            (first_seq, response.scanned.0 - 1, true),
                            deleted_to,
                        );
                    }
                    Some(response) => self.finish_read(ctx, slots, job, ReadResponse { deleted_to, ..response }),
                    None => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
                }
            }
        }
    }

    fn on_filtered_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut filtered: Box<FilteredRead>,
        results: Vec<QueryResult>,
    ) {
        if self.is_log_replaced(&job.channel, filtered.channel_no()) {
            return respond(ctx, &job, empty_response(Err(Refusal::Busy)));
        }
        if filtered.on_loaded(ctx, &job, results).is_none() {
            return respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt))));
        }
        let queries = filtered.next_queries(ctx, &job, self.own_last_seq(&job));
        if queries.is_empty() {
            return self.finish_read(ctx, slots, job, filtered.into_response());
        }
        self.start_stage(ctx, job, ReadStage::Filtered(filtered), queries);
    }

    /// Completes a read after its range of messages was loaded. Before it responds, the read may have to wait for a
    /// commit, continue with the next page, or load event summaries.
    fn finish_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, response: ReadResponse) {
        if response.own_last > response.last
            && let Some(index) = self.by_key.get(&job.channel).copied()
        {
            // The viewer's newest message is not committed yet. Messages up to the viewer's own last one count as read,
            // so the response needs that seq. Retry the read later, when the message is committed or has been
            // discarded.
            let channel = &mut self.slab[index as usize];
            if !channel.leading && !ctx.config.is_standalone() {
                // A read of a quiesced channel does not start an election, so this replica may never become the leader,
                // and a deferred read would wait forever. `read_via_raft` arranges for a leader.
                return self.read_via_raft(ctx, slots, *job);
            }
            channel.read_queue.defer(*job);
            return channel.arm(ctx, index);
        }
        match skip_hidden_page(&job, &response) {
            Some(next_job) => self.on_read(ctx, slots, next_job),
            None if matches!(job.kind, ReadKind::Latest { .. }) => respond(ctx, &job, keep_last_record(response)),
            None if job.events => self.read_events(ctx, slots, job, response),
            None => respond(ctx, &job, response),
        }
    }

    /// Responds with the last message. If that message has expired, reads the earlier messages instead.
    fn on_latest_loaded(
        &mut self,
        ctx: &mut Ctx,
        job: Box<ReadJob>,
        (slot, channel_no): (SlotId, ChannelNo),
        (from, last_seq): (u64, u64),
        results: Vec<QueryResult>,
    ) {
        let clock = ctx.age_clock();
        let clock = ctx.mutate(Mutant::ExpiredServed, clock, AgeClock::ZERO);
        match decode_points(results, &[last_seq], last_seq, clock) {
            Some(response) if response.records.is_empty() && from < last_seq => {
                self.read_seq_range(ctx, job, (slot, channel_no), last_seq, (from, last_seq - 1, true), 0);
            }
            Some(response) => respond(ctx, &job, keep_last_record(response)),
            None => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
        }
    }

    /// Returns whether the channel is in memory and its log has been replaced, so that `channel_no` identifies an old
    /// log.
    fn is_log_replaced(&self, key: &ChannelKey, channel_no: ChannelNo) -> bool {
        let channel = self.by_key.get(key).map(|i| &self.slab[*i as usize]);
        channel.is_some_and(|c| c.head.is_loaded() && c.channel_no() != channel_no)
    }

    /// Decides how to serve a read on a standalone node, after the head row, the dirty row and the assignment were
    /// loaded.
    fn on_standalone_head_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        results: &[QueryResult],
        assignment_row: Option<&Bytes>,
    ) {
        // If the channel was brought into memory during the load, the loaded rows may be stale. Restart the read.
        if self.by_key.contains_key(&job.channel) {
            return self.on_read(ctx, slots, job);
        }
        match results {
            // The channel has never been used. It is empty, and a read must not create it.
            [QueryResult::Point(None), ..] => respond(ctx, &job, empty_response(Ok(()))),
            [QueryResult::Point(Some(head)), QueryResult::Point(None), _] => {
                let assignment = assignment_row.map(Assignment::decode).transpose().map(Option::unwrap_or_default);
                match (ChannelHead::decode(head), assignment) {
                    // The log belongs to a generation of the channel that was deleted.
                    (Ok(head), Ok(a)) if head.generation <= a.last_stale_generation() => {
                        respond(ctx, &job, empty_response(Ok(())))
                    }
                    (Ok(head), Ok(a)) => self.read_log(ctx, &head, head.end.index, a.has_deletions, job),
                    _ => respond(ctx, &job, empty_response(Err(Refusal::Store(StoreFault::Corrupt)))),
                }
            }
            // The channel is not quiesced, so only a leader knows which entries are committed.
            _ => match self.ensure_leader(ctx, slots, &job.channel.clone()) {
                Some(index) => self.slab[index as usize].read_queue.defer(*job),
                None => respond(ctx, &job, empty_response(Err(Refusal::Busy))),
            },
        }
    }
}

/// Returns a job for the next page if a `Window` read reached its limit, but all messages that it scanned are hidden,
/// for example because they have expired (semantics 6.6.3).
///
/// An empty page would give the client no seq from which to continue.
fn skip_hidden_page(job: &ReadJob, response: &ReadResponse) -> Option<Box<ReadJob>> {
    let ReadKind::Window { end, limit, pull_up, bytes, .. } = job.kind else { return None };
    if !response.full
        || !response.records.is_empty()
        || response.scanned.1 == 0
        || (!pull_up && response.scanned.0 == 1)
    {
        return None;
    }
    let start = if pull_up { response.scanned.1 + 1 } else { response.scanned.0 - 1 };
    let kind = ReadKind::Window { start, end, limit, pull_up, bytes };
    Some(Box::new(ReadJob { kind, ..job.clone() }))
}

/// Removes all messages except the last one from `response`.
fn keep_last_record(mut response: ReadResponse) -> ReadResponse {
    response.records.drain(..response.records.len().saturating_sub(1));
    response
}
