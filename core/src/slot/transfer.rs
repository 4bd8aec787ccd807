//! Slot failover and leadership transfer (cluster-and-raft 4.23). `shard/transfer.rs` decides when to transfer a slot.

use super::Slots;
use super::limits;
use super::slots::SlotPhase;
use crate::ctx::Ctx;
use crate::ids::{Position, SlotId};
use crate::raft::config::Replica;
use crate::raft::fast_election::CampaignOrder;
use crate::raft::group::Input;
use crate::router::Router;
use crate::time::Instant;
use alloc::vec::Vec;

/// Detects that the process or the disk of a transfer's target hangs.
#[derive(Clone, Copy, Debug)]
pub struct TargetProgress {
    /// The target's durable position at the last check, or `None` before the first one.
    durable: Option<Position>,
    /// The last time at which the target has responded, and had stored either more of the log or all of it.
    progressed_at: Instant,
    checked_at: Instant,
}

impl TargetProgress {
    /// Creates the state for a transfer that starts at `now`.
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self { durable: None, progressed_at: now, checked_at: now }
    }

    /// Records the progress of `target`. Returns `true` if this replica still leads the slot and the target hangs.
    pub fn detect_hang(&mut self, slots: &Slots, id: SlotId, target: Replica, now: Instant) -> bool {
        let Some(group) = slots.group(id).filter(|group| group.is_leader()) else { return false };
        // A leader that was stalled itself has sent no heartbeats and read no responses, so the wait starts again.
        if now.since(core::mem::replace(&mut self.checked_at, now)) >= limits::SUCCESSOR_CONTACT_TIMEOUT / 2 {
            self.progressed_at = now;
        }
        let previous = core::mem::replace(&mut self.durable, group.peer_durable(target));
        if let Some(seen_at) = group.peer_last_seen(target)
            && (self.durable != previous || self.durable == Some(group.log().end()))
        {
            self.progressed_at = self.progressed_at.max(seen_at);
        }
        now.since(self.progressed_at) >= limits::SUCCESSOR_CONTACT_TIMEOUT
    }
}

/// Returns the order in which the voters campaign when the slot's leader fails.
///
/// Each slot has a *preferred leader*, which leads it in a healthy cluster. Among the slots that have the same
/// preferred leader, the order alternates between ascending and descending node id. When that leader fails, its slots
/// therefore do not all move to the same node.
fn campaign_order(ctx: &Ctx, id: SlotId) -> CampaignOrder {
    let nth = usize::from(id.0) / ctx.config.admitted_nodes().count().max(1);
    if nth.is_multiple_of(2) { CampaignOrder::Ascending } else { CampaignOrder::Descending }
}

impl Slots {
    /// Notifies all slots that the link to `peer` is down. The slots that `peer` led hold an election without waiting
    /// for the election timeout.
    pub fn on_peer_down(&mut self, ctx: &mut Router, peer: Replica) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            let order = campaign_order(ctx, SlotId(id));
            self.step(ctx, id, Input::PeerDown { peer, order });
        }
    }

    /// Prevents all slots from campaigning, because the process is shutting down.
    pub fn stop_campaigning(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.shutting_down = true);
    }

    /// Starts the election timers again, after this node's settings have prevented campaigns.
    pub fn resume_campaigning(&mut self, ctx: &mut Router) {
        let running = self.slots.values().filter(|slot| slot.phase == SlotPhase::Running);
        for id in running.map(|slot| slot.id).collect::<Vec<_>>() {
            self.step(ctx, id.0, Input::Tick);
        }
    }

    /// Sets whether the slot's replica leaves elections to the other voters, because this node is impaired.
    pub fn set_yielding(&mut self, ctx: &mut Router, id: SlotId, yielding: bool) {
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        if core::mem::replace(&mut slot.yielding, yielding) && !yielding {
            // Start the election timer again.
            self.step(ctx, id.0, Input::Tick);
        }
    }

    /// Applies the result of the store check to the replicas that are a quorum by themselves. In an older copy of the
    /// store, such a replica would acknowledge writes that the slot's current voters never get.
    pub fn set_store_verified(&mut self, ctx: &mut Router, is_verified: bool) {
        ctx.health.is_store_verified = is_verified;
        let running = self.slots.values().filter(|slot| matches!(slot.phase, SlotPhase::Running | SlotPhase::Serving));
        let ids: Vec<SlotId> = running.filter(|slot| slot.is_only_voter(ctx)).map(|slot| slot.id).collect();
        for id in ids {
            // The step makes the replica campaign or resign.
            self.step(ctx, id.0, Input::Tick);
        }
    }

    /// Makes this replica step down if it is the slot's Raft leader. This needs no disk access.
    pub fn resign(&mut self, ctx: &mut Router, id: SlotId) {
        if self.leader(id) == Some(ctx.replica()) {
            self.step(ctx, id.0, Input::Resign);
        }
    }

    /// Returns the slot's other voters in the order in which they should take over leadership. The preferred leader
    /// comes first. Retired stores and the outgoing voters of a joint configuration are omitted.
    #[must_use]
    pub fn successors(&self, ctx: &Ctx, id: SlotId) -> Vec<Replica> {
        let mut others = self.membership(id).map(|config| config.voters.clone()).unwrap_or_default();
        others.retain(|r| *r != ctx.replica() && ctx.config.admitted_nodes().any(|record| record.replica == *r));
        if campaign_order(ctx, id) == CampaignOrder::Descending {
            others.reverse();
        }
        others.sort_by_key(|r| Some(*r) != ctx.config.preferred_leader(id));
        others
    }

    /// Returns `true` if this shard leads the slot, and `member` has responded recently and has replicated nearly all
    /// of the log.
    #[must_use]
    pub fn is_caught_up(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let Some(group) = self.slots.get(&id.0).and_then(|slot| slot.group.as_ref()) else { return false };
        group.is_caught_up(member)
            && group.peer_last_seen(member).is_some_and(|at| ctx.now.mono.since(at) < limits::SUCCESSOR_CONTACT_TIMEOUT)
    }

    /// Returns `true` if the slot has log entries that are not applied yet.
    #[must_use]
    pub fn is_applying(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| !slot.queue.is_empty())
    }

    /// Returns `true` if the slot rejects SENDs because its leadership is being transferred. See
    /// [`Self::start_redirecting_sends`].
    #[must_use]
    pub fn is_redirecting_sends(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| slot.redirects_sends)
    }

    /// Makes the slot return each SEND to the shard that holds the sender's connection. That shard resends the SEND
    /// later. The slot keeps returning SENDs until [`Self::finish_transfer`] is called.
    pub fn start_redirecting_sends(&mut self, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id.0) {
            slot.redirects_sends = true;
        }
    }

    /// Starts a leadership transfer. The slot rejects new proposals, and `target` campaigns once it has the complete
    /// log.
    pub fn start_transfer(&mut self, ctx: &mut Router, id: SlotId, target: Replica) {
        // The Raft group reports the result under this `ctx` number. 0 cannot be confused with a proposal, because
        // proposals are numbered from 1.
        self.step(ctx, id.0, Input::Transfer { ctx: 0, target });
    }

    /// Ends a completed or failed transfer. If this shard is still the leader, the slot accepts proposals and SENDs
    /// again.
    pub fn finish_transfer(&mut self, ctx: &mut Router, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        slot.redirects_sends = false;
        if let Some(group) = slot.group.as_mut().filter(|group| group.is_transferring()) {
            group.expire_transfer();
            self.step(ctx, id.0, Input::Tick);
        }
    }
}
