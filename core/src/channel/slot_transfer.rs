//! The channels of a slot whose leader changes (cluster-and-raft 4.23). The old leader lets them settle if it has the time. The new one
//! takes up those that somebody wants at once, and the [dirty](super::dirty) ones at a pace.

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
    /// Slots in which a SEND is not answered, or a message not pushed. Looks at all channels.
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

    /// Whether that member lacks much of an active channel of the slot. Looks at all channels.
    #[must_use]
    pub fn is_member_lagging(&self, slot: SlotId, member: Replica) -> bool {
        let mut groups = self.slab.iter().filter(|(_, c)| c.slot == slot).filter_map(|(_, c)| c.group.as_ref());
        groups.any(|g| {
            !g.is_quiesced()
                && g.peer_durable(member).is_some_and(|durable| durable.index + limits::BALANCE_LAG_MAX < g.hw())
        })
    }

    /// Those of the slot that owe nothing settle now: its next leader neither elects them nor pushes their last messages again.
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
