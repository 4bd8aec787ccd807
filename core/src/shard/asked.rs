//! Calls go to the leader of their slot. There they pass one gate with all other questions: only who leads answers, and what reads the
//! slot is confirmed first (cluster-and-raft 4.24).

use super::Shard;
use crate::api::{ApiAnswer, ApiRequest};
use crate::error::Refusal;
use crate::ids::{CallId, ShardAddr};
use crate::mail::{Ask, Declined, Question};
use crate::mutants::Mutant;
use crate::output::Output;
use crate::slot::Waiter;
use crate::tables::Outcome;
use alloc::boxed::Box;

impl Shard {
    pub(super) fn on_call(&mut self, call: CallId, request: ApiRequest) {
        let ctx = &mut self.ctx;
        if !self.ready || self.stopping.is_some() {
            return ctx.push(Output::Answer { call, answer: ApiAnswer::Refused(Refusal::Busy) });
        }
        let back = ctx.here(call);
        // The edge of a node that is alone has handed it to its home.
        let slot = if ctx.config.alone() { None } else { request.served_by(ctx.config.slots) };
        match slot {
            Some(slot) => ctx.ask(ctx.home_of(slot), Question::Call { back, request: Box::new(request) }),
            None => self.with_calls(|calls, m| calls.begin(m, back, request)),
        }
    }

    pub(super) fn on_ask(&mut self, from: ShardAddr, ask: Box<Ask>) {
        let (slot, reads) = (ask.slot, ask.question.reads_slot());
        let reads = self.ctx.plant(Mutant::UnconfirmedRead, reads, false);
        match self.ctx.take_question(from, ask, reads) {
            Some(number) if reads => self.slots.confirm(&mut self.ctx, slot, Waiter::Question(number)),
            Some(number) => self.begin_question(number),
            None => {}
        }
    }

    pub(super) fn on_question_confirmed(&mut self, number: u64, outcome: &Outcome) {
        if *outcome == Outcome::Done {
            self.ctx.desk.confirmed(number);
            self.ctx.desk.again.insert(number);
        } else if let Some(ask) = self.ctx.desk.get(number) {
            let why = self.declines(ask).unwrap_or(Declined::Busy);
            self.ctx.end_question(number, Err(why));
        }
    }

    /// Begins the questions that have waited, as far as their wait is over.
    pub(super) fn begin_questions(&mut self) {
        let mut from = 0;
        while let Some(number) = self.ctx.desk.again.range(from..).next().copied() {
            self.ctx.desk.again.remove(&number);
            self.begin_question(number);
            self.drain_slots();
            from = number + 1;
        }
    }

    fn begin_question(&mut self, number: u64) {
        let Some(ask) = self.ctx.desk.due(number) else { return };
        if let Some(why) = self.declines(ask) {
            self.ctx.end_question(number, Err(why));
        } else if self.is_early(ask) || self.transfers.hold(ask) {
            self.ctx.desk.again.insert(number);
        } else if let Some(ask) = self.ctx.desk.release(number)
            && !self.takes_transfer(number, &ask)
        {
            self.on_question(ask.question);
        }
    }

    fn declines(&self, ask: &Ask) -> Option<Declined> {
        if self.slots.epoch_led(ask.slot) != Some(ask.epoch) {
            let route = self.ctx.routes.get(ask.slot);
            let moved = route.epoch > ask.epoch && route.leader != ShardAddr::NOWHERE;
            return Some(if moved { Declined::Moved(route) } else { Declined::NoLeader });
        }
        if self.stopping.is_some() && ask.question.is_call() {
            return Some(Declined::NoLeader);
        }
        (ask.deadline <= self.ctx.now.mono).then_some(Declined::Busy)
    }

    /// The slot is led here, and something else that the question needs is not there yet.
    fn is_early(&self, ask: &Ask) -> bool {
        match &ask.question {
            Question::Call { .. } => !self.ready,
            Question::Online { .. } => !self.users.is_warm(ask.slot),
            _ => false,
        }
    }
}
