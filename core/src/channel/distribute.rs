//! Committed entries on their way to the recipients' push queues, and `distributed`: what every push queue has accepted.
//! This is the way of a node that is alone, where no push can fail; `dispatch.rs` takes the same queue through a cluster.

use super::owe::Owing;
use super::pending::Pending;
use super::recipients::{Recipients, Targets, Walk, by_home, bytes_of};
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, RunKey};
use crate::error::StoreFault;
use crate::hook::offline;
use crate::ids::{ChannelKey, ShardAddr, channel, channel_type};
use crate::limits;
use crate::mail::{Absences, ChannelRef, Deliveries, Delivery, Push, SendEvent, Work, WorkClass};
use crate::mutants::Mutant;
use crate::store::{Found, Record, keys};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// Activation 0 is never in memory.
pub(super) const NO_CHANNEL: ChannelRef = ChannelRef { index: 0, activation: 0 };

/// A push on its way to the push queues of the recipients.
#[derive(Clone, Debug)]
struct PushInFlight {
    id: u64,
    upto: u64,
    waiting: u32,
    absences: Option<Box<Absences>>,
}

/// Entries that were committed before this replica led, and that recipients may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrears {
    None,
    /// They are being read; newer ones wait.
    Loading,
    /// The store could not read them just now: the channel's timer asks again.
    Unread,
}

/// What a channel hands on.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    /// Committed, not yet pushed.
    queue: VecDeque<Arc<Delivery>>,
    pushes: VecDeque<PushInFlight>,
    next_push: u64,
    arrears: Arrears,
    /// Its next run comes with a credit.
    waits_credit: bool,
    /// Only where receivers are told.
    pub owing: Option<Box<Owing>>,
    /// The last seq of the arrears. A leader may begin another epoch while they are read: what it appended itself is not among them.
    arrears_to: u64,
    /// In a cluster, in the place of `pushes` and the arrears; only while there are any.
    pub pending: Option<Box<Pending>>,
}

impl Default for Outgoing {
    fn default() -> Self {
        let (queue, pushes) = (VecDeque::new(), VecDeque::new());
        Self {
            queue,
            pushes,
            next_push: 1,
            arrears: Arrears::None,
            waits_credit: false,
            owing: None,
            arrears_to: 0,
            pending: None,
        }
    }
}

impl Outgoing {
    pub fn push(&mut self, delivery: Arc<Delivery>) {
        self.queue.push_back(delivery);
    }

