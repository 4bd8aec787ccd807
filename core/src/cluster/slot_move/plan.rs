//! Decides the next action of a move. These functions change nothing, so they also describe the move to operators.

use super::{LedSlot, Mover};
use crate::cluster::bulk_sync::{BulkSync, missing_for_majority};
use crate::ids::SlotId;
use crate::raft::config::{ConfChange, Config, Replica};
use crate::router::Router;
use crate::slot::Slots;
use crate::status::{MoveProgress, MoveStage, MoveWait};
use crate::store::topology::SlotTarget;
use alloc::vec::Vec;

/// The parts of the shard on which a move depends.
#[derive(Clone, Copy)]
pub struct MoveEnv<'a> {
    /// The shard's clock, topology and links.
    pub ctx: &'a Router,
    /// The shard's slot replicas.
    pub slots: &'a Slots,
    /// The state of the other replicas of the slots that the shard leads.
    pub bulk_sync: &'a BulkSync,
}

/// The next action of a slot's leader in a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveAction {
    /// Copy this target from the topology into the slot's log.
    SetTarget(SlotTarget),
    /// Propose this membership change.
    Change(ConfChange),
    /// Wait until a target is applied or a membership change is committed.
    AwaitCommit,
    /// Wait for these members in this stage.
    AwaitMembers(MoveStage, Vec<Replica>),
}

/// Returns the change that moves `config` toward `target`, or `None` if it has exactly those members. `config` must not
/// be joint.
///
/// The learners change first, because the change of the voters may have to wait for a long time. A voter that must
/// become a learner is removed and then added again.
pub(super) fn next_change(config: &Config, target: &SlotTarget) -> Option<ConfChange> {
    let mut wanted = target.voters.iter().chain(&target.learners).copied();
    if let Some(obsolete) = config.learners.iter().find(|learner| wanted.clone().all(|member| member != **learner)) {
        return Some(ConfChange::RemoveLearner(*obsolete));
    }
    if let Some(missing) = wanted.find(|member| !config.is_member(*member)) {
        return Some(ConfChange::AddLearner(missing));
    }
    let [current, voters] = [&config.voters, &target.voters].map(|voters| {
        let mut sorted = voters.clone();
        sorted.sort_unstable();
        sorted
    });
    (voters != current).then_some(ConfChange::ReplaceVoters(voters))
}

impl<'a> MoveEnv<'a> {
    /// Returns the target of `slot` in the topology, if it is newer than the slot's own row.
    fn newer_target(self, slot: SlotId, led: &LedSlot) -> Option<&'a SlotTarget> {
        let target = &self.ctx.config.topology.as_ref()?.placement(slot)?.target;
        (target.version > led.target.as_ref().map_or(0, |row| row.version)).then_some(target)
    }

    /// Returns the members for which `config` must wait before `voters` replace its voters.
    ///
    /// A joint configuration cannot be canceled, and needs a majority of both halves for every commit. It therefore
    /// starts only when all newcomers are in sync, and each channel is collected from the old majority and in sync on
    /// the new one. For the exception, see [`BulkSync::is_stalled_former_voter`].
    fn unready_members(self, slot: SlotId, config: &Config, voters: &[Replica]) -> Vec<Replica> {
        let Self { ctx, slots, bulk_sync } = self;
        let is_caught_up = |member: Replica| member == ctx.replica() || slots.is_caught_up(ctx, slot, member);
        let unresolved = |member| bulk_sync.unresolved_channels(ctx, slot, member).filter(|_| is_caught_up(member));
        let uncollected = |member| bulk_sync.uncollected_channels(ctx, slot, member).filter(|_| is_caught_up(member));
        let is_ready = |member: Replica| {
            unresolved(member).is_some_and(|channels| channels.is_empty())
                || (slots.is_caught_up(ctx, slot, member) && bulk_sync.is_stalled_former_voter(ctx, slot, member))
        };
        let mut unready = missing_for_majority(&config.voters, uncollected);
        unready.extend(missing_for_majority(voters, unresolved));
        unready.extend(voters.iter().copied().filter(|voter| !config.is_voter(*voter) && !is_ready(*voter)));
        unready.sort_unstable();
        unready.dedup();
        unready
    }

    fn wait_reason(self, slot: SlotId, member: Replica) -> MoveWait {
        let Self { ctx, slots, bulk_sync } = self;
        if !ctx.is_linked_to(member) || slots.is_unresponsive(ctx, slot, member) {
            MoveWait::Unreachable
        } else if !slots.is_caught_up(ctx, slot, member) {
            MoveWait::CatchingUp
        } else if bulk_sync.is_stalled(ctx, slot, member) {
            MoveWait::Stalled
        } else {
            MoveWait::Syncing
        }
    }
}

