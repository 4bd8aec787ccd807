//! Serves reads of a quiesced channel without waking its Raft group or writing to disk
//! (cluster-and-raft 4.19). A channel is *quiesced* when it is idle, all of its entries are committed, and its Raft
//! group has stopped its timers and messages.
//!
//! Three stored rows are involved. The *generation row*, which the channel's slot stores, names the channel's
//! generation. The *head row* says where a replica's log ends. The *dirty row* exists while a replica is not quiesced.
//! Such a replica is *dirty*, and its head row may be out of date.
//!
//! This shard first confirms that it still leads the slot. Its generation rows, and the filter that can replace them,
//! then include every change that was committed before the read arrived. If the local replica is quiesced, its log is
//! known to be complete in three cases:
//!
//! - The log ends in the current epoch. Only this process appends in that epoch, after it has recovered all committed
//!   entries, and a load from the store sees all writes of this process.
//! - Bulk sync has compared all logs with a majority in the current epoch (`slot_filter.rs`).
//! - A majority of the voters is quiesced with the same last seq. If a later entry were committed, at least one of
//!   these voters would hold it, and that voter would be dirty or have a longer log. A *head request* asks another
//!   voter for its last seq. A sole voter is a majority by itself, and sends no request.
//!
//! The majority is that of the slot's configuration, or of both halves of a joint one. If the configuration changes,
//! the read starts again: the barrier may have copied entries to a voter, including this one, since its row was read.
//!
//! In all other cases the channel is *activated* (loaded into memory and recovered), and its Raft group provides the
//! commit index.

use super::{CORRUPT, ReadStage, refuse, respond};
use crate::channel::limits;
use crate::channel::replica::start_head_load;
use crate::channel::{Channel, ChannelLoad, ChannelTimer, Channels};
use crate::ctx::{Ctx, TimerState};
use crate::error::Refusal;
use crate::ids::{ChannelKey, Epoch, ShardAddr, SlotId, channel};
use crate::instrument::{SimOnly, Site, is_quorum};
use crate::map::BTreeMap;
use crate::raft::config::{Config, Replica};
use crate::router::Router;
use crate::shard_msg::{QuiescedEnd, ReadJob, ReadResponse, ShardRequest, ShardResponse};
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::{ChannelHead, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Outcome;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of the slot at the start of the load of a head row.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeadLoad {
    epoch: Epoch,
    pub config_version: u64,
    /// Whether the local logs had all committed entries.
    has_all_entries: bool,
    /// Whether the slot's filter replaces the dirty row and the generation row.
    pub is_head_only: bool,
}

/// A read that waits for the head rows of the other voters.
#[derive(Clone, Debug)]
struct HeadComparison {
    job: Box<ReadJob>,
    /// The head row of the local replica.
    head: ChannelHead,
    /// Whether any messages of the channel are deleted.
    has_deletions: bool,
    config: Arc<Config>,
    /// The voters that are quiesced with the same log end. The local replica is the first.
    matching: Vec<Replica>,
    /// The voters that have not responded yet, each with the shard that was queried.
    awaiting: Vec<(ShardAddr, Replica)>,
    /// The responses that have arrived, for [`Self::check_quorum`].
    responses: SimOnly<Vec<(ShardAddr, Option<QuiescedEnd>)>>,
    deadline: Instant,
}

impl HeadComparison {
    /// Checks that a quorum of the slot's current `config` has reported the local log end.
    fn check_quorum(&self, me: Replica, config: &Config) {
        let end = Some(QuiescedEnd { generation: self.head.generation, last: self.head.end.index });
        let responses = self.responses.get().map_or(&[][..], Vec::as_slice);
        let agrees = |voter: Replica| voter == me || responses.iter().any(|r| (r.0.node(), r.1) == (voter.node, end));
        assert!(
            *config == *self.config && is_quorum(config, agrees),
            "a read trusts a log that no quorum has confirmed"
        );
    }
}

/// The quiesced reads of this shard, and the head requests that it serves for other nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct QuiescedReads {
    /// Reads that wait for the slot's leadership to be confirmed, by read id.
    confirming: BTreeMap<u64, Box<ReadJob>>,
    /// Reads that wait for other voters, by read id. A higher id never has an earlier deadline.
    comparing: BTreeMap<u64, HeadComparison>,
    /// The head requests to send to each shard at the end of the turn (one iteration of the event loop), as pairs of
    /// read id and channel.
    batched: BTreeMap<ShardAddr, Vec<(u64, ChannelKey)>>,
    /// Head requests from other nodes whose rows are being loaded, by load id. Each value holds the requester and its
    /// read ids.
    serving: BTreeMap<u64, (ShardAddr, Vec<u64>)>,
    /// The most recently assigned id. Read ids and load ids share this counter.
    last_id: u64,
    timer: TimerState,
}

