//! Restates the preconditions of each stage of a move, and checks them when the leader acts.

use super::{MoveAction, MoveEnv, Mover};
use crate::ids::SlotId;
use crate::instrument::is_majority;
use crate::raft::config::{ConfChange, Replica};

fn is_same_set(a: &[Replica], b: &[Replica]) -> bool {
    a.len() == b.len() && a.iter().all(|member| b.contains(member))
}

impl Mover {
    /// Checks the `action` that the leader of `slot` is about to perform, and the target that it reports as reached.
    pub fn check_action(&self, env: MoveEnv, slot: SlotId, action: Option<&MoveAction>) {
        let MoveEnv { ctx, slots, bulk_sync } = env;
        let (Some(led), Some(group)) = (self.led.get(&slot), slots.group(slot)) else { return };
        let config = group.membership();
        let target = led.target.clone().unwrap_or_default();
        let is_committed = group.is_epoch_committed() && group.config_index() <= group.hw();
        if self.reached_target(env, slot).is_some() {
            let is_final = is_committed && config.voters_out.is_empty() && is_same_set(&config.voters, &target.voters);
            assert!(is_final, "{target:?} is reported as reached in {config:?}, so needed replicas may be deleted");
        }
        match action {
            Some(MoveAction::SetTarget(next)) => {
                assert!(next.version > target.version, "an older target undoes a move")
            }
            Some(MoveAction::Change(ConfChange::ReplaceVoters(voters))) => {
                assert!(is_same_set(voters, &target.voters), "the new voters are not those of the applied target");
                let is_live = |voter| voter == ctx.replica() || slots.is_caught_up(ctx, slot, voter);
                let can_commit = is_majority(voters, is_live) && is_majority(&config.voters, is_live);
                assert!(can_commit, "a joint configuration starts without both majorities");
                for voter in voters.iter().copied().filter(|voter| !config.voters.contains(voter)) {
                    let has_data = bulk_sync.unresolved_channels(ctx, slot, voter).is_some_and(|left| left.is_empty());
                    let is_ready = has_data || bulk_sync.is_stalled_former_voter(ctx, slot, voter);
                    assert!(is_ready, "a learner becomes a voter before it is in sync");
                }
            }
            Some(MoveAction::Change(ConfChange::LeaveJoint)) if slot.0 < ctx.config.slots => {
                slots.check_barrier(slot, ctx.replica());
            }
            _ => {}
        }
    }
}
