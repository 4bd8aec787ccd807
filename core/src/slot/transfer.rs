//! What the replicas of slots do when a leader is lost or gives way (cluster-and-raft 4.23). `shard/transfer.rs` decides when one does.

use super::Slots;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::limits;
use crate::raft::config::Replica;
use crate::raft::fast_election::CampaignOrder;
use crate::raft::group::Input;
use alloc::vec::Vec;

/// It alternates among the slots that prefer one node, so that the others share them.
fn campaign_order(ctx: &Ctx, id: SlotId) -> CampaignOrder {
    let nth = usize::from(id.0) / ctx.config.replicas.len().max(1);
    if nth.is_multiple_of(2) { CampaignOrder::Ascending } else { CampaignOrder::Descending }
}

impl Slots {
    /// The link to this member broke: slots that it led elect at once.
    pub fn on_peer_down(&mut self, ctx: &mut Ctx, peer: Replica) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            let order = campaign_order(ctx, SlotId(id));
            self.step(ctx, id, Input::PeerDown { peer, order });
        }
    }

    /// The process stops: no slot stands any more.
    pub fn stop_campaigning(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.shutting_down = true);
    }

    /// The other voters, in the order in which they succeed this one: the preferred one first.
    #[must_use]
    pub fn successors(ctx: &Ctx, id: SlotId) -> Vec<Replica> {
        let mut others = ctx.config.voters(id, ctx.store);
        others.retain(|r| *r != ctx.replica());
        if campaign_order(ctx, id) == CampaignOrder::Descending {
            others.reverse();
        }
        others.sort_by_key(|r| Some(*r) != ctx.config.preferred_leader(id));
        others
    }

    /// Whether the slot is led here, and that member answers and lacks little of its log.
    #[must_use]
    pub fn is_caught_up(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let Some(group) = self.slots.get(&id.0).and_then(|slot| slot.group.as_ref()) else { return false };
        group.is_caught_up(member)
            && group.peer_last_seen(member).is_some_and(|at| ctx.now.mono.since(at) < limits::SUCCESSOR_CONTACT_TIMEOUT)
    }

    /// Whether entries of the slot are not applied yet.
    #[must_use]
    pub fn is_applying(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| !slot.queue.is_empty())
    }

    /// Whether SENDs go back to their owners, because the slot is about to be led elsewhere.
    #[must_use]
    pub fn is_redirecting_sends(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| slot.redirects_sends)
    }

    /// They do from now on, until [`Self::finish_transfer`].
    pub fn start_redirecting_sends(&mut self, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id.0) {
            slot.redirects_sends = true;
        }
    }

    /// The slot takes no more commands, and `target` stands once it has all of them.
    pub fn start_transfer(&mut self, ctx: &mut Ctx, id: SlotId, target: Replica) {
        // Proposals are numbered from 1.
        self.step(ctx, id.0, Input::Transfer { ctx: 0, target });
    }

    /// If the slot is still led here, it takes everything again.
    pub fn finish_transfer(&mut self, ctx: &mut Ctx, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        slot.redirects_sends = false;
        if let Some(group) = slot.group.as_mut().filter(|group| group.is_transferring()) {
            group.expire_transfer();
            self.step(ctx, id.0, Input::Tick);
        }
    }
}
