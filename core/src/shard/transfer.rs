//! Slots that are given to another node: at a stop, for the balance, or because an operator says so (cluster-and-raft 4.23).
//!
//! Whatever is under way when a leader changes has an unknown outcome, so the slot is drained first. What comes meanwhile is not begun:
//! it goes to the next leader, or is served here after all if the transfer fails.

use super::Shard;
use crate::api::{ApiAnswer, ApiRequest};
use crate::ctx::Timer;
use crate::error::Refusal;
use crate::ids::{CallId, Epoch, NodeId, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Answer, Ask, Declined, Notice, Question};
use crate::map::{BTreeMap, BTreeSet};
use crate::raft::config::Replica;
use crate::slot::Slots;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

const UNFIT: Refusal =
    Refusal::invalid("that node is unreachable, stopping or catching up: try again when it is ready");
const FAILED: Refusal =
    Refusal::invalid("that node has not taken the slot over in time: see who leads it, and try again");

/// What is waited for. In this order, because calls need SENDs, and both need questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Calls,
    Sends,
    Questions,
    Election,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Stop,
    Balance,
    /// The number of the question, and its call.
    Operator(u64, CallId),
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    to: Replica,
    cause: Cause,
    epoch: Epoch,
    step: Step,
    until: Instant,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Transfers {
    open: BTreeMap<SlotId, Transfer>,
    /// Linked nodes that do not stop, and how many links each has.
    willing: BTreeMap<NodeId, usize>,
    /// When slots go back to their preferred nodes, if these keep up until then.
    due: BTreeMap<SlotId, Instant>,
    /// Who has not taken a slot over, and until when that is held against it.
    failed: BTreeMap<(SlotId, NodeId), Instant>,
    /// An operator wants them here.
    pinned: BTreeSet<SlotId>,
    /// A stop keeps its clients until its slots are gone, or until then.
    leave_by: Option<Instant>,
    timer_at: Instant,
}

impl Default for Transfers {
    fn default() -> Self {
        let (open, willing, due, failed, pinned) = Default::default();
        Self { open, willing, due, failed, pinned, leave_by: None, timer_at: Instant::NEVER }
    }
}

impl Transfers {
    pub fn under_way(&self) -> usize {
        self.open.len()
    }

    /// Whether a stop is still giving its slots away.
    pub const fn delay_stop(&self) -> bool {
        self.leave_by.is_some()
    }

    /// Whether the question waits for the end of a transfer.
    pub fn hold(&self, ask: &Ask) -> bool {
        self.open.get(&ask.slot).is_some_and(|t| ask.question.is_call() || t.step >= Step::Questions)
    }

    /// To whom a slot is being handed.
    pub fn target(&self, slot: SlotId) -> Option<NodeId> {
        self.open.get(&slot).map(|transfer| transfer.to.node)
    }

    pub fn on_lost(&mut self, slot: SlotId) {
        self.pinned.remove(&slot);
        self.due.remove(&slot);
    }
}

impl Shard {
    /// Tells the other nodes whether this one takes slots. Its first shard speaks for all.
    pub(super) fn tell_willing(&mut self) {
        if self.ctx.config.shard.0 != 0 {
            return;
        }
        let links = self.stopping.is_none().then(|| self.links() as u16);
        for to in self.ctx.all_shards() {
            if !self.ctx.is_near(to) {
                self.ctx.tell(to, Notice::Willing { links });
            }
        }
    }

    /// Another node has said so, or its link has ended.
    pub(super) fn on_willing(&mut self, node: NodeId, links: Option<u16>) {
        match links {
            Some(links) => self.transfers.willing.insert(node, links.into()),
            None => self.transfers.willing.remove(&node),
        };
        self.wake_transfers();
    }

    fn links(&self) -> usize {
        self.ctx.config.replicas.iter().filter(|r| self.ctx.linked(r.node).is_some()).count()
    }

    /// Something has changed that may begin or end a transfer.
    pub(super) fn wake_transfers(&mut self) {
        self.ctx.arm(Timer::Transfers, &mut self.transfers.timer_at, self.ctx.now.mono);
    }

