//! Reports the replication state of a slot, to operators and to bulk sync.

use super::Slots;
use super::slots::SlotPhase;
use crate::ctx::Ctx;
use crate::ids::{Epoch, NodeId, SlotId};
use crate::raft::config::Replica;
use crate::status::{MoveProgress, SyncProgress};
use alloc::vec::Vec;

pub use wukong_api::status::SlotReport;

impl Slots {
    /// Returns the replication status of `slot`, or `None` if this shard does not lead it.
    ///
    /// `moving_to` is the target of the leadership transfer in progress, if any. `out_of_sync` comes from bulk sync,
    /// and `replica_move` from the mover.
    #[must_use]
    pub fn report(
        &self,
        ctx: &Ctx,
        slot: SlotId,
        moving_to: Option<NodeId>,
        out_of_sync: Vec<SyncProgress>,
        replica_move: Option<MoveProgress>,
    ) -> Option<SlotReport> {
        let epoch = self.leader_epoch(slot)?;
        let group = self.group(slot)?;
        let me = ctx.replica();
        let config = group.membership();
        let nodes = |members: &[Replica]| members.iter().map(|member| member.node).collect();
        let behind = config.voters.iter().filter(|r| **r != me && !self.is_caught_up(ctx, slot, **r));
        Some(SlotReport {
            slot,
            leader: me.node,
            epoch,
            committed: group.hw(),
            voters: nodes(&config.voters),
            behind: behind.map(|r| r.node).collect(),
            moving_to,
            out_of_sync,
            learners: nodes(&config.learners),
            voters_out: nodes(&config.voters_out),
            replica_move,
        })
    }

    /// Returns the epoch in which this shard leads and serves the slot, or `None` if it does not. Unlike
    /// [`Self::leader_epoch`], this also applies to the cluster slot.
    #[must_use]
    pub fn serving_epoch(&self, id: SlotId) -> Option<Epoch> {
        Some(self.slots.get(&id.0).filter(|slot| slot.phase == SlotPhase::Serving)?.group.as_ref()?.epoch())
    }

    /// Returns the epoch of the local replica, or `None` if it is missing, loading or stopped.
    #[must_use]
    pub fn running_epoch(&self, id: SlotId) -> Option<Epoch> {
        let slot =
            self.slots.get(&id.0).filter(|slot| matches!(slot.phase, SlotPhase::Running | SlotPhase::Serving))?;
        Some(slot.group.as_ref()?.epoch())
    }

    /// Returns `false` if this shard leads the slot and `member` is unresponsive or is installing a snapshot.
    #[must_use]
    pub fn is_replicating(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let mut installing = self.slots.get(&id.0).into_iter().flat_map(|slot| &slot.snapshot_followers);
        !self.is_unresponsive(ctx, id, member) && installing.all(|(follower, _)| *follower != member)
    }
}
