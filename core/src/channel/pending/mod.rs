//! The pushes of one channel in a cluster until every slot has accepted them (semantics 5.9).
//!
//! Order rests on one rule: a slot is sent a push only when it lacks no earlier one, and all earlier ones that are unanswered took the same
//! route. A route that loses one push loses all behind it, so whatever arrives continues what a connection has without a gap.

mod memory;

use super::recipients::Targets;
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Feed, ShardAddr, ShardId, SlotId, SlotSet, slot_of};
use crate::limits;
use crate::mail::{ChannelRef, Deliveries, PushId, PushOutcome, Receipt, Share, SlotPush, Work, WorkClass};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::route::Route;
use crate::store::hooks::Absent;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Receipts of one slot that have not come.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    slot: SlotId,
    /// Under which the push left. It may have been cut in two since.
    number: u64,
    pages: u32,
}

/// Messages with the same recipients, either all stored or none.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenPush {
    /// That of its first message, counting all that were pushed.
    number: u64,
    /// Empty if they are not stored.
    pub seqs: Range<u64>,
    /// Empty while they are in the log only.
    pub deliveries: Deliveries,
    pub absent: Vec<(Feed, Absent)>,
    /// Of a push without a channel.
    pub targets: Targets,
    /// Since when the deliveries are in memory.
    since: Instant,
    /// The connections that they came from, by seq, while they are not: the log does not say.
    origins: Vec<(u64, ConnRef)>,
    /// Slots to which it has to be sent, and those whose users may have had it.
    lacking: SlotSet,
    doubtful: SlotSet,
    /// Lacking slots whose members up to this one were sent it.
    reached: BTreeMap<SlotId, Text>,
    paged: bool,
    awaited: SmallVec<[Awaited; 2]>,
}

/// What is unanswered of one slot.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    route: Route,
    /// Receipts of earlier attempts were given up.
    first_attempt: u64,
    receipts: u32,
    /// Set when the route has refused or changed: nothing more takes it, and until then its receipts are waited for.
    ends_at: Option<Instant>,
}

/// Who pushes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source<'a> {
    pub channel: ChannelRef,
    pub slot: SlotId,
    /// Who comes with the first page of members, whatever their uid.
    pub visitor: Option<&'a str>,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Pending {
    pushes: VecDeque<OpenPush>,
    next_number: u64,
    /// Slots that are behind: they lack no push before this number.
    behind: BTreeMap<SlotId, u64>,
    in_flight: BTreeMap<SlotId, InFlight>,
    /// The push that is being sent, and to which slots.
    current: Option<(u64, SlotSet)>,
    /// The ticket of a read of the log, and the push that it is for.
    reading: Option<(u64, u64)>,
    read_at: Instant,
    /// Of all deliveries and targets in memory; names of absent users.
    bytes: usize,
    absent: usize,
}

/// The shard that is sent what is for this leader. At another node it is always the same one, so that no push overtakes another.
fn relay_for(ctx: &Ctx, leader: ShardAddr) -> ShardAddr {
    let far = ctx.peer(leader.node()).filter(|_| !ctx.is_near(leader));
    far.map_or(leader, |peer| leader.beside(ShardId(ctx.me().id().0 % peer.shards.max(1))))
}

fn lacks_far_credit(ctx: &Ctx, leader: ShardAddr) -> bool {
    !ctx.is_near(leader) && !ctx.has_credit(relay_for(ctx, leader), WorkClass::Push)
}

impl OpenPush {
    /// Those of these members of a slot who were not sent it yet.
    fn unreached(&self, slot: SlotId, uids: &Arc<[Text]>, visitor: Option<&str>) -> Arc<[Text]> {
        let Some(last) = self.reached.get(&slot).filter(|last| !last.is_empty()) else { return uids.clone() };
        uids.iter().filter(|uid| *uid > last && Some(uid.as_str()) != visitor).cloned().collect()
    }

    /// Counts a receipt. False: none such is awaited.
    fn take_awaited(&mut self, slot: SlotId, number: u64) -> bool {
        let Some(at) = self.awaited.iter().position(|a| (a.slot, a.number) == (slot, number)) else { return false };
        self.awaited[at].pages -= 1;
        if self.awaited[at].pages == 0 {
            self.awaited.swap_remove(at);
        }
        true
    }
}

impl Pending {
    pub fn len(&self) -> usize {
        self.pushes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pushes.is_empty()
    }

