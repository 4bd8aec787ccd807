//! Distribution in a cluster (semantics 5.9): joins a channel's queue, members and log to its [`Pending`] pushes, and has slots catch up
//! when a route, credit or a receipt comes.

use super::distribute::{NO_CHANNEL, records_of};
use super::pending::{Pending, Source};
use super::recipients::{Recipients, Targets, Walk, by_home, bytes_of};
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::hook::offline;
use crate::ids::{ShardAddr, SlotId, SlotSet, kind};
use crate::limits;
use crate::mail::{Receipt, WorkClass};
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::store::Found;
use crate::time::Instant;
use alloc::vec::Vec;

/// What the channels of a shard wait for. The sets may name who had a place before: to be looked at in vain does no harm.
#[derive(Clone, Debug)]
pub(super) struct Dispatch {
    without_channel: Pending,
    /// Channels that the timer looks at.
    timed: BTreeSet<u32>,
    timer_at: Instant,
    /// Channels that have something for a far shard without credit.
    short: BTreeSet<(ShardAddr, u32)>,
    /// Credit goes round: to the channels from this one on.
    hand: u32,
}

impl Default for Dispatch {
    fn default() -> Self {
        let (timed, short) = (BTreeSet::new(), BTreeSet::new());
        Self { without_channel: Pending::default(), timed, timer_at: Instant::NEVER, short, hand: 0 }
    }
}

impl Dispatch {
    fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.timer_at.min(ctx.now.mono + limits::PENDING_TICK);
        ctx.arm(Timer::Pushes, &mut self.timer_at, at);
    }
}

fn slots_of(targets: &Targets) -> SlotSet {
    targets.iter().map(|(slot, _)| *slot).collect()
}

