//! Turns a channel's queued deliveries into pushes, and tracks them in `PendingPushes` (semantics 5.9).
//!
//! A *push* is a batch of messages for the slots of the channel's members. It is sent along each slot's *route*, that
//! is, to the slot's current leader. Sending needs *credit* from the target shard, which provides backpressure.
//!
//! A slot has *missed* a push if the push could not be sent to the slot's leader or was not accepted there. Missed
//! pushes are resent when a route changes, credit returns or an ack arrives. Their messages come from memory or are
//! read again from the log.

use super::direct::NO_CHANNEL;
use super::hook_tasks::{PendingHookTasks, TaskQueues};
use super::large_lists::LargeLists;
use super::pending::{PendingPushes, PushSource};
use super::queue::wait_if_no_credit;
use super::recipients::{PushTargets, Recipients, group_by_slot, slots_of};
use super::watches::Watches;
use crate::channel::limits;
use crate::channel::log::decode_for_push;
use crate::channel::{Channel, ChannelLoad, ChannelRun, ChannelTimer, Channels};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::hook::offline;
use crate::ids::{ShardAddr, SlotSet, kind};
use crate::map::BTreeSet;
use crate::router::Router;
use crate::shard_msg::PushAck;
use crate::store::QueryResult;
use alloc::boxed::Box;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// Maximum number of empty [`PendingPushes`] that a shard keeps for reuse.
const SPARE_PENDING_MAX: usize = 128;

/// Tracks which channels of a shard have pushes that wait for a timer.
///
/// The sets may contain stale slab indexes. These are harmless and only cause an extra check.
#[derive(Clone, Debug, Default)]
pub(super) struct PushScheduler {
    /// Pushes that belong to no channel (see `direct.rs`).
    pub without_channel: PendingPushes,
    /// Empty queues. Most channels have a pending push only briefly, so reusing the queues saves two allocations per
    /// push, and an idle channel needs no memory for one.
    #[expect(clippy::vec_box, reason = "the boxes are reused")]
    spare: Vec<Box<PendingPushes>>,
    /// For each slab index, whether the channel had pending pushes after its last dispatch. A route change then need
    /// not read the idle channels, which takes milliseconds on a large shard.
    has_pending: Vec<bool>,
    /// Channels to check on the next timer tick.
    needs_timer: BTreeSet<u32>,
    timer: TimerState,
}

impl PushScheduler {
    pub fn arm(&mut self, ctx: &mut Ctx) {
        ctx.arm_by(ChannelTimer::PendingPushes, &mut self.timer, ctx.now.mono + limits::PENDING_PUSH_TICK);
    }

    fn set_pending(&mut self, index: u32, has_pending: bool) {
        if has_pending && self.has_pending.len() <= index as usize {
            self.has_pending.resize(index as usize + 1, false);
        }
        if let Some(flag) = self.has_pending.get_mut(index as usize) {
            *flag = has_pending;
        }
    }

    /// Returns the slab indexes of the channels that may have pending pushes.
    fn pending_indexes(&self) -> Vec<u32> {
        (0..).zip(&self.has_pending).filter(|(_, has_pending)| **has_pending).map(|(index, _)| index).collect()
    }
}

