//! What the slot's leader sees to for its channels: the first assignment, a new epoch when a leader is lost, the fence round, and
//! that the channel is led where its slot is (cluster-and-raft 4.18).

use super::opening::Opening;
use super::{Channel, Channels, Phase};
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::ids::{Address, ChannelKey, SlotId};
use crate::limits;
use crate::mail::Answer;
use crate::raft::config::Replica;
use crate::raft::group::{Input, Report};
use crate::raft::message::{Envelope, Message};
use crate::slot::control::{Controller, Step, Wish};
use crate::slot::{Slots, Waiter};
use crate::store::rows::Assignment;
use crate::tables::assignment::AssignCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// What the slot's tables say of a channel, as far as this replica has to know.
#[derive(Clone, Debug)]
enum Facts {
    /// Nobody asked.
    Unknown,
    Loading,
    /// The assignment as applied, if there is one.
    Known(Option<Arc<Assignment>>),
}

/// What the slot's leader knows of a channel, and does about it.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Control {
    /// Somebody on this node wants it served: the slot's leader, which this is, has to see to that.
    wanted: bool,
    /// The slot did not take its first assignment: the timer proposes it again.
    refused: bool,
    /// It is wanted only for what it may owe: if it turns out to be deleted, that is no reason to make it anew.
    tended: bool,
    facts: Facts,
    /// Only with several voters.
    controller: Option<Box<Controller>>,
    /// Calls that want the channel deleted: their homes and numbers.
    deletions: Vec<Address<u64>>,
}

impl Default for Control {
    fn default() -> Self {
        Self {
            wanted: false,
            refused: false,
            tended: false,
            facts: Facts::Unknown,
            controller: None,
            deletions: Vec::new(),
        }
    }
}

impl Control {
    pub const fn is_wanted(&self) -> bool {
        self.wanted
    }

    /// Somebody wants it served: what the slot's tables say is being read.
    pub fn want(&mut self) {
        (self.wanted, self.tended, self.facts) = (true, false, Facts::Loading);
    }

    /// One more wants it served, and for more than what it may owe.
    pub const fn want_again(&mut self) {
        self.tended = false;
    }

    /// Nobody wants it served any more, or it is for others to see to that.
    pub fn release(&mut self) {
        (self.wanted, self.facts) = (false, Facts::Unknown);
    }

    pub fn learn(&mut self, assignment: Option<Assignment>) {
        self.facts = Facts::Known(assignment.map(Arc::new));
    }

    /// The slot's tables do not have it.
    pub const fn is_missing(&self) -> bool {
        matches!(self.facts, Facts::Known(None))
    }

    pub fn assignment(&self) -> Option<&Arc<Assignment>> {
        if let Facts::Known(a) = &self.facts { a.as_ref() } else { None }
    }

    pub fn controller(&mut self) -> Option<&mut Controller> {
        self.controller.as_deref_mut()
    }

    /// The one that looks after this generation.
    pub fn controller_of(&mut self, generation: u64) -> Option<&mut Controller> {
        self.controller().filter(|c| c.assignment.generation == generation)
    }

    pub fn dismiss(&mut self) {
        self.controller = None;
    }

    /// When the controller has something to do.
    pub fn deadline(&self) -> Instant {
        self.controller.as_ref().map_or(Instant::NEVER, |c| c.deadline())
    }

    /// A call wants the channel deleted.
    pub fn delete(&mut self, back: Address<u64>) {
        self.deletions.push(back);
    }

    pub const fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    pub fn answer_deletions(&mut self, ctx: &mut Ctx, result: Result<(), Refusal>) {
        for back in self.deletions.drain(..) {
            ctx.answer(back.shard, Answer::Deleted { call: back.who, result: result.clone() });
        }
    }
}

