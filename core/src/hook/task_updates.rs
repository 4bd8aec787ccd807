//! Buffers changes of hook tasks for a short time, then proposes them in order to the slots that this shard leads. A
//! *hook task* is a row in a slot that records pending events for a hook receiver, such as a webhook.

use super::limits;
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Receiver, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::slot::{SlotWaiter, Slots};
use crate::tables::Command;
use crate::tables::hooks::{HookChange, HookCommand};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

/// The hook task changes of a shard that are not applied yet.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskUpdates {
    /// The slots that this shard leads, with their epochs.
    leader_epochs: BTreeMap<SlotId, Epoch>,
    /// Changes that have not been proposed yet, by slot.
    buffered: BTreeMap<SlotId, VecDeque<HookChange>>,
    /// Time of the next flush, or `None` if none is scheduled.
    flush_at: Option<Instant>,
    /// Number of proposed commands that have no outcome yet.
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

    /// Returns the number of buffered changes plus the number of proposed commands.
    pub fn in_flight(&self) -> usize {
        self.proposed + self.buffered.values().map(VecDeque::len).sum::<usize>()
    }

    /// Returns whether the result of a call for a task of `slot` has not been proposed yet.
    pub fn has_buffered_results(&self, slot: SlotId) -> bool {
        let is_result = |change: &HookChange| matches!(change, HookChange::MarkDelivered { .. });
        self.buffered.get(&slot).is_some_and(|changes| changes.iter().any(is_result))
    }

    /// Buffers a change for `slot` and schedules a flush within `max_delay`.
    pub fn add(&mut self, ctx: &Ctx, slot: SlotId, change: HookChange, max_delay: Duration) {
        self.buffered.entry(slot).or_default().push_back(change);
        self.flush_at = Some(self.flush_at.unwrap_or(Instant::NEVER).min(ctx.now.mono + max_delay));
    }

    /// Buffers a [`HookChange::Status`]. Does nothing unless this shard leads the user's slot.
    ///
    /// `update` is `((connection, device flag), is_online)`. If it is `None`, the change only reports as closed those
    /// connections of the user that were recorded under an earlier leader epoch.
    pub fn add_status(&mut self, ctx: &Router, receiver: Receiver, uid: Text, update: Option<((ConnRef, u8), bool)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied() {
            let max_delay = if update.is_some() { limits::STATUS_BATCH_DELAY } else { limits::HOOK_LINGER };
            self.add(ctx, slot, HookChange::Status { receiver, uid, epoch, update }, max_delay);
        }
    }

    /// Buffers a [`HookChange::ResyncStatus`]. Does nothing if `conns` is empty or this shard does not lead the user's
    /// slot.
    pub fn add_status_resync(&mut self, ctx: &Router, receiver: Receiver, uid: Text, conns: Vec<(ConnRef, u8)>) {
        let slot = ctx.leader_for_key(&uid).slot;
        if let Some(epoch) = self.leader_epochs.get(&slot).copied().filter(|_| !conns.is_empty()) {
            self.add(ctx, slot, HookChange::ResyncStatus { receiver, uid, epoch, conns }, limits::STATUS_BATCH_DELAY);
        }
    }

    /// Records that a proposed command has finished. The outcome does not matter. A command is lost only if this shard
    /// loses the slot's leadership, and in that case all state for the slot is dropped too.
    pub const fn on_applied(&mut self) {
        self.proposed -= 1;
    }

    /// Proposes the buffered changes if the flush is due or `force` is set. Returns the time of the next flush, or
    /// `NEVER`.
    pub fn flush(&mut self, ctx: &mut Router, slots: &mut Slots, force: bool) -> Instant {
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
            // Changes remain if the write queue is full or a slot rejected the proposal. Retry them after a short
            // delay.
            self.flush_at = (!self.buffered.is_empty()).then_some(ctx.now.mono + limits::HOOK_BACKOFF_MIN);
        }
        self.flush_at.unwrap_or(Instant::NEVER)
    }
}