impl QuiescedReads {
    pub fn len(&self) -> usize {
        self.confirming.len() + self.comparing.len() + self.batched.len() + self.serving.len()
    }

    /// Returns the reads that wait for other voters.
    pub fn comparing_jobs(&self) -> impl Iterator<Item = &ReadJob> {
        self.comparing.values().map(|comparison| &*comparison.job)
    }

    /// Records that messages of channel `key` were deleted, so that the reads in `comparing` hide those messages.
    pub fn record_deletions(&mut self, key: &ChannelKey) {
        self.comparing.values_mut().for_each(|c| c.has_deletions |= c.job.channel == *key);
    }

    /// Starts a read by confirming that this shard still leads the slot.
    pub fn start(&mut self, ctx: &Router, slots: &mut Slots, job: Box<ReadJob>) {
        let read_id = self.next_id();
        let slot = ctx.leader_for_key(&job.channel.id).slot;
        self.confirming.insert(read_id, job);
        slots.confirm(slot, SlotWaiter::Read { read_id });
    }

    const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Sends the head requests of this turn, batched by destination shard.
    pub fn flush(&mut self, ctx: &mut Router) {
        while let Some((to, requests)) = self.batched.pop_first() {
            for channels in requests.chunks(ctx.config.page_sizes.head_request as usize) {
                ctx.counters.channel.head_requests += 1;
                ctx.send_request(to, ShardRequest::Heads { reply_to: ctx.me(), channels: channels.to_vec() });
            }
        }
    }

    fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.comparing.first_key_value().map_or(Instant::NEVER, |(_, first)| first.deadline);
        ctx.arm(ChannelTimer::Heads, &mut self.timer, at);
    }
}

/// Returns the head row if the channel is quiesced, which means that it has no dirty row. The head row is then up to
/// date.
///
/// `results` must start with the load results of the head row and of the dirty row, in that order.
fn quiesced_head(results: &[QueryResult]) -> Option<ChannelHead> {
    let [QueryResult::Point(Some(head)), QueryResult::Point(None), ..] = results else { return None };
    ChannelHead::decode(head).ok()
}

/// Returns the log end that voters compare: the last seq and the generation, which distinguishes the channel from a
/// deleted one with the same id.
///
/// The epoch is not needed. All entries of a quiesced log are committed, so two quiesced logs of the same generation
/// and length have the same entries.
const fn quiesced_end(head: &ChannelHead) -> QuiescedEnd {
    QuiescedEnd { generation: head.generation, last: head.end.index }
}

/// Returns the version of the active configuration of `slot`, or 0 if this shard has no replica of it.
pub(super) fn config_version(slots: &Slots, slot: SlotId) -> u64 {
    slots.membership(slot).map_or(0, |config| config.version)
}

impl Channels {
    /// Continues a read after the slot's leadership check. Responds with `Refusal::Busy` if the leadership was not
    /// confirmed.
    pub fn on_read_confirmed(&mut self, ctx: &mut Router, slots: &mut Slots, read_id: u64, outcome: &Outcome) {
        let Some(job) = self.reads.quiesced.confirming.remove(&read_id) else { return };
        if *outcome != Outcome::Done {
            return refuse(ctx, &job, Refusal::Busy);
        }
        self.read_confirmed(ctx, slots, job);
    }

