//! Prepares the channels of a slot for a transfer of the slot's leadership (cluster-and-raft 4.23).
//!
//! If there is time before the transfer, the old slot leader *quiesces* the channels: their Raft groups store their
//! final state and stop their timers. Channels that were not quiesced remain [dirty](super::dirty), and the new slot
//! leader must *activate* them (load them and recover their logs). It does so immediately for a channel that a request
//! needs, and at a limited rate for the others.

use crate::channel::limits;
use crate::channel::{Channel, Channels};
use crate::ids::SlotId;
use crate::raft::config::Replica;
use crate::raft::group::RaftGroup;
use crate::router::Router;
use crate::slot::Slots;
use alloc::vec::Vec;

impl Channels {
    /// Returns whether a channel of `slot` has an unacked SEND, a message whose push to the recipients is not
    /// complete, or offline tasks that wait to be proposed.
    #[must_use]
    pub fn is_slot_busy(&self, slot: SlotId) -> bool {
        let is_idle = |c: &Channel| c.write.is_idle() && c.fanout.is_drained() && !c.fanout.has_deferred_tasks();
        !self.activations.indexes_in(slot).all(|index| is_idle(&self.slab[index as usize]))
    }

    /// Returns whether the replica `member` is more than `limits::BALANCE_LAG_MAX` entries behind the commit index in
    /// any channel of `slot`. Considers only channels that this shard leads and that are not quiesced.
    #[must_use]
    pub fn is_member_lagging(&self, slot: SlotId, member: Replica) -> bool {
        self.groups_in(slot).any(|g| {
            !g.is_quiesced()
                && g.peer_durable(member).is_some_and(|durable| durable.index + limits::BALANCE_LAG_MAX < g.hw())
        })
    }

    /// Quiesces the channels of `slot` that this shard leads and that have no pending work, without waiting for their
    /// idle timeout.
    ///
    /// The slot's next leader then does not have to activate these channels or redeliver their last messages.
    pub fn quiesce_slot(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) {
        let is_led_and_dirty = |c: &Channel| c.replica.is_leader() && c.replica.head().is_dirty();
        let led = self.activations.indexes_in(slot).filter(|index| is_led_and_dirty(&self.slab[*index as usize]));
        for index in led.collect::<Vec<_>>() {
            self.quiesce(ctx, slots, index);
        }
    }

    /// Returns whether a channel of `slot` waits for a connected follower to acknowledge that it quiesces. The slot's
    /// next epoch would make the follower ignore the `Quiesce` message. A hung follower does not count.
    #[must_use]
    pub fn is_quiescing(&self, ctx: &Router, slot: SlotId, is_hung: impl Fn(Replica) -> bool) -> bool {
        self.groups_in(slot).flat_map(RaftGroup::quiescing_peers).any(|peer| ctx.is_linked_to(peer) && !is_hung(peer))
    }

    fn groups_in(&self, slot: SlotId) -> impl Iterator<Item = &RaftGroup> {
        self.activations.indexes_in(slot).filter_map(|index| self.slab[index as usize].replica.group())
    }
}
