//! Message distribution in a cluster (semantics 5.9). `distribute.rs` has the equivalent for a standalone node.
//!
//! This module turns a channel's outgoing queue into pushes, and tracks them in `PendingPushes`. A *push* is a batch of
//! messages for the slots of the channel's members. It is sent along each slot's *route*, that is, to the slot's
//! current leader. Sending needs *credit* from the target shard, which provides backpressure.
//!
//! A slot has *missed* a push if the push could not be sent to the slot's leader or was not accepted there. Missed
//! pushes are resent when a route changes, credit returns or an ack arrives. Their messages come from memory or are
//! read again from the log.

use super::distribute::{NO_CHANNEL, decode_records};
use super::pending::{PendingPushes, PushSource};
use super::recipients::{MemberScan, PushTargets, Recipients, group_by_slot, uids_size};
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::hook::offline;
use crate::ids::{ShardAddr, SlotId, SlotSet, kind};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::shard_msg::{PushAck, WorkClass};
use crate::store::QueryResult;
use crate::time::Instant;
use alloc::vec::Vec;

/// Tracks which channels of a shard have pushes that wait for a timer or for credit.
///
/// The sets may contain stale slab indexes. These are harmless and only cause an extra check.
#[derive(Clone, Debug)]
pub(super) struct PushScheduler {
    /// Pushes that belong to no channel (see `push_to_users`). They carry transient commands, which are messages for
    /// the client application that are not stored.
    without_channel: PendingPushes,
    /// Channels to check on the next timer tick.
    needs_timer: BTreeSet<u32>,
    timer_at: Instant,
    /// (remote shard, channel) pairs where the channel has a push for the shard but no credit.
    waiting_for_credit: BTreeSet<(ShardAddr, u32)>,
    /// When credit returns, the search for a waiting channel starts at this slab index. This gives the channels credit
    /// in round-robin order.
    credit_cursor: u32,
}

impl Default for PushScheduler {
    fn default() -> Self {
        let (needs_timer, waiting_for_credit) = (BTreeSet::new(), BTreeSet::new());
        Self {
            without_channel: PendingPushes::default(),
            needs_timer,
            timer_at: Instant::NEVER,
            waiting_for_credit,
            credit_cursor: 0,
        }
    }
}

impl PushScheduler {
    fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.timer_at.min(ctx.now.mono + limits::PENDING_PUSH_TICK);
        ctx.arm(Timer::PendingPushes, &mut self.timer_at, at);
    }
}

fn slots_of(targets: &PushTargets) -> SlotSet {
    targets.iter().map(|(slot, _)| *slot).collect()
}