impl Channels {
    /// Head row and slot rows are known, and somebody wants the channel served: sees to it that it has a leader.
    pub(super) fn decide(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let waits = channel.opening == Opening::Waits;
        if !channel.control.wanted || !channel.head.is_known() || channel.phase == Phase::Stopped || waits {
            return;
        }
        let Facts::Known(assignment) = channel.control.facts.clone() else { return };
        let me = ctx.replica();
        let (key, slot, activation) = (channel.key.clone(), channel.slot, channel.activation);
        // A deletion that came with a snapshot of the slot has ended nothing yet.
        self.void(ctx, index, assignment.as_ref().map_or(0, |a| a.void()));
        let channel = &mut self.slab[index as usize];
        let assignment = assignment.filter(|a| !a.deleted);
        if channel.control.has_deletions() {
            return self.decide_deletion(ctx, slots, index, assignment);
        }
        if core::mem::take(&mut channel.control.tended) && assignment.is_none() {
            return self.gone(ctx, slots, index);
        }
        let command = match assignment {
            None => {
                let voters = ctx.config.voters(slot, ctx.store);
                let command = AssignCommand::Create { voters, leader: me, incarnation: ctx.incarnation };
                Command::Assign { channel: key, command }
            }
            Some(a) if a.voters == [me] && a.voters_out.is_empty() => {
                if channel.head.may_resume(ctx, &a) {
                    return self.install(ctx, slots, index);
                }
                let (generation, epoch, incarnation) = (a.generation, a.epoch, ctx.incarnation);
                Command::ElectSole { channel: key, generation, epoch, leader: me, incarnation }
            }
            Some(a) => return self.take_charge(ctx, slots, index, a),
        };
        if slots.propose(ctx, slot, command, Waiter::Channel { index, activation }) {
            return;
        }
        if !slots.returns_sends(slot) {
            return self.stop(ctx, index, None);
        }
        // A transfer is under way. Whether it succeeds or not, the replica will be needed.
        let channel = &mut self.slab[index as usize];
        channel.control.refused = true;
        channel.ask_at = channel.ask_at.min(ctx.now.mono + limits::FORWARD_PAUSE);
        channel.arm(ctx, index);
    }

    /// Proposes again what a slot in transfer did not take.
    pub(super) fn decide_again(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let control = &mut self.slab[index as usize].control;
        if core::mem::take(&mut control.refused) && control.controller.is_none() {
            self.decide(ctx, slots, index);
        }
    }

    /// The slot answered a proposal.
    pub fn on_assigned(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, activation: u64, outcome: Outcome) {
        // Who is not looked after any more was proposed for by a leader of the slot that was: others go on from the record.
        let Some(channel) = self.get(index, activation).filter(|c| c.control.wanted) else { return };
        match outcome {
            Outcome::Assigned { assignment, stale } => {
                let known = (assignment.generation > 0).then(|| Arc::new(assignment));
                channel.control.facts = Facts::Known(known.clone());
                match known {
                    Some(a) if !stale || channel.control.controller.is_some() => self.on_record(ctx, slots, index, a),
                    _ => self.decide(ctx, slots, index),
                }
            }
            // The controller asks again; who has none is loaded again.
            Outcome::Unknown if channel.control.controller.is_some() => {}
            Outcome::Done
            | Outcome::Listed { .. }
            | Outcome::Event(_)
            | Outcome::Roll(_)
            | Outcome::Refused(_)
            | Outcome::Stale
            | Outcome::Unknown => self.stop(ctx, index, None),
            Outcome::Damaged => self.stop(ctx, index, Some(StoreFault::Corrupt)),
        }
    }

    fn on_record(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, a: Arc<Assignment>) {
        if a.deleted {
            return self.gone(ctx, slots, index);
        }
        let channel = &mut self.slab[index as usize];
        if a.voters == [ctx.replica()] && a.voters_out.is_empty() && a.learners.is_empty() {
            channel.control.controller = None;
            return self.install(ctx, slots, index);
        }
        match channel.control.controller.as_mut() {
            Some(controller) => {
                controller.on_record(ctx.now.mono, a);
                wish_for(ctx, controller);
                self.drive(ctx, slots, index);
            }
            None => self.take_charge(ctx, slots, index, a),
        }
    }

