//! The barrier that a slot passes before it leaves a joint configuration (cluster-and-raft 4.18, R4).
//!
//! Suppose that a message is on A and C, and D replaces C. Without a barrier, B and D would be a quorum that has never
//! seen the message. Once the joint configuration is committed, the leader therefore runs two stages of new passes:
//!
//! 1. *Collect*: passes complete with a majority of the old voters.
//! 2. *Distribute*: passes that start after stage 1 complete with a majority of the new voters, and with each
//!    *newcomer* (a new voter that is not an old voter) that is available and is still in the slot's target.
//!
//! The leader counts toward a majority without a pass, if it is one of these voters. A new leader starts again.
//!
//! The majorities are counted per channel. A pass that has only a few *unresolved* channels left, such as unreadable
//! ones, counts for all other channels. The wait for a newcomer needs a complete pass.
//!
//! # Why this is safe
//!
//! Call an entry *old* if a leader commits it without a majority of the new voters, now or later. Only the old entries
//! matter. Each of them is on a majority of the old voters, by its commit or by the previous barrier. These voters
//! stored it before they entered this leader's epoch (R1), or before the joint configuration was appended (R3).
//!
//! **A complete pass leaves each old entry of either replica on the disks of both.** A replica lists its head rows only
//! in the leader's epoch, so the rows cover its old entries. The scan merges both lists, and so also finds a channel
//! for which the leader has no row. For each channel, one of these cases applies:
//!
//! - Both logs are quiesced with the same end, so they are equal. Each replica syncs before it returns its last page.
//!   A restart in between ends the pass, because the link closes.
//! - Both are quiesced or one is missing. The greater log is copied, and the target syncs it.
//! - The channel is active, dirty or diverged, and is delegated. The leader then leads the channel, so its log has all
//!   old entries (R2). The delegation ends when both replicas have the leader's log on disk, as far as it can be
//!   committed.
//! - A row is unreadable, or a copy or a delegation fails. The channel is unresolved until one of the other cases
//!   applies.
//!
//! No case depends on another channel. Once the scan has ended, the guarantee therefore holds for each resolved
//! channel. A channel that the leader cannot read is unresolved in every pass, so another replica must lead.
//!
//! Each old entry is on one of the voters that count for its channel in stage 1, so the leader has all of them on disk
//! after that stage. Stage 2 then puts them on a majority of the new voters. The stages must not overlap: the leader
//! may receive an entry from one replica after it has compared that channel with another one.
//!
//! Stage 1 needs the guarantee only for the leader's disk, so a one-way pass (`pass.rs`) counts for it. That pass skips
//! a copy only if the leader has the greater log, and a delegation only if the leader has its recovered log on disk.
//!
//! # Why this ends
//!
//! Each stage needs only a majority, and a pass does not wait for entries that are written after it has reached their
//! channel. The wait for the newcomers is not needed for safety. It keeps the number of copies from dropping when the
//! old replicas are deleted. If a newcomer runs out of space or is being repaired, the controller changes the target.
//! That ends the wait, and the old replicas are then kept until the slot has reached the new target.
//! The barrier also does not wait for a returning voter whose pass keeps failing
//! ([`BulkSync::is_stalled_former_voter`]).
//!
//! The server does not use the `Barrier` type of the Raft simulator. It needs memory for each channel, and the exact
//! end of each log, which the head row of a dirty channel does not have.

use super::{BulkSync, SyncEnv};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId};
use crate::map::{BTreeMap, BTreeSet};
use crate::raft::barrier::BarrierRound;
use crate::raft::config::{Config, Replica, has_majority};
use crate::router::Router;
use crate::slot::Slots;
use crate::time::Instant;
use alloc::vec::Vec;

/// The stage of a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BarrierStage {
    /// The leader obtains the entries of the old voters.
    Collect,
    /// The new voters obtain the entries of the leader.
    Distribute,
    /// The slot may leave the joint configuration.
    Passed,
}

/// The barrier of one slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotBarrier {
    /// The leadership and the joint configuration for which the barrier is valid.
    round: BarrierRound,
    stage: BarrierStage,
}

