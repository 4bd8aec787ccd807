//! Checks the controller's decision on random changes, without making them. The simulated operator makes only sensible
//! changes, one at a time, and therefore exercises few of the rules.

use super::peer_addr;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use anyhow::{Result, ensure};
use wukong_check::rng::Rng;
use wukong_core::api::ClusterChange;
use wukong_core::ids::{NodeId, SlotId};
use wukong_core::raft::config::Replica;
use wukong_core::status::ClusterReport;
use wukong_core::store::topology::{NodeState, Topology};
use wukong_core::time::WallTime;

/// Number of changes per check.
const CHANGE_COUNT: usize = 4;

/// Returns a change of any of `stores`, which may be members, retired or unused.
fn random_change(rng: &mut Rng, stores: &[Replica], slots: u16) -> ClusterChange {
    let Replica { node, store } = *rng.pick(stores);
    let other = *rng.pick(stores);
    let named_store = *rng.pick(&[None, Some(store), Some(other.store)]);
    match rng.below(8) {
        0 => {
            let node = *rng.pick(&[node, other.node, NodeId(0)]);
            ClusterChange::Join { replica: Replica { node, store }, addr: peer_addr(0), zone: String::new() }
        }
        1 => ClusterChange::Replace { node, store: named_store },
        2 => ClusterChange::Repair { node, store: named_store },
        3 => ClusterChange::Remove { nodes: vec![node] },
        4 => ClusterChange::CancelRemove { nodes: vec![node] },
        5 => ClusterChange::CancelRepair { node },
        6 => ClusterChange::SetReplicationFactor { factor: rng.between(1, 5) as u8, is_confirmed: rng.chance(500) },
        _ => ClusterChange::Move { slot: SlotId(rng.below(slots.into()) as u16), from: node, to: other.node },
    }
}

/// Returns whether `change` is wrong in `topology`, regardless of the links and the reports of the nodes.
fn must_be_rejected(topology: &Topology, change: &ClusterChange) -> bool {
    match change {
        ClusterChange::Join { replica, .. } => replica.node == NodeId(0) || topology.retire_reason(*replica).is_some(),
        ClusterChange::Replace { node, .. } | ClusterChange::Repair { node, .. } => topology.node(*node).is_none(),
        ClusterChange::SetReplicationFactor { factor, is_confirmed } => {
            factor.is_multiple_of(2) || (*factor < topology.replication_factor && !is_confirmed)
        }
        ClusterChange::Move { to, .. } => topology.node(*to).is_none(),
        _ => false,
    }
}

impl<M: SimStateMachine> World<M> {
    /// Checks that an accepted change is allowed, gives a valid topology, and has no effect when it is repeated.
    pub(in crate::world) fn check_random_changes(&self, report: &ClusterReport) -> Result<()> {
        let mut rng = Rng::fork(self.scenario.seed, "random changes", self.inputs);
        let stores: Vec<Replica> = self.membership.stores.iter().map(|store| store.replica).collect();
        let apply = |topology: &Topology, change| topology.apply_change(change, &report.conditions, WallTime(0));
        let changes = [(); CHANGE_COUNT].map(|()| random_change(&mut rng, &stores, self.scenario.node.slots));
        for change in &changes {
            let Ok(Some(next)) = apply(&report.topology, change) else { continue };
            let repairs = next.nodes.iter().filter(|record| record.state == NodeState::Repairing).count();
            ensure!(
                !must_be_rejected(&report.topology, change) && next.is_valid() && repairs <= 1,
                "{change:?} turns {:?} into {next:?}",
                report.topology
            );
            ensure!(!matches!(apply(&next, change), Ok(Some(_))), "{change:?} has a second effect on {next:?}");
        }
        Ok(())
    }
}