impl Mover {
    /// Returns the next action for `slot`, or `None` if this shard does not lead it or the slot is not moving.
    pub fn next_action(&self, env: MoveEnv, slot: SlotId) -> Option<MoveAction> {
        let led = self.led_slot(env.slots, slot)?;
        let group = env.slots.group(slot)?;
        let config = group.membership();
        let newer = env.newer_target(slot, led);
        if let Some(target) = newer.filter(|target| target.version > led.proposed_version) {
            return Some(MoveAction::SetTarget(target.clone()));
        }
        if !group.is_config_committed() {
            return Some(MoveAction::AwaitCommit);
        }
        if config.is_joint() {
            // The cluster slot has no channels.
            let is_passed =
                env.ctx.config.cluster_slot() == Some(slot) || env.bulk_sync.is_barrier_passed(env.slots, slot);
            return Some(if is_passed {
                MoveAction::Change(ConfChange::LeaveJoint)
            } else {
                MoveAction::AwaitMembers(MoveStage::Barrier, env.bulk_sync.barrier_waits_for(env.ctx, env.slots, slot))
            });
        }
        if newer.is_some() {
            return Some(MoveAction::AwaitCommit);
        }
        let verification = self.awaited_verification(env, slot).map(|scope| {
            let reader = env.bulk_sync.verification_reader(slot);
            MoveAction::AwaitMembers(MoveStage::Verifying, reader.map_or(scope.replicas, |reader| alloc::vec![reader]))
        });
        let Some(change) = next_change(config, led.target.as_ref()?) else {
            let is_moving = env.ctx.config.topology.as_ref()?.placement(slot)?.is_moving();
            return verification.filter(|_| is_moving);
        };
        let unready = match &change {
            ConfChange::ReplaceVoters(voters) => env.unready_members(slot, config, voters),
            _ => Vec::new(),
        };
        Some(if unready.is_empty() {
            verification.unwrap_or(MoveAction::Change(change))
        } else {
            MoveAction::AwaitMembers(MoveStage::Copying, unready)
        })
    }

    /// Returns the progress of the move of `slot`, or `None` if [`Self::next_action`] has no action for it.
    /// `is_transferring` is `true` during a transfer of the slot's leadership.
    pub fn progress(&self, env: MoveEnv, slot: SlotId, is_transferring: bool) -> Option<MoveProgress> {
        let action = self.next_action(env, slot)?;
        let led = self.led_slot(env.slots, slot)?;
        let (stage, members) = match action {
            _ if is_transferring => (MoveStage::Transferring, Vec::new()),
            MoveAction::AwaitMembers(stage, members) => (stage, members),
            _ => (MoveStage::Configuring, Vec::new()),
        };
        let target = env.newer_target(slot, led).or(led.target.as_ref())?;
        let is_corrupt = self.verify_result(env, slot).is_some_and(|result| !result.is_readable);
        let reason = |member: Replica| match stage {
            MoveStage::Verifying if is_corrupt => MoveWait::Corrupt,
            MoveStage::Verifying
                if member == env.ctx.replica() || env.bulk_sync.verification_reader(slot) == Some(member) =>
            {
                MoveWait::Reading
            }
            _ => env.wait_reason(slot, member),
        };
        Some(MoveProgress {
            target: target.voters.iter().map(|voter| voter.node).collect(),
            stage,
            waits_for: members.into_iter().map(|member| (member.node, reason(member))).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, StoreId};

    fn subset(mask: u8) -> Vec<Replica> {
        let nodes = (0..4).filter(|n| mask & (1 << n) != 0);
        nodes.map(|n| Replica { node: NodeId(n), store: StoreId(n.into()) }).collect()
    }

    fn sorted(mut members: Vec<Replica>) -> Vec<Replica> {
        members.sort_unstable();
        members
    }

    /// Covers all pairs of configuration and target among four replicas.
    #[test]
    fn changes_are_valid_and_reach_the_target_with_one_joint_configuration() {
        let pairs = (1..16_u8).flat_map(|voters| (0..16_u8).map(move |learners| (voters, learners)));
        let all: Vec<(u8, u8)> = pairs.filter(|(voters, learners)| voters & learners == 0).collect();
        for (from, to) in all.iter().flat_map(|from| all.iter().map(move |to| (from, to))) {
            let mut config = Config { learners: subset(from.1), ..Config::with_voters(subset(from.0)) };
            // The voters of a target are in order of preference, which must cause no change.
            let voters = subset(to.0).into_iter().rev().collect();
            let (target, mut joint_count) = (SlotTarget { version: 1, voters, learners: subset(to.1) }, 0);
            while let Some(change) = next_change(&config, &target) {
                config = config.apply_change(&change).expect("the change must be valid");
                if let Some(left) = config.apply_change(&ConfChange::LeaveJoint) {
                    (config, joint_count) = (left, joint_count + 1);
                }
                assert!(config.version <= 8, "{from:?} does not reach {to:?}");
            }
            assert_eq!((config.voters, sorted(config.learners)), (subset(to.0), subset(to.1)));
            assert_eq!(joint_count, u8::from(from.0 != to.0));
        }
    }
}