impl Channels {
    /// Pushes what can leave, and notes what the rest waits for.
    pub(super) fn dispatch(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize).filter(|channel| channel.leading) else { return };
        channel.stands_in &= !channel.control.is_wanted();
        let waits = channel.waits_for_slot_leader();
        let waits = ctx.plant(Mutant::StandInPushes, waits, false);
        if waits {
            channel.ask_at = channel.ask_at.min(ctx.now.mono + limits::READ_RETRY);
            return channel.arm(ctx, index);
        }
        channel.take_accepted(ctx, index);
        while channel.outgoing.may_push() && channel.step_dispatch(ctx, index) {
            channel.take_accepted(ctx, index);
        }
        channel.outgoing.pending.take_if(|pending| pending.is_empty());
        if let Some(pending) = channel.outgoing.pending.as_ref().filter(|pending| pending.needs_timer()) {
            self.dispatch.short.extend(pending.short_of(ctx).map(|to| (to, index)));
            self.dispatch.timed.insert(index);
            self.dispatch.arm(ctx);
        }
    }

    /// The same for the commands of [`super::distribute::push_to`].
    pub fn dispatch_without_channel(&mut self, ctx: &mut Ctx) -> usize {
        let pending = &mut self.dispatch.without_channel;
        let source = Source { channel: NO_CHANNEL, slot: SlotId(0), visitor: None };
        loop {
            while let Some(push) = pending.take_accepted() {
                offline::tell_transient(ctx, &push.deliveries, &push.absent);
            }
            let at = if let [Some(at), _] = pending.next_lacking(ctx) {
                at
            } else if let Some((uids, delivery)) = ctx.debtors.unpushed.pop_front_if(|_| !pending.is_full()) {
                ctx.debtors.unpushed_bytes -= bytes_of(&uids) + delivery.size() as usize;
                let targets = by_home(ctx, uids.iter().map(|uid| &**uid));
                pending.add(ctx, smallvec::smallvec![delivery], slots_of(&targets), targets)
            } else {
                break;
            };
            let targets = pending.get(at).targets.clone();
            pending.send_whole(ctx, at, source, &targets);
        }
        if pending.is_empty() {
            *pending = Pending::default();
        } else if pending.needs_timer() {
            self.dispatch.arm(ctx);
        }
        1
    }

    /// Pushes that some slot has not accepted. Looks at all channels.
    #[must_use]
    pub fn pending_pushes(&self) -> usize {
        let of_channels = self.slab.iter().filter_map(|(_, channel)| channel.outgoing.pending.as_deref());
        of_channels.chain([&self.dispatch.without_channel]).map(Pending::len).sum()
    }

    fn pending(&mut self, index: u32) -> Option<&mut Pending> {
        self.slab.get_mut(index as usize)?.outgoing.pending.as_deref_mut()
    }

    /// The leader of some slots says what became of a push.
    pub fn on_receipt(&mut self, ctx: &mut Ctx, receipt: Receipt) {
        let at = receipt.id.back.who;
        if at == NO_CHANNEL {
            self.dispatch.without_channel.on_receipt(ctx, receipt);
            self.dispatch_without_channel(ctx);
        } else if let Some(pending) = self.get(at.index, at.activation).and_then(|c| c.outgoing.pending.as_mut()) {
            pending.on_receipt(ctx, receipt);
            self.dispatch(ctx, at.index);
        }
    }

    /// Credit for pushes came back.
    pub fn on_push_credit(&mut self, ctx: &mut Ctx, from: ShardAddr) {
        while !self.dispatch.short.is_empty() && ctx.has_credit(from, WorkClass::Push) {
            let Dispatch { short, hand, .. } = &mut self.dispatch;
            let first = |index| short.range((from, index)..=(from, u32::MAX)).next().copied();
            let Some((_, index)) = first(*hand).or_else(|| first(0)) else { return };
            short.remove(&(from, index));
            *hand = index + 1;
            self.dispatch(ctx, index);
        }
    }

    /// What slots lack goes to their new leaders.
    pub fn reroute_pushes(&mut self, ctx: &mut Ctx) {
        self.revisit(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_routes(ctx));
    }

    /// No receipt comes from this process any more.
    pub fn recall_pushes(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        self.dispatch.short.retain(|(to, _)| !to.is_beside(process));
        self.revisit(ctx, 0..self.slab.capacity() as u32, |pending, ctx| pending.on_unlinked(ctx, process));
    }

    pub fn on_pushes_timer(&mut self, ctx: &mut Ctx) {
        self.dispatch.timer_at = Instant::NEVER;
        let timed = core::mem::take(&mut self.dispatch.timed);
        self.revisit(ctx, timed.into_iter(), Pending::on_timer);
    }

    fn revisit(&mut self, ctx: &mut Ctx, among: impl Iterator<Item = u32>, tell: impl Fn(&mut Pending, &mut Ctx)) {
        tell(&mut self.dispatch.without_channel, ctx);
        self.dispatch_without_channel(ctx);
        for index in among {
            if let Some(pending) = self.pending(index) {
                tell(pending, ctx);
                self.dispatch(ctx, index);
            }
        }
    }

    /// Messages that a slot lacks were read; `None` = the store could not.
    pub fn on_lacking(&mut self, ctx: &mut Ctx, index: u32, ticket: u64, found: Option<Vec<Found>>) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        let Some(pending) = channel.outgoing.pending.as_mut().filter(|p| p.is_reading(ticket)) else { return };
        let (fault, records) = (Found::fault(found.as_deref()), records_of(found));
        if records.is_none() && fault == StoreFault::Corrupt {
            return self.stop(ctx, index, Some(fault));
        }
        pending.on_read(ctx, &channel.key, records);
        self.dispatch(ctx, index);
    }
}

impl Channel {
    /// A fence round elects whoever has most of the channel, however far that node lags in the slot. The members that it has may be
    /// older than the messages, so it leaves these to the slot's leader, who takes the channel over.
    pub(super) fn waits_for_slot_leader(&self) -> bool {
        self.stands_in && self.leading && !self.outgoing.is_empty() && kind::pair(&self.key).is_none()
    }

    fn take_accepted(&mut self, ctx: &mut Ctx, index: u32) {
        while let Some(push) = self.outgoing.pending.as_mut().and_then(|pending| pending.take_accepted()) {
            offline::tell_transient(ctx, &push.deliveries, &push.absent);
            let debts = offline::debts(ctx, (&self.key, self.head.row().generation), &push.seqs, &push.absent);
            self.handed_on(ctx, index, push.seqs.end.saturating_sub(1), debts);
        }
    }

