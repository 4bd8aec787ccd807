//! Changes of debts on their way into the logs of the slots that are led here. They gather for a moment, and keep their order.

use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Receiver, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::slot::{Slots, Waiter};
use crate::tables::Command;
use crate::tables::hooks::{Change, HookCommand};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    led: BTreeMap<SlotId, Epoch>,
    gathered: BTreeMap<SlotId, VecDeque<Change>>,
    due: Option<Instant>,
    /// Commands without an outcome.
    proposed: usize,
}

impl Ledger {
    pub fn on_won(&mut self, slot: SlotId, epoch: Epoch) {
        self.led.insert(slot, epoch);
    }

    pub fn on_lost(&mut self, slot: SlotId) {
        self.led.remove(&slot);
        self.gathered.remove(&slot);
    }

    pub fn led(&self) -> Vec<SlotId> {
        self.led.keys().copied().collect()
    }

    pub fn leads(&self, slot: SlotId) -> bool {
        self.led.contains_key(&slot)
    }

    /// Changes that gather, and commands that are proposed.
    pub fn under_way(&self) -> usize {
        self.proposed + self.gathered.values().map(VecDeque::len).sum::<usize>()
    }

    /// It is proposed after this time at the latest.
    pub fn add(&mut self, ctx: &Ctx, slot: SlotId, change: Change, within: Duration) {
        self.gathered.entry(slot).or_default().push_back(change);
        self.due = Some(self.due.unwrap_or(Instant::NEVER).min(ctx.now.mono + within));
    }

    /// See [`Change::Status`]. Only the leader of a user's slot reports.
    pub fn status(&mut self, ctx: &Ctx, to: Receiver, uid: Text, news: Option<((ConnRef, u8), bool)>) {
        let slot = ctx.home(&uid).slot;
        if let Some(epoch) = self.led.get(&slot).copied() {
            let within = if news.is_some() { limits::STATUS_GATHER } else { limits::HOOK_LINGER };
            self.add(ctx, slot, Change::Status { to, uid, epoch, news }, within);
        }
    }

    /// See [`Change::Present`].
    pub fn present(&mut self, ctx: &Ctx, to: Receiver, uid: Text, conns: Vec<(ConnRef, u8)>) {
        let slot = ctx.home(&uid).slot;
        if let Some(epoch) = self.led.get(&slot).copied().filter(|_| !conns.is_empty()) {
            self.add(ctx, slot, Change::Present { to, uid, epoch, conns }, limits::STATUS_GATHER);
        }
    }

    /// Whatever the outcome: a command is lost only with the leadership, and all that is known of the slot with it.
    pub const fn on_recorded(&mut self) {
        self.proposed -= 1;
    }

    /// Proposes what has gathered, if it is time. Returns when to come again.
    pub fn record(&mut self, ctx: &mut Ctx, slots: &mut Slots, at_once: bool) -> Instant {
        if self.due.is_some_and(|due| at_once || due <= ctx.now.mono) {
            self.gathered.retain(|slot, waiting| {
                while !waiting.is_empty() && !ctx.is_disk_behind() {
                    let changes: Vec<Change> =
                        waiting.iter().take(ctx.config.pages.hook_rows as usize).cloned().collect();
                    let count = changes.len();
                    let command = Command::Hooks(HookCommand { now_ms: ctx.steady_ms(), changes });
                    if !slots.propose(ctx, *slot, command, Waiter::Ledger) {
                        break;
                    }
                    self.proposed += 1;
                    waiting.drain(..count);
                }
                !waiting.is_empty() && slots.leads(*slot)
            });
            self.due = (!self.gathered.is_empty()).then_some(ctx.now.mono + limits::HOOK_PAUSE);
        }
        self.due.unwrap_or(Instant::NEVER)
    }
}