    /// Serves a read whose viewer's access is decided. A quorum must have confirmed the slot's leadership since the
    /// read arrived. Unless the channel is in memory and must use Raft, loads the rows that show whether it is quiesced
    /// and where its log ends.
    pub fn read_confirmed(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>) {
        if self.respond_from_summary(ctx, slots, &job).is_err() {
            self.load_head(ctx, slots, job, true);
        }
    }

    fn load_head(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>, may_use_filter: bool) {
        let slot = ctx.leader_for_key(&job.channel.id).slot;
        let Some(epoch) = slots.leader_epoch(slot) else { return refuse(ctx, &job, Refusal::Busy) };
        let uses_raft = |c: &Channel| c.replica.is_leader() || c.replica.head().is_dirty() || c.lifecycle.is_stopped();
        if self.find(&job.channel).is_some_and(uses_raft) {
            return self.read_via_raft(ctx, slots, job);
        }
        let is_head_only = may_use_filter && self.passes_filter(slot, epoch, &job.channel);
        let queries = if is_head_only {
            alloc::vec![Query::Get { family: Family::Raft, key: keys::head(slot, &job.channel) }]
        } else {
            self.filters.start_scan(ctx, slot, epoch);
            start_head_load(slots, slot, &job.channel).into()
        };
        let has_all_entries = self.filters.has_all_entries(slot, epoch);
        let load = HeadLoad { epoch, config_version: config_version(slots, slot), has_all_entries, is_head_only };
        self.reads.load(ctx, job, ReadStage::Head(load), queries);
    }

    fn passes_filter(&self, slot: SlotId, epoch: Epoch, key: &ChannelKey) -> bool {
        !self.by_key.contains_key(key) && self.filters.is_quiesced(slot, epoch, key)
    }