impl Channels {
    /// Sends all pushes of the channel that can be sent now. If other pushes remain, registers the channel to continue
    /// on the next timer tick or when credit returns.
    pub(super) fn dispatch(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize).filter(|channel| channel.leading) else { return };
        // A channel is *managed* while this shard, as the slot leader, is responsible for it. The channel's leader and
        // the slot's leader are then on the same node.
        channel.non_colocated &= !channel.control.is_managed();
        let must_wait = channel.is_waiting_for_slot_leader();
        let must_wait = ctx.mutate(Mutant::NonColocatedLeaderPushes, must_wait, false);
        if must_wait {
            channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::READ_RETRY_INTERVAL);
            return channel.arm(ctx, index);
        }
        channel.complete_accepted(ctx, index);
        while channel.outgoing.can_push() && channel.step_dispatch(ctx, index) {
            channel.complete_accepted(ctx, index);
        }
        channel.outgoing.pending.take_if(|pending| pending.is_empty());
        if let Some(pending) = channel.outgoing.pending.as_ref().filter(|pending| pending.needs_timer()) {
            self.push_scheduler.waiting_for_credit.extend(pending.shards_without_credit(ctx).map(|to| (to, index)));
            self.push_scheduler.needs_timer.insert(index);
            self.push_scheduler.arm(ctx);
        }
    }

    /// Sends the pending pushes of the commands queued by [`super::distribute::push_to_users`].
    ///
    /// Always returns 1, so that the shard's run loop counts this call as one handled event.
    pub fn dispatch_without_channel(&mut self, ctx: &mut Ctx) -> usize {
        let pending = &mut self.push_scheduler.without_channel;
        let source = PushSource { channel: NO_CHANNEL, slot: SlotId(0), visitor: None };
        loop {
            while let Some(push) = pending.pop_accepted() {
                offline::report_transient(ctx, &push.deliveries, &push.offline);
            }
            let position = if let [Some(position), _] = pending.next_missed(ctx) {
                position
            } else if let Some((uids, delivery)) = ctx.hook_sources.unsent_pushes.pop_front_if(|_| !pending.is_full()) {
                ctx.hook_sources.unsent_push_bytes -= uids_size(&uids) + delivery.size() as usize;
                let targets = group_by_slot(ctx, uids.iter().map(|uid| &**uid));
                pending.add(ctx, smallvec::smallvec![delivery], slots_of(&targets), targets)
            } else {
                break;
            };
            let targets = pending.get(position).targets.clone();
            pending.send_single_page(ctx, position, source, &targets);
        }
        if pending.is_empty() {
            *pending = PendingPushes::default();
        } else if pending.needs_timer() {
            self.push_scheduler.arm(ctx);
        }
        1
    }

    /// Returns the number of pushes that at least one slot has not accepted. Iterates over all channels.
    #[must_use]
    pub fn pending_push_count(&self) -> usize {
        let per_channel = self.slab.iter().filter_map(|(_, channel)| channel.outgoing.pending.as_deref());
        per_channel.chain([&self.push_scheduler.without_channel]).map(PendingPushes::len).sum()
    }

    fn pending_mut(&mut self, index: u32) -> Option<&mut PendingPushes> {
        self.slab.get_mut(index as usize)?.outgoing.pending.as_deref_mut()
    }

    /// Handles a push ack, in which a slot leader reports the outcome of a push for some of its slots.
    pub fn on_push_ack(&mut self, ctx: &mut Ctx, ack: PushAck) {
        let channel_ref = ack.id.reply_to.id;
        if channel_ref == NO_CHANNEL {
            self.push_scheduler.without_channel.on_ack(ctx, ack);
            self.dispatch_without_channel(ctx);
        } else if let Some(pending) =
            self.get(channel_ref.index, channel_ref.activation).and_then(|c| c.outgoing.pending.as_mut())
        {
            pending.on_ack(ctx, ack);
            self.dispatch(ctx, channel_ref.index);
        }
    }

    /// Resumes the channels that wait for push credit from the shard `from`, in round-robin order.
    pub fn on_push_credit(&mut self, ctx: &mut Ctx, from: ShardAddr) {
        while !self.push_scheduler.waiting_for_credit.is_empty() && ctx.has_credit(from, WorkClass::Push) {
            let PushScheduler { waiting_for_credit, credit_cursor, .. } = &mut self.push_scheduler;
            let first_waiter = |index| waiting_for_credit.range((from, index)..=(from, u32::MAX)).next().copied();
            let Some((_, index)) = first_waiter(*credit_cursor).or_else(|| first_waiter(0)) else { return };
            waiting_for_credit.remove(&(from, index));
            *credit_cursor = index + 1;
            self.dispatch(ctx, index);
        }
    }

    /// Sends missed pushes to the new slot leaders after routes have changed.
    pub fn reroute_pushes(&mut self, ctx: &mut Ctx) {
        self.update_pending(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_routes_changed(ctx));
    }

    /// Fails the unacknowledged pushes to `process`. The link to that process went down, so their acks will never
    /// arrive.
    pub fn fail_pushes_to(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        self.push_scheduler.waiting_for_credit.retain(|(to, _)| !to.is_same_process(process));
        self.update_pending(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_link_down(ctx, process));
    }

    /// Handles the push timer: fails the pushes whose acks are overdue, and retries the pushes that slots have missed.
    pub fn on_pushes_timer(&mut self, ctx: &mut Ctx) {
        self.push_scheduler.timer_at = Instant::NEVER;
        let needs_timer = core::mem::take(&mut self.push_scheduler.needs_timer);
        self.update_pending(ctx, needs_timer.into_iter(), PendingPushes::on_timer);
    }

    /// Applies `update` to the pending pushes of each channel in `indexes`, and to the pushes that belong to no
    /// channel. After each update, sends the pushes that can now be sent.
    fn update_pending(
        &mut self,
        ctx: &mut Ctx,
        indexes: impl Iterator<Item = u32>,
        update: impl Fn(&mut PendingPushes, &mut Ctx),
    ) {
        update(&mut self.push_scheduler.without_channel, ctx);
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
    pub fn on_missed_loaded(&mut self, ctx: &mut Ctx, index: u32, load_id: u64, results: Option<Vec<QueryResult>>) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        let Some(pending) = channel.outgoing.pending.as_mut().filter(|p| p.is_loading(load_id)) else { return };
        let (fault, records) = (QueryResult::fault(results.as_deref()), decode_records(results));
        if records.is_none() && fault == StoreFault::Corrupt {
            return self.stop(ctx, index, Some(fault));
        }
        pending.on_loaded(ctx, &channel.key, records);
        self.dispatch(ctx, index);
    }
}

impl Channel {
    /// Returns `true` if this channel leader must not push because another node leads the slot. The messages then wait
    /// until the slot leader takes over the channel.
    ///
    /// An election chooses the replica with the most up-to-date channel log, even if that node is far behind in the
    /// slot's log. The member list on that node may therefore be older than the messages. Person and agent channels do
    /// not wait, because the channel ID names their two recipients.
    pub(super) fn is_waiting_for_slot_leader(&self) -> bool {
        self.non_colocated && self.leading && !self.outgoing.is_empty() && kind::pair(&self.key).is_none()
    }

    /// Completes, in order, the pushes that all slots have accepted.
    fn complete_accepted(&mut self, ctx: &mut Ctx, index: u32) {
        while let Some(push) = self.outgoing.pending.as_mut().and_then(|pending| pending.pop_accepted()) {
            offline::report_transient(ctx, &push.deliveries, &push.offline);
            let tasks =
                offline::build_task_changes(ctx, (&self.key, self.head.row().generation), &push.seqs, &push.offline);
            self.on_accepted_by_all(ctx, index, push.seqs.end.saturating_sub(1), tasks);
        }
    }

