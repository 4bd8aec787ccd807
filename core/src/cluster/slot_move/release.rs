//! Decides when a slot needs a verification (`bulk_sync/verify.rs`), because one of its replicas would be given up.

use super::plan::next_change;
use super::{MoveEnv, Mover};
use crate::cluster::bulk_sync::VerifyScope;
use crate::ids::SlotId;
use crate::raft::config::{ConfChange, Replica};
use crate::store::topology::VerifyResult;

impl Mover {
    /// Returns the verification that the next step of `slot` needs, if any.
    pub fn verify_scope(&self, env: MoveEnv, slot: SlotId) -> Option<VerifyScope> {
        let led = self.led_slot(env.slots, slot)?;
        let topology = env.ctx.config.topology.as_ref()?;
        let placement = topology.placement(slot)?;
        let config = env.slots.membership(slot)?;
        let scope = |voters: &[Replica], target_version, without: Option<Replica>| VerifyScope {
            replicas: voters.iter().copied().filter(|v| topology.admits(*v) && Some(*v) != without).collect(),
            epoch: led.epoch,
            versions: (target_version, config.version),
        };
        let moving_to = led.target.as_ref().filter(|t| placement.is_moving() || t.version > placement.target.version);
        let Some(target) = moving_to else {
            let repaired = topology.store_under_repair().filter(|store| placement.target.voters.contains(store))?;
            return Some(scope(&placement.target.voters, placement.target.version, Some(repaired)));
        };
        if config.is_joint() {
            return None;
        }
        let is_needed = match next_change(config, target) {
            // The slot must not depend on voters that cannot serve it. A new voter has just received all data.
            Some(ConfChange::ReplaceVoters(voters)) => voters.iter().all(|voter| config.is_voter(*voter)),
            Some(_) => false,
            // The report that the target is reached lets the other holders delete their replicas.
            None => placement.holders.iter().any(|h| topology.admits(*h) && target.members().all(|m| m != *h)),
        };
        is_needed.then(|| scope(&target.voters, target.version, None))
    }

    /// Returns the result for [`Self::verify_scope`], or `None` if there is none yet.
    pub fn verify_result(&self, env: MoveEnv, slot: SlotId) -> Option<VerifyResult> {
        let scope = self.verify_scope(env, slot)?;
        Some(VerifyResult { is_readable: env.bulk_sync.verification_result(slot, &scope)?, replicas: scope.replicas })
    }

    /// Returns the verification that the next step of `slot` needs, unless it has succeeded.
    pub(super) fn awaited_verification(&self, env: MoveEnv, slot: SlotId) -> Option<VerifyScope> {
        self.verify_scope(env, slot).filter(|scope| env.bulk_sync.verification_result(slot, scope) != Some(true))
    }
}
