//! Distribution in a cluster (semantics 5.9): joins a channel's queue, members and log to its [`Pending`] pushes, and has slots catch up
//! when a route, credit or a receipt comes.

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

/// What the channels of a shard wait for. The sets may name who had a place before: to be looked at in vain does no harm.
#[derive(Clone, Debug)]
pub(super) struct PushScheduler {
    without_channel: PendingPushes,
    /// Channels that the timer looks at.
    needs_timer: BTreeSet<u32>,
    timer_at: Instant,
    /// Channels that have something for a far shard without credit.
    waiting_for_credit: BTreeSet<(ShardAddr, u32)>,
    /// Credit goes round: to the channels from this one on.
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
    /// Pushes what can leave, and notes what the rest waits for.
    pub(super) fn dispatch(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize).filter(|channel| channel.leading) else { return };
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

    /// The same for the commands of [`super::distribute::push_to_users`].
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

    /// Pushes that some slot has not accepted. Looks at all channels.
    #[must_use]
    pub fn pending_push_count(&self) -> usize {
        let per_channel = self.slab.iter().filter_map(|(_, channel)| channel.outgoing.pending.as_deref());
        per_channel.chain([&self.push_scheduler.without_channel]).map(PendingPushes::len).sum()
    }

    fn pending_mut(&mut self, index: u32) -> Option<&mut PendingPushes> {
        self.slab.get_mut(index as usize)?.outgoing.pending.as_deref_mut()
    }

    /// The leader of some slots says what became of a push.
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

    /// Credit for pushes came back.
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

    /// What slots lack goes to their new leaders.
    pub fn reroute_pushes(&mut self, ctx: &mut Ctx) {
        self.update_pending(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_routes_changed(ctx));
    }

    /// No receipt comes from this process any more.
    pub fn fail_pushes_to(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        self.push_scheduler.waiting_for_credit.retain(|(to, _)| !to.is_same_process(process));
        self.update_pending(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_link_down(ctx, process));
    }

    pub fn on_pushes_timer(&mut self, ctx: &mut Ctx) {
        self.push_scheduler.timer_at = Instant::NEVER;
        let needs_timer = core::mem::take(&mut self.push_scheduler.needs_timer);
        self.update_pending(ctx, needs_timer.into_iter(), PendingPushes::on_timer);
    }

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

    /// Messages that a slot lacks were read; `None` = the store could not.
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
    /// A fence round elects whoever has most of the channel, however far that node lags in the slot. The members that it has may be
    /// older than the messages, so it leaves these to the slot's leader, who takes the channel over.
    pub(super) fn is_waiting_for_slot_leader(&self) -> bool {
        self.non_colocated && self.leading && !self.outgoing.is_empty() && kind::pair(&self.key).is_none()
    }

    fn complete_accepted(&mut self, ctx: &mut Ctx, index: u32) {
        while let Some(push) = self.outgoing.pending.as_mut().and_then(|pending| pending.pop_accepted()) {
            offline::report_transient(ctx, &push.deliveries, &push.offline);
            let tasks =
                offline::build_task_changes(ctx, (&self.key, self.head.row().generation), &push.seqs, &push.offline);
            self.on_distributed(ctx, index, push.seqs.end.saturating_sub(1), tasks);
        }
    }

    /// The place of a push in memory with which a slot can catch up. One that is in the log only begins to be read.
    fn next_missed(&mut self, ctx: &mut Ctx, index: u32) -> Option<usize> {
        let hw = self.hw();
        let pending = self.outgoing.pending.as_mut()?;
        let [in_memory, in_log] = pending.next_missed(ctx);
        if let Some((load_id, seqs)) = in_log.and_then(|position| pending.start_load(ctx, position, hw)) {
            let page = self.log_query(seqs.start, seqs.end - 1, ctx.config.page_sizes.push, limits::APPEND_BYTES_MAX);
            ctx.load(LoadWaiter::ChannelMissedPushes(index, load_id), [page]);
        }
        in_memory
    }

    /// One push, old or new, or one page of one. False: nothing is left that could leave now.
    fn step_dispatch(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if self.members.is_scanning() {
            return self.dispatch_page(ctx, index);
        }
        let (missed, ready_count) = (self.next_missed(ctx, index), self.outgoing.uniform_batch_len(ctx, self.hw()));
        let pending = self.outgoing.pending.as_deref();
        if missed.is_none() && (ready_count == 0 || pending.is_some_and(PendingPushes::is_full)) {
            return false;
        }
        if ctx.mutant(Mutant::BlockedSlotStallsAllPushes) && missed.is_none() && pending.is_some_and(|p| !p.is_empty())
        {
            return false;
        }
        let first_record = match pending.zip(missed) {
            Some((pending, position)) => pending.get(position).deliveries.first().map(|d| &d.record),
            None => self.outgoing.next_with_audience(),
        };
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
            let missing_slots = all_targets.as_ref().map_or_else(|| SlotSet::all(ctx.config.slots), slots_of);
            let deliveries = self.outgoing.take(ready_count);
            self.outgoing.pending.get_or_insert_default().add(ctx, deliveries, missing_slots, PushTargets::new())
        });
        self.dispatch_push(ctx, index, position, all_targets.as_ref());
        true
    }

    /// `all`: its recipients, unless they are too many to be kept.
    fn dispatch_push(&mut self, ctx: &mut Ctx, index: u32, position: usize, all_targets: Option<&PushTargets>) {
        let source = PushSource { channel: self.to_ref(index), slot: self.slot, visitor: kind::visitor(&self.key) };
        let Some(pending) = &mut self.outgoing.pending else { return };
        if let Some(all_targets) = all_targets {
            pending.send_single_page(ctx, position, source, all_targets);
        } else if pending.start_send(ctx, position, None) {
            self.members.start_scan(0, pending.get(position).deliveries.clone(), &self.policy);
            self.members.load_next_page(ctx, (self.slot, &self.key), index);
        } else {
            pending.finish_send();
        }
    }

    /// Sends the page that was read, and asks for the next one.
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