    /// Whether some slot is behind.
    pub fn is_lacked(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Whether it waits for more than receipts.
    pub fn needs_timer(&self) -> bool {
        self.is_lacked() || self.is_full() || self.in_flight.values().any(|f| f.ends_at.is_some())
    }

    /// Far shards whose credit would let a slot catch up.
    pub fn short_of(&self, ctx: &Ctx) -> impl Iterator<Item = ShardAddr> {
        let leaders = self.behind.keys().map(|slot| ctx.routes.get(*slot).leader);
        leaders.filter(|to| ctx.reaches(*to) && lacks_far_credit(ctx, *to)).map(|to| relay_for(ctx, to))
    }

    /// The place of the push of this number, or of the next one.
    fn place(&self, number: u64) -> usize {
        self.pushes.partition_point(|push| push.number < number)
    }

    pub fn get(&self, at: usize) -> &OpenPush {
        &self.pushes[at]
    }

    /// A new push, for which [`Self::begin`] has to follow. Returns its place.
    pub fn add(&mut self, ctx: &Ctx, deliveries: Deliveries, lacking: SlotSet, targets: Targets) -> usize {
        let (number, count) = (self.next_number, deliveries.len() as u64);
        let first = deliveries.first().map_or(0, |d| d.record.seq);
        let seqs = first..deliveries.last().filter(|_| first > 0).map_or(0, |d| d.record.seq + 1);
        self.next_number += count.max(seqs.end - seqs.start);
        let push = OpenPush { number, seqs, deliveries, targets, lacking, since: ctx.now.mono, ..OpenPush::default() };
        self.bytes += push.bytes();
        self.pushes.push_back(push);
        self.pushes.len() - 1
    }

    /// Entries of earlier leaders: every slot may lack them, and may have had them.
    pub fn add_arrears(&mut self, ctx: &Ctx, seqs: Range<u64>) {
        let (number, lacking) = (self.next_number, SlotSet::all(ctx.config.slots));
        self.next_number += seqs.end - seqs.start;
        lacking.iter().for_each(|slot| self.fall_behind(slot, number));
        self.pushes.push_back(OpenPush { number, seqs, doubtful: lacking.clone(), lacking, ..OpenPush::default() });
    }

    fn fall_behind(&mut self, slot: SlotId, number: u64) {
        let from = self.behind.entry(slot).or_insert(number);
        *from = number.min(*from);
    }

    /// Whether the push of this number may leave for the slot now: the rule of the module.
    fn may_send(&self, ctx: &Ctx, slot: SlotId, number: u64) -> bool {
        let route = ctx.routes.get(slot);
        let clear = |f: &InFlight| if f.route == route { f.ends_at.is_none() } else { f.receipts == 0 };
        self.behind.get(&slot).is_none_or(|from| *from >= number)
            && self.in_flight.get(&slot).is_none_or(clear)
            && !lacks_far_credit(ctx, route.leader)
    }

    /// The places of the oldest pushes with which slots could catch up now: of those in memory, and of those in the log only.
    pub fn next_lacking(&mut self, ctx: &Ctx) -> [Option<usize>; 2] {
        let mut oldest = [None; 2];
        let ready: SlotSet = self.behind.keys().copied().filter(|slot| self.may_send(ctx, *slot, 0)).collect();
        for slot in ready.iter() {
            let from = self.behind.remove(&slot).map_or(0, |number| self.place(number));
            let Some(at) = (from..self.len()).find(|at| self.pushes[*at].lacking.contains(slot)) else { continue };
            self.behind.insert(slot, self.pushes[at].number);
            let oldest = &mut oldest[usize::from(self.pushes[at].deliveries.is_empty())];
            *oldest = Some(oldest.map_or(at, |other| at.min(other)));
        }
        oldest
    }

    /// Begins to send a push to the slots that lack it and can take it. False: there are none. `all`: its recipients, if they are one page.
    pub fn begin(&mut self, ctx: &mut Ctx, at: usize, all: Option<&Targets>) -> bool {
        let push = &mut self.pushes[at];
        let (number, mut lacking) = (push.number, core::mem::take(&mut push.lacking));
        push.paged |= all.is_none();
        if let Some(all) = all {
            lacking = all.iter().map(|(slot, _)| *slot).filter(|slot| lacking.contains(*slot)).collect();
        }
        let ready: SlotSet = lacking.iter().filter(|slot| self.may_send(ctx, *slot, number)).collect();
        ready.iter().for_each(|slot| lacking.remove(slot));
        if ctx.mutant(Mutant::LackingSlotsForgotten) {
            lacking = SlotSet::default();
        }
        ctx.counters.pushes_deferred += u64::from(!lacking.is_empty());
        lacking.iter().for_each(|slot| self.fall_behind(slot, number));
        self.pushes[at].lacking = lacking;
        self.current = Some((number, ready));
        self.is_sending()
    }

    /// Whether any slot is left that takes the pages of the current push.
    pub fn is_sending(&self) -> bool {
        self.current.as_ref().is_some_and(|(_, slots)| !slots.is_empty())
    }

    /// Sends the current push to a page of its recipients, which begins behind the member `after`: once to each near shard or far node.
    pub fn send(&mut self, ctx: &mut Ctx, source: Source<'_>, page: &Targets, after: &Text) {
        let Some((number, mut slots)) = self.current.take() else { return };
        let (at, attempt) = (self.place(number), ctx.debtors.next_ticket());
        let mut mails: SmallVec<[(ShardAddr, Vec<Share>); 2]> = SmallVec::new();
        for (slot, uids) in page {
            let (slot, uids) = (*slot, self.pushes[at].unreached(*slot, uids, source.visitor));
            if !slots.contains(slot) || uids.is_empty() {
                continue;
            }
            if !self.may_send(ctx, slot, number) {
                slots.remove(slot);
                self.fall_behind(slot, number);
                self.pushes[at].lacking.insert(slot);
                let reached = self.pushes[at].reached.entry(slot).or_default();
                *reached = after.max(reached).clone();
                continue;
            }
            let route = ctx.routes.get(slot);
            self.await_receipt(at, slot, route, attempt);
            let share = Share { slot, epoch: route.epoch, again: self.pushes[at].doubtful.contains(slot), uids };
            let to = relay_for(ctx, route.leader);
            match mails.iter_mut().find(|(other, _)| *other == to) {
                Some((_, shares)) => shares.push(share),
                None => mails.push((to, alloc::vec![share])),
            }
        }
        self.current = Some((number, slots));
        let (id, own) = (PushId { back: ctx.here(source.channel), number, attempt }, ctx.routes.get(source.slot));
        let source = (source.slot, if own.leader == ctx.me() { own.epoch } else { Epoch(0) });
        for (to, shares) in mails {
            ctx.counters.pushes_far += u64::from(!ctx.is_near(to));
            let deliveries = self.pushes[at].deliveries.clone();
            ctx.work(to, Work::SlotPush(Box::new(SlotPush { id, source, shares, deliveries })));
        }
    }

    fn await_receipt(&mut self, at: usize, slot: SlotId, route: Route, first_attempt: u64) {
        let fresh = InFlight { route, first_attempt, receipts: 0, ends_at: None };
        let in_flight = self.in_flight.entry(slot).or_insert(fresh);
        if in_flight.receipts == 0 {
            *in_flight = fresh;
        }
        in_flight.receipts += 1;
        let OpenPush { number, awaited, .. } = &mut self.pushes[at];
        match awaited.iter_mut().find(|a| (a.slot, a.number) == (slot, *number)) {
            Some(a) => a.pages += 1,
            None => awaited.push(Awaited { slot, number: *number, pages: 1 }),
        }
    }

    /// The last page of the current push has left.
    pub fn end(&mut self) {
        let Some((number, slots)) = self.current.take() else { return };
        let at = self.place(number);
        let push = &mut self.pushes[at];
        push.reached.retain(|slot, _| !slots.contains(*slot));
        if self.bytes > limits::PENDING_STORED_BYTES && !push.seqs.is_empty() {
            self.bytes -= push.evict();
        }
    }

    /// Sends a push whose recipients are one page.
    pub fn send_whole(&mut self, ctx: &mut Ctx, at: usize, source: Source<'_>, all: &Targets) {
        self.begin(ctx, at, Some(all));
        self.send(ctx, source, all, &Text::default());
        self.end();
    }

    pub fn on_receipt(&mut self, ctx: &mut Ctx, receipt: Receipt) {
        let Receipt { id, slots, outcome, absent } = receipt;
        let mut slots: SlotSet = slots.into_iter().filter(|slot| self.count_receipt(ctx, *slot, id, outcome)).collect();
        // More than one only if the push was cut in two while the receipt was awaited.
        for at in self.place(id.number)..self.len() {
            let push = &mut self.pushes[at];
            slots = slots.iter().filter(|slot| push.take_awaited(*slot, id.number)).collect();
            if slots.is_empty() {
                return;
            }
            if outcome != PushOutcome::Accepted {
                slots.iter().for_each(|slot| self.fail(ctx, at, slot, outcome));
                continue;
            }
            // Where another page failed, all members are judged anew.
            let counts =
                |slot| slots.contains(slot) && (!push.lacking.contains(slot) || push.reached.contains_key(&slot));
            let before = push.absent.len();
            push.absent.extend(absent.iter().filter(|(_, a)| counts(slot_of(&a.uid, ctx.config.slots))).cloned());
            self.absent += push.absent.len() - before;
        }
    }

    /// False: it was given up.
    fn count_receipt(&mut self, ctx: &Ctx, slot: SlotId, id: PushId, outcome: PushOutcome) -> bool {
        let awaits = |f: &&mut InFlight| f.first_attempt <= id.attempt && f.receipts > 0;
        let Some(in_flight) = self.in_flight.get_mut(&slot).filter(awaits) else { return false };
        in_flight.receipts -= 1;
        if outcome != PushOutcome::Accepted {
            in_flight.ends_at.get_or_insert(ctx.now.mono + limits::RECEIPT_PATIENCE);
        }
        true
    }

    /// The slot lacks a push that it was sent.
    fn fail(&mut self, ctx: &mut Ctx, at: usize, slot: SlotId, outcome: PushOutcome) {
        let push = &mut self.pushes[at];
        let (number, doubtful) = (push.number, outcome == PushOutcome::Unknown || push.paged);
        if let Some((_, slots)) = self.current.as_mut().filter(|(current, _)| *current == number) {
            slots.remove(slot);
        }
        push.reached.remove(&slot);
        // What is not stored is written at most once (INV-12).
        if push.seqs.is_empty() && (doubtful || push.deliveries.is_empty()) {
            ctx.counters.pushes_given_up += 1;
            return push.lacking.remove(slot);
        }
        ctx.counters.pushes_repeated += 1;
        self.absent -= push.absent.extract_if(.., |(_, a)| slot_of(&a.uid, ctx.config.slots) == slot).count();
        push.lacking.insert(slot);
        if doubtful {
            push.doubtful.insert(slot);
        }
        self.fall_behind(slot, number);
    }

    fn give_up_receipts(&mut self, ctx: &mut Ctx, which: impl Fn(&InFlight) -> bool) {
        let slots: SlotSet = self.in_flight.iter().filter(|(_, f)| which(f)).map(|(slot, _)| *slot).collect();
        if slots.is_empty() {
            return;
        }
        self.in_flight.retain(|slot, _| !slots.contains(*slot));
        for at in 0..self.len() {
            for awaited in core::mem::take(&mut self.pushes[at].awaited) {
                if slots.contains(awaited.slot) {
                    self.fail(ctx, at, awaited.slot, PushOutcome::Unknown);
                } else {
                    self.pushes[at].awaited.push(awaited);
                }
            }
        }
    }

    pub fn on_unlinked(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        self.give_up_receipts(ctx, |f| f.route.leader.is_beside(process));
    }

    /// A former leader is given a moment to say what it did not deliver: that needs no `again`, and may be sent anew though not stored.
    pub fn on_routes(&mut self, ctx: &Ctx) {
        for (_, in_flight) in self.in_flight.iter_mut().filter(|(slot, f)| f.route != ctx.routes.get(**slot)) {
            in_flight.ends_at.get_or_insert(ctx.now.mono + limits::RECEIPT_PATIENCE);
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        let now = ctx.now.mono;
        self.give_up_receipts(ctx, |f| f.ends_at.is_some_and(|at| at <= now));
        self.compact(ctx);
    }

    /// The oldest push, if every slot has accepted it.
    pub fn take_accepted(&mut self) -> Option<OpenPush> {
        let current = self.current.as_ref().map(|(number, _)| *number);
        let push =
            self.pushes.pop_front_if(|p| p.lacking.is_empty() && p.awaited.is_empty() && Some(p.number) != current)?;
        self.bytes -= push.bytes();
        self.absent -= push.absent.len();
        Some(push)
    }
}
