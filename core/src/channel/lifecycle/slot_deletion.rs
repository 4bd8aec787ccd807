//! Ends the work of a slot's channels before this node's replica of the slot is deleted (`slot/lifecycle.rs`).

use crate::channel::Channels;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::router::Router;
use crate::slot::Slots;
use alloc::vec::Vec;

impl Channels {
    /// Stops the channels and the garbage collection of `slot`, whose replica has closed. A stopped channel writes
    /// nothing, and its timer evicts it.
    pub fn on_replica_closed(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) {
        // Return the queued SENDs to their senders first, because a stopped channel would reject them.
        self.on_slot_lost(ctx, slots, slot);
        for index in self.activations.indexes_in(slot).collect::<Vec<u32>>() {
            if !self.slab[index as usize].lifecycle.is_stopped() {
                self.stop(ctx, index, None);
            }
        }
        self.gc.remove_slot(ctx, slot);
    }

    /// Returns whether a channel of `slot` is in memory, or a request may still load rows of the slot.
    #[must_use]
    pub fn uses_slot(&self, ctx: &Ctx, slot: SlotId) -> bool {
        self.activations.indexes_in(slot).next().is_some()
            || self.reads.uses_slot(ctx, slot)
            || self.has_contact_check_in(ctx, slot)
    }
}
