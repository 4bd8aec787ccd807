//! Prepares the channels of a slot for a transfer of the slot's leadership (cluster-and-raft 4.23).
//!
//! The old leader quiesces the channels if it has time. The new leader activates a channel immediately when a request
//! needs it. It activates the remaining [dirty](super::dirty) channels, which were not quiesced, at a limited rate.

use super::{Channel, Channels};
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::limits;
use crate::map::BTreeSet;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::slot::Slots;
use alloc::vec::Vec;

impl Channels {
    /// Returns the slots that have an unacked SEND or a message that is not pushed yet. Scans all channels.
    #[must_use]
    pub fn busy_slots(&self) -> BTreeSet<SlotId> {
        let idle = |c: &Channel| {
            c.admission.is_empty()
                && c.append_state.is_empty()
                && c.directory.pending_ack_count() == 0
                && c.outgoing.is_drained()
        };
        self.slab.iter().filter(|(_, c)| !idle(c)).map(|(_, c)| c.slot).collect()
    }

    /// Returns whether the replica `member` is more than `limits::BALANCE_LAG_MAX` entries behind in any channel of
    /// `slot` that is not quiesced. Scans all channels.
    #[must_use]
    pub fn is_member_lagging(&self, slot: SlotId, member: Replica) -> bool {
        let mut groups = self.slab.iter().filter(|(_, c)| c.slot == slot).filter_map(|(_, c)| c.group.as_ref());
        groups.any(|g| {
            !g.is_quiesced()
                && g.peer_durable(member).is_some_and(|durable| durable.index + limits::BALANCE_LAG_MAX < g.hw())
        })
    }

    /// Immediately quiesces the channels of `slot` that have no pending work.
    ///
    /// The slot's next leader then does not have to elect leaders for them or redeliver their last messages.
    pub fn quiesce_slot(&mut self, ctx: &mut Ctx, slots: &mut Slots, slot: SlotId) {
        let led = self.slab.iter().filter(|(_, c)| c.slot == slot && c.leading && c.head.is_dirty());
        for index in led.map(|(index, _)| index).collect::<Vec<_>>() {
            if let Some(group) = self.slab.get_mut(index).and_then(|c| c.group.as_mut()) {
                group.quiesce_soon();
                self.step(ctx, slots, index as u32, Input::Tick);
            }
        }
    }
}
