//! Pushes at the leader of their recipients' slots, in a cluster (semantics 5.9). RECVs leave at once. The push is accepted later, when the
//! owners have taken them and a majority has said that the slot was still led here: a leader that was replaced does not know who has logged
//! in since. Both are asked in rounds, so that their cost does not grow with the messages.

use super::owner::{Batch, OwnerQueue, Readers};
use super::relay::Relay;
use super::tell_senders;
use crate::ctx::{Ctx, RunKey, Timer};
use crate::hook::offline;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{Epoch, Feed, ShardAddr, SlotId, SlotSet};
use crate::limits;
use crate::mail::{Answer, Delivery, Notice, PushId, PushOutcome, Receipt, Share, SlotPush, WorkClass};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::slot::{Slots, Waiter};
use crate::store::hooks::Absent;
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// Shares of a push that are delivered and not accepted yet.
#[derive(Clone, Debug)]
struct Unaccepted {
    ticket: u64,
    from: ShardAddr,
    id: PushId,
    slots: SmallVec<[(SlotId, Epoch); 2]>,
    owners: SmallVec<[ShardAddr; 2]>,
    absent: Vec<(Feed, Absent)>,
}

/// A share that waits for the roll call of its slot.
#[derive(Clone, Debug)]
struct Cold {
    from: ShardAddr,
    push: SlotPush,
    /// It holds the credit of its push.
    credit: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct SlotState {
    /// The newest epoch that an owner or a channel has named. They may know of a new leader before the routes do.
    heard: Epoch,
    /// Tickets: of the last push for the slot, and up to which it is confirmed that it was led here.
    used: u64,
    confirmed: u64,
    confirming: bool,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct ClusterPusher {
    pub relay: Relay,
    by_slot: Vec<SlotState>,
    cold: BTreeMap<SlotId, VecDeque<Cold>>,
    cold_bytes: usize,
    owners: BTreeMap<ShardAddr, OwnerQueue>,
    unaccepted: Vec<Unaccepted>,
    /// By ticket: whose credit goes back when so many near owners have been sent everything.
    credits: BTreeMap<u64, (ShardAddr, usize)>,
    last_ticket: u64,
    round_at: Instant,
    /// Something came that `unaccepted` may wait for.
    news: bool,
}

fn answer(
    ctx: &mut Ctx,
    to: ShardAddr,
    id: PushId,
    slots: Vec<SlotId>,
    outcome: PushOutcome,
    absent: Vec<(Feed, Absent)>,
) {
    if !slots.is_empty() {
        ctx.counters.pushes_refused += u64::from(outcome != PushOutcome::Accepted);
        ctx.answer(to, Answer::Pushed(Box::new(Receipt { id, slots, outcome, absent })));
    }
}

fn bytes_of(push: &SlotPush) -> usize {
    let uids = push.shares.iter().map(|share| size_of_val(&*share.uids));
    push.deliveries.iter().map(|d| d.size() as usize).chain(uids).sum()
}

/// At the owner: whether a delivery is from an authority whose successor may have delivered later ones. What is not stored has no order to
/// keep, and would not come again.
pub fn is_outdated(ctx: &Ctx, delivery: &Delivery, slot: SlotId, epoch: Epoch) -> bool {
    if ctx.mutant(Mutant::OldAuthorityDelivers) {
        return false;
    }
    epoch < ctx.routes.get(slot).epoch && delivery.record.seq > 0
}

/// At the owner: all deliveries up to this ticket have arrived. Epochs only rise, so the authority sees by them if any was outdated.
pub fn on_delivered(ctx: &mut Ctx, from: ShardAddr, ticket: u64) {
    let epochs = ctx.routes.iter().map(|(_, route)| route.epoch).collect();
    ctx.tell(from, Notice::DeliveriesTaken { ticket, epochs });
}

impl ClusterPusher {
    #[must_use]
    pub fn new(slots: u16) -> Self {
        Self {
            relay: Relay::default(),
            by_slot: alloc::vec![SlotState::default(); usize::from(slots)],
            cold: BTreeMap::new(),
            cold_bytes: 0,
            owners: BTreeMap::new(),
            unaccepted: Vec::new(),
            credits: BTreeMap::new(),
            last_ticket: 0,
            round_at: Instant::NEVER,
            news: false,
        }
    }

    /// What waits here.
    #[must_use]
    pub fn under_way(&self) -> [(&'static str, usize); 4] {
        [
            ("pushes of other nodes that wait for a shard", self.relay.len()),
            ("bytes of pushes that wait for a roll call", self.cold_bytes),
            ("pushes that wait for an owner", self.owners.values().map(OwnerQueue::len).sum()),
            ("pushes that are delivered and not accepted", self.unaccepted.len()),
        ]
    }

    fn hear(&mut self, slot: SlotId, epoch: Epoch) {
        if let Some(state) = self.by_slot.get_mut(usize::from(slot.0)) {
            state.heard = state.heard.max(epoch);
        }
    }

    fn is_newest(&self, ctx: &Ctx, slot: SlotId, epoch: Epoch) -> bool {
        self.by_slot.get(usize::from(slot.0)).is_some_and(|state| epoch >= state.heard.max(ctx.routes.get(slot).epoch))
    }

    fn leads(&self, ctx: &Ctx, slots: &Slots, slot: SlotId, epoch: Epoch) -> bool {
        self.is_newest(ctx, slot, epoch) && slots.epoch_led(slot) == Some(epoch)
    }

    /// A push from a channel of this node, or from its relay.
    pub fn on_push(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users, from: ShardAddr, mut push: SlotPush) {
        let (source, epoch) = push.source;
        self.hear(source, epoch);
        if !self.is_newest(ctx, source, epoch) {
            // The channel's next leader may have been faster.
            push.shares.iter_mut().for_each(|share| share.again = true);
        }
        self.refuse_moved(ctx, slots, from, &mut push);
        let is_cold = |share: &mut Share| {
            let warm = users.is_warm(share.slot);
            let warm = ctx.plant(Mutant::ColdRegistrySaysOffline, warm, true);
            !warm || self.cold.contains_key(&share.slot)
        };
        let mut credit = true;
        for share in push.shares.extract_if(.., is_cold).collect::<Vec<_>>() {
            let queue = self.cold.entry(share.slot).or_default();
            let push = SlotPush { shares: alloc::vec![share], deliveries: push.deliveries.clone(), ..push };
            self.cold_bytes += bytes_of(&push);
            // While there is room, a cold slot does not use up the credit that the warm ones share with it.
            let credit = self.cold_bytes > limits::COLD_PUSH_BYTES && core::mem::take(&mut credit);
            queue.push_back(Cold { from, push, credit });
        }
        self.deliver(ctx, users, from, push, credit);
    }

    fn refuse_moved(&self, ctx: &mut Ctx, slots: &Slots, from: ShardAddr, push: &mut SlotPush) {
        let moved = push.shares.extract_if(.., |share| !self.leads(ctx, slots, share.slot, share.epoch));
        let moved = moved.map(|share| share.slot).collect();
        answer(ctx, from, push.id, moved, PushOutcome::Moved, Vec::new());
    }

    /// `credit`: that of the push is still to be returned.
    fn deliver(&mut self, ctx: &mut Ctx, users: &Users, from: ShardAddr, mut push: SlotPush, credit: bool) {
        let shares: Vec<Share> = push.shares.extract_if(.., |share| share.again).collect();
        let mut near = 0;
        if !shares.is_empty() {
            let again = |d: &Arc<Delivery>| Arc::new(Delivery { again: d.record.seq > 0, ..Delivery::clone(d) });
            let deliveries = push.deliveries.iter().map(again).collect();
            near = self.enqueue(ctx, users, from, &SlotPush { shares, deliveries, ..push });
        }
        if !push.shares.is_empty() {
            near = self.enqueue(ctx, users, from, &push);
        }
        if credit && near > 0 {
            self.credits.insert(self.last_ticket, (from, near));
        } else if credit {
            ctx.work_done(from, WorkClass::Push);
        }
    }

    /// Queues a push for the connections that are registered now, under the next ticket. Returns how many of their owners are near.
    fn enqueue(&mut self, ctx: &mut Ctx, users: &Users, from: ShardAddr, push: &SlotPush) -> usize {
        self.last_ticket += 1;
        let (ticket, mut online, mut absent) = (self.last_ticket, 0, Vec::new());
        let mut by_owner: SmallVec<[(ShardAddr, Readers); 2]> = SmallVec::new();
        for share in &push.shares {
            self.by_slot[usize::from(share.slot.0)].used = ticket;
            absent.append(&mut offline::absent(ctx, users, &share.uids, &push.deliveries));
            for conns in share.uids.iter().filter(|uid| **uid != SYSTEM_UID).map(|uid| users.entries(uid).iter()) {
                online += u32::from(conns.clone().next().is_some());
                for p in conns.filter(|p| push.deliveries.iter().any(|d| d.origin != Some(p.conn))) {
                    let reader = (p.conn.who, share.slot, share.epoch);
                    match by_owner.iter_mut().find(|(owner, _)| *owner == p.conn.shard) {
                        Some((_, readers)) => readers.push(reader),
                        None => by_owner.push((p.conn.shard, smallvec::smallvec![reader])),
                    }
                }
            }
        }
        let recipients = push.shares.iter().map(|share| share.uids.len()).sum();
        let offline = push.shares.iter().flat_map(|share| &*share.uids).filter(|uid| !users.is_online(uid));
        ctx.trail_offline(&push.deliveries, (recipients, online), offline);
        if online >= limits::READERS_PER_MESSAGE {
            tell_senders(ctx, &push.deliveries, online);
        }
        let mut owners = SmallVec::new();
        for (owner, readers) in by_owner {
            let batch = Batch { ticket, readers, deliveries: push.deliveries.clone() };
            if ctx.reaches(owner) {
                self.owners.entry(owner).or_default().push(ctx, owner, batch);
                owners.push(owner);
            }
        }
        let near = owners.iter().filter(|owner| ctx.is_near(**owner)).count();
        if ctx.mutant(Mutant::AcceptedBeforeOwner) {
            let slots = push.shares.iter().map(|share| share.slot).collect();
            answer(ctx, from, push.id, slots, PushOutcome::Accepted, absent);
            return near;
        }
        let slots = push.shares.iter().map(|share| (share.slot, share.epoch)).collect();
        self.unaccepted.push(Unaccepted { ticket, from, id: push.id, slots, owners, absent });
        self.arm(ctx);
        near
    }

    /// Serves the queue of one owner up to a batch. Returns the deliveries made.
    pub fn run_owner(&mut self, ctx: &mut Ctx, owner: ShardAddr) -> usize {
        let mut left = Vec::new();
        let handled = self.owners.get_mut(&owner).map_or(0, |queue| queue.run(ctx, owner, &mut left));
        for ticket in left {
            let Some((from, near)) = self.credits.get_mut(&ticket).filter(|_| ctx.is_near(owner)) else { continue };
            *near -= 1;
            if *near == 0 {
                ctx.work_done(*from, WorkClass::Push);
                self.credits.remove(&ticket);
            }
        }
        handled
    }

    /// Credit for deliveries came back.
    pub fn on_credit(&mut self, ctx: &mut Ctx, owner: ShardAddr) {
        if let Some(queue) = self.owners.get_mut(&owner) {
            queue.schedule(ctx, owner);
        }
    }

    fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.round_at.min(ctx.now.mono + limits::ACCEPT_ROUND);
        ctx.arm(Timer::Acceptance, &mut self.round_at, at);
    }

    /// A round: asks owners and voters about what was delivered since they were last asked.
    pub fn on_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.round_at = Instant::NEVER;
        if self.unaccepted.is_empty() && self.owners.values().all(|queue| queue.len() == 0) {
            return;
        }
        // Slots become warm without a word.
        self.news = true;
        for (owner, queue) in &mut self.owners {
            queue.ask(ctx, *owner);
            queue.schedule(ctx, *owner);
        }
        for (slot, state) in (0..).map(SlotId).zip(&mut self.by_slot) {
            if state.used > state.confirmed && slots.leads(slot) && !core::mem::replace(&mut state.confirming, true) {
                slots.confirm(ctx, slot, Waiter::Pushes { slot, ticket: state.used });
            }
        }
        self.arm(ctx);
    }

    /// `led`: the slot was led here after the push of this ticket came. If that is not known, the next round asks again.
    pub fn on_confirmed(&mut self, slot: SlotId, ticket: u64, led: bool) {
        let state = &mut self.by_slot[usize::from(slot.0)];
        state.confirming = false;
        if led {
            state.confirmed = ticket;
        }
        self.on_answered();
    }

    /// Pushes pile up behind an owner that stands still, and all the others go on answering: then the next round looks at them.
    const fn on_answered(&mut self) {
        self.news |= self.unaccepted.len() <= limits::ACCEPT_PROMPT_MAX;
    }

    /// The answer of [`on_delivered`].
    pub fn on_taken(&mut self, owner: ShardAddr, ticket: u64, epochs: &[Epoch]) {
        self.by_slot.iter_mut().zip(epochs).for_each(|(state, epoch)| state.heard = state.heard.max(*epoch));
        if let Some(queue) = self.owners.get_mut(&owner) {
            queue.on_taken(ticket);
        }
        self.on_answered();
    }

    /// Its connections have left the registry, and nothing waits for them any more.
    pub fn on_unlinked(&mut self, process: ShardAddr) {
        self.relay.on_unlinked(process);
        self.owners.retain(|owner, _| !owner.is_beside(process));
        self.unaccepted.iter_mut().for_each(|push| push.owners.retain(|owner| !owner.is_beside(process)));
        self.news = true;
    }

    /// A slot may not be led here any more.
    pub const fn on_routes(&mut self) {
        self.news = true;
    }

    /// Slots whose first cold share can be delivered, or refused.
    fn thawed(&self, ctx: &Ctx, slots: &Slots, users: &Users) -> SlotSet {
        let firsts = self.cold.values().filter_map(|queue| queue.front()?.push.shares.first());
        firsts.filter(|s| users.is_warm(s.slot) || !self.leads(ctx, slots, s.slot, s.epoch)).map(|s| s.slot).collect()
    }

    /// End of a drain: sends the receipts that are due, and has pushes go on whose roll call is over.
    pub fn flush(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users) {
        if core::mem::take(&mut self.news) {
            let mut all = core::mem::take(&mut self.unaccepted);
            all.retain_mut(|push| !self.conclude(ctx, slots, users, push));
            self.unaccepted = all;
        }
        if !self.cold.is_empty() && !self.thawed(ctx, slots, users).is_empty() {
            ctx.run.push_back(RunKey::ColdPushes);
        }
    }

    /// True: all of it is answered.
    fn conclude(&self, ctx: &mut Ctx, slots: &Slots, users: &Users, push: &mut Unaccepted) -> bool {
        let lost = push.slots.iter().filter(|(slot, epoch)| !self.leads(ctx, slots, *slot, *epoch));
        let lost: Vec<SlotId> = lost.map(|(slot, _)| *slot).collect();
        push.slots.retain(|(slot, _)| !lost.contains(slot));
        answer(ctx, push.from, push.id, lost, PushOutcome::Unknown, Vec::new());
        let taken = push.owners.iter().all(|owner| self.owners.get(owner).is_some_and(|q| q.has_taken(push.ticket)));
        let confirmed = push.slots.iter().all(|(slot, _)| self.by_slot[usize::from(slot.0)].confirmed >= push.ticket);
        // After an owner is unlinked the slot is cold until it is recorded that its connections have to sync.
        if taken && confirmed && push.slots.iter().all(|(slot, _)| users.is_warm(*slot)) {
            let accepted = push.slots.drain(..).map(|(slot, _)| slot).collect();
            answer(ctx, push.from, push.id, accepted, PushOutcome::Accepted, core::mem::take(&mut push.absent));
        }
        push.slots.is_empty()
    }

    /// Goes on with the pushes that waited for a roll call. Returns how many.
    pub fn run_cold(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users) -> usize {
        let mut handled = 0;
        for slot in self.thawed(ctx, slots, users).iter() {
            let mut queue = self.cold.remove(&slot).unwrap_or_default();
            let warm = users.is_warm(slot);
            while let Some(Cold { from, mut push, credit }) = queue
                .pop_front_if(|cold| warm || !cold.push.shares.iter().any(|s| self.leads(ctx, slots, slot, s.epoch)))
            {
                self.cold_bytes -= bytes_of(&push);
                self.refuse_moved(ctx, slots, from, &mut push);
                self.deliver(ctx, users, from, push, credit);
                handled += 1;
            }
            if !queue.is_empty() {
                self.cold.insert(slot, queue);
            }
        }
        handled
    }
}
