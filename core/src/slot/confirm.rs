//! Confirmed reads of a slot (cluster-and-raft 4.14). A leader that is cut off believes in itself for a while, and its tables grow old:
//! whoever wants to read them waits until a majority has echoed a later beat. All who ask within one drain share a round.

use super::group::WaiterOutcomes;
use super::slots::{Slot, SlotPhase, SlotWaiter, Slots};
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::limits;
use crate::raft::group::Input;
use crate::tables::Outcome;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct Round {
    number: u64,
    /// What has to be applied; none until the beat is echoed.
    index: Option<u64>,
    waiters: Vec<SlotWaiter>,
}

/// Who waits for the confirmation of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmations {
    /// They came after the last round began, whose beat proves nothing for them.
    waiting: Vec<SlotWaiter>,
    rounds: VecDeque<Round>,
    last_round: u64,
}

fn resolve_waiters(outcomes: &mut WaiterOutcomes, waiters: Vec<SlotWaiter>, outcome: &Outcome) {
    outcomes.extend(waiters.into_iter().map(|waiter| (waiter, outcome.clone())));
}

impl Confirmations {
    pub fn len(&self) -> usize {
        self.waiting.len() + self.rounds.iter().map(|round| round.waiters.len()).sum::<usize>()
    }

    fn should_start_round(&self) -> bool {
        !self.waiting.is_empty() && self.rounds.len() < limits::CONFIRM_ROUNDS_MAX
    }

    /// The group answered a round. No index: no majority echoed in time.
    pub fn on_read_ready(&mut self, outcomes: &mut WaiterOutcomes, number: u64, index: Option<u64>) {
        let Some(position) = self.rounds.iter().position(|round| round.number == number) else { return };
        if index.is_some() {
            self.rounds[position].index = index;
        } else if let Some(round) = self.rounds.remove(position) {
            resolve_waiters(outcomes, round.waiters, &Outcome::Stale);
        }
    }
}

impl Slot {
    /// Tells those whose wait is over. True: another round is due.
    pub(super) fn finish_confirm_rounds(&mut self, outcomes: &mut WaiterOutcomes) -> bool {
        let (confirmations, applied) = (&mut self.confirmations, self.applied);
        if self.phase != SlotPhase::Serving {
            confirmations.rounds.drain(..).for_each(|round| resolve_waiters(outcomes, round.waiters, &Outcome::Stale));
            resolve_waiters(outcomes, core::mem::take(&mut confirmations.waiting), &Outcome::Stale);
        }
        while let Some(round) =
            confirmations.rounds.pop_front_if(|round| round.index.is_some_and(|index| index <= applied))
        {
            resolve_waiters(outcomes, round.waiters, &Outcome::Done);
        }
        confirmations.should_start_round()
    }
}

impl Slots {
    /// `waiter` is told once. [`Outcome::Done`]: the slot was still led here after this call, and everything that was committed before is
    /// applied, so loads see it. [`Outcome::Stale`]: it is not led here, or no majority said so. Those that are done keep their order.
    pub fn confirm(&mut self, ctx: &mut Ctx, id: SlotId, waiter: SlotWaiter) {
        match self.slots.get_mut(&id.0).filter(|slot| slot.phase == SlotPhase::Serving) {
            None => self.outcomes.push_back((waiter, Outcome::Stale)),
            Some(_) if ctx.config.is_standalone() => self.outcomes.push_back((waiter, Outcome::Done)),
            Some(slot) => {
                slot.confirmations.waiting.push(waiter);
                self.confirm_round_due |= slot.confirmations.should_start_round();
            }
        }
    }

    /// Whether the next drain has somebody to tell, or a round to begin.
    #[must_use]
    pub fn wants_drain(&self) -> bool {
        self.confirm_round_due || !self.outcomes.is_empty() || !self.leadership_lost.is_empty()
    }

    /// Begins a round for those who have gathered since the last drain.
    pub fn start_confirm_rounds(&mut self, ctx: &mut Ctx) {
        if !core::mem::take(&mut self.confirm_round_due) {
            return;
        }
        let mut started = Vec::new();
        for (id, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.confirmations.should_start_round()) {
            let confirmations = &mut slot.confirmations;
            confirmations.last_round += 1;
            let waiters = core::mem::take(&mut confirmations.waiting);
            confirmations.rounds.push_back(Round { number: confirmations.last_round, index: None, waiters });
            started.push((*id, confirmations.last_round));
        }
        for (id, number) in started {
            ctx.counters.slot_confirmations += 1;
            self.step(ctx, id, Input::Read { ctx: number });
        }
    }
}
