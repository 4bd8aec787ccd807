//! Changes of debts on their way into the logs of the slots that are led here. They gather for a moment, and keep their order.

use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Receiver, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::slot::{SlotWaiter, Slots};
use crate::tables::Command;
use crate::tables::hooks::{HookChange, HookCommand};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskUpdates {
    leader_epochs: BTreeMap<SlotId, Epoch>,
    buffered: BTreeMap<SlotId, VecDeque<HookChange>>,
    flush_at: Option<Instant>,
    /// Commands without an outcome.
    proposed: usize,
}

impl TaskUpdates {
    pub fn on_leadership_won(&mut self, slot: SlotId, epoch: Epoch) {
        self.leader_epochs.insert(slot, epoch);
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.leader_epochs.remove(&slot);
        self.buffered.remove(&slot);
    }

    pub fn led_slots(&self) -> Vec<SlotId> {
        self.leader_epochs.keys().copied().collect()
    }

    pub fn is_leader(&self, slot: SlotId) -> bool {
        self.leader_epochs.contains_key(&slot)
    }

    /// Changes that gather, and commands that are proposed.
    pub fn in_flight(&self) -> usize {
        self.proposed + self.buffered.values().map(VecDeque::len).sum::<usize>()
    }

    /// It is proposed after this time at the latest.
    pub fn add(&mut self, ctx: &Ctx, slot: SlotId, change: HookChange, max_delay: Duration) {
        self.buffered.entry(slot).or_default().push_back(change);
        self.flush_at = Some(self.flush_at.unwrap_or(Instant::NEVER).min(ctx.now.mono + max_delay));
    }

    /// See [`Change::Status`]. Only the leader of a user's slot reports.
    pub fn add_status(&mut self, ctx: &Ctx, receiver: Receiver, uid: Text, update: Option<((ConnRef, u8), bool)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied() {
            let max_delay = if update.is_some() { limits::STATUS_BATCH_DELAY } else { limits::HOOK_LINGER };
            self.add(ctx, slot, HookChange::Status { receiver, uid, epoch, update }, max_delay);
        }
    }

    /// See [`Change::ResyncStatus`].
    pub fn add_status_resync(&mut self, ctx: &Ctx, receiver: Receiver, uid: Text, conns: Vec<(ConnRef, u8)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied().filter(|_| !conns.is_empty()) {
            self.add(ctx, slot, HookChange::ResyncStatus { receiver, uid, epoch, conns }, limits::STATUS_BATCH_DELAY);
        }
    }

    /// Whatever the outcome: a command is lost only with the leadership, and all that is known of the slot with it.
    pub const fn on_applied(&mut self) {
        self.proposed -= 1;
    }

    /// Proposes what has gathered, if it is time. Returns when to come again.
    pub fn flush(&mut self, ctx: &mut Ctx, slots: &mut Slots, force: bool) -> Instant {
        if self.flush_at.is_some_and(|flush_at| force || flush_at <= ctx.now.mono) {
            self.buffered.retain(|slot, queue| {
                while !queue.is_empty() && !ctx.is_write_queue_full() {
                    let changes: Vec<HookChange> =
                        queue.iter().take(ctx.config.page_sizes.hook_rows as usize).cloned().collect();
                    let count = changes.len();
                    let command = Command::Hooks(HookCommand { now_ms: ctx.steady_ms(), changes });
                    if !slots.propose(ctx, *slot, command, SlotWaiter::TaskUpdates) {
                        break;
                    }
                    self.proposed += 1;
                    queue.drain(..count);
                }
                !queue.is_empty() && slots.leads(*slot)
            });
            self.flush_at = (!self.buffered.is_empty()).then_some(ctx.now.mono + limits::HOOK_BACKOFF_MIN);
        }
        self.flush_at.unwrap_or(Instant::NEVER)
    }
}