    /// Deliveries that are not pushed yet.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Nothing waits to be pushed, neither new entries nor what a slot lacks.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.pending.as_deref().is_some_and(Pending::is_lacked)
    }

    /// Everything was accepted.
    pub fn is_done(&self) -> bool {
        self.queue.is_empty() && self.pushes.is_empty() && self.pending.is_none() && self.arrears == Arrears::None
    }

    /// This replica does not lead any more: another one hands on.
    pub fn clear(&mut self) {
        self.queue.clear();
        self.owing = None;
        self.pending = None;
        self.pushes.clear();
        self.arrears = Arrears::None;
    }

    pub fn may_push(&self) -> bool {
        !self.waits_credit && self.arrears == Arrears::None && !self.owing.as_deref().is_some_and(Owing::is_full)
    }

    /// Entries that the next push may take: they have the same recipients.
    fn due(&self, ctx: &Ctx, hw: u64) -> usize {
        let due = self.queue.iter().take(ctx.config.pages.push as usize).take_while(|d| d.record.seq <= hw);
        if ctx.mutant(Mutant::AudienceRidesAlong) && self.next_for_some().is_none() {
            return due.count();
        }
        match self.next_for_some() {
            Some(first) => due.take_while(|d| d.record.viewers().eq(first.viewers())).count(),
            None => due.take_while(|d| d.record.audience().is_empty()).count(),
        }
    }

    /// The next entry, if it has an audience: it goes to them, members or not (semantics 4.11.7).
    pub fn next_for_some(&self) -> Option<&Record> {
        self.queue.front().map(|d| &d.record).filter(|record| !record.audience().is_empty())
    }

    /// As [`Self::due`], and all of them are stored or none: only stored ones can be read again.
    pub fn due_alike(&self, ctx: &Ctx, hw: u64) -> usize {
        let stored = self.queue.front().is_some_and(|d| d.record.seq > 0);
        self.queue.iter().take(self.due(ctx, hw)).take_while(|d| (d.record.seq > 0) == stored).count()
    }

    pub fn take(&mut self, n: usize) -> Deliveries {
        self.queue.drain(..n).collect()
    }

    /// Near credit is waited for; far credit never is.
    pub fn lacks_credit(&mut self, ctx: &mut Ctx, index: u32, targets: &Targets) -> bool {
        if let Some(short_of) = near_without_credit(ctx, targets) {
            self.waits_credit = true;
            if ctx.mutant(Mutant::MailLostWhenFull) {
                return true;
            }
            ctx.wait_credit(short_of, WorkClass::Push, RunKey::ChannelCredited(index));
        }
        self.waits_credit
    }

    fn take_push(&mut self, ctx: &Ctx, n: usize, waiting: u32) -> (u64, Deliveries) {
        let deliveries = self.take(n);
        // Transient ones have no seq.
        let upto = deliveries.iter().map(|d| d.record.seq).max().unwrap_or(0);
        let id = self.next_push;
        self.next_push += 1;
        let waiting = ctx.plant(Mutant::DistributedOnSend, waiting, 0);
        self.pushes.push_back(PushInFlight { id, upto, waiting, absences: None });
        (id, deliveries)
    }

    /// Push queues took a push, or a page of it.
    fn accepted(&mut self, push: u64, absences: Option<Box<Absences>>) {
        if let Some(p) = self.pushes.iter_mut().find(|p| p.id == push) {
            p.waiting = p.waiting.saturating_sub(1);
            Absences::gather(&mut p.absences, absences);
        }
    }

    /// The oldest push, if every push queue has accepted it.
    fn take_accepted(&mut self) -> Option<PushInFlight> {
        self.pushes.pop_front_if(|p| p.waiting == 0)
    }

    /// A page of a push leaves for `targets`; `over`: it is the last one.
    fn add_page(&mut self, push: u64, targets: usize, over: bool) {
        if let Some(p) = self.pushes.iter_mut().find(|p| p.id == push) {
            p.waiting += targets as u32;
            // The walk itself was counted as one.
            p.waiting = p.waiting.saturating_sub(u32::from(over));
        }
    }
}

impl Channels {
    /// Pushes what is committed, as far as the targets have credit.
    pub(super) fn distribute(&mut self, ctx: &mut Ctx, index: u32) {
        if !ctx.config.alone() {
            return self.dispatch(ctx, index);
        }
        let channel = &mut self.slab[index as usize];
        while channel.outgoing.may_push() && channel.step_distribution(ctx, index) {}
    }

    /// The credit that a channel waited for came.
    pub fn credited(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        if let Some(channel) = self.slab.get_mut(index as usize) {
            channel.outgoing.waits_credit = false;
            self.distribute(ctx, index);
        }
        1
    }

    /// A target's push queues took a push.
    pub fn on_accepted(&mut self, ctx: &mut Ctx, at: ChannelRef, push: u64, absences: Option<Box<Absences>>) {
        if at == NO_CHANNEL {
            return accepted_without_channel(ctx, push, absences);
        }
        let Some(channel) = self.get(at.index, at.activation) else {
            return;
        };
        channel.outgoing.accepted(push, absences);
        channel.advance_distributed(ctx, at.index);
    }