impl Channels {
    /// Sends all pushes of the channel that can be sent now. If other pushes remain, registers the channel to continue
    /// on the next timer tick or when credit returns.
    pub(in crate::channel) fn dispatch(&mut self, ctx: &mut Router, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize).filter(|channel| channel.replica.is_leader()) else {
            return;
        };
        if channel.fanout.is_drained() {
            return;
        }
        let scheduler = &mut self.fanout.pushes;
        let tasks = &mut self.fanout.hook_batcher.queues;
        let mut pending = channel.fanout.pending.take().or_else(|| scheduler.spare.pop()).unwrap_or_default();
        channel.complete_accepted(ctx, tasks, index, &mut pending);
        let watches = &mut self.fanout.watches;
        let lists = &mut self.fanout.large_lists;
        while channel.can_push() && channel.step_dispatch(ctx, index, &mut pending, watches, lists) {
            channel.complete_accepted(ctx, tasks, index, &mut pending);
        }
        scheduler.set_pending(index, !pending.is_empty());
        if pending.is_empty() {
            if scheduler.spare.len() < SPARE_PENDING_MAX && pending.reset_for_reuse() {
                scheduler.spare.push(pending);
            }
            return;
        }
        if channel.fanout.members.is_scanning() {
            pending.reserve_served_credit(ctx);
        }
        if pending.needs_timer() {
            pending.wait_for_missing_credit(ctx, ChannelRun::Credit { index });
            scheduler.needs_timer.insert(index);
            scheduler.arm(ctx);
        }
        channel.fanout.pending = Some(pending);
    }

    /// Returns the number of pushes that at least one slot has not accepted. Iterates over all channels.
    #[must_use]
    pub fn pending_push_count(&self) -> usize {
        let per_channel = self.slab.iter().filter_map(|(_, channel)| channel.fanout.pending.as_deref());
        per_channel.chain([&self.fanout.pushes.without_channel]).map(PendingPushes::len).sum()
    }

    fn pending_mut(&mut self, index: u32) -> Option<&mut PendingPushes> {
        self.slab.get_mut(index as usize)?.fanout.pending.as_deref_mut()
    }

    /// Prefetches the pushes of the first [`limits::PREFETCH_CHANNELS`] of `acks`. They have waited for a confirmation
    /// round, so they are no longer in the CPU cache.
    pub fn prefetch_for_push_acks(&self, acks: &[PushAck]) {
        let indexes = acks.iter().take(limits::PREFETCH_CHANNELS).map(|ack| ack.id.reply_to.id.index as usize);
        let queues: SmallVec<[&PendingPushes; limits::PREFETCH_CHANNELS]> =
            indexes.filter_map(|index| self.slab.get(index)?.fanout.pending.as_deref()).collect();
        PendingPushes::prefetch(&queues);
    }

    /// Handles a push ack, in which a slot leader reports the outcome of a push for some of its slots.
    pub fn on_push_ack(&mut self, ctx: &mut Router, ack: PushAck) {
        let channel_ref = ack.id.reply_to.id;
        if channel_ref == NO_CHANNEL {
            self.on_ack_without_channel(ctx, ack);
        } else if let Some(pending) =
            self.get(channel_ref.index, channel_ref.activation).and_then(|c| c.fanout.pending.as_mut())
        {
            pending.on_ack(ctx, ack);
            self.dispatch(ctx, channel_ref.index);
        }
    }

    /// Sends missed pushes to the new slot leaders after routes have changed.
    pub fn reroute_pushes(&mut self, ctx: &mut Router) {
        self.update_pending(ctx, self.fanout.pushes.pending_indexes(), |pending, ctx| pending.update_routes(ctx));
    }

    /// Fails the unacknowledged pushes to `process`. The link to that process went down, so their acks will never
    /// arrive.
    pub fn fail_pushes_to(&mut self, ctx: &mut Router, process: ShardAddr) {
        self.update_pending(ctx, self.fanout.pushes.pending_indexes(), |pending, ctx| {
            pending.on_link_down(ctx, process)
        });
    }

    /// Handles the push timer: fails the pushes whose acks are overdue, and retries the pushes that slots have missed.
    pub(in crate::channel) fn on_pushes_timer(&mut self, ctx: &mut Router) {
        self.fanout.pushes.timer.mark_fired();
        let needs_timer = core::mem::take(&mut self.fanout.pushes.needs_timer);
        self.update_pending(ctx, needs_timer, PendingPushes::on_timer);
    }

    /// Applies `update` to the pending pushes of each channel in `indexes`, and to the pushes that belong to no
    /// channel. After each update, sends the pushes that can now be sent.
    fn update_pending(
        &mut self,
        ctx: &mut Router,
        indexes: impl IntoIterator<Item = u32>,
        update: impl Fn(&mut PendingPushes, &mut Router),
    ) {
        update(&mut self.fanout.pushes.without_channel, ctx);
        self.dispatch_without_channel(ctx);
        for index in indexes {
            if let Some(pending) = self.pending_mut(index) {
                update(pending, ctx);
                self.dispatch(ctx, index);
            }
        }
    }

    /// Handles messages that were read from the log for slots that missed them.
    ///
    /// `results` is `None` if the read failed. A corrupt row stops the channel; other failures are retried.
    pub(in crate::channel) fn on_missed_loaded(
        &mut self,
        ctx: &mut Router,
        index: u32,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        let Some(pending) = channel.fanout.pending.as_mut().filter(|p| p.is_loading(load_id)) else { return };
        let fault = QueryResult::fault(results.as_deref());
        let records = decode_for_push(results);
        // Retry the read if possible, because stopping the channel would drop its queued deliveries.
        let is_retryable = fault != StoreFault::Corrupt;
        if records.is_none() && !is_retryable {
            return self.stop(ctx, index, Some(fault));
        }
        match records {
            Some(records) => pending.on_loaded(ctx, &channel.key, records),
            None => pending.on_load_failed(self.read_backoff.on_push_read_failed(ctx, &channel.key, fault)),
        }
        self.dispatch(ctx, index);
    }
}

