//! Grants leases. A lease allows another shard, for a limited time, to use the data that it has cached from this
//! shard's slots.
//!
//! An API call that changes such data sends an invalidation to the shards. This module resumes the call once each shard
//! has either acknowledged the invalidation or lost its lease through expiry.

use super::Shard;
use crate::call::CallInput;
use crate::ids::{Address, ShardAddr, SlotId};

impl Shard {
    pub(super) fn on_lease_request(&mut self, reply_to: Address<u64>) {
        // The requester assumes that the lease covers every slot for which this shard has announced itself as leader.
        // So before granting the lease, announce the resignation from each slot that this shard no longer leads.
        self.handle_slot_events();
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            if self.ctx.routes().get(slot).leader == self.ctx.me() && self.slots.authority_epoch(slot).is_none() {
                self.announce_leadership(slot);
            }
        }
        self.grants.on_lease_request(&mut self.ctx, &self.slots, reply_to);
    }

    pub(super) fn on_invalidated(&mut self, call: u64, from: ShardAddr, lease_scope: Option<u32>) {
        if self.grants.on_invalidated(&mut self.ctx, call, from, lease_scope) {
            self.resume_call(call, CallInput::Invalidated);
        }
    }
}