    /// Entries that were committed before this replica led.
    pub fn on_arrears(&mut self, ctx: &mut Ctx, index: u32, replica: u64, found: Option<Vec<Found>>) {
        let Some(channel) = self.get_replica(index, replica).filter(|c| c.outgoing.arrears == Arrears::Loading) else {
            return;
        };
        let last = channel.outgoing.arrears_to;
        let fault = Found::fault(found.as_deref());
        let records = records_of(found);
        // To stop would forget which connections the newer ones came from, and hand them their own messages later.
        let passing = fault != StoreFault::Corrupt;
        let passing = ctx.plant(Mutant::UnreadArrearsStop, passing, false);
        if records.is_none() && passing {
            channel.outgoing.arrears = Arrears::Unread;
            channel.ask_at = channel.ask_at.min(ctx.now.mono + limits::READ_RETRY);
            return channel.arm(ctx, index);
        }
        let Some(records) = records else { return self.stop(ctx, index, Some(fault)) };
        // Newer ones may have been committed meanwhile: they are in the queue, or will be.
        let known = channel.outgoing.queue.iter().take_while(|d| d.again).count();
        let mut next = last + 1;
        for (at, record) in (known..).zip(records.into_iter().filter(|r| r.seq <= last)) {
            next = record.seq + 1;
            let delivery = Delivery { again: true, ..Delivery::message(channel.key.clone(), record, None) };
            channel.outgoing.queue.insert(at, Arc::new(delivery));
        }
        if ctx.mutant(Mutant::ArrearsSkipOne) && next <= last && next > 1 {
            next += 1;
        }
        if next <= last {
            return channel.load_arrears(ctx, index, next);
        }
        channel.outgoing.arrears = Arrears::None;
        channel.schedule(ctx, index);
    }
}

/// A page of a log; `None` if it could not be read.
pub(super) fn records_of(found: Option<Vec<Found>>) -> Option<Vec<Record>> {
    let (rows, _) = Found::page(found).ok()?;
    rows.iter().map(|(key, row)| Record::decode(keys::parse_log_seq(key)?, row).ok()).collect()
}

fn near_without_credit(ctx: &Ctx, targets: &Targets) -> Option<ShardAddr> {
    let mut homes = targets.iter().map(|(slot, _)| ctx.home_of(*slot).shard);
    homes.find(|to| !ctx.has_credit(*to, WorkClass::Push) && ctx.is_near(*to))
}

/// A transient command to exactly these users, who have no channel (semantics 4.11.4).
pub fn push_to(ctx: &mut Ctx, uids: &[Text], event: &mut SendEvent) -> ReasonCode {
    let targets = by_home(ctx, uids.iter().map(|u| &**u));
    let full =
        ctx.debtors.unpushed.len() >= limits::OUTGOING_MAX || ctx.debtors.unpushed_bytes >= limits::UNPUSHED_BYTES_MAX;
    if full || near_without_credit(ctx, &targets).is_some() {
        ctx.counters.queue_refusals += 1;
        return ReasonCode::RATE_LIMIT;
    }
    let channel = ChannelKey { id: Text::from(channel::ONLINE_CMD), kind: channel_type::TEMP };
    let record = event.take_record(ctx.now.wall, ctx.steady_ms());
    let delivery = Arc::new(Delivery::message(channel, record, None));
    if !ctx.config.alone() {
        ctx.debtors.unpushed_bytes += bytes_of(uids) + delivery.size() as usize;
        ctx.debtors.unpushed.push_back((uids.to_vec(), delivery));
        ctx.run.push_back(RunKey::PushesWithoutChannel);
        return ReasonCode::SUCCESS;
    }
    let number = event.message_id as u64;
    ctx.debtors.without_channel.insert(number, (targets.len(), None));
    send(ctx, &targets, NO_CHANNEL, number, &smallvec::smallvec![delivery]);
    ReasonCode::SUCCESS
}

fn accepted_without_channel(ctx: &mut Ctx, push: u64, absences: Option<Box<Absences>>) {
    let Some((waiting, all)) = ctx.debtors.without_channel.get_mut(&push) else { return };
    Absences::gather(all, absences);
    *waiting -= 1;
    if *waiting == 0
        && let Some((_, Some(all))) = ctx.debtors.without_channel.remove(&push)
    {
        offline::owe(ctx, &all, 0);
    }
}

fn send(ctx: &mut Ctx, targets: &Targets, from: ChannelRef, number: u64, deliveries: &Deliveries) {
    for (slot, uids) in targets {
        let (back, uids, deliveries) = (ctx.here(from), uids.clone(), deliveries.clone());
        ctx.work(ctx.home_of(*slot).shard, Work::Push(Box::new(Push { back, number, uids, deliveries })));
    }
}