    /// The process stops.
    pub(super) fn give_slots_away(&mut self) {
        self.slots.retire();
        self.transfers.leave_by = Some(self.ctx.now.mono + limits::STOP_TRANSFERS);
        self.transfers.failed.clear();
        self.tell_willing();
        self.wake_transfers();
    }

    /// True: the question is an operator's wish for another leader, and is answered from here. It follows the slot as any question
    /// does, and so the new leader learns that it was chosen.
    pub(super) fn takes_transfer(&mut self, number: u64, ask: &Ask) -> bool {
        let Question::Call { back, request } = &ask.question else { return false };
        let ApiRequest::TransferSlot { to, .. } = **request else { return false };
        if to == self.ctx.config.node {
            self.transfers.pinned.insert(ask.slot);
        }
        let Some(to) = Slots::successors(&self.ctx, ask.slot).into_iter().find(|r| r.node == to) else { return false };
        if self.is_fit(ask.slot, to) {
            self.ctx.desk.set_aside(number);
            self.begin_transfer(ask.slot, to, Cause::Operator(number, back.who));
            self.wake_transfers();
        } else {
            self.refuse_transfer(number, back.who, UNFIT);
        }
        true
    }

    fn refuse_transfer(&mut self, number: u64, call: CallId, why: Refusal) {
        self.ctx.end_question(number, Ok(Answer::Call { call, answer: Box::new(ApiAnswer::Refused(why)) }));
    }

    fn is_fit(&self, slot: SlotId, to: Replica) -> bool {
        self.transfers.willing.contains_key(&to.node) && self.slots.keeps_up(&self.ctx, slot, to)
    }

    pub(super) fn on_transfers_timer(&mut self) {
        let now = self.ctx.now.mono;
        self.transfers.timer_at = Instant::NEVER;
        self.transfers.failed.retain(|_, until| now < *until);
        let mut busy = None;
        for (slot, transfer) in self.transfers.open.clone() {
            self.advance_transfer(slot, transfer, &mut busy);
        }
        let slots = (0..self.ctx.config.slots).map(SlotId);
        let led: Vec<SlotId> = slots.filter(|s| self.slots.leads(*s) && !self.transfers.open.contains_key(s)).collect();
        let mut next = Instant::NEVER;
        if self.stopping.is_some() {
            self.leave(&led);
        } else if self.balance(&led) {
            next = now + limits::BALANCE_TICK;
        }
        if !self.transfers.open.is_empty() {
            next = now + limits::TRANSFER_TICK;
        }
        self.ctx.arm(Timer::Transfers, &mut self.transfers.timer_at, next);
        // At once, so that no question overtakes those that were held.
        self.begin_questions();
    }

    fn leave(&mut self, led: &[SlotId]) {
        let Some(by) = self.transfers.leave_by else { return };
        for slot in led.iter().copied() {
            let Transfers { willing, failed, .. } = &self.transfers;
            let untried = |r: &Replica| willing.contains_key(&r.node) && !failed.contains_key(&(slot, r.node));
            let others = Slots::successors(&self.ctx, slot).into_iter().filter(untried);
            if let Some(to) = others.min_by_key(|r| !self.is_fit(slot, *r)) {
                self.begin_transfer(slot, to, Cause::Stop);
            }
        }
        if self.transfers.open.is_empty() || by <= self.ctx.now.mono {
            self.transfers.leave_by = None;
            self.close_clients();
        }
    }