/// Returns the `voters` that are not done with all channels, or none if a majority is done with each channel.
/// `unresolved` returns the channels with which a voter is not done, or `None` if that voter counts for no channel.
pub(crate) fn missing_for_majority(
    voters: &[Replica],
    unresolved: impl Fn(Replica) -> Option<BTreeSet<ChannelKey>>,
) -> Vec<Replica> {
    let counted: BTreeMap<Replica, BTreeSet<ChannelKey>> =
        voters.iter().filter_map(|voter| Some((*voter, unresolved(*voter)?))).collect();
    let is_on_majority = |channel: &ChannelKey| {
        has_majority(voters, |voter| counted.get(&voter).is_some_and(|channels| !channels.contains(channel)))
    };
    let is_each_on_majority = counted.values().flatten().all(is_on_majority);
    if is_each_on_majority && has_majority(voters, |voter| counted.contains_key(&voter)) {
        return Vec::new();
    }
    voters.iter().copied().filter(|voter| !counted.get(voter).is_some_and(BTreeSet::is_empty)).collect()
}

fn is_newcomer(config: &Config, member: Replica) -> bool {
    config.voters.contains(&member) && !config.voters_out.contains(&member)
}

impl BulkSync {
    /// Returns whether `slot` may leave its joint configuration.
    pub fn is_barrier_passed(&self, slots: &Slots, slot: SlotId) -> bool {
        self.barrier_stage(slots, slot) == Some(BarrierStage::Passed)
    }

    /// Returns the voters whose passes the barrier of `slot` waits for. Empty if the slot has no barrier in progress.
    pub fn barrier_waits_for(&self, ctx: &Router, slots: &Slots, slot: SlotId) -> Vec<Replica> {
        let (Some(stage), Some(config)) = (self.barrier_stage(slots, slot), slots.membership(slot)) else {
            return Vec::new();
        };
        let unresolved = |voter: Replica| {
            if voter == ctx.replica() {
                return Some(BTreeSet::new());
            }
            let replica = self.replicas.get(&(slot, voter))?;
            if stage == BarrierStage::Collect {
                return replica.uncollected_barrier_channels();
            }
            replica.unresolved_barrier_channels()
        };
        match stage {
            BarrierStage::Collect => missing_for_majority(&config.voters_out, unresolved),
            BarrierStage::Distribute => {
                let missing = missing_for_majority(&config.voters, unresolved);
                if !missing.is_empty() {
                    return missing;
                }
                let pending = self.replicas_of(slot).filter(|r| !r.has_completed_barrier_pass());
                let available = pending.filter(|r| r.is_available(ctx, slots)).map(|r| r.member);
                let placement = ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
                let is_in_target = |member: &Replica| placement.is_some_and(|p| p.target.voters.contains(member));
                let newcomers = available.filter(|member| is_newcomer(config, *member) && is_in_target(member));
                newcomers.filter(|member| !self.is_stalled_former_voter(ctx, slot, *member)).collect()
            }
            BarrierStage::Passed => Vec::new(),
        }
    }

    /// Returns whether `member` was a voter when the move of `slot` started, and its pass keeps failing.
    ///
    /// A newer target can make such a member a voter again before it has deleted its replica. Unlike an empty replica,
    /// it may have unreadable channels, so its pass may never complete. The move therefore treats it like a voter that
    /// has stayed: it counts only toward the majorities of the channels that it has resolved.
    pub fn is_stalled_former_voter(&self, ctx: &Ctx, slot: SlotId, member: Replica) -> bool {
        let placement = ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
        let is_former_voter = placement.is_some_and(|placement| placement.moving_from.contains(&member));
        is_former_voter && self.is_stalled(ctx, slot, member)
    }

    /// Returns the stage of the barrier of `slot`, or `None` if its current round has no barrier.
    fn barrier_stage(&self, slots: &Slots, slot: SlotId) -> Option<BarrierStage> {
        let round = slots.group(slot)?.barrier_round()?;
        self.barriers.get(&slot).filter(|barrier| barrier.round == round).map(|barrier| barrier.stage)
    }