impl Channel {
    /// What was committed before this replica led, and perhaps not handed on, is read first.
    pub(super) fn begin_arrears(&mut self, ctx: &mut Ctx, index: u32) {
        if ctx.mutant(Mutant::ArrearsForgotten) {
            return;
        }
        if self.distributed() < self.last() {
            self.outgoing.arrears_to = self.group.as_ref().and_then(|g| g.mark_at()).unwrap_or(0);
            if !ctx.config.alone() {
                let seqs = self.distributed() + 1..self.outgoing.arrears_to + 1;
                if !seqs.is_empty() {
                    self.outgoing.pending.get_or_insert_default().add_arrears(ctx, seqs);
                }
                return;
            }
            self.outgoing.arrears = Arrears::Loading;
            self.load_arrears(ctx, index, self.distributed() + 1);
        }
    }

    /// Reads on behind the last page that could be read.
    pub(super) fn retry_arrears(&mut self, ctx: &mut Ctx, index: u32) {
        if self.outgoing.arrears == Arrears::Unread {
            self.outgoing.arrears = Arrears::Loading;
            let read = self.outgoing.queue.iter().take_while(|d| d.again).last();
            self.load_arrears(ctx, index, read.map_or(self.distributed(), |d| d.record.seq) + 1);
        }
    }

    fn load_arrears(&self, ctx: &mut Ctx, index: u32, from: u64) {
        let page = self.log_range(from, self.last(), ctx.config.pages.log, limits::APPEND_BYTES_MAX);
        ctx.load(LoadWaiter::ChannelArrears(index, self.replica), [page]);
    }

    /// One push, or one page of one. False: nothing is left that could leave now.
    fn step_distribution(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if self.members.is_walking() {
            return self.step_walk(ctx, index);
        }
        let n = self.outgoing.due(ctx, self.hw());
        if n == 0 {
            return false;
        }
        let targets = match (self.outgoing.next_for_some(), self.members.recipients()) {
            (Some(record), _) => by_home(ctx, record.viewers()),
            (None, Recipients::Reading) => return false,
            (None, Recipients::Unknown) => {
                self.members.read(ctx, (self.slot, &self.key), index, &self.policy);
                return false;
            }
            (None, Recipients::Known(targets, _)) => targets.clone(),
            (None, Recipients::Many) => {
                let (push, deliveries) = self.outgoing.take_push(ctx, n, 1);
                self.members.begin_walk(push, deliveries, &self.policy);
                self.members.walk_on(ctx, (self.slot, &self.key), index);
                return false;
            }
        };
        if self.outgoing.lacks_credit(ctx, index, &targets) {
            if ctx.mutant(Mutant::MailLostWhenFull) {
                self.outgoing.queue.drain(..n);
                self.outgoing.waits_credit = false;
                return true;
            }
            return false;
        }
        let (push, deliveries) = self.outgoing.take_push(ctx, n, targets.len() as u32);
        send(ctx, &targets, self.at(index), push, &deliveries);
        self.advance_distributed(ctx, index);
        true
    }

    /// Sends the page that was read, and asks for the next one.
    fn step_walk(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let Some(targets) = self.members.walk().and_then(Walk::take_page) else { return false };
        if self.outgoing.lacks_credit(ctx, index, &targets) {
            if ctx.mutant(Mutant::PageLostWithoutCredit) {
                return false;
            }
            if let Some(walk) = self.members.walk() {
                walk.put_back(targets);
            }
            return false;
        }
        let at = self.at(index);
        let Some(walk) = self.members.walk() else { return false };
        let (push, over) = (walk.push(), walk.is_over());
        send(ctx, &targets, at, push, walk.deliveries());
        self.outgoing.add_page(push, targets.len(), over);
        if over {
            self.members.end_walk();
            self.advance_distributed(ctx, index);
            return true;
        }
        self.members.walk_on(ctx, (self.slot, &self.key), index);
        false
    }

    fn advance_distributed(&mut self, ctx: &mut Ctx, index: u32) {
        while let Some(push) = self.outgoing.take_accepted() {
            let debts = push.absences.map(|absences| offline::owe(ctx, &absences, self.head.row().generation));
            self.handed_on(ctx, index, push.upto, debts.unwrap_or_default());
        }
    }
}