    /// True: some slot is still to go back.
    fn balance(&mut self, led: &[SlotId]) -> bool {
        let (now, links, mut waits) = (self.ctx.now.mono, self.links(), false);
        let before = core::mem::take(&mut self.transfers.due);
        for slot in led.iter().copied() {
            let Transfers { willing, pinned, failed, open, .. } = &self.transfers;
            // A node with fewer links would serve fewer clients.
            let wanted = |r: &Replica| willing.get(&r.node).is_some_and(|has| *has >= links) && !pinned.contains(&slot);
            let Some(to) = self.ctx.config.preferred(slot).filter(wanted) else { continue };
            waits = true;
            if !self.is_fit(slot, to) || failed.contains_key(&(slot, to.node)) {
                continue;
            }
            let due = before.get(&slot).copied().unwrap_or(now + self.ctx.config.timeouts.rebalance);
            if now < due || open.len() >= limits::BALANCE_AT_ONCE {
                self.transfers.due.insert(slot, due);
            } else if !self.channels.is_behind(slot, to) {
                self.begin_transfer(slot, to, Cause::Balance);
            }
        }
        waits
    }

    fn begin_transfer(&mut self, slot: SlotId, to: Replica, cause: Cause) {
        let Some(epoch) = self.slots.epoch_led(slot) else { return };
        let until = self.ctx.now.mono + limits::TRANSFER_DRAIN;
        self.transfers.open.insert(slot, Transfer { to, cause, epoch, step: Step::Calls, until });
    }

    /// `busy`: the slots whose channels have something under way, once somebody has looked.
    fn advance_transfer(&mut self, slot: SlotId, mut t: Transfer, busy: &mut Option<BTreeSet<SlotId>>) {
        let (now, route) = (self.ctx.now.mono, self.ctx.routes.get(slot));
        let hopeless = !self.transfers.willing.contains_key(&t.to.node);
        if hopeless || t.step == Step::Election || self.slots.epoch_led(slot) != Some(t.epoch) {
            // Until the next leader serves, it may need the vote and the disk of this one.
            if hopeless || t.until <= now || (route.epoch > t.epoch && route.leader != ShardAddr::NOWHERE) {
                self.end_transfer(slot, t);
            }
            return;
        }
        while t.step != Step::Election {
            let drained = match t.step {
                Step::Calls => !self.ctx.desk.is_serving(slot, true),
                Step::Sends => !busy.get_or_insert_with(|| self.channels.busy_slots()).contains(&slot),
                _ => !self.ctx.desk.is_serving(slot, false) && !self.slots.is_applying(slot),
            };
            if !drained && now < t.until {
                break;
            }
            if !drained && t.cause == Cause::Balance && t.step == Step::Calls && self.stopping.is_none() {
                // The balance is not worth the outcome of a call.
                return self.end_transfer(slot, t);
            }
            self.ctx.counters.slot_drains_timed_out += u64::from(!drained);
            (t.step, t.until) = self.next_step(slot, t);
        }
        self.transfers.open.insert(slot, t);
    }

    fn next_step(&mut self, slot: SlotId, t: Transfer) -> (Step, Instant) {
        let Self { ctx, slots, channels, .. } = self;
        match t.step {
            Step::Calls => {
                slots.return_sends(slot);
                (Step::Sends, ctx.now.mono + limits::TRANSFER_DRAIN)
            }
            Step::Sends => {
                channels.settle_slot(ctx, slots, slot);
                (Step::Questions, ctx.now.mono + limits::TRANSFER_DRAIN)
            }
            Step::Questions | Step::Election => {
                slots.transfer(ctx, slot, t.to);
                (Step::Election, ctx.now.mono + limits::TRANSFER_ELECTION)
            }
        }
    }

    fn end_transfer(&mut self, slot: SlotId, t: Transfer) {
        self.transfers.open.remove(&slot);
        self.slots.end_transfer(&mut self.ctx, slot);
        let moved = self.ctx.routes.get(slot).leader.node() == t.to.node;
        self.ctx.counters.slots_transferred += u64::from(moved);
        if !moved {
            self.ctx.counters.slot_transfers_failed += 1;
            self.transfers.failed.insert((slot, t.to.node), self.ctx.now.mono + limits::BALANCE_AGAIN);
        }
        match t.cause {
            Cause::Operator(number, call) if self.slots.leads(slot) => self.refuse_transfer(number, call, FAILED),
            Cause::Operator(number, _) => self.ctx.end_question(number, Err(Declined::NoLeader)),
            Cause::Stop | Cause::Balance => {}
        }
    }
}