impl Channel {
    /// Starts redelivering the entries above `distributed` that were appended before this replica became the leader.
    pub(in crate::channel) fn start_redelivery(&mut self, ctx: &Ctx) {
        let seqs = self.distributed() + 1..self.replica.group().and_then(|g| g.marker_index()).unwrap_or(0) + 1;
        if !seqs.is_empty() {
            self.fanout.pending.get_or_insert_default().add_redelivery(ctx, seqs);
        }
    }

    /// Returns `true` unless the channel waits for hook tasks to be committed.
    fn can_push(&self) -> bool {
        !self.fanout.hook_tasks.as_deref().is_some_and(PendingHookTasks::is_full)
    }

    /// Completes, in order, the pushes that all slots have accepted.
    fn complete_accepted(
        &mut self,
        ctx: &mut Router,
        queues: &mut TaskQueues,
        index: u32,
        pending: &mut PendingPushes,
    ) {
        // The channel must stay dirty until its participants have their membership rows. Otherwise, the next leader
        // would not load it, and so would not request the rows again.
        if !self.write.has_directory() {
            return;
        }
        while let Some(push) = pending.pop_accepted() {
            offline::report_transient(ctx, &push.deliveries, &push.offline);
            let tasks =
                offline::build_tasks(ctx, (&self.key, self.replica.head().row().generation), &push.seqs, &push.offline);
            self.on_accepted_by_all(ctx, queues, index, push.seqs.end.saturating_sub(1), tasks);
        }
    }

    /// Returns the position in `pending` of the oldest missed push that is in memory and can be resent now.
    ///
    /// Other missed pushes have their messages only in the log. This function also starts loading the oldest of those
    /// that can be resent now.
    fn next_missed(&self, ctx: &mut Router, index: u32, pending: &mut PendingPushes) -> Option<usize> {
        let [in_memory, in_log] = pending.next_missed(ctx);
        if let Some((load_id, seqs)) = in_log.and_then(|position| pending.start_load(ctx, position, self.hw())) {
            let queries = self.push_queries(ctx, seqs);
            ctx.load(ChannelLoad::MissedPushes { index, load_id }, queries);
        }
        in_memory
    }