    /// The place of a push in memory with which a slot can catch up. One that is in the log only begins to be read.
    fn next_lacking(&mut self, ctx: &mut Ctx, index: u32) -> Option<usize> {
        let hw = self.hw();
        let pending = self.outgoing.pending.as_mut()?;
        let [in_memory, in_log] = pending.next_lacking(ctx);
        if let Some((ticket, seqs)) = in_log.and_then(|at| pending.begin_read(ctx, at, hw)) {
            let page = self.log_range(seqs.start, seqs.end - 1, ctx.config.pages.push, limits::APPEND_BYTES_MAX);
            ctx.load(LoadWaiter::ChannelLacking(index, ticket), [page]);
        }
        in_memory
    }

    /// One push, old or new, or one page of one. False: nothing is left that could leave now.
    fn step_dispatch(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if self.members.is_walking() {
            return self.dispatch_page(ctx, index);
        }
        let (old, due) = (self.next_lacking(ctx, index), self.outgoing.due_alike(ctx, self.hw()));
        let pending = self.outgoing.pending.as_deref();
        if old.is_none() && (due == 0 || pending.is_some_and(Pending::is_full)) {
            return false;
        }
        if ctx.mutant(Mutant::FarCreditWaits) && old.is_none() && pending.is_some_and(|p| !p.is_empty()) {
            return false;
        }
        let first = match pending.zip(old) {
            Some((pending, at)) => pending.get(at).deliveries.first().map(|d| &d.record),
            None => self.outgoing.next_for_some(),
        };
        let all = match (first.filter(|record| !record.audience().is_empty()), self.members.recipients()) {
            (Some(record), _) => Some(by_home(ctx, record.viewers())),
            (None, Recipients::Known(targets, _)) => Some(targets.clone()),
            (None, Recipients::Many) => None,
            (None, Recipients::Reading) => return false,
            (None, Recipients::Unknown) => {
                self.members.read(ctx, (self.slot, &self.key), index, &self.policy);
                return false;
            }
        };
        if all.as_ref().is_some_and(|all| self.outgoing.lacks_credit(ctx, index, all)) {
            return false;
        }
        let at = old.unwrap_or_else(|| {
            let lacking = all.as_ref().map_or_else(|| SlotSet::all(ctx.config.slots), slots_of);
            let deliveries = self.outgoing.take(due);
            self.outgoing.pending.get_or_insert_default().add(ctx, deliveries, lacking, Targets::new())
        });
        self.dispatch_push(ctx, index, at, all.as_ref());
        true
    }

    /// `all`: its recipients, unless they are too many to be kept.
    fn dispatch_push(&mut self, ctx: &mut Ctx, index: u32, at: usize, all: Option<&Targets>) {
        let source = Source { channel: self.at(index), slot: self.slot, visitor: kind::visitor(&self.key) };
        let Some(pending) = &mut self.outgoing.pending else { return };
        if let Some(all) = all {
            pending.send_whole(ctx, at, source, all);
        } else if pending.begin(ctx, at, None) {
            self.members.begin_walk(0, pending.get(at).deliveries.clone(), &self.policy);
            self.members.walk_on(ctx, (self.slot, &self.key), index);
        } else {
            pending.end();
        }
    }

    /// Sends the page that was read, and asks for the next one.
    fn dispatch_page(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let source = Source { channel: self.at(index), slot: self.slot, visitor: kind::visitor(&self.key) };
        let (Some(page), Some(walk)) = (self.members.walk().and_then(Walk::take_page), self.members.walk()) else {
            return false;
        };
        if self.outgoing.lacks_credit(ctx, index, &page) {
            walk.put_back(page);
            return false;
        }
        let pending = self.outgoing.pending.get_or_insert_default();
        pending.send(ctx, source, &page, walk.before_page());
        if pending.is_sending() && !walk.is_over() {
            self.members.walk_on(ctx, (self.slot, &self.key), index);
            return false;
        }
        pending.end();
        self.members.end_walk();
        true
    }
}