    /// Returns the position in `PendingPushes` of the oldest missed push that is in memory and can be resent now.
    ///
    /// Other missed pushes have their messages only in the log. This function also starts loading the oldest of those
    /// that can be resent now.
    fn next_missed(&mut self, ctx: &mut Ctx, index: u32) -> Option<usize> {
        let hw = self.hw();
        let pending = self.outgoing.pending.as_mut()?;
        let [in_memory, in_log] = pending.next_missed(ctx);
        if let Some((load_id, seqs)) = in_log.and_then(|position| pending.start_load(ctx, position, hw)) {
            let page = self.log_query(seqs.start, seqs.end - 1, ctx.config.page_sizes.push, limits::APPEND_BYTES_MAX);
            ctx.load(LoadWaiter::ChannelMissedPushes(index, load_id), self.push_queries(page));
        }
        in_memory
    }

    /// Sends one missed or new push. If the member list is too large to cache, each call sends the push to one page of
    /// that list. Returns `false` if nothing more can be sent now.
    fn step_dispatch(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if self.members.is_scanning() {
            return self.dispatch_page(ctx, index);
        }
        let (missed, ready_count) = (self.next_missed(ctx, index), self.outgoing.uniform_batch_len(ctx, self.hw()));
        let pending = self.outgoing.pending.as_deref();
        if missed.is_none() && (ready_count == 0 || pending.is_some_and(PendingPushes::is_full)) {
            return false;
        }
        if ctx.has_mutant(Mutant::BlockedSlotStallsAllPushes)
            && missed.is_none()
            && pending.is_some_and(|p| !p.is_empty())
        {
            return false;
        }
        let first_record = match pending.zip(missed) {
            Some((pending, position)) => pending.get(position).deliveries.first().map(|d| &d.record),
            None => self.outgoing.next_with_audience(),
        };
        // A message with an audience (an explicit list of users) goes to that audience instead of the members.
        let all_targets = match (first_record.filter(|record| !record.audience().is_empty()), self.members.recipients())
        {
            (Some(record), _) => Some(group_by_slot(ctx, record.viewers())),
            (None, Recipients::Cached(targets, _)) => Some(targets.clone()),
            (None, Recipients::TooMany) => None,
            (None, Recipients::Loading) => return false,
            (None, Recipients::Unknown) => {
                self.members.load(ctx, (self.slot, &self.key), index, &self.policy);
                return false;
            }
        };
        if all_targets.as_ref().is_some_and(|all_targets| self.outgoing.wait_if_no_credit(ctx, index, all_targets)) {
            return false;
        }
        let position = missed.unwrap_or_else(|| {
            // If the member list is read in pages, the members' slots are not known yet, so assume all slots.
            let missing_slots = all_targets.as_ref().map_or_else(|| SlotSet::all(ctx.config.slots), slots_of);
            let deliveries = self.outgoing.take(ready_count);
            self.outgoing.pending.get_or_insert_default().add(ctx, deliveries, missing_slots, PushTargets::new())
        });
        self.dispatch_push(ctx, index, position, all_targets.as_ref());
        true
    }

    /// Starts sending the push at `position`. `all_targets` is `None` if the member list is too large to cache and must
    /// be read in pages.
    fn dispatch_push(&mut self, ctx: &mut Ctx, index: u32, position: usize, all_targets: Option<&PushTargets>) {
        let source = PushSource { channel: self.to_ref(index), slot: self.slot, visitor: kind::visitor(&self.key) };
        let Some(pending) = &mut self.outgoing.pending else { return };
        if let Some(all_targets) = all_targets {
            pending.send_single_page(ctx, position, source, all_targets);
        } else if pending.start_send(ctx, position, None) {
            // The push ID of a scan is used only on a standalone node, so pass 0.
            self.members.start_scan(0, pending.get(position).deliveries.clone(), &self.policy);
            self.members.load_next_page(ctx, (self.slot, &self.key), index);
        } else {
            pending.finish_send();
        }
    }

    /// Sends the current push to the loaded page of members and starts loading the next page. Returns `true` if the
    /// push is finished.
    fn dispatch_page(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let source = PushSource { channel: self.to_ref(index), slot: self.slot, visitor: kind::visitor(&self.key) };
        let (Some(page), Some(scan)) =
            (self.members.scan_mut().and_then(MemberScan::take_page), self.members.scan_mut())
        else {
            return false;
        };
        if self.outgoing.wait_if_no_credit(ctx, index, &page) {
            scan.restore_page(page);
            return false;
        }
        let pending = self.outgoing.pending.get_or_insert_default();
        pending.send_page(ctx, source, &page, scan.previous_last_uid());
        if pending.is_sending() && !scan.is_last_page() {
            self.members.load_next_page(ctx, (self.slot, &self.key), index);
            return false;
        }
        pending.finish_send();
        self.members.end_scan();
        true
    }
}