    fn push_source(&self, index: u32) -> PushSource<'_> {
        PushSource {
            channel: self.to_ref(index),
            slot: self.slot,
            visitor: kind::visitor(&self.key),
            floors: self.fanout.members.floors.as_deref(),
        }
    }

    /// Sends one missed or new push. If the member list is too large to cache, each call sends the push to one page of
    /// that list. Returns `false` if nothing more can be sent now.
    fn step_dispatch(
        &mut self,
        ctx: &mut Router,
        index: u32,
        pending: &mut PendingPushes,
        watches: &mut Watches,
        lists: &mut LargeLists,
    ) -> bool {
        if self.fanout.members.is_scanning() {
            return self.dispatch_page(ctx, index, pending);
        }
        let missed = self.next_missed(ctx, index, pending);
        let ready_count = self.fanout.queue.batch_len(ctx, self.hw());
        if missed.is_none() && (ready_count == 0 || pending.is_full()) {
            return false;
        }
        let first = match missed {
            Some(position) => pending.get(position).deliveries.first(),
            None => self.fanout.queue.front(),
        };
        // A message with an *audience* (an explicit list of the users who may see it) goes to all these users, whether
        // or not they are members (semantics 4.11.7).
        let audience = first.filter(|d| !d.audience().is_empty()).map(|d| group_by_slot(ctx, d.viewers()));
        let may_be_large = !matches!(self.fanout.members.recipients(), Recipients::Cached(..) | Recipients::Loading);
        let mut large = None;
        if may_be_large
            && audience.is_none()
            && let Some(Some(record)) = self.write.policy().record()
        {
            large = match missed {
                Some(position) => lists.recipients(ctx, (&self.key, record), pending.get(position).deliveries.iter()),
                None => lists.recipients(ctx, (&self.key, record), self.fanout.queue.peek(ready_count)),
            };
        }
        let (large_targets, large_floors) = large.unzip();
        let all_targets = match (audience.as_ref().or(large_targets), self.fanout.members.recipients()) {
            (Some(targets), _) | (None, Recipients::Cached(targets, _)) => Some(targets),
            (None, Recipients::TooMany | Recipients::Changing) => None,
            (None, Recipients::Loading) => return false,
            (None, Recipients::Unknown) => {
                self.fanout.members.load(ctx, (self.slot, &self.key), index, self.write.policy());
                return false;
            }
        };
        let missing = missed.map(|position| pending.get(position).missing_slots());
        if all_targets.is_some_and(|targets| wait_if_no_credit(ctx, index, targets, missing)) {
            return false;
        }
        let position = missed.unwrap_or_else(|| {
            // If the member list is read in pages, the members' slots are not known yet, so assume all slots.
            let missing_slots = all_targets.map_or_else(|| SlotSet::all(ctx.config.slots), slots_of);
            let deliveries = self.fanout.queue.take(ready_count);
            watches.publish(ctx, &self.key, self.write.policy(), &deliveries);
            pending.add(ctx, deliveries, missing_slots, PushTargets::new())
        });
        if let Some(all_targets) = all_targets {
            let source = self.push_source(index);
            let floors = large_floors.as_ref().map_or(source.floors, |floors| floors.as_deref());
            pending.send_single_page(ctx, position, PushSource { floors, ..source }, all_targets);
        } else if pending.start_send(ctx, position, None) {
            self.fanout.members.start_scan(self.write.policy());
            self.fanout.members.load_next_page(ctx, (self.slot, &self.key), index);
        } else {
            pending.finish_send(ctx);
        }
        true
    }

    /// Sends the current push to the loaded page of members and starts loading the next page. Returns `true` if the
    /// push is finished.
    fn dispatch_page(&mut self, ctx: &mut Router, index: u32, pending: &mut PendingPushes) -> bool {
        let Some((scan, page)) = self.fanout.members.loaded_page() else { return false };
        if wait_if_no_credit(ctx, index, page, None) {
            return false;
        }
        let source = self.push_source(index);
        pending.skip_blocked_slots(ctx, page, source.visitor, scan.previous_last_uid());
        pending.send_page(ctx, source, page);
        if pending.is_sending() && !scan.is_last_page() {
            self.fanout.members.drop_page();
            self.fanout.members.load_next_page(ctx, (self.slot, &self.key), index);
            return false;
        }
        pending.finish_send(ctx);
        self.fanout.members.end_scan();
        true
    }
}
