//! Performs the actions of slot moves, which `cluster/slot_move/` decides, and coordinates them with leadership
//! transfers.

use super::transfer::TransferCause;
use super::{Shard, limits};
use crate::cluster::slot_move::{MoveAction, MoveEnv};
use crate::ids::SlotId;
use crate::impairment::Fitness;
use crate::raft::config::{ConfChange, Replica};
use crate::status::MoveProgress;
use alloc::vec::Vec;

impl Shard {
    pub(super) const fn move_env(&self) -> MoveEnv<'_> {
        MoveEnv { ctx: &self.ctx, slots: &self.slots, bulk_sync: &self.bulk_sync }
    }

    /// Returns the progress of the move of `slot`, or `None` if this shard does not lead it or the slot is not moving.
    pub(super) fn move_progress(&self, slot: SlotId) -> Option<MoveProgress> {
        self.mover.progress(self.move_env(), slot, self.transfers.target(slot).is_some())
    }

    /// Updates the moves, bulk sync and the channels after the configuration of `slot` has changed or was committed.
    pub(super) fn follow_config(&mut self, slot: SlotId) {
        let Self { ctx, slots, channels, bulk_sync, mover, .. } = self;
        bulk_sync.on_config_changed(ctx, slots, slot);
        if slots.leads(slot) && slots.group(slot).is_some_and(|group| group.is_config_committed()) {
            channels.on_config_committed(ctx, slots, slot);
        }
        mover.wake(ctx);
    }

    pub(super) fn on_moves_timer(&mut self) {
        self.mover.on_timer(&mut self.ctx, &self.slots);
        // After a shutdown, the next leaders continue the moves.
        if self.shutdown_deadline.is_some() {
            return;
        }
        for slot in self.mover.slots().collect::<Vec<SlotId>>() {
            if cfg!(debug_assertions) {
                self.mover.check_action(self.move_env(), slot, self.mover.next_action(self.move_env(), slot).as_ref());
            }
            let scope = self.mover.verify_scope(self.move_env(), slot);
            self.bulk_sync.set_verification(&mut self.ctx, slot, scope);
            let env = MoveEnv { ctx: &self.ctx, slots: &self.slots, bulk_sync: &self.bulk_sync };
            if self.mover.take_newly_reached(env, slot) {
                self.report_soon();
                self.wake_transfers();
            }
            let Some(action) = self.mover.next_action(self.move_env(), slot) else { continue };
            self.mover.schedule_tick(&mut self.ctx);
            // A new configuration would wake the channels that the transfer has quiesced.
            if self.transfers.target(slot).is_none() {
                self.perform_move_action(slot, action);
            }
        }
    }

    fn perform_move_action(&mut self, slot: SlotId, action: MoveAction) {
        match action {
            MoveAction::SetTarget(target) => self.mover.propose_target(&mut self.ctx, &mut self.slots, slot, target),
            MoveAction::Change(change) => {
                if let Some(to) = self.successor_before(slot, &change) {
                    self.start_move_transfer(slot, to);
                } else if self.prepare_change(slot, &change) && self.slots.propose_config(&mut self.ctx, slot, change) {
                    self.ctx.counters.slot_move.slot_member_changes += 1;
                }
            }
            MoveAction::AwaitMembers(..) => {
                // A change that `prepare_change` has started to prepare may have to wait for members again.
                self.feeds.resume_slot(&mut self.ctx, slot);
                // Bulk sync would otherwise notice only at its next periodic check that a new learner responds.
                self.bulk_sync.run_soon(&mut self.ctx);
            }
            MoveAction::AwaitCommit => {}
        }
    }

    /// Drains the hook calls of `slot` and saves the buffered text of its streams, if `change` removes this leader.
    /// Returns `false` if the change must wait for that. An impaired node waits only briefly, because it may never be
    /// able to save the text.
    fn prepare_change(&mut self, slot: SlotId, change: &ConfChange) -> bool {
        let next = self.slots.membership(slot).and_then(|config| config.apply_change(change));
        if next.is_none_or(|next| next.is_voter(self.ctx.replica())) {
            return true;
        }
        if !self.drain_hooks(slot, TransferCause::Move) {
            return false;
        }
        let waited = self.channels.pause_slot_streams(self.ctx.now.mono, slot, limits::REMOVAL_STREAM_PAUSE);
        let is_impaired = self.health.status().condition.fitness() == Fitness::Impaired;
        self.channels.save_slot_streams(&mut self.ctx, &mut self.slots, slot)
            || (is_impaired && waited >= limits::TRANSFER_DRAIN_TIMEOUT)
    }

    /// Returns the voter that must take over `slot` before `change`, because the change removes this leader.
    ///
    /// If there is none, the move continues. The leader then resigns without a transfer when its removal is committed.
    /// The cluster slot always does so, because it has nothing to drain.
    fn successor_before(&self, slot: SlotId, change: &ConfChange) -> Option<Replica> {
        let me = self.ctx.replica();
        let config = self.slots.membership(slot).filter(|_| self.slots.leads(slot))?;
        match change {
            ConfChange::ReplaceVoters(voters) if !voters.contains(&me) => {
                self.choose_successor(slot, |voter| voters.contains(&voter) && self.can_take_over(slot, voter))
            }
            // One of the new voters will lead in any case, so it need not be ready.
            ConfChange::LeaveJoint if !config.voters.contains(&me) => {
                self.choose_successor(slot, |voter| !self.transfers.has_failed_recently(slot, voter))
            }
            _ => None,
        }
    }
}
