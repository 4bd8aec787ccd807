//! What the replicas of slots do when a leader is lost or gives way (cluster-and-raft 4.23). `shard/transfer.rs` decides when one does.

use super::Slots;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::limits;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::raft::succession::Order;
use alloc::vec::Vec;

/// It alternates among the slots that prefer one node, so that the others share them.
fn order(ctx: &Ctx, id: SlotId) -> Order {
    let nth = usize::from(id.0) / ctx.config.replicas.len().max(1);
    if nth.is_multiple_of(2) { Order::Ascending } else { Order::Descending }
}

impl Slots {
    /// The link to this member broke: slots that it led elect at once.
    pub fn on_peer_down(&mut self, ctx: &mut Ctx, peer: Replica) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            let order = order(ctx, SlotId(id));
            self.step(ctx, id, Input::PeerDown { peer, order });
        }
    }

    /// The process stops: no slot stands any more.
    pub fn retire(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.retired = true);
    }

    /// The other voters, in the order in which they succeed this one: the preferred one first.
    #[must_use]
    pub fn successors(ctx: &Ctx, id: SlotId) -> Vec<Replica> {
        let mut others = ctx.config.voters(id, ctx.store);
        others.retain(|r| *r != ctx.replica());
        if order(ctx, id) == Order::Descending {
            others.reverse();
        }
        others.sort_by_key(|r| Some(*r) != ctx.config.preferred(id));
        others
    }

    /// Whether the slot is led here, and that member answers and lacks little of its log.
    #[must_use]
    pub fn keeps_up(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let Some(group) = self.slots.get(&id.0).and_then(|slot| slot.group.as_ref()) else { return false };
        group.caught_up(member)
            && group.heard(member).is_some_and(|at| ctx.now.mono.since(at) < limits::SUCCESSOR_HEARD)
    }

    /// Whether entries of the slot are not applied yet.
    #[must_use]
    pub fn is_applying(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| !slot.queue.is_empty())
    }

    /// Whether SENDs go back to their owners, because the slot is about to be led elsewhere.
    #[must_use]
    pub fn returns_sends(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| slot.returns_sends)
    }

    /// They do from now on, until [`Self::end_transfer`].
    pub fn return_sends(&mut self, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id.0) {
            slot.returns_sends = true;
        }
    }

    /// The slot takes no more commands, and `target` stands once it has all of them.
    pub fn transfer(&mut self, ctx: &mut Ctx, id: SlotId, target: Replica) {
        // Proposals are numbered from 1.
        self.step(ctx, id.0, Input::Transfer { ctx: 0, target });
    }

    /// If the slot is still led here, it takes everything again.
    pub fn end_transfer(&mut self, ctx: &mut Ctx, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        slot.returns_sends = false;
        if let Some(group) = slot.group.as_mut().filter(|group| group.is_stopped()) {
            group.expire_transfer();
            self.step(ctx, id.0, Input::Time);
        }
    }
}