    /// This node leads the slot: it looks after the channel from now on.
    pub(super) fn take_charge(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, a: Arc<Assignment>) {
        let channel = &mut self.slab[index as usize];
        let me = ctx.replica();
        let resumes = !channel.leading && channel.head.may_resume(ctx, &a);
        let mut controller = Controller::new(ctx.now.mono, Arc::clone(&a), None);
        controller.preferred = Some(me);
        let lives = a.leader.is_none_or(|(r, incarnation)| {
            // Whoever led in this process and is not in memory has settled.
            ctx.runs(r, incarnation) && (r != me || channel.leading || resumes || channel.head.row().epoch < a.epoch)
        });
        if !lives {
            controller.elect(ctx.now.mono);
        }
        wish_for(ctx, &mut controller);
        channel.control.controller = Some(Box::new(controller));
        self.install(ctx, slots, index);
        self.drive(ctx, slots, index);
    }

    /// Carries out what the controller wants.
    pub(super) fn drive(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        loop {
            let channel = &mut self.slab[index as usize];
            let Some(controller) = channel.control.controller.as_mut() else { return };
            let Some(step) = controller.poll() else { break };
            let generation = controller.assignment.generation;
            let (slot, key, me) = (channel.slot, channel.key.clone(), ctx.replica());
            match step {
                Step::Propose(command) => {
                    let waiter = Waiter::Channel { index, activation: channel.activation };
                    // If the slot does not take it, the controller's timer proposes it again.
                    slots.propose(ctx, slot, Command::Assign { channel: key, command }, waiter);
                }
                Step::Fence { to, epoch } => {
                    let from_incarnation = ctx.incarnation;
                    let fence = Envelope { from: me, to, from_incarnation, epoch, message: Message::Fence };
                    if to == me {
                        self.peer_input(ctx, slots, index, generation, Input::Message(fence));
                    } else {
                        ctx.post(slot, Some((&key, generation)), fence);
                    }
                }
                Step::Assign { to, assignment } if to == me => {
                    self.peer_input(ctx, slots, index, generation, Input::Assign(assignment));
                }
                Step::Assign { to, assignment } => ctx.post_assign(to, &key, assignment),
                Step::Handover { leader, target } if leader == me => {
                    self.peer_input(ctx, slots, index, generation, Input::Handover { target });
                }
                Step::Handover { leader, target } => ctx.post_handover(leader, &key, generation, target),
            }
        }
        self.slab[index as usize].arm(ctx, index);
    }

    /// The leader of a channel reports to the leader of its slot.
    pub fn on_report(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        from: Replica,
        report: Report,
    ) {
        // It may have debts that only the slot's leader can record, or messages whose readers only that one knows.
        if from != ctx.replica() {
            self.tend(ctx, slots, key);
        }
        let Some(index) = self.by_key.get(key).copied() else { return };
        let channel = &mut self.slab[index as usize];
        let Some(c) = channel.control.controller_of(generation) else { return };
        let me = ctx.replica();
        let incarnation = |r: Replica| {
            if r == me {
                return Some(ctx.incarnation);
            }
            ctx.peer(r.node).filter(|p| p.store == r.store).map(|p| p.incarnation)
        };
        c.on_report(ctx.now.mono, from, incarnation, report);
        self.drive(ctx, slots, index);
    }