    /// Starts the barrier of `slot` if its joint configuration is committed, or drops a barrier that is obsolete.
    pub(super) fn update_barrier(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId) {
        let Some(group) = slots.group(slot) else { return };
        match group.barrier_round() {
            None => _ = self.barriers.remove(&slot),
            Some(round) if self.barrier_stage(slots, slot).is_none() => {
                self.enter_stage(ctx, slot, group.membership(), SlotBarrier { round, stage: BarrierStage::Collect });
            }
            Some(_) => {}
        }
    }

    /// Advances each barrier whose stage has all the passes that it needs.
    pub(super) fn advance_barriers(&mut self, env: &mut SyncEnv) {
        for (slot, SlotBarrier { round, .. }) in self.barriers.clone() {
            while let Some(stage) = self.barrier_stage(env.slots, slot).filter(|stage| *stage != BarrierStage::Passed)
                && self.barrier_waits_for(env.ctx, env.slots, slot).is_empty()
                && let Some(config) = env.slots.membership(slot)
            {
                let stage =
                    if stage == BarrierStage::Collect { BarrierStage::Distribute } else { BarrierStage::Passed };
                env.ctx.counters.bulk_sync.sync_barriers_passed += u64::from(stage == BarrierStage::Passed);
                self.enter_stage(env.ctx, slot, config, SlotBarrier { round, stage });
            }
        }
    }

    /// Stores `barrier`, and requests the passes of its stage. No earlier pass counts for that stage.
    fn enter_stage(&mut self, ctx: &mut Ctx, slot: SlotId, config: &Config, barrier: SlotBarrier) {
        self.barriers.insert(slot, barrier);
        let voters: &[Replica] = match barrier.stage {
            BarrierStage::Collect => &config.voters_out,
            BarrierStage::Distribute => &config.voters,
            BarrierStage::Passed => &[],
        };
        for (_, replica) in self.replicas.iter_mut().filter(|((other, _), _)| *other == slot) {
            if voters.contains(&replica.member) {
                // The passes with the newcomers are due first, because they often make the other passes unnecessary.
                let at = if is_newcomer(config, replica.member) { Instant(0) } else { ctx.now.mono };
                replica.request_barrier_pass(at);
            } else {
                replica.cancel_barrier_pass(ctx);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    #[test]
    fn voters_are_missing_only_without_a_majority() {
        let missing = |count: u16, done: &[u16]| {
            let voters: Vec<Replica> = (1..=count).map(|n| Replica { node: NodeId(n), ..Replica::default() }).collect();
            let missing = missing_for_majority(&voters, |voter| done.contains(&voter.node.0).then(BTreeSet::new));
            missing.iter().map(|voter| voter.node.0).collect::<Vec<u16>>()
        };
        assert!(missing(1, &[1]).is_empty() && missing(3, &[1, 3]).is_empty() && missing(5, &[1, 2, 5]).is_empty());
        assert_eq!(missing(2, &[1]), [2]);
        assert_eq!(missing(3, &[1, 4]), [2, 3]);
        assert_eq!(missing(5, &[1, 2]), [3, 4, 5]);
    }

    #[test]
    fn majority_is_counted_per_channel() {
        // Each voter has at most one unresolved channel. An empty ID stands for none.
        let missing = |ids: [Option<&'static str>; 3]| {
            let voters: Vec<Replica> = (1..=3).map(|n| Replica { node: NodeId(n), ..Replica::default() }).collect();
            let missing = missing_for_majority(&voters, |voter| {
                let id = ids[usize::from(voter.node.0) - 1]?;
                Some((!id.is_empty()).then(|| ChannelKey { id: id.into(), kind: 2 }).into_iter().collect())
            });
            missing.iter().map(|voter| voter.node.0).collect::<Vec<u16>>()
        };
        assert!(missing([Some(""), Some("a"), Some("b")]).is_empty());
        assert_eq!(missing([Some(""), Some("a"), Some("a")]), [2, 3]);
        assert_eq!(missing([Some(""), Some("a"), None]), [2, 3]);
    }
}
