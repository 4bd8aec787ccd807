//! Leases are asked for, and changes that waited for them are answered.

use super::Shard;
use crate::ids::{Address, ShardAddr, SlotId};

impl Shard {
    pub(super) fn on_lease_asked(&mut self, back: Address<u64>) {
        // The answer vouches for every slot of which this shard has not resigned before it, also for one that has stopped.
        self.drain_slots();
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            if self.ctx.routes.get(slot).leader == self.ctx.me() && !self.slots.leads(slot) {
                self.announce(slot);
            }
        }
        self.grants.on_asked(&mut self.ctx, &self.slots, back);
    }

    pub(super) fn on_forgot(&mut self, call: u64, by: ShardAddr) {
        if self.grants.on_forgot(&mut self.ctx, call, by) {
            self.with_calls(|calls, m| calls.on_forgotten(m, call));
        }
    }

    pub(super) fn on_leases_out(&mut self) {
        for call in self.grants.on_timer(&mut self.ctx) {
            self.with_calls(|calls, m| calls.on_forgotten(m, call));
        }
    }
}
