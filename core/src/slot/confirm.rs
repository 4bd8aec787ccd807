//! Confirmed reads of a slot (cluster-and-raft 4.14). A leader that is cut off believes in itself for a while, and its tables grow old:
//! whoever wants to read them waits until a majority has echoed a later beat. All who ask within one drain share a round.

use super::group::Told;
use super::slots::{Phase, Slot, Slots, Waiter};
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
    waiters: Vec<Waiter>,
}

/// Who waits for the confirmation of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmations {
    /// They came after the last round began, whose beat proves nothing for them.
    gathered: Vec<Waiter>,
    rounds: VecDeque<Round>,
    next: u64,
}

fn tell(told: &mut Told, waiters: Vec<Waiter>, outcome: &Outcome) {
    told.extend(waiters.into_iter().map(|waiter| (waiter, outcome.clone())));
}

impl Confirmations {
    pub fn len(&self) -> usize {
        self.gathered.len() + self.rounds.iter().map(|round| round.waiters.len()).sum::<usize>()
    }

    fn is_due(&self) -> bool {
        !self.gathered.is_empty() && self.rounds.len() < limits::CONFIRM_ROUNDS_MAX
    }

    /// The group answered a round. No index: no majority echoed in time.
    pub fn on_ready(&mut self, told: &mut Told, number: u64, index: Option<u64>) {
        let Some(at) = self.rounds.iter().position(|round| round.number == number) else { return };
        if index.is_some() {
            self.rounds[at].index = index;
        } else if let Some(round) = self.rounds.remove(at) {
            tell(told, round.waiters, &Outcome::Stale);
        }
    }
}

impl Slot {
    /// Tells those whose wait is over. True: another round is due.
    pub(super) fn end_rounds(&mut self, told: &mut Told) -> bool {
        let (waiting, applied) = (&mut self.confirmations, self.applied);
        if self.phase != Phase::Serving {
            waiting.rounds.drain(..).for_each(|round| tell(told, round.waiters, &Outcome::Stale));
            tell(told, core::mem::take(&mut waiting.gathered), &Outcome::Stale);
        }
        while let Some(round) = waiting.rounds.pop_front_if(|round| round.index.is_some_and(|index| index <= applied)) {
            tell(told, round.waiters, &Outcome::Done);
        }
        waiting.is_due()
    }
}

impl Slots {
    /// `waiter` is told once. [`Outcome::Done`]: the slot was still led here after this call, and everything that was committed before is
    /// applied, so loads see it. [`Outcome::Stale`]: it is not led here, or no majority said so. Those that are done keep their order.
    pub fn confirm(&mut self, ctx: &mut Ctx, id: SlotId, waiter: Waiter) {
        match self.slots.get_mut(&id.0).filter(|slot| slot.phase == Phase::Serving) {
            None => self.done.push_back((waiter, Outcome::Stale)),
            Some(_) if ctx.config.alone() => self.done.push_back((waiter, Outcome::Done)),
            Some(slot) => {
                slot.confirmations.gathered.push(waiter);
                self.rounds_due |= slot.confirmations.is_due();
            }
        }
    }

    /// Whether the next drain has somebody to tell, or a round to begin.
    #[must_use]
    pub fn wants_drain(&self) -> bool {
        self.rounds_due || !self.done.is_empty() || !self.lost.is_empty()
    }

    /// Begins a round for those who have gathered since the last drain.
    pub fn begin_rounds(&mut self, ctx: &mut Ctx) {
        if !core::mem::take(&mut self.rounds_due) {
            return;
        }
        let mut begun = Vec::new();
        for (id, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.confirmations.is_due()) {
            let waiting = &mut slot.confirmations;
            waiting.next += 1;
            let waiters = core::mem::take(&mut waiting.gathered);
            waiting.rounds.push_back(Round { number: waiting.next, index: None, waiters });
            begun.push((*id, waiting.next));
        }
        for (id, number) in begun {
            ctx.counters.slot_confirmations += 1;
            self.step(ctx, id, Input::Read { ctx: number });
        }
    }
}
