//! Passes the changes of slot replicas to the other state machines: new Raft configurations, and deleted replicas.

use super::Shard;

impl Shard {
    /// Dispatches the output queues of `Slots` that concern the members of slots.
    pub(super) fn on_replica_events(&mut self) {
        for slot in core::mem::take(&mut self.slots.closed) {
            self.channels.on_replica_closed(&mut self.ctx, &mut self.slots, slot);
        }
        for slot in core::mem::take(&mut self.slots.config_changed) {
            self.follow_config(slot);
        }
        if !core::mem::take(&mut self.slots.deleted).is_empty() {
            self.report_soon();
        }
    }
}
