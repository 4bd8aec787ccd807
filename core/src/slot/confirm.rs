//! Confirms slot leadership before a read, like Raft's ReadIndex (cluster-and-raft 4.14).
//!
//! A partitioned leader does not notice immediately that it was replaced, so its tables may be stale. A reader
//! therefore waits until a quorum acknowledges a heartbeat that was sent after the read arrived. One such heartbeat is
//! a *confirmation round*. All reads of a slot that arrive during one *turn* (one iteration of the shard's event loop)
//! share one round.

use super::group::WaiterOutcomes;
use super::limits;
use super::slots::{Slot, SlotPhase, Slots};
use super::waiters::SlotWaiter;
use crate::ids::SlotId;
use crate::raft::group::Input;
use crate::router::Router;
use crate::tables::Outcome;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// One heartbeat round and the readers that wait for it.
#[derive(Clone, Debug)]
struct Round {
    number: u64,
    /// The index that must be applied before the reads proceed, or `None` until a quorum acknowledges the heartbeat.
    index: Option<u64>,
    waiters: Vec<SlotWaiter>,
}

/// The readers that wait for leadership confirmation of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmations {
    /// Readers that arrived after the last round started. They need a new round, because a heartbeat that was sent
    /// before they arrived proves nothing about the current leader.
    waiting: Vec<SlotWaiter>,
    /// The rounds in flight, oldest first.
    rounds: VecDeque<Round>,
    /// The number of the most recently started round.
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

    /// Handles the Raft group's result for the round `number`. `index` is the read index, or `None` if leadership could
    /// not be confirmed.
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
    /// Resolves the waiters of completed rounds, or fails all waiters if the slot is not serving. Returns `true` if a
    /// new round should start.
    pub(super) fn finish_confirm_rounds(&mut self, outcomes: &mut WaiterOutcomes) -> bool {
        let confirmations = &mut self.confirmations;
        let applied = self.applied;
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
    /// Confirms that this shard still leads the slot. `waiter` receives exactly one outcome in [`Self::outcomes`]:
    ///
    /// - [`Outcome::Done`]: the shard was the leader at some time after this call, and all entries committed before the
    ///   call are applied and visible to loads. Confirmed waiters are reported in call order.
    /// - [`Outcome::Stale`]: the shard is not the leader, or no quorum confirmed it in time.
    pub fn confirm(&mut self, id: SlotId, waiter: SlotWaiter) {
        if cfg!(debug_assertions) {
            self.record_confirmation(id, &waiter);
        }
        match self.slots.get_mut(&id.0).filter(|slot| slot.phase == SlotPhase::Serving) {
            None => self.outcomes.push_back((waiter, Outcome::Stale)),
            Some(slot) => {
                slot.confirmations.waiting.push(waiter);
                self.confirm_round_due |= slot.confirmations.should_start_round();
            }
        }
    }

    /// Returns `true` if the shard must run another turn immediately, to dispatch outcomes, handle lost leadership or a
    /// change of the members, or start a confirmation round.
    #[must_use]
    pub fn needs_another_turn(&self) -> bool {
        self.confirm_round_due
            || !self.outcomes.is_empty()
            || !self.leadership_lost.is_empty()
            || self.has_replica_events()
    }

    /// Starts a confirmation round for each slot that has new waiters, unless it has too many rounds in flight.
    pub fn start_confirm_rounds(&mut self, ctx: &mut Router) {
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
            ctx.counters.slot.slot_confirmations += 1;
            self.step(ctx, id, Input::Read { ctx: number });
        }
    }
}
