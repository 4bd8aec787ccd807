//! Checks the stored [`ClusterState`], which holds the cluster's members and its cluster-wide settings. It is
//! replicated by the *cluster slot*, an additional slot whose ID follows those of the regular slots.
//!
//! No disk may ever hold a state other than the one that the cluster was bootstrapped with. At the end of a run, every
//! member must hold that state. Only an upgrade changes a part of it, the feature level.

use super::World;
use super::membership::peer_addr;
use super::process::CLUSTER_ID;
use crate::state_machine::SimStateMachine;
use wukong_core::bootstrap::{ClusterIdentity, Member};
use wukong_core::ids::SlotId;
use wukong_core::store::cluster::ClusterState;
use wukong_core::store::rows::RowFormat;
use wukong_core::store::{Family, keys};

impl<M: SimStateMachine> World<M> {
    /// Returns the cluster state that all nodes are started with, or `None` on a standalone node.
    pub(super) fn initial_cluster_state(&self) -> Option<ClusterState> {
        (self.nodes.len() > 1).then(|| {
            let member =
                |n| Member { node: self.node_replica(n).node, store: self.node_replica(n).store, addr: peer_addr(n) };
            let identity = ClusterIdentity {
                cluster: CLUSTER_ID,
                members: (0..usize::from(self.scenario.initial_nodes())).map(member).collect(),
            };
            ClusterState::new(
                identity,
                0,
                [("tokenAuthOn".to_owned(), self.scenario.node.token_auth.to_string())].into(),
            )
        })
    }

    fn stored_cluster_state(&self, n: usize) -> Option<ClusterState> {
        let key = keys::singleton(SlotId(self.scenario.node.slots), keys::table::CLUSTER);
        ClusterState::decode(&self.nodes[n].storage.disk.row(Family::Meta, &key)?.value).ok()
    }

    /// Checks the stored cluster state after node `n` has applied entries or a snapshot of the cluster slot.
    pub(super) fn check_cluster_state(&mut self, n: usize) {
        self.coverage.hit("cluster slot applied");
        let stored = self.stored_cluster_state(n);
        let level = stored.as_ref().filter(|_| self.has_upgrade()).map_or(self.active_level(), |state| state.level);
        if stored != self.initial_cluster_state().map(|state| ClusterState { level, ..state }) {
            let message = format!("n{n} stores a cluster state that differs from the initial one: {stored:?}");
            self.report_violation("CLUSTER-STATE", message);
        }
    }

    /// Describes the first member that has not stored the cluster state yet. Both voters and learners of the cluster
    /// slot must store it. Returns `None` if all members have it.
    pub(super) fn find_missing_cluster_state(&self) -> Option<String> {
        let expected = self.initial_cluster_state().map(|state| ClusterState { level: self.active_level(), ..state });
        let n = self.membership.members.iter().find(|n| self.stored_cluster_state(*n) != expected)?;
        Some(format!("n{n} has not stored the cluster state"))
    }
}
