//! Confirms slot leadership before a read, like Raft's ReadIndex (cluster-and-raft 4.14).
//!
//! A partitioned leader does not notice immediately that it was replaced, so its tables may be stale. A reader
//! therefore waits until a quorum acknowledges a heartbeat that was sent after the read arrived. One such heartbeat is
//! a *confirmation round*. All reads of a slot that arrive during one *turn* (one iteration of the shard's event loop)
//! share one round. If several slots start a round in one turn, they share its messages (`shared_rounds.rs`).

use super::group::WaiterOutcomes;
use super::limits;
use super::shared_rounds::SharedRounds;
use super::slots::{Slot, SlotPhase, Slots};
use super::waiters::SlotWaiter;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::instrument::Site;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::router::Router;
use crate::tables::Outcome;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// One heartbeat round and the readers that wait for it.
#[derive(Clone, Debug)]
struct Round {
    number: u64,
    /// The index that must be applied before the reads proceed, or `None` until a quorum acknowledges the heartbeat.
    index: Option<u64>,
    waiters: Vec<SlotWaiter>,
    /// `None` if the round has its own heartbeat, or is confirmed.
    shared: Option<SharedRound>,
}

/// A slot's part in a round that it shares with other slots.
#[derive(Clone, Copy, Debug)]
struct SharedRound {
    /// The shard's number for the round.
    number: u64,
    /// The commit index at the start.
    hw: u64,
    started_at: Instant,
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
    /// The latest shared round that each voter has acknowledged. Empty unless the slot is serving.
    shared_acks: Vec<(Replica, u64)>,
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

    /// Moves the waiting readers to a new round, and returns its number.
    fn start_round(&mut self, shared: Option<SharedRound>) -> u64 {
        self.last_round += 1;
        let waiters = core::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { number: self.last_round, index: None, waiters, shared });
        self.last_round
    }

    /// Records that `voter` has acknowledged the shared round `number`, which also covers all earlier ones.
    pub fn on_shared_ack(&mut self, voter: Replica, number: u64) {
        self.shared_acks.retain(|(other, _)| *other != voter);
        self.shared_acks.push((voter, number));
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
    /// Confirms the shared rounds that a quorum has acknowledged, or that a later heartbeat has overtaken.
    fn check_shared_rounds(&mut self, ctx: &mut Ctx, outcomes: &mut WaiterOutcomes) {
        let Some(group) = self.group.as_deref() else { return };
        let confirmations = &mut self.confirmations;
        while let Some(round) = confirmations.rounds.iter_mut().find(|round| round.shared.is_some()) {
            let acks = &confirmations.shared_acks;
            let is_acked = |shared: &SharedRound| {
                let has_acked = |voter| acks.iter().any(|(other, number)| *other == voter && *number >= shared.number);
                group.membership().has_quorum(|voter| voter == ctx.replica() || has_acked(voter))
            };
            let is_overtaken = |shared: &SharedRound| group.confirmed_at() > Some(shared.started_at);
            let Some(shared) = round.shared.take_if(|shared| is_acked(shared) || is_overtaken(shared)) else { return };
            cover!(ctx, "heartbeat overtook a shared confirmation round", !is_acked(&shared));
            let index = (!ctx.instruments.inject(Site::ConfirmationFailed, self.id)).then_some(shared.hw);
            let number = round.number;
            confirmations.on_read_ready(outcomes, number, index);
        }
    }

    /// Returns whether the next round may be a shared one. The pusher relies on the heartbeats themselves.
    fn can_share_round(&self, ctx: &Router, shared_rounds: &SharedRounds) -> bool {
        self.group.as_ref().is_some_and(|group| shared_rounds.can_confirm(ctx, self.id, group.membership()))
            && !self.confirmations.waiting.iter().any(|waiter| matches!(waiter, SlotWaiter::Pushes { .. }))
    }

    /// Resolves the waiters of completed rounds, or fails all waiters if the slot is not serving. Returns `true` if a
    /// new round should start.
    pub(super) fn finish_confirm_rounds(&mut self, ctx: &mut Ctx, outcomes: &mut WaiterOutcomes) -> bool {
        if self.phase == SlotPhase::Serving {
            self.check_shared_rounds(ctx, outcomes);
        }
        let confirmations = &mut self.confirmations;
        let applied = self.applied;
        if self.phase != SlotPhase::Serving {
            confirmations.rounds.drain(..).for_each(|round| resolve_waiters(outcomes, round.waiters, &Outcome::Stale));
            resolve_waiters(outcomes, core::mem::take(&mut confirmations.waiting), &Outcome::Stale);
            confirmations.shared_acks.clear();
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
        self.start_shared_round(ctx);
        let mut started = Vec::new();
        for (id, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.confirmations.should_start_round()) {
            started.push((*id, slot.confirmations.start_round(None)));
        }
        for (id, number) in started {
            ctx.counters.slot.slot_confirmations += 1;
            self.step(ctx, id, Input::Read { ctx: number });
        }
    }

    /// Starts one round for the slots that can share it, if there are several.
    fn start_shared_round(&mut self, ctx: &mut Router) {
        let due = self.slots.values().filter(|slot| slot.confirmations.should_start_round());
        let ids = Vec::from_iter(due.filter(|slot| slot.can_share_round(ctx, &self.shared_rounds)).map(|slot| slot.id));
        if ids.len() < 2 {
            return;
        }
        cover!(ctx, "slots shared a confirmation round");
        ctx.counters.slot.slot_confirmations += 1;
        let number = self.send_shared_round(ctx, &ids);
        for id in ids {
            if let Some(Slot { group: Some(group), confirmations, .. }) = self.slots.get_mut(&id.0) {
                confirmations.start_round(Some(SharedRound { number, hw: group.hw(), started_at: ctx.now.mono }));
            }
        }
    }
}