    /// Continues a read with the head row alone, or loads the other rows too.
    pub(super) fn on_head_only_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        load: HeadLoad,
        mut results: Vec<QueryResult>,
    ) {
        let slot = ctx.leader_for_key(&job.channel.id).slot;
        // The load may have seen a later write of the channel.
        let is_exact =
            |head: &ChannelHead| head.hw == head.end.index && self.passes_filter(slot, load.epoch, &job.channel);
        let Some(head) = QueryResult::decode_row(results.pop()).ok().flatten().filter(is_exact) else {
            return self.load_head(ctx, slots, job, false);
        };
        let has_deletions = self.filters.may_have_deletions(slot, head.generation);
        cover!(ctx, "channel read from its head row alone");
        cover!(ctx, "slot filter listed a log with deletions", has_deletions);
        self.read_if_complete(ctx, slots, job, load, head, has_deletions);
    }

    /// Decides how to serve a read after the local head row, the dirty row and the generation row were loaded.
    pub(super) fn on_read_head_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        load: HeadLoad,
        results: &[QueryResult],
        generation_row: Option<&Bytes>,
    ) {
        let generation_row = match generation_row.map(GenerationRow::decode) {
            Some(Ok(generation_row)) => generation_row,
            Some(Err(_)) => return refuse(ctx, &job, CORRUPT),
            // The channel does not exist. A read must not create it.
            None => return respond(ctx, &job, ReadResponse::empty(Ok(()))),
        };
        let Some(head) = quiesced_head(results).filter(|head| head.generation == generation_row.generation) else {
            return self.read_via_raft(ctx, slots, job);
        };
        debug_assert!(matches!(results[1], QueryResult::Point(None)), "a read trusts a log that is not quiesced");
        self.read_if_complete(ctx, slots, job, load, head, generation_row.has_deletions);
    }

    /// Reads the quiesced local log if it is known to be complete, and asks the other voters otherwise.
    fn read_if_complete(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        load: HeadLoad,
        head: ChannelHead,
        has_deletions: bool,
    ) {
        let slot = ctx.leader_for_key(&job.channel.id).slot;
        let (Some(epoch), Some(group)) = (slots.leader_epoch(slot), slots.group(slot)) else {
            return refuse(ctx, &job, Refusal::Busy);
        };
        if head.end.epoch == epoch {
            debug_assert!(head.end.epoch >= group.epoch(), "a read trusts a log that this leader has not quiesced");
            return self.read_quiesced(ctx, slots, &head, has_deletions, job);
        }
        if slots.is_sole_voter() || (load.has_all_entries && self.filters.has_all_entries(slot, load.epoch)) {
            cover!(ctx, "bulk sync replaced the head requests of a read", !slots.is_sole_voter());
            return self.read_quiesced(ctx, slots, &head, has_deletions, job);
        }
        let config = Arc::clone(group.membership());
        self.compare_heads(ctx, slots, job, head, has_deletions, config);
    }

    /// Requests the log end from the other voters, to compare it with the local `head`.
    fn compare_heads(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        head: ChannelHead,
        has_deletions: bool,
        config: Arc<Config>,
    ) {
        let reads = &mut self.reads.quiesced;
        let read_id = reads.next_id();
        let slot = ctx.leader_for_key(&job.channel.id).slot;
        let reachable = |voter: Replica| Some((ctx.voter_shard(voter, slot)?, voter));
        let awaiting: Vec<_> = config.all_voters().into_iter().filter_map(reachable).collect();
        for (shard, _) in &awaiting {
            reads.batched.entry(*shard).or_default().push((read_id, job.channel.clone()));
        }
        let matching = alloc::vec![ctx.replica()];
        let deadline = ctx.now.mono + limits::HEAD_REQUEST_TIMEOUT;
        let deadline = if ctx.instruments.inject(Site::HeadRequestTimedOut, slot) { ctx.now.mono } else { deadline };
        self.evaluate_heads(
            ctx,
            slots,
            read_id,
            HeadComparison {
                job,
                head,
                has_deletions,
                config,
                matching,
                awaiting,
                responses: SimOnly::default(),
                deadline,
            },
        );
    }

    /// Serves the read if a quorum of voters has reported the same log end. Otherwise waits for more responses while a
    /// quorum is still possible, or falls back to the Raft group.
    fn evaluate_heads(&mut self, ctx: &mut Router, slots: &mut Slots, read_id: u64, comparison: HeadComparison) {
        let has_quorum = comparison.config.has_quorum(|voter| comparison.matching.contains(&voter));
        let could_match = |voter| {
            comparison.matching.contains(&voter) || comparison.awaiting.iter().any(|(_, awaited)| *awaited == voter)
        };
        // Responses count only in the configuration in which they were requested.
        let slot = ctx.leader_for_key(&comparison.job.channel.id).slot;
        if config_version(slots, slot) != comparison.config.version {
            self.reads.quiesced.start(ctx, slots, comparison.job);
        } else if has_quorum {
            if ctx.instruments.is_enabled()
                && let Some(config) = slots.membership(slot)
            {
                comparison.check_quorum(ctx.replica(), config);
            }
            self.read_quiesced(ctx, slots, &comparison.head, comparison.has_deletions, comparison.job);
        } else if ctx.now.mono < comparison.deadline && comparison.config.has_quorum(could_match) {
            self.reads.quiesced.comparing.insert(read_id, comparison);
        } else {
            ctx.counters.channel.reads_unconfirmed += 1;
            self.read_via_raft(ctx, slots, comparison.job);
        }
        self.reads.quiesced.arm(ctx);
    }

    fn read_quiesced(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        head: &ChannelHead,
        has_deletions: bool,
        job: Box<ReadJob>,
    ) {
        ctx.counters.channel.reads_quiesced += 1;
        self.read_log(ctx, slots, job, head, head.end.index, has_deletions);
    }

    /// Handles another voter's response to a head request.
    ///
    /// `ends` holds the voter's log end for each read id, or `None` if the channel is not known to be quiesced there.
    pub fn on_heads_response(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        from: ShardAddr,
        ends: Vec<(u64, Option<QuiescedEnd>)>,
    ) {
        for (read_id, end) in ends {
            let Some(mut comparison) = self.reads.quiesced.comparing.remove(&read_id) else { continue };
            if let Some(responses) = comparison.responses.get_or_create(&ctx.instruments) {
                responses.push((from, end));
            }
            let voter = comparison
                .awaiting
                .iter()
                .position(|(shard, _)| *shard == from)
                .map(|at| comparison.awaiting.swap_remove(at).1);
            comparison.matching.extend(voter.filter(|_| end == Some(quiesced_end(&comparison.head))));
            self.evaluate_heads(ctx, slots, read_id, comparison);
        }
    }

    /// Stops waiting for head responses from `process`, whose link is down.
    pub fn on_heads_link_down(&mut self, ctx: &mut Router, slots: &mut Slots, process: ShardAddr) {
        for (read_id, mut comparison) in core::mem::take(&mut self.reads.quiesced.comparing) {
            comparison.awaiting.retain(|(shard, _)| !shard.is_same_process(process));
            self.evaluate_heads(ctx, slots, read_id, comparison);
        }
    }

    /// Times out the reads whose voters have not responded. These reads fall back to the Raft group.
    pub(in crate::channel) fn on_heads_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.reads.quiesced.timer.mark_fired();
        while let Some(first) = self.reads.quiesced.comparing.first_entry().filter(|c| c.get().deadline <= ctx.now.mono)
        {
            let (read_id, comparison) = first.remove_entry();
            self.evaluate_heads(ctx, slots, read_id, comparison);
        }
        self.reads.quiesced.arm(ctx);
    }

    /// Handles a slot leader's request for the local log ends of `channels`, each paired with the requester's read id.
    ///
    /// Only the head and dirty rows are loaded. No channel is activated.
    pub fn on_heads_request(&mut self, ctx: &mut Router, reply_to: ShardAddr, channels: &[(u64, ChannelKey)]) {
        let reads = &mut self.reads.quiesced;
        let read_ids = channels.iter().map(|(read_id, _)| *read_id).collect();
        let is_valid = (1..=limits::HEAD_REQUEST_CHANNELS_MAX).contains(&channels.len())
            && channels.iter().all(|(_, key)| channel::base_id(&key.id).len() <= limits::CHANNEL_ID_MAX);
        if !is_valid || reads.serving.len() >= limits::HEAD_REQUESTS_MAX {
            return respond_with_ends(ctx, reply_to, read_ids, &[]);
        }
        let row_keys = channels.iter().flat_map(|(_, key)| {
            let slot = ctx.leader_for_key(&key.id).slot;
            [keys::head(slot, key), keys::dirty(slot, key)]
        });
        let queries: Vec<Query> = row_keys.map(|key| Query::Get { family: Family::Raft, key }).collect();
        let load_id = reads.next_id();
        reads.serving.insert(load_id, (reply_to, read_ids));
        ctx.load(ChannelLoad::Heads { load_id }, queries);
    }

    /// Responds to a head request after its rows were loaded.
    ///
    /// `results` is `None` if the load failed. All channels are then reported as not quiesced.
    pub(in crate::channel) fn on_heads_loaded(
        &mut self,
        ctx: &mut Router,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        if let Some((reply_to, read_ids)) = self.reads.quiesced.serving.remove(&load_id) {
            respond_with_ends(ctx, reply_to, read_ids, &results.unwrap_or_default());
        }
    }
}

/// Sends the log ends to the requester.
///
/// `results` holds the load results of the head row and the dirty row for each read id. A channel for which `results`
/// has no entries is reported as not quiesced.
fn respond_with_ends(ctx: &mut Router, to: ShardAddr, read_ids: Vec<u64>, results: &[QueryResult]) {
    let mut heads = results.chunks_exact(2).map(quiesced_head);
    let ends =
        read_ids.into_iter().map(|read_id| (read_id, heads.next().flatten().as_ref().map(quiesced_end))).collect();
    ctx.respond(to, ShardResponse::Heads { from: ctx.me(), ends });
}
