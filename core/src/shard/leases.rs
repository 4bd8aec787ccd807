//! Grants leases, and completes the API calls that wait for cache invalidations to be acknowledged or for leases to
//! expire.

use super::Shard;
use crate::ids::{Address, ShardAddr, SlotId};

impl Shard {
    pub(super) fn on_lease_request(&mut self, reply_to: Address<u64>) {
        // A grant covers every slot from which this shard has not resigned. So first announce the resignation from
        // every slot that it no longer leads, including stopped slots.
        self.drain_slots();
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            if self.ctx.routes.get(slot).leader == self.ctx.me() && !self.slots.leads(slot) {
                self.announce_leadership(slot);
            }
        }
        self.grants.on_lease_request(&mut self.ctx, &self.slots, reply_to);
    }

    pub(super) fn on_invalidated(&mut self, call: u64, from: ShardAddr) {
        if self.grants.on_invalidated(&mut self.ctx, call, from) {
            self.with_calls(|calls, env| calls.on_invalidated(env, call));
        }
    }

    pub(super) fn on_leases_expired(&mut self) {
        for call in self.grants.on_timer(&mut self.ctx) {
            self.with_calls(|calls, env| calls.on_invalidated(env, call));
        }
    }
}