    /// The controller's time has come.
    pub(super) fn on_control_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        let channel = &mut self.slab[index as usize];
        let slot = channel.slot;
        if let Some(c) = channel.control.controller.as_mut().filter(|c| c.deadline() <= now) {
            c.on_time(now);
            // A proposal to elect may have been lost with an office of the slot.
            if leader_is_lost(ctx, slots, slot, c) {
                c.elect(now);
            }
            self.drive(ctx, slots, index);
        }
    }

    /// Links came or went: channels that are looked after here, and whose leader does not run, get another one. Fencing makes a
    /// false alarm harmless.
    pub fn elect_for_lost(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let lost =
            |ch: &Channel| ch.control.controller.as_ref().is_some_and(|c| leader_is_lost(ctx, slots, ch.slot, c));
        let due: Vec<u32> = self.slab.iter().filter(|(_, c)| lost(c)).map(|(i, _)| i as u32).collect();
        for index in due {
            if let Some(c) = self.slab[index as usize].control.controller.as_mut() {
                c.elect(ctx.now.mono);
            }
            self.drive(ctx, slots, index);
        }
    }

    pub(super) fn is_wanted(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|index| self.slab[*index as usize].control.wanted)
    }

    /// Like [`Self::want`], for a channel that nobody has asked for: one that is deleted stays so.
    pub(super) fn tend(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        if self.is_wanted(key) {
            return self.by_key.get(key).copied();
        }
        let index = self.want(ctx, slots, key)?;
        self.slab[index as usize].control.tended = true;
        Some(index)
    }

    /// A member of this slot, which is led here, has something else of a channel than this node: its leader serves it again.
    pub fn rouse(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, member: Replica) {
        let Some(index) = self.tend(ctx, slots, key) else { return };
        let channel = &mut self.slab[index as usize];
        channel.last_active = ctx.now.mono;
        if channel.leading {
            return self.step(ctx, slots, index, Input::Rouse(member));
        }
        // Whoever begins to lead calls all; who leads elsewhere is asked to hand over, which calls them too.
        if let Some(controller) = channel.control.controller.as_mut() {
            wish_for(ctx, controller);
            self.drive(ctx, slots, index);
        }
    }

    /// The slot is led elsewhere from now on: others look after its channels.
    pub fn on_slot_lost(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.forget_streams(ctx, slot);
        self.dirty.retain(|due| ctx.home(&due.channel().id).slot != slot);
        self.backlog.retain(|key| ctx.home(&key.id).slot != slot);
        let all: Vec<u32> = self.slab.iter().filter(|(_, c)| c.slot == slot).map(|(i, _)| i as u32).collect();
        for index in all {
            let channel = &mut self.slab[index as usize];
            channel.control.controller = None;
            channel.control.release();
            channel.opening = Opening::Not;
            self.openings.forget((index, channel.activation));
            // The next leader of the slot may find it in its log, or not.
            channel.control.answer_deletions(ctx, Err(Refusal::Timeout));
            // Also where it is still led: its lists may change elsewhere from now on.
            channel.admission.refuse_all(ctx, &mut self.dedup, None);
            if !channel.leading {
                // News of streams: no message is here before this replica leads.
                ctx.counters.events_untold += channel.outgoing.len() as u64;
                channel.outgoing.clear();
                self.fail_readers(ctx, index);
            }
        }
    }
}

/// Whether the process that the record names as leader is not this one, and none that a link is open to; or it is, and stands still.
fn leader_is_lost(ctx: &Ctx, slots: &Slots, slot: SlotId, controller: &Controller) -> bool {
    let lost = |(r, incarnation)| !ctx.runs(r, incarnation) || slots.is_silent(ctx, slot, r);
    controller.assignment.leader.is_some_and(lost)
}

/// A channel is led where its slot is. Said again whenever the record names somebody else: a fence round elects whoever has most.
fn wish_for(ctx: &Ctx, controller: &mut Controller) {
    let (me, a) = (ctx.replica(), &controller.assignment);
    if controller.wish.is_none() && a.voters.contains(&me) && a.leader.is_none_or(|(r, _)| r != me) {
        controller.on_wish(ctx.now.mono, Wish::Leader(me));
    }
}
